//! Tells an overdue probe that is queued behind others from one that its executor ignores.
//!
//! The overdue probes of a thread are numbered. While earlier ones are being answered, the executor is working towards the
//! later ones, so their strikes start over. Each earlier probe is answered once, which bounds that.
//!
//! The task returns its [`Ticket`] itself. The sweeper might find its answer only a third of the task's term later, and would
//! then take it for progress of an executor that has blocked meanwhile.
//!
//! A queued task may also end without a poll, as its lease has lapsed meanwhile. That counts as an answer, unless a later
//! scout has *overtaken* its probe. Then the task was probably hung, and its end says nothing about the queue. A poll always
//! counts, as a scout can pass a whole flood: tokio polls the future of `block_on` ahead of its global queue.

use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct Backlog {
    /// The number of the latest overdue probe. The first is 1.
    issued: AtomicU64,
    /// The number of the probe that was answered last.
    answered: AtomicU64,
    /// The number of the latest probe that a scout has overtaken.
    overtaken: AtomicU64,
}

/// The task's side of an overdue probe. Unless it is [answered](Self::answer), it is dropped with its wait.
pub(super) struct Ticket {
    backlog: Arc<Backlog>,
    number: u64,
}

/// The sweeper's side of a probe: its position in the backlog.
pub(super) struct Position {
    backlog: Arc<Backlog>,
    /// The number of the latest probe before it.
    behind: u64,
    /// [`Backlog::answered`] at the last check.
    seen: u64,
}

impl Backlog {
    /// Adds an overdue probe.
    pub(super) fn issue(self: &Arc<Self>) -> (Ticket, Position) {
        // Relaxed: it publishes nothing.
        let behind = self.issued.fetch_add(1, Ordering::Relaxed);
        (Ticket { backlog: self.clone(), number: behind + 1 }, self.position_behind(behind))
    }

    /// Returns the position of a task that is woken now.
    pub(super) fn end(self: &Arc<Self>) -> Position {
        // Relaxed: it publishes nothing.
        self.position_behind(self.issued.load(Ordering::Relaxed))
    }

    fn position_behind(self: &Arc<Self>, behind: u64) -> Position {
        Position { backlog: self.clone(), behind, seen: self.answered() }
    }

    fn answered(&self) -> u64 {
        // Relaxed: it publishes nothing.
        self.answered.load(Ordering::Relaxed)
    }
}

impl Position {
    /// Returns whether an earlier probe was answered since the last call. A queue is answered in order, so only the last
    /// answer is checked.
    pub(super) fn has_moved_up(&mut self) -> bool {
        let answered = self.backlog.answered();
        core::mem::replace(&mut self.seen, answered) != answered && answered <= self.behind
    }

    /// Records that the executor has run this task, and so has passed over the earlier ones that have not answered.
    pub(super) fn overtake(&self) {
        // Relaxed: it publishes nothing.
        self.backlog.overtaken.fetch_max(self.behind, Ordering::Relaxed);
    }
}

impl Ticket {
    /// Records that the task has run.
    pub(super) fn answer(&self) {
        // Relaxed: it publishes nothing.
        self.backlog.answered.store(self.number, Ordering::Relaxed);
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
