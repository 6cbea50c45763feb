//! A model of tokio's scheduler, whose time passes in steps.
//!
//! Each worker polls on a thread of its own, as the crate sorts tasks by their thread. Only one runs at a time.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use support::channel::{Receiver, Sender, channel};
use support::{Flag, TERM};

/// A busy worker takes one task in so many from the global queue.
pub(super) const GLOBAL_EVERY: u32 = 31;
/// The time between two sweeps.
pub(super) const STEP: Duration = TERM.checked_div(64).unwrap();
/// The time that a task of a burst takes.
const SPAWNED_POLL: Duration = STEP.checked_div(4).unwrap();

pub(super) type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    Idle,
    /// Each worker has another task that is always ready, and takes so long for each poll.
    Busy(Duration),
    Blocked,
}

/// Where the wake-up of an event comes from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Source {
    /// From a worker, as for a timer or a socket.
    Worker,
    /// As for `spawn_blocking`.
    OtherThread,
}

/// Why a task is queued.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Event,
    Yield,
    /// A probe, or the loss of its lease.
    Crate,
}

#[derive(Clone, Copy, PartialEq)]
enum Entry {
    Task(usize),
    Busy,
    /// One of a burst.
    Spawned,
}

/// What the runtime knows of a task. Times without a remark exclude pauses of the process.
#[derive(Default)]
pub(super) struct Record {
    queued: Option<(Duration, Cause)>,
    timer: Option<(Duration, Source, Waker)>,
    /// The times of its last two polls that an event has caused, on the clock.
    own_polls: [Option<Duration>; 2],
    /// The runtime runs the task, but that does not poll its wait.
    pub(super) is_hung: bool,
    pub(super) polls: usize,
    /// How often the crate has woken it.
    pub(super) probes: usize,
    /// The time between its own polls before its latest probe, and up to that, whichever was longer.
    pub(super) gap_before_probe: Option<Duration>,
    pub(super) longest_delay: Duration,
}

#[derive(Default)]
struct Worker {
    local: VecDeque<Entry>,
    /// The task that this worker has woken last. No other can steal it.
    lifo: Option<Entry>,
    polls: u32,
    /// The time that it has not used yet.
    credit: Duration,
}

/// The state that wakers share with the runtime.
#[derive(Default)]
pub(super) struct Queues {
    pub(super) tasks: Vec<Record>,
    global: VecDeque<Entry>,
    workers: Vec<Worker>,
    /// The worker whose thread is running, and its task.
    running: Option<(usize, Option<usize>)>,
    is_sending_event: bool,
    pub(super) now: Duration,
    paused_for: Duration,
    pub(super) longest_global_queue: usize,
    /// The longest time that a task has been queued, since a test has reset this.
    pub(super) longest_delay: Duration,
}

impl Queues {
    fn clock(&self) -> Duration {
        self.now + self.paused_for
    }

    fn schedule(&mut self, number: usize) {
        let cause = match self.running {
            _ if self.is_sending_event => Cause::Event,
            Some((_, task)) if task == Some(number) => Cause::Yield,
            _ => Cause::Crate,
        };
        let clock = self.clock();
        let task = &mut self.tasks[number];
        if task.queued.is_some() {
            return;
        }
        task.queued = Some((self.now, cause));
        if cause == Cause::Crate {
            task.probes += 1;
            task.gap_before_probe = match task.own_polls {
                [Some(earlier), Some(last)] => Some((last - earlier).max(clock - last)),
                _ => None,
            };
        }

        let entry = Entry::Task(number);
        let has_lifo_slots = self.workers.len() > 1;
        match self.running.map(|(worker, _)| &mut self.workers[worker]) {
            None => self.global.push_back(entry),
            Some(worker) if has_lifo_slots && cause != Cause::Yield => {
                worker.local.extend(worker.lifo.replace(entry));
            }
            Some(worker) => worker.local.push_back(entry),
        }
    }

    fn next_entry(&mut self, index: usize) -> Option<Entry> {
        let worker = &mut self.workers[index];
        if let Some(entry) = worker.lifo.take() {
            return Some(entry);
        }
        worker.polls += 1;
        let own = if worker.polls.is_multiple_of(GLOBAL_EVERY) {
            self.global.pop_front().or_else(|| worker.local.pop_front())
        } else {
            worker.local.pop_front().or_else(|| self.global.pop_front())
        };
        own.or_else(|| self.workers.iter_mut().find_map(|other| other.local.pop_front()))
    }

