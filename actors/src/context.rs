//! What a step can do with its instance and its lease.

use std::fmt;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use leasehold::{Lease, Lost, Token, Watch};
use parking_lot::Mutex;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use crate::actor::Actor;
use crate::actors::Actors;
use crate::time::{after, deadline};

/// An instance's key, lease and timer. Every step receives it.
// All methods take `&self`, so that `cx.wait(limit, cx.shared().load(cx.key()))` compiles.
pub struct Context<A: Actor> {
    actors: Actors<A>,
    /// Lends the key and the token without the lock.
    watch: Watch<A::Key>,
    state: Mutex<State<A>>,
}

struct State<A: Actor> {
    lease: Lease<A::Key>,
    /// The deadlines of the pending calls of `wait`.
    waits: Vec<Instant>,
    /// The step is `on_stop`.
    is_stopping: bool,
    plan: Plan,
}

/// What happens to an instance after its step.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) timer: Option<Instant>,
    pub(crate) wants_stop: bool,
    pub(crate) then: Then,
}

/// What is expected to follow a step, and so how its lease is left.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    /// A message was waiting behind it. The lease keeps its term, which is cheaper than a rest.
    Continue,
    /// The instance may be parked.
    Rest,
}

impl<A: Actor> Context<A> {
    /// Creates the context of an instance that inherits `timer`.
    pub(crate) fn new(actors: Actors<A>, lease: Lease<A::Key>, timer: Option<Instant>) -> Self {
        let watch = lease.watch();
        let plan = Plan { timer, wants_stop: false, then: Then::Rest };
        let state = State { lease, waits: Vec::new(), is_stopping: false, plan };
        Self { actors, watch, state: Mutex::new(state) }
    }

    /// Returns the actor's key.
    pub fn key(&self) -> &A::Key {
        self.watch.key()
    }

    /// Returns the fencing token, which is larger than that of every earlier instance of the key.
    ///
    /// Pass it with the load and with each write, as a step can outlive its lease in a pause.
    pub fn token(&self) -> Token {
        self.watch.token()
    }

    /// Returns what all actors of the set share.
    pub fn shared(&self) -> &A::Shared {
        self.actors.shared()
    }

    /// Returns the set, for messages to other actors of this type. Await a call in [`wait`](Self::wait).
    pub fn actors(&self) -> &Actors<A> {
        &self.actors
    }

    /// Returns a handle to the lease. Give subscribers a clone: it ends with the instance, even if that blocks its thread.
    pub fn watch(&self) -> &Watch<A::Key> {
        &self.watch
    }

    /// Awaits `event` for up to `limit`, outside the term. The step then has a whole term again.
    ///
    /// Use it for a pooled connection, another actor, or any slow call. A pause of the process that outlasts the limit
    /// by a term ends the instance.
    ///
    /// # Errors
    ///
    /// [`Elapsed`] after the limit, or a year at most. Outside `on_stop`, also once half of the grace of a
    /// [shutdown](Actors::shutdown) has passed. Put that error into the reply, as a step that returns it skips `on_stop`.
    ///
    /// If the lease is lost, this never returns, and the step is cancelled.
    ///
    /// # Cancel safety
    ///
    /// This is cancel safe if `event` is.
    pub async fn wait<F: IntoFuture>(
        &self,
        limit: Duration,
        event: F,
    ) -> Result<F::Output, Elapsed> {
        let extension = Extension::new(self, deadline(limit));
        if self.watch.check().is_ok() {
            let result = {
                let event = pin!(timeout_at(extension.deadline, event));
                match select(event, pin!(self.time_out_in_shutdown())).await {
                    Either::Left((result, _)) => result,
                    Either::Right((elapsed, _)) => Err(elapsed),
                }
            };
            drop(extension);
            if self.watch.check().is_ok() {
                return result;
            }
        }
        // The lease is lost, so the step must not continue. The supervisor cancels it.
        pending().await
    }

    /// Ends a wait that would keep `on_stop` from running within the grace period.
    async fn time_out_in_shutdown(&self) -> Elapsed {
        if self.state.lock().is_stopping {
            return pending().await;
        }
        self.actors.set.grace.time_out_at_half().await
    }

