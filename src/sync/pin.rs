//! A pin, with the wakers that run when it ends.

use core::cell::Cell;
use core::ops::Deref;

use crate::sync::epoch::{self, Guard};
use crate::sync::wake::WakeOnDrop;

/// Keeps the memory of pages from being used for other keys while an operation looks at them.
///
/// The operation may grant a lease to a waiter, or post an end to a reader. These are woken only when the pin ends: a
/// waker is the user's code, and may be slow.
pub(crate) struct Pinned {
    /// The first field, so that the thread is unpinned before the wakers run.
    guard: Guard,
    /// The last one that was added. There is rarely more than one.
    wake: Cell<Option<WakeOnDrop>>,
    /// Those that were added before it. `None` is cheaper to drop than an empty list.
    wakes: Cell<Option<Vec<WakeOnDrop>>>,
}

/// Pins the calling thread.
#[inline]
pub(crate) fn pin() -> Pinned {
    Pinned { guard: epoch::pin(), wake: Cell::new(None), wakes: Cell::new(None) }
}

impl Pinned {
    /// Wakes a waiter or a reader when the pin ends.
    #[inline]
    pub(crate) fn wake_later(&self, wake: WakeOnDrop) {
        if let Some(before) = self.wake.replace(Some(wake)) {
            self.push_wake(before);
        }
    }

    #[cold]
    fn push_wake(&self, wake: WakeOnDrop) {
        let mut wakes = self.wakes.take().unwrap_or_default();
        wakes.push(wake);
        self.wakes.set(Some(wakes));
    }
}

impl Deref for Pinned {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}
