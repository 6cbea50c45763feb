//! The scheduler behind the two threads that all tables of a process share.
//!
//! | thread | runs | ends |
//! |---|---|---|
//! | `leasehold-sweeper` | [jobs](Job): the sweeps of all tables that need no thread of their own | with its last job |
//! | `leasehold-renewals` | one-shot wakers that renew leases in the background | never: renewals come and go too often |
//!
//! They are separate because a sweep runs user code, and a waker that blocks there must not cost another holder its
//! lease. Each starts on first use, and sleeps by the system clock until its first task is due.
//!
//! A job returns for how long it has nothing to do, and its owner can wake it earlier:
//!
//! ```text
//!  a thread that wakes a job                 the shared thread
//!  1. make the job due                       1. look for a job that is due
//!  2. take the handle of the sleeper         2. if there is none, leave a handle of itself
//!  3. unpark it                              3. park
//! ```
//!
//! The first two steps of each side are under one lock. So if the shared thread does not find the job, the other thread
//! finds the handle. If it unparks the thread before that has parked, the thread does not park.
//!
//! Jobs run in the order in which they became due, so a job that always has more to do does not keep others waiting for
//! longer than one of its runs takes.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

#[cfg(leasehold_loom)]
pub(crate) mod modelled;

use core::task::Waker;
use core::time::Duration;
use std::collections::HashMap;
use std::io;
use std::time::Instant;

use foldhash::fast::FixedState;

use crate::collections::deadlines::{DeadlineKey, Deadlines};
use crate::collections::shrink::Shrink;
use crate::sync::panics::catch;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::thread::{self, Thread};
use crate::sync::wake::wake_all;
use crate::sync::{Lock, time};
use crate::threads::{fork, log, shared_crews};

/// Work that the shared thread does again and again for an owner, such as the sweeps of a table.
pub(crate) trait Job: Send + Sync {
    /// Does what there is to do, and does not panic. Returns for how long the job then has nothing to do, or `None` if
    /// it must run again at once.
    fn run(&self) -> Option<Duration>;
}

/// Names a job of the shared thread.
#[derive(Clone)]
pub(crate) struct JobId {
    thread: Arc<SharedThread>,
    number: u64,
}

/// Names a waker that the renewal thread is to wake.
pub(crate) struct RenewalId {
    thread: Arc<SharedThread>,
    key: DeadlineKey<Instant>,
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Sweeper,
    Renewals,
}

enum Task {
    Job(u64),
    Wake(Waker),
}

struct Entry {
    job: Weak<dyn Job>,
    /// When the job is due. `None` while it runs, and if it is due only when it is woken.
    due: Option<DeadlineKey<Instant>>,
}

#[derive(Default)]
struct Schedule {
    due: Deadlines<Instant, Task>,
    jobs: HashMap<u64, Entry, FixedState>,
    /// The number of the next job.
    next: u64,
    /// Whether the thread was started, and has not ended.
    is_running: bool,
    /// The thread, from when it finds nothing due until another thread wakes it.
    sleeper: Option<Thread>,
}

/// What the thread does next.
enum Next {
    Run(u64, Arc<dyn Job>),
    Wake(Waker),
    Sleep(Duration),
    End,
}

/// One of the two shared threads of a process.
pub(crate) struct SharedThread {
    role: Role,
    schedule: Lock<Schedule>,
    /// The [process](fork::process) that it belongs to. A forked child gets shared threads of its own.
    process: u64,
}

impl Schedule {
    /// Makes sure that a job is due at a time, or before. Does nothing if its owner has removed it.
    fn make_due(&mut self, number: u64, at: Instant) {
        let Some(entry) = self.jobs.get_mut(&number) else { return };
        if entry.due.is_some_and(|due| due.at <= at) {
            return;
        }
        if let Some(later) = entry.due.replace(self.due.insert(at, Task::Job(number))) {
            self.due.remove(later);
        }
    }

    /// Takes out the task that has been due for longest.
    fn next(&mut self, role: Role) -> Next {
        self.sleeper = None;
        if role == Role::Sweeper && self.jobs.is_empty() {
            self.is_running = false;
            self.jobs = HashMap::default();
            return Next::End;
        }
        let now = time::now();
        while let Some(task) = self.due.pop_due(now) {
            let number = match task {
                Task::Wake(waker) => return Next::Wake(waker),
                Task::Job(number) => number,
            };
            let entry = self.jobs.get_mut(&number).expect("a job that is due has an entry");
            entry.due = None;
            // If the owner is being dropped, it removes the entry.
            if let Some(job) = entry.job.upgrade() {
                return Next::Run(number, job);
            }
        }
        self.sleeper = Some(thread::current());
        Next::Sleep(self.due.first().map_or(Duration::MAX, |due| due - now))
    }
}

impl SharedThread {
    fn new(role: Role) -> Arc<Self> {
        Arc::new(Self { role, schedule: Lock::new(Schedule::default()), process: fork::process() })
    }

