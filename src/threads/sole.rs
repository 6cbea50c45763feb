//! A try-lock for optional work that only one thread may do at a time. A forked child takes it over from its parent.

use crate::sync::IS_MODEL;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::threads::fork;
use crate::threads::wait_budget::WaitBudget;

const FREE: u64 = 0;

#[derive(Default)]
pub(crate) struct SoleFlag {
    /// [`FREE`], or one more than the number of the process in which a thread holds the flag.
    owner: AtomicU64,
}

/// Holds the flag until it is dropped.
pub(crate) struct Sole<'a>(&'a SoleFlag);

impl SoleFlag {
    /// Takes the flag, unless another thread has it. Forks must be [watched](fork::watch) by now.
    pub(crate) fn try_take(&self) -> Option<Sole<'_>> {
        self.try_take_in(fork::process())
    }

    /// Takes the flag for a shrinker. It waits, as the owner may have passed the caller's memory already.
    #[inline]
    pub(crate) fn wait_for_turn(&self, budget: &WaitBudget) -> Option<Sole<'_>> {
        if !IS_MODEL {
            fork::watch();
        }
        budget.wait_for(|| self.try_take())
    }

    fn try_take_in(&self, process: u64) -> Option<Sole<'_>> {
        let own = process + 1;
        // Acquire: an owner's work comes after all of the earlier owners'.
        if self.owner.swap(own, Ordering::Acquire) == own {
            return None;
        }
        // The flag was free, or its owner was lost in a fork.
        Some(Sole(self))
    }
}

impl Drop for Sole<'_> {
    fn drop(&mut self) {
        // Release: pairs with the swap in `try_take_in`.
        self.0.owner.store(FREE, Ordering::Release);
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::SoleFlag;

    #[test]
    fn a_forked_child_takes_the_flag_from_its_parent() {
        let flag = SoleFlag::default();
        let _in_parent = flag.try_take_in(0).unwrap();
        assert!(flag.try_take_in(0).is_none());

        let in_child = flag.try_take_in(1).unwrap();
        assert!(flag.try_take_in(1).is_none());
        drop(in_child);
        assert!(flag.try_take_in(1).is_some());
    }
}
