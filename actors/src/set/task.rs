//! The task of a mailbox, which starts an instance and runs its steps.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select};
use leasehold::{AcquireError, Lease, Lost};
use parking_lot::MutexGuard;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::Set;
use super::handover::End;
use super::schedule::{Rest, TimeSlice, Work};
use crate::actor::{Actor, StopReason};
use crate::actors::Actors;
use crate::context::{Context, Then};
use crate::failure::{FailureKind, Fatal, Step};
use crate::mailbox::activation::{Instance, Status, TaskHandle};
use crate::mailbox::envelope::SharedEnvelope;
use crate::mailbox::{Epoch, Mailbox, State};
use crate::panics::{contain, into_message};
use crate::time::{Alarm, suspend};

pub(super) struct Task<A: Actor> {
    set: Arc<Set<A>>,
    mailbox: Arc<Mailbox<A>>,
    /// The epoch in which the task may act. `None`: it has found the mailbox served by another task.
    epoch: Option<Epoch>,
}

/// Why a task exits without a clean stop of its instance.
enum Exit {
    /// Another task serves the mailbox, or the instance was ended.
    Replaced,
    /// The task must end the instance.
    End(End),
}

/// What a task does once it has looked at its mailbox.
enum Next<A: Actor> {
    Step(Box<Instance<A>>, Work<A>),
    /// It was woken for nothing.
    Rest(Rest<A>),
}

impl<A: Actor> Task<A> {
    /// Spawns a task that awaits the delay, if there is one, and then claims the mailbox in `epoch`.
    pub(super) fn spawn(
        set: &Arc<Set<A>>,
        mailbox: &Arc<Mailbox<A>>,
        epoch: Epoch,
        delay: Option<BoxFuture<'static, ()>>,
    ) {
        let mut task = Self { set: set.clone(), mailbox: mailbox.clone(), epoch: Some(epoch) };
        // Only the task knows whether it wins the mailbox, so it stores its own handle.
        let (sender, own_handle) = oneshot::channel::<AbortHandle>();
        let spawned = set.runtime.spawn(async move {
            if let Some(delay) = delay {
                delay.await;
            }
            let Ok(abort) = own_handle.await else { return };
            let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
            if !task.claim(TaskHandle { abort, waker }) {
                return;
            }
            let end = match AssertUnwindSafe(task.serve()).catch_unwind().await {
                Ok(Ok(())) => End::Stopped,
                Ok(Err(Exit::Replaced)) => return,
                Ok(Err(Exit::End(end))) => end,
                Err(payload) => End::Failed(FailureKind::Panic(into_message(payload))),
            };
            task.end(&end);
        });
        _ = sender.send(spawned.abort_handle());
    }

    /// Replaces all other tasks of the mailbox. Returns `false` if another one has been first.
    fn claim(&mut self, handle: TaskHandle) -> bool {
        let mut state = self.mailbox.state.lock();
        if self.epoch != Some(state.epoch) || !state.activation.is_claimable() {
            self.epoch = None;
            return false;
        }
        self.epoch = Some(state.advance_epoch());
        state.activation.task = Some(handle);
        true
    }

