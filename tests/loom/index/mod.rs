//! Models of the index, and of tokens across both tiers. A model's level has one line of two cells.

mod growth;
mod queues;
mod renewals;
mod returns;
mod rosters;
mod rw_lock;
mod shrinks;
mod waits;
mod watchers;

use std::rc::Rc;
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{AcquireError, Cause, Holder, Lease, Leases, Token};
use loom::cell::UnsafeCell;

use crate::holder::{LIMIT, TERM};
use crate::support::{Identity, Racer, explore};

const RECLAIMED: Duration = Duration::from_micros(10_001);
/// An age at which a renewal moves the deadline.
const OLD: Duration = Duration::from_millis(6);
/// The longest term misses the fast path, so a request with it raises a count and uses the table.
const LONGEST: Duration = Duration::from_secs(898_560);
const TICK: Duration = Duration::from_micros(1);

#[derive(Clone)]
struct World {
    clock: ManualClock,
    table: LeaseTable<u64, Identity, ManualClock>,
    leases: Leases<u64>,
    /// The largest token so far. Loom reports any two accesses that the leases on key 1 do not order.
    guarded: Rc<UnsafeCell<u64>>,
}

impl World {
    fn new() -> Self {
        Self::with(Leases::with_private_table)
    }

    fn with(leases: impl FnOnce(&LeaseTable<u64, Identity, ManualClock>) -> Leases<u64>) -> Self {
        let clock = ManualClock::new();
        let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let table = table.sweep_by_hand().build().unwrap();
        Self { clock, leases: leases(&table), table, guarded: Rc::new(UnsafeCell::new(0)) }
    }

    fn holder(&self, name: &str) -> Holder<u64> {
        self.leases.holder(name, TERM)
    }

    fn take(&self, key: u64) -> Lease<u64> {
        self.holder("ann").acquire(key).if_free().wait().unwrap()
    }

    /// Works under a lease on key 1, and releases it.
    fn work(&self, lease: Lease<u64>) {
        // SAFETY: loom checks the access.
        let earlier = self.guarded.with_mut(|last| unsafe { last.replace(lease.token().get()) });
        assert!(lease.token().get() > earlier, "tokens rise");
        drop(lease);
    }

    /// Returns a racer that tries key 1, works if it is granted, and returns whether it was.
    fn attempt(&self) -> Racer<bool> {
        let (world, me) = (self.clone(), self.holder("bob"));
        Box::new(move || me.acquire(1).if_free().wait().map(|lease| world.work(lease)).is_ok())
    }

    /// Returns a racer that tries key 1 and keeps it.
    fn grab(&self) -> Racer<Option<Lease<u64>>> {
        let me = self.holder("bob");
        Box::new(move || me.acquire(1).if_free().wait().ok())
    }

    /// Makes the next sweep scan the index, and moves the clock by `time`.
    fn make_scan_due(&self, time: Duration) {
        drop(self.leases.holder("brief", 8 * TICK).acquire(9).wait().unwrap());
        self.clock.advance(time);
    }

    /// Returns a lease on key 1 that the next sweep visits.
    fn old_lease(&self) -> Lease<u64> {
        let lease = self.take(1);
        self.make_scan_due(OLD);
        lease
    }

    fn sweeper(&self) -> impl FnOnce() + use<> {
        let table = self.table.clone();
        move || assert!(table.sweep(10).is_ok())
    }
}

/// Two requests for a free key take a cell each, see each other or not, and veto. Exactly one is granted.
#[test]
fn two_requests_for_a_cell() {
    explore(3, &["first", "second"], |outcomes| {
        let world = World::new();
        let [first, second] = outcomes.race([world.grab(), world.grab()]);
        assert_ne!(first.is_some(), second.is_some());
        outcomes.reach(if first.is_some() { "first" } else { "second" });
        assert!(first.or(second).unwrap().check().is_ok());
    });
}

#[test]
fn indexed_leases_in_turn_see_each_others_work() {
    explore(2, &["one", "both"], |outcomes| {
        let world = World::new();
        let granted = outcomes.race([world.attempt(), world.attempt()]);
        assert_ne!(granted, [false; 2]);
        world.work(world.take(1));
        outcomes.reach(if granted == [true; 2] { "both" } else { "one" });
    });
}

