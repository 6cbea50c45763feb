//! The part of a mailbox that belongs to one instance, and is replaced when that ends.

use std::mem;
use std::task::Waker;

use leasehold::Token;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::letter::SharedLetter;
use crate::actor::{Actor, StopReason};
use crate::context::Context;
use crate::failure::Step;
use crate::places::HeirId;

pub(crate) struct Life<A: Actor> {
    pub(crate) activity: Activity<A>,
    /// What a failure would be blamed on. `Start` lasts until the first letter begins, or none is left.
    pub(crate) step: Step,
    /// The letter that is being handled.
    pub(crate) current: Option<SharedLetter<A>>,
    /// The instance stops before its unread letters, for this reason.
    pub(crate) stop: Option<StopReason>,
    /// The key that has evicted this instance, and gets its place unless it has one by then.
    /// The inbox has no letter while this is set.
    pub(crate) heir: Option<HeirId>,
    /// The token of the lease, by which the supervisor tells this instance from its predecessors.
    pub(crate) token: Option<Token>,
    /// Cancels the task that has claimed the mailbox.
    pub(crate) task: Option<AbortHandle>,
    /// Wakes that task. It is stored once, when the instance first falls asleep.
    pub(crate) waker: Option<Waker>,
}

/// The [states](super#states) of a mailbox.
pub(crate) enum Activity<A: Actor> {
    /// The instance has no place yet, and so no task. A removed mailbox stays in this state.
    Queued,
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
    pub(crate) fn new() -> Self {
        Self {
            activity: Activity::Queued,
            step: Step::Start,
            current: None,
            stop: None,
            heir: None,
            token: None,
            task: None,
            waker: None,
        }
    }

    pub(crate) fn has_place(&self) -> bool {
        !matches!(self.activity, Activity::Queued)
    }

    pub(crate) fn is_due(&self) -> bool {
        matches!(self.activity, Activity::Due { .. })
    }

    pub(crate) fn parked(&mut self) -> Option<&mut Instance<A>> {
        match &mut self.activity {
            Activity::Due { parked, .. } => parked.as_deref_mut(),
            Activity::Asleep { parked } => Some(parked),
            Activity::Queued | Activity::Running => None,
        }
    }

    /// Makes the mailbox `Running`, and returns the instance if it was parked.
    pub(crate) fn unpark(&mut self) -> Option<Box<Instance<A>>> {
        match mem::replace(&mut self.activity, Activity::Running) {
            Activity::Due { parked, .. } => parked,
            Activity::Asleep { parked } => Some(parked),
            Activity::Queued | Activity::Running => None,
        }
    }
}
