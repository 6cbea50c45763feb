//! What the result of a handler means for its claim, and for the runner's summary.

use core::time::Duration;

use super::backend::Outcome;
use super::claim_cell::{Choices, Ending};
use super::error_text::Examined;
use super::job::Job;
use super::report::Summary;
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
    let Choices { is_permanent, gives_back, retry_delay, on_finish } = claim.take_choices();
    let (is_over, is_revoked) = (claim.check().is_err(), claim.is_revoked());
    let returned = (Ending::With(Outcome::Return), Tally::Returned);
    let fail = |error: String, is_permanent, delay| {
        let tally = Tally::Failed(error.clone());
        let outcome =
            if is_permanent { Outcome::Bury { error } } else { Outcome::Retry { delay, error } };
        (Ending::With(outcome), tally)
    };
    let decision = match handled {
        // The grace has ended, so no other outcome can be recorded.
        _ if is_revoked && is_over => returned,
        Err(panic) => fail(format!("the handler panicked: {panic}"), is_permanent, backoff),
        Ok(_) if gives_back && job.is_stopping() => returned,
        Ok(_) if gives_back => (Ending::Requeue, Tally::Returned),
        Ok(Ok(())) if on_finish.is_empty() => (Ending::With(Outcome::Finish), Tally::Finished),
        Ok(Ok(())) => {
            let publish = || on_finish.into_iter().for_each(|publish| publish());
            return (Ending::Publishing(Box::new(publish)), Tally::Finished);
        }
        Ok(Err((error, is_marked))) if is_permanent || is_marked => fail(error, true, backoff),
        Ok(Err(_)) if is_revoked => returned,
        Ok(Err((error, _))) => fail(error, false, retry_delay.unwrap_or(backoff)),
    };
    panics::catch(|| drop(on_finish));
    decision
}
