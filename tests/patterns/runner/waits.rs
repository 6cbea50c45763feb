//! A pending wait and an unexpired limit each keep a job, and nothing else does.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, RawWaker, RawWakerVTable, Waker};
use std::time::Duration;

use fastrand::Rng;
use leasehold::runner::Running;
use leasehold::table::Revoke;
use leasehold::{Cause, Leases, Lost};

use super::{Executor, Job, hang};
use crate::patterns::claims::{Queue, claim};
use crate::support::channel::channel;
use crate::support::erased::on_clock;
use crate::support::pausing::{Pausing, has_paused, pause_at};
use crate::support::schedules::{Draw, for_each_seed};
use crate::support::{DISTANT_TIERS, Flag, LIMIT, RECLAIMED, TERM, Task, Tier, World};

const QUEUES: [fn() -> Queue; 3] = [Queue::new, Queue::of_leases, Queue::with_timers];

/// A job whose handler does nothing but lend it to the test.
struct Lent {
    queue: Queue,
    job: Job,
    _runner: (Executor, Running),
}

impl Lent {
    fn new(queue: Queue) -> Self {
        let queue = queue.filled(1);
        let mut executor = Executor::new(0);
        let (sender, jobs) = channel();
        let lend = move |job: Job| {
            sender.send(job.clone()).unwrap();
            hang(job)
        };
        let running = queue.jobs.runner("ann", TERM).spawn_tasks(executor.spawner(), lend).unwrap();
        executor.settle();
        Self { queue, job: jobs.try_recv().unwrap(), _runner: (executor, running) }
    }

    fn wait(&self) -> Wait {
        let event = Rc::new(Event::default());
        let (job, own) = (self.job.clone(), event.clone());
        Wait { task: Task::waiting(async move { job.renew_until(own.wait()).await }), event }
    }
}

