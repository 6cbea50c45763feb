//! One thread sweeps all tables without a listener. Each test has its own process,
//! because it counts the threads of the whole process. It waits for up to a minute for what must happen.
#![cfg(target_os = "linux")]

use std::future::{Future, IntoFuture};
use std::hash::BuildHasher;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::support::channel::channel;
use crate::support::erased::on_clock;
use crate::support::own_process;
use leasehold::clock::{Clock, QuantaClock, TickRate};
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{AcquireError, Lease, Leases};

const LONG: Duration = Duration::from_secs(60);
const TERM: Duration = Duration::from_millis(100);
/// Linux cuts the names of threads off here.
const SWEEPER: &str = "leasehold-sweep";

fn sweepers() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").expect("Linux has it");
    let names =
        tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.filter(|name| name.trim_end() == SWEEPER).count()
}

#[track_caller]
fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let give_up = Instant::now() + LONG;
    while !is_so() {
        assert!(Instant::now() < give_up, "waited for: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

type Request = Pin<Box<dyn Future<Output = Result<Lease<u64>, AcquireError>>>>;

fn poll(request: &mut Request) -> Poll<Result<Lease<u64>, AcquireError>> {
    request.as_mut().poll(&mut Context::from_waker(Waker::noop()))
}

/// Waits for a lease whose holder has crashed. If the machine stalls, it may be free already: then again.
fn wait_for_expiration<S, C: Clock>(table: &LeaseTable<u64, S, C>) -> Request
where
    S: BuildHasher + Send + Sync + 'static,
{
    let next = Leases::from(table.clone()).holder("next", TERM);
    loop {
        std::mem::forget(table.try_acquire(&1, HolderId::mint(), TERM).unwrap());
        let mut request: Request = Box::pin(next.acquire(1).into_future());
        if poll(&mut request).is_pending() {
            return request;
        }
    }
}

fn is_granted(request: &mut Request) -> bool {
    match poll(request) {
        Poll::Ready(lease) => lease.is_ok(),
        Poll::Pending => false,
    }
}

#[test]
fn tables_that_wait_share_one_thread() {
    own_process!();
    let tables: Vec<LeaseTable<u64>> = (0..300).map(|_| LeaseTable::new()).collect();
    let mut waiting: Vec<Request> = tables.iter().map(wait_for_expiration).collect();
    for request in &mut waiting {
        wait_for("the hand-over", || is_granted(request));
    }
    assert_eq!(sweepers(), 1);
    drop((waiting, tables));
    wait_for("the end of the thread", || sweepers() == 0);
    // It starts again.
    let again = LeaseTable::new();
    let mut request = wait_for_expiration(&again);
    wait_for("the hand-over", || is_granted(&mut request));
}

/// A clock that panics when the sweeper reads it.
#[derive(Clone, Default)]
struct Panics(QuantaClock);

impl Clock for Panics {
    fn now(&self) -> u64 {
        if std::thread::current().name().is_some_and(|name| name.starts_with(SWEEPER)) {
            std::panic::resume_unwind(Box::new("planned"));
        }
        self.0.now()
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn a_table_whose_clock_panics_does_not_stop_the_others() {
    own_process!();
    let panics = on_clock(Panics::default()).build().unwrap();
    let _waiting = wait_for_expiration(&panics);
    let other = LeaseTable::new();
    let mut request = wait_for_expiration(&other);
    wait_for("the hand-over", || is_granted(&mut request));
    assert_eq!(sweepers(), 1);
}

#[test]
fn a_table_with_a_listener_has_a_thread_of_its_own() {
    own_process!();
    let (send, receive) = channel::<()>();
    let receive = Mutex::new(receive);
    let builder = LeaseTable::<u64>::builder().listener(move |_| {
        // Blocks until the test is over.
        let _ = receive.lock().unwrap().recv();
    });
    let blocked = builder.build().unwrap();
    let _waiting = wait_for_expiration(&blocked);
    let other = LeaseTable::new();
    let mut request = wait_for_expiration(&other);
    wait_for("the hand-over", || is_granted(&mut request));
    wait_for("the other thread", || sweepers() == 2);
    drop(send);
}

/// Each subscription makes sure that the table is swept. The table has one job all the same, which ends with it.
#[test]
fn a_table_with_several_subscriptions_leaves_no_thread() {
    own_process!();
    let table: LeaseTable<u64> = LeaseTable::new();
    let ends = [(); 3].map(|()| table.subscribe(1).unwrap());
    wait_for("the thread", || sweepers() == 1);
    drop((ends, table));
    wait_for("its end", || sweepers() == 0);
}
