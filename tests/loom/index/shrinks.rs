//! Models of `shrink_to_fit`. A simulated purge panics if it would erase a cell or a count, and loom checks its write to
//! the value of a roster slot.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, atomic};
use std::time::Duration;

use leasehold::{
    DirectoryModel, Holder, Lease, fence_hazard_pointers, stall_after_loads,
    stall_before_purging_lines,
};
use loom::sync::atomic::{AtomicBool, Ordering::Relaxed};
use loom::sync::mpsc;
use loom::thread;

use super::queues::Task;
use super::{LONGEST, RECLAIMED, TERM, TICK, World};
use crate::support::{Racer, explore};
use crate::table::stalling::{cancel_stall, results_of};

impl World {
    /// Returns a world whose second level is active and empty.
    fn after_burst() -> Self {
        let world = Self::new();
        world.leases.grow_index();
        world
    }

    fn shrinker(&self) -> impl FnOnce() + use<> {
        let leases = self.leases.clone();
        move || leases.shrink_to_fit()
    }

    /// Asserts that key 1 is held, on the active level and after a new growth.
    fn assert_stays_held(&self) {
        self.assert_held();
        self.leases.grow_index();
        self.assert_held();
    }

    /// Returns a holder that has had so many leases at once.
    fn holder_with_slots(&self, slots: usize) -> Holder<u64> {
        let holder = self.holder("bob");
        let _held = self.take(1);
        let mut tasks = Vec::from_iter((0..slots).map(|_| Task::new(holder.acquire(1))));
        tasks.iter_mut().for_each(|task| assert!(task.run().is_none()));
        holder
    }
}

// ---- a request that stalls --------------------------------------------------------------------------

/// A thread that runs only when it is told to, and stalls again after a number of loads.
struct Stepped<T> {
    /// Whether it has reached its first stall.
    has_stalled: bool,
    is_finished: Cell<bool>,
    orders: mpsc::Sender<usize>,
    /// Says after each order whether the thread has finished.
    reports: mpsc::Receiver<bool>,
    /// Keeps the result, such as a lease, alive.
    result: Rc<Cell<Option<T>>>,
}

type Channels = Rc<(mpsc::Sender<bool>, mpsc::Receiver<usize>)>;

fn await_order_after(loads: usize, channels: Channels) {
    let stall = move || {
        channels.0.send(false).unwrap();
        let loads = channels.1.recv().unwrap();
        await_order_after(loads, channels);
    };
    stall_after_loads(loads, Box::new(stall));
}

impl<T: 'static> Stepped<T> {
    fn start(loads: usize, work: impl FnOnce() -> T + 'static) -> Rc<Self> {
        let (report, reports) = mpsc::channel();
        let (orders, ordered) = mpsc::channel();
        let result = Rc::new(Cell::new(None));
        let own_result = result.clone();
        thread::spawn(move || {
            let channels = Rc::new((report, ordered));
            await_order_after(loads, channels.clone());
            own_result.set(Some(work()));
            drop(own_result);
            cancel_stall();
            channels.0.send(true).unwrap();
        });
        let is_finished = reports.recv().unwrap();
        let has_stalled = !is_finished;
        Rc::new(Self { has_stalled, is_finished: is_finished.into(), orders, reports, result })
    }

    fn advance(&self, loads: usize) {
        if !self.is_finished.get() {
            self.orders.send(loads).unwrap();
            self.is_finished.set(self.reports.recv().unwrap());
        }
    }

    fn finish(&self) -> T {
        self.advance(usize::MAX);
        self.result.take().unwrap()
    }

    /// Shrinks, and advances the thread at the worst moment: after the lines were found empty, and before the zeros.
    /// It finishes once its level is active again, so a lost write would not make it back off.
    fn finish_across_shrink(self: &Rc<Self>, world: &World, loads: usize) -> T {
        let stepped = self.clone();
        stall_before_purging_lines(Box::new(move || stepped.advance(loads)));
        world.leases.shrink_to_fit();
        stall_before_purging_lines(Box::new(|| ()));
        world.leases.grow_index();
        self.finish()
    }
}

