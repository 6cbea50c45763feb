//! How an instance ends.
//!
//! Its own task, the supervisor and a shutdown can race to end it. The first to lock the mailbox advances the epoch and
//! replaces the life, so the others no longer find the instance that they mean.

use std::mem;
use std::sync::Arc;

use tokio::time::Instant;
use tracing::Span;

use super::Set;
use crate::actor::Actor;
use crate::error::CallError;
use crate::failure::{Failure, FailureKind, Step};
use crate::mailbox::inbox::{Inbox, StopOutcome};
use crate::mailbox::letter::{Kind, SharedLetter};
use crate::mailbox::life::Life;
use crate::mailbox::{Mailbox, Nudge, State};
use crate::panics::contain;

pub(super) enum End {
    /// It has finished `on_stop`.
    Stopped,
    Failed(FailureKind),
    /// It never started, as the process with this address holds the key.
    Elsewhere(Arc<str>),
}

impl End {
    /// Removes the letters that no successor gets, and returns them with their error.
    fn take_rejected<A: Actor>(
        &self,
        step: Step,
        inbox: &mut Inbox<A>,
    ) -> (Vec<SharedLetter<A>>, CallError) {
        let all = inbox.len();
        let (count, error) = match self {
            Self::Failed(FailureKind::Cancelled) => (all, CallError::Closed),
            // A failed start is not repeated, so each restart has consumed a letter.
            Self::Failed(kind) if step == Step::Start => {
                (all, CallError::StartFailed(kind.clone()))
            }
            Self::Elsewhere(address) => (all, CallError::Elsewhere { address: address.clone() }),
            // Only another kind of letter may start a successor.
            Self::Stopped | Self::Failed(_) => {
                let starts_none = |letter: &&SharedLetter<A>| letter.kind() == Kind::CallIfRunning;
                (inbox.letters().take_while(starts_none).count(), CallError::NotRunning)
            }
        };
        (inbox.take_oldest(count), error)
    }

    fn into_outcome(self, step: Step) -> StopOutcome {
        match self {
            Self::Stopped => Ok(true),
            Self::Elsewhere(_) => Ok(false),
            Self::Failed(kind) => Err(Failure { key: (), step, kind }),
        }
    }
}

impl<A: Actor> Set<A> {
    /// Ends the instance of a mailbox if `is_meant`. Then starts a successor, or removes the mailbox.
    pub(super) fn end_if(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox<A>>,
        is_meant: impl FnOnce(&State<A>) -> bool,
        end: End,
    ) {
        // 1. Take the life out. Its task can change nothing from now on.
        let mut stripe = self.directory.stripe(mailbox.hash);
        let mut state = mailbox.state.lock();
        if state.is_removed || !is_meant(&state) {
            return;
        }
        state.advance_epoch();
        let mut life = mem::replace(&mut state.life, Life::new());

        // 2. Decide who is told what. Record a failure under the locks, so that a shutdown finds it or the instance.
        let (rejected, error) = end.take_rejected(life.step, &mut state.inbox);
        let outcome = end.into_outcome(life.step);
        let stop_requests = state.inbox.settle_stop_requests(&outcome);
        if let Err(failure) = &outcome {
            self.record_failure(mailbox, failure);
        }

        // 3. Keep the mailbox and the place for a successor, or give both up.
        let has_successor = state.inbox.has_letter();
        let mut nudge = Nudge::None;
        let mut heir = None;
        if has_successor {
            nudge = state.take_place(Instant::now());
        } else {
            stripe.remove(mailbox);
            state.is_removed = true;
            heir = self.give_up_place(&life, &outcome);
        }
        drop(state);
        drop(stripe);

        // 4. Cancel the step, and start the successor or the heir.
        if let Some(task) = &life.task {
            task.abort();
        }
        self.nudge(mailbox, nudge);
        if let Some(heir) = &heir {
            self.give_place(heir);
        }

        // 5. Report a failure, and tell those who wait. This runs the user's code, so it comes last.
        if let Err(failure) = &outcome {
            // A failed start is blamed on the letter that has caused it.
            let cause =
                life.current.as_ref().or(rejected.first().filter(|_| life.step == Step::Start));
            contain(|| self.report(mailbox, failure, cause.map(|letter| letter.span())));
            self.reject(life.current.take(), &CallError::Failed(failure.kind.clone()));
        }
        self.reject(rejected, &error);
        contain(|| drop(life));
        contain(|| drop(heir));
        for request in stop_requests {
            contain(|| _ = request.send(outcome.clone()));
        }

        // 6. Let a shutdown finish.
        if !has_successor {
            self.count_removed_mailbox();
        }
    }

    /// Gives up the place of an instance, if it has one. Returns the heir to which the caller must give it.
    fn give_up_place(&self, life: &Life<A>, outcome: &StopOutcome) -> Option<Arc<Mailbox<A>>> {
        if !life.has_place() {
            return None;
        }
        if let Some(own_heir) = life.heir.and_then(|heir| self.places.dequeue(heir)) {
            return Some(own_heir);
        }
        if matches!(outcome, Err(Failure { kind: FailureKind::Cancelled, .. })) {
            // If the runtime is gone, each heir is cancelled as it starts. Passing the place on would recurse through all.
            self.places.free();
            return None;
        }
        self.places.pass_on()
    }

    /// Gives the callers of these letters an error.
    pub(super) fn reject(
        &self,
        letters: impl IntoIterator<Item = SharedLetter<A>>,
        error: &CallError,
    ) {
        for letter in letters {
            contain(move || letter.fail(error.clone(), &self.counters));
        }
    }

    fn record_failure(&self, mailbox: &Arc<Mailbox<A>>, failure: &Failure<()>) {
        self.counters.failures.add_one();
        if self.is_closed() {
            self.shutdown_failures.lock().push((mailbox.clone(), failure.clone()));
        }
    }

    /// Calls the hook or logs, in the span of the message that has caused the failure.
    fn report(&self, mailbox: &Mailbox<A>, failure: &Failure<()>, span: Option<&Span>) {
        let _entered = span.map(Span::enter);
        match &self.settings.on_failure {
            Some(hook) => hook(&failure.clone().with_key(mailbox.key.clone())),
            None => tracing::warn!(
                target: "leasehold_actors",
                actors = &*self.settings.name,
                key = ?mailbox.key,
                step = ?failure.step,
                "{}",
                failure.kind,
            ),
        }
    }

    fn count_removed_mailbox(&self) {
        self.mailbox_count.send_if_modified(|count| {
            *count -= 1;
            *count == 0
        });
    }
}
