//! Probes of many tasks, on a manual clock and a model of tokio's scheduler.

use std::cell::Cell;
use std::collections::VecDeque;
use std::future::pending;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use fastrand::Rng;
use leasehold::{Acquire, Leases, Watch};
use support::schedules::{Draw, for_seeds, rounds};
use support::{RECLAIMED, TERM, Task, Tier, World};

/// A busy tokio thread takes one task in so many from its queue for wake-ups of other threads.
const REMOTE_EVERY: u32 = 31;
/// The time between two sweeps.
const STEP: Duration = TERM.checked_div(64).unwrap();

thread_local! {
    static IS_IN_POLL: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default)]
struct Queues {
    local: VecDeque<usize>,
    remote: VecDeque<usize>,
    is_queued: Vec<bool>,
}

struct Schedule(Arc<Mutex<Queues>>, usize);

impl Wake for Schedule {
    fn wake(self: Arc<Self>) {
        let queues = &mut *self.0.lock().unwrap();
        if !std::mem::replace(&mut queues.is_queued[self.1], true) {
            let queue = if IS_IN_POLL.get() { &mut queues.local } else { &mut queues.remote };
            queue.push_back(self.1);
        }
    }
}

/// A task that waits under a lease, for which a standby is queued.
struct Idler {
    wait: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    waker: Waker,
    /// The executor runs the task, but that does not poll its wait.
    is_hung: bool,
    polls: usize,
}

impl Idler {
    fn poll(&mut self) {
        let Some(wait) = self.wait.as_mut().filter(|_| !self.is_hung) else { return };
        self.polls += 1;
        IS_IN_POLL.set(true);
        if wait.as_mut().poll(&mut Context::from_waker(&self.waker)).is_ready() {
            self.wait = None;
        }
        IS_IN_POLL.set(false);
    }
}

#[derive(Clone, Copy, Debug)]
enum Mode {
    DistantDeadline,
    ProbedTimers,
}

const MODES: [Mode; 2] = [Mode::DistantDeadline, Mode::ProbedTimers];

#[derive(Clone, Copy, Debug)]
enum Load {
    Idle,
    /// Another task is always ready, and takes so long for each poll.
    Busy(Duration),
    Blocked,
}

struct Service {
    world: World,
    leases: Leases<u64>,
    queues: Arc<Mutex<Queues>>,
    tasks: Vec<Idler>,
    watches: Vec<Watch<u64>>,
    standbys: Vec<Task<'static, <Acquire<u64> as Future>::Output>>,
    polls: u32,
    /// The time that the busy task has not used yet.
    credit: Duration,
    longest_remote_queue: usize,
}

/// Stands for the busy task in a queue.
const BUSY: usize = usize::MAX;

impl Service {
    fn new(mode: Mode, count: usize) -> Self {
        Self::with_terms(mode, count, |_| TERM)
    }

    fn with_terms(mode: Mode, count: usize, term: impl Fn(u32) -> Duration) -> Self {
        let world = World::of(Tier::DistantInTable);
        let (world, leases) = match mode {
            Mode::DistantDeadline => {
                let world = World::of(Tier::Distant);
                (world.clone(), world.leases)
            }
            // Only the first leases on a table get distant deadlines.
            Mode::ProbedTimers => {
                (world.clone(), Leases::with_distant_deadlines(&world.table, false))
            }
        };
        let mut service = Self {
            world,
            leases,
            queues: Arc::default(),
            tasks: Vec::new(),
            watches: Vec::new(),
            standbys: Vec::new(),
            polls: 0,
            credit: Duration::ZERO,
            longest_remote_queue: 0,
        };
        (0..count).for_each(|number| service.spawn(term(number as u32)));
        service
    }

    fn spawn(&mut self, term: Duration) {
        let number = self.tasks.len();
        let mut lease = self.leases.holder("ann", term).acquire(number as u64).wait().unwrap();
        self.watches.push(lease.watch());
        self.standbys.push(Task::waiting(self.leases.holder("bob", TERM).acquire(number as u64)));
        self.queues.lock().unwrap().is_queued.push(false);
        let mut task = Idler {
            wait: Some(Box::pin(async move { _ = lease.renew_until(pending::<()>()).await })),
            waker: Arc::new(Schedule(self.queues.clone(), number)).into(),
            is_hung: false,
            polls: 0,
        };
        task.poll();
        self.tasks.push(task);
    }

