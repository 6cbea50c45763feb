//! A claim that the handler renews and the runner ends. Sharing it lets the runner take it from a blocked thread.

use core::pin::Pin;
use core::task::{Context, Poll, ready};
use core::time::Duration;

use super::backend::{BackendClaim, Outcome};
use crate::holder::{Cause, Ended, Lost, Reply, Watch};
use crate::id::Token;
use crate::sync::Lock;

/// A [`ClaimCell`] of any backend. This keeps the backend out of the handler's signature.
pub(super) trait AnyClaim: Send + Sync {
    fn token(&self) -> Token;
    fn check(&self) -> Result<Token, Lost>;
    /// Renews the lease, and keeps renewing it for `background`.
    fn renew(&self, background: Option<Duration>) -> Result<Token, Lost>;
    fn mark_permanent(&self);
    fn is_permanent(&self) -> bool;
    fn delay_if_lost(&self, delay: Duration);
    /// Polls for the loss of the lease. `overtime` starts the extra term of a handler that finished the job itself.
    fn poll_lost(&self, cx: &mut Context<'_>, overtime: &dyn Fn() -> Reply<()>) -> Poll<Cause>;
    fn end(&self, outcome: Outcome) -> Reply<Result<(), String>>;
    /// Drops a claim whose lease is lost.
    fn discard(&self);
}

pub(super) struct ClaimCell<C: BackendClaim> {
    watch: Watch<C::LeaseKey>,
    /// `None` once the runner has ended the claim.
    held: Lock<Option<Held<C>>>,
}

struct Held<C: BackendClaim> {
    claim: C,
    ended: Ended<C::LeaseKey>,
    overtime: Option<(Cause, Reply<()>)>,
    is_permanent: bool,
}

impl<C: BackendClaim> ClaimCell<C> {
    pub(super) fn new(mut claim: C) -> Self {
        let watch = claim.lease().watch();
        let held = Held { claim, ended: watch.ended(), overtime: None, is_permanent: false };
        Self { watch, held: Lock::new(Some(held)) }
    }

    fn with<R>(&self, access: impl FnOnce(&mut Held<C>) -> R) -> Option<R> {
        self.held.lock().as_mut().map(access)
    }

    /// Takes the claim and stops watching its lease, so that a normal release does not wake the supervisor.
    fn take(&self) -> C {
        let held = self.held.lock().take();
        held.expect("only whoever takes a job out of its slot ends the claim").claim
    }
}

impl<C: BackendClaim> AnyClaim for ClaimCell<C> {
    fn token(&self) -> Token {
        self.watch.token()
    }

    fn check(&self) -> Result<Token, Lost> {
        self.watch.check()
    }

    fn renew(&self, background: Option<Duration>) -> Result<Token, Lost> {
        let renewed = self.with(|held| match background {
            Some(limit) => held.claim.lease().renew_for(limit),
            None => held.claim.lease().renew(),
        });
        renewed.unwrap_or_else(|| self.check())
    }

    fn mark_permanent(&self) {
        self.with(|held| held.is_permanent = true);
    }

    fn is_permanent(&self) -> bool {
        self.with(|held| held.is_permanent) == Some(true)
    }

    fn delay_if_lost(&self, delay: Duration) {
        self.with(|held| held.claim.delay_if_lost(delay));
    }

    fn poll_lost(&self, cx: &mut Context<'_>, overtime: &dyn Fn() -> Reply<()>) -> Poll<Cause> {
        let mut held = self.held.lock();
        let Some(held) = held.as_mut() else { return Poll::Pending };
        let (cause, timer) = match &mut held.overtime {
            Some(started) => started,
            unstarted => {
                let cause = ready!(Pin::new(&mut held.ended).poll(cx));
                if !held.claim.may_be_finished() {
                    return Poll::Ready(cause);
                }
                unstarted.insert((cause, overtime()))
            }
        };
        Pin::new(timer).poll(cx).map(|()| *cause)
    }

    fn end(&self, outcome: Outcome) -> Reply<Result<(), String>> {
        self.take().end(outcome)
    }

    fn discard(&self) {
        drop(self.take());
    }
}
