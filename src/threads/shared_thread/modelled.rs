//! A job for models of the shared thread, without a table.

use core::time::Duration;

use crate::sync::std_arc::{Arc, Weak};
use crate::threads::shared_thread::{Job, JobId, SharedThread};

struct Owner<F>(F);

impl<F: Fn() + Send + Sync> Job for Owner<F> {
    fn run(&self) -> Option<Duration> {
        self.0();
        Some(Duration::MAX)
    }
}

/// A job that calls a function each time it is woken. Dropped, it is removed.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct ModelJob {
    id: JobId,
    /// Only keeps it.
    _owner: Arc<dyn Job>,
}

impl ModelJob {
    /// Adds the job to the shared thread.
    ///
    /// # Panics
    ///
    /// If the thread cannot be started.
    pub fn new(run: impl Fn() + Send + Sync + 'static) -> Self {
        let owner = Arc::new(Owner(run));
        let job: Weak<dyn Job> = Arc::<Owner<_>>::downgrade(&owner);
        Self { id: SharedThread::add(job).expect("a model has threads"), _owner: owner }
    }

    /// Wakes the job.
    pub fn wake(&self) {
        self.id.wake();
    }
}

impl Drop for ModelJob {
    fn drop(&mut self) {
        self.id.remove();
    }
}
