//! The pages that have used up their range of ticks, until they can restart at tick 0.
//!
//! A restart makes words repeat, so no [peek](crate::counters::stripes::Peek) may span it. A peek sets its hazard pointer
//! without a fence, so a scan can miss one that is still in a store buffer. A worn page therefore *rests* for far longer
//! than a store buffer takes to drain, and only a scan after that can free it.
//!
//! "Restarting a worn page" in `docs/internals/protocol.md` has the proof.

use core::ptr::NonNull;
use std::time::Instant;

use crate::counters::stripes::Stripes;
use crate::sync::atomic::{AtomicU64, CasLoop, Ordering, fence};
use crate::table::store::memory::page_list::PageList;

/// The shortest rest, and the shortest time between two scans. The stress build restarts pages sooner.
const REST_MICROS: u64 = if cfg!(leasehold_tiny) { 20 } else { 2_000 };

/// Whether no hazard pointer can be late, so that a rest needs no real time. All atomics of WebAssembly are sequentially
/// consistent, and it may have no clock. Models and the single-threaded fuzz targets must be reproducible.
const IS_TIME_SIMULATED: bool = cfg!(any(
    target_family = "wasm",
    leasehold_loom,
    leasehold_shuttle,
    all(fuzzing, leasehold_tiny)
));

/// Measures rests. The table's clock cannot, as it may stop or jump.
enum RestClock {
    Real {
        origin: Instant,
    },
    /// Each reading is a whole rest after the previous one.
    Simulated {
        micros: AtomicU64,
    },
    #[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
    Manual {
        micros: crate::sync::Lock<u64>,
    },
}

impl RestClock {
    fn new() -> Self {
        if IS_TIME_SIMULATED {
            Self::Simulated { micros: AtomicU64::new(0) }
        } else {
            Self::Real { origin: Instant::now() }
        }
    }

    fn micros(&self) -> u64 {
        match self {
            Self::Real { origin } => origin.elapsed().as_micros() as u64,
            // AcqRel: as in real time, what precedes a reading also precedes all later ones.
            Self::Simulated { micros } => micros.fetch_add(REST_MICROS, Ordering::AcqRel),
            #[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
            Self::Manual { micros } => *micros.lock(),
        }
    }
}

/// The resting pages of an arena.
pub(crate) struct WornPages {
    /// Each page has the time at which its rest began.
    list: PageList,
    clock: RestClock,
    /// The time of the last scan.
    scanned_at: AtomicU64,
}

impl WornPages {
    pub(crate) fn new() -> Self {
        Self { list: PageList::new(), clock: RestClock::new(), scanned_at: AtomicU64::new(0) }
    }

    /// Begins the rest of a private page, which the caller has wiped.
    pub(crate) fn rest(&self, page: NonNull<()>) {
        // SeqCst: the rest begins only when no thread can load a word from before the wipe.
        fence(Ordering::SeqCst);
        self.list.push(page, self.clock.micros());
    }

    /// Passes the pages that have rested, and that no thread protects, to `restart`.
    pub(crate) fn reclaim(&self, stripes: &Stripes, restart: &mut dyn FnMut(NonNull<()>)) {
        if self.list.is_empty() {
            return;
        }
        // 1. Claim a scan, if the previous one was at least a rest ago.
        let now = self.clock.micros();
        let claim = |previous: u64| (now >= previous + REST_MICROS).then_some(now);
        // Relaxed, both: any value is a time that has passed, and publishes nothing.
        let claimed = self.scanned_at.cas_loop(Ordering::Relaxed, Ordering::Relaxed, claim);
        let Ok(previous) = claimed else { return };
        #[cfg(leasehold_loom)]
        crate::sync::hazard::modelled::order_peek_and_rest();
        // 2. Free only pages from before the previous scan. The clock has advanced twice since their rest began, so a
        //    single step of a coarse clock cannot pass for a rest.
        self.list.take_unprotected(previous, stripes, restart);
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    impl WornPages {
        pub(crate) fn in_manual_time() -> Self {
            Self { clock: RestClock::Manual { micros: crate::sync::Lock::new(0) }, ..Self::new() }
        }

        pub(crate) fn pass_a_rest(&self) {
            let RestClock::Manual { micros } = &self.clock else { panic!("time is not manual") };
            *micros.lock() += REST_MICROS;
        }
    }

    /// A busy machine only lengthens the rests that this measures.
    #[test]
    fn a_page_rests_in_real_time_however_often_it_is_asked_for() {
        let worn = WornPages::new();
        let stripes = Stripes::new();
        for _ in 0..10 {
            let began = Instant::now();
            worn.rest(NonNull::dangling());
            let mut rested = None;
            while rested.is_none() {
                assert!(began.elapsed().as_secs() < 120, "the page never restarts");
                worn.reclaim(&stripes, &mut |_| rested = Some(began.elapsed()));
            }
            assert!(rested.unwrap().as_micros() >= REST_MICROS.into(), "{rested:?}");
        }
    }
}
