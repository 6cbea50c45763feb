//! The walks of a shrinker, and of the memory gauge, over all rosters.

use super::{CACHED_MAX, Rosters};
use crate::leases::state::roster::shrink::LazilyResident;
use crate::leases::state::roster::{Pooled, Roster};
use crate::sync::atomic::{Ordering, fence};
use crate::threads::sole::Sole;
use crate::threads::wait_budget::WaitBudget;

impl<T: Pooled<Notes: LazilyResident> + Send + Sync + 'static> Rosters<T> {
    /// Gives back the memory of the free slots, and frees the rosters that a burst of holders has left in the caches.
    pub(in crate::leases::state) fn shrink(&self, turn: &Sole<'_>) {
        self.for_each(&mut |roster| roster.shrink(turn));

        // Cached rosters lie all over the burst's heap, so each can keep an OS page. A cache that is not full is in use.
        for cache in self.caches.get().into_iter().flatten() {
            let full = cache.rest.try_lock().filter(|rest| rest.len() >= CACHED_MAX);
            let cached = full.map(|mut rest| core::mem::take(&mut *rest));
            for roster in cached.unwrap_or_default() {
                self.unregister(roster);
            }
        }
    }

    /// Waits until each slot of each roster was seen unclaimed once. Returns `None` if a claim outlasts the wait.
    ///
    /// Afterwards the caller sees what each request did under its claim, or that request sees what the caller did before.
    pub(in crate::leases::state) fn outwait_claims(&self, budget: &WaitBudget) -> Option<()> {
        // Each pass keeps the claims that all passes have found. So preempted requests are awaited together, and later
        // ones not at all.
        let mut awaited: Option<Vec<usize>> = None;
        budget.wait_for_requests(|| {
            let mut left = Vec::new();
            self.for_each(&mut |roster| {
                roster.for_each_claim(&mut |slot| {
                    if awaited.as_ref().is_none_or(|awaited| awaited.contains(&slot)) {
                        left.push(slot);
                    }
                });
            });
            awaited.insert(left).is_empty().then_some(())
        })
    }

    fn for_each(&self, visit: &mut dyn FnMut(&Roster<T>)) {
        // SeqCst: pairs with each claim, and with the fences after a new roster or segment.
        fence(Ordering::SeqCst);
        self.directory.for_each(&self.hazards, &mut |roster| {
            // SAFETY: all rosters of the directory have this type, and this one is protected.
            visit(unsafe { roster.cast::<Roster<T>>().as_ref() });
        });
    }

    /// Returns about how much memory the rosters and the directory keep resident, with `per_roster` bytes for each roster
    /// itself.
    pub(in crate::leases::state) fn bytes(&self, per_roster: usize) -> usize {
        let mut bytes = self.directory.bytes() + self.caches.get().map_or(0, size_of_val);
        self.for_each(&mut |roster| bytes += per_roster + roster.segment_bytes());
        bytes
    }
}
