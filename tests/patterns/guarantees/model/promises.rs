//! What the guide promises for one lease, given what has happened to it. This file calls nothing of the library.

use std::time::Duration;

use crate::support::{RECLAIMED, TERM, TICK};

const NEVER: Duration = Duration::MAX;
/// The time from the end of a lease until its key is free.
const MARGIN: Duration = Duration::from_secs(TERM.as_secs() / 8);

/// How a lease is kept during a long call or a wait.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Keeping {
    /// It survives a pause, and is probed while it is wanted.
    DistantDeadline,
    ProbedTimer,
    /// As on a manual clock, without probes.
    Timer,
}

/// The documented differences between kinds of lease and ways of keeping them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traits {
    pub(super) keeping: Keeping,
    /// A wait does not end the limit of a `renew_for`.
    pub(super) is_job: bool,
    /// How much later than a plain lease a revoked one may free its key.
    pub(super) late_release: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Activity {
    Working {
        renewed_at: Duration,
    },
    Waiting,
    Woken {
        at: Duration,
    },
    /// The wait has returned an error, so the lease has ended or is revoked.
    Failed {
        at: Duration,
    },
}

#[derive(Debug)]
pub(super) struct Promises {
    pub(super) traits: Traits,
    pub(super) activity: Activity,
    /// The end of the limit of a `renew_for` that still counts.
    pub(super) limit: Option<Duration>,
    pub(super) grace_end: Option<Duration>,
    pub(super) blocked_since: Option<Duration>,
    pub(super) queued_since: Option<Duration>,
    /// When the first request timed out that had arrived during the present block.
    pub(super) timed_out_at: Option<Duration>,
}

impl Promises {
    pub(super) fn new(traits: Traits) -> Self {
        Self {
            traits,
            activity: Activity::Working { renewed_at: Duration::ZERO },
            limit: None,
            grace_end: None,
            blocked_since: None,
            queued_since: None,
            timed_out_at: None,
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.activity, Activity::Waiting | Activity::Woken { .. })
    }

    /// Returns the first time at which the lease may be lost.
    pub(super) fn valid_until(&self) -> Duration {
        let by_activity = match self.activity {
            Activity::Working { renewed_at } => renewed_at + TERM,
            Activity::Waiting => NEVER,
            Activity::Woken { at } => at + TERM,
            Activity::Failed { at } => at,
        };
        self.grace_end.unwrap_or(by_activity.max(self.limit.unwrap_or_default()))
    }

    /// Returns the time by which the lease has ended, and its watchers are woken.
    pub(super) fn ended_by(&self) -> Duration {
        self.grace_end.unwrap_or(self.free_by() - MARGIN)
    }

    /// Returns the time by which a request gets the key.
    pub(super) fn free_by(&self) -> Duration {
        if let Some(end) = self.grace_end {
            return end + self.traits.late_release + MARGIN + TICK;
        }
        let by_activity = match self.activity {
            Activity::Working { renewed_at } => renewed_at + RECLAIMED + TICK,
            Activity::Waiting => self.found_blocked_by(),
            Activity::Woken { at } => self.found_blocked_by().min(at + TERM * 8 / 5),
            Activity::Failed { at } => at + MARGIN + TICK,
        };
        let by_limit = self.limit.map(|limit| limit.saturating_add(RECLAIMED + TICK));
        by_activity.max(by_limit.unwrap_or_default())
    }

    /// Returns the time by which probes have freed the key of a task that waits on a blocked executor.
    fn found_blocked_by(&self) -> Duration {
        let is_probed = self.traits.keeping != Keeping::Timer;
        let Some(block) = self.blocked_since.filter(|_| is_probed) else { return NEVER };
        let wanted = [self.queued_since, self.timed_out_at].into_iter().flatten().min();
        wanted.map_or(NEVER, |wanted| wanted.max(block) + TERM * 3)
    }
}
