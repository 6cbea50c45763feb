//! For how long a key has been failing. That decides its backoff, and when it gives up its timer and one-way messages.

use std::time::Duration;

use tokio::time::Instant;

use crate::failure::Step;

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// For how long a timer is retried, and a `start` for its newest one-way message.
pub(crate) const RETRY_LIMIT: Duration = Duration::from_hours(1);

/// When each of a key's present streaks of failures began.
///
/// A handled message does not end that of the timer, as it shows nothing about the timer.
#[derive(Default)]
pub(crate) struct Streaks {
    start: Option<StartStreak>,
    timer: Option<TimerStreak>,
    messages: Option<MessageStreak>,
}

/// Who has sent a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// The `start` that follows a failure of the key that the message is for.
    Restart,
    /// Any other step, task or thread, or a caller.
    Other,
}

struct StartStreak {
    since: Instant,
    /// When the newest one-way message from outside arrived, or `since` if that is later.
    newest_send: Instant,
}

/// Failed messages between which the inbox has not become shorter.
///
/// A failed message is not retried, so a backlog ends by itself, unless each successor's `start` refills the inbox. So this
/// counts only what `start` sends. A handler that resends a failed message may do so only a few times, and must not wait.
struct MessageStreak {
    since: Instant,
    /// How many more messages `start` has sent since the last failure than have ended.
    surplus: usize,
    /// How many of the messages that were unread at its first failure are left. They are a finite backlog, and never wait.
    backlog: usize,
}

impl MessageStreak {
    /// Returns the streak after a message has ended, or `None` if the inbox has become shorter.
    fn after_message(self) -> Option<Self> {
        let backlog = self.backlog.saturating_sub(1);
        Some(Self { surplus: self.surplus.checked_sub(1)?, backlog, ..self })
    }
}

struct TimerStreak {
    since: Instant,
    last_failure: Instant,
}

impl TimerStreak {
    /// Records the failure of a run that was due at `due`, and returns for how long the timer has been failing.
    fn record_failure(&mut self, due: Instant, now: Instant) -> Duration {
        // A pause beyond the longest backoff is a step's own `set_timer`. Nothing was retried in it, so it does not count.
        self.since += due.saturating_duration_since(self.last_failure + BACKOFF_MAX);
        self.last_failure = now;
        now - self.since
    }
}

impl Streaks {
    /// Records a failure, and returns for how long that step has been failing. `timer` is the key's timer.
    pub(crate) fn record_failure(
        &mut self,
        step: Step,
        timer: Option<Instant>,
        now: Instant,
    ) -> Duration {
        match step {
            Step::Start => {
                let first = StartStreak { since: now, newest_send: now };
                now - self.start.get_or_insert(first).since
            }
            Step::Timer => {
                let first = TimerStreak { since: now, last_failure: now };
                self.timer.get_or_insert(first).record_failure(timer.unwrap_or(now), now)
            }
            Step::Message | Step::Stop | Step::Waiting => Duration::ZERO,
        }
    }

    /// Records the failure of a message that has left only these messages from restarts unread. Returns for how long
    /// messages have been failing, or `None` if this one has begun a streak or was of its backlog.
    pub(crate) fn extend_messages(&mut self, unread: usize, now: Instant) -> Option<Duration> {
        let is_past_backlog = self.messages.as_ref().is_some_and(|streak| streak.backlog == 0);
        let Some(streak) = self.messages.take().and_then(MessageStreak::after_message) else {
            self.messages = Some(MessageStreak { since: now, surplus: 0, backlog: unread });
            return None;
        };
        self.messages = Some(MessageStreak { surplus: 0, ..streak });
        is_past_backlog.then(|| now - streak.since)
    }

    /// Records that the inbox has accepted a one-way message.
    pub(crate) fn record_send(&mut self, sender: Sender) {
        match (sender, &mut self.start, &mut self.messages) {
            // The key runs no other step while its `start` fails, so this is from outside.
            (Sender::Other, Some(start), _) => start.newest_send = Instant::now(),
            (Sender::Restart, _, Some(messages)) => messages.surplus += 1,
            _ => {}
        }
    }

    /// Returns for how long the newest one-way message has waited for a `start` that fails.
    pub(crate) fn newest_send_wait(&self, now: Instant) -> Duration {
        self.start.as_ref().map_or(Duration::ZERO, |start| now - start.newest_send)
    }

    /// Records that a step has succeeded, and whether it has left a timer.
    pub(crate) fn record_success(&mut self, step: Step, has_timer: bool) {
        self.start = None;
        if step == Step::Timer || !has_timer {
            self.forget_timer();
        }
        if step == Step::Message {
            self.messages = self.messages.take().and_then(MessageStreak::after_message);
        }
    }

    pub(crate) fn forget_messages(&mut self) {
        self.messages = None;
    }

    pub(crate) fn forget_timer(&mut self) {
        self.timer = None;
    }

    pub(crate) fn is_start_failing(&self) -> bool {
        self.start.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start.is_none() && self.timer.is_none() && self.messages.is_none()
    }
}

/// Returns the delay before the next attempt of a key with this hash. It grows exponentially, as each adds to `failing_for`.
pub(crate) fn backoff(failing_for: Duration, hash: u64) -> Duration {
    let longest = failing_for.clamp(BACKOFF_MIN, BACKOFF_MAX);
    // Jitter, so that the keys which an outage has failed together do not all retry together.
    let percent = 50 + (hash % 51) as u32;
    longest * percent / 100
}

/// Returns the delay of a successor that only the timer needs, which is due in `time`.
pub(crate) fn wait_for_timer(time: Duration, hash: u64) -> Duration {
    time.clamp(backoff(BACKOFF_MIN, hash), backoff(BACKOFF_MAX, hash))
}