    fn next_task(&mut self) -> Option<usize> {
        let queues = &mut *self.queues.lock().unwrap();
        self.longest_remote_queue = self.longest_remote_queue.max(queues.remote.len());
        self.polls += 1;
        let next = if self.polls % REMOTE_EVERY == 0 {
            queues.remote.pop_front().or_else(|| queues.local.pop_front())
        } else {
            queues.local.pop_front().or_else(|| queues.remote.pop_front())
        }?;
        if next != BUSY {
            queues.is_queued[next] = false;
        }
        Some(next)
    }

    /// Runs the executor for one step. Polls of the idle tasks take no time.
    fn execute(&mut self, load: Load) {
        let mut queues = self.queues.lock().unwrap();
        match load {
            Load::Blocked => return,
            Load::Busy(_) if !queues.local.contains(&BUSY) => queues.local.push_back(BUSY),
            _ => {}
        }
        drop(queues);
        self.credit += STEP;
        while !matches!(load, Load::Busy(poll) if self.credit < poll) {
            match (self.next_task(), load) {
                (Some(BUSY), Load::Busy(poll)) => {
                    self.credit -= poll;
                    self.queues.lock().unwrap().local.push_back(BUSY);
                }
                (Some(BUSY), _) => {}
                (Some(number), _) => self.tasks[number].poll(),
                (None, _) => return self.credit = Duration::ZERO,
            }
        }
    }

    fn run(&mut self, load: Load, time: Duration) {
        for _ in 0..time.as_micros() / STEP.as_micros() {
            self.world.jump(STEP);
            self.execute(load);
        }
    }

    /// Returns the numbers of the tasks that have lost their leases.
    fn lost(&self) -> Vec<usize> {
        (0..self.tasks.len()).filter(|number| self.watches[*number].check().is_err()).collect()
    }

    fn passed_on(&self) -> usize {
        self.standbys.iter().filter(|standby| standby.is_woken()).count()
    }

    fn hang(&mut self, hung: &[usize]) {
        hung.iter().for_each(|number| self.tasks[*number].is_hung = true);
    }
}

#[test]
fn a_busy_executor_loses_no_lease_and_a_blocked_one_loses_all() {
    for mode in MODES {
        // With the slowest polls, a wake-up from another thread takes half a term.
        let cases = [(1, 62), (2, 62), (3, 200), (12, 62), (12, 5_000), (300, 62), (1_500, 1_000)];
        for (count, polls_per_term) in cases {
            println!("{mode:?}, {count} tasks, {polls_per_term} polls per term");
            let busy = Load::Busy(TERM / polls_per_term);
            let mut service = Service::new(mode, count);
            service.run(busy, TERM * 4);
            assert_eq!(service.lost(), []);
            assert!(service.longest_remote_queue <= 4);
            assert!(service.tasks.iter().all(|task| task.polls > 1));

            service.run(Load::Blocked, TERM * 3);
            assert_eq!(service.passed_on(), count);
        }
    }
}

#[test]
fn a_stall_of_less_than_a_term_loses_no_lease_and_a_block_loses_all_whenever_they_begin() {
    for (mode, count) in MODES.into_iter().flat_map(|mode| [(mode, 2), (mode, 3), (mode, 100)]) {
        for begin in (0..16).map(|sixteenths| TERM + TERM / 16 * sixteenths) {
            println!("{mode:?}, {count} tasks, from {begin:?}");
            let busy = Load::Busy(TERM / 2_000);
            let mut service = Service::new(mode, count);
            service.run(busy, begin);
            service.run(Load::Blocked, TERM * 15 / 16);
            service.run(busy, begin + TERM);
            assert_eq!(service.lost(), []);
            assert!(service.longest_remote_queue <= 4);

            service.run(Load::Blocked, TERM * 3);
            assert_eq!(service.passed_on(), count);
        }
    }
}

#[test]
fn an_executor_that_resumes_after_a_flood_loses_only_its_scouts() {
    let mut service = Service::new(Mode::DistantDeadline, 300);
    service.run(Load::Idle, TERM * 2);
    service.run(Load::Blocked, TERM * 3 / 2);
    // It takes five terms to reach the last.
    service.run(Load::Busy(TERM / 2_000), TERM * 8);
    assert!(service.longest_remote_queue >= 300);
    assert!(service.lost().len() <= 4, "{:?}", service.lost());
}