    /// Returns a shared thread of this process, or of this execution of a model.
    fn current(role: Role) -> Arc<Self> {
        fn both() -> [Arc<SharedThread>; 2] {
            [Role::Sweeper, Role::Renewals].map(SharedThread::new)
        }
        cfg_select! {
            any(leasehold_loom, leasehold_shuttle) => {
                crate::sync::model::lazy_static! {
                    static ref THREADS: [Arc<SharedThread>; 2] = both();
                }
                let threads = &*THREADS;
            }
            _ => {
                static THREADS: fork::PerProcess<[Arc<SharedThread>; 2]> = fork::PerProcess::new();
                let threads = THREADS.get_or_init(both);
            }
        }
        threads[role as usize].clone()
    }

    /// Returns whether this is a forked child's copy. It has no thread, and its lock may never be released.
    fn is_stale(&self) -> bool {
        self.process != fork::process()
    }

    /// Starts the thread unless it runs. The caller holds the lock.
    fn start(self: &Arc<Self>, schedule: &mut Schedule) -> io::Result<()> {
        if !schedule.is_running {
            let name = match self.role {
                Role::Sweeper => "leasehold-sweeper",
                Role::Renewals => "leasehold-renewals",
            };
            let shared = self.clone();
            thread::spawn(name, move || shared.run())?;
            schedule.is_running = true;
        }
        Ok(())
    }

    /// Adds a job to the sweeper thread, which runs it when it is woken. The thread does not keep the owner.
    ///
    /// # Errors
    ///
    /// The error of the system if the thread cannot be started.
    pub(crate) fn add(job: Weak<dyn Job>) -> io::Result<JobId> {
        let thread = Self::current(Role::Sweeper);
        let mut schedule = thread.schedule.lock();
        thread.start(&mut schedule)?;
        let number = schedule.next;
        schedule.next += 1;
        schedule.jobs.insert(number, Entry { job, due: None });
        drop(schedule);
        Ok(JobId { thread, number })
    }

    /// Makes the renewal thread wake a waker at some time. The waker must run no user code.
    ///
    /// # Errors
    ///
    /// The error of the system if the thread cannot be started.
    pub(crate) fn renew_at(at: Instant, waker: Waker) -> io::Result<RenewalId> {
        let thread = Self::current(Role::Renewals);
        let mut schedule = thread.schedule.lock();
        thread.start(&mut schedule)?;
        let is_first = schedule.due.first().is_none_or(|first| at < first);
        let key = schedule.due.insert(at, Task::Wake(waker));
        let sleeper = schedule.sleeper.take_if(|_| is_first);
        drop(schedule);
        sleeper.iter().for_each(Thread::unpark);
        Ok(RenewalId { thread, key })
    }

    fn run(&self) {
        log::never_block();
        loop {
            // A statement of its own, so that the lock is free afterwards.
            let next = self.schedule.lock().next(self.role);
            match next {
                Next::Run(number, job) => {
                    let pause = job.run();
                    // If all other handles of the owner are gone, this drops it, which may run code of the user's.
                    catch(|| drop(job));
                    let now = time::now();
                    if let Some(due) = now.checked_add(pause.unwrap_or_default()) {
                        self.schedule.lock().make_due(number, due);
                    }
                }
                // This catches the panic of a clock, so that other leases are still renewed.
                Next::Wake(waker) => wake_all([waker]),
                Next::Sleep(at_most) => thread::park_timeout(at_most.min(shared_crews::staff())),
                Next::End => return log::stand_in(),
            }
        }
    }
}

impl RenewalId {
    /// Returns whether it was set before a fork, and so never fires in this process.
    pub(crate) fn is_stale(&self) -> bool {
        self.thread.is_stale()
    }

    /// Removes the waker, unless it was woken.
    pub(crate) fn cancel(&self) {
        if !self.is_stale() {
            let task = self.thread.schedule.lock().due.remove(self.key);
            drop(task);
        }
    }
}

impl JobId {
    /// Makes the job due now, also if it is running.
    pub(crate) fn wake(&self) {
        if self.thread.is_stale() {
            return;
        }
        let mut schedule = self.thread.schedule.lock();
        schedule.make_due(self.number, time::now());
        let sleeper = schedule.sleeper.take();
        drop(schedule);
        sleeper.iter().for_each(Thread::unpark);
    }

    /// Removes the job. If it was the last one, the thread ends.
    pub(crate) fn remove(&self) {
        if self.thread.is_stale() {
            return;
        }
        let mut schedule = self.thread.schedule.lock();
        let entry = schedule.jobs.remove(&self.number);
        schedule.jobs.shrink_if_sparse();
        if let Some(due) = entry.as_ref().and_then(|entry| entry.due) {
            schedule.due.remove(due);
        }
        let sleeper = if schedule.jobs.is_empty() { schedule.sleeper.take() } else { None };
        drop(schedule);
        sleeper.iter().for_each(Thread::unpark);
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;
