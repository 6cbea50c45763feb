//! The queue of closures as a backend of the runner. A task leaves the queue with the claim under which it has started,
//! however that ends.

use core::cell::Cell;
use core::future::ready;
use core::ptr;
use core::time::Duration;

use super::error::PoolError;
use super::task::{AnyTask, HungThreads, Work};
use crate::holder::{Lease, Reply};
use crate::patterns::claims::{Claim, Claims, Ending, NextError, Worker};
use crate::patterns::runner::Running;
use crate::patterns::runner::backend::{Backend, BackendClaim, Delivery, Outcome};
use crate::sync::std_arc::Arc;
use crate::sync::{Lock, locals, panics};

locals! {
    /// The pool to which this thread belongs. The thread keeps it alive.
    static OWNER: Cell<*const Shared> = Cell::new(ptr::null());
}

/// What the handles, the callers and the threads of a pool share.
pub(super) struct Shared {
    pub(super) queue: Claims<u64, AnyTask>,
    pub(super) hung: HungThreads,
    /// With so many hung threads, the runner has none left and starts no more.
    pub(super) max_threads: usize,
    /// The runner, once the pool is closed.
    pub(super) closing: Lock<Option<Arc<Running>>>,
    /// The runner claims no more tasks.
    pub(super) is_stopped: Lock<bool>,
}

impl Shared {
    /// Is the runner's handler.
    #[inline]
    pub(super) fn execute(&self, work: &Work) {
        OWNER.with(|owner| owner.set(self));
        // After a long pause of this thread, the task goes to another one.
        if work.check().is_ok() {
            work.0.item().execute(work, &self.hung);
        }
    }

    pub(super) fn owns_this_thread(&self) -> bool {
        ptr::eq(OWNER.with(Cell::get), self)
    }

    /// Rejects new tasks. The runner stops when its threads find the queue empty.
    #[inline]
    pub(super) fn close(&self, running: &Arc<Running>) {
        self.queue.close();
        *self.closing.lock() = Some(running.clone());
        self.fail_if_exhausted();
    }

    /// If no thread is left, fails the queued tasks, and stops the runner of a closed pool. A hang calls this afterwards,
    /// and so do a push and a close, so whichever comes second finds both.
    #[inline]
    pub(super) fn fail_if_exhausted(&self) -> bool {
        let hung = self.hung.lock();
        if *hung < self.max_threads {
            return false;
        }
        // Under the lock, or this could take tasks that were submitted after a thread has returned.
        let queued = self.queue.take_unclaimed();
        let closing = self.closing.lock().take();
        drop(hung);
        self.fail(queued, &PoolError::Exhausted);
        drop(closing.map(|running| running.stop_after(Duration::ZERO)));
        true
    }

    #[inline]
    fn fail_if_stopped(&self) {
        if *self.is_stopped.lock() {
            self.fail(self.queue.take_unclaimed(), &PoolError::Closed);
        }
    }

    #[inline]
    fn fail(&self, tasks: Vec<Arc<AnyTask>>, error: &PoolError) {
        for task in tasks {
            task.settle(Some(error.clone()), &self.hung);
            panics::catch(|| drop(task));
        }
    }
}

pub(super) struct Source {
    shared: Arc<Shared>,
    worker: Worker<u64, AnyTask>,
}

impl Source {
    #[inline]
    pub(super) fn new(shared: Arc<Shared>, term: Duration) -> Self {
        Self { worker: shared.queue.worker("pool", term), shared }
    }
}

impl Backend for Source {
    type Key = u64;
    type Item = AnyTask;
    type Claim = TaskClaim;

    #[inline]
    async fn next(&self, _: bool) -> Result<Delivery<u64, AnyTask, TaskClaim>, NextError> {
        let claim = self.worker.next().await?;
        let (id, task) = (*claim.key(), claim.item());
        Ok(Delivery::new(id, task, TaskClaim { claim: Some(claim), shared: self.shared.clone() }))
    }
}

/// The runner drops its backend when it has stopped claiming.
impl Drop for Source {
    #[inline]
    fn drop(&mut self) {
        self.shared.queue.close();
        *self.shared.is_stopped.lock() = true;
        self.shared.fail_if_stopped();
    }
}

pub(super) struct TaskClaim {
    /// `None` once it has ended.
    claim: Option<Claim<u64, AnyTask>>,
    shared: Arc<Shared>,
}

impl TaskClaim {
    /// Removes the task from the queue, which frees its key and its capacity, and then tells the caller.
    #[inline]
    fn settle(&mut self, error: Option<PoolError>) {
        let Some(claim) = self.claim.take() else { return };
        let (id, task) = (*claim.key(), claim.item());
        let is_in_time = match claim.end_anyway(|| task.is_queued()) {
            Ending::InTime => true,
            Ending::Late => {
                self.shared.queue.remove(id);
                false
            }
            // The thread was paused before it started the closure, which is not the closure's fault.
            Ending::GivenBack => {
                self.shared.fail_if_exhausted();
                return self.shared.fail_if_stopped();
            }
        };
        let error = if is_in_time { error } else { Some(PoolError::Hung) };
        let has_failed = error.is_some();
        task.settle(error, &self.shared.hung);
        if has_failed {
            self.shared.fail_if_exhausted();
        }
        // If the caller has left, this drops the result.
        panics::catch(|| drop(task));
    }
}

impl BackendClaim for TaskClaim {
    type LeaseKey = u64;

    #[inline]
    fn lease(&mut self) -> &mut Lease<u64> {
        self.claim.as_mut().expect("ending a claim consumes it")
    }

    #[inline]
    fn delay_if_lost(&mut self, _: Duration) {}

    #[inline]
    fn end(mut self, outcome: Outcome) -> Reply<Result<(), String>> {
        // The handler never fails, so only a shutdown has another outcome.
        self.settle((outcome != Outcome::Finish).then_some(PoolError::Interrupted));
        Reply::new(ready(Ok(())))
    }
}

/// The runner drops a claim whose lease is lost.
impl Drop for TaskClaim {
    #[inline]
    fn drop(&mut self) {
        self.settle(Some(PoolError::Hung));
    }
}
