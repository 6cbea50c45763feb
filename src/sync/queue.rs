//! Queues that take no lock, but are not lock-free: a thread claims a slot with a CAS, and only then fills or empties it.
//! If it stalls in between, others spin until it continues.
//!
//! - In both queues, `pop` waits for a `push` that has claimed the oldest slot.
//! - In an `ArrayQueue`, a `push` that has come round to a claimed slot waits too, so a full queue waits for its reader.
//! - In a `SegQueue`, a `push` waits only for another that is appending a block, and never for a reader.
//!
//! A model has small queues of its own, which order no more than the real ones do, and never spin.

#[cfg(not(leasehold_loom))]
pub(crate) use crossbeam_queue::{ArrayQueue, SegQueue};
#[cfg(leasehold_loom)]
pub(crate) use modelled::{ArrayQueue, SegQueue};

#[cfg(leasehold_loom)]
mod modelled {
    use std::collections::VecDeque;
    use std::sync::Mutex;

    use crate::sync::atomic::{AtomicU64, Ordering};

    /// A queue with one reader at a time, for any number of entries.
    pub(crate) struct SegQueue<T> {
        /// The entries, and how many were taken out. The model does not see them, and switches no threads meanwhile.
        entries: Mutex<(VecDeque<T>, u64)>,
        /// How many entries were put in. The reader may find an old number, as in a real queue.
        pushed: AtomicU64,
    }

    impl<T> SegQueue<T> {
        pub(crate) fn new() -> Self {
            Self { entries: Mutex::new((VecDeque::new(), 0)), pushed: AtomicU64::new(0) }
        }

        pub(crate) fn push(&self, entry: T) {
            self.entries.lock().unwrap().0.push_back(entry);
            // Release: pairs with the load in `len`.
            self.pushed.fetch_add(1, Ordering::Release);
        }

        pub(crate) fn pop(&self) -> Option<T> {
            if self.len() == 0 {
                return None;
            }
            let mut entries = self.entries.lock().unwrap();
            entries.1 += 1;
            entries.0.pop_front()
        }

        pub(crate) fn len(&self) -> usize {
            // Acquire: pairs with `push`.
            let pushed = self.pushed.load(Ordering::Acquire);
            (pushed - self.entries.lock().unwrap().1) as usize
        }
    }

    /// The same for a limited number of entries.
    pub(crate) struct ArrayQueue<T> {
        queue: SegQueue<T>,
        capacity: usize,
    }

    impl<T> ArrayQueue<T> {
        pub(crate) fn new(capacity: usize) -> Self {
            Self { queue: SegQueue::new(), capacity }
        }

        pub(crate) fn push(&self, entry: T) -> Result<(), T> {
            if self.queue.entries.lock().unwrap().0.len() == self.capacity {
                return Err(entry);
            }
            self.queue.push(entry);
            Ok(())
        }

        pub(crate) fn pop(&self) -> Option<T> {
            self.queue.pop()
        }

        pub(crate) fn len(&self) -> usize {
            self.queue.len()
        }

        pub(crate) fn capacity(&self) -> usize {
            self.capacity
        }
    }
}
