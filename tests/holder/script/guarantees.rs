//! The guarantees of `docs/guide.md`, as bounds on what each call may return.
//!
//! These checks make no call of their own: a lookup would take a lease off the path that they are to test.

use std::time::Duration;

use leasehold::permits::Mode;
use leasehold::{Cause, Lost};

use super::{HOLDERS, Kind};

/// A holder: its index in [`HOLDERS`], and how many holders were made before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Who {
    pub(crate) name: usize,
    pub(crate) serial: usize,
}

/// What is known about a lease. Times are those of the clock, which can step back.
#[derive(Debug)]
pub(crate) struct Grant {
    pub(crate) key: u64,
    pub(crate) mode: Mode,
    token: u64,
    who: Who,
    /// It must not expire before this. `None` once the clock has been there.
    safe_until: Option<Duration>,
    /// It must have expired after this.
    over_after: Duration,
    /// How far the clock has stepped back since the grant. The lease may last that much longer.
    stepped_back: Duration,
    /// It is renewed in the background until this.
    kept_until: Duration,
    /// The causes other than expiry for which it may have ended.
    threats: Vec<Cause>,
    /// It was replaced or released, or reported as lost.
    is_over: bool,
    is_released: bool,
}

impl Grant {
    fn term(&self) -> Duration {
        HOLDERS[self.who.name].1
    }

    fn latest_end(&self) -> Duration {
        self.over_after.saturating_add(self.stepped_back)
    }

    fn excludes(&self, key: u64, mode: Mode) -> bool {
        self.key == key
            && match (self.mode, mode) {
                (Mode::Shared, Mode::Shared) => false,
                (Mode::Shared, Mode::Exclusive) | (Mode::Exclusive, Mode::Shared) => true,
                (own, other) => own == other,
            }
    }

    fn may_have_ended(&self) -> bool {
        self.is_over || self.safe_until.is_none() || !self.threats.is_empty()
    }
}

#[derive(Default)]
pub(crate) struct Guarantees {
    /// By the number of the lease.
    grants: Vec<Grant>,
    pub(crate) now: Duration,
    /// The latest time that the clock has shown.
    pub(crate) peak: Duration,
    /// When the last grace period ends.
    last_grace: Duration,
}

impl Guarantees {
    pub(crate) fn set_time(&mut self, now: Duration) {
        let step_back = self.now.saturating_sub(now);
        (self.now, self.peak) = (now, self.peak.max(now));
        for grant in &mut self.grants {
            grant.stepped_back += step_back;
            grant.safe_until = grant.safe_until.filter(|until| now < *until);
        }
    }

    /// Records a sweep, which makes the background renewals that are due.
    pub(crate) fn swept(&mut self) {
        for grant in self.grants.iter_mut().filter(|grant| self.now < grant.kept_until) {
            let renewed = self.now + grant.term() / 2;
            grant.safe_until = grant.safe_until.map(|until| until.max(renewed));
        }
    }

    /// Checks exclusion and the order of tokens. Returns the number of the new lease.
    pub(crate) fn granted(&mut self, who: Who, key: u64, mode: Mode, token: u64) -> usize {
        for earlier in self.grants.iter_mut().filter(|grant| grant.excludes(key, mode)) {
            assert!(earlier.may_have_ended(), "granted twice: {earlier:?}");
            assert!(token > earlier.token, "the token {token} does not rise: {earlier:?}");
            earlier.is_over = true;
        }
        self.grants.push(Grant {
            key,
            mode,
            token,
            who,
            safe_until: None,
            over_after: Duration::ZERO,
            stepped_back: Duration::ZERO,
            kept_until: Duration::ZERO,
            threats: Vec::new(),
            is_over: false,
            is_released: false,
        });
        self.renewed(self.grants.len() - 1);
        self.grants.len() - 1
    }

    /// Records a call that can end the leases that `applies` selects.
    pub(crate) fn threaten(&mut self, cause: Cause, applies: impl Fn(&Grant, Who) -> bool) {
        for grant in self.grants.iter_mut().filter(|grant| applies(grant, grant.who)) {
            grant.threats.push(cause);
        }
    }

    /// Records a revocation. It also reaches leases that were handed to requests which have not been polled since.
    pub(crate) fn revoking(&mut self, grace: Duration, applies: impl Fn(u64, Mode) -> bool) {
        self.last_grace = self.last_grace.max(self.peak + grace);
        for grant in self.grants.iter_mut().filter(|grant| applies(grant.key, grant.mode)) {
            grant.threats.push(Cause::Revoked);
            grant.over_after = grant.over_after.max(self.peak + grace);
        }
    }