    fn measure(&mut self) {
        self.longest_global_queue = self.longest_global_queue.max(self.global.len());
        for task in &mut self.tasks {
            let delay = task.queued.map_or(Duration::ZERO, |(since, _)| self.now - since);
            task.longest_delay = task.longest_delay.max(delay);
            self.longest_delay = self.longest_delay.max(delay);
        }
    }
}

/// A task's access to its runtime, and its waker.
pub(super) struct Handle {
    queues: Arc<Mutex<Queues>>,
    number: usize,
}

impl Wake for Handle {
    fn wake(self: Arc<Self>) {
        self.queues.lock().unwrap().schedule(self.number);
    }
}

impl Handle {
    /// Waits for an event that comes after some time. A task has one at a time.
    pub(super) fn sleep(&self, time: Duration, source: Source) -> impl Future<Output = ()> {
        let end = self.queues.lock().unwrap().clock() + time;
        poll_fn(move |cx| {
            let mut queues = self.queues.lock().unwrap();
            if queues.clock() >= end {
                queues.tasks[self.number].timer = None;
                return Poll::Ready(());
            }
            queues.tasks[self.number].timer = Some((end, source, cx.waker().clone()));
            Poll::Pending
        })
    }
}

/// Polls futures on another thread.
struct Thread {
    polls: Sender<(Work, Waker)>,
    results: Receiver<Option<Work>>,
}

impl Thread {
    fn start() -> Self {
        let (polls, requests) = channel();
        let (replies, results) = channel();
        std::thread::spawn(move || {
            while let Ok((work, waker)) = requests.recv() {
                _ = replies.send(poll_here(work, &waker));
            }
        });
        Self { polls, results }
    }
}

/// Polls a future, and returns it unless it is ready.
fn poll_here(mut work: Work, waker: &Waker) -> Option<Work> {
    work.as_mut().poll(&mut Context::from_waker(waker)).is_pending().then_some(work)
}

/// A `block_on` inside a task.
struct Nested {
    worker: usize,
    work: Work,
    woken: Flag,
}

pub(super) struct Runtime {
    queues: Arc<Mutex<Queues>>,
    tasks: Vec<(Option<Work>, Waker)>,
    /// For all workers but the first, which is the test's own thread.
    threads: Vec<Thread>,
    nested: Option<Nested>,
    steps: usize,
}

impl Runtime {
    pub(super) fn new(workers: usize) -> Self {
        let mut queues = Queues::default();
        queues.workers.resize_with(workers, Worker::default);
        Self {
            queues: Arc::new(Mutex::new(queues)),
            tasks: Vec::new(),
            threads: (1..workers).map(|_| Thread::start()).collect(),
            nested: None,
            steps: 0,
        }
    }

