//! Tells an overdue probe that is queued behind others from one that its executor ignores.
//!
//! The overdue probes of a thread are numbered. While earlier ones are being answered, the executor is working towards the
//! later ones, so their strikes start over. Each earlier probe is answered once, which bounds that.
//!
//! A queued task may also end without a poll, as its lease has lapsed meanwhile. That counts as an answer, unless a later
//! scout has *overtaken* its probe. Then the task was hung and not queued, and its end says nothing about the queue.

use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct Backlog {
    /// The number of the latest overdue probe. The first is 1.
    issued: AtomicU64,
    /// The number of the probe that was last found answered.
    answered: AtomicU64,
    /// The number of the latest probe that a scout has overtaken.
    overtaken: AtomicU64,
}

/// One overdue probe. Unless it is [answered](Self::answer), it is dropped with its relay.
pub(super) struct Ticket {
    backlog: Arc<Backlog>,
    number: u64,
    /// [`Backlog::answered`] at the last strike.
    seen: u64,
}

impl Backlog {
    pub(super) fn issue(self: &Arc<Self>) -> Ticket {
        // Relaxed: it publishes nothing.
        let number = self.issued.fetch_add(1, Ordering::Relaxed) + 1;
        Ticket { backlog: self.clone(), number, seen: self.answered() }
    }

    /// Returns the number of the latest overdue probe.
    pub(super) fn latest(&self) -> u64 {
        // Relaxed: it publishes nothing.
        self.issued.load(Ordering::Relaxed)
    }

    /// Records that the executor has run a task that was woken after the probe with this number.
    pub(super) fn overtake(&self, number: u64) {
        // Relaxed: it publishes nothing.
        self.overtaken.fetch_max(number, Ordering::Relaxed);
    }

    fn answered(&self) -> u64 {
        // Relaxed: it publishes nothing.
        self.answered.load(Ordering::Relaxed)
    }
}

impl Ticket {
    /// Records that the task has run.
    pub(super) fn answer(&self) {
        // Relaxed: it publishes nothing.
        self.backlog.answered.store(self.number, Ordering::Relaxed);
    }

    /// Returns whether an earlier probe was answered since the last call. Strikes come in the order of the tickets, so
    /// such an answer is the one that was found last.
    pub(super) fn has_moved_up(&mut self) -> bool {
        let answered = self.backlog.answered();
        core::mem::replace(&mut self.seen, answered) != answered && answered < self.number
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // Relaxed: it publishes nothing.
        if self.number > self.backlog.overtaken.load(Ordering::Relaxed) {
            self.answer();
        }
    }
}
