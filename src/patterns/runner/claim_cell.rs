//! A claim that the handler renews and the runner ends. Sharing it lets the runner take it from a blocked thread.

use core::pin::Pin;
use core::task::{Context, Poll, Waker, ready};
use core::time::Duration;

use super::backend::{BackendClaim, Outcome};
use super::waits::Waits;
use crate::id::Token;
use crate::idle::{Phase, Relay};
use crate::leases::{Cause, Ended, Lost, Reply, Watch};
use crate::sync::std_arc::Arc;
use crate::sync::stop_signal::StopSignal;
use crate::sync::{Lock, panics};

pub(super) type Confirmation = Reply<Result<(), String>>;
pub(super) type Publish = Box<dyn FnOnce() + Send>;

/// What a handler has asked for, besides returning its result.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) is_permanent: bool,
    pub(super) gives_back: bool,
    pub(super) on_finish: Vec<Publish>,
}

/// Which method of [`BackendClaim`] ends a claim.
pub(super) enum Ending {
    With(Outcome),
    Publishing(Publish),
    Requeue,
}

/// A [`ClaimCell`] of any backend. This keeps the backend out of the handler's signature.
pub(super) trait AnyClaim: Send + Sync {
    fn token(&self) -> Token;
    fn check(&self) -> Result<Token, Lost>;
    /// Renews the lease, and replaces the limit for which it is kept.
    fn renew(&self, limit: Option<Duration>) -> Result<Token, Lost>;
    fn begin_wait(&self) -> Box<dyn Wait + '_>;
    fn is_revoked(&self) -> bool;
    /// Returns whether the lease was lost because the queue was unreachable.
    fn is_cut_off(&self) -> bool;
    fn stop_signal(&self) -> &StopSignal;
    /// Runs `change` under the lock, unless the claim has ended.
    fn request(&self, change: &mut dyn FnMut(&mut Requests));
    fn delay_if_lost(&self, delay: Duration);
    fn confirmation_timeout(&self) -> Option<Duration>;
    /// Polls for the loss of the lease. `overtime` starts the extra term of a handler that finished the job itself.
    /// If that raises the stop signal, it also returns the signal's wakers, which are user code.
    fn poll_lost(
        &self,
        cx: &mut Context<'_>,
        overtime: &dyn Fn() -> Reply<()>,
    ) -> (Poll<Cause>, Vec<Waker>);
    fn end(&self, ending: Ending) -> Confirmation;
    /// Drops a claim whose lease is lost.
    fn discard(&self);
}

/// Keeps a lease while its handler waits for an event.
pub(super) trait Wait: Send {
    /// Keeps the lease until the event wakes the task, and unless the lease is lost, calls `is_ready` with the event's waker.
    fn poll(&mut self, task: &Waker, is_ready: &mut dyn FnMut(&Waker) -> bool) -> Result<(), Lost>;
}

pub(super) struct ClaimCell<C: BackendClaim> {
    watch: Watch<C::LeaseKey>,
    /// `None` once the runner has ended the claim.
    held: Lock<Option<Held<C>>>,
    stop: StopSignal,
}

struct Held<C: BackendClaim> {
    claim: C,
    ended: Ended<C::LeaseKey>,
    overtime: Option<(Cause, Reply<()>)>,
    requests: Requests,
    /// The tick at which the limit of the last `renew_for` ends, unless `renew` was called since.
    limit: Option<u64>,
    /// The first [`Wait`] creates this.
    waits: Option<Arc<Waits<C::LeaseKey>>>,
}

impl<C: BackendClaim> Held<C> {
    fn poll_lost(&mut self, cx: &mut Context<'_>, overtime: &dyn Fn() -> Reply<()>) -> Poll<Cause> {
        let (cause, timer) = match &mut self.overtime {
            Some(started) => started,
            unstarted => {
                let cause = ready!(Pin::new(&mut self.ended).poll(cx));
                if !self.claim.may_be_finished() {
                    return Poll::Ready(cause);
                }
                unstarted.insert((cause, overtime()))
            }
        };
        Pin::new(timer).poll(cx).map(|()| *cause)
    }
}

impl<C: BackendClaim> ClaimCell<C> {
    pub(super) fn new(mut claim: C) -> Self {
        let (watch, requests) = (claim.lease().watch(), Requests::default());
        let held = Held {
            claim,
            ended: watch.ended(),
            overtime: None,
            requests,
            limit: None,
            waits: None,
        };
        Self { watch, held: Lock::new(Some(held)), stop: StopSignal::new() }
    }

    fn with<R>(&self, access: impl FnOnce(&mut Held<C>) -> R) -> Option<R> {
        self.held.lock().as_mut().map(access)
    }

    /// Takes the claim and stops watching its lease, so that a normal release does not wake the supervisor.
    fn take(&self) -> C {
        let held = self.held.lock().take();
        let held = held.expect("only whoever takes a job out of its slot ends the claim");
        self.stop.raise();
        panics::catch(|| drop(held.requests));
        held.claim
    }
}

