//! Keys whose code panics or never returns.
//!
//! - 38: a key panics in any call of its `Hash`, `Eq`, `Clone` or `Drop`. The caller gets the panic, and the table
//!   stays usable. No key is dropped twice, and none leaks once the table is dropped.
//! - 44: a thread is suspended inside any call of a key's code. All other threads go on, even with the same key and
//!   page.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use crate::support::channel::{Receiver, Sender, channel};
use crate::support::keys::{Census, OPS, Odd, Op, planned_panic};
use crate::support::table::*;
use crate::support::threads::spawn;
use leasehold::clock::ManualClock;
use leasehold::table::{Lost, TryAcquireError};

type Owned = OwnedLease<Odd, leasehold::table::DefaultHashBuilder, ManualClock>;

/// Does a little of everything that runs a key's code: insertions, searches, replaced and split pages, evictions, pages
/// that are used again, and a key that is dropped because another thread has inserted it.
fn exercise(table: &Table<Odd>, clock: &ManualClock, census: &Arc<Census>, kept: &mut Vec<Owned>) {
    for id in 0..SLOTS + SLOTS / 2 {
        let key = Odd::new(id, census);
        if let Ok(lease) = table.try_acquire_owned(&key, holder(1), HOUR) {
            if id % 4 == 0 { kept.push(lease) } else { drop(lease) }
        }
        let _ = table.inspect(&key);
    }
    clock.advance(11 * SEC);
    for id in 1000..1000 + 2 * SLOTS {
        let key = Odd::new(id, census);
        drop(table.try_acquire(&key, holder(2), TERM));
    }
    let resource = table.resource(&Odd::new(1, census));
    let _ = resource.map(|resource| resource.try_acquire(holder(1), TERM).map(drop));
    let _ = table.iter().map(|(key, _)| key.id).sum::<u64>();
    kept.retain(|lease| lease.key().is_some_and(|key| key.id % 8 == 0));
}

/// Makes the `n`th call of `op` from now on panic, once. The flag shows whether it did.
pub(crate) fn panic_at(census: &Census, op: Op, n: u64) -> Arc<AtomicBool> {
    let happened = Arc::new(AtomicBool::new(false));
    let (calls, flag) = (AtomicU64::new(0), happened.clone());
    census.plan(move |happens, _| {
        if happens == op && calls.fetch_add(1, SeqCst) == n {
            flag.store(true, SeqCst);
            planned_panic();
        }
    });
    happened
}

/// Runs once with a panic at one call. Returns `false` if there are not that many calls.
fn survives(op: Op, n: u64) -> bool {
    let census = Census::new();
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(1));
    let mut kept = Vec::new();
    let happened = panic_at(&census, op, n);
    let run = || exercise(&table, &clock, &census, &mut kept);
    let caught = catch_unwind(AssertUnwindSafe(run)).is_err();
    census.unplan();
    assert_eq!(caught, happened.load(SeqCst), "{op:?} {n}: the panic did not propagate");
    // All leases are as before, and exclude other holders.
    for lease in &kept {
        let key = lease.key().expect("held resources are not forgotten");
        assert_eq!(lease.check(), Ok(lease.token()), "{op:?} {n}");
        assert_eq!(refusal(table.try_acquire(&key, holder(7), TERM)).token, lease.token());
    }
    kept.clear();
    // If the call that panicked had granted a lease, it expires now.
    clock.advance(HOUR + TICK);
    exercise(&table, &clock, &census, &mut kept);
    for id in 0..SLOTS {
        let key = Odd::new(id, &census);
        let lease = table.reacquire(&key, holder(1), TERM).expect("everything has expired");
        assert_eq!(lease.key().map(|key| key.id), Some(id));
    }
    drop((table, kept));
    census.assert_all_gone();
    caught
}

#[test]
fn inv_38_a_panic_at_any_call_of_a_keys_code_does_no_harm() {
    for op in OPS {
        let mut n = 0;
        while survives(op, n) {
            n += 1 + n / 30;
        }
        assert!(n > SLOTS, "{op:?}: only {n} calls");
    }
}

/// The page stays half replaced, and the next operation on it goes on with that.
#[test]
fn inv_38_a_replacement_that_panics_each_time_is_tried_again() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.small());
    let hold = |id| table.try_acquire_owned(&Odd::new(id, &census), holder(1), HOUR);
    let leases: Vec<Owned> = (0..SLOTS).map(|id| hold(id).unwrap()).collect();
    census.plan(|op, id| {
        if op == Op::Clone && id < SLOTS {
            planned_panic();
        }
    });
    for _ in 0..10 {
        assert!(catch_unwind(AssertUnwindSafe(|| hold(1000).map(drop))).is_err());
    }
    census.unplan();
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
    assert!(hold(1000).is_ok());
    assert!(leases.iter().all(|lease| lease.renew(2 * HOUR).is_ok()));
    drop((leases, table));
    census.assert_all_gone();
}

