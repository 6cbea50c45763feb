//! Models of the queues behind indexed leases.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

use leasehold::{Acquire, AcquireError, Cause, Lease};

use super::{LIMIT, LONGEST, OLD, RECLAIMED, TERM, TICK, World};
use crate::support::{Outcomes, explore};

#[derive(Default)]
pub(super) struct Flag(AtomicBool);

impl Flag {
    pub(super) fn take(&self) -> bool {
        self.0.swap(false, Relaxed)
    }
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// A request for key 1, which is polled again only after it was woken.
pub(super) struct Task {
    request: Acquire<u64>,
    woken: Arc<Flag>,
}

impl Task {
    pub(super) fn new(request: Acquire<u64>) -> Self {
        Self { request, woken: Arc::new(Flag(AtomicBool::new(true))) }
    }

    pub(super) fn waiting(world: &World, name: &str) -> Self {
        let mut task = Self::new(world.holder(name).acquire(1));
        assert!(task.run().is_none());
        task
    }

    pub(super) fn run(&mut self) -> Option<Result<Lease<u64>, AcquireError>> {
        let waker = Waker::from(self.woken.clone());
        let poll = || Pin::new(&mut self.request).poll(&mut Context::from_waker(&waker));
        match self.woken.take().then(poll)? {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }

    pub(super) fn granted(mut self) -> Lease<u64> {
        self.run().expect("it was woken, and is ready").unwrap()
    }
}

fn assert_balanced(world: &World, grants: std::ops::RangeInclusive<u64>) {
    let stats = world.leases.stats();
    assert!(grants.contains(&stats.grants), "{stats:?}");
    assert_eq!((stats.held, stats.waiting), (0, 0), "{stats:?}");
}

/// The waiter is granted the key, whether it joins before the release, after it, or in the middle.
#[test]
fn a_release_against_the_first_waiter() {
    explore(3, &["granted"], |outcomes| {
        let world = World::new();
        let (lease, bob) = (world.take(1), world.holder("bob"));
        let (first, second) = (world.clone(), world.clone());
        outcomes.race_two(
            move || first.work(lease),
            move || second.work(bob.acquire(1).wait().unwrap()),
        );
        assert_balanced(&world, 2..=2);
        outcomes.reach("granted");
    });
}

/// The new request may have compared its key with the lease, the heir, or the heir's lease. It never passes the queue.
#[test]
fn a_second_waiter_against_a_hand_over() {
    explore(2, &["queued", "granted"], |outcomes| {
        let world = World::new();
        let (lease, bob, worker) = (world.take(1), Task::waiting(&world, "bob"), world.clone());
        let mut cid = Task::new(world.holder("cid").acquire(1));
        let hand_over = move || {
            worker.work(lease);
            worker.work(bob.granted());
        };
        let ((), (early, cid)) = outcomes.race_two(hand_over, move || (cid.run(), cid));
        outcomes.reach(if early.is_some() { "granted" } else { "queued" });
        world.work(early.map_or_else(|| cid.granted(), Result::unwrap));
        assert_balanced(&world, 3..=3);
    });
}

/// The second waiter is woken, whether the first one has left as a waiter or as the heir.
#[test]
fn a_waiter_leaves_during_a_hand_over() {
    explore(3, &["as a waiter", "as the heir"], |outcomes| {
        let world = World::new();
        let (lease, worker) = (world.take(1), world.clone());
        let [bob, cid] = ["bob", "cid"].map(|name| Task::waiting(&world, name));
        outcomes.race_two(move || worker.work(lease), move || drop(bob));
        world.work(cid.granted());
        assert_balanced(&world, 2..=3);
        outcomes.reach(if world.leases.stats().grants == 2 {
            "as a waiter"
        } else {
            "as the heir"
        });
    });
}

/// The first waiter lets its offer lapse. While the sweeper calls the roll of the others, the second one collects the key and releases it, and
/// the last one is polled. That one keeps its place if it has answered, so only the stalled third is skipped.
fn roll_call_against_a_poll_and_a_release(world: World, outcomes: &Outcomes) {
    let lease = world.take(1);
    let [_lapses, mut cid, _stalled, mut eve] =
        ["bob", "cid", "dan", "eve"].map(|name| Task::waiting(&world, name));
    drop(lease);
    world.clock.advance(RECLAIMED);
    let worker = world.clone();
    let run = move || {
        let has_worked = cid.run().map(|lease| worker.work(lease.unwrap())).is_some();
        // A spurious poll, which may come before the roll call.
        eve.woken.0.store(true, Relaxed);
        assert!(eve.run().is_none());
        (has_worked, cid, eve)
    };
    let ((), (has_worked, cid, mut eve)) = outcomes.race_two(world.sweeper(), run);
    outcomes.reach(if has_worked { "released at once" } else { "released later" });
    if !has_worked {
        world.work(cid.granted());
    }
    assert!(eve.run().is_none());

    // The offer to the third ends a margin before a whole lease would.
    world.clock.advance(RECLAIMED - TERM / 8);
    world.sweeper()();
    world.work(eve.granted());
}

#[test]
fn a_roll_call_against_a_poll_and_a_release() {
    explore(2, &["released at once", "released later"], |outcomes| {
        roll_call_against_a_poll_and_a_release(World::new(), outcomes);
    });
}

#[test]
fn a_roll_call_in_the_table_against_a_poll_and_a_release() {
    explore(2, &["released at once", "released later"], |outcomes| {
        roll_call_against_a_poll_and_a_release(World::with(|table| table.clone().into()), outcomes);
    });
}

/// A sweep finds a waiter's timeout passed, while another thread releases the key and polls that waiter. The waiter gets the
/// key exactly if it was offered that before its withdrawal, and the next one gets it either way.
///
/// A waiter that completes is replaced by a request that may get its ticket, and that the withdrawal must spare.
fn timeout_against_an_offer_and_a_poll(world: &World, is_polled_again: bool, outcomes: &Outcomes) {
    let lease = world.take(1);
    let mut bob = Task::new(world.holder("bob").acquire(1).timeout(TICK));
    assert!(bob.run().is_none());
    if is_polled_again {
        // In the index, this adds an entry to a stripe of timeouts.
        bob.woken.wake_by_ref();
        assert!(bob.run().is_none());
    }
    let cid = Task::waiting(world, "cid");
    world.clock.advance(2 * TICK);
    let worker = world.clone();
    let run = move || {
        worker.work(lease);
        let early = bob.run();
        let dan = early.is_some().then(|| Task::waiting(&worker, "dan"));
        (early, bob, dan)
    };
    let ((), (early, mut bob, dan)) = outcomes.race_two(world.sweeper(), run);
    let result = early.or_else(|| bob.run()).expect("it was woken");
    let grants = 2 + u64::from(result.is_ok()) + u64::from(dan.is_some());
    outcomes.reach(if result.is_ok() { "granted" } else { "timed out" });
    assert!(matches!(result.map(|lease| world.work(lease)), Ok(()) | Err(AcquireError::TimedOut)));
    world.work(cid.granted());
    if let Some(dan) = dan {
        world.work(dan.granted());
    }
    // No offer was taken back.
    assert_balanced(world, grants..=grants);
}

#[test]
fn a_timeout_against_an_offer_and_a_poll() {
    for is_polled_again in [false, true] {
        explore(2, &["granted", "timed out"], move |outcomes| {
            timeout_against_an_offer_and_a_poll(&World::new(), is_polled_again, outcomes);
        });
    }
}

#[test]
fn a_timeout_in_the_table_against_an_offer_and_a_poll() {
    explore(2, &["granted", "timed out"], |outcomes| {
        timeout_against_an_offer_and_a_poll(
            &World::with(|table| table.clone().into()),
            false,
            outcomes,
        );
    });
}

/// The second waiter is woken if another thread ends the first waiter's holder while the waiter collects its lease.
#[test]
fn the_end_of_a_holder_against_its_heir() {
    explore(3, &["rejected", "ended"], |outcomes| {
        let world = World::new();
        let (lease, bob) = (world.take(1), world.holder("bob"));
        let mut heir = Task::new(bob.acquire(1));
        assert!(heir.run().is_none());
        let cid = Task::waiting(&world, "cid");
        drop(lease);
        let (result, ()) = outcomes.race_two(move || heir.run().unwrap(), move || bob.end());
        world.work(cid.granted());
        outcomes.reach(if result.is_ok() { "ended" } else { "rejected" });
    });
}

/// A request on its way to the table finds the key in the index, although the lease that it saw has been handed over,
/// and its slot was reused.
#[test]
fn a_request_for_the_table_against_a_hand_over() {
    explore(2, &["rejected"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let (lease, bob) = (ann.acquire(1).wait().unwrap(), Task::waiting(&world, "bob"));
        let hand_over = move || {
            drop(lease);
            (ann.acquire(2).wait().unwrap(), bob.granted())
        };
        // The longest term misses the fast path, so the request is counted before it first reads the cell.
        let cid = world.leases.holder("cid", LONGEST);
        let (_leases, result) =
            outcomes.race_two(hand_over, move || cid.acquire(1).if_free().wait());
        assert!(matches!(result, Err(AcquireError::Held { .. })), "{result:?}");
        outcomes.reach("rejected");
    });
}

/// The lease gets its queue while a scan visits it.
#[test]
fn the_scan_against_the_first_waiter() {
    explore(2, &["queued"], |outcomes| {
        let world = World::new();
        let (lease, requester) = (world.old_lease(), world.clone());
        let (bob, ()) =
            outcomes.race_two(move || Task::waiting(&requester, "bob"), world.sweeper());
        outcomes.reach("queued");
        let cid = Task::waiting(&world, "cid");
        assert_eq!(lease.remaining(), LIMIT - OLD);
        world.work(lease);
        world.work(bob.granted());
        world.work(cid.granted());
    });
}

/// Either the renewal succeeds and the waiter stays, or the waiter gets the key and the renewal fails.
#[test]
fn a_renewal_against_the_timer_of_its_queue() {
    explore(3, &["renewed", "reclaimed"], |outcomes| {
        let world = World::new();
        let (mut lease, mut bob) = (world.take(1), Task::waiting(&world, "bob"));
        world.clock.advance(LIMIT - TICK);
        let (clock, sweep, leases) = (world.clock.clone(), world.sweeper(), world.leases.clone());
        let reclaim = move || {
            // A step that loom sees, so that the renewal can be paused before the clock moves.
            assert!(leases.owner(1).wait().unwrap().is_some());
            clock.advance(RECLAIMED - LIMIT + TICK);
            sweep();
        };
        let ((is_renewed, _lease), ()) =
            outcomes.race_two(move || (lease.renew().is_ok(), lease), reclaim);
        assert_eq!(bob.run().is_none(), is_renewed);
        outcomes.reach(if is_renewed { "renewed" } else { "reclaimed" });
        if is_renewed {
            world.clock.advance(RECLAIMED);
            world.sweeper()();
            drop(bob.granted());
        }
    });
}

/// The key is handed over once.
#[test]
fn a_late_release_against_the_timer_of_its_queue() {
    explore(3, &["handed over"], |outcomes| {
        let world = World::new();
        let lease = world.take(1);
        let [bob, mut cid] = ["bob", "cid"].map(|name| Task::waiting(&world, name));
        world.clock.advance(RECLAIMED);
        let (released, ()) = outcomes.race_two(move || lease.release(), world.sweeper());
        assert_eq!(released.unwrap_err().cause, Cause::Expired);
        assert!(cid.run().is_none());
        world.work(bob.granted());
        world.work(cid.granted());
        assert_balanced(&world, 3..=3);
        outcomes.reach("handed over");
    });
}

/// The timer removes the mark of a lease whose waiters have left, while the next one joins.
#[test]
fn a_waiter_against_the_end_of_an_empty_queue() {
    explore(2, &["served"], |outcomes| {
        let world = World::new();
        let mut lease = world.take(1);
        drop(Task::waiting(&world, "bob"));
        world.clock.advance(OLD);
        lease.renew().unwrap();
        world.clock.advance(RECLAIMED - OLD);
        let requester = world.clone();
        let (cid, ()) =
            outcomes.race_two(move || Task::waiting(&requester, "cid"), world.sweeper());
        world.clock.advance(OLD);
        world.sweeper()();
        world.work(cid.granted());
        assert!(lease.check().is_err());
        outcomes.reach("served");
    });
}

/// The last heir gives up the queue's timer. A scan that still finds it an heir leaves the next one due.
#[test]
fn an_heir_against_the_scan() {
    explore(3, &["reported"], |outcomes| {
        let world = World::new();
        let (lease, bob) = (world.take(1), Task::waiting(&world, "bob"));
        world.make_scan_due(11 * TICK);
        let inherit = move || {
            drop(lease);
            bob.granted()
        };
        let (_hung, ()) = outcomes.race_two(inherit, world.sweeper());
        world.clock.advance(RECLAIMED);
        world.sweeper()();
        assert_eq!(world.leases.stats().expirations, 1);
        outcomes.reach("reported");
    });
}

/// The takeover passes the waiter only if it has replaced the lease.
#[test]
fn a_takeover_against_a_hand_over() {
    explore(2, &["taken", "released"], |outcomes| {
        let world = World::new();
        let (lease, mut bob, ann) =
            (world.take(1), Task::waiting(&world, "bob"), world.holder("ann"));
        let (_, taken) =
            outcomes.race_two(move || drop(lease), move || ann.reacquire(1).if_free().wait());
        outcomes.reach(if taken.is_ok() { "taken" } else { "released" });
        if let Ok(taken) = taken {
            assert!(bob.run().is_none() && taken.check().is_ok());
            world.work(taken);
        }
        world.work(bob.granted());
    });
}

/// A revocation reaches the lease, the heir or the heir's lease, and never finds the key free.
#[test]
fn a_revocation_against_a_hand_over() {
    explore(2, &["the first", "the second"], |outcomes| {
        let world = World::new();
        let (lease, bob, leases) =
            (world.take(1), Task::waiting(&world, "bob"), world.leases.clone());
        let inherit = move || {
            drop(lease);
            bob.granted()
        };
        let (mut lease, reply) = outcomes.race_two(inherit, move || leases.revoke(1, TERM));
        outcomes.reach(if lease.renew().is_ok() { "the first" } else { "the second" });
        drop(lease);
        assert_eq!(reply.wait(), Ok(()));
    });
}

/// A request that joins while the leases close does not stay in the queue.
#[test]
fn closing_against_the_first_waiter() {
    explore(2, &["closed"], |outcomes| {
        let world = World::new();
        let (_lease, leases) = (world.take(1), world.leases.clone());
        let mut bob = Task::new(world.holder("bob").acquire(1));
        let ((early, mut bob), _) =
            outcomes.race_two(move || (bob.run(), bob), move || leases.close());
        assert_eq!(early.or_else(|| bob.run()).map(Result::unwrap_err), Some(AcquireError::Closed));
        outcomes.reach("closed");
    });
}

/// The cell has bob's slot, then cid's, and then bob's again. A lookup that finds bob's slot free in between must not
/// take the unchanged cell for an empty one.
#[test]
fn a_lookup_against_an_heir_that_leaves_and_returns() {
    explore(2, &["bob", "cid"], |outcomes| {
        let world = World::new();
        let (lease, bob) = (world.take(1), world.holder("bob"));
        let mut first = Task::new(bob.acquire(1));
        assert!(first.run().is_none());
        let cid = Task::waiting(&world, "cid");
        drop(lease);
        let (first, leases) = (first.granted(), world.leases.clone());
        let take_turns = move || {
            drop(first);
            // Saves a preemption, with which the search would take minutes.
            loom::thread::yield_now();
            let mut again = Task::new(bob.acquire(1));
            assert!(again.run().is_none());
            drop(cid.granted());
            again
        };
        let (owner, _again) = outcomes.race_two(move || leases.owner(1).wait(), take_turns);
        outcomes.reach(&*owner.unwrap().expect("the key is never free"));
    });
}
