//! What all receivers share: their blocking calls, and the budget that makes their async calls yield.

use core::cell::Cell;
use core::error::Error;
use core::fmt;
use core::pin::pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::time::Instant;

use crate::sync::block_on::{block_on, block_until};
use crate::sync::{IS_REPLAYABLE, locals, time};

locals! {
    /// When any receiver has last yielded on this thread.
    static YIELDED: Cell<Option<Instant>> = Cell::new(None);
}

/// Makes a task yield now and then while its receiver has a backlog, so that the thread's other tasks can renew their leases.
///
/// Between two polls of that task, each other task can add items. With a fixed turn, the receiver would fall behind for good
/// beside enough of them. So a turn lasts as long as the other tasks have just had, up to a number of items.
/// Receivers so get at most half of a busy thread. The turns of other receivers do not count, or they would lengthen each
/// other.
///
/// Blocking calls bypass it: a timeout of zero polls only once.
pub(crate) struct Budget {
    /// The receives of the current turn.
    spent: u32,
    turn: Turn,
    is_timed: bool,
}

#[derive(Clone, Copy)]
enum Turn {
    /// The receiver has caught up. Unless the budget is timed, the next turn ends after one batch.
    Idle,
    /// The last turn has left a backlog at this time.
    Yielded(Instant),
    Backlog {
        began: Instant,
        length: Duration,
    },
}

impl Budget {
    /// The receives between two readings of the clock.
    const BATCH: u32 = 16;
    /// The receives before the first reading. A single item takes two, as the next one finds nothing.
    const UNTIMED: u32 = 2;
    /// The shortest turn. tokio checks its timers only every 61 polls, so a longer one would delay them on an idle thread.
    const TURN_MIN: Duration = Duration::from_millis(1);
    const TURN_MAX: Duration = Duration::from_millis(100);
    /// The receives that end a turn beyond the shortest. A receiver that spawns a task for each lengthens its own turns.
    const RECEIVES_MAX: u32 = 2_048;

    /// Creates the budget of a receiver of events.
    pub(crate) fn timed() -> Self {
        // WebAssembly may have no `Instant`.
        Self { is_timed: !IS_REPLAYABLE && !cfg!(target_family = "wasm"), ..Self::counted() }
    }

    /// Creates a budget of one batch per turn, for a receiver whose backlog cannot grow.
    pub(crate) fn counted() -> Self {
        Self { spent: 0, turn: Turn::Idle, is_timed: false }
    }

    /// Counts a receive, or returns `Pending` to yield. Call it before taking an item, so that cancelling loses none.
    #[inline]
    pub(crate) fn spend(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.spend_at(cx, time::now)
    }