impl<C: BackendClaim> AnyClaim for ClaimCell<C> {
    fn token(&self) -> Token {
        self.watch.token()
    }

    fn check(&self) -> Result<Token, Lost> {
        self.watch.check()
    }

    fn renew(&self, limit: Option<Duration>) -> Result<Token, Lost> {
        let time = self.watch.timebase();
        let end = limit.map(|limit| time.now().saturating_add(time.rate().ticks_floor(limit)));
        let renewed = self.with(|held| {
            held.limit = end;
            match (&held.waits, limit) {
                (Some(waits), _) => waits.apply(held.claim.lease(), end),
                (None, Some(limit)) => held.claim.lease().renew_for(limit),
                (None, None) => held.claim.lease().renew(),
            }
        });
        renewed.unwrap_or_else(|| self.check())
    }

    fn begin_wait(&self) -> Box<dyn Wait + '_> {
        let new = || Waits::new(self.watch.clone());
        let waits =
            self.with(|held| held.waits.get_or_insert_with(new).clone()).unwrap_or_else(new);
        let ended = self.watch.ended();
        Box::new(CellWait { relay: waits.relay(), waits, ended, registered: None, cell: self })
    }

    fn is_revoked(&self) -> bool {
        self.watch.is_revoked()
    }

    fn is_cut_off(&self) -> bool {
        // The handler's own finishing transaction blocks renewals, which also ends the lease as `Unreachable`.
        self.watch.cause() == Some(Cause::Unreachable)
            && self.with(|held| held.claim.may_be_finished()) == Some(false)
    }

    fn stop_signal(&self) -> &StopSignal {
        &self.stop
    }

    fn request(&self, change: &mut dyn FnMut(&mut Requests)) {
        self.with(|held| change(&mut held.requests));
    }

    fn delay_if_lost(&self, delay: Duration) {
        self.with(|held| held.claim.delay_if_lost(delay));
    }

    fn confirmation_timeout(&self) -> Option<Duration> {
        self.with(|held| held.claim.confirmation_timeout())?
    }

    fn poll_lost(
        &self,
        cx: &mut Context<'_>,
        overtime: &dyn Fn() -> Reply<()>,
    ) -> (Poll<Cause>, Vec<Waker>) {
        let lost = self.with(|held| held.poll_lost(cx, overtime));
        // A revocation wakes `cx` too, although the lease is valid until its grace ends.
        let should_stop = self.is_revoked() || self.watch.cause().is_some();
        let wakers = if should_stop { self.stop.raise_quietly() } else { Vec::new() };
        (lost.unwrap_or(Poll::Pending), wakers)
    }

    fn end(&self, ending: Ending) -> Confirmation {
        match ending {
            Ending::With(outcome) => self.take().end(outcome),
            Ending::Publishing(publish) => self.take().finish_with(publish),
            Ending::Requeue => self.take().requeue(),
        }
    }

    fn discard(&self) {
        drop(self.take());
    }
}

struct CellWait<'a, C: BackendClaim> {
    relay: Arc<Relay>,
    waits: Arc<Waits<C::LeaseKey>>,
    ended: Ended<C::LeaseKey>,
    /// A clone of the waker that `ended` has, so that a probe need not fetch that one.
    registered: Option<Waker>,
    cell: &'a ClaimCell<C>,
}

impl<C: BackendClaim> CellWait<'_, C> {
    fn apply(&self) -> Result<Token, Lost> {
        let renewed = self.cell.with(|held| self.waits.apply(held.claim.lease(), held.limit));
        renewed.unwrap_or_else(|| self.cell.check())
    }
}

impl<C: BackendClaim> Wait for CellWait<'_, C> {
    fn poll(&mut self, task: &Waker, is_ready: &mut dyn FnMut(&Waker) -> bool) -> Result<(), Lost> {
        // A probe finds everything as the last poll has left it.
        let is_unchanged = self.waits.resume(&self.relay) == Phase::Waiting
            && self.registered.as_ref().is_some_and(|it| it.will_wake(task))
            && self.ended.keeps_distant_deadline();
        if !is_unchanged {
            self.ended.register(task);
            self.registered = Some(task.clone());
            self.apply()?;
        }
        if !self.relay.lend(is_ready) {
            // SAFETY: the relay is this wait's own.
            unsafe { self.relay.park(task) };
        }
        Ok(())
    }
}

impl<C: BackendClaim> Drop for CellWait<'_, C> {
    fn drop(&mut self) {
        // 1. Give the handler one more term, unless something else keeps the job.
        let shorten = |held: &mut Held<C>| {
            self.waits.apply_without(&self.relay, held.claim.lease(), held.limit)
        };
        let applied = panics::catch(|| self.cell.with(shorten)).flatten();

        // 2. Only then end the probes. Another wait may have ended in between, and have relied on this one.
        if self.waits.finish(&self.relay, applied) {
            panics::in_drop(|| drop(self.apply()));
        }
    }
}
