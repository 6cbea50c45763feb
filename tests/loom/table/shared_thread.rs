//! The thread that many tables share. A model has no time, so the thread sleeps until it is woken. A lost wake-up is a
//! deadlock, which loom reports. So is a thread that does not end after the last job was removed.

use leasehold::ModelJob;
use loom::sync::Arc;
use loom::sync::atomic::{AtomicU64, Ordering::Relaxed};
use loom::thread::{self, Thread};

use crate::support::explore;

/// Work for a job: the job takes it, and reports to the thread that made it.
#[derive(Clone)]
struct Work(Arc<(AtomicU64, AtomicU64, Thread)>);

impl Work {
    fn new() -> Self {
        Self(Arc::new((AtomicU64::new(0), AtomicU64::new(0), thread::current())))
    }

    fn job(&self) -> ModelJob {
        let work = self.clone();
        ModelJob::new(move || {
            let (given, done, giver) = &*work.0;
            done.store(given.load(Relaxed), Relaxed);
            giver.unpark();
        })
    }

    /// Gives the job something to do, and waits until it is done.
    fn give(&self, job: &ModelJob, work: u64) {
        self.0.0.store(work, Relaxed);
        job.wake();
        while self.0.1.load(Relaxed) < work {
            thread::park();
        }
    }
}

#[test]
fn wake_against_falling_asleep() {
    explore(3, &["done"], |outcomes| {
        let work = Work::new();
        let job = work.job();
        work.give(&job, 1);
        work.give(&job, 2);
        outcomes.reach("done");
    });
}

#[test]
fn jobs_of_two_threads() {
    explore(2, &["done"], |outcomes| {
        let other = thread::spawn(|| {
            let work = Work::new();
            work.give(&work.job(), 1);
        });
        let work = Work::new();
        work.give(&work.job(), 1);
        other.join().unwrap();
        outcomes.reach("done");
    });
}

/// The thread ends after the first job is gone, or goes on with the second.
#[test]
fn adding_against_the_end_of_the_thread() {
    explore(3, &["done"], |outcomes| {
        drop(ModelJob::new(|| {}));
        let work = Work::new();
        work.give(&work.job(), 1);
        outcomes.reach("done");
    });
}