/// One request finds both cells taken and goes to the table, while the other frees a cell and takes it.
#[test]
fn a_request_for_a_cell_against_one_for_the_table() {
    explore(2, &["one", "both"], |outcomes| {
        let world = World::new();
        let (_kept, freed) = (world.take(2), world.take(3));
        let attempt = world.attempt();
        let short = Box::new(move || {
            drop(freed);
            attempt()
        });
        let granted = outcomes.race([world.attempt(), short]);
        assert_ne!(granted, [false; 2]);
        world.work(world.take(1));
        outcomes.reach(if granted == [true; 2] { "both" } else { "one" });
    });
}

/// The count stays until the last of several requests has left the table.
#[test]
fn a_request_against_the_last_user_of_the_table() {
    explore(2, &["one", "both"], |outcomes| {
        let world = World::new();
        let first = world.leases.holder("ann", LONGEST).acquire(1).wait().unwrap();
        let last = queues::Task::waiting(&world, "bob");
        drop(first);
        assert_eq!(world.table.len(), 1);
        let worker = world.clone();
        let finish = Box::new(move || {
            worker.work(last.granted());
            true
        });
        let granted = outcomes.race([finish, world.attempt()]);
        outcomes.reach(if granted == [true; 2] { "both" } else { "one" });
    });
}

/// However late a scan resumes, a key that was released is free.
#[test]
fn a_release_against_the_scan() {
    explore(3, &["free"], |outcomes| {
        let world = World::new();
        let lease = world.old_lease();
        let (worker, again) = (world.clone(), world.attempt());
        let release = move || {
            worker.work(lease);
            again()
        };
        assert!(outcomes.race_two(release, world.sweeper()).0);
        assert!(world.table.is_empty());
        outcomes.reach("free");
    });
}

/// Either the heartbeat succeeds and the key stays held, or it fails and the key is granted again.
#[test]
fn a_heartbeat_against_a_successor() {
    explore(3, &["renewed", "reclaimed"], |outcomes| {
        let world = World::new();
        let mut lease = world.take(1);
        world.clock.advance(LIMIT - TICK);
        let other = world.clone();
        let grab = world.grab();
        let successor = move || {
            // A step that loom sees, so that the heartbeat can be paused after it has read the clock.
            drop(other.leases.owner(1).wait());
            other.clock.advance(TERM / 4);
            grab()
        };
        let ((is_renewed, _lease), next) =
            outcomes.race_two(move || (lease.renew().is_ok(), lease), successor);
        assert_eq!(is_renewed, next.is_none());
        outcomes.reach(if is_renewed { "renewed" } else { "reclaimed" });
    });
}

/// A scan that reads the old deadline leaves the next one due at the new deadline.
#[test]
fn a_revocation_against_the_scan() {
    explore(2, &["reclaimed"], |outcomes| {
        let world = World::new();
        let _hung = world.take(1);
        world.make_scan_due(11 * TICK);
        let leases = world.leases.clone();
        outcomes.race_two(move || drop(leases.revoke(1, TICK)), world.sweeper());
        world.clock.advance(TERM / 4);
        world.sweeper()();
        assert_eq!(world.leases.stats().expirations, 1);
        outcomes.reach("reclaimed");
    });
}

/// A thread is paused between its grant and its token for longer than its term. If it returns that lease, its token is
/// smaller than the successor's.
#[test]
fn a_late_token_against_the_successor() {
    explore(2, &["before", "not before"], |outcomes| {
        let world = World::new();
        let _full = (world.take(2), world.take(3));
        let (clock, grab) = (world.clock.clone(), world.grab());
        let successor = Box::new(move || {
            clock.advance(RECLAIMED);
            grab()
        });
        let leases = outcomes.race([world.grab(), successor]);
        let mut tokens: Vec<(bool, Token)> =
            leases.iter().flatten().map(|it| (it.check().is_ok(), it.token())).collect();
        tokens.sort();
        if let [(first_is_valid, first), (_, second)] = tokens[..] {
            assert!(!first_is_valid && first < second, "{tokens:?}");
        }
        outcomes.reach(if tokens.len() == 2 { "before" } else { "not before" });
    });
}

