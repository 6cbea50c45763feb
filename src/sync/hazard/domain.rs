//! The hazard pointers and the retired memory of one structure. A table has its hazard pointers in its stripes instead.

use crossbeam_utils::CachePadded;

use super::retired::{Retired, RetiredList};
use super::{Hazard, Protected, SpareHazards};
use crate::sync::per_thread::PerThread;
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// The most memory that waits for a scan, in bytes.
const BATCH_MAX: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 0 } else { 32 << 10 };

pub(crate) struct Domain {
    own: PerThread<CachePadded<Hazard>>,
    spares: SpareHazards,
    /// Apart from what every reader loads.
    batch: Box<CachePadded<Batch>>,
}

#[derive(Default)]
struct Batch {
    retired: RetiredList,
    /// The size of what was retired since the last scan.
    bytes: AtomicU64,
}

impl Domain {
    pub(crate) fn new() -> Self {
        let own = PerThread::new();
        // Otherwise every model would also explore in which order its threads get their hazard pointers.
        #[cfg(leasehold_loom)]
        (0..4).rev().for_each(|number| own.create(number));
        Self { own, spares: SpareHazards::new(), batch: Box::default() }
    }

    /// Announces an address until the result is dropped. The caller then checks, with a sequentially consistent load, that
    /// the memory is still linked. Only then is it protected.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn protect(&self, address: *const ()) -> Protection<'_> {
        match self.own.get() {
            Some(own) if own.own_address().is_null() => {
                own.protect(address);
                Protection(own)
            }
            _ => self.protect_in_spare(address),
        }
    }

    /// Serves a thread that is new, is ending, or protects another address already.
    #[cold]
    #[inline(never)]
    fn protect_in_spare(&self, address: *const ()) -> Protection<'_> {
        // For the thread's next call.
        self.own.get_or_create();
        Protection(self.spares.protect(address))
    }

    /// Frees unlinked memory of about so many bytes, in this call or a later one.
    pub(crate) fn retire(&self, memory: Box<dyn Retired>, bytes: usize) {
        self.batch.retired.push(memory);
        // Relaxed: it only decides when to scan.
        let waiting = self.batch.bytes.fetch_add(bytes as u64, Ordering::Relaxed) as usize + bytes;
        // Scan once that frees as much as it reads, so that its share of each call does not grow with the threads.
        #[allow(clippy::unnecessary_min_or_max, reason = "the limit is zero only in some builds")]
        if waiting >= self.own.bytes().min(BATCH_MAX) {
            // Relaxed: the same.
            self.batch.bytes.store(0, Ordering::Relaxed);
            self.batch.retired.reclaim(&|| self.scan());
        }
    }

    /// Frees all retired memory that is not protected now.
    #[inline]
    pub(crate) fn reclaim(&self) {
        self.batch.retired.reclaim(&|| self.scan());
    }

    /// Returns the addresses that are protected now.
    pub(crate) fn scan(&self) -> Protected {
        Protected::scan(|protected| {
            self.own.for_each(|hazard| protected.add(hazard));
            self.spares.iter().for_each(|hazard| protected.add(hazard));
        })
    }
}

/// A hazard pointer that is in use until this is dropped.
#[must_use]
pub(crate) struct Protection<'a>(&'a Hazard);

impl Drop for Protection<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.0.clear();
    }
}
