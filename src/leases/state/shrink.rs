//! Gives back the memory of a `Leases` after a burst, and measures what it uses.
//!
//! `docs/internals/memory.md` has an overview. No trait object reaches this code, so only the programs that call it compile it.

use core::alloc::Layout;

use super::holder::{HolderState, TenureData};
use super::leases::LeasesState;
use super::roster::Roster;
use crate::key::Key;
use crate::leases::index::dues::Expiry;
use crate::threads::wait_budget::WaitBudget;

impl<K: Key> LeasesState<K> {
    /// Shrinks all parts. The comments say where their order matters.
    pub(in crate::leases) fn shrink_to_fit(&self) {
        let budget = WaitBudget::new();
        if let Some(turn) = self.rosters.shrinker.wait_for_turn(&budget) {
            // 1. The rosters. This drops the cached ones, which step 2 then need not walk while it pauses growth.
            self.rosters.shrink(&turn);

            // 2. The index.
            if let Some(index) = &self.index {
                index.shrink(&self.rosters.hazards, &budget, &|| {
                    self.rosters.outwait_claims(&budget)
                });
            }

            // 3. Free the rosters that were dropped while one of those walks protected them.
            self.rosters.hazards.reclaim();

            // 4. The queues, the permits and the close listeners, which depend on no other step.
            if let Some(queues) = self.queues.get() {
                queues.shrink(&budget);
            }
            if let Some(permits) = self.permits.get() {
                permits.backend.shrink();
            }
            self.time.close_signal().shrink_to_fit();
        }

        // 5. The table has a turn of its own. It comes last, as only it runs the user's code, which may stall or panic.
        if let Some(table) = self.local() {
            table.shrinker().shrink_to_fit(&budget);
        }
    }

    pub(in crate::leases) fn memory_bytes(&self, expiry: Expiry) -> usize {
        // Nearly every roster belongs to a holder or a lane.
        let per_roster = arc_bytes::<Roster<TenureData<K>>>() + arc_bytes::<HolderState<K>>();
        let mut bytes = size_of::<Self>() + self.rosters.bytes(per_roster);
        bytes += self.index.as_ref().map_or(0, |index| index.bytes(expiry));
        bytes += self.queues.get().map_or(0, |queues| queues.bytes());
        bytes += self.plain.backend.bytes();
        // Remote permits have the backend of the plain leases.
        if let (Some(permits), Some(_)) = (self.permits.get(), self.local()) {
            bytes += permits.backend.bytes();
        }
        bytes + self.local().map_or(0, |table| table.shrinker().memory_bytes())
    }
}

/// Returns about how much of the heap an `Arc<T>` takes. An allocator pads a block by up to its alignment.
fn arc_bytes<T>() -> usize {
    let counts = Layout::new::<[usize; 2]>();
    let (layout, _) = counts.extend(Layout::new::<T>()).expect("the type is small");
    layout.size() + layout.align()
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::time::Duration;

    use crate::leases::Leases;
    use crate::mem::os::IS_SUPPORTED;
    use crate::threads::wait_budget::NAPS;

    /// A second has room for 4,000 naps.
    #[test]
    fn all_waits_of_a_call_share_one_budget() {
        let table = crate::table::LeaseTable::<u64>::new();
        let leases = Leases::from(table.clone());
        let flags = [&leases.state().rosters.shrinker, &table.engine().shrinking];
        let _stalled_shrinkers = flags.map(|flag| flag.try_take().unwrap());
        leases.shrink_to_fit();
        assert!((1..=4_000).contains(&NAPS.get()), "{} naps", NAPS.get());
    }

    #[test]
    fn later_bursts_reuse_the_slots_in_the_reserves() {
        let leases = Leases::<u64>::default();
        let holder = leases.holder("ann", Duration::from_secs(3_600));
        for _ in 0..3 {
            drop(Vec::from_iter((0..2_000).map(|key| holder.acquire(key).wait().unwrap())));
            leases.shrink_to_fit();
            assert_eq!(holder.state().roster.len(), if IS_SUPPORTED { 2_048 } else { 2_000 });
        }
    }
}