/// The loads that a request makes within a purge: from its last step before a write to its first one after it.
const LOADS_IN_PURGE: [usize; 3] = [0, 2, 4];

/// Runs a model with 0, 1, 2 and more loads before its stall, until it returns that there was none.
fn for_each_stall(model: impl Fn(usize) -> bool + Clone + Send + Sync + 'static) {
    let has_stalled = |loads| {
        let model = model.clone();
        results_of(move || Some(model(loads))).contains(&true)
    };
    assert!((0..).take_while(|loads| has_stalled(*loads)).count() > 3);
}

/// A holder, and the leases that keep its first slots in use.
type Prepared = (Holder<u64>, Vec<Lease<u64>>);

/// Stalls a request of a holder at each load.
fn stalled_request(prepare: fn(&World) -> Prepared) {
    for in_purge in LOADS_IN_PURGE {
        for_each_stall(move |loads| {
            let world = World::new();
            let (bob, _others) = prepare(&world);
            world.leases.grow_index();
            let request = Stepped::start(loads, move || bob.acquire(1).wait().unwrap());
            // The other leases may be too many for the shrinker's own return.
            world.leases.return_index();
            let _lease = request.finish_across_shrink(&world, in_purge);
            world.assert_stays_held();
            request.has_stalled
        });
    }
}

fn with_leases(holder: Holder<u64>, count: u64) -> Prepared {
    let leases = (2..2 + count).map(|key| holder.acquire(key).wait().unwrap()).collect();
    (holder, leases)
}

#[test]
fn a_request_with_the_first_slot_stalls_during_a_shrink() {
    stalled_request(|world| with_leases(world.holder("bob"), 0));
}

#[test]
fn a_request_with_a_new_slot_stalls_during_a_shrink() {
    stalled_request(|world| with_leases(world.holder("bob"), 1));
}

#[test]
fn a_request_with_a_stacked_slot_stalls_during_a_shrink() {
    stalled_request(|world| with_leases(world.holder_with_slots(10), 2));
}

#[test]
fn a_request_with_a_slot_from_a_reserve_stalls_during_a_shrink() {
    stalled_request(|world| {
        let holder = world.holder_with_slots(4);
        world.leases.shrink_to_fit();
        with_leases(holder, 2)
    });
}

/// This request finds its line full, and so has ended its claim by the time it raises its count.
#[test]
fn a_count_without_a_claim_stalls_during_a_shrink() {
    for in_purge in LOADS_IN_PURGE {
        for_each_stall(move |loads| {
            let world = World::after_burst();
            let crowd = [world.take(2), world.take(3)];
            let bob = world.holder("bob");
            let request = Stepped::start(loads, move || bob.acquire(1).wait().unwrap());
            drop(crowd);
            let _lease = request.finish_across_shrink(&world, in_purge);
            world.assert_stays_held();
            request.has_stalled
        });
    }
}

/// A request for the table reads the cell of Bob's old lease, and then vetoes his next request, which has no cell yet.
#[test]
fn a_vetoed_request_stalls_during_a_shrink() {
    for vetoer_loads in 0.. {
        let has_paused = Arc::new(atomic::AtomicBool::new(false));
        let report = has_paused.clone();
        for_each_stall(move |loads| {
            let world = World::after_burst();
            let bob = world.holder("bob");
            let old = bob.acquire(1).wait().unwrap();
            let vetoer = Stepped::start(vetoer_loads, world.attempt_in_table());
            report.store(vetoer.has_stalled, Relaxed);
            drop(old);
            let request = Stepped::start(loads, move || bob.acquire(2).wait().unwrap());
            vetoer.finish();
            let _lease = request.finish_across_shrink(&world, 0);
            assert!(world.holder("cid").acquire(2).if_free().wait().is_err());
            request.has_stalled
        });
        if !has_paused.load(Relaxed) {
            break;
        }
    }
}