/// Pages are replaced by cloning their keys. Operations that only read do not replace pages, or this would not end.
#[test]
fn a_clone_may_look_at_the_table() {
    let census = Census::new();
    let table = build(&ManualClock::new(), |setup| setup.shards(1));
    let key = Arc::new(Odd::new(0, &census));
    let first = table.try_acquire_owned(&*key, holder(1), HOUR).unwrap();
    let clones = Arc::new(AtomicU64::new(0));
    let (inner, weak, count) = (table.downgrade(), Arc::downgrade(&key), clones.clone());
    census.plan(move |op, _| {
        if op == Op::Clone {
            count.fetch_add(1, SeqCst);
            let (table, key) = (inner.upgrade().unwrap(), weak.upgrade().unwrap());
            assert_eq!(table.inspect(&*key).unwrap().holder, Some(holder(1)));
            assert!(table.waiters(&*key).is_empty() && !table.is_empty());
        }
    });
    for id in 1..4 * SLOTS {
        drop(table.try_acquire(&Odd::new(id, &census), holder(2), TERM).unwrap());
    }
    assert!(clones.load(SeqCst) > 4 * SLOTS, "no page was replaced");
    census.unplan();
    assert!(first.check().is_ok());
}

thread_local!(static WITHIN: Cell<bool> = const { Cell::new(false) });

/// Makes clones acquire a resource: all of them, or only those that are not made within another clone.
fn acquire_in_clones(table: &Table<Odd>, key: &Arc<Odd>, census: &Census, each: bool) {
    let (inner, weak) = (table.downgrade(), Arc::downgrade(key));
    census.plan(move |op, _| {
        if op == Op::Clone && (each || !WITHIN.replace(true)) {
            let (table, key) = (inner.upgrade().unwrap(), weak.upgrade().unwrap());
            drop(table.try_acquire(&*key, holder(1), TERM).unwrap());
            WITHIN.set(false);
        }
    });
}

#[test]
fn a_clone_may_acquire_if_it_is_not_within_another() {
    let census = Census::new();
    let table = build(&ManualClock::new(), |setup| setup.shards(1));
    let key = Arc::new(Odd::new(0, &census));
    acquire_in_clones(&table, &key, &census, false);
    for id in 1..4 * SLOTS {
        drop(table.try_acquire(&Odd::new(id, &census), holder(2), TERM).unwrap());
    }
    census.unplan();
    // A resource without stamps does not count, and the clones may have used up the stamps of theirs. While it is held,
    // it counts.
    let _held = table.try_acquire(&*key, holder(1), TERM).unwrap();
    assert_eq!(table.resource_count() as u64, 4 * SLOTS);
}

/// Without a limit the clones would overflow the stack, which aborts the process.
#[test]
fn a_clone_that_always_acquires_panics() {
    let census = Census::new();
    let table = build(&ManualClock::new(), |setup| setup.small());
    let key = Arc::new(Odd::new(0, &census));
    let hold = |id| table.try_acquire_owned(&Odd::new(id, &census), holder(2), HOUR);
    drop(table.try_acquire(&*key, holder(1), TERM).unwrap());
    let leases: Vec<Owned> = (1..SLOTS).map(|id| hold(id).unwrap()).collect();
    acquire_in_clones(&table, &key, &census, true);
    for id in [SLOTS, SLOTS + 1] {
        assert!(catch_unwind(AssertUnwindSafe(|| hold(id).map(drop))).is_err());
    }
    census.unplan();
    assert!(hold(SLOTS).is_ok());
    assert!(leases.iter().all(|lease| lease.check().is_ok()));
}

#[test]
fn inv_38_a_drop_that_panics_while_the_table_goes_leaks_no_other_key() {
    for nth in [0, 1, SLOTS / 2, SLOTS - 1] {
        let census = Census::new();
        let clock = ManualClock::new();
        let table = build(&clock, |setup| setup.shards(4));
        for id in 0..4 * SLOTS {
            let key = Odd::new(id, &census);
            drop(table.try_acquire(&key, holder(1), TERM));
        }
        let happened = panic_at(&census, Op::Drop, nth);
        assert!(catch_unwind(AssertUnwindSafe(|| drop(table))).is_err());
        assert!(happened.load(SeqCst));
        census.assert_all_gone();
    }
}

