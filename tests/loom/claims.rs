//! Loom models of work claims: the real code, under every schedule that loom explores within its bound on preemptions.
//! Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.

use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold::Leases;
use leasehold::claims::{Claims, NextError, PushOptions, Worker};
use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use loom::sync::{Condvar, Mutex};
use loom::thread;

use crate::support::{Identity, explore};

const TERM: Duration = Duration::from_millis(8);
const RECLAIMED: Duration = Duration::from_millis(10);

struct World {
    clock: ManualClock,
    jobs: Claims<u64, u64>,
}

impl World {
    /// With leases of its own, or with those of a table.
    fn new(is_shared: bool) -> Self {
        let clock = ManualClock::new();
        let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let table = table.sweep_by_hand().build().unwrap();
        let jobs = if is_shared { Leases::from(table).into() } else { table.into() };
        Self { clock, jobs }
    }

    fn with_one_item(is_shared: bool) -> Self {
        let world = Self::new(is_shared);
        world.jobs.push(1, 1).unwrap();
        world
    }

    fn worker(&self, name: &str) -> Worker<u64, u64> {
        self.jobs.worker(name, TERM)
    }
}

/// Claims the item if it is ready, and finishes it, which must succeed. Returns whether this worker had the item.
fn work(worker: &Worker<u64, u64>) -> bool {
    let claim = worker.next().timeout(Duration::ZERO).wait();
    claim.map(|claim| claim.finish().expect("the claim is the current one")).is_ok()
}

/// Two workers race for one item: one of them finishes it.
#[test]
fn two_workers_and_one_item() {
    for is_shared in [false, true] {
        explore(3, &["the first", "the second"], move |outcomes| {
            let world = World::with_one_item(is_shared);
            let other = world.worker("bob");
            let second = thread::spawn(move || work(&other));
            let first = work(&world.worker("ann"));
            let second = second.join().unwrap();
            assert!(first != second, "one worker finishes the item");
            outcomes.reach(if first { "the first" } else { "the second" });
            assert_eq!(world.jobs.stats(), Default::default());
        });
    }
}

/// A worker that was slow finishes its item, while another one asks for it after the term.
#[test]
fn a_late_worker_against_its_replacement() {
    for is_shared in [false, true] {
        explore(2, &["finished by the first", "finished by the second"], move |outcomes| {
            let world = World::with_one_item(is_shared);
            let late = world.worker("ann").next().wait().unwrap();
            let (clock, other) = (world.clock.clone(), world.worker("bob"));
            let replacement = thread::spawn(move || {
                clock.advance(RECLAIMED + Duration::from_micros(1));
                work(&other)
            });
            let first = late.finish().is_ok();
            let second = replacement.join().unwrap();
            // If the replacement asks while the first worker gives up its claim, the item is still there.
            let left = !first && !second && work(&world.worker("carl"));
            assert_eq!(u8::from(first) + u8::from(second) + u8::from(left), 1);
            outcomes.reach(if first { "finished by the first" } else { "finished by the second" });
            assert_eq!(world.jobs.stats(), Default::default());
        });
    }
}

/// A worker renews its lease while another one asks for its item after the term: only one of them has the item.
#[test]
fn a_renewal_against_the_loss_of_the_claim() {
    for is_shared in [false, true] {
        explore(3, &["kept", "lost"], move |outcomes| {
            let world = World::with_one_item(is_shared);
            let mut late = world.worker("ann").next().wait().unwrap();
            // Late enough for a renewal to move the deadline.
            world.clock.advance(TERM / 2);
            let (clock, other) = (world.clock.clone(), world.worker("bob"));
            let replacement = thread::spawn(move || {
                clock.advance(RECLAIMED - TERM / 2 + Duration::from_micros(1));
                other.next().timeout(Duration::ZERO).wait().ok()
            });
            let is_renewed = late.renew().is_ok();
            let replacement = replacement.join().unwrap();
            assert!(late.check().is_err() || replacement.is_none(), "both have the item");
            assert!(is_renewed || late.check().is_err(), "what was lost stays lost");
            outcomes.reach(if replacement.is_none() { "kept" } else { "lost" });
        });
    }
}

/// A worker hands its result on while another thread looks whether the claim is over: no other worker gets the item,
/// however long that takes.
#[test]
fn a_result_that_is_handed_on_against_a_look_at_the_claim() {
    for is_shared in [false, true] {
        explore(3, &["done"], move |outcomes| {
            let world = World::with_one_item(is_shared);
            let mut late = world.worker("ann").next().wait().unwrap();
            world.clock.advance(TERM / 2);
            late.renew().unwrap();
            // Now the first look at the claim is due, and finds a lease that was renewed.
            world.clock.advance(RECLAIMED - TERM / 2);
            let jobs = world.jobs.clone();
            let looks = thread::spawn(move || jobs.stats());
            let handed_on = late.finish_with(|| {
                world.clock.advance(4 * TERM);
                assert!(!work(&world.worker("bob")), "the item has a worker");
            });
            assert_eq!(handed_on, Ok(()));
            looks.join().unwrap();
            assert_eq!(world.jobs.stats(), Default::default());
            outcomes.reach("done");
        });
    }
}

