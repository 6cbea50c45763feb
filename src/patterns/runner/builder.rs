//! Configuring and starting a runner.

use core::fmt::{self, Display};
use core::future::{Ready, ready};
use core::ops::RangeInclusive;
use core::pin::{Pin, pin};
use core::time::Duration;

use super::backend::{Backend, Report};
use super::backoff::Backoff;
use super::claim_cell::{AnyClaim, ClaimCell};
use super::error_text::{ErrorFormat, Examined};
use super::job::Job;
use super::pool::{Jobs, Pool, Settings, Source, Workers};
use super::report::{Failure, RunError};
use super::running::Running;
use super::supervisor::Supervisor;
use super::worker::{Handler, Worker};
use crate::holder::{AcquireError, Leases, Reply, block_on};
use crate::store::key::Key;
use crate::sync::convoy::block_for_work;
use crate::sync::std_arc::Arc;
use crate::sync::thread;

/// A future that [`Runner::spawn_tasks`] passes to the executor.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The result of a handler that has run on a thread.
type Returned = Ready<Result<(), Examined>>;

/// Runs a handler for each job of a queue. Created by the queue's [`runner`](crate::claims::Claims::runner) method.
///
/// # Example
///
/// ```
/// use leasehold::claims::Claims;
/// use std::time::Duration;
///
/// let jobs = Claims::new();
/// jobs.push("report", ())?;
/// let summary = jobs
///     .runner("reporter", Duration::from_secs(30))
///     .concurrency(4)
///     .backoff(Duration::from_millis(5)..=Duration::from_secs(60))
///     .on_failure(|failure| eprintln!("{failure}"))
///     .until_empty()
///     .spawn_threads(|job| if job.attempt() < 3 { Err("no connection") } else { Ok(()) })?
///     .wait()?;
/// assert_eq!((summary.finished, summary.failed), (1, 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a runner does nothing until `spawn_tasks` or `spawn_threads` starts it"]
#[doc(alias = "worker pool")]
pub struct Runner<T, K = String> {
    source: Source<T, K>,
    settings: Settings<K>,
    term_check: Result<(), AcquireError>,
    /// Passes the pool's callback to the backend.
    attach: Box<dyn FnOnce(Report<K>) + Send + Sync>,
}