#[derive(Default)]
struct Event {
    has_come: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Event {
    fn wait(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            self.waker.replace(Some(cx.waker().clone()));
            if self.has_come.get() { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}

/// A pinned `renew_until`.
struct Wait {
    task: Task<'static, Result<(), Lost>>,
    event: Rc<Event>,
}

impl Wait {
    fn send(&self) {
        self.event.has_come.set(true);
        self.event.waker.take().into_iter().for_each(Waker::wake);
    }
}

#[test]
fn a_wait_that_has_had_its_event_does_not_keep_a_job_that_renews_and_hangs() {
    for lent in QUEUES.map(|queue| Lent::new(queue())) {
        let wait = lent.wait();
        wait.send();
        lent.queue.world.pass(TERM / 2);
        lent.job.renew().unwrap();
        lent.queue.world.pass(TERM);
        assert!(lent.job.check().is_ok());
        lent.queue.world.pass(RECLAIMED - TERM);
        assert!(lent.job.check().is_err());
    }
}

#[test]
fn a_limit_outlasts_the_waits_that_begin_and_end_during_it() {
    for (queue, has_unpolled) in QUEUES.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let lent = Lent::new(queue());
        lent.job.renew_for(TERM * 10).unwrap();
        let mut wait = lent.wait();
        wait.send();
        assert_eq!(wait.task.run(), Some(Ok(())));
        let _unpolled = has_unpolled.then(|| lent.wait()).inspect(Wait::send);
        lent.queue.world.pass(TERM * 10);
        assert!(lent.job.check().is_ok());
        lent.queue.world.pass(RECLAIMED);
        assert!(lent.job.check().is_err());
    }
}

#[test]
fn a_slow_step_before_a_wait_is_measured() {
    for tier in DISTANT_TIERS {
        let lent = Lent::new(Queue::in_world(World::of(tier)));
        lent.queue.world.jump(TERM * 3 / 4);
        let _wait = lent.wait();
        let samples = lent.queue.world.leases.stats().renewal_remaining;
        assert_eq!((samples.count(), samples.sum()), (1, LIMIT - TERM * 3 / 4), "{tier:?}");
    }
}

#[test]
fn an_event_wakes_a_handler_that_has_polled_its_wait_once_and_dropped_it() {
    for lent in QUEUES.map(|queue| Lent::new(queue())) {
        let event = Rc::new(Event::default());
        let (job, own) = (lent.job.clone(), event.clone());
        let poll_once = poll_fn(move |cx| pin!(job.renew_until(own.wait())).poll(cx));
        let mut wait = Wait { task: Task::waiting(poll_once), event };
        wait.send();
        assert_eq!(wait.task.run(), Some(Ok(())));
    }
}

/// Returns a waker that borrows another one, as some combinators make them on the stack. Its clones are those of the other.
///
/// # Safety
///
/// `task` outlives the result.
unsafe fn borrowing(task: *const Waker) -> Waker {
    static VTABLE: RawWakerVTable = RawWakerVTable::new(clone, wake, wake, |_| {});
    fn clone(task: *const ()) -> RawWaker {
        // SAFETY: it is the waker that was borrowed.
        let clone = std::mem::ManuallyDrop::new(unsafe { &*task.cast::<Waker>() }.clone());
        RawWaker::new(clone.data(), clone.vtable())
    }
    fn wake(task: *const ()) {
        // SAFETY: as in `clone`.
        unsafe { &*task.cast::<Waker>() }.wake_by_ref();
    }
    // SAFETY: the functions only read `task`.
    unsafe { Waker::new(task.cast(), &VTABLE) }
}

#[test]
fn a_revocation_wakes_the_new_task_of_a_wait_whose_waker_has_the_address_of_the_former() {
    let lent = Lent::new(Queue::of_leases());
    let mut wait = Task::new(lent.job.renew_until(pending::<()>()));
    let tasks = [Flag::new(false), Flag::new(false)];
    let mut place = Box::new(Waker::noop().clone());
    for task in &tasks {
        *place = task.waker();
        // SAFETY: the waker is dropped before `place` changes.
        assert!(wait.poll_with(&unsafe { borrowing(&raw const *place) }).is_none());
    }
    drop(lent.queue.world.leases.revoke(1, TERM));
    assert!(tasks[1].is_set());
}

#[test]
fn a_job_on_a_blocked_executor_is_delivered_again_within_three_terms() {
    for healthy in (0..12).map(|halves| TERM / 2 * halves) {
        let queue = Queue::of_leases().filled(1);
        let mut first = claim(&queue.worker("ann"));
        let mut task = Task::waiting(first.renew_until(pending::<()>()));
        for _ in 0..healthy.as_secs() {
            queue.world.jump(Duration::from_secs(1));
            assert!(task.run().is_none());
        }
        let bob = queue.worker("bob");
        let mut next = Task::waiting(bob.next());
        queue.world.pass(TERM * 11 / 4);
        assert_eq!(next.run().unwrap().unwrap().attempt(), 2);
    }
    let lent = Lent::new(Queue::of_leases());
    let _wait = lent.wait();
    lent.queue.world.pass(TERM * 11 / 4);
    assert!(lent.job.check().is_err());
}

#[test]
fn a_handler_that_is_paused_at_any_reading_after_its_event_loses_its_job() {
    let has_reading = |reading: &u32| {
        let world = World::new();
        let clock = world.clock.clone();
        let table = on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap();
        let leases = Leases::with_distant_deadlines(&table, true);
        let lent = Lent::new(Queue { jobs: leases.clone().into(), world });
        let mut wait = lent.wait();
        wait.send();
        pause_at(*reading, move || {
            for _ in 0..3 * 8 {
                clock.advance(TERM / 8);
                leases.sweep();
            }
        });
        wait.task.run();
        let was_paused = has_paused();
        assert_eq!(lent.job.check().is_err(), was_paused, "reading {reading}");
        was_paused
    };
    assert!((0..).take_while(has_reading).count() > 0);
}

#[test]
fn a_job_in_the_table_takes_no_event_after_a_jump_beyond_the_longest_term() {
    let lent = Lent::new(Queue::in_world(World::of(Tier::DistantInTable)));
    let mut wait = lent.wait();
    lent.queue.world.clock.advance(Duration::from_secs(14 * 86_400));
    // The task is polled before the event's sender has woken it.
    wait.event.has_come.set(true);
    assert_eq!(wait.task.poll().unwrap().unwrap_err().cause, Cause::Expired);
}

#[test]
fn an_idle_job_is_delivered_again_when_the_table_cuts_its_grace_short() {
    let queue = Queue::in_world(World::shared()).filled(1);
    let mut first = claim(&queue.worker("ann"));
    first.renew_for(Duration::MAX).unwrap();
    let _reply = queue.world.leases.revoke(1, TERM * 60);
    let bob = queue.worker("bob");
    let mut next = Task::waiting(bob.next());
    queue.world.pass(TERM * 2);
    assert!(next.run().is_none());

    queue.world.table.revoke(&1, Revoke::Now).unwrap();
    queue.world.pass(RECLAIMED);
    assert_eq!(next.run().unwrap().unwrap().attempt(), 2);
}

/// What keeps a job, as two bounds of the time at which it expires.
#[derive(Default)]
struct Model {
    now: Duration,
    limit: Duration,
    /// The last call, and the last time at which a wait was pending.
    called: Duration,
    was_pending: Duration,
}

impl Model {
    fn valid_until(&self) -> Duration {
        (self.called.max(self.was_pending) + TERM).max(self.limit)
    }

    fn lost_after(&self) -> Duration {
        (self.called.max(self.limit) + RECLAIMED).max(self.was_pending + TERM * 13 / 8)
    }
}

#[test]
fn random_renewals_limits_and_waits_follow_the_rule() {
    for_each_seed(|seed| {
        let random = &mut Rng::with_seed(seed);
        let lent = Lent::new(random.pick(&QUEUES)());
        let mut model = Model::default();
        let mut waits: Vec<Wait> = Vec::new();
        for _ in 0..200 {
            let some = random.usize(..waits.len().max(1));
            let earlier_call = std::mem::replace(&mut model.called, model.now);
            match random.u8(..40) {
                0 | 1 => {
                    model.limit = Duration::ZERO;
                    lent.job.renew().unwrap();
                }
                2 => {
                    let limit = random.up_to(TERM * 4);
                    model.limit = model.now + limit;
                    lent.job.renew_for(limit).unwrap();
                }
                3..=5 if waits.len() < 3 => waits.push(lent.wait()),
                6 if !waits.is_empty() => drop(waits.remove(some)),
                7..=17 if waits.get(some).is_some_and(|wait| wait.task.is_woken()) => {
                    if let Some(ended) = waits[some].task.run() {
                        ended.unwrap();
                        waits.remove(some);
                    }
                }
                choice => {
                    model.called = earlier_call;
                    waits.get(some).filter(|_| choice > 36).inspect(|wait| wait.send());
                }
            }
            // A wait is pending until its event or a probe wakes its task.
            let step = TERM / 16;
            if waits.iter().any(|wait| !wait.event.has_come.get() && !wait.task.is_woken()) {
                model.was_pending = model.now + step;
            }
            model.now += step;
            lent.queue.world.jump(step);
            if lent.job.check().is_err() {
                return assert!(model.now + step > model.valid_until(), "lost early");
            }
            assert!(model.now <= model.lost_after(), "kept for too long");
        }
    });
}
