//! Renewals and expiries. Their clock skips the waits, and each side's time includes its sweeps.
//!
//! `Leases::stats` visits every held lease, so the checks that call it are outside the timed code.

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

/// The leases that expire in one pass.
const HELD: usize = 100_000;
const TTL: Duration = Duration::from_secs(60);
/// The heartbeats of each lease per TTL.
const BEATS: u32 = 3;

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

/// Returns a function that times a workload of `size` operations per pass. After each sample, it calls `check` with the
/// number of all operations so far.
fn in_passes(
    size: usize,
    mut pass: impl FnMut(),
    check: impl Fn(u64),
) -> impl FnMut(u64) -> Duration {
    let mut done = 0;
    move |operations| {
        let time = in_batches(operations, size, || {
            done += size as u64;
            alone(1, &mut pass)
        });
        check(done);
        time
    }
}

/// Renews each lease three times per TTL, in random order. A pass is a whole TTL, as a sweep visits a lease once in that time.
pub(crate) fn renew(mut group: Group<'_>, count: usize) {
    let size = BEATS as usize * count;
    let clock = &Arc::<SkippingClock>::default();
    side(&mut group, "Leases", || {
        let holder = holder(clock);
        let mut held = shuffled(count, |key| holder.grant(key));
        let leases = holder.leases();
        let pass = move || {
            for _ in 0..BEATS {
                clock.skip(TTL / BEATS);
                leases.sweep();
                assert!(held.iter_mut().all(|lease| lease.renew().is_ok()));
            }
        };
        in_passes(size, pass, move |done| {
            assert_eq!(holder.leases().stats().renewals, done, "each deadline moves");
        })
    });
    side(&mut group, "heaps", || {
        // As for `Leases`, a key becomes free after 1.25 TTLs.
        let lifetime = TTL * 5 / 4;
        let heaps = Heaps::with_clock(lifetime, clock.clone());
        let held = shuffled(count, |key| (key, heaps.insert(key, (), lifetime)));
        let pass = move || {
            for _ in 0..BEATS {
                clock.skip(TTL / BEATS);
                heaps.sweep();
                assert!(held.iter().all(|(key, token)| heaps.move_deadline(key, *token)));
            }
        };
        // Each call checks its own result.
        in_passes(size, pass, |_| ())
    });
}

/// Grants a new key, lets its lease expire, and frees it.
pub(crate) fn expiry(mut group: Group<'_>) {
    let clock = &Arc::<SkippingClock>::default();
    side(&mut group, "Leases", || {
        let holder = holder(clock);
        let leases = holder.leases();
        let mut hung = Vec::new();
        let pass = move || {
            hung.extend((0..HELD).map(|_| holder.grant(fastrand::u64(..))));
            clock.skip(2 * TTL);
            holder.leases().sweep();
            hung.clear();
        };
        in_passes(HELD, pass, move |done| {
            // Dropping an indexed lease counts its expiry too, but only the sweep measures the delay.
            assert_eq!(leases.stats().expiration_delay.count(), done, "the sweep ends each");
        })
    });
    side(&mut group, "heaps", || {
        let heaps = Heaps::with_clock(TTL, clock.clone());
        let pass = move || {
            for _ in 0..HELD {
                heaps.insert(fastrand::u64(..), (), TTL);
            }
            clock.skip(2 * TTL);
            assert_eq!(heaps.sweep(), HELD, "the sweep ends each");
        };
        in_passes(HELD, pass, |_| ())
    });
}
