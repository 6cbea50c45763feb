//! Reports of waiters.

use std::sync::Mutex;

use leasehold::clock::{Clock, TickRate};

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
