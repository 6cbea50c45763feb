//! What a process knows of one request to a grantor, and of the grant that it gets.

use core::task::Waker;

use super::call::{RemoteCall, SendContext};
use super::publication::Publication;
use crate::grantor::message::Message;
use crate::grantor::{Ask, Pool, Renew, Request};
use crate::id::{HolderId, Token};
use crate::leases::common::error::{AcquireError, Cause};
use crate::leases::common::role::Role;
use crate::leases::state::remote_grant::RemoteGrant;
use crate::sync::std_arc::Arc;
use crate::wait_queue::{Place, Signal, Ticket};

/// How far a request has come.
pub(super) enum Stage {
    /// The grantor was asked, and has not answered.
    Asked,
    Granted(RemoteGrant),
    Refused(AcquireError),
    /// It has not answered a roll call, and was released. It asks again when it is polled.
    Skipped,
    /// It had no grant at its timeout, and was released.
    TimedOut,
}

/// The two times that end a lease. Its deadline follows from the earlier one.
#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    /// When the term or the grace period ends, plus the holder's margin. Each renewal by the work moves it.
    pub(super) work_until: u64,
    /// Until when the holder may rely on the grantor's promise, which is renewed in the background.
    pub(super) promised_until: u64,
    pub(super) is_revoked: bool,
}

impl Limits {
    /// Returns the deadline. As for every lease, that is later than the end for its holder by the margin.
    fn deadline(self, margin: u64) -> u64 {
        self.work_until.min(self.promised_until.saturating_add(margin))
    }
}

/// One request to a grantor, and the lease that it is granted. Its holder has a
/// [`Tenure`](crate::leases::state::Tenure) for the same request.
pub(super) struct RemoteTenure<K> {
    /// The message that is sent at present: at first the request, and then the renewals of its grant.
    pub(super) call: RemoteCall<K>,
    pub(super) holder: Arc<str>,
    pub(super) role: Role,
    /// What it wants of a pool, if the grantor chooses the slot. `role` has that slot after the grant.
    pub(super) pool: Option<Pool>,
    pub(super) queues: bool,
    pub(super) takes_over: bool,
    /// It belongs to a [scope](super::scope).
    pub(super) is_scoped: bool,
    pub(super) value: Publication,
    pub(super) stage: Stage,
    /// Of the request's future, while it waits.
    pub(super) signal: Signal,
    /// The hash that names its [line](super::lines), if it queues and has not collected a grant.
    pub(super) line: Option<u64>,
    /// Tells the holder that its lease was revoked or has ended. Cloning and dropping it runs no user code.
    pub(super) notice: Waker,
    /// Under which hash the state has indexed it, once it has collected a plain lease.
    pub(super) key_hash: Option<u64>,
    /// For how long the work renews the lease, with the margin. In ticks, as are all times here.
    pub(super) term: u64,
    pub(super) margin: u64,
    /// They change only together with the deadline, so they tell why a lease has expired.
    pub(super) limits: Limits,
    /// Why the lease has ended, once the connection has ended it.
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
    /// Returns the place of the request that has this id. Part of its random request id tells it from later ones.
    pub(super) fn place(&self, id: HolderId) -> Place {
        Place { queue: id.get(), ticket: Ticket(self.call.id.get() as u64) }
    }

    /// Returns the grant, once there is one.
    pub(super) fn granted(&self) -> Option<&RemoteGrant> {
        if let Stage::Granted(grant) = &self.stage { Some(grant) } else { None }
    }

    pub(super) fn token(&self) -> Option<Token> {
        self.granted().map(|grant| grant.token)
    }

    /// Returns whether it has a grant whose release is still to be sent.
    pub(super) fn is_held(&self) -> bool {
        self.granted().is_some() && !self.is_released
    }

    /// Returns the grant if it is valid for its holder. If not, it never is again.
    pub(super) fn valid_grant(&self, now: u64) -> Option<&RemoteGrant> {
        self.granted().filter(|grant| grant.check(now, self.margin).is_some())
    }

