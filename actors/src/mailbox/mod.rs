//! What the senders, the supervisor and the task of one key share.
//!
//! A mailbox belongs to its key, and outlives the key's instances. So unread messages keep their order across a restart,
//! and the timer survives a failure. The first message creates the mailbox. It is removed when an instance ends and leaves
//! neither a message nor a timer for a successor.
//!
//! # States
//!
//! ```text
//!           it gets a slot             a task runs                no work
//!  Queued ────────────────→ Scheduled ───────────→ Running ─────────────────────→ Idle
//!                            ↑  ↑  ↑                │ ↑  ↑     its alarm fires     │ │
//!       it is interrupted    │  │  └────────────────┘ │  └─────────────────────────┘ │
//!  Backoff ──────────────────┘  │       it yields     │                              │
//!     │                         └─────────────────────│──────────────────────────────┘
//!     └───────────────────────────────────────────────┘  a message, a stop, an eviction or a shutdown
//!                 its delay has passed
//! ```
//!
//! | [`Status`] | The instance is | A stall is ended by |
//! |---|---|---|
//! | `Queued` | waiting for a [slot](crate::slots) | the end of its victim, or of another instance |
//! | `Backoff` | waiting to [retry] after a failure | its delay, a call, a stop or a shutdown; any message, unless `start` has failed |
//! | `Scheduled` | parked in the mailbox, or not yet started | a second task |
//! | `Running` | in its task, which starts it or runs a step | the expiry of its lease |
//! | `Idle` | parked in the mailbox | – |
//!
//! In each state, the instance can *end*. The mailbox is then `Scheduled` or in a `Backoff` for a successor, or removed.
//! See `set/end.rs`.
//!
//! # Why an instance is parked
//!
//! A task that was woken can be stuck: tokio lets no other worker steal from a worker's LIFO slot, and that worker may
//! block. The instance is healthy then, and ending it would lose its state. So between steps it lies in the mailbox, and
//! its lease does not expire. If a mailbox stays `Scheduled`, it is *rescheduled*: a second task is spawned for it, and the
//! one that runs first takes the instance.
//!
//! The [`Epoch`] tells which task serves the mailbox. It advances when a new task claims the mailbox, and when an instance
//! ends. A task checks it whenever it takes the lock, so one that resumes after a pause changes nothing.
//!
//! # Locks
//!
//! They are taken in this order: a stripe of the directory, a mailbox, an envelope. The lock of a mailbox is never held while
//! the user's code runs: a step, a hook, a caller's waker or a destructor. A renewal that finds its lease lost can run such
//! code. So can a spawn, as a runtime that shuts down drops the new task at once. So a transition only asks for one, with an
//! [`Action`].

pub(crate) mod activation;
pub(crate) mod envelope;
pub(crate) mod inbox;
pub(crate) mod retry;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use self::activation::{Activation, Status, Turn};
use self::inbox::Inbox;
use self::retry::Streaks;
use crate::actor::{Actor, StopReason};
use crate::failure::Step;
use crate::slots::Ticket;
use crate::stats::Counters;
use crate::watchdog::Watchdog;

pub(crate) struct Mailbox<A: Actor> {
    pub(crate) key: A::Key,
    /// The hash of the key, so that a removal runs no code of the user.
    pub(crate) hash: u64,
    /// The counters of the set, for a call that times out.
    counters: Arc<Counters>,
    pub(crate) state: Mutex<State<A>>,
}

impl<A: Actor> Mailbox<A> {
    pub(crate) fn new(key: A::Key, hash: u64, counters: Arc<Counters>) -> Self {
        let state = State {
            inbox: Inbox::new(),
            idle_since: Instant::now(),
            timer: None,
            streaks: None,
            epoch: Epoch::FIRST,
            is_removed: false,
            activation: Activation::new(),
        };
        Self { key, hash, counters, state: Mutex::new(state) }
    }
}

/// A mailbox as a call sees it, whatever the type of its actor.
pub(crate) trait AnyMailbox: Send + Sync {
    /// Removes the envelope with this address. Returns `false` if it is no longer unread.
    fn withdraw(&self, address: usize) -> bool;

    fn counters(&self) -> &Counters;
}

impl<A: Actor> AnyMailbox for Mailbox<A> {
    fn withdraw(&self, address: usize) -> bool {
        let inbox = &mut self.state.lock().inbox;
        let index = inbox.iter().position(|envelope| Arc::as_ptr(envelope).addr() == address);
        // The call has a reference to the envelope, so this drops no message.
        index.and_then(|index| inbox.remove(index)).is_some()
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }
}

/// Identifies the task that may serve a mailbox.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Epoch(u64);

impl Epoch {
    const FIRST: Self = Self(0);
}

