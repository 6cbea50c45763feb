//! Loom models of the registry: the real code, under every schedule that loom explores within its bound on preemptions.
//! Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.

use std::hash::{Hash, Hasher};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::registry::FoundOrRegistered::{Found, Registered};
use leasehold::registry::{Change, Changes, Event, Provider, Registration, Registry};
use leasehold::table::LeaseTable;
use leasehold::{AcquireError, Cause, Leases};
use loom::thread;

use crate::support::{Identity, explore};

const TERM: Duration = Duration::from_millis(8);
const RECLAIMED: Duration = Duration::from_micros(10_001);

struct World {
    clock: ManualClock,
    leases: Leases<u64>,
    registry: Registry<u64, u64>,
}

impl World {
    fn new() -> Self {
        let clock = ManualClock::new();
        let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let leases = Leases::from(table.sweep_by_hand().build().unwrap());
        let registry = Registry::from(leases.clone()).keep_overdue(Duration::ZERO);
        Self { clock, leases, registry }
    }

    fn provider(&self, name: &str) -> Provider<u64, u64> {
        self.registry.provider(name, TERM)
    }
}

/// Reads all changes up to the last, and describes them. Checks that none is left out, and that owners come in order.
fn all(mut changes: Changes<Change<u64, u64>>) -> Vec<String> {
    let (mut number, mut token) = (0, None);
    let events = changes.iter().map(|change| {
        assert!(change.number == number + 1 || matches!(change.event, Event::Snapshot { .. }));
        number = change.number;
        match change.event {
            Event::Snapshot { entries, missed: 0 } => format!("{}", entries.len()),
            Event::Set(entry) => {
                assert!(token <= Some(entry.lease().token()), "a former owner comes back");
                token = Some(entry.lease().token());
                format!("set {}", entry.value())
            }
            Event::Removed(entry, Cause::Released) => format!("removed {}", entry.value()),
            Event::Removed(entry, cause) => format!("removed {}: {cause:?}", entry.value()),
            other => panic!("{other:?}"),
        }
    });
    events.collect()
}

/// Two threads race for one key, while a watcher looks on: it sees one owner after the other.
#[test]
fn two_owners_race_for_a_key_while_a_watcher_looks_on() {
    explore(1, &["one, two", "two, one"], |outcomes| {
        let world = World::new();
        let changes = world.registry.watch();
        let race = |name: &str, value| {
            let provider = world.provider(name);
            thread::spawn(move || drop(provider.register(1, value).wait().unwrap()))
        };
        let (one, two) = (race("one", 1), race("two", 2));
        drop(world);
        let seen = all(changes);
        one.join().unwrap();
        two.join().unwrap();
        if seen[1] == "set 1" {
            assert_eq!(seen, ["0", "set 1", "removed 1", "set 2", "removed 2"]);
            outcomes.reach("one, two");
        } else {
            assert_eq!(seen, ["0", "set 2", "removed 2", "set 1", "removed 1"]);
            outcomes.reach("two, one");
        }
    });
}

/// An owner whose lease has expired replaces its value and lets go, while the next one registers: nothing of the former
/// owner comes after that.
#[test]
fn a_late_act_of_a_former_owner_against_the_next_registration() {
    explore(3, &["expired"], |outcomes| {
        let world = World::new();
        let changes = world.registry.watch();
        let former = world.provider("former").register(1, 1).wait().unwrap();
        world.clock.advance(RECLAIMED);
        let next = world.provider("next");
        let late = thread::spawn(move || {
            assert_eq!(former.set(9).unwrap_err().cause, Cause::Expired);
            drop(former);
        });
        let owned = next.register(1, 2).if_free().wait().unwrap();
        assert_eq!(world.registry.get(&1).unwrap().value(), &2);
        late.join().unwrap();
        assert_eq!(world.registry.get(&1).unwrap().value(), &2);
        drop((owned, next, world));
        assert_eq!(all(changes), ["0", "set 1", "removed 1: Expired", "set 2", "removed 2"]);
        outcomes.reach("expired");
    });
}