    /// Returns whether a lease that was granted has ended for its holder.
    pub(super) fn is_over(&self, now: u64) -> bool {
        self.valid_grant(now).is_none()
    }

    /// Returns the rest of the term, or of the grace period.
    pub(super) fn work_left(&self, now: u64) -> u64 {
        self.limits.work_until.saturating_sub(self.margin).saturating_sub(now)
    }

    /// Returns whether renewals are still sent. They stop once the whole grace of a revocation is promised.
    pub(super) fn needs_renewals(&self, now: u64) -> bool {
        let limits = self.limits;
        let is_promised = limits.is_revoked && limits.deadline(self.margin) == limits.work_until;
        !self.is_over(now) && (!is_promised || self.value.is_pending())
    }

    /// Returns whether the metrics count it as it is. The steps through a [gate](super::gate) count as one request.
    pub(super) fn is_whole(&self) -> bool {
        self.role == Role::Plain || self.pool.is_some()
    }

    /// Returns a renewal that carries a new value or the pin, if one should be sent now.
    pub(super) fn flush(&mut self, ctx: &SendContext<K>) -> Option<Request<K>> {
        let token = self.token().filter(|_| self.value.is_due() && !self.is_over(ctx.now))?;
        Some(self.renew(token, ctx))
    }

    /// Returns why a lease has ended.
    pub(super) fn cause(&self) -> Cause {
        self.over.unwrap_or(if self.limits.is_revoked {
            Cause::Revoked
        } else if self.limits.deadline(self.margin) < self.limits.work_until {
            Cause::Unreachable
        } else {
            Cause::Expired
        })
    }

    /// Returns when the grantor may grant the resource again: what the holder began in time may last until then.
    pub(super) fn free_at(&self, ctx: &SendContext<K>) -> u64 {
        self.limits.deadline(ctx.timing.margin).saturating_add(1)
    }

    /// Returns the tick at which something is due: the next message, or the end of the lease.
    pub(super) fn due(&self, ctx: &SendContext<K>) -> Option<u64> {
        match self.stage {
            Stage::Refused(_) | Stage::Skipped | Stage::TimedOut => None,
            Stage::Asked => Some(self.call.next.min(self.signal.due())),
            Stage::Granted(_) if self.over.is_some() => None,
            Stage::Granted(_) if !self.needs_renewals(ctx.now) => Some(self.free_at(ctx)),
            Stage::Granted(_) => Some(self.free_at(ctx).min(self.call.next)),
        }
    }

    /// Returns the next message that asks for the resource.
    pub(super) fn ask(&mut self, ctx: &SendContext<K>) -> Request<K> {
        // If it waits, there is no answer for a long time. It is repeated all the same, in case that it was lost.
        let ticks = if self.queues { ctx.timing.promise } else { ctx.timing.attempt };
        let message = self.call.next_message(ctx, ticks);
        let value = self.value.attach(message.number);
        let Self { queues, takes_over, pool, .. } = *self;
        let pins = self.value.attach_pin(message.number);
        Ask { message, holder: self.holder.clone(), queues, takes_over, pins, value, pool }.into()
    }

    /// Returns the next message that renews the grant.
    pub(super) fn renew(&mut self, token: Token, ctx: &SendContext<K>) -> Request<K> {
        let message = self.call.next_message(ctx, ctx.timing.attempt);
        let pins = self.value.attach_pin(message.number);
        Renew { value: self.value.attach(message.number), message, token, pins }.into()
    }

    /// Records the grantor's rejection, and returns the waker of the request.
    pub(super) fn reject(&mut self, error: AcquireError) -> Option<Waker> {
        (self.stage, self.is_released) = (Stage::Refused(error), true);
        self.signal.take()
    }