impl<T: Send + Sync + 'static, K: Key> Runner<T, K> {
    /// Sets how many jobs run at once (default: 1). Up to 64 workers start immediately, and more as they are needed.
    pub fn concurrency(mut self, limit: usize) -> Self {
        self.settings.concurrency = limit;
        self
    }

    /// Sets the range of retry delays (default: 1 second to 1 hour).
    ///
    /// The delay starts at the lower bound and doubles with each failed attempt. Jitter adds up to half. Delays that
    /// would exceed the upper bound are spread over the third below it. With a lower bound of zero, the first retry is
    /// immediate and the second comes after 10 ms.
    pub fn backoff(mut self, delays: RangeInclusive<Duration>) -> Self {
        (self.settings.backoff.min, self.settings.backoff.max) = delays.into_inner();
        self
    }

    /// Stops the runner once no job is ready, delayed or claimed by any worker. Pending retries are waited for; buried
    /// jobs are not. By default the runner waits for more jobs until the queue is closed.
    pub fn until_empty(mut self) -> Self {
        self.settings.until_empty = true;
        self
    }

    /// Sets a callback for logging failures (default: none). It runs on the runner's threads or tasks, and must not
    /// block.
    pub fn on_failure(mut self, report: impl Fn(Failure<'_, K>) + Send + Sync + 'static) -> Self {
        self.settings.on_failure = Box::new(report);
        self
    }

    /// Sets how many hung threads are replaced at a time (default: 64). It does not apply to tasks.
    ///
    /// Each hung thread beyond the limit lowers the concurrency by one until a hung handler returns. If no thread is
    /// left, the runner waits for that or for a shutdown.
    pub fn max_hung_threads(mut self, limit: usize) -> Self {
        self.settings.max_hung_threads = limit;
        self
    }

    /// Starts running an async handler on any executor.
    ///
    /// `spawn` starts a detached task: pass `tokio::spawn`, or `|task| smol::spawn(task).detach()`. A handler whose
    /// lease expires is cancelled at the `.await` where it hangs. For blocking handlers use
    /// [`spawn_threads`](Self::spawn_threads).
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the concurrency is zero, the backoff range is empty, or the term is zero or too
    /// long.
    ///
    /// # Example
    ///
    /// See the [module documentation](super).
    pub fn spawn_tasks<F, E, J>(
        self,
        spawn: impl Fn(Task) -> J + Send + Sync + 'static,
        handler: impl Fn(Job<T, K>) -> F + Send + Sync + 'static,
    ) -> Result<Running, RunError>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        let pool = self.into_pool(Workers::Tasks)?;
        let (spawn, handler) = (Arc::new(spawn), Arc::new(handler));
        let spawn_supervisor = spawn.clone();
        let spawn_worker = move |worker: Worker<T, K>| {
            spawn(Box::pin(worker.run(handler.clone(), ErrorFormat::examine)));
            Ok(())
        };
        spawn_supervisor(Box::pin(Supervisor::new(pool.clone()).run(Box::new(spawn_worker))));
        Ok(Running(pool))
    }

    /// Starts running a blocking handler on a pool of threads.
    ///
    /// A thread whose lease expires is [replaced](Self::max_hung_threads) and no longer counts towards the concurrency.
    /// It exits when its handler returns, and the result is ignored.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::Invalid`] if the concurrency is zero, the backoff range is empty, the term is zero or too
    /// long, or the queue follows tokio's paused clock. Returns [`RunError::Failed`] if no thread can be started.
    ///
    /// # Example
    ///
    /// See [`Runner`].
    pub fn spawn_threads<E: Display>(
        self,
        handler: impl Fn(Job<T, K>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Result<Running, RunError> {
        let format = self.settings.error_format;
        self.start_threads(Arc::new(move |job| {
            ready(handler(job).map_err(|it| format.examine(it)))
        }))
    }

    /// Not generic over the handler or its error, so that all handlers of a queue share this code.
    fn start_threads(self, handler: Arc<Handler<T, K, Returned>>) -> Result<Running, RunError> {
        let pool = self.into_pool(Workers::Threads)?;
        let spins = pool.settings.jobs == Jobs::Closures;
        let spawn_worker = Box::new(move |worker: Worker<T, K>| {
            let work = worker.run(handler.clone(), |_, examined| examined);
            thread::spawn("leasehold-job", move || block_for_work(pin!(work), spins))
        });
        let supervisor = Supervisor::new(pool.clone());
        let supervise = || {
            crate::sync::log::never_block();
            block_on(pin!(supervisor.run(spawn_worker)));
        };
        thread::spawn("leasehold-runner", supervise)
            .map_err(|error| RunError::Failed(format!("cannot start a thread: {error}").into()))?;
        Ok(Running(pool))
    }

    /// Returns a runner for a custom [`Backend`] whose claims are granted by `leases` for `term`. The runner's timers
    /// use the clock of `leases`.
    pub fn new<L: Key>(
        backend: impl Backend<Key = K, Item = T>,
        leases: &Leases<L>,
        term: Duration,
    ) -> Self {
        let (error_format, backend) = (backend.error_format(), Arc::new(backend));
        let attached = backend.clone();
        let attach = Box::new(move |report| attached.report_failures_to(report));
        let source: Source<T, K> = Arc::new(move |until_empty| {
            let backend = backend.clone();
            Box::pin(async move {
                let delivery = backend.next(until_empty).await?;
                let share = |claim| Box::new(ClaimCell::new(claim)) as Box<dyn AnyClaim>;
                Ok(Job(Arc::new(delivery.map_claim(share))))
            })
        });
        let (min, max) = (Duration::from_secs(1), Duration::from_secs(3600));
        let (clock, same_clock) = (leases.clone(), leases.clone());
        let settings = Settings {
            jobs: Jobs::Any,
            term,
            concurrency: 1,
            max_hung_threads: 64,
            backoff: Backoff { min, max, seed: leases.now() },
            until_empty: false,
            error_format,
            on_failure: Box::new(|_| {}),
            is_clock_paused: Box::new(move || same_clock.is_clock_paused()),
            sleep: Box::new(move |time| Reply::new(clock.sleep(time))),
        };
        Self { source, settings, term_check: leases.check_term(term), attach }
    }

    /// Tells the runner that it serves a thread pool.
    pub(crate) fn for_closures(mut self) -> Self {
        self.settings.jobs = Jobs::Closures;
        self
    }

    fn into_pool(self, workers: Workers) -> Result<Arc<Pool<T, K>>, RunError> {
        self.settings.check_clock(workers)?;
        let Backoff { min, max, .. } = self.settings.backoff;
        let invalid = match self.term_check {
            Err(error) => error.to_string(),
            _ if self.settings.concurrency == 0 => "the concurrency must be at least 1".to_owned(),
            _ if min > max => format!("the backoff starts at {min:?}, above its limit of {max:?}"),
            _ => {
                let pool = Pool::new(self.source, self.settings, workers);
                (self.attach)(pool.reporter());
                return Ok(pool);
            }
        };
        Err(RunError::Invalid(invalid.into()))
    }
}

impl<T, K> fmt::Debug for Runner<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner")
            .field("term", &self.settings.term)
            .field("concurrency", &self.settings.concurrency)
            .finish_non_exhaustive()
    }
}
