//! Reports of waiters and of deadlocks.

use std::sync::Mutex;

use leasehold::clock::{Clock, TickRate};
use leasehold::{Deadlock, Holder, Lease};

use super::*;

type Acquires<'t> =
    Vec<leasehold::table::Queued<'t, u64, leasehold::table::DefaultHashBuilder, ManualClock>>;

/// Makes each holder wait for a key.
fn wait_for_keys<'t>(table: &'t Table, who: &[(u64, u64)]) -> Acquires<'t> {
    let mut waits: Acquires<'t> =
        who.iter().map(|(id, key)| table.queued(key, holder(*id), TERM)).collect();
    waits.iter_mut().for_each(is_pending);
    waits
}

/// Grants each holder a key, and forgets the guards.
fn hold(table: &Table, who: &[(u64, u64)]) {
    for (id, key) in who {
        std::mem::forget(table.try_acquire(key, holder(*id), TERM).unwrap());
    }
}

/// Makes each holder take the key with its own number. Returns the holders and their leases.
fn each_holds_its_key(leases: &Leases<u64>, count: u64) -> (Vec<Holder<u64>>, Vec<Lease<u64>>) {
    let holders = Vec::from_iter((0..count).map(|id| leases.holder(id.to_string(), HOUR)));
    let held = holders.iter().zip(0..).map(|(me, key)| me.acquire(key).wait().unwrap()).collect();
    (holders, held)
}

/// Queues a request of a holder for a key.
fn queue_for(holders: &[Holder<u64>], (id, key): (u64, u64)) -> Acquire<u64> {
    let mut request = holders[id as usize].acquire(key);
    assert!(poll(&mut request).is_pending());
    request
}

/// Returns the deadlocks, sorted: each holder's number, and the key that it waits for.
fn cycles(leases: &Leases<u64>) -> Vec<Vec<(u64, u64)>> {
    let numbered = |deadlock: &Deadlock<u64>| {
        Vec::from_iter(deadlock.waits.iter().map(|(name, key)| (name.parse().unwrap(), *key)))
    };
    let mut cycles = Vec::from_iter(leases.deadlocks().iter().map(numbered));
    cycles.sort_unstable();
    cycles
}

#[test]
fn waiters_are_reported_in_their_order() {
    let (table, clock) = by_hand();
    assert!(table.waiters(&1).is_empty() && table.waiting().is_empty());
    let lease = table.try_acquire(&1, holder(1), HOUR).unwrap();
    let terms = [TERM, TICK, HOUR, 2 * TERM + 3 * TICK];
    let mut waits = Vec::new();
    for (n, term) in terms.into_iter().enumerate() {
        clock.advance(SEC);
        waits.push(table.queued(&1, holder(2 + n as u64), term));
        is_pending(waits.last_mut().unwrap());
    }
    clock.advance(SEC + TICK);
    let waiters = table.waiters(&1);
    assert_eq!(waiters.len(), 4);
    for (n, waiter) in waiters.iter().enumerate() {
        assert_eq!(waiter.holder, holder(2 + n as u64));
        assert_eq!((waiter.waited, waiter.term), ((4 - n as u32) * SEC + TICK, terms[n]));
    }
    let waiting = table.waiting();
    assert_eq!(waiting.len(), 1);
    assert_eq!((waiting[0].key, waiting[0].holder), (1, Some(holder(1))));
    assert_eq!((waiting[0].token, &waiting[0].waiters), (lease.token(), &waiters));
    // One in the middle leaves.
    drop(waits.remove(1));
    assert_eq!(queue(&table, 1), [2, 4, 5].map(holder));
    // Another resource with a waiter, and one without.
    hold(&table, &[(1, 2), (1, 3)]);
    waits.append(&mut wait_for_keys(&table, &[(9, 2)]));
    let mut keys: Vec<_> = table.waiting().iter().map(|waiting| waiting.key).collect();
    keys.sort_unstable();
    assert_eq!(keys, [1, 2]);
    drop(lease);
    let waiting = table.waiting();
    let first = waiting.iter().find(|waiting| waiting.key == 1).unwrap();
    assert_eq!(first.holder, Some(holder(2)));
    assert_eq!(first.waiters.iter().map(|it| it.holder).collect::<Vec<_>>(), [4, 5].map(holder));
    waits.clear();
    assert!(table.waiting().is_empty());
}

#[test]
fn cycles_of_any_length_are_found() {
    for length in 2..=5 {
        on_both_tiers(|world| {
            let leases = world.leases.clone();
            let (holders, _held) = each_holds_its_key(&leases, length);
            let edges = Vec::from_iter((0..length).map(|id| (id, (id + 1) % length)));
            let mut requests = Vec::new();
            for edge in &edges {
                assert!(cycles(&leases).is_empty(), "{length}: before its last edge");
                requests.push(queue_for(&holders, *edge));
            }
            assert_eq!(cycles(&leases), [edges]);
            // Revoking any of its leases breaks it, when the margin of an eighth of the term has passed.
            drop(leases.revoke(1, Duration::ZERO));
            world.jump(HOUR / 4);
            assert!(cycles(&leases).is_empty(), "{length}: after a revocation");
        });
    }
}