    #[inline]
    fn spend_at(&mut self, cx: &Context<'_>, now: impl Fn() -> Instant) -> Poll<()> {
        if self.spent == Self::UNTIMED && self.is_timed {
            self.begin_turn(now());
        } else if self.spent > 0
            && self.spent.is_multiple_of(Self::BATCH)
            && self.end_turn_if_due(now)
        {
            self.spent = 0;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.spent += 1;
        Poll::Ready(())
    }

    fn begin_turn(&mut self, began: Instant) {
        let others_began = match self.turn {
            // The task may have yielded on another thread.
            Turn::Yielded(own) => YIELDED.with(Cell::get).map_or(own, |any| any.max(own)),
            _ => began,
        };
        let length = (began - others_began).clamp(Self::TURN_MIN, Self::TURN_MAX);
        self.turn = Turn::Backlog { began, length };
    }

    fn end_turn_if_due(&mut self, now: impl Fn() -> Instant) -> bool {
        let Turn::Backlog { began, length } = self.turn else { return true };
        let now = now();
        let is_due =
            now - began >= if self.spent < Self::RECEIVES_MAX { length } else { Self::TURN_MIN };
        if is_due {
            self.turn = Turn::Yielded(now);
            YIELDED.with(|yielded| yielded.set(Some(now)));
        }
        is_due
    }

    /// Notes that the task leaves the thread to others.
    #[inline]
    pub(crate) fn refill(&mut self) {
        self.spent = 0;
        self.turn = Turn::Idle;
    }

    /// Returns the result of a receiver's poll, and refills the budget unless that is an item.
    #[inline]
    pub(crate) fn refill_unless_item<T>(&mut self, next: Poll<Option<T>>) -> Poll<Option<T>> {
        if !matches!(next, Poll::Ready(Some(_))) {
            self.refill();
        }
        next
    }
}

/// Blocks until the next item arrives, or the stream ends.
pub(crate) fn recv<T>(next: impl Future<Output = Option<T>>) -> Option<T> {
    block_on(pin!(next))
}

/// Like [`recv`], for at most `timeout` on the system clock. One that is too long to represent never passes.
pub(crate) fn recv_timeout<T>(
    next: impl Future<Output = Option<T>>,
    timeout: Duration,
) -> Result<T, RecvTimeoutError> {
    let received = block_until(pin!(next), time::now().checked_add(timeout));
    received.ok_or(RecvTimeoutError::Timeout)?.ok_or(RecvTimeoutError::Closed)
}

/// The error of `recv_timeout` on [`Ends`](crate::Ends), a [`Subscription`](crate::table::Subscription), a stream of changes or a shard member.
///
/// # Example
///
/// ```
/// use leasehold::RecvTimeoutError;
/// use leasehold::table::LeaseTable;
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let mut ends = table.subscribe(10)?;
/// assert_eq!(ends.recv_timeout(Duration::ZERO), Err(RecvTimeoutError::Timeout));
/// drop(table);
/// assert_eq!(ends.recv_timeout(Duration::MAX), Err(RecvTimeoutError::Closed));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecvTimeoutError {
    /// Nothing arrived within the timeout.
    Timeout,
    /// The stream is closed and empty.
    Closed,
}

impl fmt::Display for RecvTimeoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Timeout => "timed out waiting for an event",
            Self::Closed => "the event stream is empty and closed",
        })
    }
}

impl Error for RecvTimeoutError {}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::task::Waker;

    use super::*;

    const MICRO: Duration = Duration::from_micros(1);

    /// Polls a receiver that works on each item of a backlog, until it yields or has caught up.
    fn take_turn(budget: &mut Budget, backlog: &mut u32, work: Duration, now: &mut Instant) {
        while budget.spend_at(&Context::from_waker(Waker::noop()), || *now).is_ready() {
            if *backlog == 0 {
                return budget.refill();
            }
            *backlog -= 1;
            *now += work;
        }
    }

    #[test]
    fn a_receiver_keeps_up_with_a_thousand_busy_tasks() {
        let mut budget = Budget::timed();
        let mut now = Instant::now();
        let mut backlog = 0;
        for _ in 0..100 {
            now += 1_000 * 10 * MICRO;
            backlog += 1_000;
            assert!(backlog <= 3_000, "{backlog} items are unread");
            take_turn(&mut budget, &mut backlog, 5 * MICRO, &mut now);
        }
    }

    #[test]
    fn a_receiver_that_spawns_a_task_for_each_item_takes_a_bounded_number_in_a_turn() {
        let mut budget = Budget::timed();
        let mut now = Instant::now();
        let mut backlog = 40_000;
        while backlog > 0 {
            let before = backlog;
            take_turn(&mut budget, &mut backlog, MICRO, &mut now);
            assert!(before - backlog <= 2_048);
            now += (before - backlog) * 100 * MICRO;
        }
    }

    #[test]
    fn receivers_with_backlogs_share_half_of_their_thread() {
        for others in [0, 10_000, 1_000_000].map(|micros| micros * MICRO) {
            let mut receivers = [(); 3].map(|()| (Budget::timed(), u32::MAX));
            let mut now = Instant::now();
            for round in 0..20 {
                now += others;
                let began = now;
                for (budget, backlog) in &mut receivers {
                    take_turn(budget, backlog, 100 * MICRO, &mut now);
                }
                // Each may overrun its turn by a batch.
                let longest = others.min(Budget::TURN_MAX) + 3 * (Budget::TURN_MIN + 1_800 * MICRO);
                let shortest =
                    if round == 0 { Duration::ZERO } else { others.min(Budget::TURN_MAX) };
                assert!((shortest..=longest).contains(&(now - began)), "{:?}", now - began);
            }
        }
    }
}
