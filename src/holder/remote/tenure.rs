//! What a process knows of one request to a grantor, and of the grant that it gets.
//!
//! Two times end a lease, and the earlier one counts:
//!
//! - `work_until`: the term of the work, which each renewal by the work moves;
//! - `promised_until`: the promise of the grantor, which this process renews in the background.

use core::task::Waker;

use super::call::{RemoteCall, SendContext};
use super::host::ScopeLink;
use super::publication::Publication;
use crate::grantor::message::Message;
use crate::grantor::{Ask, Pool, Renew, Request};
use crate::holder::error::{AcquireError, Cause};
use crate::holder::role::Role;
use crate::id::Token;
use crate::store::handle::GrantId;
use crate::sync::std_arc::Arc;

/// How far a request has come.
pub(super) enum Stage {
    /// The grantor was asked, and has not answered.
    Asked,
    /// The grantor has granted the resource. The request's future has not looked since.
    Granted(Token),
    Refused(AcquireError),
    /// The table has the lease.
    Held(Token, GrantId),
}

/// One request to a grantor, and the lease that it is granted. Its holder has a
/// [`Tenure`](crate::holder::state::Tenure) for the same request.
pub(super) struct RemoteTenure<K> {
    /// The message that is sent at present: at first the request, and then the renewals of its grant.
    pub(super) call: RemoteCall<K>,
    pub(super) holder: Arc<str>,
    pub(super) role: Role,
    /// What it wants of a pool, if the grantor chooses the slot. `role` has that slot after the grant.
    pub(super) pool: Option<Pool>,
    pub(super) queues: bool,
    pub(super) takes_over: bool,
    pub(super) scope: Option<Arc<ScopeLink>>,
    pub(super) value: Publication,
    pub(super) stage: Stage,
    /// Of the request's future, while it waits.
    pub(super) waker: Option<Waker>,
    /// For how long the work renews the lease, with the margin. In ticks, as are all times here.
    pub(super) term: u64,
    pub(super) margin: u64,
    /// When this process learned of the grant.
    pub(super) began: u64,
    /// When the time of the work is over, with the margin.
    pub(super) work_until: u64,
    /// When the promise is over for the holder.
    pub(super) promised_until: u64,
    pub(super) is_revoked: bool,
    /// Its grace is longer than the promise, so the renewals go on. A revoked lease in the table cannot be extended, so
    /// this one has no mirror any more.
    pub(super) is_draining: bool,
    /// Why the lease is over, if it is known to be.
    pub(super) over: Option<Cause>,
    /// The grantor has nothing of it any more, or was asked to end it.
    pub(super) is_released: bool,
    /// When the request was first sent.
    pub(super) asked_at: u64,
    /// The grantor has reported that the request waits behind another holder.
    pub(super) has_queued: bool,
    /// When the metrics counted the grant or its last renewal. `None` before the grant and after the end.
    pub(super) counted_at: Option<u64>,
}

impl<K> RemoteTenure<K> {
    /// Returns the tick at which the lease ends for its holder.
    pub(super) fn limit(&self) -> u64 {
        self.work_until.saturating_sub(self.margin).min(self.promised_until)
    }

    /// Returns the deadline that the lease has in the table: later than its end by the holder's margin.
    pub(super) fn deadline(&self) -> u64 {
        self.work_until.min(self.promised_until.saturating_add(self.margin))
    }

    /// Returns whether the lease is over for its holder.
    pub(super) fn is_over(&self, now: u64) -> bool {
        self.over.is_some() || now >= self.limit()
    }

    /// Returns the token, once the request was granted.
    pub(super) fn token(&self) -> Option<Token> {
        match self.stage {
            Stage::Granted(token) | Stage::Held(token, _) => Some(token),
            Stage::Asked | Stage::Refused(_) => None,
        }
    }

    /// Returns whether renewals are still sent. They stop once the whole grace of a revocation is promised.
    pub(super) fn needs_renewals(&self, now: u64) -> bool {
        let is_promised =
            self.is_revoked && self.promised_until.saturating_add(self.margin) >= self.work_until;
        !self.is_over(now) && (!is_promised || self.value.pending.is_some())
    }

    /// Returns whether the metrics count it as it is. The steps through a [gate](super::gate) count as one request.
    pub(super) fn is_whole(&self) -> bool {
        self.role == Role::Plain || self.pool.is_some()
    }

    /// Returns a renewal that carries a new value, if one should be sent now.
    pub(super) fn flush(&mut self, ctx: &SendContext<K>) -> Option<Request<K>> {
        let token = self.token().filter(|_| self.value.is_due() && !self.is_over(ctx.now))?;
        Some(self.renew(token, ctx))
    }