#[test]
fn cycles_are_distinguished_from_chains_that_lead_to_them() {
    on_both_tiers(|World { leases, .. }| {
        let (holders, mut held) = each_holds_its_key(&leases, 9);
        // Two cycles, a chain into the first one, and a chain that ends.
        let edges = [(1, 2), (2, 1), (3, 4), (4, 3), (5, 1), (6, 5), (7, 0), (8, 7), (2, 7)];
        let mut requests = Vec::from(edges.map(|edge| queue_for(&holders, edge)));
        let expected = [vec![(1, 2), (2, 1)], vec![(3, 4), (4, 3)]];
        assert_eq!(cycles(&leases), expected);
        // One holder stops waiting, and its cycle is gone.
        drop(requests.remove(2));
        assert_eq!(cycles(&leases), expected[..1]);
        // A release breaks the other cycle.
        drop(held.remove(1));
        assert!(cycles(&leases).is_empty());
    });
}

#[test]
fn each_holder_in_a_cycle_is_in_a_reported_one() {
    on_both_tiers(|World { leases, .. }| {
        let (holders, _held) = each_holds_its_key(&leases, 3);
        // Two cycles that share holder 0.
        let _requests = [(0, 1), (1, 0), (0, 2), (2, 0)].map(|edge| queue_for(&holders, edge));
        let found = cycles(&leases).concat();
        for id in 0..3 {
            assert!(found.iter().any(|(member, _)| *member == id), "{id} of {found:?}");
        }
    });
}

/// Keys change hands all the time, but no thread waits while it holds a lease, so there is never a cycle.
#[test]
fn no_cycle_is_reported_that_did_not_exist() {
    in_real_time(|leases| {
        let done = AtomicU64::new(0);
        std::thread::scope(|scope| {
            for thread in 0..3_u64 {
                let me = leases.holder(thread.to_string(), HOUR);
                let done = &done;
                spawn_in(scope, move || {
                    for n in 0..1500 {
                        let lease = pollster::block_on(me.acquire((n + thread) % 3)).unwrap();
                        drop(lease);
                    }
                    done.fetch_add(1, SeqCst);
                });
            }
            while done.load(SeqCst) < 3 {
                assert_eq!(leases.deadlocks(), []);
            }
        });
    });
}

/// One holder stops waiting for the other, which then waits for the first, while the search is between their queues.
/// The search sees both waits, but they never existed together.
#[test]
fn waits_that_never_overlapped_are_no_cycle() {
    // Both directions, as the order in which the search reads the queues is not known.
    for (first, second) in [(0, 1), (1, 0)] {
        for reads in 0.. {
            let clock = Hooked(Arc::default());
            let table = on_clock(clock.clone()).shards(1).sweep_by_hand().build().unwrap();
            // A shared table, so that the search reads the clock before each queue.
            let leases = Leases::from(table.clone());
            let (holders, _held) = each_holds_its_key(&leases, 4);
            // A bystander keeps both queues in existence.
            let _bystander = [(2, 0), (2, 1)].map(|edge| queue_for(&holders, edge));
            let requests = Arc::new(Mutex::new(vec![queue_for(&holders, (first, second))]));
            let swapped = requests.clone();
            let swap = move || {
                let mut requests = swapped.lock().unwrap();
                requests.clear();
                // This request reuses the id of the dropped one, so the stale wait still has a holder.
                requests.push(queue_for(&holders, (first, 3)));
                requests.push(queue_for(&holders, (second, first)));
            };
            *clock.0.lock().unwrap() = Some((reads, Box::new(swap)));
            assert_eq!(leases.deadlocks(), [], "swapped at reading {reads}");
            let left = clock.0.lock().unwrap().take();
            if left.is_some() {
                assert!(reads >= 2, "the search reads the clock before each queue");
                break;
            }
        }
    }
}

/// A clock that runs a closure at one of its readings.
#[derive(Clone)]
pub(super) struct Hooked(pub(super) Arc<Hook>);

pub(super) type Hook = Mutex<Option<(u64, Box<dyn FnOnce() + Send>)>>;

impl Clock for Hooked {
    fn now(&self) -> u64 {
        let due = {
            let mut run = self.0.lock().unwrap();
            match &mut *run {
                Some((0, _)) => run.take(),
                Some((reads, _)) => {
                    *reads -= 1;
                    None
                }
                None => None,
            }
        };
        if let Some((_, run)) = due {
            run();
        }
        ManualClock::START
    }

    fn rate(&self) -> TickRate {
        ManualClock::new().rate()
    }
}

/// Each report of a resource shows one moment: its holder is not among its waiters, whenever the lease changes hands.
#[test]
fn a_report_is_of_one_moment() {
    for reads in 0.. {
        let clock = Hooked(Arc::default());
        let table = on_clock(clock.clone()).shards(1).sweep_by_hand();
        let table = table.build().unwrap();
        let lease = table.try_acquire_owned(&1, holder(1), TERM).unwrap();
        let mut waits = [2, 3].map(|id| table.queued(&1, holder(id), TERM));
        waits.iter_mut().for_each(is_pending);
        *clock.0.lock().unwrap() = Some((reads, Box::new(move || lease.release().unwrap())));
        for waiting in table.waiting() {
            let (by, waiters) = (waiting.holder, &waiting.waiters);
            assert!(!waiters.iter().any(|it| Some(it.holder) == by), "{reads}: {waiting:?}");
        }
        // Taken out first, because the drop of the lease reads the clock, which must not be locked then.
        let left = clock.0.lock().unwrap().take();
        if left.is_some() {
            assert!(reads > 0, "it looks at the clock");
            break;
        }
    }
}
