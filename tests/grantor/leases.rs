//! Leases of a grantor elsewhere, when nothing goes wrong.

use std::panic::catch_unwind;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::clock::{BootClock, Clock};
use leasehold::grantor::Timing;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::table::HolderId;
use leasehold::testing::store::Store;
use leasehold::{AcquireError, Cause, Leases, Lost};

use super::World;

const TERM: Duration = Duration::from_secs(60);

/// What the grantor promises at a time. The holder loses its lease if the machine stalls for half of this.
const PROMISE: Duration = Duration::from_secs(20);

fn processes() -> (Leases, Leases) {
    processes_with(PROMISE)
}

fn processes_with(promise: Duration) -> (Leases, Leases) {
    let (store, timing) = (Store::new(), Timing::new(promise).unwrap());
    (Leases::on(store.connect(timing)), Leases::on(store.connect(timing)))
}

/// Holds a lease for longer than one promise, and passes it to a request of another process.
fn take_turns(promise: Duration) -> Result<(), Lost> {
    let (here, there) = processes_with(promise);
    let mut first = here.holder("ann", TERM).acquire("job").wait().unwrap();
    let token = first.token();
    let owner = here.owner("job").wait().unwrap();
    let next = thread::spawn(move || there.holder("bob", TERM).acquire("job").wait().unwrap());
    assert_eq!(first.renew()?, token);
    assert_eq!(owner.as_deref(), Some("ann"));

    thread::sleep(promise + Duration::from_millis(500));
    let has_passed_on = next.is_finished();
    assert_eq!(first.check()?, token);
    assert!(!has_passed_on);

    first.release()?;
    assert!(next.join().unwrap().check()? > token);
    Ok(())
}

#[test]
fn requests_of_two_processes_take_turns() {
    // An overloaded machine can miss the renewal of a short promise.
    take_turns(PROMISE / 10).or_else(|_| take_turns(PROMISE)).unwrap();
}

#[test]
fn a_request_that_does_not_wait_learns_who_has_the_resource() {
    let (here, there) = processes();
    let _lease = here.holder("ann", TERM).acquire("job").wait().unwrap();
    let bob = there.holder("bob", TERM);
    let refused = bob.acquire("job").if_free().wait().unwrap_err();
    assert_eq!(refused, AcquireError::Held { by: Some("ann".into()) });
    let refused = bob.acquire("job").timeout(Duration::ZERO).wait().unwrap_err();
    assert_eq!(refused, AcquireError::TimedOut);
    let refused = bob.acquire("job").timeout(Duration::from_millis(10)).wait().unwrap_err();
    assert_eq!(refused, AcquireError::TimedOut);
}

#[test]
fn a_revocation_by_another_process_reaches_the_holder_and_reports_the_end() {
    let (here, there) = processes();
    let mut lease = here.holder("ann", TERM).acquire("job").wait().unwrap();
    let revoked = there.revoke("job", Duration::from_secs(60));
    while lease.renew().is_ok() {
        thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    assert!(lease.check().is_ok());
    drop(lease);
    assert_eq!(revoked.wait(), Ok(()));
}

#[test]
fn a_restarted_process_takes_its_lease_over() {
    let (here, there) = processes();
    let lease = here.holder("node 1", TERM).acquire("job").wait().unwrap();
    let ended = lease.ended();
    let new = there.holder("node 1", TERM).reacquire("job").wait().unwrap();
    assert!(new.token() > lease.token());
    assert_eq!(ended.wait(), Cause::Taken);
}

#[test]
fn a_second_holder_of_the_same_process_gets_a_token_of_its_own() {
    let (here, _) = processes();
    let (ann, bob) = (here.holder("ann", TERM), here.holder("bob", TERM));
    let first = ann.acquire("job").wait().unwrap();
    let waiting = thread::spawn(move || bob.acquire("job").wait().unwrap());
    let token = first.token();
    drop(first);
    assert!(waiting.join().unwrap().token() > token);
}

#[test]
fn closing_waits_until_the_releases_have_arrived() {
    let (here, there) = processes();
    let lease = here.holder("ann", TERM).acquire("job").wait().unwrap();
    let closed = here.close();
    drop(lease);
    assert_eq!(closed.wait(), Ok(()));
    assert!(there.holder("bob", TERM).acquire("job").if_free().wait().is_ok());
    let refused = here.holder("ann", TERM).acquire("job").wait().unwrap_err();
    assert_eq!(refused, AcquireError::Closed);
}

#[test]
fn patterns_refuse_leases_that_other_processes_share() {
    let patterns: [fn(Leases<u64>); 3] = [
        |leases| drop(Claims::<_, u64>::from(leases)),
        |leases| drop(Registry::<_, u64>::from(leases)),
        |leases| drop(Shards::with_leases(1, leases)),
    ];
    for pattern in patterns {
        let refused = catch_unwind(|| pattern(World::new().leases)).unwrap_err();
        assert!(refused.downcast::<&str>().unwrap().contains("leases of this process"));
    }
}

#[test]
fn a_table_with_leases_of_its_own_is_refused_and_the_grant_is_given_back() {
    let world = World::new();
    let own = world.table.try_acquire(&1, HolderId::mint(), TERM).unwrap();
    let refused = world.holder("ann").acquire(1).wait().unwrap_err();
    assert!(refused.to_string().contains("leases of its own"), "{refused}");
    drop(own);
    assert!(world.is_free(1));
}

#[test]
fn wakers_do_not_run_on_the_grantors_thread() {
    struct Reports(mpsc::Sender<thread::ThreadId>);
    impl Wake for Reports {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(thread::current().id());
        }
    }
    let (here, there) = processes();
    let lease = here.holder("ann", TERM).acquire("job").wait().unwrap();
    let (sender, woken) = mpsc::channel();
    let waker = Waker::from(Arc::new(Reports(sender)));
    let mut next = Box::pin(there.holder("bob", TERM).acquire("job"));
    assert!(next.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    drop(lease); // The store answers on this thread.
    assert_ne!(woken.recv().unwrap(), thread::current().id());
}

#[test]
fn remote_leases_use_the_clock_that_counts_suspension() {
    let (leases, _) = processes();
    assert!([BootClock::new().now(), leases.tick_of_clock(), BootClock::new().now()].is_sorted());
}
