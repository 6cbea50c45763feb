//! How often a call runs the code of its key, and what that code may do meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{Lost, Revoke};

use crate::support::ends::{received, sweep_all};
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile};
use crate::support::table::*;

const TERM: Duration = Duration::from_secs(10);

struct Scene {
    table: Table<Odd>,
    clock: ManualClock,
    census: Arc<Census>,
    key: Odd,
}

impl Scene {
    fn new() -> Self {
        let clock = ManualClock::new();
        let census = Census::new();
        let table = build(&clock, Setup::sweep_by_hand);
        let key = Odd::new(1, &census);
        // A thread's first call takes a pin.
        assert!(table.inspect(&key).is_none());
        Self { table, clock, census, key }
    }

    /// Returns how often `call` runs `op` on any key.
    fn count<T>(&self, op: Op, call: impl FnOnce() -> T) -> u64 {
        let count = Arc::new(AtomicU64::new(0));
        let shared = count.clone();
        self.census.plan(move |seen, _| _ = shared.fetch_add(u64::from(seen == op), SeqCst));
        call();
        self.census.unplan();
        count.load(SeqCst)
    }
}

#[test]
fn a_request_searches_once_and_a_failed_renewal_twice() {
    let scene = Scene::new();
    let Scene { table, clock, key, .. } = &scene;
    let acquire = || table.try_acquire(key, holder(1), TERM).unwrap().into_grant();
    let token = acquire().token();
    clock.advance(2 * TERM);
    assert_eq!(scene.count(Op::Eq, acquire), 1);
    assert_eq!(scene.count(Op::Eq, || table.renew_by_key(key, token, TERM).unwrap_err()), 2);
    // This gives the lease the waited bit.
    let _ends = table.subscribe(1).unwrap();
    assert_eq!(scene.count(Op::Eq, || refusal(table.try_acquire(key, holder(2), TERM))), 1);
}

#[test]
fn a_key_is_cloned_once_for_its_slot_and_once_for_each_subscriber() {
    let scene = Scene::new();
    let Scene { table, clock, key, .. } = &scene;
    let acquire = || table.try_acquire(key, holder(1), TERM).unwrap();
    assert_eq!(scene.count(Op::Clone, acquire), 1);
    let mut readers = Vec::new();
    for subscribers in 1..=2 {
        readers.push(table.subscribe(2).unwrap());
        // A dropped subscription stays last in the list.
        drop(table.subscribe(2).unwrap());
        assert_eq!(scene.count(Op::Clone, acquire), subscribers);
        acquire().into_grant();
        clock.advance(TERM + TICK);
        assert_eq!(scene.count(Op::Clone, || sweep_all(table, 100)), subscribers);
        assert!(readers.iter_mut().all(|reader| received(reader).len() == 2));
    }
}

#[test]
fn a_term_counts_from_after_the_code_of_its_key() {
    let Scene { table, clock, key, .. } = &Scene::new();
    let stall_in = |op| {
        let clock = clock.clone();
        meanwhile(op, move || clock.advance(TERM / 2));
    };
    // The key is new at first, and then known.
    for op in [Op::Clone, Op::Eq] {
        stall_in(op);
        let lease = table.try_acquire(key, holder(1), TERM).unwrap();
        assert_eq!((has_acted(), lease.remaining()), (true, TERM));
        stall_in(Op::Eq);
        table.renew_by_key(key, lease.token(), TERM).unwrap();
        assert_eq!((has_acted(), lease.remaining()), (true, TERM));
    }
}

#[test]
fn a_call_notices_what_the_comparison_of_its_key_has_changed() {
    let Scene { table, key, .. } = &Scene::new();
    let in_eq = |act: fn(&Table<Odd>, &Odd)| {
        let table = table.clone();
        let key = key.clone();
        meanwhile(Op::Eq, move || act(&table, &key));
    };
    drop(table.try_acquire(key, holder(1), TERM).unwrap());
    in_eq(|table, key| _ = table.try_acquire(key, holder(2), TERM).unwrap().into_grant());
    let held = refusal(table.try_acquire(key, holder(1), TERM));
    assert_eq!(held.holder, Some(holder(2)));
    in_eq(|table, key| _ = table.revoke(key, Revoke::Now).unwrap());
    assert_eq!(table.renew_by_key(key, held.token, 2 * TERM), Err(Lost::Revoked.into()));
}
