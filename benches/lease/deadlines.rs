//! Renewals and expiries. Their clock skips the waits, and each side's time includes its sweeps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bench_support::heaps::Heaps;
use bench_support::leases::shuffled;
use bench_support::stores::Store;
use bench_support::threads::alone;
use leasehold::clock::{Clock, QuantaClock, TickRate};
use leasehold::{Holder, Leases};

use crate::{Group, in_batches, side};

const HELD: usize = 100_000;
const TTL: Duration = Duration::from_secs(60);

/// The real clock plus an offset. A `ManualClock` would leave out the cost of reading the time.
#[derive(Default)]
struct SkippingClock {
    real: QuantaClock,
    skipped: AtomicU64,
}

impl SkippingClock {
    fn skip(&self, time: Duration) {
        // Relaxed, here and in `now`: one thread uses the clock.
        self.skipped.fetch_add(self.rate().ticks_floor(time), Ordering::Relaxed);
    }
}

impl Clock for SkippingClock {
    fn now(&self) -> u64 {
        self.real.now() + self.skipped.load(Ordering::Relaxed)
    }

    fn rate(&self) -> TickRate {
        self.real.rate()
    }
}

fn holder(clock: &Arc<SkippingClock>) -> Holder<u64> {
    Leases::builder().clock(clock.clone()).sweep_by_hand().build().holder("worker", TTL)
}

/// Returns a function that times a workload in which each pass covers all held leases.
fn in_passes(mut pass: impl FnMut()) -> impl FnMut(u64) -> Duration {
    move |operations| in_batches(operations, HELD, || alone(1, &mut pass))
}

/// Renews each lease three times per TTL, in random order.
pub(crate) fn renew(mut group: Group<'_>) {
    let clock = &Arc::<SkippingClock>::default();
    side(&mut group, "Leases", || {
        let holder = holder(clock);
        let leases = holder.leases();
        let mut held = shuffled(HELD, |key| holder.grant(key));
        in_passes(move || {
            let before = leases.stats().renewals;
            clock.skip(TTL / 3);
            leases.sweep();
            assert!(held.iter_mut().all(|lease| lease.renew().is_ok()));
            assert_eq!(leases.stats().renewals - before, HELD as u64, "each deadline moves");
        })
    });
    side(&mut group, "heaps", || {
        // As for `Leases`, a key becomes free after 1.25 TTLs.
        let lifetime = TTL * 5 / 4;
        let heaps = Heaps::with_clock(lifetime, clock.clone());
        let held = shuffled(HELD, |key| (key, heaps.insert(key, (), lifetime)));
        in_passes(move || {
            clock.skip(TTL / 3);
            heaps.sweep();
            assert!(held.iter().all(|(key, token)| heaps.move_deadline(key, *token)));
        })
    });
}

/// Grants a new key, lets its lease expire, and frees it.
pub(crate) fn expiry(mut group: Group<'_>) {
    let clock = &Arc::<SkippingClock>::default();
    side(&mut group, "Leases", || {
        let holder = holder(clock);
        let leases = holder.leases();
        let mut hung = Vec::new();
        in_passes(move || {
            let before = leases.stats().expirations;
            hung.extend((0..HELD).map(|_| holder.grant(fastrand::u64(..))));
            clock.skip(2 * TTL);
            leases.sweep();
            assert_eq!(leases.stats().expirations - before, HELD as u64, "the sweep ends each");
            hung.clear();
        })
    });
    side(&mut group, "heaps", || {
        let heaps = Heaps::with_clock(TTL, clock.clone());
        in_passes(move || {
            for _ in 0..HELD {
                heaps.insert(fastrand::u64(..), (), TTL);
            }
            clock.skip(2 * TTL);
            assert_eq!(heaps.sweep(), HELD, "the sweep ends each");
        })
    });
}
