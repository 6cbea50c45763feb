//! How a letter gets into its mailbox.
//!
//! A mailbox accepts a letter only if it is sure of a [place](crate::places), so an accepted letter never fails for lack of
//! one. A new key and an evicted one are not, and must be [admitted](super::admit) first.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::Arc;

use tokio::time::Instant;

use super::Set;
use super::admit::{Admitted, Candidate};
use crate::actor::Actor;
use crate::error::CallError;
use crate::mailbox::letter::{Kind, SharedLetter};
use crate::mailbox::{Mailbox, State};

/// The outcome of one attempt to append a letter.
enum Attempt<A: Actor> {
    Accepted(Arc<Mailbox<A>>),
    Rejected(CallError),
    /// The key has no mailbox, or has been evicted.
    NeedsPlace(SharedLetter<A>),
}

impl<A: Actor> Attempt<A> {
    /// Runs `retry` if this attempt needs a place.
    fn or_retry(self, retry: impl FnOnce(SharedLetter<A>) -> Self) -> Self {
        match self {
            Self::NeedsPlace(letter) => retry(letter),
            decided => decided,
        }
    }
}

impl<A: Actor> Set<A> {
    /// Appends a letter to the key's mailbox, which is created if necessary. Returns that mailbox.
    ///
    /// The caller keeps a reference to the letter, so a rejection drops no message under a lock.
    pub(crate) fn post<Q>(
        self: &Arc<Self>,
        key: &Q,
        letter: SharedLetter<A>,
    ) -> Result<Arc<Mailbox<A>>, CallError>
    where
        A::Key: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned: Into<A::Key>> + ?Sized,
    {
        let attempt = self.append(key, letter).or_retry(|letter| {
            // The conversion may normalise the key, so it is hashed again.
            let key: A::Key = key.to_owned().into();
            let hash = self.directory.hash(&key);
            let new = Arc::new(Mailbox::new(key, hash, self.counters.clone()));
            // Search for idle instances only if no place is free.
            self.admit_and_append(&new, &[], letter)
                .or_retry(|letter| self.admit_and_append(&new, &self.eviction_candidates(), letter))
        });
        match attempt {
            Attempt::Accepted(mailbox) => Ok(mailbox),
            Attempt::Rejected(error) => Err(error),
            Attempt::NeedsPlace(_) => {
                self.counters.rejections.add_one();
                Err(CallError::TooManyActors)
            }
        }
    }

    /// Appends a letter if the key's mailbox exists, and is sure of a place.
    fn append<Q: Hash + Eq + ?Sized>(
        self: &Arc<Self>,
        key: &Q,
        letter: SharedLetter<A>,
    ) -> Attempt<A>
    where
        A::Key: Borrow<Q>,
    {
        let now = Instant::now();
        let hash = self.directory.hash(key);
        let may_start = letter.kind() != Kind::CallIfRunning;

        // 1. Check for a shutdown under the stripe's lock. So a shutdown either finds this letter, or is seen here.
        let stripe = self.directory.stripe(hash);
        if self.is_closed() {
            return Attempt::Rejected(CallError::Closed);
        }
        let Some(mailbox) = stripe.find(hash, key) else {
            if may_start {
                return Attempt::NeedsPlace(letter);
            }
            return Attempt::Rejected(CallError::NotRunning);
        };

        // 2. Lock the mailbox before the stripe is unlocked, so that it cannot be removed in between.
        let mut state = mailbox.state.lock();
        drop(stripe);
        if !may_start && state.will_stop() {
            return Attempt::Rejected(CallError::NotRunning);
        }
        if state.life.heir.is_some() {
            return Attempt::NeedsPlace(letter);
        }

        // 3. Append the letter, and get a task to run. Do so for a full mailbox too, as its task may be stuck.
        let pushed = self.push(&mut state, letter, now);
        let nudge = state.wake(now, self.settings.term);
        drop(state);
        self.nudge(&mailbox, nudge);
        pushed.map_or_else(Attempt::Rejected, |()| Attempt::Accepted(mailbox))
    }

    /// Does what `append` does, but first admits the key. It gets the mailbox `new`, unless it has one by now.
    fn admit_and_append(
        self: &Arc<Self>,
        new: &Arc<Mailbox<A>>,
        candidates: &[Candidate<A>],
        letter: SharedLetter<A>,
    ) -> Attempt<A> {
        // 1. Hold the stripe's lock throughout. So racing senders admit the key once, and its instance cannot end.
        let mut stripe = self.directory.stripe(new.hash);
        if self.is_closed() {
            return Attempt::Rejected(CallError::Closed);
        }
        let found = stripe.find(new.hash, &new.key);
        let mailbox = found.as_ref().unwrap_or(new);

        // 2. Make sure of a place.
        let admission = match &found {
            Some(mailbox) => self.readmit(mailbox, candidates),
            None => self.admit(new, candidates),
        };
        let Some((mut state, admitted)) = admission else { return Attempt::NeedsPlace(letter) };
        if found.is_none() {
            stripe.insert(new.clone());
            self.count_new_mailbox();
        }
        drop(stripe);

        // 3. Append the letter, and get the tasks to run.
        let now = Instant::now();
        let pushed = self.push(&mut state, letter, now);
        let nudge = match admitted {
            Admitted::ToFreePlace => state.take_place(now),
            _ => state.wake(now, self.settings.term),
        };
        drop(state);
        self.nudge(mailbox, nudge);
        if let Admitted::ByEviction { victim, nudge } = admitted {
            self.nudge(victim, nudge);
        }
        pushed.map_or_else(Attempt::Rejected, |()| Attempt::Accepted(mailbox.clone()))
    }

    fn push(
        &self,
        state: &mut State<A>,
        letter: SharedLetter<A>,
        now: Instant,
    ) -> Result<(), CallError> {
        if state.inbox.len() >= self.settings.mailbox_capacity {
            self.counters.rejections.add_one();
            return Err(CallError::MailboxFull);
        }
        state.inbox.push(letter);
        state.last_arrival = now;
        Ok(())
    }

    fn count_new_mailbox(&self) {
        self.mailbox_count.send_if_modified(|count| {
            *count += 1;
            false
        });
    }
}
