//! A shrinker whose keys or clock panic, stall or call the table.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::keys::panic_at;
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile, planned_panic};
use crate::support::pausing::{Pausing, has_paused, pause_at};
use crate::support::table::*;
use crate::support::threads::spawn;
use leasehold::clock::ManualClock;
use leasehold::table::Grant;

const BURST: u64 = 100 * SLOTS;
const SURVIVORS: u64 = 20;

/// Returns a table after a burst, and the leases that have outlived it. They are on the first keys.
fn after_a_burst(clock: &ManualClock, census: &Arc<Census>) -> (Table<Odd>, Vec<Grant>) {
    let table = build(clock, |setup| setup.shards(1).sweep_by_hand());
    let hold = |id| table.try_acquire(&Odd::new(id, census), holder(1), HOUR).unwrap().into_grant();
    let mut grants = Vec::from_iter((0..BURST).map(hold));
    assert!(!table.sweep(usize::MAX).unwrap().more);
    grants.drain(SURVIVORS as usize..).for_each(|grant| table.release(grant).unwrap());
    (table, grants)
}

fn expired<K: leasehold::Key>(table: &Table<K>) -> u64 {
    while table.sweep(usize::MAX).unwrap().more {}
    table.stats().expirations
}

#[test]
fn a_key_that_panics_loses_no_lease_expiry_or_memory() {
    for op in [Op::Clone, Op::Drop] {
        for n in std::iter::successors(Some(0), |n| Some(3 * n + 1)) {
            let (clock, census) = (ManualClock::new(), Census::new());
            let (table, survivors) = after_a_burst(&clock, &census);
            let peak = table.memory_bytes();
            panic_at(&census, op, n);
            let has_panicked = catch_unwind(AssertUnwindSafe(|| table.shrink_to_fit())).is_err();
            census.unplan();
            let unchecked = table.memory_bytes();
            assert!(survivors.iter().all(|&grant| table.check(grant).is_ok()), "{op:?} {n}");
            // A check replaces a page that the panic left frozen. That first eviction allocates the admission history.
            let history = table.memory_bytes().saturating_sub(unchecked).min(64 << 10);
            table.shrink_to_fit();
            assert_eq!(table.resource_count(), survivors.len());
            // Tiny pages need a large directory, which never shrinks.
            let limit = if cfg!(leasehold_tiny) { peak * 7 / 8 } else { peak / 2 };
            assert!(
                table.memory_bytes() < limit + history || !cfg!(target_os = "linux"),
                "{op:?} {n}"
            );
            clock.advance(HOUR + TICK);
            assert_eq!(expired(&table), SURVIVORS, "{op:?} {n}");
            drop(table);
            census.assert_all_gone();
            if !has_panicked {
                assert!(n > SURVIVORS, "{op:?}: only {n} calls");
                break;
            }
        }
    }
}

#[test]
fn a_clock_that_panics_stops_no_expiry() {
    // The number of readings depends on the hash seed. So the test lingers around the last ones.
    let mut reading = 1;
    let mut misses = 0;
    while misses < 40 {
        let clock = ManualClock::new();
        let table = on_clock(Pausing(clock.clone())).shards(1).sweep_by_hand().build().unwrap();
        let hold = |key| table.try_acquire(&key, holder(1), HOUR).unwrap().into_grant();
        let grants = Vec::from_iter((0..40 * SLOTS).map(hold));
        assert!(!table.sweep(usize::MAX).unwrap().more);
        grants[2..].iter().for_each(|&grant| table.release(grant).unwrap());
        pause_at(reading, || planned_panic());
        _ = catch_unwind(AssertUnwindSafe(|| table.shrink_to_fit()));
        if !has_paused() {
            assert!(reading > 10);
            misses += 1;
            reading -= 1;
            continue;
        }
        clock.advance(HOUR + TICK);
        while table.sweep(usize::MAX).unwrap().more {}
        assert_eq!(table.stats().expirations, 2, "reading {reading}");
        reading += 1;
    }
}