    /// Accepts a grant that is kept for `keeps` ticks from when the message was sent. Returns `false` if it is too old.
    pub(super) fn grant(
        &mut self,
        (id, token, slot): (HolderId, Token, Option<u16>),
        message: &Message<K>,
        keeps: u64,
        ctx: &SendContext<K>,
    ) -> bool
    where
        K: 'static,
    {
        let now = ctx.now;
        // The next message was to ask again, a promise later. Now it is due, unless `extend_promise` finds otherwise.
        self.call.next = now;
        let promised_until = message.sent.saturating_add(keeps);
        if promised_until < now.saturating_add(keeps / 2) {
            // The response took long, and the promise may end soon: ask again, and find the same grant.
            return false;
        }
        if let Some(slot) = slot.filter(|_| self.pool.is_some()) {
            self.role = self.role.with_slot(slot);
            self.call.move_to_slot(slot);
        }
        let slot = if let Role::Permit(slot) | Role::Shared(slot) = self.role { slot } else { 0 };
        let work_until = now.saturating_add(self.signal.offer(now, self.term).unwrap_or(0));
        self.limits = Limits { work_until, promised_until, is_revoked: false };
        let deadline = self.limits.deadline(self.margin);
        self.stage = Stage::Granted(RemoteGrant::new(token, id, slot, now, deadline));
        self.extend_promise(message, keeps, ctx);
        true
    }

    /// Records that the grantor keeps the lease for `keeps` ticks from when the message was sent.
    pub(super) fn extend_promise(
        &mut self,
        message: &Message<K>,
        keeps: u64,
        ctx: &SendContext<K>,
    ) {
        self.call.unanswered = 0;
        // The next renewal comes at a third. If this response was late, a later message is on its way.
        let third = message.sent.saturating_add(keeps / 3);
        if third > ctx.now {
            self.call.next = third;
        }
        let promised_until = message.sent.saturating_add(keeps);
        if promised_until > self.limits.promised_until && !self.limits.is_revoked {
            self.set_limits(ctx.now, Limits { promised_until, ..self.limits });
        }
    }

    /// Gives the work `term` ticks from now. Returns `false` if the lease is being revoked or has ended.
    pub(super) fn extend_term(&mut self, now: u64, term: u64) -> bool {
        self.work_until(now, self.limits.work_until.max(now.saturating_add(term)))
    }

    /// Sets the end of the work's term. Returns `false` if the lease is being revoked or has ended.
    pub(super) fn work_until(&mut self, now: u64, work_until: u64) -> bool {
        !self.limits.is_revoked && self.set_limits(now, Limits { work_until, ..self.limits })
    }

    /// Records a revocation whose grace period ends at one tick, and is promised until another. Returns whether the
    /// grace period is news for the holder.
    pub(super) fn revoke(
        &mut self,
        grace_until: u64,
        promised_until: u64,
        ctx: &SendContext<K>,
    ) -> bool {
        let (former, now) = (self.limits, ctx.now);
        let until =
            grace_until.saturating_add(self.margin).min(now.saturating_add(ctx.timing.max_term));
        // The first revocation replaces the term. A second one can only shorten the grace period.
        let is_news = !former.is_revoked || until < former.work_until;
        let limits = Limits {
            work_until: if is_news { until } else { former.work_until },
            promised_until: former.promised_until.max(promised_until),
            is_revoked: true,
        };
        self.set_limits(now, limits) && is_news
    }

    /// Changes the limits and the deadline, unless the lease has ended. Returns whether it did.
    fn set_limits(&mut self, now: u64, limits: Limits) -> bool {
        let (margin, deadline) = (self.margin, limits.deadline(self.margin));
        let moves = |grant: &RemoteGrant| grant.move_to(now, margin, deadline, limits.is_revoked);
        // One CAS decides between this and a check that finds the former deadline passed.
        let has_moved = self.granted().is_some_and(moves);
        if has_moved {
            self.limits = limits;
        }
        has_moved
    }

    /// Ends the lease now. If it had ended before, that cause stays.
    pub(super) fn end(&mut self, cause: Cause, now: u64) {
        self.over = Some(if self.is_over(now) { self.cause() } else { cause });
        if let Some(grant) = self.granted() {
            grant.deadline.release();
        }
    }
}
