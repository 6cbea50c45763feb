//! Gives back the memory of a `Leases` after a burst, and measures what it uses.
//!
//! No trait object reaches this code, so only the programs that call it compile it.

use core::alloc::Layout;

use super::holder::{HolderState, TenureData};
use super::leases::LeasesState;
use super::roster::Roster;
use crate::key::Key;

/// How the leases in an index expire.
#[derive(Clone, Copy)]
pub(in crate::leases) enum Expiry {
    ByScans,
    /// They are the guards of a keyed lock, so the dues of the index stay untouched.
    Never,
}

impl<K: Key> LeasesState<K> {
    pub(in crate::leases) fn shrink_to_fit(&self) {
        // Only the table runs code of the user's.
        if let Some(turn) = self.rosters.wait_for_turn() {
            self.rosters.shrink(&turn);
            if let Some(index) = &self.index {
                index.shrink(&self.rosters.hazards, &|patience| {
                    self.rosters.outwait_claims(patience)
                });
            }
            // A roster that was dropped while a walk protected it would otherwise stay until the next one is dropped.
            self.rosters.hazards.reclaim();
            if let Some(queues) = self.queues.get() {
                queues.shrink();
            }
            if let Some(permits) = self.permits.get() {
                permits.backend.shrink();
            }
        }
        if let Some(table) = self.local() {
            table.shrinker().shrink_to_fit();
        }
    }

    pub(in crate::leases) fn memory_bytes(&self, expiry: Expiry) -> usize {
        // Nearly every roster belongs to a holder or a lane.
        let per_roster = arc_bytes::<Roster<TenureData<K>>>() + arc_bytes::<HolderState<K>>();
        let mut bytes = size_of::<Self>() + self.rosters.bytes(per_roster);
        if let Some(index) = self.index.as_ref().map(|index| index.bytes()) {
            bytes += match expiry {
                Expiry::ByScans => index.lines + index.dues,
                Expiry::Never => index.lines,
            };
        }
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

    #[test]
    fn later_bursts_reuse_the_parked_slots() {
        let leases = Leases::<u64>::default();
        let holder = leases.holder("ann", Duration::from_secs(3_600));
        for _ in 0..3 {
            drop(Vec::from_iter((0..2_000).map(|key| holder.acquire(key).wait().unwrap())));
            leases.shrink_to_fit();
            assert_eq!(holder.state().roster.len(), if IS_SUPPORTED { 2_048 } else { 2_000 });
        }
    }
}