#[test]
fn inv_38_keys_leak_nothing_without_any_panic() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(2).max_capacity(100));
    let mut kept = Vec::new();
    for _ in 0..20 {
        exercise(&table, &clock, &census, &mut kept);
    }
    assert!(table.stats().evictions > 0);
    let resource = table.resource(&Odd::new(1, &census));
    drop(table);
    assert!(census.alive() > 0);
    drop((kept, resource));
    census.assert_all_gone();
}

/// Two threads insert one key. The second one releases its slot, and drops its own key.
#[test]
fn inv_38_a_creator_that_comes_second_leaks_nothing() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(1));
    for id in 0..3 * SLOTS {
        let (other, births, first) = (table.clone(), census.clone(), AtomicBool::new(true));
        census.plan(move |op, _| {
            if op == Op::Clone && first.swap(false, SeqCst) {
                let key = Odd::new(id, &births);
                std::mem::forget(other.try_acquire(&key, holder(2), TERM));
            }
        });
        let held = refusal(table.try_acquire(&Odd::new(id, &census), holder(1), TERM));
        assert_eq!(held.holder, Some(holder(2)));
    }
    census.unplan();
    assert_eq!(table.resource_count() as u64, 3 * SLOTS);
    drop(table);
    census.assert_all_gone();
}

/// The one exception to invariant 17, which `reacquire` documents. The slot of the lease has no stamps left. A holder
/// that reacquires the resource then loses its lease before it has the next one. If another request comes in between,
/// the holder is refused, and its old handle reports the loss.
#[test]
fn inv_17_a_holder_that_is_refused_its_own_resource_learns_that_it_is_lost() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(1));
    let key = Odd::new(0, &census);
    let lease = last_of_its_slot(&table, &key);
    let (other, births, is_done) = (table.clone(), census.clone(), AtomicBool::new(false));
    census.plan(move |op, _| {
        if op == Op::Clone && !is_done.swap(true, SeqCst) {
            let key = Odd::new(0, &births);
            let taken = other.try_acquire(&key, holder(2), TERM).map(std::mem::forget);
            is_done.store(taken.is_ok(), SeqCst);
        }
    });
    let again = table.reacquire(&key, holder(1), TERM);
    let lost = lease.check();
    census.unplan();
    assert!(matches!(again, Err(TryAcquireError::Held(held)) if held.holder == Some(holder(2))));
    // `Gone`, if the page was replaced for the new slot.
    assert!(matches!(lost, Err(Lost::GrantedAgain { .. } | Lost::Gone)), "{lost:?}");
}

/// Suspends the first thread that calls `op` of a key that `id` selects, until the sender is dropped.
fn suspend_at(
    census: &Census,
    op: Op,
    id: impl Fn(u64) -> bool + Send + Sync + 'static,
) -> (Receiver<()>, Sender<()>) {
    let (entered, suspended) = channel();
    let (resume, resumed) = channel::<()>();
    let (resumed, first) = (std::sync::Mutex::new(resumed), AtomicBool::new(true));
    census.plan(move |happens, on| {
        if happens == op && id(on) && first.swap(false, SeqCst) {
            let _ = entered.send(());
            let _ = resumed.lock().unwrap().recv();
        }
    });
    (suspended, resume)
}

/// Runs `others` while `victim` is suspended inside a key's code. If the others had to wait for the victim, the
/// time-out of a minute would make the test fail instead of hang.
fn while_suspended(
    census: &Arc<Census>,
    (op, id): (Op, fn(u64) -> bool),
    victim: impl FnOnce() + Send + 'static,
    others: impl FnOnce() + Send + 'static,
) {
    let (suspended, resume) = suspend_at(census, op, id);
    let victim = spawn(victim);
    suspended.recv_timeout(Duration::from_secs(60)).expect("the victim never ran that code");
    let (finished, done) = channel();
    let others = spawn(move || {
        others();
        finished.send(()).unwrap();
    });
    let went_on = done.recv_timeout(Duration::from_secs(60));
    drop(resume);
    victim.join().unwrap();
    others.join().unwrap();
    assert!(went_on.is_ok(), "others waited for a thread suspended in {op:?}");
}