    /// Records that a lease may have been revoked before its request returned it.
    pub(crate) fn inherit_revocation(&mut self, lease: usize) {
        let grant = &mut self.grants[lease];
        grant.threats.push(Cause::Revoked);
        grant.over_after = grant.over_after.max(self.last_grace);
    }

    /// Records a call that may renew a lease, now and for `limit`. Call it first, as a key can panic halfway.
    pub(crate) fn renewing(&mut self, lease: usize, limit: Duration) {
        let grant = &mut self.grants[lease];
        let latest = self.peak.saturating_add(limit).saturating_add(grant.term() * 9 / 8);
        grant.over_after = grant.over_after.max(latest);
        grant.kept_until = Duration::ZERO;
    }

    pub(crate) fn renewed(&mut self, lease: usize) {
        let grant = &mut self.grants[lease];
        grant.safe_until = Some(self.now + grant.term());
        grant.over_after = self.peak + grant.term() * 9 / 8;
    }

    /// Records that background renewals have started.
    pub(crate) fn kept(&mut self, lease: usize, limit: Duration) {
        self.renewing(lease, limit);
        self.grants[lease].kept_until = self.now.saturating_add(limit);
    }

    /// Records the end of a `renew_until`, which leaves one more term. `is_sure`: no key panics in it.
    pub(crate) fn stopping(&mut self, lease: usize, is_sure: bool) {
        let grant = &mut self.grants[lease];
        grant.kept_until = Duration::ZERO;
        if is_sure {
            grant.over_after = self.last_grace.max(self.peak + grant.term() * 9 / 8);
        }
    }

    pub(crate) fn releasing(&mut self, lease: usize) {
        let grant = &mut self.grants[lease];
        grant.threats.push(Cause::Released);
        (grant.is_over, grant.is_released) = (true, true);
    }

    /// Checks the result of a check, renewal or release.
    pub(crate) fn verify(&mut self, lease: usize, result: Result<(), &Lost>) {
        let (now, grant) = (self.now, &mut self.grants[lease]);
        match result {
            Ok(()) => {
                assert!(!grant.is_over, "valid, although it was over: {grant:?}");
                assert!(now <= grant.latest_end(), "still valid at {now:?}: {grant:?}");
            }
            Err(lost) => {
                assert_eq!(
                    (&*lost.holder, lost.token.get()),
                    (HOLDERS[grant.who.name].0, grant.token)
                );
                grant.is_over |= lost.left().is_zero();
                self.verify_cause(lease, lost.cause);
            }
        }
    }

    pub(crate) fn verify_cause(&self, lease: usize, cause: Cause) {
        let grant = &self.grants[lease];
        let is_possible = match cause {
            Cause::Expired => grant.safe_until.is_none(),
            _ => grant.threats.contains(&cause),
        };
        assert!(is_possible, "{cause:?} at {:?} without a reason: {grant:?}", self.now);
    }

    /// Returns the number of the lease with a token.
    pub(crate) fn find(&self, key: u64, mode: Mode, token: u64) -> Option<usize> {
        self.grants.iter().position(|it| (it.key, it.mode, it.token) == (key, mode, token))
    }

    pub(crate) fn is_kept(&self, lease: usize) -> bool {
        self.grants[lease].over_after > self.peak + self.grants[lease].term() * 9 / 8
    }

    pub(crate) fn has_been(&self, time: Duration) -> bool {
        time <= self.peak
    }

    /// Returns a time after which every lease is reclaimed that is not renewed in the background any more.
    pub(crate) fn until_all_reclaimed(&self) -> Duration {
        let stepped_back = self.grants.iter().map(|grant| grant.stepped_back).max();
        self.peak - self.now + stepped_back.unwrap_or_default() + 4 * crate::support::TERM
    }

    /// Returns whether a lease must have ended by now.
    pub(crate) fn has_ended(&self, lease: usize) -> bool {
        let grant = &self.grants[lease];
        grant.is_released || self.now > grant.latest_end()
    }

    /// Returns whether a lease can still keep a request of this kind waiting.
    pub(crate) fn may_block(&self, key: u64, kind: Kind) -> bool {
        self.grants.iter().any(|grant| {
            let reclaimed = grant.latest_end().saturating_add(grant.term() / 8);
            let resource = match grant.mode {
                Mode::Plain => Kind::Plain,
                Mode::Permit { .. } => Kind::Permit,
                _ => Kind::Exclusive,
            };
            (grant.key, resource) == (key, kind.resource())
                && !grant.is_released
                && self.now <= reclaimed
        })
    }
}

impl Kind {
    /// Returns the same value for the kinds that share a queue.
    pub(crate) fn resource(self) -> Self {
        match self {
            Self::Plain | Self::Reacquire => Self::Plain,
            Self::Permit => Self::Permit,
            Self::Shared | Self::Exclusive => Self::Exclusive,
        }
    }
}
