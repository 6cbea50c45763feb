//! What the senders, the supervisor and the task of one key share.
//!
//! A mailbox belongs to its key, and outlives the key's instances. So unread letters keep their order across a restart,
//! and no sender has to send again. The first letter creates the mailbox. It is removed when an instance ends and leaves
//! no letter for a successor.
//!
//! # States
//!
//! ```text
//!           it gets a place        a task runs                no work
//!  Queued ────────────────→ Due ───────────→ Running ─────────────────────→ Asleep
//!                           ↑ ↑               │    ↑     its alarm rings     │ │
//!                           │ └───────────────┘    └─────────────────────────┘ │
//!                           │    it yields                                     │
//!                           └──────────────────────────────────────────────────┘
//!                               a letter, a stop, an eviction or a shutdown
//! ```
//!
//! | [`Activity`] | The instance is | A stall is ended by |
//! |---|---|---|
//! | `Queued` | waiting for a [place](crate::places) | the end of its victim, or of another instance |
//! | `Due` | parked in the mailbox, or not yet started | a second task |
//! | `Running` | in its task, which starts it or runs a step | the expiry of its lease |
//! | `Asleep` | parked in the mailbox | – |
//!
//! In each state, the instance can *end*. The mailbox is then `Due` for a successor, or removed. See `set/end.rs`.
//!
//! # Why an instance is parked
//!
//! A task that was woken can be stuck: tokio lets no other worker steal from a worker's LIFO slot, and that worker may
//! block. The instance is healthy then, and ending it would lose its state. So between steps it lies in the mailbox, and
//! its lease does not expire. If a mailbox stays `Due`, it is *relieved*: a second task is spawned for it, and the one
//! that runs first takes the instance.
//!
//! The [`Epoch`] tells which task serves the mailbox. It advances when a new task claims the mailbox, and when an instance
//! ends. A task checks it whenever it takes the lock, so one that resumes after a pause changes nothing.
//!
//! # Locks
//!
//! A mailbox can be locked under its stripe of the directory, but not the other way round. Its lock is never held while
//! the user's code runs: a step, a hook, a caller's waker or a destructor. A spawn can run such code, as a runtime that
//! shuts down drops the new task at once. So a transition only asks for one, with a [`Nudge`].

pub(crate) mod inbox;
pub(crate) mod letter;
pub(crate) mod life;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use self::inbox::Inbox;
use self::life::{Activity, Life};
use crate::actor::{Actor, StopReason};
use crate::failure::Step;
use crate::places::HeirId;
use crate::stats::Counters;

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
            last_arrival: Instant::now(),
            epoch: Epoch(0),
            is_removed: false,
            life: Life::new(),
        };
        Self { key, hash, counters, state: Mutex::new(state) }
    }
}

/// A mailbox as a call sees it, whatever the type of its actor.
pub(crate) trait AnyMailbox: Send + Sync {
    /// Removes the letter with this address. Returns `false` if it is no longer unread.
    fn withdraw(&self, address: usize) -> bool;

    fn counters(&self) -> &Counters;
}

impl<A: Actor> AnyMailbox for Mailbox<A> {
    fn withdraw(&self, address: usize) -> bool {
        let inbox = &mut self.state.lock().inbox;
        let index = inbox.letters().position(|letter| Arc::as_ptr(letter).addr() == address);
        // The call has a reference to the letter, so this drops no message.
        index.and_then(|index| inbox.remove(index)).is_some()
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }
}

/// Identifies the task that may serve a mailbox.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

/// What the caller of a transition must do once it has unlocked the mailbox.
#[must_use]
pub(crate) enum Nudge {
    None,
    /// Spawn a task, which tries to claim the mailbox in this epoch.
    Spawn(Epoch),
}

/// The order in which idle instances are evicted, from the lowest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EvictionRank {
    has_timer: bool,
    last_arrival: Instant,
}

pub(crate) struct State<A: Actor> {
    pub(crate) inbox: Inbox<A>,
    pub(crate) last_arrival: Instant,
    pub(crate) epoch: Epoch,
    /// The mailbox has left the directory. This changes under the lock of the stripe too.
    pub(crate) is_removed: bool,
    pub(crate) life: Life<A>,
}

impl<A: Actor> State<A> {
    /// Makes all present tasks of the mailbox obsolete.
    pub(crate) fn advance_epoch(&mut self) -> Epoch {
        self.epoch.0 += 1;
        self.epoch
    }

    /// Returns whether a letter that arrives now would come after a stop.
    pub(crate) fn will_stop(&self) -> bool {
        self.life.stop.is_some() || self.life.step == Step::Stop || self.inbox.has_stop_request()
    }

    /// Makes a queued instance due to start.
    pub(crate) fn take_place(&mut self, now: Instant) -> Nudge {
        self.life.activity = Activity::Due { since: now, parked: None };
        Nudge::Spawn(self.epoch)
    }

    /// Makes the instance notice new work. If it has been due for `patience` already, this relieves it.
    pub(crate) fn wake(&mut self, now: Instant, patience: Duration) -> Nudge {
        match self.life.activity {
            Activity::Asleep { .. } => {
                self.life.activity = Activity::Due { since: now, parked: self.life.unpark() };
                // This is tokio's waker, which runs no code of the user. So it needs no clone to leave the lock.
                self.life.waker.as_ref().expect("a sleeping task has left it").wake_by_ref();
                Nudge::None
            }
            Activity::Due { since, .. } if now - since >= patience => self.relieve(now),
            // The task checks for work when it runs, and after each step.
            Activity::Queued | Activity::Due { .. } | Activity::Running => Nudge::None,
        }
    }

    /// Asks for a second task if the mailbox is due, as the first may be stuck behind a blocked worker.
    pub(crate) fn relieve(&mut self, now: Instant) -> Nudge {
        match &mut self.life.activity {
            Activity::Due { since, .. } => {
                *since = now;
                Nudge::Spawn(self.epoch)
            }
            Activity::Queued | Activity::Running | Activity::Asleep { .. } => Nudge::None,
        }
    }

    /// Returns `None` unless the instance is idle.
    pub(crate) fn eviction_rank(&mut self) -> Option<EvictionRank> {
        if self.inbox.has_letter() || self.will_stop() {
            return None;
        }
        let has_timer = self.life.parked()?.cx.plan().timer.is_some();
        Some(EvictionRank { has_timer, last_arrival: self.last_arrival })
    }

    /// Tells an idle instance to stop, and to leave its place to `heir`. Returns `None` if it is no longer idle.
    pub(crate) fn evict(&mut self, heir: HeirId, now: Instant) -> Option<Nudge> {
        self.eviction_rank()?;
        self.life.heir = Some(heir);
        self.life.stop = Some(StopReason::Evicted);
        Some(self.wake(now, Duration::ZERO))
    }
}
