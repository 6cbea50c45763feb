//! The threads of a side: a tokio runtime, or arbiters of actix.

use std::mem;
use std::sync::mpsc;

use actix::{Arbiter, ArbiterHandle};
use bench_support::cpus::{pin, pinned_workers};
use tokio::runtime::{Builder, Runtime};

pub(super) enum Executor {
    Tokio(Runtime),
    Actix(Arbiters),
}

impl Executor {
    pub(super) fn threads(&self) -> usize {
        match self {
            Self::Tokio(runtime) => runtime.metrics().num_workers(),
            Self::Actix(arbiters) => arbiters.threads.len(),
        }
    }

    /// Runs the tasks concurrently, and waits for all of them. Panics if one does.
    pub(super) fn run(&self, tasks: Vec<impl Future<Output = ()> + Send + 'static>) {
        match self {
            Self::Tokio(runtime) => runtime.block_on(async {
                for task in Vec::from_iter(tasks.into_iter().map(tokio::spawn)) {
                    task.await.expect("no task panics");
                }
            }),
            Self::Actix(arbiters) => arbiters.run(tasks),
        }
    }
}

/// Returns a current-thread runtime, or one with several pinned workers.
pub(super) fn runtime(threads: usize) -> Runtime {
    let mut builder =
        if threads == 1 { Builder::new_current_thread() } else { pinned_workers(threads) };
    builder.enable_time().build().expect("the threads can be started")
}

/// Threads of actix. Each has a runtime of its own, so a task or an actor never leaves its thread.
pub(super) struct Arbiters {
    threads: Vec<Arbiter>,
    /// An arbiter needs a system, though this one runs nothing.
    _system: actix::SystemRunner,
}

impl Arbiters {
    pub(super) fn start(count: usize) -> Self {
        let system = actix::System::new();
        let start = |number| {
            let arbiter = Arbiter::new();
            arbiter.spawn_fn(move || mem::forget(pin(number, count)));
            arbiter
        };
        Self { threads: Vec::from_iter((0..count).map(start)), _system: system }
    }

    pub(super) fn handles(&self) -> Vec<ArbiterHandle> {
        Vec::from_iter(self.threads.iter().map(Arbiter::handle))
    }

    /// Gives each thread an equal share of the tasks, and waits for all of them.
    fn run(&self, mut tasks: Vec<impl Future<Output = ()> + Send + 'static>) {
        let share = tasks.len().div_ceil(self.threads.len());
        let (done, finished) = mpsc::channel();
        for arbiter in &self.threads {
            let own = tasks.split_off(tasks.len().saturating_sub(share));
            let done = done.clone();
            arbiter.spawn(async move {
                for task in Vec::from_iter(own.into_iter().map(actix::spawn)) {
                    task.await.expect("no task panics");
                }
                done.send(()).expect("the caller waits");
            });
        }
        drop(done);
        assert_eq!(finished.iter().count(), self.threads.len(), "no task panics");
    }
}

impl Drop for Arbiters {
    fn drop(&mut self) {
        for arbiter in self.threads.drain(..) {
            arbiter.stop();
            arbiter.join().expect("no arbiter panics");
        }
    }
}
