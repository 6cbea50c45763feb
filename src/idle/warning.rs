//! The `tracing` event of a flood.

use std::collections::HashMap;

use crate::clock::TickRate;
use crate::sync::Mutex;
use crate::threads::log;

/// The target of the event. Subscribers filter by it, so it does not follow the module's path.
const TARGET: &str = "leasehold::idle";

/// Limits the events to one per term and thread, however many lines that thread has.
#[derive(Default)]
pub(super) struct FloodWarnings {
    /// The tick before which a thread gets no further event, by its number. Those are reused, which bounds this.
    muted_until: Mutex<HashMap<u32, u64>>,
}

/// A flood that has ended. Its times are in ticks.
pub(super) struct Flood {
    pub(super) thread: u32,
    pub(super) leases: usize,
    pub(super) term: u64,
    pub(super) ended_at: u64,
}

impl FloodWarnings {
    /// Emits the event, unless the thread has had one lately. The caller holds no lock.
    pub(super) fn emit(&self, flood: &Flood, rate: TickRate) {
        let mut threads = self.muted_until.lock();
        let muted_until = threads.entry(flood.thread).or_default();
        if flood.ended_at < *muted_until {
            return;
        }
        *muted_until = flood.ended_at.saturating_add(flood.term);
        drop(threads);

        let leases = flood.leases;
        let term = rate.duration_floor(flood.term);
        log::emit(Box::new(move || {
            tracing::warn!(target: TARGET, leases, ?term, "an executor is blocked or far behind, so idle leases may be lost");
        }));
    }
}
