//! Keys whose code panics while requests wait.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use leasehold::table::Revoke;

use super::*;
use crate::support::ends::sweep_all;
use crate::support::keys::{Census, OPS, Odd, Op, has_acted, meanwhile, planned_panic};

type Waits<'t> = Vec<(
    u64,
    leasehold::table::Queued<'t, Odd, leasehold::table::DefaultHashBuilder, ManualClock>,
)>;

/// Makes the `n`th call of `op` from now on panic, once. The flag shows whether it did.
fn panic_at(census: &Census, op: Op, n: u64) -> Arc<AtomicU64> {
    let happened = Arc::new(AtomicU64::new(0));
    let (calls, flag) = (AtomicU64::new(0), happened.clone());
    census.plan(move |happens, _| {
        if happens == op && calls.fetch_add(1, SeqCst) == n {
            flag.store(1, SeqCst);
            planned_panic();
        }
    });
    happened
}

/// Does a little of everything: queues, hand-overs after each kind of end, used up stamps, and a replaced page.
fn exercise<'t>(
    table: &'t Table<Odd>,
    clock: &ManualClock,
    census: &Arc<Census>,
    waits: &mut Waits<'t>,
) {
    let key = Odd::new(1, census);
    let lease = table.try_acquire(&key, holder(1), TERM).unwrap();
    for n in 0..4 {
        waits.push((2 + n, table.queued(&key, holder(2 + n), TERM)));
    }
    for (_, wait) in &mut *waits {
        is_pending(wait);
    }
    for id in 100..100 + SLOTS {
        drop(table.try_acquire(&Odd::new(id, census), holder(9), TERM).unwrap());
    }
    drop(lease);
    drop(granted(&mut waits.remove(0).1));
    let second = granted(&mut waits.remove(0).1);
    table.revoke(&key, Revoke::Now).unwrap();
    drop(second);
    std::mem::forget(granted(&mut waits.remove(0).1));
    clock.advance(TERM + TICK);
    sweep_all(table, 10);
    let _ = (table.waiters(&key).len(), table.waiting().len());
    let mut last = table.queued(&Odd::new(1, census), holder(8), TERM);
    assert!(poll(&mut last).is_pending());
    waits.clear();
    drop(granted(&mut last));
}

/// Runs once with a panic at one call. Returns `false` if there are not that many calls.
fn survives(op: Op, n: u64) -> bool {
    let census = Census::new();
    let clock = ManualClock::new();
    let table: Table<Odd> = build(&clock, |setup| setup.shards(1).sweep_by_hand());
    // Reports clone keys, too.
    let ends = table.subscribe(1).unwrap();
    let mut warm = Waits::new();
    // Uses up some stamps before, so that in the tiny build they run out in the middle of the run.
    exercise(&table, &clock, &census, &mut warm);
    let mut waits = Waits::new();
    let happened = panic_at(&census, op, n);
    let run = || exercise(&table, &clock, &census, &mut waits);
    // A sweep catches panics, and tries again later.
    let caught = catch_unwind(AssertUnwindSafe(run)).is_err();
    census.unplan();
    assert!(
        !caught || happened.load(SeqCst) == 1,
        "{op:?} {n}: another panic than the planned one"
    );
    // All requests that still wait are served, one after another.
    let mut left = waits.len();
    for _ in 0..20 {
        clock.advance(2 * TERM);
        sweep_all(&table, 10);
        waits.retain_mut(|(_, wait)| poll(wait).map(Result::unwrap).is_pending());
        assert!(waits.len() <= left);
        left = waits.len();
    }
    assert_eq!(left, 0, "{op:?} {n}: {left} still wait");
    drop(waits);
    assert!(table.waiting().is_empty());
    let mut waits = Waits::new();
    exercise(&table, &clock, &census, &mut waits);
    drop((waits, warm, ends));
    drop(table);
    census.assert_all_gone();
    happened.load(SeqCst) == 1
}

#[test]
fn inv_38_a_panic_at_any_call_of_a_keys_code_leaves_the_queue_usable() {
    for op in OPS {
        let mut n = 0;
        while survives(op, n) {
            n += 1 + n / 30;
        }
        assert!(n > 4, "{op:?}: only {n} calls");
    }
}