#[test]
fn a_flood_of_short_leases_costs_no_long_lease_on_the_same_thread() {
    let term = |number| if number < 12 { TERM * 4 } else { TERM };
    let mut service = Service::with_terms(Mode::DistantDeadline, 600, term);
    service.run(Load::Idle, TERM * 2);
    service.run(Load::Blocked, TERM * 3 / 2);
    service.run(Load::Busy(TERM / 2_000), TERM * 16);
    assert!(service.longest_remote_queue > 500);
    assert!(service.lost().iter().all(|lost| *lost >= 12), "{:?}", service.lost());
}

#[test]
fn a_queue_of_lapsed_short_leases_costs_no_long_lease_on_the_same_thread() {
    let term = |number| if number < 12 { TERM * 4 } else { TERM };
    let mut service = Service::with_terms(Mode::DistantDeadline, 900, term);
    service.run(Load::Idle, TERM * 2);
    service.run(Load::Blocked, TERM * 3);
    // Leave only their tasks to keep the lapsed waits allocated.
    service.standbys.truncate(12);
    service.watches.truncate(12);
    service.run(Load::Busy(TERM / 2_000), TERM * 20);
    assert!(service.longest_remote_queue > 800);
    assert_eq!(service.passed_on(), 0);
}

/// A supervisor or a runner drops the tasks that have hung. That is no progress of a queue.
#[test]
fn dropping_hung_waits_does_not_delay_finding_the_next() {
    const NEXT: usize = 0;
    for mode in MODES {
        let mut service = Service::new(mode, 30);
        service.run(Load::Idle, TERM * 2);
        service.hang(&Vec::from_iter(10..30));
        service.run(Load::Idle, TERM * 4);
        assert_eq!(service.passed_on(), 20);
        // Leave only their tasks to keep the lapsed waits allocated.
        service.standbys.truncate(10);
        service.watches.truncate(10);

        service.hang(&[NEXT]);
        for number in 10..20 {
            service.tasks[number].wait = None;
            service.run(Load::Idle, TERM / 4);
        }
        assert!(service.standbys[NEXT].is_woken(), "{mode:?}");
        assert_eq!(service.passed_on(), 1);
    }
}

#[test]
fn a_line_that_grows_after_its_executor_has_blocked_is_still_found_in_time() {
    let mut service = Service::new(Mode::DistantDeadline, 2);
    service.run(Load::Idle, TERM / 4);
    service.run(Load::Blocked, TERM * 3 / 4);
    (0..50).for_each(|_| service.spawn(TERM));
    service.run(Load::Blocked, TERM * 2);
    assert!(service.standbys[..2].iter().all(Task::is_woken));
}

#[test]
fn different_terms_share_their_scouts() {
    let mut service = Service::with_terms(Mode::DistantDeadline, 300, |n| TERM + TERM / 100 * n);
    service.run(Load::Busy(TERM / 2_000), TERM * 5);
    assert_eq!(service.lost(), []);
    assert!(service.longest_remote_queue <= 4);
}

#[test]
fn a_task_is_probed_about_once_per_term() {
    let mut service = Service::new(Mode::DistantDeadline, 500);
    service.run(Load::Idle, TERM * 10);
    let polls: usize = service.tasks.iter().map(|task| task.polls - 1).sum();
    assert!((500 * 9..500 * 12).contains(&polls), "{polls}");
}

/// The tasks of a stopped executor on the same thread are hung waits too.
#[test]
fn hung_waits_among_thousands_are_found_and_no_others() {
    const COUNT: usize = 2_200;
    let some = [vec![0], vec![1_100], Vec::from_iter((0..COUNT).step_by(7))];
    let halves = [Vec::from_iter(0..1_100), Vec::from_iter(1_100..COUNT)];
    for (hung, limit) in
        some.into_iter().map(|it| (it, TERM * 5 / 2)).chain(halves.map(|it| (it, TERM * 3)))
    {
        println!("{} hung, from {}", hung.len(), hung[0]);
        let mut service = Service::new(Mode::DistantDeadline, COUNT);
        service.run(Load::Idle, TERM * 9 / 8);
        service.hang(&hung);
        service.run(Load::Idle, limit);
        assert_eq!(service.passed_on(), hung.len());
        assert_eq!(service.lost(), hung);
        assert!(service.longest_remote_queue <= 4);
    }
}

