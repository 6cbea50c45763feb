//! Checks what `docs/limits.md` says about `wasm32-unknown-unknown`. A failed assertion traps.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::{KeyedLock, KeyedRwLock, Leases, LockedMap};

/// Checks that a request waits for a guard, and is granted when that is dropped.
fn assert_waits_for<G>(guard: G, request: impl Future) {
    let mut request = pin!(request);
    let mut context = Context::from_waker(Waker::noop());
    assert!(request.as_mut().poll(&mut context).is_pending());
    drop(guard);
    assert!(request.poll(&mut context).is_ready());
}

#[unsafe(no_mangle)]
extern "C" fn keyed_locks_work() {
    let lock = KeyedLock::<u64>::new();
    assert_waits_for(lock.lock(7).wait(), lock.lock(7));

    let lock = KeyedRwLock::<u64>::new();
    assert_waits_for(lock.read(7).wait(), lock.write(7));

    let map = LockedMap::<u64, u64>::new();
    *map.lock(7).wait() = Some(1);
    assert_waits_for(map.lock(7).wait(), map.lock(7));
    assert_eq!(*map.lock(7).wait(), Some(1));
}

#[unsafe(no_mangle)]
extern "C" fn leases_need_manual_sweeps() {
    // The default clock would call JavaScript.
    let builder = || Leases::<u64>::builder().clock(ManualClock::new());
    let grants = |leases: Leases<u64>| {
        leases.holder("worker", Duration::from_secs(30)).acquire(7).wait().is_ok()
    };
    assert!(!grants(builder().build()));
    assert!(grants(builder().sweep_by_hand().build()));
}
