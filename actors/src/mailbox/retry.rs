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

/// Failed messages after each of which only messages from restarts were unread.
///
/// A failed message is not retried, so a backlog ends by itself, unless each successor's `start` refills the inbox. So this
/// counts only what `start` sends. A handler that resends a failed message may do so only a few times, and must not wait.
struct MessageStreak {
    /// The failure since which the inbox has not become shorter.
    since: Instant,
    /// The length of the inbox at the last failure.
    unread: usize,
    /// How many of the messages that were unread at the first failure are left. They are a finite backlog, and never wait.
    backlog: usize,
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
    /// messages have been failing, or `None` if this one was of a finite backlog, or the inbox has become shorter.
    pub(crate) fn extend_messages(&mut self, unread: usize, now: Instant) -> Option<Duration> {
        let Some(last) = self.messages.take() else {
            self.messages = Some(MessageStreak { since: now, unread, backlog: unread });
            return None;
        };
        let is_refilled = unread >= last.unread;
        let since = if is_refilled { last.since } else { now };
        let backlog = last.backlog.saturating_sub(1);
        self.messages = Some(MessageStreak { since, unread, backlog });
        (is_refilled && last.backlog == 0).then(|| now - since)
    }

    /// Records that the inbox has accepted a one-way message.
    pub(crate) fn record_send(&mut self, sender: Sender) {
        // The key runs no other step while its `start` fails, so this is from outside.
        if let (Sender::Other, Some(start)) = (sender, &mut self.start) {
            start.newest_send = Instant::now();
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
        if let (Step::Message, Some(messages)) = (step, &mut self.messages) {
            messages.backlog = messages.backlog.saturating_sub(1);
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
