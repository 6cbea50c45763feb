//! How a letter gets into its mailbox.
//!
//! A mailbox accepts a letter only if it has a [`Ticket`], so an accepted letter never fails for lack of a place. Most
//! have one. A new key and an evicted one do not: their sender unlocks, finds a ticket, and tries once more with that.

use std::borrow::Borrow;
use std::hash::Hash;
use std::sync::Arc;

use tokio::time::Instant;

use super::Set;
use crate::actor::Actor;
use crate::capacity::Ticket;
use crate::error::CallError;
use crate::mailbox::letter::{Kind, SharedLetter};
use crate::mailbox::{Mailbox, Nudge};

/// An eviction takes the least recently used of this many idle instances.
const EVICTION_CANDIDATES: usize = 8;

/// The outcome of one attempt to append a letter.
enum Attempt<A: Actor> {
    Accepted(Arc<Mailbox<A>>),
    Rejected(CallError),
    /// The key has no mailbox, or one without a ticket.
    NeedsTicket(SharedLetter<A>),
}

/// What a sender brings to its second attempt. If another sender was faster, it stays unused.
struct Admission<'a, A: Actor> {
    ticket: Ticket,
    new_mailbox: &'a Arc<Mailbox<A>>,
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
        let attempt = self.append(key, letter, None).or_retry(|letter| {
            let owned: A::Key = key.to_owned().into();
            if owned.borrow() == key {
                return self.admit(owned, letter);
            }
            // The conversion has normalised the key, which may have a mailbox in that form.
            self.append::<A::Key>(&owned, letter, None).or_retry(|letter| self.admit(owned, letter))
        });
        match attempt {
            Attempt::Accepted(mailbox) => Ok(mailbox),
            Attempt::Rejected(error) => Err(error),
            Attempt::NeedsTicket(_) => {
                self.counters.rejections.add_one();
                Err(CallError::TooManyActors)
            }
        }
    }

    /// Finds a ticket, and makes the second attempt.
    fn admit(self: &Arc<Self>, key: A::Key, letter: SharedLetter<A>) -> Attempt<A> {
        let hash = self.directory.hash(&key);
        let Some(ticket) = self.find_ticket() else {
            // Another sender may have admitted the key during the search.
            return self.append::<A::Key>(&key, letter, None);
        };
        let new_mailbox = Arc::new(Mailbox::new(key, hash, Instant::now(), self.counters.clone()));
        let admission = Admission { ticket, new_mailbox: &new_mailbox };
        self.append::<A::Key>(&new_mailbox.key, letter, Some(admission))
    }

    fn append<Q: Hash + Eq + ?Sized>(
        self: &Arc<Self>,
        key: &Q,
        letter: SharedLetter<A>,
        admission: Option<Admission<'_, A>>,
    ) -> Attempt<A>
    where
        A::Key: Borrow<Q>,
    {
        let now = Instant::now();
        let hash = self.directory.hash(key);

        // 1. Check for a shutdown under the stripe's lock. So a shutdown either finds this letter, or is seen here.
        let mut stripe = self.directory.stripe(hash);
        if self.is_closed() {
            return Attempt::Rejected(CallError::Closed);
        }

        // 2. Find the mailbox, or insert it.
        let found = stripe.find(hash, key);
        let is_new = found.is_none();
        let mailbox = match (found, &admission) {
            (Some(mailbox), _) => mailbox,
            (None, _) if letter.kind() == Kind::CallIfRunning => {
                return Attempt::Rejected(CallError::NotRunning);
            }
            (None, None) => return Attempt::NeedsTicket(letter),
            (None, Some(Admission { new_mailbox, .. })) => {
                stripe.insert(Arc::clone(new_mailbox));
                self.count_new_mailbox();
                Arc::clone(new_mailbox)
            }
        };

        // 3. Lock it before the stripe is unlocked, so that it cannot be removed in between.
        let mut state = mailbox.state.lock();
        drop(stripe);
        if state.will_stop() && letter.kind() == Kind::CallIfRunning {
            return Attempt::Rejected(CallError::NotRunning);
        }
        if state.ticket.is_none() {
            let Some(admission) = admission else { return Attempt::NeedsTicket(letter) };
            state.ticket = Some(admission.ticket);
        }

        // 4. Append the letter.
        let has_room = state.inbox.len() < self.settings.mailbox_capacity;
        if has_room {
            state.inbox.push(letter);
            state.last_arrival = now;
        }

        // 5. Get a task to run. Do so for a full mailbox too, as its task may be stuck.
        let nudge = if is_new {
            state.life.place = self.capacity.try_place();
            Nudge::Spawn(state.epoch)
        } else {
            state.wake(now, self.settings.term)
        };
        drop(state);
        self.nudge(&mailbox, nudge);

        if !has_room {
            self.counters.rejections.add_one();
            return Attempt::Rejected(CallError::MailboxFull);
        }
        Attempt::Accepted(mailbox)
    }

    fn count_new_mailbox(&self) {
        self.mailbox_count.send_if_modified(|count| {
            *count += 1;
            false
        });
    }

    /// Returns a free ticket, or that of an idle instance.
    fn find_ticket(self: &Arc<Self>) -> Option<Ticket> {
        let free = || self.capacity.try_ticket();
        // Try a free one twice, as the idle instances may stop by themselves during the search.
        free().or_else(|| self.evict()).or_else(free)
    }

    /// Stops an idle instance, and returns its ticket.
    fn evict(self: &Arc<Self>) -> Option<Ticket> {
        let rank_of = |mailbox: &Mailbox<A>| mailbox.state.lock().eviction_rank();
        let mut candidates = self.directory.sample(EVICTION_CANDIDATES, rank_of);
        candidates.sort_unstable_by_key(|(rank, _)| *rank);

        // A candidate may have got work since it was sampled.
        candidates.iter().find_map(|(_, victim)| {
            let (ticket, nudge) = victim.state.lock().evict(Instant::now())?;
            self.counters.evictions.add_one();
            self.nudge(victim, nudge);
            Some(ticket)
        })
    }
}

impl<A: Actor> Attempt<A> {
    /// Runs `retry` if this attempt needs a ticket.
    fn or_retry(self, retry: impl FnOnce(SharedLetter<A>) -> Self) -> Self {
        match self {
            Self::NeedsTicket(letter) => retry(letter),
            decided => decided,
        }
    }
}
