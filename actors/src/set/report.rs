//! How failures and losses reach `on_failure` or the log. This runs the user's code, so the caller holds no lock.

use std::fmt::Display;
use std::sync::atomic::Ordering::Relaxed;

use tracing::subscriber::NoSubscriber;

use super::Set;
use super::handover::{Rejected, drop_reason};
use crate::actor::Actor;
use crate::error::ShutdownError;
use crate::failure::{Failure, FailureKind, Step};
use crate::mailbox::Mailbox;
use crate::panics::contain;

impl<A: Actor> Set<A> {
    /// Reports the one-way messages among `rejected`, and gives the callers of the others their error.
    pub(super) fn reject(&self, mailbox: &Mailbox<A>, step: Step, rejected: Rejected<A>) {
        let count = rejected.one_way_count();
        let Rejected { envelopes, error } = rejected;
        if count > 0 {
            let kind = FailureKind::MessagesDropped { count, reason: drop_reason(&error) };
            self.report(mailbox, step, kind);
        }
        for envelope in envelopes {
            envelope.fail(error.clone());
            contain(|| drop(envelope));
        }
    }

    /// Calls the hook, or else logs.
    pub(super) fn report(&self, mailbox: &Mailbox<A>, step: Step, kind: FailureKind) {
        let (name, key) = (&*self.settings.name, &mailbox.key);
        contain(|| {
            if let Some(hook) = &self.settings.on_failure {
                return hook(&Failure { key: key.clone(), step, kind });
            }
            // Relaxed: a thread that cancels instances for a dropped runtime has set the flag itself.
            if !self.is_abandoned.load(Relaxed) {
                tracing::warn!(target: "leasehold_actors", actors = name, ?key, ?step, "{kind}");
                let failure = Failure { key, step, kind };
                if !is_routine(&failure) {
                    print_without_subscriber(name, failure);
                }
            }
        });
    }

    /// Logs all that an [abandoned](Self::abandon) set has lost in one line.
    pub(super) fn log_abandonment(&self, mut lost: ShutdownError<A::Key>) {
        // The line names only the first failure.
        lost.failures.sort_by_key(is_routine);
        let name = &*self.settings.name;
        let line = format_args!("the runtime was dropped: {lost}");
        tracing::warn!(target: "leasehold_actors", actors = name, "{line}");
        if lost.lost_messages + lost.lost_timers > 0 || !lost.failures.iter().all(is_routine) {
            print_without_subscriber(name, line);
        }
    }
}

/// Returns whether an idle instance was cancelled, as at the end of each program without a shutdown.
fn is_routine<K>(failure: &Failure<K>) -> bool {
    matches!(failure.kind, FailureKind::Cancelled) && failure.step == Step::Waiting
}

fn print_without_subscriber(name: &str, line: impl Display) {
    if tracing::dispatcher::get_default(|it| it.is::<NoSubscriber>()) {
        leasehold::__log::print(format!("{name}: {line}"));
    }
}