/// Stalls a request for a slot in a reserve at each load, while `meanwhile` runs. Returns whether the holder ever got lanes.
fn splits_at_a_reserve(meanwhile: fn(&World, &Holder<u64>, &mut Vec<Lease<u64>>)) -> bool {
    let has_split = Arc::new(atomic::AtomicBool::new(false));
    let report = has_split.clone();
    for_each_stall(move |loads| {
        let world = World::new();
        // Slots 4 to 7 share a word of a reserve. Slot 5 becomes loose and is reused, and slots 6 and 7 are in a reserve.
        let (bob, mut leases) = with_leases(world.holder("bob"), 8);
        leases.truncate(5);
        leases.push(bob.acquire(10).wait().unwrap());
        world.leases.shrink_to_fit();

        let asker = bob.clone();
        let request = Stepped::start(loads, move || asker.acquire(1).wait().unwrap());
        meanwhile(&world, &bob, &mut leases);
        let lease = request.finish();
        assert!(*lease.key() == 1 && lease.check().is_ok());
        assert!(leases.iter().all(|other| *other.key() != 1 && other.check().is_ok()));
        report.fetch_or(bob.has_lanes(), Relaxed);
        request.has_stalled
    });
    has_split.load(Relaxed)
}

/// Otherwise the threads of later bursts would share one roster, until a chance collision added lanes and their memory.
#[test]
fn requests_that_race_for_a_reserve_split_their_holder() {
    assert!(splits_at_a_reserve(|_, bob, leases| leases.push(bob.acquire(11).wait().unwrap())));
}

#[test]
fn a_request_races_a_shrinker_for_a_reserve() {
    splits_at_a_reserve(|world, _, leases| {
        // Slot 3 becomes loose, and slot 4 is in a reserve.
        leases.drain(3..5);
        world.leases.shrink_to_fit();
    });
}

// ---- a shrinker that stalls -------------------------------------------------------------------------

/// Whatever the shrinker has in hand, requests are granted, also after a growth, and stay found.
#[test]
fn a_shrinker_stalls_during_a_growth_and_a_grant() {
    for_each_stall(|loads| {
        let world = World::new();
        let bob = world.holder_with_slots(4);
        world.leases.grow_index();
        let shrinker = Stepped::start(loads, world.shrinker());
        world.leases.grow_index();
        let _leases = [1, 2, 3].map(|key| bob.acquire(key).if_free().wait().unwrap());
        shrinker.finish();
        world.assert_stays_held();
        shrinker.has_stalled
    });
}

/// The roster has a slot that was never handed out. Either a request adds it, or the shrinker puts it in the reserve.
#[test]
fn a_shrinker_stalls_while_a_roster_grows() {
    for_each_stall(|loads| {
        let world = World::new();
        let (bob, _others) = with_leases(world.holder_with_slots(3), 2);
        let take = |key| bob.acquire(key).wait().unwrap();
        let shrinker = Stepped::start(loads, world.shrinker());
        let [first, second] = [4, 5].map(take);
        shrinker.finish();
        for (lease, key) in [first, second, take(6)].iter().zip(4..) {
            assert!(*lease.key() == key && lease.check().is_ok());
        }
        shrinker.has_stalled
    });
}

// ---- races ------------------------------------------------------------------------------------------

fn request_against_a_shrink(term: Duration) {
    fence_hazard_pointers();
    // The request stalls before its write, the shrinker after its read, and the request again before it backs off.
    explore(3, &["found"], move |outcomes| {
        let world = World::after_burst();
        let bob = world.leases.holder("bob", term);
        let (_lease, ()) =
            outcomes.race_two(move || bob.acquire(1).wait().unwrap(), world.shrinker());
        world.assert_stays_held();
        outcomes.reach("found");
    });
}

#[test]
fn a_cell_against_a_shrink() {
    request_against_a_shrink(TERM);
}

#[test]
fn a_count_against_a_shrink() {
    request_against_a_shrink(LONGEST);
}

/// The next holder reads a cleared mark or the shrinker's zeros, and must still see the work of the lease above.
#[test]
fn a_release_above_against_a_shrink() {
    explore(2, &["granted", "rejected"], |outcomes| {
        let world = World::after_burst();
        let lease = world.take(1);
        let (worker, shrink, attempt) = (world.clone(), world.shrinker(), world.attempt());
        let shrink_and_ask = move || {
            shrink();
            attempt()
        };
        let ((), is_granted) = outcomes.race_two(move || worker.work(lease), shrink_and_ask);
        world.leases.grow_index();
        world.work(world.take(1));
        outcomes.reach(if is_granted { "granted" } else { "rejected" });
    });
}