/// An owner replaces its value, while its provider ends: the change comes before the end, or not at all.
#[test]
fn a_new_value_against_the_end_of_its_owner() {
    explore(3, &["replaced", "refused"], |outcomes| {
        let world = World::new();
        let changes = world.registry.watch();
        let provider = world.provider("one");
        let owned = provider.register(1, 1).wait().unwrap();
        let end = thread::spawn(move || provider.end());
        let replaced = owned.set(2).is_ok();
        end.join().unwrap();
        assert!(world.registry.get(&1).is_none());
        drop((owned, world));
        if replaced {
            assert_eq!(all(changes), ["0", "set 1", "set 2", "removed 2: HolderEnded"]);
            outcomes.reach("replaced");
        } else {
            assert_eq!(all(changes), ["0", "set 1", "removed 1: HolderEnded"]);
            outcomes.reach("refused");
        }
    });
}

/// A thread waits for a key, while it is registered: it is woken.
#[test]
fn a_search_against_the_registration() {
    explore(3, &["found"], |outcomes| {
        let world = World::new();
        let search = world.registry.find(1);
        let search = thread::spawn(move || *search.wait().unwrap().value());
        let owned = world.provider("one").register(1, 1).wait().unwrap();
        assert_eq!(search.join().unwrap(), 1);
        drop(owned);
        outcomes.reach("found");
    });
}

/// The registry closes, while a value is registered. The value is refused; or the changes end after it; or its lease was
/// granted just before the end, and is revoked at once: then the value was never there, as if it were refused. With one
/// preemption the request notices such a grant itself, and fails.
#[test]
fn closing_against_a_registration() {
    explore(1, &["registered", "refused"], |outcomes| {
        let world = World::new();
        let changes = world.registry.watch();
        let provider = world.provider("one");
        let registry = world.registry.clone();
        let (closed, registered) = outcomes.race_two(
            move || registry.close().wait(),
            move || provider.register(1, 1).wait().map(|entry| entry.check().is_ok()),
        );
        assert_eq!(closed, Ok(()));
        match registered {
            Ok(false) => {
                assert_eq!(all(changes), ["0"]);
                outcomes.reach("refused");
            }
            Ok(true) => {
                assert_eq!(all(changes), ["0", "set 1", "removed 1"]);
                outcomes.reach("registered");
            }
            Err(error) => {
                assert_eq!((error, all(changes).len()), (AcquireError::Closed, 1));
                outcomes.reach("refused");
            }
        }
    });
}

/// A lease expires just before its value is entered, and the next owner registers: the former value neither replaces the
/// next one nor comes after it.
#[test]
fn a_value_that_is_entered_late_against_the_next_owner() {
    for stays in [false, true] {
        explore(1, &["done"], move |outcomes| {
            let world = World::new();
            let changes = world.registry.watch();
            let (clock, next) = (world.clock.clone(), world.provider("next"));
            let next = thread::spawn(move || {
                clock.advance(RECLAIMED);
                next.register(1, 2).if_free().wait().ok().filter(|_| stays)
            });
            let late = world.provider("late").register(1, 1).if_free().wait();
            let owned = next.join().unwrap();
            let shown = world.registry.get(&1).map(|entry| *entry.value());
            assert!(owned.is_none() || shown == Some(2));
            drop((late, owned, world));
            assert_eq!(all(changes)[0], "0"); // `all` checks the order of the owners.
            outcomes.reach("done");
        });
    }
}

/// The late value is entered while the next owner searches for former ones. That owner finds it, announced or in the store,
/// so the key never has two entries.
#[test]
fn the_next_owner_replaces_a_value_that_is_entered_during_its_search() {
    explore(2, &["first", "replaced"], |outcomes| {
        let World { clock, leases, registry } = World::new();
        // The expired entry stays until it is replaced.
        let registry = registry.keep_overdue(10 * TERM);
        let late = registry.provider("late", TERM).register(1, 1).if_free();
        let mut next = registry.provider("next", TERM).register(1, 2);
        let next = thread::spawn(move || {
            // The hand-over has too many schedules, and other models cover it.
            loom::stop_exploring();
            let polled = Pin::new(&mut next).poll(&mut Context::from_waker(Waker::noop()));
            if polled.is_pending() {
                clock.advance(RECLAIMED);
                leases.sweep();
            }
            loom::explore();
            match polled {
                Poll::Ready(first) => (first.unwrap(), "first"),
                Poll::Pending => (next.wait().unwrap(), "replaced"),
            }
        });
        let _late = late.wait();
        let (_owned, outcome) = next.join().unwrap();
        assert_eq!(registry.len(), 1);
        outcomes.reach(outcome);
    });
}

