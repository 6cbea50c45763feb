//! What a run records. A *process* is one set of actors, named by its index.

use std::time::Duration;

use leasehold_actors::{CallError, DropReason, Stats, Step, StopReason};

use crate::harness::ms;

/// A key in one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Target {
    pub(super) process: usize,
    pub(super) key: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Instance {
    pub(super) target: Target,
    pub(super) token: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Method {
    Send,
    Call,
    CallIfRunning,
}

/// What the sender of a message has learned.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    /// The reply, which names the message that it is for.
    Replied(u32),
    /// `send` has accepted the message.
    Accepted,
    /// `is_returned` says whether `into_message` has found the message.
    Error { error: CallError, is_returned: bool },
    /// The call was dropped.
    Dropped,
    /// The caller has left with `into_message`.
    Recalled { is_returned: bool },
}

/// What a step asks of its `Context`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    SetTimer(Duration),
    SetTimerIfSooner(Duration),
    CancelTimer,
    Stop,
}

/// Messages and requests to stop have an `id`.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A message is about to be posted.
    Sending { id: u32, to: Target, method: Method, max_wait: Option<Duration> },
    /// The method that posts it has returned.
    Sent { id: u32 },
    /// That sender is a step of the key that the message is for.
    SentToSelf { id: u32 },
    /// Its sender has the outcome.
    Ended { id: u32, outcome: Outcome },
    /// `Actors::stop` is about to be called.
    StopAsked { id: u32, to: Target },
    /// Its future has completed. `found` is `None` for an error.
    StopEnded { id: u32, found: Option<bool> },

    /// `start` has begun.
    Started(Instance),
    /// `handle` has begun.
    Began { id: u32, by: Instance },
    /// `on_timer` has begun.
    TimerRang(Instance),
    /// `on_stop` has begun.
    Stopping(Instance, StopReason),
    /// A step is about to call its `Context`.
    Requested(Instance, Request),
    /// A step has ended with a valid lease. `id` is that of its message.
    Committed { by: Instance, step: Step, id: Option<u32> },
    /// A step is about to return an error, to panic or to hang.
    Faulted(Instance),

    /// The key's lease is about to be revoked.
    Revoking { key: u8 },
    /// `on_failure` was called for an instance. `was_full` says whether its set had `max_actors`, including this one.
    Reported { of: Target, step: Step, is_cancelled: bool, was_full: bool },
    /// It was called for one-way messages.
    MessagesDropped { of: Target, count: usize, reason: DropReason },
    /// It was called for a timer.
    TimerDropped { of: Target, reason: DropReason },
    /// `Actors::shutdown` is about to be called.
    ShutdownBegan { process: usize, grace: Duration },
    /// It has returned a failure for each of the keys in `failed`.
    ShutdownEnded { process: usize, failed: Vec<u8>, lost: Losses },
    /// A sample of `Stats::running`.
    Running(usize),
}

impl Event {
    /// Returns the key whose instance ends with this event.
    pub(super) fn ends(&self) -> Option<Target> {
        match *self {
            Self::Committed { by, step: Step::Stop, .. } => Some(by.target),
            Self::Reported { of, .. } => Some(of),
            _ => None,
        }
    }
}

/// How many one-way messages and timers were dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Losses {
    pub(super) messages: usize,
    pub(super) timers: usize,
}

impl Losses {
    /// Adds up what a process has reported in these events.
    pub(super) fn reported<'a>(process: usize, events: impl Iterator<Item = &'a Event>) -> Self {
        let mut lost = Self::default();
        for event in events {
            match *event {
                Event::MessagesDropped { of, count, .. } if of.process == process => {
                    lost.messages += count;
                }
                Event::TimerDropped { of, .. } if of.process == process => lost.timers += 1,
                _ => {}
            }
        }
        lost
    }
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) at: Duration,
    pub(super) event: Event,
}

/// The metrics of a process, after its run. Unlike [`Stats`], a test can create them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) running: usize,
    pub(super) starts: usize,
    pub(super) failures: usize,
    pub(super) evictions: usize,
    pub(super) rejections: usize,
    pub(super) lost: Losses,
}

impl From<Stats> for Totals {
    fn from(stats: Stats) -> Self {
        Self {
            running: stats.running,
            starts: stats.starts as usize,
            failures: stats.failures as usize,
            evictions: stats.evictions as usize,
            rejections: stats.rejections as usize,
            lost: Losses {
                messages: stats.lost_messages as usize,
                timers: stats.lost_timers as usize,
            },
        }
    }
}

/// What still exists after the sets were shut down and dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Remains {
    pub(super) messages: usize,
    pub(super) replies: usize,
    pub(super) actors: usize,
    pub(super) shared: usize,
    pub(super) tasks: usize,
    pub(super) leases: usize,
}

#[derive(Clone, Debug)]
pub(super) struct History {
    /// On one thread and the paused clock, each event is recorded as it happens, and no lease expires by chance.
    pub(super) is_exact: bool,
    pub(super) max_actors: usize,
    pub(super) idle_timeout: Duration,
    pub(super) entries: Vec<Entry>,
    /// Whether all actors have stopped by themselves, before the last shutdown.
    pub(super) has_come_to_rest: bool,
    /// One for each process.
    pub(super) totals: Vec<Totals>,
    pub(super) remains: Remains,
}

impl History {
    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.entries.iter().map(|entry| &entry.event)
    }

    pub(super) fn is_distributed(&self) -> bool {
        self.totals.len() > 1
    }

    /// Returns how late an event of an exact history may be. Timers are rounded up, and a cluster runs every 25 ms.
    pub(super) fn slack(&self) -> Duration {
        if self.is_distributed() { ms(55) } else { ms(5) }
    }
}

/// Returns the address of a process.
pub(super) fn address(process: usize) -> String {
    format!("process {process}")
}
