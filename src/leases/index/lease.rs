//! A lease in the index. It keeps its cell until it ends.
//!
//! ```text
//! waited <--> held
//!    |          |
//!    `--> released or reclaimed
//! ```
//!
//! A *waited* lease has a [queue](super::queue), and leaves that state only under the queue's lock.

use super::cell::Cell;
use crate::id::Token;
use crate::leases::common::deadline::{Deadline, Until};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::seq_cst;

const STATUS_BITS: u32 = 2;
const STATUS: u64 = (1 << STATUS_BITS) - 1;
const HELD: u64 = 0;
const WAITED: u64 = 1;
/// Set in each [`Ending`].
const ENDED: u64 = 2;

pub(crate) struct IndexedLease {
    pub(crate) token: Token,
    pub(crate) deadline: Deadline,
    pub(crate) cell: Cell,
    /// The status. The bits above it have the first deadline, so that no renewal has to save the time of the grant.
    status: AtomicU64,
}

/// The status with which a lease is granted.
#[derive(Clone, Copy)]
#[repr(u64)]
pub(crate) enum Beginning {
    Held = HELD,
    /// It is granted to an heir, behind which others wait. The granting thread holds the queue's lock.
    Waited = WAITED,
}

/// How a lease has left the index.
#[derive(Clone, Copy, PartialEq)]
#[repr(u64)]
pub(crate) enum Ending {
    Released = ENDED,
    /// Another thread has ended it, because it had expired or was taken over.
    Reclaimed = ENDED | 1,
}

impl IndexedLease {
    #[inline(always)]
    pub(crate) fn new(token: Token, cell: Cell, until: Until, beginning: Beginning) -> Self {
        let status = until.time() << STATUS_BITS | beginning as u64;
        Self { token, deadline: Deadline::new(until), cell, status: AtomicU64::new(status) }
    }

    #[inline(always)]
    fn status(&self) -> u64 {
        // Acquire: pairs with `end` and `end_waited`, which publish the release.
        self.status.load(Ordering::Acquire) & STATUS
    }

    /// Returns the deadline with which the lease was granted.
    #[inline(always)]
    pub(crate) fn first_deadline(&self) -> u64 {
        // Relaxed: these bits never change.
        self.status.load(Ordering::Relaxed) >> STATUS_BITS
    }

    /// Returns the word for a status.
    #[inline(always)]
    fn word(&self, status: u64) -> u64 {
        self.first_deadline() << STATUS_BITS | status
    }

    /// Returns how the lease has left the index, if it has.
    #[inline(always)]
    pub(crate) fn ending(&self) -> Option<Ending> {
        match self.status() {
            HELD | WAITED => None,
            ENDED => Some(Ending::Released),
            _ => Some(Ending::Reclaimed),
        }
    }

    #[inline(always)]
    pub(crate) fn has_left(&self) -> bool {
        self.status() & ENDED != 0
    }

    /// Returns whether the lease is in the index and has no queue.
    #[inline(always)]
    pub(crate) fn is_held_without_queue(&self) -> bool {
        self.status() == HELD
    }

    #[inline(always)]
    pub(crate) fn is_waited(&self) -> bool {
        // SeqCst: a task that begins to wait finds the mark, or the request that sets it finds the wait.
        self.status.load(Ordering::SeqCst) & STATUS == WAITED
    }

    /// Makes the lease end under the lock of its queue, which the caller holds. Returns `false` if it has left.
    #[inline]
    pub(super) fn mark_waited(&self) -> bool {
        let held = self.word(HELD);
        // SeqCst: comes before the caller checks whether the holder waits for an event. Relaxed on failure.
        let marked =
            self.status.compare_exchange(held, held | WAITED, Ordering::SeqCst, Ordering::Relaxed);
        seq_cst();
        marked.is_ok()
    }

    /// Undoes [`mark_waited`](Self::mark_waited), under the same lock.
    pub(super) fn unmark_waited(&self) {
        // SeqCst: comes before the caller's request for a scan.
        self.status.store(self.word(HELD), Ordering::SeqCst);
        seq_cst();
    }

    /// Records the end of a waited lease, under the lock of its queue.
    #[inline(always)]
    pub(super) fn end_waited(&self, ending: Ending) {
        // Release: a thread that finds the lease ended finds the cell passed on.
        self.status.store(self.word(ending as u64), Ordering::Release);
    }

    /// Ends the lease and frees its cell, unless it is waited for or has left.
    #[inline]
    pub(crate) fn end(&self, ending: Ending) -> bool {
        let held = self.word(HELD);
        // This CAS and that of `mark_waited` decide between the end of the lease and its first waiter.
        // Release: see `status`. Relaxed on failure: callers read the status again.
        let ended = self.status.compare_exchange(
            held,
            held | ending as u64,
            Ordering::Release,
            Ordering::Relaxed,
        );
        let is_ended = ended.is_ok();
        if is_ended {
            // SAFETY: a lease keeps its index alive, and leaves it only once.
            unsafe { self.cell.clear() };
        }
        is_ended
    }
}
