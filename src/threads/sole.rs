//! A try-lock for optional work that only one thread may do at a time. A forked child takes it over from its parent.

use core::cell::Cell;
use core::time::Duration;

use crate::sync::IS_MODEL;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::threads::fork;

const FREE: u64 = 0;

/// A thread that waits for its turn tries so often, with a [`PAUSE`] in between.
const ATTEMPTS: u32 = 1_000;
const PAUSE: Duration = Duration::from_millis(1);

std::thread_local! {
    /// The number of turns that this thread has.
    static TURNS: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default)]
pub(crate) struct SoleFlag {
    /// [`FREE`], or one more than the number of the process in which a thread holds the flag.
    owner: AtomicU64,
}

/// Holds the flag until it is dropped.
pub(crate) struct Sole<'a>(&'a SoleFlag);

/// Holds the flag for a call that gives memory back.
pub(crate) struct Turn<'a> {
    _sole: Sole<'a>,
}

impl SoleFlag {
    /// Takes the flag, unless another thread has it. Forks must be [watched](fork::watch) by now.
    pub(crate) fn try_take(&self) -> Option<Sole<'_>> {
        self.try_take_in(fork::process())
    }

    /// Takes the flag, and waits about a second for that, as its owner may have passed the caller's memory already.
    ///
    /// A model does not wait. Nor does a thread that has a turn: it may be in a key's code, and the owner itself.
    #[inline]
    pub(crate) fn wait_for_turn(&self) -> Option<Turn<'_>> {
        if !IS_MODEL {
            fork::watch();
        }
        for _ in 0..ATTEMPTS {
            if let Some(sole) = self.try_take() {
                TURNS.set(TURNS.get() + 1);
                return Some(Turn { _sole: sole });
            }
            if IS_MODEL || TURNS.get() > 0 {
                break;
            }
            std::thread::sleep(PAUSE);
        }
        None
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

impl Drop for Turn<'_> {
    #[inline]
    fn drop(&mut self) {
        TURNS.set(TURNS.get() - 1);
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

    #[test]
    fn a_turn_is_not_given_twice() {
        let flag = SoleFlag::default();
        let turn = flag.wait_for_turn().unwrap();
        assert!(flag.wait_for_turn().is_none());
        drop(turn);
        assert!(flag.wait_for_turn().is_some());
    }
}
