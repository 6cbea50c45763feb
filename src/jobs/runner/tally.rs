//! What the result of a handler means for its claim, and for the runner's summary.

use core::time::Duration;

use super::backend::Outcome;
use super::claim_cell::{Choices, Ending};
use super::error_text::Examined;
use super::job::Job;
use super::report::Summary;
use super::retry::Retry;
use crate::sync::panics;

/// How the summary counts an attempt.
pub(super) enum Tally {
    Finished,
    Returned,
    Failed(String),
    /// The queue could not be reached before the claim lapsed.
    Unconfirmed(String),
}

impl Tally {
    /// Counts the attempt at a job that was taken out of its slot, and was unconfirmed since.
    #[inline]
    pub(super) fn add_to(&self, summary: &mut Summary) {
        summary.unconfirmed -= 1;
        *match self {
            Self::Finished => &mut summary.finished,
            Self::Returned => &mut summary.returned,
            Self::Failed(_) => &mut summary.failed,
            Self::Unconfirmed(_) => &mut summary.unconfirmed,
        } += 1;
    }
}

/// What a handler returned, or the message of its panic.
type Handled = Result<Result<(), Examined>, String>;

/// Returns how to end the claim of a handler that has returned or panicked, and how that counts if it succeeds.
pub(super) fn decide<T, K>(
    job: &Job<T, K>,
    handled: Handled,
    backoff: Duration,
) -> (Ending, Tally) {
    let claim = job.claim();
    let Choices { gives_back, repeat_delay, on_finish } = claim.take_choices();
    let (is_over, is_revoked) = (claim.check().is_err(), claim.is_revoked());
    let returned = (Ending::With(Outcome::Return), Tally::Returned);
    let fail = |error: String, retry| {
        let tally = Tally::Failed(error.clone());
        let ending = match retry {
            // A server that answers `Retry-After: 0` would use up all attempts within milliseconds.
            Retry::AfterBackoff | Retry::After(Duration::ZERO) => {
                Ending::With(Outcome::Retry { delay: backoff, error })
            }
            Retry::After(delay) => Ending::Postponing(delay, error),
            Retry::Never => Ending::With(Outcome::Bury { error }),
        };
        (ending, tally)
    };
    let decision = match handled {
        // The grace has ended, so no other outcome can be recorded.
        _ if is_revoked && is_over => returned,
        Err(panic) => fail(format!("the handler panicked: {panic}"), Retry::AfterBackoff),
        Ok(_) if gives_back && job.is_stopping() => returned,
        Ok(_) if gives_back => (Ending::Requeue, Tally::Returned),
        Ok(Ok(())) if on_finish.is_empty() && repeat_delay.is_none() => {
            (Ending::With(Outcome::Finish), Tally::Finished)
        }
        Ok(Ok(())) => {
            let publish = Box::new(|| on_finish.into_iter().for_each(|publish| publish()));
            let ending = match repeat_delay {
                Some(delay) => Ending::Repeating(delay, publish),
                None => Ending::Publishing(publish),
            };
            return (ending, Tally::Finished);
        }
        Ok(Err(examined)) => match *examined {
            (_, Retry::AfterBackoff | Retry::After(_)) if is_revoked => returned,
            (error, retry) => fail(error, retry),
        },
    };
    panics::catch(|| drop(on_finish));
    decision
}