    /// Returns why the lease is over, if nothing but the time has ended it.
    pub(super) fn cause(&self) -> Cause {
        self.over.unwrap_or(if self.is_revoked {
            Cause::Revoked
        } else if self.promised_until < self.work_until.saturating_sub(self.margin) {
            Cause::Unreachable
        } else {
            Cause::Expired
        })
    }

    /// Returns when the grantor may grant the resource again: what the holder began in time may last until then.
    pub(super) fn free_at(&self, ctx: &SendContext<K>) -> u64 {
        self.work_until.min(self.promised_until.saturating_add(ctx.timing.margin)).saturating_add(1)
    }

    /// Returns the tick at which something is due: the next message, or the end of the lease.
    pub(super) fn due(&self, ctx: &SendContext<K>) -> Option<u64> {
        match self.stage {
            Stage::Refused(_) => None,
            Stage::Asked => Some(self.call.next),
            Stage::Granted(_) | Stage::Held(..) if self.over.is_some() => None,
            Stage::Granted(_) | Stage::Held(..) => {
                let free_at = self.free_at(ctx);
                Some(if self.needs_renewals(ctx.now) {
                    free_at.min(self.call.next)
                } else {
                    free_at
                })
            }
        }
    }

    /// Returns the next message that asks for the resource.
    pub(super) fn ask(&mut self, ctx: &SendContext<K>) -> Request<K> {
        // If it waits, there is no answer for a long time. It is repeated all the same, in case that it was lost.
        let ticks = if self.queues { ctx.timing.promise } else { ctx.timing.attempt };
        let message = self.call.next_message(ctx, ticks);
        let value = self.value.attach(message.number);
        let Self { queues, takes_over, pool, .. } = *self;
        Ask { message, holder: self.holder.clone(), queues, takes_over, value, pool }.into()
    }

    /// Returns the next message that renews the grant.
    pub(super) fn renew(&mut self, token: Token, ctx: &SendContext<K>) -> Request<K> {
        let message = self.call.next_message(ctx, ctx.timing.attempt);
        Renew { value: self.value.attach(message.number), message, token }.into()
    }

    /// Records the grantor's rejection, and returns the waker of the request.
    pub(super) fn reject(&mut self, error: AcquireError) -> Option<Waker> {
        (self.stage, self.is_released) = (Stage::Refused(error), true);
        self.waker.take()
    }

    /// Records that only a part of the grace is promised, and when to renew it.
    pub(super) fn drain(&mut self, renew_at: u64) {
        (self.is_draining, self.call.unanswered, self.call.next) = (true, 0, renew_at);
    }

    /// Accepts a grant that is kept for `keeps` ticks from when the message was sent. Returns `false` if it is too old.
    pub(super) fn grant(
        &mut self,
        (token, slot): (Token, Option<u16>),
        message: &Message<K>,
        keeps: u64,
        ctx: &SendContext<K>,
    ) -> bool
    where
        K: 'static,
    {
        let now = ctx.now;
        let until = message.sent.saturating_add(keeps);
        if until < now.saturating_add(keeps / 2) {
            // The answer took long, and the promise may be over soon: ask again, and find the same grant.
            self.call.next = now;
            return false;
        }
        self.stage = Stage::Granted(token);
        if let Some(slot) = slot.filter(|_| self.pool.is_some()) {
            self.role = self.role.with_slot(slot);
            self.call.move_to_slot(slot);
        }
        (self.began, self.promised_until) = (now, until);
        self.work_until = now.saturating_add(self.term);
        // The next message was to ask again, a promise later. If more than a third has passed, the first renewal is
        // due.
        self.call.next = now;
        self.extend(message, keeps, ctx);
        true
    }

    /// Extends the lease, as the grantor has promised to keep it for `keeps` ticks from when the message was sent.
    /// Returns whether the lease is longer now.
    pub(super) fn extend(
        &mut self,
        message: &Message<K>,
        keeps: u64,
        ctx: &SendContext<K>,
    ) -> bool {
        self.call.unanswered = 0;
        // The next renewal comes at a third. If this answer was late, a later message is on its way.
        let third = message.sent.saturating_add(keeps / 3);
        if third > ctx.now {
            self.call.next = third;
        }
        let until = message.sent.saturating_add(keeps);
        // A lease that is over stays over.
        let is_longer = until > self.promised_until && !self.is_over(ctx.now) && !self.is_revoked;
        if is_longer {
            self.promised_until = until;
        }
        is_longer
    }
}
