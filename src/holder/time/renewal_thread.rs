//! The thread that renews leases in the background, one for the process.
//!
//! It does nothing else: it ends no lease and wakes no task, so that a waker or a listener that blocks never costs
//! another holder its lease. It sleeps until the next renewal, by the system's clock. The first renewal starts it.
//!
//! A process that was forked off has the memory of the old one, and only one of its threads. There, a lease is renewed
//! when its work asks for it again, which starts the thread again. So leases whose workers stayed behind expire.

use core::mem;
use core::task::Waker;
use core::time::Duration;
use std::collections::BTreeMap;
use std::time::Instant;

use crate::sync::std_once::OnceLock;
use crate::sync::thread::{self, Thread};
use crate::sync::wake::wake_all;
use crate::sync::{Mutex, fork, time};

/// A timer of this thread: when it fires, a number of its own, and the process in which it was set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ThreadTimer(Instant, u64, u64);

impl ThreadTimer {
    /// Returns whether it was set in this process, and not before a fork.
    pub(crate) fn is_of_this_process(self) -> bool {
        self.2 == fork::process()
    }
}

#[derive(Default)]
struct Schedule {
    due: BTreeMap<ThreadTimer, Waker>,
    /// How many timers there have been.
    count: u64,
    /// The process that the thread was started in.
    process: Option<u64>,
    /// The thread, as soon as it runs. Before it sleeps, it looks at what is due.
    thread: Option<Thread>,
}

/// The schedule of a process, and that of a child process that was forked. The child does not use its copy of this one,
/// as another thread may have had the lock.
#[derive(Default)]
struct OfProcess {
    schedule: Mutex<Schedule>,
    of_child: OnceLock<Box<OfProcess>>,
}

/// Returns the schedule of this process, also after a fork.
fn schedule() -> &'static Mutex<Schedule> {
    static FIRST: OnceLock<Box<OfProcess>> = OnceLock::new();
    let mut own = FIRST.get_or_init(|| {
        fork::watch();
        Box::default()
    });
    for _ in 0..fork::generation() {
        own = own.of_child.get_or_init(Box::default);
    }
    &own.schedule
}

/// Sets a timer that wakes a waker on the thread when some time has passed. `None`: the system refused to start the
/// thread.
pub(crate) fn set(after: Duration, waker: &Waker) -> Option<ThreadTimer> {
    let process = fork::process();
    let mut schedule = schedule().lock();
    if schedule.process != Some(process) {
        thread::spawn("leasehold-renewals", run).ok()?;
        schedule.process = Some(process);
        schedule.thread = None;
        schedule.due.clear();
    }
    schedule.count += 1;
    let timer = ThreadTimer(time::now() + after, schedule.count, process);
    schedule.due.insert(timer, waker.clone());
    let is_first = schedule.due.first_key_value().is_some_and(|(first, _)| *first == timer);
    if let Some(thread) = schedule.thread.as_ref().filter(|_| is_first) {
        thread.unpark();
    }
    Some(timer)
}

/// Cancels a timer, unless it has fired.
pub(crate) fn cancel(timer: ThreadTimer) {
    let waker = schedule().lock().due.remove(&timer);
    drop(waker);
}

/// Wakes what is due, on the thread, for as long as the process runs.
fn run() {
    schedule().lock().thread = Some(thread::current());
    loop {
        let now = time::now();
        let mut schedule = schedule().lock();
        let later = schedule.due.split_off(&ThreadTimer(now, u64::MAX, 0));
        let due = mem::replace(&mut schedule.due, later);
        let next = schedule.due.first_key_value().map(|(next, _)| next.0);
        drop(schedule);
        if !due.is_empty() {
            // A clock may panic: the others are renewed all the same.
            wake_all(due.into_values());
        } else if let Some(next) = next {
            time::park_until(next);
        } else {
            thread::park();
        }
    }
}
