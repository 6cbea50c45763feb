//! The shrinker's work on the sweeper's side: unlisting the pages in the reserves, and trimming the schedule.
//!
//! Both borrow the sweeper's state, as a sweep does. Meanwhile no code of the user runs, not even the clock, and the
//! process does not fork. So nothing can keep the state from coming back.

use super::Shrinker;
use crate::key::Key;
use crate::sync::Mutex;
use crate::sync::std_atomic::Ordering;
use crate::table::expiry::schedule::Schedule;
use crate::table::expiry::sweep_state::SweepState;
use crate::table::store::hash_range::HashRange;
use crate::threads::fork::NoFork;
use crate::threads::wait_budget::WaitBudget;

/// The state goes back after so many pages of the stack.
const BATCH: usize = 2_048;

/// Puts the sweeper's state back when it is dropped.
struct Lent<'a, K> {
    state: Option<Box<SweepState<K>>>,
    home: &'a Mutex<Option<Box<SweepState<K>>>>,
}

impl<K> Drop for Lent<'_, K> {
    fn drop(&mut self) {
        if self.state.is_some() {
            *self.home.lock() = self.state.take();
        }
    }
}

impl<K: Key> Shrinker<'_, K> {
    /// Takes the pages in the reserves off the stack of due pages, and frees the schedules of ranges without a page.
    pub(super) fn trim_schedule(&self, budget: &WaitBudget) {
        if self.arena.has_listed_page() {
            self.unlist(budget);
        }
        // Relaxed: a hint.
        if self.schedule_bytes.load(Ordering::Relaxed) > Schedule::bytes_max(self.pages_in_use()) {
            // It is freed after the state has gone back.
            let mut old = None;
            self.with_state(budget, &mut |state| {
                let Some(schedules) = &mut state.schedules else { return };
                let compacted = schedules.compacted(&|range| self.needs_schedule(range));
                // Relaxed: as above.
                self.schedule_bytes.store(compacted.bytes(), Ordering::Relaxed);
                old = Some(core::mem::replace(schedules, compacted));
            });
        }
    }

    /// Takes each page off the stack that is listed now, and puts it back if anything is due in it.
    fn unlist(&self, budget: &WaitBudget) {
        let due_pages = &self.shards[0].due_pages;
        let now = self.clock.now();
        let mut has_taken_stack = false;
        let mut is_done = false;
        while !is_done {
            // The pages that wait for their turn stay in the state, where a sweep finds them.
            let has_run = self.with_state(budget, &mut |state| {
                if state.unscheduled.is_empty() && !has_taken_stack {
                    state.unscheduled = due_pages.take();
                    has_taken_stack = true;
                }
                for _ in 0..BATCH {
                    // SAFETY: the pages belong to this table, which `self` borrows.
                    let Some((page, due)) = (unsafe { state.unscheduled.next(now) }) else { break };
                    if let Some(tick) = due {
                        due_pages.put_back(page, tick);
                    }
                }
                is_done = has_taken_stack && state.unscheduled.is_empty();
            });
            is_done |= !has_run;
        }
    }

    /// Returns `false` if a visit to a range would only end its schedule, as `Engine::scan_page` decides.
    fn needs_schedule(&self, range: HashRange) -> bool {
        let directory = &self.shards[range.shard].directory;
        let pinned = self.stripes.pin();
        let page = directory.page(range.prefix, &pinned);
        if page.hash_range() == range || page.insertion().is_frozen() {
            return true;
        }
        // After a split, the upper half has its own schedule only once it was opened.
        page.hash_range().depth > range.depth
            && directory.page(range.halves().1.prefix, &pinned).insertion().is_frozen()
    }

    /// Lends the sweeper's state to `work`. Returns `false` if sweeps kept it until the budget ran out.
    fn with_state(&self, budget: &WaitBudget, work: &mut dyn FnMut(&mut SweepState<K>)) -> bool {
        let lend = || {
            let _no_fork = NoFork::begin();
            let mut lent = Lent { state: self.sweep_state.lock().take(), home: self.sweep_state };
            lent.state.as_deref_mut().map(&mut *work)
        };
        budget.wait_for(lend).is_some()
    }
}