/// The slot has no stamps left, and the key panics while the queue is moved to another slot. All waiters ask again, and
/// are served.
#[test]
fn inv_38_waiters_of_a_queue_that_cannot_be_moved_ask_again() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table: Table<Odd> = build(&clock, |setup| setup.shards(1).sweep_by_hand());
    let key = Odd::new(1, &census);
    for panics_at in 0..3 {
        let lease = last_of_its_slot(&table, &key);
        let counts: Vec<_> = (0..3).map(|_| Count::new()).collect();
        let mut waits: Vec<_> = (0..3).map(|n| table.queued(&key, holder(2 + n), TERM)).collect();
        for (wait, (_, waker)) in waits.iter_mut().zip(&counts) {
            assert!(poll_by(wait, waker).is_pending());
        }
        // The first clone is made before the slot is buried, the next ones for the new slot.
        let happened = panic_at(&census, Op::Clone, panics_at);
        let caught = catch_unwind(AssertUnwindSafe(|| table.revoke(&key, Revoke::Now))).is_err();
        census.unplan();
        assert_eq!(caught, happened.load(SeqCst) == 1);
        let woken: u64 = counts.iter().map(|(count, _)| count.get()).sum();
        match (panics_at, caught) {
            // The revocation did nothing.
            (0, _) => assert!(caught && woken == 0 && lease.check().is_ok()),
            (_, true) => assert!(woken == 3 && lease.check().is_err(), "{panics_at}: {woken}"),
            (_, false) => assert_eq!(woken, 1),
        }
        drop(lease);
        let mut served = 0;
        for _ in 0..10 {
            waits.retain_mut(|wait| match poll(wait) {
                Poll::Pending => true,
                Poll::Ready(lease) => {
                    lease.unwrap().release().unwrap();
                    served += 1;
                    false
                }
            });
        }
        assert_eq!(served, 3);
        assert!(table.is_empty() && table.waiting().is_empty());
        assert_eq!(table.stats().waiting, 0);
    }
    drop((table, key));
    census.assert_all_gone();
}

/// A new key claims a slot while no request waits for it. When the claim has to be repeated, there is a queue, whose
/// slot was buried meanwhile. The second claim is for that queue, which nothing overtakes (P14).
#[test]
fn inv_35_a_repeated_claim_is_for_the_queue_that_has_formed_by_then() {
    watched(|| {
        let census = Census::new();
        let clock = ManualClock::new();
        let table: Table<Odd> = build(&clock, |setup| setup.shards(1).sweep_by_hand());
        let (suspended, blocked) = channel();
        let (resume, resumed) = channel::<()>();
        let (send_wait, wait) = channel();
        let meanwhile = {
            let (table, census) = (table.clone(), census.clone());
            move || {
                let key = Odd::new(1, &census);
                let lease = last_of_its_slot(&table, &key);
                let mut wait = table.queued_owned(&key, holder(2), TERM);
                is_pending(&mut wait);
                // Suspends the thread that moves the queue in the second clone, which is for the new slot.
                let (clones, resumed) = (AtomicU64::new(0), Mutex::new(resumed));
                census.plan(move |op, _| {
                    if op == Op::Clone && clones.fetch_add(1, SeqCst) == 1 {
                        suspended.send(()).unwrap();
                        let _ = resumed.lock().unwrap().recv();
                    }
                });
                let releases = spawn(move || drop(lease));
                blocked.recv_timeout(LONG).expect("the slot is buried");
                send_wait.send((wait, releases)).unwrap();
            }
        };
        // Runs in the clone for the claim, after the request has looked for waiters.
        let meanwhile = Mutex::new(Some(meanwhile));
        census.plan(move |op, _| {
            let run = (op == Op::Clone).then(|| meanwhile.lock().unwrap().take()).flatten();
            if let Some(run) = run {
                run();
            }
        });
        let asked = table.try_acquire(&Odd::new(1, &census), holder(9), TERM).map(drop);
        census.unplan();
        let (mut wait, releases) = wait.recv().unwrap();
        drop(resume);
        releases.join().unwrap();
        assert_eq!(refusal(asked).holder, Some(holder(2)));
        let lease: OwnedLease<Odd, _, _> = granted(&mut wait);
        assert_eq!(lease.holder(), holder(2));
    });
}

