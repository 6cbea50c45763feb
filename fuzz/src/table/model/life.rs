//! The life of a resource: from when the table gives it a slot until the table forgets it.

use leasehold::Token;
use leasehold::fuzzing::STAMP_MAX;
use leasehold::table::{HolderId, Lost};

use super::time::{Deadline, Mark, Range, Ticks, Time};

/// The number of low bits of a token that count the grants of one life. The other bits are the life's number.
const STAMP_BITS: u32 = 13;

/// Returns the number of the life that a token belongs to.
pub(super) fn life_of(token: u64) -> u64 {
    token >> STAMP_BITS
}

/// One life of a resource.
#[derive(Debug)]
pub(super) struct Life {
    /// Known from the first grant on.
    pub(super) number: Option<u64>,
    pub(super) newest: Option<(Token, HolderId)>,
    pub(super) state: State,
    /// When it was last granted, or its lease ended. The table keeps the resource for the retention after that.
    used: Range,
    used_mark: Mark,
    /// The latest deadline of the leases that have ended. The sweeper looks at the page at that tick, also if the lease
    /// ended early.
    looked_at: Ticks,
    /// Whether the table may have forgotten the resource, which the model does not notice.
    pub(super) loose: bool,
    /// The life that may have followed: the resource was resolved while this life was `loose`.
    pub(super) next: Option<Box<Life>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum State {
    Vacant(Ended),
    Leased(Lease),
}

/// How the last lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ended {
    /// There was no lease.
    Never,
    Released,
    Expired,
    Revoked,
    Taken,
    /// By expiry, or because its holder acquired the resource again: the model does not know the time exactly.
    ExpiredOrSuperseded,
    /// By expiry, or because its guard was dropped, which returns no result.
    ExpiredOrReleased,
}

/// A lease that was not ended by an operation. It may have expired.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) deadline: Deadline,
    pub(super) closing: bool,
    /// Whether it was reported expired to a caller. Then it stays expired, whatever the clock does.
    pub(super) expired: bool,
    /// Whether a sweep may have ended it, which the model does not notice.
    pub(super) unsure: bool,
}

impl Life {
    pub(super) fn new(number: Option<u64>, time: &Time) -> Self {
        let state = State::Vacant(Ended::Never);
        let (used, used_mark) = (time.range(), time.mark());
        Self {
            number,
            newest: None,
            state,
            used,
            used_mark,
            looked_at: 0,
            loose: false,
            next: None,
        }
    }

    /// The table showed that this life goes on.
    pub(super) fn seen(&mut self) {
        self.loose = false;
        self.next = None;
    }

    /// The resource was resolved when this life may have been over. If it was over, another life began.
    pub(super) fn resolved_again(&mut self, time: &Time) {
        let next = self.next.get_or_insert_with(|| Box::new(Self::new(None, time)));
        next.used.hi = next.used.hi.max(time.range().hi);
        next.used_mark = time.mark();
        next.loose = true;
    }

    /// Called before each use of the table, which may forget the resource.
    pub(super) fn loosen(&mut self, terms: &Terms, time: &Time) {
        if let State::Vacant(_) = self.state {
            // If the page is replaced while the clock is back, the idle time counts from that earlier reading.
            self.used.lo = self.used.lo.min(time.now());
        }
        self.loose |= self.may_be_forgotten(terms, time);
        if let Some(next) = &mut self.next {
            next.loosen(terms, time);
        }
    }

    pub(super) fn lease(&self) -> Option<Lease> {
        match self.state {
            State::Leased(lease) => Some(lease),
            State::Vacant(_) => None,
        }
    }

    /// Returns whether all tokens of this life were used.
    pub(super) fn is_spent(&self) -> bool {
        self.stamp() == Some(STAMP_MAX)
    }

    fn stamp(&self) -> Option<u64> {
        self.newest.map(|(token, _)| token.get() & ((1 << STAMP_BITS) - 1))
    }

    /// Returns whether this life only answers the holders of its old leases. The resource goes on in another life.
    pub(super) fn is_dead(&self) -> bool {
        self.is_spent() && self.lease().is_none()
    }

    /// Returns whether a token with this life's number was granted. The first grant has stamp 2.
    pub(super) fn has_issued(&self, token: Token) -> bool {
        let stamp = token.get() % (1 << STAMP_BITS);
        stamp >= 2 && self.newest.is_some_and(|(newest, _)| token <= newest)
    }

    /// Begins a lease.
    pub(super) fn grant(&mut self, token: Token, holder: HolderId, ticks: u64, time: &Time) {
        self.number = Some(life_of(token.get()));
        self.newest = Some((token, holder));
        let deadline = Deadline::after(ticks, time);
        self.state =
            State::Leased(Lease { deadline, closing: false, expired: false, unsure: false });
        (self.used, self.used_mark) = (time.range(), time.mark());
        self.seen();
    }