    /// Locks the mailbox, if this task still serves it.
    fn lock(&self) -> Result<MutexGuard<'_, State<A>>, Exit> {
        let state = self.mailbox.state.lock();
        if self.epoch == Some(state.epoch) { Ok(state) } else { Err(Exit::Replaced) }
    }

    fn end(&self, end: &End) {
        self.set.end_if(&self.mailbox, |state| self.epoch == Some(state.epoch), end);
    }

    /// Runs the steps of the instance until it has stopped. Each step is boxed, so that an idle task is small.
    async fn serve(&self) -> Result<(), Exit> {
        let mut rest = Box::pin(self.take_over_or_start()).await?;
        let sleep = pin!(sleep(Duration::ZERO));
        let mut alarm = Alarm::new(sleep);
        let mut slice = TimeSlice::default();
        loop {
            // 1. Wait for work, or yield. Meanwhile the instance is parked, and another task can take it.
            let kept = match rest {
                Rest::Idle(due) => {
                    suspend(|cx| alarm.set(due, cx)).await;
                    slice = TimeSlice::default();
                    None
                }
                Rest::Busy(instance, now) => {
                    if slice.spend(now).await {
                        self.park_as_scheduled(instance)?;
                        // `yield_now` would defer the task to this worker, which may block next. This way it can be stolen.
                        suspend(|cx| cx.waker().wake_by_ref()).await;
                        slice = TimeSlice::starting_now();
                        None
                    } else {
                        Some(instance)
                    }
                }
            };

            // 2. Choose the next step, and give it a whole term.
            let (mut instance, work) = match self.begin_step(kept)? {
                Next::Step(instance, work) => (instance, work),
                Next::Rest(again) => {
                    rest = again;
                    continue;
                }
            };

            // 3. Run it.
            rest = match work {
                Work::Message(envelope) => {
                    let mut finished = Err(Exit::Replaced);
                    let mut finish = |instance| finished = self.finish_step(instance);
                    let epoch = self.epoch.ok_or(Exit::Replaced)?;
                    run(envelope.deliver(instance, epoch, &mut finish), &mut slice).await?;
                    drop_handled(envelope, finished?)?
                }
                Work::Timer => run(Box::pin(self.on_timer(instance)), &mut slice).await?,
                Work::Heartbeat => {
                    instance.cx.end_step()?;
                    self.finish_step(instance)?
                }
                Work::Stop(reason) => return Box::pin(self.stop(instance, reason)).await,
            };
        }
    }

    /// Chooses the next step of the instance that the task has kept, or else of the parked one, and starts its term.
    #[inline]
    fn begin_step(&self, kept: Option<Box<Instance<A>>>) -> Result<Next<A>, Exit> {
        let mut state = self.lock()?;
        let needs_renewal = kept.is_some() || self.set.settings.is_distributed();
        let parked = state.activation.unpark();
        let mut instance = kept.or(parked).expect("an instance is kept or parked");
        let work = match self.set.choose(&mut state) {
            Some(work) => work,
            None if needs_renewal => Work::Heartbeat,
            None => {
                return Ok(Next::Rest(self.set.park_until_due(
                    &mut state,
                    instance,
                    Instant::now(),
                )));
            }
        };
        let then = if state.inbox.has_message() { Then::Continue } else { Then::Rest };
        drop(state);

        if let Err(lost) = instance.cx.begin_step(then) {
            // The step is not to blame. If it is a message, that goes back to the inbox.
            self.lock()?.activation.step = Step::Waiting;
            return Err(lost.into());
        }
        Ok(Next::Step(instance, work))
    }

    #[inline]
    fn finish_step(&self, instance: Box<Instance<A>>) -> Result<Rest<A>, Exit> {
        let now = Instant::now();
        Ok(self.set.finish_step(&mut *self.lock()?, instance, now))
    }

    fn park_as_scheduled(&self, mut instance: Box<Instance<A>>) -> Result<(), Exit> {
        instance.cx.rest()?;
        let mut state = self.lock()?;
        let since = self.set.watchdog.stamp();
        state.activation.park(instance, Status::Scheduled { since });
        Ok(())
    }

    /// Takes the instance that another task has parked, or starts one.
    async fn take_over_or_start(&self) -> Result<Rest<A>, Exit> {
        {
            let mut state = self.lock()?;
            if let Some(instance) = state.activation.unpark() {
                return Ok(Rest::Busy(instance, Instant::now()));
            }
            if !state.inbox.has_message() && (state.will_stop() || self.set.is_closed()) {
                return Err(Exit::End(End::Unneeded));
            }
        }
        self.start().await
    }

    async fn start(&self) -> Result<Rest<A>, Exit> {
        // 1. Acquire the lease. The supervisor ignores a loss before the token is stored, so check for that afterwards.
        let lease = self.acquire().await?;
        let timer = {
            let mut state = self.lock()?;
            state.activation.token = Some(lease.token());
            state.timer
        };
        let mut cx = Context::new(Actors { set: self.set.clone() }, lease, timer);
        cx.begin_step(Then::Rest)?;

        // 2. Load the state.
        self.set.counters.starts.add(1);
        let actor = A::start(&cx).await?;
        let mut instance = Box::new(Instance { actor, cx });
        instance.cx.end_step()?;
        self.finish_step(instance)
    }

    /// Acquires the lease. If the key is held under this set's own name, waits for that lease to end.
    async fn acquire(&self) -> Result<Lease<A::Key>, Exit> {
        let holder = &self.set.holder;
        let term = self.set.settings.term;
        let request = || holder.acquire(self.mailbox.key.clone());
        // A crashed process leaves its key held for a promise, and a predecessor for less than a term.
        let limit = self.set.promise.saturating_add(term / 2).max(term);
        let mut waited = Duration::ZERO;
        loop {
            let granted = match request().if_free().await {
                Err(AcquireError::Held { by: Some(other) }) if &*other != holder.name() => {
                    return Err(Exit::End(End::Elsewhere(other)));
                }
                // A peer may get the key first, so check again. Do that ever less often, to spare the backend.
                Err(AcquireError::Held { .. }) if waited < limit => {
                    let period = (term / 8).max(waited / 2).min(limit - waited);
                    waited += period;
                    request().timeout(period).await
                }
                decided => decided,
            };
            match granted {
                Ok(lease) => return Ok(lease),
                Err(AcquireError::TimedOut) => {}
                Err(error) => return Err(FailureKind::Error(Arc::new(error)).into()),
            }
        }
    }

    async fn on_timer(&self, mut instance: Box<Instance<A>>) -> Result<Rest<A>, Exit> {
        let Instance { actor, cx } = &mut *instance;
        cx.cancel_timer();
        actor.on_timer(cx).await?;
        cx.end_step()?;
        self.finish_step(instance)
    }

    /// Runs `on_stop`, and releases the lease.
    async fn stop(&self, instance: Box<Instance<A>>, reason: StopReason) -> Result<(), Exit> {
        let evicted_by = self.lock().ok().and_then(|state| state.activation.evicted_by);
        let Instance { actor, mut cx } = *instance;
        cx.begin_stop();

        // If a shutdown begins meanwhile, `on_stop` gets its grace period too.
        let on_stop = pin!(self.set.track_stop(evicted_by, actor.on_stop(&cx, reason)));
        let extend = pin!(self.set.grace.follow_end(|| _ = cx.renew()));
        let Either::Left((stopped, _)) = select(on_stop, extend).await;
        stopped?;

        // If `on_stop` has outlasted the lease, its writes may have been fenced out.
        cx.watch().check()?;
        Ok(())
    }
}