    pub(super) fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap()
    }

    pub(super) fn workers(&self) -> usize {
        self.threads.len() + 1
    }

    /// Adds a task, and polls it once. Each step has another worker for that.
    pub(super) fn spawn(&mut self, start: impl FnOnce(Handle) -> Work) {
        let number = self.tasks.len();
        let handle = || Handle { queues: self.queues.clone(), number };
        self.queues().tasks.push(Record::default());
        let task = (Some(start(handle())), Arc::new(handle()).into());
        self.tasks.push(task);
        self.poll(self.steps % self.workers(), number);
    }

    pub(super) fn abort(&mut self, number: usize) {
        let timer = self.queues().tasks[number].timer.take();
        drop(timer);
        self.tasks[number].0 = None;
    }

    /// Spawns so many short tasks from another thread that the workers take this time for them.
    pub(super) fn spawn_burst(&self, time: Duration) {
        let count = time.div_duration_f64(SPAWNED_POLL) as usize * self.workers();
        self.queues().global.extend(vec![Entry::Spawned; count]);
    }

    /// Adds tasks that are always ready to the first worker, for as long as the load is [busy](Load::Busy).
    pub(super) fn crowd(&self, count: usize) {
        self.queues().workers[0].local.extend(vec![Entry::Busy; count]);
    }

    pub(super) fn global_queue_len(&self) -> usize {
        self.queues().global.len()
    }

    /// Blocks a worker in a `block_on` of its own, until the future is ready.
    pub(super) fn block_on(&mut self, worker: usize, work: Work) {
        self.nested = Some(Nested { worker, work, woken: Flag::new(true) });
        self.poll_nested();
    }

    fn poll_nested(&mut self) {
        while let Some(nested) = self.nested.take_if(|it| it.woken.is_set()) {
            nested.woken.clear();
            let work = self.poll_on((nested.worker, None), nested.work, &nested.woken.waker());
            self.nested = work.map(|work| Nested { work, ..nested });
        }
    }

    fn poll_on(&self, running: (usize, Option<usize>), work: Work, waker: &Waker) -> Option<Work> {
        self.queues().running = Some(running);
        let left = match running.0.checked_sub(1).map(|index| &self.threads[index]) {
            None => poll_here(work, waker),
            Some(thread) => {
                assert!(thread.polls.send((work, waker.clone())).is_ok());
                thread.results.recv().unwrap()
            }
        };
        self.queues().running = None;
        left
    }

    fn poll(&mut self, worker: usize, number: usize) {
        let mut queues = self.queues();
        let clock = queues.clock();
        let record = &mut queues.tasks[number];
        let cause = record.queued.take().map_or(Cause::Event, |(_, cause)| cause);
        if record.is_hung {
            return;
        }
        record.polls += 1;
        if cause == Cause::Event {
            record.own_polls = [record.own_polls[1], Some(clock)];
        }
        drop(queues);
        if let Some(work) = self.tasks[number].0.take() {
            self.tasks[number].0 =
                self.poll_on((worker, Some(number)), work, &self.tasks[number].1);
        }
    }

    /// Lets a worker poll the first task of the global queue, and nothing else. Returns that task.
    pub(super) fn poll_first(&mut self, worker: usize) -> usize {
        let Some(Entry::Task(number)) = self.queues().global.pop_front() else { panic!("no task") };
        self.poll(worker, number);
        number
    }

    pub(super) fn lifo_task(&self, worker: usize) -> Option<usize> {
        let Entry::Task(number) = self.queues().workers[worker].lifo? else { return None };
        Some(number)
    }

    /// Lets time pass in which no thread of the process runs.
    pub(super) fn pause(&self, time: Duration) {
        self.queues().paused_for += time;
    }

    /// Runs for one step. Polls of the tasks under test take no time.
    pub(super) fn step(&mut self, load: Load) {
        self.queues().now += STEP;
        self.send_events(Source::OtherThread, None);
        self.queues().measure();
        if matches!(load, Load::Blocked) {
            return;
        }
        self.poll_nested();

        // Each worker is the first in turn, so that tasks move between them.
        self.steps += 1;
        let blocked = self.nested.as_ref().map(|it| it.worker);
        for turn in 0..self.workers() {
            let worker = (self.steps + turn) % self.workers();
            if Some(worker) != blocked {
                self.send_events(Source::Worker, Some(worker));
                self.run_worker(worker, load);
            }
        }
    }

    fn send_events(&self, source: Source, worker: Option<usize>) {
        let mut queues = self.queues();
        let clock = queues.clock();
        let is_due = |timer: &mut (Duration, Source, Waker)| timer.0 <= clock && timer.1 == source;
        let due = Vec::from_iter(queues.tasks.iter_mut().filter_map(|it| it.timer.take_if(is_due)));
        queues.running = worker.map(|worker| (worker, None));
        queues.is_sending_event = true;
        drop(queues);

        for (_, _, waker) in due {
            waker.wake();
        }
        let mut queues = self.queues();
        queues.running = None;
        queues.is_sending_event = false;
    }

    fn run_worker(&mut self, index: usize, load: Load) {
        let shared = self.queues.clone();
        let mut queues = shared.lock().unwrap();
        let worker = &mut queues.workers[index];
        if matches!(load, Load::Busy(_)) && !worker.local.contains(&Entry::Busy) {
            worker.local.push_back(Entry::Busy);
        }
        worker.credit += STEP;
        let mut credit = worker.credit;
        let longest_poll = if let Load::Busy(poll) = load { poll } else { SPAWNED_POLL };

        while credit >= longest_poll {
            match (queues.next_entry(index), load) {
                (Some(Entry::Busy), Load::Busy(poll)) => {
                    credit -= poll;
                    queues.workers[index].local.push_back(Entry::Busy);
                }
                (Some(Entry::Busy), _) => {}
                (Some(Entry::Spawned), _) => credit = credit.saturating_sub(SPAWNED_POLL),
                (Some(Entry::Task(number)), _) => {
                    drop(queues);
                    self.poll(index, number);
                    queues = shared.lock().unwrap();
                }
                (None, _) => credit = Duration::ZERO,
            }
        }
        queues.workers[index].credit = credit;
    }
}

impl Drop for Runtime {
    /// A timer's waker owns its task's waker, and so the queues.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            (0..self.tasks.len()).for_each(|number| self.abort(number));
        }
    }
}