/// The same while another key draws from the same counter.
#[test]
fn a_late_token_against_the_successor_and_another_key() {
    explore(1, &["before", "not before"], |outcomes| {
        let world = World::new();
        let full = (world.take(2), world.take(3));
        // The watch keeps key 1 in the table.
        let _watch = world.take(1).watch();
        drop(full);
        let (clock, grab, cid) = (world.clock.clone(), world.grab(), world.holder("cid"));
        let successor = Box::new(move || {
            clock.advance(RECLAIMED);
            grab()
        });
        let other = Box::new(move || (0..2).find_map(|_| cid.acquire(2).wait().ok().and(None)));
        let leases = outcomes.race([other, world.grab(), successor]);
        let mut tokens: Vec<(bool, Token)> =
            leases.iter().flatten().map(|it| (it.check().is_ok(), it.token())).collect();
        tokens.sort();
        assert!(tokens.is_sorted_by(|first, second| first.1 < second.1), "{tokens:?}");
        outcomes.reach(if tokens.len() == 2 { "before" } else { "not before" });
    });
}

/// A scan that misses a new lease leaves the timer for the next one set.
#[test]
fn an_indexed_grant_against_the_scan() {
    explore(3, &["reported"], |outcomes| {
        let world = World::new();
        world.make_scan_due(11 * TICK);
        let (_hung, ()) = outcomes.race_two(world.grab(), world.sweeper());
        world.clock.advance(RECLAIMED);
        world.sweeper()();
        assert_eq!(world.leases.stats().expirations, 1);
        outcomes.reach("reported");
    });
}

#[test]
fn the_end_of_a_holder_against_an_indexed_grant() {
    explore(3, &["rejected", "ended"], |outcomes| {
        let world = World::new();
        let ann = world.holder("ann");
        let requester = ann.clone();
        match outcomes.race_two(move || requester.acquire(1).wait(), move || ann.end()).0 {
            Ok(lease) => {
                assert_eq!(lease.check().unwrap_err().cause, Cause::HolderEnded);
                outcomes.reach("ended");
            }
            Err(error) => {
                assert_eq!(error, AcquireError::HolderEnded);
                outcomes.reach("rejected");
            }
        }
        world.work(world.take(1));
    });
}

/// A reader that has marked a lease gets its end, even if the release had already read the state.
#[test]
fn the_first_reader_against_an_indexed_release() {
    explore(3, &["received", "missed"], |outcomes| {
        let world = World::new();
        let (lease, leases) = (world.take(1), world.leases.clone());
        let read = move || (leases.ends(), leases.holdings().len());
        let ((), (mut ends, held)) = outcomes.race_two(move || drop(lease), read);
        let is_received = ends.try_recv().is_some();
        assert!(is_received || held == 0);
        outcomes.reach(if is_received { "received" } else { "missed" });
    });
}

/// The release sees what a watch did before it was dropped.
#[test]
fn an_indexed_release_against_a_watch_that_is_dropped() {
    explore(3, &["released"], |outcomes| {
        let world = World::new();
        let lease = world.take(1);
        let watch = lease.watch();
        outcomes.race_two(move || drop(lease), move || drop(watch));
        world.work(world.take(1));
        outcomes.reach("released");
    });
}

/// Another thread ends a lease after it was published, and before its request has marked it for the readers.
#[test]
fn a_takeover_against_an_indexed_grant_with_a_reader() {
    explore(2, &["one", "two"], |outcomes| {
        let world = World::new();
        let mut ends = world.leases.ends();
        let (first, second) = (world.holder("ann"), world.holder("ann"));
        let (first, second) = outcomes.race_two(
            move || first.acquire(1).if_free().wait().is_ok(),
            move || second.reacquire(1).if_free().wait().is_ok(),
        );
        let granted = usize::from(first) + usize::from(second);
        assert_eq!(std::iter::from_fn(|| ends.try_recv()).count(), granted);
        outcomes.reach(if granted == 1 { "one" } else { "two" });
    });
}

/// A request that fails has no end, and a lease has one.
#[test]
fn the_end_of_a_holder_against_an_indexed_grant_with_a_reader() {
    explore(3, &["rejected", "ended"], |outcomes| {
        let world = World::new();
        let (mut ends, ann) = (world.leases.ends(), world.holder("ann"));
        let requester = ann.clone();
        let request = move || requester.acquire(1).wait().is_ok();
        let is_granted = outcomes.race_two(request, move || ann.end()).0;
        assert_eq!(ends.try_recv().is_some(), is_granted);
        outcomes.reach(if is_granted { "ended" } else { "rejected" });
    });
}
