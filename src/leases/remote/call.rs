//! A call of the grantor: one request, and the messages that repeat it until there is an answer.

use core::any::Any;

use crate::clock::TickRate;
use crate::grantor::message::{Client, Message};
use crate::grantor::{Pool, RequestId, Timing};
use crate::id::HolderId;
use crate::sync::std_arc::{Arc, Weak};

/// The [`Timing`] of the connection, in ticks.
#[derive(Clone, Copy)]
pub(super) struct TimingTicks {
    /// How many attempts are made if a caller waits for an answer.
    pub(super) attempts: u32,
    /// For how long an attempt waits for its answer.
    pub(super) attempt: u64,
    /// The time between an attempt that is known to have failed and the next one. Renewals that are due within this
    /// time are sent together.
    pub(super) pause: u64,
    pub(super) promise: u64,
    pub(super) margin: u64,
    /// The table's longest term, which also limits a grace period.
    pub(super) max_term: u64,
}

impl TimingTicks {
    pub(super) fn new(timing: Timing, rate: TickRate, max_term: u64) -> Self {
        let ticks = |time| rate.ticks_floor(time).max(1);
        Self {
            attempts: timing.attempts(),
            attempt: ticks(timing.attempt()),
            pause: ticks(timing.attempt() / 8),
            promise: ticks(timing.promise()),
            margin: rate.ticks_floor(timing.margin()),
            max_term,
        }
    }
}

/// What it takes to make a message: where its answer goes, the present tick, and the settings.
pub(super) struct SendContext<K> {
    pub(super) client: Weak<dyn Client<K>>,
    pub(super) now: u64,
    pub(super) timing: TimingTicks,
}

/// One request, which may take several messages. All of them have the same id, and each has a larger number.
pub(super) struct RemoteCall<K> {
    pub(super) id: RequestId,
    pub(super) key: Arc<K>,
    pub(super) stored_key: Option<Arc<str>>,
    pub(super) sender: Option<HolderId>,
    /// The number of the last message.
    pub(super) number: u64,
    /// How many messages were sent since the last answer.
    pub(super) unanswered: u32,
    /// When the next message is due.
    pub(super) next: u64,
}

impl<K> RemoteCall<K> {
    pub(super) fn new(key: Arc<K>, stored_key: Option<Arc<str>>, sender: Option<HolderId>) -> Self {
        let id = RequestId::mint();
        Self { id, key, stored_key, sender, number: 0, unanswered: 0, next: 0 }
    }

    /// Returns a new call with the id of a message, to which no answer was expected any more.
    pub(super) fn of(message: &Message<K>) -> Self {
        let Message { id, ref key, sender, number, .. } = *message;
        let stored_key = message.stored_key.clone();
        Self { id, key: key.clone(), stored_key, sender, number, unanswered: 0, next: 0 }
    }

    /// Returns a new call for another request about the same grant.
    pub(super) fn with_same_id(&self) -> Self {
        let Self { id, ref key, sender, number, .. } = *self;
        let stored_key = self.stored_key.clone();
        Self { id, key: key.clone(), stored_key, sender, number, unanswered: 0, next: 0 }
    }

    /// Changes the key from the gate of a pool to one of its slots.
    pub(super) fn move_to_slot(&mut self, slot: u16)
    where
        K: 'static,
    {
        if let Some(gate) = &mut self.stored_key {
            *gate = Pool::slot_key(gate, slot).into();
        } else if let Some(gate) = (&mut self.key as &mut dyn Any).downcast_mut::<Arc<String>>() {
            *gate = Pool::slot_key(gate, slot).into();
        }
    }

    /// Returns the next message. If it has no answer after so many ticks, another one is due.
    pub(super) fn next_message(&mut self, ctx: &SendContext<K>, ticks: u64) -> Message<K> {
        self.number += 1;
        self.unanswered += 1;
        self.next = ctx.now.saturating_add(ticks);
        Message {
            client: ctx.client.clone(),
            id: self.id,
            key: self.key.clone(),
            stored_key: self.stored_key.clone(),
            sender: self.sender,
            number: self.number,
            sent: ctx.now,
            needs_answer: true,
        }
    }

    /// Schedules the next message soon, as this one was dropped. Does nothing if there was a later one.
    pub(super) fn retry(&mut self, message: &Message<K>, ctx: &SendContext<K>) {
        if message.number == self.number {
            self.next = self.next.min(ctx.now.saturating_add(ctx.timing.pause));
        }
    }
}