/// The term counts from the grant, not from before the keys were compared.
#[test]
fn inv_16_a_key_that_takes_its_time_does_not_shorten_the_term() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table: Table<Odd> = build(&clock, |setup| setup.shards(1).sweep_by_hand());
    let key = Odd::new(1, &census);
    table.try_acquire(&key, holder(1), TERM).unwrap().release().unwrap();
    let (compared, runs_on) = (Arc::new(AtomicU64::new(0)), clock.clone());
    let count = compared.clone();
    census.plan(move |op, _| {
        if op == Op::Eq {
            count.fetch_add(1, SeqCst);
            runs_on.advance(SEC);
        }
    });
    let lease = granted(&mut table.queued(&key, holder(2), TERM));
    census.unplan();
    assert!(compared.load(SeqCst) > 0);
    assert_eq!(lease.remaining(), TERM);
}

/// Each report of a resource shows one moment, even if the lease changes hands while the key is cloned for it.
#[test]
fn inv_38_a_key_that_ends_a_lease_during_a_report() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table: Table<Odd> = build(&clock, |setup| setup.shards(1).sweep_by_hand());
    let key = Odd::new(1, &census);
    let lease = Mutex::new(table.try_acquire_owned(&key, holder(1), TERM).ok());
    let mut waits = [2, 3].map(|id| table.queued(&key, holder(id), TERM));
    waits.iter_mut().for_each(is_pending);
    census.plan(move |op, _| {
        if op == Op::Clone {
            drop(lease.lock().unwrap().take());
        }
    });
    let waiting = table.waiting();
    census.unplan();
    let by: Vec<_> = waiting[0].waiters.iter().map(|waiter| waiter.holder).collect();
    assert_eq!((waiting[0].holder, by), (Some(holder(2)), vec![holder(3)]));
}

/// A release stalls after it has orphaned the queue. It goes on, or panics, when the queue has used up another slot and
/// is an orphan again. It must neither dissolve that orphan nor free the key.
#[test]
fn inv_35_a_stalled_release_keeps_the_order_of_a_queue_that_is_orphaned_again() {
    /// Runs `act` in a release's second clone of the key, which is for the orphan's new slot.
    fn when_orphaned(act: impl FnOnce() + 'static) {
        meanwhile(Op::Clone, || meanwhile(Op::Clone, act));
    }

    for panics in [false, true] {
        let table: Table<Odd> = build(&ManualClock::new(), |setup| setup.shards(1).sweep_by_hand());
        let key = Odd::new(1, &Census::new());
        let enqueue = |id| {
            let mut wait = table.queued_owned(&key, holder(id), TERM);
            is_pending(&mut wait);
            wait
        };
        let lease = last_of_its_slot(&table, &key);
        let mut first = enqueue(2);
        let (stall, stalled) = channel();
        let (resume, resumed) = channel::<()>();
        let release = spawn(move || {
            when_orphaned(move || {
                stall.send(()).unwrap();
                let _ = resumed.recv();
                if panics {
                    planned_panic();
                }
            });
            drop(lease);
        });
        stalled.recv_timeout(LONG).expect("the slot is buried");

        // Another request gives the queue its new slot, and hand-overs use that up.
        refusal(table.try_acquire(&key, holder(9), TERM).map(drop));
        let mut lease = granted(&mut first);
        while lease.token().get() & STAMP_MAX < STAMP_MAX {
            let mut next = enqueue(2);
            drop(lease);
            lease = granted(&mut next);
        }

        let waits = [3, 4, 5].map(enqueue);
        when_orphaned(move || {
            drop(resume);
            let _ = release.join();
        });
        drop(lease);
        assert!(has_acted());
        assert!(table.try_acquire(&key, holder(9), TERM).is_err(), "overtaken; panics: {panics}");
        for mut wait in waits {
            drop(granted(&mut wait));
        }
    }
}
