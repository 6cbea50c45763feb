//! The task of a mailbox, which starts an instance and runs its steps.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use leasehold::{AcquireError, Lease, Lost};
use parking_lot::MutexGuard;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::Set;
use super::end::End;
use super::schedule::{Schedule, Work};
use crate::actor::{Actor, StopReason};
use crate::actors::Actors;
use crate::context::Context;
use crate::failure::{FailureKind, Fatal};
use crate::mailbox::life::Instance;
use crate::mailbox::{Epoch, Mailbox, State};
use crate::panics::into_message;
use crate::time::LONGEST;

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
    Failed(FailureKind),
    /// The process with this address holds the key.
    Elsewhere(Arc<str>),
}

impl<A: Actor> Task<A> {
    /// Spawns a task for a mailbox that is due in `epoch`.
    pub(super) fn spawn(set: &Arc<Set<A>>, mailbox: &Arc<Mailbox<A>>, epoch: Epoch) {
        let task = Self { set: set.clone(), mailbox: mailbox.clone(), epoch: Some(epoch) };
        // Only the task knows whether it wins the mailbox, so it stores its own handle.
        let (sender, own_handle) = oneshot::channel();
        let spawned = set.runtime.spawn(task.run(own_handle));
        _ = sender.send(spawned.abort_handle());
    }

    async fn run(mut self, own_handle: oneshot::Receiver<AbortHandle>) {
        let own_handle = own_handle.await.ok();
        let Ok(parked) = self.claim(own_handle) else {
            self.epoch = None;
            return;
        };
        let end = match AssertUnwindSafe(self.serve(parked)).catch_unwind().await {
            Ok(Ok(())) => End::Stopped,
            Ok(Err(Exit::Replaced)) => return,
            Ok(Err(Exit::Failed(kind))) => End::Failed(kind),
            Ok(Err(Exit::Elsewhere(address))) => End::Elsewhere(address),
            Err(payload) => End::Failed(FailureKind::Panic(into_message(payload))),
        };
        self.end(end);
    }

    /// Replaces all other tasks of a mailbox that is still due. Returns its instance, if that has started.
    fn claim(&mut self, own_handle: Option<AbortHandle>) -> Result<Option<Box<Instance<A>>>, Exit> {
        let mut state = self.mailbox.state.lock();
        if self.epoch != Some(state.epoch) || !state.life.is_due() {
            return Err(Exit::Replaced);
        }
        self.epoch = Some(state.advance_epoch());
        state.life.task = own_handle;
        state.life.waker = None;
        Ok(state.life.unpark())
    }

    /// Locks the mailbox, if this task still serves it.
    fn lock(&self) -> Result<MutexGuard<'_, State<A>>, Exit> {
        let state = self.mailbox.state.lock();
        if self.epoch == Some(state.epoch) { Ok(state) } else { Err(Exit::Replaced) }
    }

    fn end(&self, end: End) {
        self.set.end_if(&self.mailbox, |state| self.epoch == Some(state.epoch), end);
    }

    /// Runs the steps of the instance until it has stopped. Each step is boxed, so that an idle task is small.
    async fn serve(&self, mut held: Option<Box<Instance<A>>>) -> Result<(), Exit> {
        if held.is_none() {
            held = Some(Box::pin(self.start()).await?);
        }
        let alarm = pin!(sleep(LONGEST));
        let mut schedule = Schedule::new(&self.set, alarm);
        loop {
            // 1. Wait for work. Meanwhile the instance is parked, and another task can take it.
            poll_fn(|cx| schedule.poll_work(self.lock()?, &mut held, cx).map_err(Exit::from))
                .await?;
            let mut instance = held.take().expect("an instance with work is not parked");
            let Instance { actor, cx } = &mut *instance;

            // 2. Choose the step only now. Until here, a lost lease or a slow destructor must consume no letter.
            let work = schedule.choose(&mut *self.lock()?, cx.plan().timer);

            // 3. Run it.
            match work {
                Work::Letter(letter) => letter.deliver(actor, cx).await.map_err(Exit::Failed)?,
                Work::Timer => {
                    cx.cancel_timer();
                    Box::pin(actor.on_timer(cx)).await?;
                    cx.end_step()?;
                }
                Work::Heartbeat => cx.end_step()?,
                Work::Stop(reason) => return Box::pin(stop(instance, reason)).await,
            }
            held = Some(instance);
        }
    }

    async fn start(&self) -> Result<Box<Instance<A>>, Exit> {
        // 1. Acquire the lease. The supervisor ignores a loss before the token is stored, so check for that afterwards.
        let lease = self.acquire().await?;
        self.lock()?.life.token = Some(lease.token());
        let mut cx = Context::new(Actors { set: self.set.clone() }, lease);
        cx.begin_step()?;

        // 2. Load the state.
        self.set.counters.starts.add_one();
        let actor = A::start(&cx).await?;
        cx.end_step()?;
        Ok(Box::new(Instance { actor, cx }))
    }

    async fn acquire(&self) -> Result<Lease<A::Key>, Exit> {
        let holder = &self.set.holder;
        let request = || holder.acquire(self.mailbox.key.clone());
        let granted = match request().if_free().await {
            Err(AcquireError::Held { by: Some(other) }) if &*other != holder.name() => {
                return Err(Exit::Elsewhere(other));
            }
            // The key of a hung predecessor becomes free a little after its lease has ended.
            Err(AcquireError::Held { .. }) => request().timeout(2 * self.set.settings.term).await,
            decided => decided,
        };
        granted.map_err(|error| Exit::Failed(FailureKind::Error(Arc::new(error))))
    }
}

/// Runs `on_stop`, and releases the lease.
async fn stop<A: Actor>(instance: Box<Instance<A>>, reason: StopReason) -> Result<(), Exit> {
    let Instance { actor, cx } = *instance;
    actor.on_stop(&cx, reason).await?;
    // If `on_stop` has outlasted the lease, its writes may have been fenced out.
    cx.watch().check()?;
    Ok(())
}

impl<A: Actor> Drop for Task<A> {
    fn drop(&mut self) {
        // A task that has finished or was aborted no longer serves its mailbox.
        if self.lock().is_err() {
            return;
        }
        // The runtime is shutting down. Close the set first, or a message from `on_failure` would spawn a task that is
        // dropped at once, and so on.
        self.set.close();
        self.end(End::Failed(FailureKind::Cancelled));
    }
}

impl From<Fatal> for Exit {
    fn from(error: Fatal) -> Self {
        Self::Failed(error.into())
    }
}

impl From<Lost> for Exit {
    fn from(lost: Lost) -> Self {
        Self::Failed(lost.into())
    }
}
