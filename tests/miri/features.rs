//! The features that start something of their own. `tracing` changes what the other tests run.

#[cfg(feature = "tokio")]
#[test]
fn leases_and_sessions_run_on_the_clock_of_tokio() {
    use leasehold::{Leases, Sessions};

    // The clock is paused, and jumps to the next timer whenever the task waits.
    const TERM: std::time::Duration = std::time::Duration::from_millis(100);

    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        let leases: Leases = Leases::on_tokio();
        let hung = leases.holder("ann", TERM).acquire("report").await.unwrap();
        let next = leases.holder("bob", TERM).acquire("report").await.unwrap();
        assert!(next.token() > hung.token());

        let sessions = Sessions::<String, Vec<u64>>::on_tokio();
        let hung = sessions.try_insert("ann", vec![1], TERM).unwrap();
        assert!(sessions.insert("ann", vec![2], TERM).await.unwrap() > hung);
    });
}