// ---- lookups ------------------------------------------------------------------------------------------

/// Keys that are equal modulo 100 have one hash.
#[derive(Clone, PartialEq, Eq)]
struct Twin(u64);

impl Hash for Twin {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.0 % 100);
    }
}

/// Explores a race against lookups of a key: alone, and behind an entry with an equal hash that is removed meanwhile.
fn explore_lookups(expected: &[&'static str], change: Prepare) {
    for collides in [false, true] {
        explore(2, expected, move |outcomes| {
            let clock = ManualClock::new();
            let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
            let registry = Registry::from(Leases::from(table.sweep_by_hand().build().unwrap()));
            let node = registry.provider("node", TERM);
            let twin = collides.then(|| node.register(Twin(101), 9).wait().unwrap());
            let owned = node.register(Twin(1), 1).wait().unwrap();
            let mut changes = registry.watch();
            changes.try_recv();
            let change = change(&clock, node, owned);
            let reader = registry.clone();
            let (_kept, outcome) = outcomes.race_two(
                move || {
                    let kept = change();
                    drop(twin);
                    kept
                },
                move || {
                    let received = changes.try_recv().map(|change| change.event);
                    let value = reader.get_or_overdue(&Twin(1)).map(|entry| *entry.value());
                    if matches!(received, Some(Event::Set(_) | Event::Removed(..))) {
                        assert_ne!(value, Some(1), "it misses a change that a watcher has");
                    }
                    format!("{value:?}")
                },
            );
            outcomes.reach(outcome);
        });
    }
}

/// Sets up a race for the key that a registration has.
type Prepare = fn(&ManualClock, Provider<Twin, u64>, Registration<Twin, u64>) -> Racer;

/// Changes the entry, and returns the registration that must stay.
type Racer = Box<dyn FnOnce() -> Option<Registration<Twin, u64>> + Send>;

#[test]
fn a_lookup_against_a_new_owner_finds_one_of_the_two() {
    explore_lookups(&["Some(1)", "Some(2)"], |clock, node, former| {
        clock.advance(RECLAIMED);
        assert!(former.check().is_err(), "its entry is overdue");
        Box::new(move || node.register(Twin(1), 2).if_free().wait().ok())
    });
}

#[test]
fn a_lookup_against_a_new_value_finds_one_of_the_two() {
    explore_lookups(&["Some(1)", "Some(2)"], |_, _, owned| {
        Box::new(move || owned.set(2).ok().map(|()| owned))
    });
}

#[test]
fn a_lookup_against_a_removal_finds_no_other_key() {
    explore_lookups(&["Some(1)", "None"], |_, _, owned| {
        Box::new(move || {
            drop(owned);
            None
        })
    });
}

// ---- find_or_register ---------------------------------------------------------------------------------

#[test]
fn of_two_requests_for_a_free_key_one_registers_and_the_other_finds_it() {
    explore(2, &["1", "2"], |outcomes| {
        let world = World::new();
        let request = |value| {
            let request = world.provider("node").find_or_register(1, value);
            move || request.wait().unwrap()
        };
        match outcomes.race_two(request(1), request(2)) {
            (Found(entry), Registered(owned)) | (Registered(owned), Found(entry)) => {
                assert_eq!(entry.lease().token(), owned.token());
                drop(owned);
                assert!(world.provider("next").register(1, 3).if_free().wait().is_ok());
                outcomes.reach(entry.value());
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn a_request_against_an_owner_that_leaves_at_once_is_not_stranded() {
    explore(2, &["found", "registered"], |outcomes| {
        let world = World::new();
        let brief = world.provider("brief").register(1, 1).if_free();
        let request = world.provider("node").find_or_register(1, 2);
        let ((), outcome) = outcomes.race_two(move || drop(brief.wait()), move || request.wait());
        outcomes.reach(if matches!(outcome.unwrap(), Found(_)) { "found" } else { "registered" });
    });
}