/// The stall in `Clone` is in a merge whose pages are frozen.
#[test]
fn a_stalled_shrinker_blocks_no_grant_and_stops_no_expiry() {
    for op in [Op::Clone, Op::Drop] {
        let (clock, census) = (ManualClock::new(), Census::new());
        let (table, survivors) = after_a_burst(&clock, &census);
        let (other, keys) = (table.clone(), census.clone());
        let use_table = move || {
            survivors.iter().for_each(|&grant| other.renew(grant, HOUR).unwrap());
            for id in SURVIVORS..BURST {
                drop(other.try_acquire(&Odd::new(id, &keys), holder(2), TERM).unwrap());
            }
            clock.advance(HOUR + TICK);
            assert_eq!(expired(&other), SURVIVORS);
        };
        meanwhile(op, || spawn(use_table).join().unwrap());
        table.shrink_to_fit();
        assert!(has_acted());
        assert_eq!((table.len(), table.stats().expirations), (0, SURVIVORS));
        drop(table);
        census.assert_all_gone();
    }
}

#[test]
fn a_key_may_shrink_the_table_in_any_call() {
    thread_local!(static IS_NESTED: Cell<bool> = const { Cell::new(false) });
    let (clock, census) = (ManualClock::new(), Census::new());
    let (table, survivors) = after_a_burst(&clock, &census);
    let weak = table.downgrade();
    census.plan(move |_, id| {
        if let Some(table) = weak.upgrade().filter(|_| id % 7 == 0 && !IS_NESTED.replace(true)) {
            table.shrink_to_fit();
            IS_NESTED.set(false);
        }
    });
    table.shrink_to_fit();
    let hold = |id| table.try_acquire(&Odd::new(id, &census), holder(2), TERM).unwrap();
    let leases = Vec::from_iter((BURST..BURST + 2 * SLOTS).map(hold));
    census.unplan();
    assert_eq!(table.len(), survivors.len() + leases.len());
    assert!(survivors.iter().all(|&grant| table.check(grant).is_ok()));
}

/// Runs `work` on a thread until it first clones a key. The result lets it finish.
#[cfg(not(leasehold_tiny))]
fn stall_in_a_clone(work: impl FnOnce() + Send + 'static) -> impl FnOnce() {
    let (stall, has_stalled) = std::sync::mpsc::channel();
    let (resume, is_resumed) = std::sync::mpsc::channel();
    let thread = spawn(move || {
        meanwhile(Op::Clone, move || {
            stall.send(()).unwrap();
            is_resumed.recv().unwrap();
        });
        work();
    });
    has_stalled.recv().expect("the thread clones a key");
    move || {
        resume.send(()).unwrap();
        thread.join().unwrap();
    }
}

/// A late replacer's draft can be in the memory of the page that has won meanwhile, and was replaced in its turn.
#[test]
#[cfg(not(leasehold_tiny))]
fn a_page_has_one_winner_after_an_aborted_merge() {
    for traffic in 0..16 {
        let (clock, census) = (ManualClock::new(), Census::new());
        // A page whose keys need no drop is reused at once.
        let key = |id| std::mem::ManuallyDrop::new(Odd::new(id, &census));
        let table = build(&clock, |setup| setup.small().shards(1).sweep_by_hand());
        let _ends = table.subscribe(1_024).unwrap();
        let hold = |id| table.try_acquire(&key(id), holder(1), HOUR).unwrap();
        let grants = Vec::from_iter((0..SLOTS + 4).map(|id| hold(id).into_grant()));
        // Keep two leases of the lower page, and one of the upper.
        let by_hash = Vec::from_iter(table.iter().map(|(key, _)| grants[key.id as usize]));
        let [lasting, expiring, ref others @ .., upper] = by_hash[..] else { unreachable!() };
        others.iter().for_each(|&grant| table.release(grant).unwrap());
        table.renew(lasting, 3 * HOUR).unwrap();

        // The upper page is replaced alone, so the merge aborts with its proposal in the lower one.
        let other: Table<std::mem::ManuallyDrop<Odd>> = table.clone();
        let finish_shrink = stall_in_a_clone(move || other.shrink_to_fit());
        table.renew(upper, 3 * HOUR).unwrap();

        // A renewal helps with the lower page. It stalls at the expired lease's event, before it has a draft.
        clock.advance(2 * HOUR);
        let other = table.clone();
        let finish_renewal = stall_in_a_clone(move || other.renew(lasting, 3 * HOUR).unwrap());

        // The shrinker wins, and later its copy becomes a spare page.
        finish_shrink();
        for id in 0..traffic {
            drop(hold(1_000 + id));
            if id % 4 == 0 {
                table.shrink_to_fit();
            }
        }
        finish_renewal();

        assert_eq!(expired(&table), 1, "after {traffic} keys");
        assert!(table.check(expiring).is_err());
        let later = Vec::from_iter((2_000..2_000 + 8 * SLOTS).map(hold));
        assert_eq!(table.len(), later.len() + 2);
    }
}