/// A worker begins to wait while an item is pushed: it gets the item.
#[test]
fn a_push_against_a_worker_that_begins_to_wait() {
    for is_shared in [false, true] {
        explore(3, &["done"], move |outcomes| {
            let world = World::new(is_shared);
            let ann = world.worker("ann");
            let waits = thread::spawn(move || ann.next().wait().unwrap().finish());
            world.jobs.push(1, 1).unwrap();
            assert_eq!(waits.join().unwrap(), Ok(()));
            outcomes.reach("done");
        });
    }
}

/// The time of a worker that waits is over while an item is pushed: the worker has the item, or the next one gets it.
#[test]
fn a_push_against_the_end_of_a_wait() {
    for is_shared in [false, true] {
        explore(2, &["claimed", "timed out"], move |outcomes| {
            let world = World::new(is_shared);
            let ann = world.worker("ann");
            // The time passes when the thread parks.
            let waits =
                thread::spawn(move || ann.next().timeout(TERM).wait().map(|job| job.finish()));
            world.jobs.push(1, 1).unwrap();
            match waits.join().unwrap() {
                Ok(finished) => {
                    assert_eq!(finished, Ok(()));
                    outcomes.reach("claimed");
                }
                Err(error) => {
                    assert_eq!(error, NextError::TimedOut);
                    assert!(work(&world.worker("bob")), "the item is ready");
                    outcomes.reach("timed out");
                }
            }
        });
    }
}

/// The last item is finished while the queue is closed and another worker waits: its wait ends.
#[test]
fn the_end_of_the_last_item_against_closing() {
    for is_shared in [false, true] {
        explore(2, &["done"], move |outcomes| {
            let world = World::with_one_item(is_shared);
            let last = world.worker("ann").next().wait().unwrap();
            let bob = world.worker("bob");
            let waits = thread::spawn(move || bob.next().wait().map(drop));
            let finishes = thread::spawn(move || last.finish());
            world.jobs.close();
            assert_eq!(waits.join().unwrap(), Err(NextError::Closed));
            assert_eq!(finishes.join().unwrap(), Ok(()));
            outcomes.reach("done");
        });
    }
}

/// A rerun is pushed while the key's claim is being finished: the new item is delivered either way.
#[test]
fn a_rerun_against_a_finish() {
    explore(3, &[], |_| {
        let world = World::with_one_item(false);
        let running = world.worker("ann").next().wait().unwrap();
        let finisher = thread::spawn(move || running.finish().unwrap());
        world.jobs.push_with(1, 2, PushOptions::new().rerun()).unwrap();
        finisher.join().unwrap();
        assert_eq!(world.jobs.remove(1).as_deref(), Some(&2));
    });
}

/// Replaces parking, because loom forgets an early `unpark` when the thread then blocks on a lock.
#[derive(Default)]
pub(crate) struct Signal(Mutex<bool>, Condvar);

impl Signal {
    pub(crate) fn wait(&self) {
        let mut is_set = self.0.lock().unwrap();
        while !std::mem::take(&mut *is_set) {
            is_set = self.1.wait(is_set).unwrap();
        }
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        *self.0.lock().unwrap() = true;
        self.1.notify_one();
    }
}

pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    let (mut future, signal) = (pin!(future), Arc::new(Signal::default()));
    let waker = Waker::from(signal.clone());
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => signal.wait(),
        }
    }
}

/// A runner is shut down while its handler returns: the job is either finished or back, without a failure.
#[test]
fn a_shutdown_against_a_handler() {
    explore(1, &["finished", "returned"], |outcomes| {
        let (world, started) = (World::with_one_item(false), Arc::new(Signal::default()));
        let (start, (spawned, threads)) = (Waker::from(started.clone()), mpsc::channel());
        let spawn = move |task| spawned.send(thread::spawn(|| block_on(task))).unwrap();
        let running = world.jobs.runner("ann", TERM).spawn_tasks(spawn, move |job| {
            start.wake_by_ref();
            std::future::ready(job.renew().map(drop))
        });
        started.wait();
        let summary = block_on(running.unwrap().shutdown(Duration::ZERO)).unwrap();
        let left = world.jobs.metrics();
        assert_eq!((left.finished, left.ready), (summary.finished, summary.returned));
        assert_eq!((left.finished + left.ready, left.retries), (1, 0));
        outcomes.reach(if left.ready == 0 { "finished" } else { "returned" });
        threads.try_iter().for_each(|thread| thread.join().unwrap());
    });
}
