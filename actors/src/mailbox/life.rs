//! The part of a mailbox that belongs to one instance, and is replaced when that ends.

use std::mem;
use std::task::Waker;

use leasehold::Token;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::letter::SharedLetter;
use crate::actor::{Actor, StopReason};
use crate::capacity::Place;
use crate::context::Context;
use crate::failure::Step;

pub(crate) struct Life<A: Actor> {
    pub(crate) activity: Activity<A>,
    /// What a failure would be blamed on. `Start` lasts until the first letter begins, or none is left.
    pub(crate) step: Step,
    /// The letter that is being handled.
    pub(crate) current: Option<SharedLetter<A>>,
    /// The instance stops before its unread letters, for this reason.
    pub(crate) stop: Option<StopReason>,
    /// It is here and not in the task, so that a task that blocks its thread keeps no place.
    pub(crate) place: Option<Place>,
    /// That of the lease, by which the supervisor tells this instance from its predecessors.
    pub(crate) token: Option<Token>,
    /// Cancels the task that has claimed the mailbox.
    pub(crate) task: Option<AbortHandle>,
    /// Wakes that task. It is stored once, when the instance first falls asleep.
    pub(crate) waker: Option<Waker>,
}

/// The [states](super#states) of a mailbox.
pub(crate) enum Activity<A: Actor> {
    /// A task was spawned or woken, and has not run yet.
    Due {
        since: Instant,
        /// `None` before the start.
        parked: Option<Box<Instance<A>>>,
    },
    /// A task has the instance, or starts it.
    Running,
    /// The instance has no work.
    Asleep { parked: Box<Instance<A>> },
}

/// An actor and its lease.
pub(crate) struct Instance<A: Actor> {
    /// It comes first, so that it is dropped before the lease is released.
    pub(crate) actor: A,
    pub(crate) cx: Context<A>,
}

impl<A: Actor> Life<A> {
    /// Returns the life of an instance that is due to start. The caller spawns its task.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            activity: Activity::Due { since: now, parked: None },
            step: Step::Start,
            current: None,
            stop: None,
            place: None,
            token: None,
            task: None,
            waker: None,
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        matches!(self.activity, Activity::Due { .. })
    }

    pub(crate) fn parked(&mut self) -> Option<&mut Instance<A>> {
        match &mut self.activity {
            Activity::Due { parked, .. } => parked.as_deref_mut(),
            Activity::Asleep { parked } => Some(parked),
            Activity::Running => None,
        }
    }

    /// Makes the mailbox `Running`, and returns the instance if it was parked.
    pub(crate) fn unpark(&mut self) -> Option<Box<Instance<A>>> {
        match mem::replace(&mut self.activity, Activity::Running) {
            Activity::Due { parked, .. } => parked,
            Activity::Asleep { parked } => Some(parked),
            Activity::Running => None,
        }
    }
}
