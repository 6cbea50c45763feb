//! A histogram of how late each expiry of this process is. Any thread records without a lock, and allocates nothing.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The width of a bucket.
const STEP_NANOS: u64 = 10_000;
/// Enough for a minute. Only the pages in use become resident, so they hardly add to the peak.
const BUCKETS: usize = 6_000_000;

static START: LazyLock<Instant> = LazyLock::new(Instant::now);
static COUNTS: [AtomicU32; BUCKETS] = [const { AtomicU32::new(0) }; BUCKETS];
static TOTAL: AtomicU64 = AtomicU64::new(0);

fn now() -> u64 {
    START.elapsed().as_nanos() as u64
}

/// Returns the deadline of an entry that is about to be inserted. The store's own is later by any wait in the insert.
pub(crate) fn deadline(ttl: Duration) -> u64 {
    now() + ttl.as_nanos() as u64
}

/// Records that the entry with this [`deadline`] expires now.
pub(crate) fn record(deadline: u64) {
    let bucket = now().saturating_sub(deadline) / STEP_NANOS;
    // Relaxed: the total publishes it.
    COUNTS[(bucket as usize).min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
    // Release: pairs with the Acquire in `recorded`.
    TOTAL.fetch_add(1, Ordering::Release);
}

pub(crate) fn recorded() -> u64 {
    // Acquire: pairs with the Release in `record`.
    TOTAL.load(Ordering::Acquire)
}

/// Returns the nanoseconds of lateness that this share of the expiries does not exceed, rounded up to a whole bucket.
pub(crate) fn quantile(share: f64) -> u64 {
    let rank = (recorded() as f64 * share).ceil() as u64;
    let mut seen = 0;
    let bucket = COUNTS.iter().position(|count| {
        // Relaxed: `recorded` has acquired the counts.
        seen += u64::from(count.load(Ordering::Relaxed));
        seen >= rank
    });
    (bucket.expect("each expiry is in a bucket") as u64 + 1) * STEP_NANOS
}