    /// Ends the lease.
    pub(super) fn end(&mut self, ended: Ended, time: &Time) {
        // The idle time after a release counts from the grant, or later if the guard was made again since.
        let since = if ended == Ended::Released { self.used.lo } else { time.range().lo };
        if let Some(lease) = self.lease() {
            let until = lease.deadline.earliest();
            self.looked_at = self.looked_at.max(lease.deadline.span(time).hi);
            let hi = time.range().hi.min(lease.deadline.span(time).hi);
            self.used = Range { lo: since.min(until), hi: hi.max(since.min(until)) };
            self.used_mark = time.mark();
        }
        self.state = State::Vacant(ended);
    }

    /// Returns whether the table may forget the resource now. A bounded table forgets resources without a lease when it
    /// needs their room.
    fn may_be_forgotten(&self, terms: &Terms, time: &Time) -> bool {
        match self.state {
            // The first grant of a life has stamp 2.
            State::Vacant(Ended::Released | Ended::ExpiredOrReleased)
                if terms.probation && self.stamp() == Some(2) =>
            {
                true
            }
            State::Vacant(_) => {
                let kept_until = self.used.lo + terms.retention - terms.drift;
                self.is_dead() || terms.bounded || time.range().hi > kept_until
            }
            State::Leased(lease) => {
                let left = lease.deadline.left(time).lo;
                let idle = terms.bounded || left + terms.retention - terms.drift < 0;
                idle && (left < 0 || lease.unsure)
            }
        }
    }

    /// Returns whether the table may keep the resource now, so that it occupies a slot that another key needs.
    pub(super) fn may_be_kept(&self, terms: &Terms, time: &Time) -> bool {
        if self.next.as_ref().is_some_and(|next| next.may_be_kept(terms, time)) {
            return true;
        }
        match self.state {
            State::Vacant(_) => {
                let used = self.used_until(time);
                !self.is_dead() && time.range().lo <= used + terms.retention + terms.drift
            }
            State::Leased(lease) => lease.deadline.left(time).hi + terms.retention >= 0,
        }
    }

    /// Returns the latest tick at which the resource may have been used.
    fn used_until(&self, time: &Time) -> Ticks {
        let vague = time.was_vague_since(self.used_mark);
        if vague { self.used.hi.max(time.earliest()) } else { self.used.hi }
    }

    /// Returns the tick after which a sweep must forget the resource, if it stays idle.
    pub(super) fn idle_until(&self, terms: &Terms, time: &Time) -> Ticks {
        let idle = self.used_until(time) + 2 * terms.retention + terms.drift;
        idle.max(self.looked_at) + 1
    }

    /// Returns whether a completed sweep must have forgotten the resource.
    pub(super) fn must_be_forgotten(&self, terms: &Terms, time: &Time) -> bool {
        let idle = self.next.is_none() && self.lease().is_none() && !self.is_dead();
        idle && time.range().lo > self.idle_until(terms, time)
    }

    pub(super) fn set_unsure(&mut self) {
        if let State::Leased(lease) = &mut self.state {
            lease.unsure = true;
        }
    }

    pub(super) fn is_newest(&self, token: Token) -> bool {
        self.newest.is_some_and(|(newest, _)| newest == token)
    }

    /// Returns whether there may be a lease that no other holder can take over yet.
    pub(super) fn may_be_held(&self, time: &Time) -> bool {
        self.lease().is_some_and(|lease| lease.deadline.left(time).hi >= 0)
    }

    /// Returns whether there certainly is such a lease.
    pub(super) fn is_held(&self, time: &Time) -> bool {
        let is_held = |lease: Lease| !lease.unsure && lease.deadline.left(time).lo >= 0;
        self.lease().is_some_and(is_held) && !self.loose
    }

    /// Returns whether `lost` is the correct reason for the loss of the lease of `token`, which has ended.
    pub(super) fn is_reason(&self, token: Token, lost: Lost) -> bool {
        let Some((newest, holder)) = self.newest else { return false };
        let holder = Some(holder);
        if token != newest && self.is_dead() {
            // The newest grant is in another life.
            return lost == Lost::GrantedAgain { holder: None, token: None };
        }
        if token != newest {
            return lost == Lost::GrantedAgain { holder, token: Some(newest) };
        }
        let superseded = Lost::GrantedAgain { holder, token: None };
        match self.state {
            State::Vacant(Ended::Released) => lost == Lost::Released,
            State::Vacant(Ended::Expired) => lost == Lost::Expired,
            State::Vacant(Ended::Revoked) => lost == Lost::Revoked,
            State::Vacant(Ended::Taken) => lost == superseded,
            State::Vacant(Ended::ExpiredOrSuperseded) => {
                lost == superseded || lost == Lost::Expired
            }
            State::Vacant(Ended::ExpiredOrReleased) => {
                lost == Lost::Released || lost == Lost::Expired
            }
            State::Vacant(Ended::Never) | State::Leased(_) => false,
        }
    }
}

/// The settings that decide when a table forgets a resource.
#[derive(Debug)]
pub(super) struct Terms {
    pub(super) retention: Ticks,
    /// Whether it has a `max_capacity`.
    pub(super) bounded: bool,
    /// Whether a key must be reused to earn the retention.
    pub(super) probation: bool,
    /// The error of the time of last use, in ticks: it loses its two lowest bits whenever its page is replaced.
    pub(super) drift: Ticks,
}
