//! A process that forks. The child has a copy of the table, and only the thread that forked.
#![cfg(target_os = "linux")]

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::Wake;
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use crate::support::channel::channel;
use crate::support::erased::{AnyHash, on_clock};
use crate::support::growth::grow;
use crate::support::threads::spawn;
use crate::support::{Task, own_process};
use leasehold::clock::{Clock, ManualClock, QuantaClock, TickRate};
use leasehold::table::{Causes, EndCause, HolderId, LeaseTable, Sweeper};
use leasehold::{KeyedLock, Leases};

const LONG: Duration = Duration::from_secs(30);
const SHORT: Duration = Duration::from_millis(50);

/// Runs `f` in a child process. Returns false if it panicked or took too long.
pub(super) fn succeeds_in_child(f: impl FnOnce()) -> bool {
    // SAFETY: no other thread uses the table, and the C library handles its own locks. The child does not return.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "no child process");
    if child == 0 {
        let done = catch_unwind(AssertUnwindSafe(f)).is_ok();
        // SAFETY: it ends the process without running what the parent has registered.
        unsafe { libc::_exit(i32::from(!done)) };
    }
    let give_up = Instant::now() + LONG;
    let mut status = 0;
    // SAFETY: the child belongs to this function, which waits for it once.
    while unsafe { libc::waitpid(child, &raw mut status, libc::WNOHANG) } == 0 {
        if Instant::now() > give_up {
            // SAFETY: the child still exists, because it was not waited for successfully.
            unsafe { libc::kill(child, libc::SIGKILL) };
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    libc::WIFEXITED(status) && libc::WEXITSTATUS(status) == 0
}

/// Waits for a lease that is not released, but expires.
fn wait_for_expiration(table: &LeaseTable<u64>, key: u64) {
    std::mem::forget(table.try_acquire(&key, HolderId::mint(), SHORT).unwrap());
    drop(Leases::from(table.clone()).holder("child", SHORT).acquire(key).wait().unwrap());
}

/// The calibration spins for at least half a millisecond, and its check then sleeps. The first child that is forked
/// meanwhile finds it unfinished.
#[test]
fn a_child_that_is_forked_during_the_calibration_has_a_clock() {
    own_process!();
    let (report, reports) = channel();
    spawn(move || {
        report.send(None).unwrap();
        report.send(Some(QuantaClock::new())).unwrap();
        // A thread that starts or exits holds a lock of the standard library.
        std::thread::sleep(Duration::MAX);
    });
    reports.recv().unwrap();
    while reports.try_recv().is_err() {
        assert!(succeeds_in_child(|| wait_for_expiration(&LeaseTable::new(), 1)));
    }
}

/// The sweeper's own thread forks, in a listener. So the child is in the middle of a sweep that it does not finish.
#[test]
fn a_child_that_was_forked_in_a_sweep_waits_for_leases_that_expire() {
    static TABLE: OnceLock<LeaseTable<u64>> = OnceLock::new();
    own_process!();
    let (send, receive) = channel();
    let table = LeaseTable::<u64>::builder()
        .events(Causes::of(EndCause::Expired))
        .sweeper(Sweeper::new())
        .listener(move |ended| {
            if ended.key == 1 {
                let table = TABLE.get().unwrap();
                let _ = send.send(succeeds_in_child(|| {
                    // This lease was granted before the fork, and the next one after it.
                    drop(
                        Leases::from(table.clone())
                            .holder("child", SHORT)
                            .acquire(2)
                            .wait()
                            .unwrap(),
                    );
                    wait_for_expiration(table, 3);
                }));
            }
        })
        .build()
        .unwrap();
    let table = TABLE.get_or_init(|| table);
    std::mem::forget(table.try_acquire(&2, HolderId::mint(), 10 * SHORT).unwrap());
    std::mem::forget(table.try_acquire(&1, HolderId::mint(), SHORT).unwrap());
    assert!(receive.recv_timeout(2 * LONG).unwrap());
}

/// Never returns from one reading on another thread than its creator's, once it is armed.
#[derive(Clone)]
struct Stalling {
    clock: ManualClock,
    creator: ThreadId,
    readings_left: Arc<AtomicI64>,
}

impl Clock for Stalling {
    fn now(&self) -> u64 {
        if std::thread::current().id() != self.creator
            && self.readings_left.fetch_sub(1, Relaxed) == 1
        {
            std::thread::sleep(Duration::MAX);
        }
        self.clock.now()
    }

    fn rate(&self) -> TickRate {
        self.clock.rate()
    }
}

/// The scan has reset what was due, and reads the clock once for each of over a hundred groups of lines.
#[test]
#[cfg(not(leasehold_tiny))] // That index holds 20 keys at most.
fn a_child_that_was_forked_in_a_scan_of_a_grown_index_reclaims_every_lease() {
    const LEASES: u64 = 500;
    own_process!();
    let stalling = Stalling {
        clock: ManualClock::new(),
        creator: std::thread::current().id(),
        readings_left: Arc::default(),
    };
    let leases = Leases::from(on_clock(stalling.clone()).build().unwrap());
    grow(&leases, &|key| key);
    let holder = leases.holder("hung", SHORT);
    let _hung = Vec::from_iter((0..LEASES).map(|key| holder.acquire(key).wait().unwrap()));
    let wait_until = |is_done: &dyn Fn() -> bool| {
        while !is_done() {
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    stalling.readings_left.store(25, Relaxed);
    stalling.clock.advance(2 * SHORT);
    wait_until(&|| stalling.readings_left.load(Relaxed) <= 0);
    assert!(succeeds_in_child(|| {
        // The first request starts the child's sweeper.
        drop(holder.acquire(LEASES).wait());
        wait_until(&|| leases.stats().expirations == LEASES);
    }));
}

/// Reports that it is woken, and never returns.
struct Blocking(Arc<AtomicI64>);

impl Wake for Blocking {
    fn wake(self: Arc<Self>) {
        self.0.store(1, Relaxed);
        std::thread::sleep(Duration::MAX);
    }
}

/// The sweep has taken the timer of a timeout, and is stuck in the waker of an earlier timer.
#[test]
fn a_child_that_was_forked_in_a_sweep_fires_the_timeouts_of_that_sweep() {
    own_process!();
    let clock = ManualClock::new();
    // Leases that share their table have no index, whose timer a child would fire anyway.
    let table = on_clock(clock.clone()).build().unwrap();
    let leases = Leases::from(table.clone());
    let hung = leases.holder("hung", SHORT);
    let healthy = leases.holder("healthy", LONG);
    let _held = (hung.permit(1, 1).wait().unwrap(), healthy.permit(2, 1).wait().unwrap());
    let is_stuck = Arc::new(AtomicI64::new(0));
    let mut successor = Task::new(healthy.permit(1, 1));
    assert!(successor.poll_with(&Arc::new(Blocking(is_stuck.clone())).into()).is_none());
    let bounded = Task::waiting(healthy.permit(2, 1).timeout(2 * SHORT));
    clock.advance(3 * SHORT);
    while is_stuck.load(Relaxed) == 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(succeeds_in_child(|| {
        // The first request starts the child's sweeper.
        drop(healthy.permit(3, 1).wait());
        while !bounded.is_woken() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }));
}

#[test]
fn a_timeout_of_an_old_lock_starts_the_sweeper_of_a_child() {
    own_process!();
    let lock = KeyedLock::<u64>::new();
    let _held = lock.lock(1).wait();
    // This leaves a timer behind, which is early enough for the child's timeout.
    let limit = 10 * SHORT;
    Task::new(lock.lock(1).timeout(limit)).poll();
    // A sweeper that is starting or sweeping may hold a lock.
    wait_until_other_threads_sleep();
    assert!(succeeds_in_child(|| assert!(
        pollster::block_on(lock.lock(1).timeout(limit)).is_err()
    )));
}

/// Waits until this is the only thread that runs or could run.
fn wait_until_other_threads_sleep() {
    let is_awake = |task: &std::fs::DirEntry| {
        !std::fs::read_to_string(task.path().join("stat")).is_ok_and(|it| it.contains(") S "))
    };
    while std::fs::read_dir("/proc/self/task").unwrap().flatten().filter(is_awake).count() > 1 {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// If two tables had one order, the keys that one lists would crowd a page of the other.
#[test]
fn new_tables_of_a_parent_and_its_children_list_their_keys_in_different_orders() {
    own_process!();
    let (mut reader, writer) = UnixStream::pair().unwrap();
    let send_order = || {
        let table = on_clock(ManualClock::new()).hasher(AnyHash::new(|key| key)).build().unwrap();
        for key in 0..64_u64 {
            std::mem::forget(table.try_acquire(&key, HolderId::mint(), LONG).unwrap());
        }
        let order = Vec::from_iter(table.iter().map(|(key, _)| key as u8));
        (&writer).write_all(&order).unwrap();
    };
    // The parent goes first, so that the children inherit the state from which seeds are drawn.
    send_order();
    for _ in 0..2 {
        assert!(succeeds_in_child(send_order));
    }
    let mut orders = [[0; 64]; 3];
    reader.read_exact(orders.as_flattened_mut()).unwrap();
    let [parent, first, second] = orders;
    assert_ne!(first, second);
    assert!(parent != first && parent != second);
}

/// A remote lease stays with the process that acquired it.
#[cfg(not(leasehold_tiny))]
mod remote {
    use std::sync::atomic::AtomicUsize;

    use leasehold::grantor::{Grantor, Request, Timing};
    use leasehold::leadership::Election;
    use leasehold::reads::ReadLease;
    use leasehold::shards::Shards;
    use leasehold::testing::cluster::Cluster;
    use leasehold::testing::store::{Connection, Store};
    use leasehold::{AcquireError, Cause, RevokeError};

    use super::*;

    /// Counts its requests and its drop. Over a socket that a child shares, each would reach the parent's server.
    struct Counted(Connection, Arc<AtomicUsize>);

    impl Grantor<String> for Counted {
        fn submit(&self, request: Request<String>) {
            self.1.fetch_add(1, Relaxed);
            self.0.submit(request);
        }

        fn timing(&self) -> Timing {
            self.0.timing()
        }

        fn lists(&self) -> bool {
            true
        }
    }

    impl Drop for Counted {
        fn drop(&mut self) {
            self.1.fetch_add(1, Relaxed);
        }
    }

    fn cluster() -> (Cluster, Arc<AtomicUsize>) {
        let clock = ManualClock::new();
        let store = Store::by_hand(clock.clone());
        let calls = Arc::new(AtomicUsize::new(0));
        let (server, count) = (store.clone(), calls.clone());
        let connect = move |timing| Counted(server.connect(timing), count.clone());
        (Cluster::of(connect, move || store.run(), clock, Timing::new(LONG).unwrap(), 0), calls)
    }

    #[test]
    fn every_kind_of_lease_is_lost_in_a_child() {
        own_process!();
        let (cluster, _) = cluster();
        let process = cluster.process();
        let holder = process.leases().holder("ann", LONG);
        let mut lease = holder.acquire("plain").wait().unwrap();
        let mut permit = holder.permit("permit", 2).wait().unwrap();
        let election = Election::<u64>::on(process.leases(), "boss").wait().unwrap();
        let mut leader = election.candidate("ann", LONG).campaign(1).wait().unwrap();
        let shards = Shards::on(process.leases(), "orders", 1).wait().unwrap();
        let mut member = shards.member("ann", LONG);
        let mut shard = cluster.wait(member.recv_async(), LONG).unwrap().unwrap();
        let price = ReadLease::new();
        price.serve(&lease, 3).unwrap();
        let reading = price.enter().unwrap();
        let watch = lease.watch();

        // A failed call ends the lease for all later ones, so each has a child of its own.
        let mut call = |number| match number {
            0 => lease.check().err().map(|lost| lost.cause),
            1 => lease.renew().err().map(|lost| lost.cause),
            2 => lease.renew_for(2 * LONG).err().map(|lost| lost.cause),
            3 => watch.check().err().map(|lost| lost.cause),
            4 => permit.renew().err().map(|lost| lost.cause),
            5 => leader.renew().err().map(|lost| lost.cause),
            6 => shard.renew().err().map(|lost| lost.cause),
            7 => reading.check().err().map(|lost| lost.cause),
            8 => price.read(|price| *price).err().map(|_| Cause::Unreachable),
            _ => Task::new(watch.ended()).poll(),
        };
        for number in 0..10 {
            let is_lost = succeeds_in_child(|| assert_eq!(call(number), Some(Cause::Unreachable)));
            assert!(is_lost, "call {number} in the child");
            assert_eq!(call(number), None, "call {number} in the parent");
        }
    }

    #[test]
    fn a_child_never_uses_the_grantor_of_its_parent() {
        own_process!();
        let (cluster, calls) = cluster();
        let process = cluster.process();
        let leases = process.leases().clone();
        let holder = leases.holder("ann", LONG);
        let held = ["dropped", "ended"].map(|key| holder.acquire(key).wait().unwrap());
        let mut waiting = Task::waiting(holder.acquire("ended"));
        let permit = holder.permit("permit", 1).wait().unwrap();
        let at_gate = Task::waiting(holder.permit("permit", 1));
        let other = cluster.process();
        let _kept = other.leases().holder("bob", LONG).acquire("closing").wait().unwrap();
        let closing = Task::waiting(other.leases().close());
        let before = calls.load(Relaxed);
        assert!(succeeds_in_child(|| {
            assert!(matches!(waiting.poll(), Some(Err(AcquireError::Failed(_)))));
            let rejected = holder.acquire("free").wait().unwrap_err();
            assert!(rejected.to_string().contains("forked"), "{rejected}");
            assert_eq!(
                leases.revoke("ended", Duration::ZERO).wait(),
                Err(RevokeError::Unreachable)
            );
            // The renewals of the parent become due, and then its leases run out.
            cluster.pass(2 * LONG);
            let [dropped, ended] = held;
            drop((dropped, permit, waiting, at_gate, closing));
            holder.end();
            drop(ended);
            assert_eq!(leases.close().wait(), Ok(()));
            drop((holder, leases, process));
            assert_eq!(calls.load(Relaxed), before);
        }));
    }

    #[test]
    fn a_child_can_connect_again() {
        own_process!();
        let (cluster, _) = cluster();
        let parent = cluster.process();
        let _held = parent.leases().holder("ann", LONG).acquire("held").wait().unwrap();
        assert!(succeeds_in_child(|| {
            let child = cluster.process();
            let lease = child.leases().holder("bob", 3 * LONG).acquire("free").wait().unwrap();
            cluster.pass(2 * LONG);
            assert!(lease.check().is_ok());
        }));
    }
}
