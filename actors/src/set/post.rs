//! How a message gets into its mailbox.
//!
//! A mailbox accepts a message only if it is sure of a [slot](crate::slots), so an accepted message never fails for lack of
//! one. A new key and an evicted one are not, and must be [admitted](super::admit) first.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::MutexGuard;

use super::Set;
use super::admit::{Admission, Candidate};
use crate::actor::Actor;
use crate::error::CallError;
use crate::mailbox::activation::Status;
use crate::mailbox::envelope::{Kind, SharedEnvelope};
use crate::mailbox::retry::Sender;
use crate::mailbox::{Action, Mailbox, State};

/// The outcome of one attempt to append a message.
enum Attempt<A: Actor> {
    Accepted(Arc<Mailbox<A>>),
    Rejected(CallError),
    /// The key has no mailbox, or has been evicted.
    NeedsSlot(SharedEnvelope<A>),
}

impl<A: Actor> Set<A> {
    /// Appends a message to the key's mailbox, which is created if necessary. Returns that mailbox.
    ///
    /// The caller keeps a reference to the envelope, so a rejection drops no message under a lock.
    pub(crate) fn post<Q>(
        self: &Arc<Self>,
        key: &Q,
        kind: Kind,
        envelope: SharedEnvelope<A>,
    ) -> Result<Arc<Mailbox<A>>, CallError>
    where
        A::Key: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned: Into<A::Key>> + ?Sized,
    {
        match self.append(key, kind, envelope) {
            Attempt::Accepted(mailbox) => Ok(mailbox),
            Attempt::Rejected(error) => Err(error),
            Attempt::NeedsSlot(envelope) => self.post_to_new(key.to_owned().into(), envelope),
        }
    }

    /// Does what `post` does for a key that was not found. Its conversion may have normalised it, so it is looked up again.
    fn post_to_new(
        self: &Arc<Self>,
        key: A::Key,
        envelope: SharedEnvelope<A>,
    ) -> Result<Arc<Mailbox<A>>, CallError> {
        let hash = self.directory.hash(&key);
        let new = Arc::new(Mailbox::new(key, hash, self.counters.clone()));
        // Search for idle instances only if no slot is free.
        let attempt = match self.admit_and_append(&new, &[], envelope) {
            Attempt::NeedsSlot(envelope) => {
                self.admit_and_append(&new, &self.eviction_candidates(), envelope)
            }
            decided => decided,
        };
        match attempt {
            Attempt::Accepted(mailbox) => Ok(mailbox),
            Attempt::Rejected(error) => Err(error),
            Attempt::NeedsSlot(_) => Err(self.count_rejection(CallError::TooManyActors)),
        }
    }

    /// Appends a message if the key's mailbox exists, and is sure of a slot.
    fn append<Q: Hash + Eq + ?Sized>(
        self: &Arc<Self>,
        key: &Q,
        kind: Kind,
        envelope: SharedEnvelope<A>,
    ) -> Attempt<A>
    where
        A::Key: Borrow<Q>,
    {
        // 1. Check for a shutdown under the stripe's lock. So a shutdown either finds this message, or is seen here.
        let hash = self.directory.hash(key);
        let stripe = self.directory.stripe(hash);
        if self.is_closed() {
            return Attempt::Rejected(CallError::Closed);
        }
        let Some(mailbox) = stripe.find(hash, key) else { return Attempt::NeedsSlot(envelope) };

        // 2. Lock the mailbox before the stripe is unlocked, so that it cannot be removed in between.
        let mut state = mailbox.state.lock();
        drop(stripe);
        if let Err(error) = self.check(kind, Some(&state)) {
            return Attempt::Rejected(error);
        }
        if state.activation.evicted_by.is_some() {
            return Attempt::NeedsSlot(envelope);
        }

        // 3. Append the message, and get a task to run. Do so for a full mailbox too, as its task may be stuck.
        let pushed = self.push(&mut state, kind, envelope);
        let action = self.notify(&mut state, kind);
        drop(state);
        self.perform(&mailbox, action);
        pushed.map_or_else(Attempt::Rejected, |()| Attempt::Accepted(mailbox))
    }