/// Does every operation on the keys of the victim's page, also on the victim's own key.
fn go_on(table: &Table<Odd>, clock: &ManualClock, census: &Arc<Census>) {
    for round in 0..3 {
        for id in 0..3 * SLOTS {
            let key = Odd::new(id, census);
            match table.try_acquire_owned(&key, holder(2), TERM) {
                Ok(lease) => {
                    lease.renew(2 * TERM).unwrap();
                    assert!(refusal(table.try_acquire(&key, holder(3), TERM)).holder.is_some());
                    assert_eq!(lease.check(), Ok(lease.token()));
                    lease.release().unwrap();
                }
                Err(TryAcquireError::Held(_)) => {
                    let _ = table.revoke(&key, leasehold::table::Revoke::Now);
                }
                Err(other) => panic!("{other}"),
            }
        }
        clock.advance(11 * SEC);
        for id in 0..4 * SLOTS {
            let key = Odd::new(1000 * (1 + round) + id, census);
            table.try_acquire(&key, holder(2), TERM).unwrap().release().unwrap();
        }
        assert!(table.len() <= 1 && table.iter().count() <= 1);
    }
}

/// Suspends a victim that uses key 0, while `fill` slots of its page are in use.
fn suspended_on_key_0(op: Op, fill: u64, id: fn(u64) -> bool) {
    let census = Census::new();
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.small());
    for id in 0..fill {
        let key = Odd::new(id, &census);
        table.try_acquire(&key, holder(9), TERM).unwrap().release().unwrap();
    }
    let (victims, other_clock, births) = (table.clone(), clock.clone(), census.clone());
    let victim = move || {
        // If the page is full, the key is new, so that the victim replaces the page.
        let key = Odd::new(if fill >= SLOTS { 5000 } else { 0 }, &births);
        if let Ok(lease) = victims.try_acquire(&key, holder(1), TERM) {
            assert_eq!(lease.remaining(), TERM, "its term began when it was granted");
            assert_eq!(refusal(victims.try_acquire(&key, holder(3), TERM)).token, lease.token());
            lease.release().unwrap();
        }
    };
    let (others, births) = (table.clone(), census.clone());
    while_suspended(&census, (op, id), victim, move || go_on(&others, &other_clock, &births));
    assert!(table.is_empty());
    drop(table);
    census.assert_all_gone();
}

#[test]
fn inv_44_suspended_while_hashing() {
    suspended_on_key_0(Op::Hash, 1, |id| id == 0);
}

#[test]
fn inv_44_suspended_while_comparing() {
    suspended_on_key_0(Op::Eq, SLOTS / 2, |id| id == 0);
}

#[test]
fn inv_44_suspended_while_cloning_the_key_for_the_table() {
    suspended_on_key_0(Op::Clone, 0, |id| id == 0);
}

#[test]
fn inv_44_suspended_while_replacing_a_page() {
    suspended_on_key_0(Op::Clone, SLOTS, |id| id < SLOTS);
}

#[test]
fn inv_44_suspended_while_hashing_for_a_split() {
    suspended_on_key_0(Op::Hash, SLOTS, |id| id < SLOTS);
}

#[test]
fn inv_44_suspended_while_dropping_the_keys_of_an_old_page() {
    crate::support::own_process!();
    let census = Census::new();
    let clock = ManualClock::new();
    let table = build(&clock, |setup| setup.shards(1));
    let births = census.clone();
    let (victims, victims_clock) = (table.clone(), clock.clone());
    let victim = move || {
        // The keys of a page are dropped only when the page is used again.
        for id in 0..2_000_000 {
            let key = Odd::new(100_000 + id, &births);
            table_churn_one(&victims, &key);
            victims_clock.advance(SEC);
            if IS_REUSED.get() {
                break;
            }
        }
    };
    let (others, births) = (table.clone(), census.clone());
    let dropped_by_the_table: fn(u64) -> bool =
        |id| id >= 100_000 && in_table_code() && !IS_REUSED.replace(true);
    while_suspended(&census, (Op::Drop, dropped_by_the_table), victim, move || {
        go_on(&others, &clock, &births);
    });
    drop(table);
    census.assert_all_gone();
}

thread_local! {
    static IN_TABLE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    /// Whether the table has dropped a key of an old page on this thread.
    static IS_REUSED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Returns whether this thread is inside an operation. Then a dropped key is the table's own instance.
fn in_table_code() -> bool {
    IN_TABLE.get()
}

fn table_churn_one(table: &Table<Odd>, key: &Odd) {
    IN_TABLE.set(true);
    drop(table.try_acquire(key, holder(1), TERM));
    IN_TABLE.set(false);
}
