//! A runner's job as a lease. Its watcher is the runner, which cancels the handler when the job is lost.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::runner::{self, Running};
use leasehold::{Cause, Token};

use crate::patterns::guarantees::held::{Held, Local, Outcome, Watching, Work, cause};
use crate::support::channel::{Receiver, channel};
use crate::support::{TERM, Task};

/// A job whose handler does nothing but lend it to the test.
#[derive(Clone)]
pub(super) struct LentJob {
    job: runner::Job<u64, u64>,
    /// Dangles once the handler is cancelled.
    handler: Weak<()>,
    runner: Rc<RunnerTasks>,
    _running: Rc<Running>,
}

struct RunnerTasks {
    spawned: Receiver<runner::Task>,
    started: RefCell<Vec<runner::Task>>,
}

impl RunnerTasks {
    fn poll(&self, cx: &mut Context<'_>) {
        let mut tasks = self.started.borrow_mut();
        tasks.extend(self.spawned.try_iter());
        tasks.retain_mut(|task| task.as_mut().poll(cx).is_pending());
    }
}

impl LentJob {
    pub(super) fn claim(jobs: &Claims<u64, u64>) -> Self {
        let (spawn, spawned) = channel();
        let (lend, lent) = channel();
        let handler = move |job| {
            let handler = Arc::new(());
            _ = lend.send((job, Arc::downgrade(&handler)));
            async move {
                let _handler = handler;
                pending::<Result<(), String>>().await
            }
        };
        let runner = jobs.runner("ann", TERM).backoff(Duration::ZERO..=Duration::ZERO);
        let runner = runner.on_failure(|_| ());
        let running = runner.spawn_tasks(move |task| _ = spawn.send(task), handler).unwrap();
        let runner = Rc::new(RunnerTasks { spawned, started: RefCell::default() });
        for _ in 0..3 {
            runner.poll(&mut Context::from_waker(Waker::noop()));
        }
        let (job, handler) = lent.try_recv().expect("the handler has started");
        Self { job, handler, runner, _running: Rc::new(running) }
    }
}

impl Held for LentJob {
    fn token(&self) -> Token {
        self.job.token()
    }
    fn check(&self) -> Outcome {
        cause(self.job.check())
    }
    fn renew(&mut self) -> Outcome {
        cause(self.job.renew())
    }
    fn renew_for(&mut self, limit: Duration) -> Outcome {
        cause(self.job.renew_for(limit))
    }
    fn renew_until(&mut self, event: Local<'static, ()>) -> Local<'_, Outcome> {
        Box::pin(async { cause(self.job.renew_until(event).await) })
    }
    fn run(&mut self, _: Work) -> Local<'_, Outcome> {
        unreachable!("a job has no `run`")
    }
    fn watch(&self) -> Box<dyn Watching> {
        Box::new(self.clone())
    }
}

impl Watching for LentJob {
    fn check(&self) -> Outcome {
        cause(self.job.check())
    }

    /// Runs the runner until it has cancelled the handler. Only one of these may exist at a time.
    fn ended(&self) -> Task<'static, Cause> {
        let lent = self.clone();
        Task::new(poll_fn(move |cx| {
            lent.runner.poll(cx);
            if lent.handler.strong_count() > 0 {
                return Poll::Pending;
            }
            // The runner must not compete with the rival for the next attempt.
            lent.runner.started.take();
            lent.runner.spawned.try_iter().for_each(drop);
            Poll::Ready(lent.job.check().expect_err("the handler was cancelled").cause)
        }))
    }
}