/// What the caller of a transition must do once it has unlocked the mailbox.
#[must_use]
pub(crate) enum Action {
    None,
    /// Spawn a task, which tries to claim the mailbox in this epoch.
    Spawn(Epoch),
    /// Spawn such a task, which first awaits this: a backoff, or its turn behind a backlog.
    SpawnAfter(Epoch, BoxFuture<'static, ()>),
}

pub(crate) struct State<A: Actor> {
    pub(crate) inbox: Inbox<A>,
    /// When the last message ended.
    pub(crate) idle_since: Instant,
    /// The key's timer, as the last successful step has left it.
    pub(crate) timer: Option<Instant>,
    /// `None` while nothing is being retried.
    pub(crate) streaks: Option<Box<Streaks>>,
    pub(crate) epoch: Epoch,
    /// The mailbox has left the directory. This changes under the lock of the stripe too.
    pub(crate) is_removed: bool,
    pub(crate) activation: Activation<A>,
}

impl<A: Actor> State<A> {
    /// Makes all present tasks of the mailbox obsolete.
    pub(crate) fn advance_epoch(&mut self) -> Epoch {
        self.epoch.0 += 1;
        self.epoch
    }

    /// Takes the instance out, and returns it. Its task can change nothing from now on.
    pub(crate) fn end_activation(&mut self) -> Activation<A> {
        // A stop on purpose ends the timer, and its retries.
        if self.will_stop() {
            self.timer = None;
            self.streaks = None;
        }
        let epoch = self.advance_epoch();
        let mut ended = mem::replace(&mut self.activation, Activation::new());

        // A message that was chosen and has not begun is unread again.
        if let Some(unbegun) = ended.current.take_if(|envelope| envelope.recall(epoch)) {
            self.inbox.put_back(unbegun);
            ended.step = Step::Waiting;
        }
        if ended.step == Step::Message {
            // Or a backlog of messages that all fail would starve the timer.
            self.activation.turn = Turn::Timer;
        }
        ended
    }

    /// Returns whether a message that arrives now would come after a stop.
    pub(crate) fn will_stop(&self) -> bool {
        let activation = &self.activation;
        activation.stop.is_some() || activation.step == Step::Stop || self.inbox.has_stop_request()
    }

    /// Schedules the start of an instance that has got its slot.
    pub(crate) fn schedule_start(&mut self, watchdog: &Watchdog) -> Action {
        self.activation.status = Status::Scheduled { since: watchdog.stamp() };
        match watchdog.wait_for_backlog() {
            Some(turn) => Action::SpawnAfter(self.epoch, turn),
            None => Action::Spawn(self.epoch),
        }
    }

    /// Schedules the start of a successor after `delay`.
    pub(crate) fn back_off(&mut self, delay: Duration) -> Action {
        let (sender, interrupt) = oneshot::channel();
        self.activation.status = Status::Backoff;
        self.activation.interrupt = Some(sender);
        Action::SpawnAfter(self.epoch, Box::pin(async move { _ = timeout(delay, interrupt).await }))
    }

    /// Makes the instance notice new work, and ends a backoff. If it has been scheduled for a term, this reschedules it.
    #[inline]
    pub(crate) fn wake(&mut self, watchdog: &Watchdog) -> Action {
        let activation = &mut self.activation;
        match activation.status {
            Status::Idle => {
                activation.status = Status::Scheduled { since: watchdog.stamp() };
                // This is tokio's waker, which runs no code of the user. So it needs no clone to leave the lock.
                activation.task.as_ref().expect("a task has parked it").waker.wake_by_ref();
            }
            Status::Backoff => {
                activation.status = Status::Scheduled { since: watchdog.stamp() };
                activation.interrupt = None;
            }
            Status::Scheduled { since } if watchdog.is_a_term_old(since) => {
                return self.reschedule(watchdog);
            }
            // The task checks for work when it runs, and after each step.
            Status::Queued(_) | Status::Scheduled { .. } | Status::Running => {}
        }
        Action::None
    }

    /// Wakes the instance, or reschedules it however briefly it has been scheduled. No further message may come to do that.
    pub(crate) fn wake_urgently(&mut self, watchdog: &Watchdog) -> Action {
        match self.activation.status {
            Status::Scheduled { .. } => self.reschedule(watchdog),
            _ => self.wake(watchdog),
        }
    }

    /// Asks for a second task if the mailbox is scheduled, as the first may be stuck behind a blocked worker.
    pub(crate) fn reschedule(&mut self, watchdog: &Watchdog) -> Action {
        let Status::Scheduled { since } = &mut self.activation.status else {
            return Action::None;
        };
        *since = watchdog.stamp();
        Action::Spawn(self.epoch)
    }

    /// Returns whether the instance is idle, and has no timer that an eviction would end.
    pub(crate) fn is_evictable(&self) -> bool {
        let has_work = self.inbox.has_message() || self.timer.is_some() || self.will_stop();
        self.activation.parked.is_some() && !has_work
    }

    /// Tells an evictable instance to stop, and to leave its slot to the waiter with this ticket.
    pub(crate) fn evict(&mut self, waiter: Ticket, watchdog: &Watchdog) -> Action {
        self.activation.evicted_by = Some(waiter);
        self.activation.stop = Some(StopReason::Evicted);
        // It must begin no further message, as the stop would end a timer that this sets.
        self.activation.is_fresh = false;
        self.wake_urgently(watchdog)
    }
}
