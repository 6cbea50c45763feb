//! The threads that wait until a closure is done with a value.
//!
//! A borrower usually makes the cell idle and wakes its waiters, which then compete with running threads. That keeps a hot
//! key fast, but a thread that borrows again at once always wins. So a waiter that has waited for [`FAIR_AFTER`] is
//! handed the cell instead, in FIFO order, without it becoming idle. This is called eventual fairness.

use core::mem;
use core::ops::DerefMut;
use core::time::Duration;
use std::time::Instant;

use super::state::{CellState, Snapshot};
use crate::collections::shrink::Shrink;
use crate::id::Token;
use crate::sync::thread::{self, Thread};
use crate::sync::{Lock, time};
use crate::table::engine::sessions::ValueId;

/// How long a waiter can be overtaken. It is also the least time between two hand-overs of a cell, as each leaves the value
/// unused until a thread has woken.
const FAIR_AFTER: Duration = Duration::from_micros(500);
/// How often a thread that waits for a closure checks the deadline itself. There may be no sweeper, or the thread may be
/// blocking the runtime that sweeps.
const RECHECK: Duration = Duration::from_millis(100);

/// The queue keeps room for this many threads after a burst.
const KEPT_WAITERS: usize = 256;

/// The waiters for all cells. Calls on a free value never take this lock.
pub(super) struct Waiters(Lock<Queue>);

struct Queue {
    /// In the order of arrival.
    waiters: Vec<Waiter>,
    last_serial: u64,
}

struct Waiter {
    serial: u64,
    cell: ValueId,
    token: Token,
    thread: Thread,
    /// The state of a cell that this thread has borrowed.
    mark: Snapshot,
    /// When it becomes entitled to a hand-over.
    due: Instant,
    status: Status,
}

#[derive(Clone, Copy, PartialEq)]
enum Status {
    /// It tries to borrow the cell before it parks again.
    Awake,
    /// It has marked the cell, and is checking its session. That runs the user's clock, which may panic, block or
    /// consume a wake-up.
    Checking,
    /// It runs none of the user's code until it next reads this status. Only now can it be handed the cell.
    Parked,
    /// It has been handed the cell.
    Heir,
}

/// How a wait has ended.
#[must_use]
pub(super) enum Waited {
    /// The calling thread has borrowed the cell.
    HandedOver,
    /// The caller must look its session up again.
    Retry,
}

/// A thread's place in the queue for one session's value. Dropping it leaves the queue.
pub(super) struct Queued<'a> {
    waiters: &'a Waiters,
    serial: u64,
    cell: ValueId,
    pub(super) token: Token,
}

impl Waiters {
    pub(super) fn new() -> Self {
        Self(Lock::new(Queue { waiters: Vec::new(), last_serial: 0 }))
    }

    /// Queues the calling thread for the value of a session.
    pub(super) fn join(&self, cell: ValueId, token: Token) -> Queued<'_> {
        let thread = thread::current();
        let mark = Snapshot::borrowed_here();
        let due = time::now() + FAIR_AFTER;
        let mut queue = self.0.lock();
        queue.last_serial += 1;
        let serial = queue.last_serial;
        queue.waiters.push(Waiter {
            serial,
            cell,
            token,
            thread,
            mark,
            due,
            status: Status::Awake,
        });
        Queued { waiters: self, serial, cell, token }
    }

    /// Gives up a cell that the calling thread has borrowed. Returns `false` if its session has ended: the caller keeps it.
    #[cold]
    pub(super) fn pass_on(&self, cell: ValueId, state: &CellState, token: Token) -> bool {
        let mut queue = self.0.lock();
        let first = queue.of(cell).find(|it| it.token == token && it.status == Status::Parked);
        if let Some(heir) = first.filter(|it| it.due <= time::now()) {
            // The other waiters stay parked, until the heir passes the cell on.
            if !state.hand_over(heir.mark) {
                return false;
            }
            heir.status = Status::Heir;
            let thread = heir.thread.clone();
            // Unlock first, as in `wake_and_unlock`.
            drop(queue);
            thread.unpark();
        } else {
            if state.give_back(token).has_ended() {
                return false;
            }
            wake_and_unlock(queue, cell);
        }
        true
    }

    /// Wakes the waiters of a cell whose session has ended, if the state that the caller has replaced had any.
    #[inline(always)]
    pub(super) fn wake(&self, cell: ValueId, replaced: Snapshot) {
        if replaced.is_waited() {
            self.wake_all(cell);
        }
    }

    #[cold]
    fn wake_all(&self, cell: ValueId) {
        wake_and_unlock(self.0.lock(), cell);
    }
}

/// Wakes the waiters of a cell. A woken thread may preempt the caller, and needs the lock at once, so this unlocks first.
fn wake_and_unlock(mut queue: impl DerefMut<Target = Queue>, cell: ValueId) {
    let mut parked = Vec::new();
    // An heir must learn that it has the cell, even if the session has ended since.
    for waiter in queue.of(cell).filter(|it| it.status != Status::Heir) {
        if mem::replace(&mut waiter.status, Status::Awake) == Status::Parked {
            parked.push(waiter.thread.clone());
        }
    }
    drop(queue);
    for thread in parked {
        thread.unpark();
    }
}

impl Queue {
    fn of(&mut self, cell: ValueId) -> impl Iterator<Item = &mut Waiter> {
        self.waiters.iter_mut().filter(move |it| it.cell == cell)
    }

    fn position(&self, serial: u64) -> usize {
        self.waiters.partition_point(|it| it.serial < serial)
    }

    /// Sets the status of a waiter, and returns the one before.
    fn replace_status(&mut self, serial: u64, status: Status) -> Status {
        let at = self.position(serial);
        mem::replace(&mut self.waiters[at].status, status)
    }
}

impl Queued<'_> {
    /// Parks the calling thread until the cell is passed on, or its session ends. It may return earlier.
    ///
    /// `is_current` returns whether the session still exists.
    ///
    /// # Panics
    ///
    /// If the calling thread is the borrower.
    pub(super) fn wait(&self, state: &CellState, is_current: &dyn Fn() -> bool) -> Waited {
        // 1. Mark the cell under the lock, so that a thread that sees the mark finds this waiter.
        let mut queue = self.waiters.0.lock();
        let Some(before) = state.mark_waited() else { return Waited::Retry };
        queue.replace_status(self.serial, Status::Checking);
        drop(queue);
        // 2. The cell may belong to a later session by now.
        if !is_current() {
            return Waited::Retry;
        }
        assert!(
            !before.is_borrowed_here(),
            "a closure used the value of its own session through `Sessions`: use its argument"
        );
        // 3. Park, unless the wake-up has come already.
        queue = self.waiters.0.lock();
        if queue.replace_status(self.serial, Status::Parked) == Status::Checking {
            drop(queue);
            thread::park_timeout(RECHECK);
            queue = self.waiters.0.lock();
        }
        if queue.replace_status(self.serial, Status::Awake) != Status::Heir {
            return Waited::Retry;
        }
        // 4. Postpone the next hand-over. Back to back, they would form a convoy.
        let due = time::now() + FAIR_AFTER;
        for waiter in queue.of(self.cell) {
            waiter.due = due;
        }
        Waited::HandedOver
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut queue = self.waiters.0.lock();
        let at = queue.position(self.serial);
        queue.waiters.remove(at);
        queue.waiters.shrink_beyond(KEPT_WAITERS);
    }
}