/// Runs a step. If that yields, the task begins a new time slice.
fn run<T>(mut step: BoxFuture<'_, T>, slice: &mut TimeSlice) -> impl Future<Output = T> {
    poll_fn(move |cx| {
        let poll = step.as_mut().poll(cx);
        if poll.is_pending() {
            *slice = TimeSlice::default();
        }
        poll
    })
}

/// Drops the envelope of a handled message. If its caller has left, that drops the reply, whose destructor may hang.
#[inline]
fn drop_handled<A: Actor>(envelope: SharedEnvelope<A>, mut rest: Rest<A>) -> Result<Rest<A>, Lost> {
    if let Rest::Busy(instance, _) = &mut rest {
        // Other work waits behind it, so it needs a term.
        if instance.cx.plan().then == Then::Rest {
            instance.cx.begin_step(Then::Continue)?;
        }
    }
    contain(|| drop(envelope));
    Ok(rest)
}

impl<A: Actor> Drop for Task<A> {
    fn drop(&mut self) {
        // A task that has finished or was aborted no longer serves its mailbox. Any other is dropped with its runtime.
        if self.lock().is_ok() {
            self.set.abandon();
            self.end(&End::Failed(FailureKind::Cancelled));
        }
    }
}

impl From<FailureKind> for Exit {
    fn from(kind: FailureKind) -> Self {
        Self::End(End::Failed(kind))
    }
}

impl From<Fatal> for Exit {
    fn from(error: Fatal) -> Self {
        FailureKind::from(error).into()
    }
}

impl From<Lost> for Exit {
    fn from(lost: Lost) -> Self {
        FailureKind::from(lost).into()
    }
}