/// The cell of an heir is never empty, so its line stays.
#[test]
fn a_hand_over_against_a_shrink() {
    explore(2, &["found"], |outcomes| {
        let world = World::after_burst();
        let lease = world.take(1);
        let bob = Task::waiting(&world, "bob");
        let worker = world.clone();
        outcomes.race_two(move || worker.work(lease), world.shrinker());
        world.assert_stays_held();
        world.work(bob.granted());
        outcomes.reach("found");
    });
}

#[test]
fn a_new_growth_and_a_grant_against_a_shrink() {
    explore(2, &["found"], |outcomes| {
        let world = World::after_burst();
        world.leases.return_index();
        let other = world.clone();
        let grow_and_take = move || {
            other.leases.grow_index();
            other.take(1)
        };
        let (_lease, ()) = outcomes.race_two(grow_and_take, world.shrinker());
        // The record of purged lines must not hide the lease from the next recheck.
        world.leases.shrink_to_fit();
        world.assert_stays_held();
        outcomes.reach("found");
    });
}

/// A shrink purges the dues of empty lines, also while a scan writes them. It must never lose that of a lease.
#[test]
fn a_lease_expires_after_a_shrink_beside_its_grant_and_a_scan() {
    explore(2, &["reclaimed"], |outcomes| {
        let world = World::after_burst();
        world.make_scan_due(11 * TICK);
        let (other, sweep) = (world.clone(), world.sweeper());
        let scan_and_take = move || {
            sweep();
            other.leases.grow_index();
            other.take(1)
        };
        let (_hung, ()) = outcomes.race_two(scan_and_take, world.shrinker());
        world.leases.shrink_to_fit();
        world.clock.advance(RECLAIMED);
        world.sweeper()();
        assert_eq!(world.leases.stats().expirations, 1);
        outcomes.reach("reclaimed");
    });
}

#[test]
fn two_shrinks_keep_a_lease_above() {
    explore(2, &["found"], |outcomes| {
        let world = World::after_burst();
        let _idle = world.holder_with_slots(4);
        world.leases.grow_index();
        let _lease = world.take(1);
        let shrinkers: [Racer<()>; 2] = [(); 2].map(|()| Box::new(world.shrinker()) as _);
        outcomes.race(shrinkers);
        world.assert_stays_held();
        outcomes.reach("found");
    });
}

/// The requests take slots from the stack or the reserve, and free them, while the shrinker fills and purges the reserve.
#[test]
fn slots_are_reused_during_a_shrink() {
    explore(2, &["held"], |outcomes| {
        // Without an index, as the fence after taking a cell would order the request's write to its slot.
        let world = World::with(|table| table.clone().into());
        let (bob, _others) = with_leases(world.holder_with_slots(4), 2);
        let reuse = move || {
            drop(bob.acquire(1).wait().unwrap());
            bob.acquire(1).wait().unwrap()
        };
        let (lease, ()) = outcomes.race_two(reuse, world.shrinker());
        assert!(*lease.key() == 1 && lease.check().is_ok());
        world.assert_held();
        outcomes.reach("held");
    });
}

/// The last request of a roster may have taken a cell and handed it over. A walk that skips the roster must see that cell.
#[test]
fn a_walk_that_skips_a_removed_roster_sees_its_work() {
    explore(2, &["visited", "skipped"], |outcomes| {
        let directory = Rc::new(DirectoryModel::default());
        let cell = Rc::new(AtomicBool::new(false));
        let (remover, taken) = (directory.clone(), cell.clone());
        let remove = move || {
            taken.store(true, Relaxed);
            remover.remove();
        };
        let walk = move || {
            let is_visited = directory.is_visited();
            assert!(is_visited || cell.load(Relaxed));
            is_visited
        };
        let ((), is_visited) = outcomes.race_two(remove, walk);
        outcomes.reach(if is_visited { "visited" } else { "skipped" });
    });
}