/// Runs until a scout has passed on its first probes from another thread. Returns it, and the last task that it has woken.
fn pace_once_on_another_thread(service: &mut Service) -> (usize, usize) {
    service.world.pass(TERM / 8);
    let pacer = service.next_task().unwrap();
    std::thread::scope(|scope| _ = scope.spawn(|| service.tasks[pacer].poll()));
    let mut queues = service.queues.lock().unwrap();
    assert_eq!(queues.local.pop_back(), Some(pacer));
    (pacer, queues.local.pop_back().unwrap())
}

/// Only the pacer's worker can run the task in its LIFO slot.
#[test]
fn a_pacer_that_blocks_its_worker_costs_no_neighbour_its_lease() {
    for count in [3, 12, 100] {
        let mut service = Service::new(Mode::DistantDeadline, count);
        let (pacer, neighbour) = pace_once_on_another_thread(&mut service);
        service.run(Load::Idle, TERM * 6);
        assert!(service.lost().iter().all(|lost| *lost == pacer), "{:?}", service.lost());

        // The other workers block too.
        service.run(Load::Blocked, TERM * 3);
        assert!(service.standbys[neighbour].is_woken());
    }
}

#[test]
fn a_hung_wait_is_found_although_its_pacer_has_gone() {
    let mut service = Service::new(Mode::DistantDeadline, 12);
    service.world.pass(TERM / 8);
    let pacer = service.next_task().unwrap();
    service.tasks[pacer].poll();
    service.tasks[pacer].wait = None;
    let hung = (pacer + 1) % 12;
    service.hang(&[hung]);
    service.run(Load::Idle, RECLAIMED + TERM / 2);
    assert!(service.standbys[hung].is_woken());
    assert_eq!(service.lost().len(), 2);
}

/// A pass through the run queue takes longer than the sweeper waits for a pacer, so every batch is closed early.
#[test]
fn a_crowded_executor_gets_every_probe_in_turn() {
    for (count, busy_tasks) in [(300, 200), (300, 400), (1_500, 200), (1_500, 400)] {
        println!("{count} waits, {busy_tasks} busy tasks");
        let busy = Load::Busy(TERM / 1_000);
        let mut service = Service::new(Mode::DistantDeadline, count);
        service.queues.lock().unwrap().local.extend(vec![BUSY; busy_tasks]);
        service.run(busy, TERM * 2);
        let hung = Vec::from_iter((0..count).step_by(count / 10));
        service.hang(&hung);

        // Each pass has 32 probes at least.
        let pass = TERM / 1_000 * busy_tasks as u32;
        service.run(busy, pass * count.div_ceil(32) as u32 + TERM * 3);
        assert_eq!(service.lost(), hung);
    }
}

#[test]
fn random_loads_stalls_pauses_and_hangs_lose_only_the_hung() {
    for_seeds(rounds(200, 20_000), |seed| {
        let random = &mut Rng::with_seed(seed);
        let mode = *random.pick(&MODES);
        let mut service = Service::new(mode, random.usize(1..70));
        let mut ended = Vec::new();
        for _ in 0..12 {
            let some = random.usize(..service.tasks.len());
            match random.u8(..6) {
                0 => (0..random.u8(..40)).for_each(|_| service.spawn(TERM)),
                1 => {
                    service.hang(&[some]);
                    ended.push(some);
                }
                2 => {
                    service.tasks[some].wait = None;
                    ended.push(some);
                }
                3 => service.run(Load::Blocked, random.up_to(TERM * 3 / 4)),
                // Timers do not survive a pause of the process.
                4 if matches!(mode, Mode::DistantDeadline) => service.world.jump(TERM * 100),
                _ => {}
            }
            let load =
                *random.pick(&[Load::Idle, Load::Busy(TERM / 1_000), Load::Busy(TERM / 5_000)]);
            service.run(load, TERM / 4 + random.up_to(TERM));
            assert!(service.lost().iter().all(|lost| ended.contains(lost)));
        }
        service.run(Load::Idle, TERM * 3);
        assert!(ended.iter().all(|number| service.standbys[*number].is_woken()));
        service.run(Load::Blocked, TERM * 3);
        assert_eq!(service.passed_on(), service.tasks.len());
    });
}