    /// Does what `append` does, but first admits the key. It gets the mailbox `new`, unless it has one by now.
    fn admit_and_append(
        self: &Arc<Self>,
        new: &Arc<Mailbox<A>>,
        candidates: &[Candidate<A>],
        envelope: SharedEnvelope<A>,
    ) -> Attempt<A> {
        // 1. Hold the stripe's lock throughout. So racing senders admit the key once, and its instance cannot end.
        let kind = envelope.kind();
        let mut stripe = self.directory.stripe(new.hash);
        if self.is_closed() {
            return Attempt::Rejected(CallError::Closed);
        }
        let found = stripe.find(new.hash, &new.key);
        let mailbox = found.as_ref().unwrap_or(new);
        let mut state = mailbox.state.lock();
        if let Err(error) = self.check(kind, found.is_some().then_some(&state)) {
            return Attempt::Rejected(error);
        }

        // 2. Make sure of a slot. An eviction locks its victim, and no thread locks two mailboxes at once.
        let admission = if found.is_none() {
            MutexGuard::unlocked(&mut state, || self.admit(new, candidates))
        } else if let Some(waiter) = state.activation.evicted_by {
            // The instance still stops. To keep the slot for its successor, find the waiter another victim.
            MutexGuard::unlocked(&mut state, || self.evict_for(waiter, candidates))
        } else {
            Admission::Settled
        };
        match (&admission, &mut state.activation.status) {
            (Admission::NoVictim, _) => return Attempt::NeedsSlot(envelope),
            (Admission::Evicted { waiter, .. }, Status::Queued(ticket)) => *ticket = Some(*waiter),
            _ => {}
        }
        state.activation.evicted_by = None;
        if found.is_none() {
            stripe.insert(new.clone());
            self.count_new_mailbox();
        }
        drop(stripe);

        // 3. Append the message, and get the tasks to run.
        let pushed = self.push(&mut state, kind, envelope);
        let action = match admission {
            Admission::FreeSlot => state.schedule_start(&self.watchdog),
            _ => self.notify(&mut state, kind),
        };
        drop(state);
        self.perform(mailbox, action);
        if let Admission::Evicted { victim, action, .. } = admission {
            self.perform(victim, action);
        }
        pushed.map_or_else(Attempt::Rejected, |()| Attempt::Accepted(mailbox.clone()))
    }

    /// Checks that a key accepts this kind of message. `state` is that of its mailbox, if it has one.
    #[inline]
    fn check(&self, kind: Kind, state: Option<&State<A>>) -> Result<(), CallError> {
        let staying = || state.filter(|state| !state.will_stop());
        match kind {
            // If another process turned out to have the key, no caller would be there to forward the message.
            Kind::Send if self.settings.is_distributed() => {
                let is_local = staying().is_some_and(|state| state.activation.token.is_some());
                if is_local { Ok(()) } else { Err(CallError::NotLocal) }
            }
            Kind::Send => Ok(()),
            Kind::CallIfRunning if staying().is_none_or(|it| it.activation.is_in_backoff()) => {
                Err(CallError::NotRunning)
            }
            Kind::Call | Kind::CallIfRunning => match state.map(|state| &state.activation.status) {
                Some(Status::Queued(Some(callee))) if self.may_wait_for_caller(*callee) => {
                    Err(self.count_rejection(CallError::TooManyActors))
                }
                _ => Ok(()),
            },
        }
    }

    #[inline(always)]
    fn push(
        &self,
        state: &mut State<A>,
        kind: Kind,
        envelope: SharedEnvelope<A>,
    ) -> Result<(), CallError> {
        if state.inbox.len() >= self.settings.mailbox_capacity {
            return Err(self.count_rejection(CallError::MailboxFull));
        }
        // No caller has to wait for a backoff, whoever it is. Neither does what `start` sends before any failure, as that
        // is a finite backlog.
        let mut sender = Sender::Other;
        if kind == Kind::Send
            && let Some(streaks) = &mut state.streaks
        {
            sender = state.activation.sender();
            streaks.record_send(sender);
        }
        state.inbox.push(envelope, sender);
        Ok(())
    }

    /// Wakes the instance for a new message. Only a call repeats a failed start before the end of its backoff.
    #[inline]
    fn notify(&self, state: &mut State<A>, kind: Kind) -> Action {
        let is_start_failing = || state.streaks.as_ref().is_some_and(|it| it.is_start_failing());
        if kind == Kind::Send && state.activation.is_in_backoff() && is_start_failing() {
            return Action::None;
        }
        state.wake(&self.watchdog)
    }

    fn count_rejection(&self, error: CallError) -> CallError {
        self.counters.rejections.add(1);
        error
    }

    fn count_new_mailbox(&self) {
        self.mailbox_count.send_if_modified(|count| {
            *count += 1;
            false
        });
    }
}
