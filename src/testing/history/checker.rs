//! The check of a history: it sorts the calls by lease, and applies the rules to each lease.

use super::event::Event;
use super::rules::Lease;
use super::summary::Summary;
use super::violation::{First, Violation};

/// Searches a history for contradictory results.
///
/// The [module's documentation](super) has the rules and their proofs. A history of *n* events takes O(*n* log *n*):
/// about a second for a million.
///
/// For an example see [`Recorder`](super::Recorder).
///
/// # Example
///
/// ```
/// use leasehold::testing::history::{Checker, Outcome, Recorder};
/// use leasehold::Token;
/// use leasehold::table::HolderId;
///
/// let recorder = Recorder::new(|| 0);
/// let mut log = recorder.log();
/// let call = log.begin("disk", HolderId::mint());
/// log.end(call, Outcome::Granted { token: Token::new(1).unwrap(), term_ticks: 10 });
/// log.finish();
/// assert_eq!(Checker::new().check(&recorder.take()).unwrap().granted, 1);
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[must_use]
pub struct Checker {
    slack_ticks: u64,
}

impl Checker {
    /// Creates a checker that compares ticks exactly, without [slack](Self::slack).
    pub const fn new() -> Self {
        Self { slack_ticks: 0 }
    }

    /// Sets by how many ticks a call may miss a deadline before this is a violation (default: 0).
    ///
    /// For a table that counts in coarser ticks than the recorder's clock, two of the table's; for counters that are
    /// read unserialised, one or two ticks more. Nothing else needs slack.
    pub const fn slack(self, ticks: u64) -> Self {
        Self { slack_ticks: ticks }
    }

    /// Checks a history, which may be in any order.
    ///
    /// # Errors
    ///
    /// The [`Violation`] whose [`culprit`](Violation::culprit) returned first.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::testing::history::{Checker, Outcome, Recorder};
    /// use leasehold::Token;
    /// use leasehold::table::HolderId;
    ///
    /// let recorder = Recorder::new(|| 0);
    /// let mut log = recorder.log();
    /// let token = Token::new(1).unwrap();
    /// for outcome in [Outcome::Granted { token, term_ticks: 10 }, Outcome::Released { token }] {
    ///     let call = log.begin("disk", HolderId::new(1)?);
    ///     log.end(call, outcome);
    /// }
    /// log.finish();
    /// assert_eq!(Checker::new().check(&recorder.take()).unwrap().released, 1);
    /// # Ok::<(), leasehold::table::InvalidHolder>(())
    /// ```
    pub fn check<R: Ord + Clone>(&self, events: &[Event<R>]) -> Result<Summary, Box<Violation<R>>> {
        let mut first = First { found: None };
        let mut summary = Summary::default();
        for event in events {
            summary.count(&event.outcome);
            self.well_formed(event, &mut first);
        }
        // The rules may take a record for granted, so one that runs backwards ends it here.
        first.into_result()?;

        let mut first = First { found: None };
        for resource in by_lease(events).chunk_by(|a, b| a.resource == b.resource) {
            summary.resources += 1;
            self.judge(resource, &mut first);
        }
        first.into_result().map(|()| summary)
    }

    /// Reports a call whose record runs backwards.
    fn well_formed<R: Clone>(&self, event: &Event<R>, first: &mut First<R>) {
        let backwards = event.after.saturating_add(self.slack_ticks) < event.before;
        if backwards || event.returned <= event.began {
            first.offer(event, || Violation::Malformed { event: event.clone() });
        }
    }

    /// Judges the events of one resource, sorted by token.
    fn judge<R: Clone>(&self, events: &[&Event<R>], first: &mut First<R>) {
        let mut leases = leases(events, first);
        token_order(&leases, first);
        // From the newest on, so that each lease knows all the newer grants.
        let mut newer: Option<&Lease<'_, R>> = None;
        for lease in leases.iter_mut().rev() {
            if let Some(newer) = newer {
                lease.precede(newer);
            }
            newer = Some(lease);
        }
        for lease in &leases {
            lease.judge(u128::from(self.slack_ticks), first);
        }
    }
}

/// Sorts the events by resource, then by token (events without one come first), then by return.
fn by_lease<R: Ord>(events: &[Event<R>]) -> Vec<&Event<R>> {
    let mut sorted: Vec<_> = events.iter().collect();
    sorted.sort_unstable_by(|a, b| {
        let by_resource = a.resource.cmp(&b.resource);
        by_resource.then_with(|| (a.token(), a.returned).cmp(&(b.token(), b.returned)))
    });
    sorted
}

/// Returns the leases on one resource, by token. Checks two rules: a token is granted once, and before it is used.
fn leases<'e, R: Clone>(events: &'e [&'e Event<R>], first: &mut First<R>) -> Vec<Lease<'e, R>> {
    let mut leases = Vec::new();
    for events in events.chunk_by(|a, b| a.token() == b.token()) {
        let mut lease: Option<Lease<'_, R>> = None;
        for event in events {
            let Some(term_ticks) = event.outcome.granted_ticks() else { continue };
            if let Some(Lease { grant, .. }) = lease {
                first.offer(event, || Violation::TokenTwice {
                    first: grant.clone(),
                    second: Event::clone(event),
                });
            } else {
                lease = Some(Lease::new(event, term_ticks, events));
            }
        }
        let grant = lease.as_ref().map(|lease| lease.grant);
        for event in events.iter().filter(|event| event.outcome.says_current()) {
            if grant.is_none_or(|grant| event.precedes(grant)) {
                first.offer(event, || Violation::Ungranted {
                    event: Event::clone(event),
                    grant: grant.cloned(),
                });
            }
        }
        leases.extend(lease);
    }
    leases
}

/// Checks the rule: a grant that precedes another has the smaller token.
fn token_order<R: Clone>(leases: &[Lease<'_, R>], first: &mut First<R>) {
    // Of the grants with smaller tokens, the one that was begun last: if `grant` precedes any of them, then this one.
    let mut last: Option<&Event<R>> = None;
    for Lease { grant, .. } in leases {
        if let Some(last) = last.filter(|last| grant.precedes(last)) {
            first.offer(last, || Violation::TokenOrder {
                earlier: Event::clone(grant),
                later: last.clone(),
            });
        }
        if last.is_none_or(|last| last.began < grant.began) {
            last = Some(grant);
        }
    }
}