    /// Gives the step a whole term again, and returns the fencing token. Call it between the parts of a long step.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended. Return it with `?`.
    pub fn renew(&self) -> Result<Token, Lost> {
        let mut state = self.state.lock();
        let grace_end = if state.is_stopping { self.actors.set.grace.end() } else { None };
        let Some(last_deadline) = state.waits.iter().copied().chain(grace_end).max() else {
            return state.lease.renew();
        };
        // Add a term, so that a late poll can still report the timeout.
        let left = last_deadline.duration_since(Instant::now());
        state.lease.renew_for(left + self.actors.set.settings.term)
    }

    /// Schedules one run of [`Actor::on_timer`] after `delay`. This replaces any earlier setting, as a watchdog needs.
    ///
    /// While the timer is set, the actor is neither stopped as idle nor evicted.
    ///
    /// The timer belongs to the key. After a failure, a successor starts and inherits it, without the changes of the step
    /// that failed. In `start`, use [`set_timer_if_sooner`](Self::set_timer_if_sooner), or each failure postpones the timer.
    ///
    /// It ends with a stop or a shutdown, so it does not outlive the process. It is
    /// [dropped](crate::FailureKind::TimerDropped) once `start` or `on_timer` has been retried for an hour.
    pub fn set_timer(&self, delay: Duration) {
        self.state.lock().plan.timer = Some(after(delay));
    }

    /// Sets the timer like [`set_timer`](Self::set_timer), but never postpones it. So steady changes cannot put off a
    /// flush.
    pub fn set_timer_if_sooner(&self, delay: Duration) {
        let due = after(delay);
        let mut state = self.state.lock();
        if state.plan.timer.is_none_or(|set| due < set) {
            state.plan.timer = Some(due);
        }
    }

    /// Unsets the timer.
    pub fn cancel_timer(&self) {
        self.state.lock().plan.timer = None;
    }

    /// Stops the instance after this step, or in `start` after its first message, and ends the timer. Unread messages go to a
    /// successor.
    pub fn stop(&self) {
        self.state.lock().plan.wants_stop = true;
    }

    /// Starts the term of a step.
    #[inline]
    pub(crate) fn begin_step(&mut self, then: Then) -> Result<(), Lost> {
        let state = self.state.get_mut();
        state.plan.then = then;
        state.lease.renew()?;
        Ok(())
    }

    /// Makes the step that has begun `on_stop`, which has the rest of the grace period in a shutdown.
    pub(crate) fn begin_stop(&mut self) {
        self.state.get_mut().is_stopping = true;
        if self.actors.set.grace.end().is_some() {
            // The lease is checked after the step.
            _ = self.renew();
        }
    }

    /// Checks the lease after a step, and keeps it until the next one.
    #[inline]
    pub(crate) fn end_step(&mut self) -> Result<(), Lost> {
        let state = self.state.get_mut();
        // A wait that was leaked must not extend later steps.
        state.waits.clear();
        match state.plan.then {
            Then::Continue => self.begin_step(Then::Continue),
            Then::Rest => self.rest(),
        }
    }

    /// Keeps the lease while the instance is parked.
    pub(crate) fn rest(&mut self) -> Result<(), Lost> {
        self.state.get_mut().lease.renew_for(self.actors.set.settings.rest_limit())?;
        Ok(())
    }

    /// Returns what the steps have asked for. Between steps the context has one owner, so this takes no lock.
    pub(crate) fn plan(&mut self) -> Plan {
        self.state.get_mut().plan
    }
}

impl<A: Actor> fmt::Debug for Context<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("key", self.key()).field("token", &self.token()).finish()
    }
}

/// Extends the lease during one `wait`. That checks for a lost lease itself, so the renewals here ignore it.
struct Extension<'a, A: Actor> {
    cx: &'a Context<A>,
    deadline: Instant,
}

impl<'a, A: Actor> Extension<'a, A> {
    fn new(cx: &'a Context<A>, deadline: Instant) -> Self {
        cx.state.lock().waits.push(deadline);
        _ = cx.renew();
        Self { cx, deadline }
    }
}

impl<A: Actor> Drop for Extension<'_, A> {
    fn drop(&mut self) {
        let mut state = self.cx.state.lock();
        if let Some(own) = state.waits.iter().position(|deadline| *deadline == self.deadline) {
            state.waits.swap_remove(own);
        }
        drop(state);
        _ = self.cx.renew();
    }
}
