//! The queues of a shard behind their lock.

use core::ops::DerefMut;

use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::wake::wake_tasks;
use crate::table::waiting::queues::Queues;

/// The queues of a shard, and how many of them have lost their slot.
pub(crate) struct LockedQueues {
    queues: Lock<Queues>,
    /// The number of queues that have no slot at present. Read without the lock.
    orphans: AtomicU64,
}

impl Default for LockedQueues {
    fn default() -> Self {
        Self { queues: Lock::new(Queues::default()), orphans: AtomicU64::new(0) }
    }
}

impl LockedQueues {
    /// Locks the queues. No code of the user's runs while they are locked: wakers, keys and handles are taken out, and
    /// dropped afterwards.
    #[inline(always)]
    pub(crate) fn lock(&self) -> impl DerefMut<Target = Queues> {
        self.queues.lock()
    }

    /// Returns whether the key of a new slot may have waiters in a queue without a slot. The caller asks after it has
    /// searched the page.
    #[inline]
    pub(crate) fn has_orphans(&self) -> bool {
        // Acquire: pairs with `remove_orphan`. A search that found a buried slot sees what was counted before the slot
        // was buried (invariant P14).
        self.orphans.load(Ordering::Acquire) > 0
    }

    pub(crate) fn add_orphan(&self) {
        // Relaxed: the exchange that buries the slot releases it.
        self.orphans.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_orphan(&self) {
        // Release: a thread that finds the orphan gone finds its new slot in the next search.
        self.orphans.fetch_sub(1, Ordering::Release);
    }

    /// Returns the memory that the queues take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.lock().bytes()
    }

    /// Sends all waiters away, and accepts no others.
    pub(crate) fn close(&self) {
        let (signals, keys) = self.lock().close();
        keys.iter().for_each(|_| self.remove_orphan());
        wake_tasks(signals);
    }
}

impl Drop for LockedQueues {
    fn drop(&mut self) {
        // Futures that do not keep their table find that it is gone.
        let (signals, _keys) = self.queues.get_mut().close();
        wake_tasks(signals);
    }
}
