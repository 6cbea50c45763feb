//! The part of a mailbox that belongs to one instance, and is replaced when that ends.

use std::task::Waker;

use leasehold::Token;
use tokio::sync::oneshot;
use tokio::task::{self, AbortHandle};

use super::envelope::SharedEnvelope;
use super::retry::Sender;
use crate::actor::{Actor, StopReason};
use crate::context::Context;
use crate::failure::Step;
use crate::slots::Ticket;
use crate::watchdog::Stamp;

pub(crate) struct Activation<A: Actor> {
    pub(crate) status: Status,
    /// The instance, if it has started and is `Idle` or `Scheduled`.
    pub(crate) parked: Option<Box<Instance<A>>>,
    /// Dropping this ends a `Backoff`.
    pub(crate) interrupt: Option<oneshot::Sender<()>>,
    /// What a failure would be blamed on.
    pub(crate) step: Step,
    /// The instance has not begun a message, been idle or been evicted.
    pub(crate) is_fresh: bool,
    pub(crate) turn: Turn,
    /// The message that is being handled.
    pub(crate) current: Option<SharedEnvelope<A>>,
    /// The instance stops before its unread messages, for this reason.
    pub(crate) stop: Option<StopReason>,
    /// The waiter that has evicted this instance, and gets its slot unless it has one by then.
    /// The inbox has no message while this is set.
    pub(crate) evicted_by: Option<Ticket>,
    /// The token of the lease, by which the supervisor tells this instance from its predecessors.
    pub(crate) token: Option<Token>,
    /// The task that has claimed the mailbox.
    pub(crate) task: Option<TaskHandle>,
}

pub(crate) struct TaskHandle {
    pub(crate) abort: AbortHandle,
    pub(crate) waker: Waker,
}

/// What goes first if a message and the timer are both due. They take turns, so that neither starves the other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    Message,
    Timer,
}

/// The [states](super#states) of a mailbox.
#[derive(Clone, Copy)]
pub(crate) enum Status {
    /// The instance has no slot yet, and so no task. It has a ticket once it has evicted another one.
    /// A removed mailbox stays in this state.
    Queued(Option<Ticket>),
    /// A task waits before it starts a successor.
    Backoff,
    /// A task was spawned or woken, and has not run yet.
    Scheduled { since: Stamp },
    /// A task has the instance, or starts it.
    Running,
    /// The instance has no work.
    Idle,
}

/// An actor and its lease.
pub(crate) struct Instance<A: Actor> {
    /// It comes first, so that it is dropped before the lease is released.
    pub(crate) actor: A,
    pub(crate) cx: Context<A>,
}

impl<A: Actor> Activation<A> {
    pub(crate) fn new() -> Self {
        Self {
            status: Status::Queued(None),
            parked: None,
            interrupt: None,
            step: Step::Start,
            is_fresh: true,
            turn: Turn::Message,
            current: None,
            stop: None,
            evicted_by: None,
            token: None,
            task: None,
        }
    }

    pub(crate) fn has_slot(&self) -> bool {
        !matches!(self.status, Status::Queued(_))
    }

    /// Returns who is sending a message after a failure, judging by the current task.
    pub(crate) fn sender(&self) -> Sender {
        let is_own = self.task.as_ref().is_some_and(|own| Some(own.abort.id()) == task::try_id());
        if is_own && self.step == Step::Start { Sender::Restart } else { Sender::Other }
    }

    pub(crate) fn is_in_backoff(&self) -> bool {
        matches!(self.status, Status::Backoff)
    }

    /// Returns whether a new task may claim the mailbox.
    pub(crate) fn is_claimable(&self) -> bool {
        matches!(self.status, Status::Scheduled { .. } | Status::Backoff)
    }

    pub(crate) fn park(&mut self, instance: Box<Instance<A>>, status: Status) {
        self.status = status;
        self.parked = Some(instance);
    }

    /// Makes the mailbox `Running`, and returns the instance if it was parked.
    pub(crate) fn unpark(&mut self) -> Option<Box<Instance<A>>> {
        self.status = Status::Running;
        self.parked.take()
    }
}
