//! Models of distant deadlines, strikes and probes. `docs/internals/idle.md` lists the races.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::runner::Job;
use leasehold::table::LeaseTable;
use leasehold::{Lease, Leases, Watch};
use loom::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::queues::Flag;
use super::{LIMIT, RECLAIMED, TERM, TICK, World};
use crate::support::{Identity, explore};

/// More than the time between two strikes.
const STRIKE: Duration = Duration::from_micros(3_010);
/// After so long without a poll, the sweeper finds a task quiet.
const QUIET: Duration = Duration::from_micros(5_500);

impl World {
    fn distant(has_fast_path: bool) -> Self {
        Self::with(|table| Leases::with_distant_deadlines(table, has_fast_path))
    }

    fn pass(&self, steps: u32, step: Duration) {
        for _ in 0..steps {
            self.clock.advance(step);
            self.sweeper()();
        }
    }

    /// Gives a woken task all its strikes, so that the next sweep makes it lapse.
    fn strike_thrice(&self) {
        self.pass(3, STRIKE);
        self.clock.advance(STRIKE);
    }

    /// Lets a wanted relay join its line, and its task become quiet. The last sweep sends the first probe.
    fn send_first_probe(&self) {
        self.pass(1, TERM / 4);
        self.pass(1, QUIET);
    }

    fn is_free(&self, key: u64) -> bool {
        self.holder("cat").acquire(key).if_free().wait().is_ok()
    }
}

/// A future that is polled only when a model says so.
struct Task<T> {
    future: Pin<Box<dyn Future<Output = T>>>,
    woken: Arc<Flag>,
}

impl<T> Task<T> {
    fn new(future: impl Future<Output = T> + 'static) -> Self {
        Self { future: Box::pin(future), woken: Arc::default() }
    }

    fn waiting(future: impl Future<Output = T> + 'static) -> Self {
        let mut task = Self::new(future);
        assert!(task.poll().is_pending());
        task
    }

    fn poll(&mut self) -> Poll<T> {
        self.future.as_mut().poll(&mut Context::from_waker(&self.woken.clone().into()))
    }

    /// Returns a racer that polls the task, and gives it back.
    fn polling(mut self) -> impl FnOnce() -> (Poll<T>, Self) {
        move || (self.poll(), self)
    }
}

/// An event that only its wake-up orders before the task's poll.
#[derive(Clone, Default)]
struct Event {
    has_come: Arc<AtomicBool>,
    waker: Rc<RefCell<Option<Waker>>>,
}

impl Event {
    fn wait(&self) -> impl Future<Output = ()> + use<> {
        let event = self.clone();
        poll_fn(move |cx| {
            event.waker.replace(Some(cx.waker().clone()));
            if event.has_come.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Returns a racer that sends the event with the waker that it has now.
    fn sender(&self) -> impl FnOnce() + use<> {
        let (has_come, waker) = (self.has_come.clone(), self.waker.take().unwrap());
        move || {
            has_come.store(true, Relaxed);
            waker.wake();
        }
    }

    fn wake_spuriously(&self) {
        self.waker.take().unwrap().wake();
    }

    /// Returns a task that waits for this under a lease, and returns the lease if that was valid.
    async fn under(self, mut lease: Lease<u64>) -> Option<Lease<u64>> {
        lease.renew_until(self.wait()).await.ok().map(|()| lease)
    }

    /// Waits once and gives up, so that this has the lease's waker.
    fn register(&self, lease: &mut Lease<u64>) {
        let wait = std::pin::pin!(lease.renew_until(self.wait()));
        assert!(wait.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}

/// No wake-up is lost, and a task that then does not run loses its lease.
#[test]
fn an_event_against_the_first_poll() {
    explore(3, &["ready", "woken"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let mut lease = world.take(1);
        event.register(&mut lease);
        let task = Task::new(event.clone().under(lease));
        let ((), (polled, task)) = outcomes.race_two(event.sender(), task.polling());
        assert!(polled.is_ready() || task.woken.take());
        world.pass(5, STRIKE + STRIKE / 10);
        assert!(world.is_free(1));
        outcomes.reach(if polled.is_ready() { "ready" } else { "woken" });
    });
}

/// The task replaces its waker while the sender takes it.
#[test]
fn an_event_against_a_task_that_has_moved() {
    explore(3, &["ready", "woken"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let mut task = Task::waiting(event.clone().under(world.take(1)));
        task.woken = Arc::default();
        let ((), (polled, task)) = outcomes.race_two(event.sender(), task.polling());
        assert!(polled.is_ready() || task.woken.take());
        outcomes.reach(if polled.is_ready() { "ready" } else { "woken" });
    });
}

/// The relay of key 2 makes a round due. That of key 1 is in this round or gets another.
#[test]
fn an_event_against_a_round_of_the_watchdog() {
    explore(2, &["lapsed"], |outcomes| {
        let world = World::distant(true);
        let [event, earlier] = [Event::default(), Event::default()];
        let _task = Task::waiting(event.clone().under(world.take(1)));
        let other = Task::waiting(earlier.clone().under(world.take(2)));
        earlier.wake_spuriously();
        drop(other);
        // This round finds a relay, and so sets the timer for one that finds none.
        world.pass(1, TERM / 4);
        world.clock.advance(TERM / 4);
        outcomes.race_two(event.sender(), world.sweeper());
        world.pass(5, STRIKE + STRIKE / 10);
        assert!(world.is_free(1));
        outcomes.reach("lapsed");
    });
}

/// A poll that finds the lease valid keeps it for good. Otherwise the key becomes free.
#[test]
fn a_poll_against_the_last_strike() {
    explore(2, &["kept", "lapsed"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let lease = world.take(1);
        let watch = lease.watch();
        let task = Task::waiting(event.clone().under(lease));
        event.wake_spuriously();
        world.strike_thrice();
        let ((polled, _task), ()) = outcomes.race_two(task.polling(), world.sweeper());
        world.pass(2, TERM);
        assert_eq!(watch.check().is_ok(), polled.is_pending());
        assert_eq!(world.is_free(1), polled.is_ready());
        outcomes.reach(if polled.is_pending() { "kept" } else { "lapsed" });
    });
}

/// A call that succeeds after a cancelled wait is not cut short by that wait's lapse.
#[test]
fn a_long_call_against_the_last_strike() {
    explore(2, &["kept", "lapsed"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let lease = Rc::new(RefCell::new(world.take(1)));
        let (lent, waited) = (lease.clone(), event.wait());
        #[expect(
            clippy::await_holding_refcell_ref,
            reason = "the task is dropped before the next borrow"
        )]
        let task = Task::waiting(async move { lent.borrow_mut().renew_until(waited).await });
        event.wake_spuriously();
        world.strike_thrice();
        let own = lease.clone();
        let call = move || {
            drop(task);
            own.borrow_mut().renew_for(Duration::MAX).is_ok()
        };
        let (is_kept, ()) = outcomes.race_two(call, world.sweeper());
        world.pass(1, TERM);
        assert_eq!(lease.borrow().check().is_ok(), is_kept);
        assert_eq!(world.is_free(1), !is_kept);
        outcomes.reach(if is_kept { "kept" } else { "lapsed" });
    });
}

/// The task never runs again, so the request gets its key if either side has noticed the other.
fn wait_against_request(has_fast_path: bool, is_exclusive: bool) {
    explore(2, &["granted"], move |outcomes| {
        let world = World::distant(has_fast_path);
        let ask = |holder: leasehold::Holder<u64>| async move {
            match is_exclusive {
                true => holder.as_rw().exclusive(1).await.unwrap(),
                false => holder.acquire(1).await.unwrap(),
            }
        };
        let Poll::Ready(lease) = Task::new(ask(world.holder("ann"))).poll() else {
            panic!("it is free")
        };
        let task = Task::new(Event::default().under(lease));
        let request = Task::new(ask(world.holder("bob")));
        let (_task, (_, request)) = outcomes.race_two(task.polling(), request.polling());
        world.pass(12, TERM / 4);
        assert!(request.woken.take());
        outcomes.reach("granted");
    });
}

#[test]
fn a_wait_against_the_first_request_in_the_index() {
    wait_against_request(true, false);
}

#[test]
fn a_wait_against_the_first_request_in_the_table() {
    wait_against_request(false, false);
}

#[test]
fn a_wait_against_the_first_request_for_an_exclusive_lease() {
    wait_against_request(true, true);
}

/// The sweeper finds the queue empty, and is about to stop probing.
#[test]
fn a_request_against_the_end_of_the_probes() {
    explore(2, &["granted"], |outcomes| {
        let world = World::distant(true);
        let mut task = Task::waiting(Event::default().under(world.take(1)));
        drop(Task::waiting(world.holder("cat").acquire(1)));
        world.send_first_probe();
        assert!(task.woken.take() && task.poll().is_pending());
        world.clock.advance(TERM);
        let request = Task::new(world.holder("bob").acquire(1));
        let ((_, request), ()) = outcomes.race_two(request.polling(), world.sweeper());
        world.pass(12, TERM / 4);
        assert!(request.woken.take());
        outcomes.reach("granted");
    });
}

/// The sweeper finds an active task's key unwanted, while a request comes and times out. The task's poll is older than that
/// request, so it still gets its probe.
#[test]
fn a_request_against_the_deferral_of_a_probe() {
    explore(2, &["lapsed"], |outcomes| {
        let world = World::distant(true);
        let lease = world.take(1);
        let watch = lease.watch();
        let mut task = Task::waiting(Event::default().under(lease));
        drop(Task::waiting(world.holder("cat").acquire(1)));
        world.pass(2, TERM / 4);
        assert!(task.poll().is_pending());
        world.clock.advance(TERM / 8);
        let request = world.holder("bob").acquire(1);
        outcomes.race_two(move || drop(Task::waiting(request)), world.sweeper());
        world.pass(12, TERM / 4);
        assert!(watch.check().is_err());
        outcomes.reach("lapsed");
    });
}

/// The task polls by itself just as the sweeper finds it quiet. It may get that one probe, but its poll counts otherwise.
#[test]
fn a_poll_against_the_end_of_its_activity() {
    explore(2, &["deferred", "probed"], |outcomes| {
        let world = World::distant(true);
        let task = Task::waiting(Event::default().under(world.take(1)));
        let request = Task::waiting(world.holder("bob").acquire(1));
        world.pass(1, TERM / 4);
        world.clock.advance(QUIET);
        let ((_, mut task), ()) = outcomes.race_two(task.polling(), world.sweeper());
        let is_probed = task.woken.take();
        assert!(!is_probed || task.poll().is_pending());
        world.pass(2, TERM / 4);
        assert!(!task.woken.take());

        // The task never runs again.
        world.pass(10, TERM / 4);
        assert!(request.woken.take());
        outcomes.reach(if is_probed { "probed" } else { "deferred" });
    });
}

/// The sweeper takes the waker that a cancelled wait has left, while the next wait finds it in place.
#[test]
fn a_new_wait_against_the_removal_of_the_former_waker() {
    explore(2, &["in place", "taken"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let mut lease = world.take(1);
        let _request = Task::waiting(world.holder("bob").acquire(1));
        let woken = Arc::<Flag>::default();
        let waker = Waker::from(woken.clone());
        let mut cancelled = Box::pin(lease.renew_until(pending::<()>()));
        assert!(cancelled.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        drop(cancelled);

        world.clock.advance(TERM / 4);
        let mut next = Box::pin(event.clone().under(lease));
        let poll = move || (next.as_mut().poll(&mut Context::from_waker(&waker)), next);
        let _next = outcomes.race_two(poll, world.sweeper());
        let is_taken = woken.take();
        event.sender()();
        assert!(is_taken || woken.take());
        outcomes.reach(if is_taken { "taken" } else { "in place" });
    });
}

/// A task that waits [under](Event::under) a lease.
type Waiter = Task<Option<Lease<u64>>>;

/// Returns three waiting tasks with a request behind each. The first is the scout, and the others are in its batch.
fn line_of_three(world: &World) -> ([Waiter; 3], [Watch<u64>; 3], impl Sized + use<>) {
    let leases = [1, 2, 3].map(|key| world.take(key));
    let mut watches = leases.each_ref().map(Lease::watch);
    let mut tasks = leases.map(|lease| Task::waiting(Event::default().under(lease)));
    let requests = [1, 2, 3].map(|key| Task::waiting(world.holder("bob").acquire(key)));
    world.send_first_probe();
    let scout = tasks.iter().position(|task| task.woken.take()).unwrap();
    tasks.swap(0, scout);
    watches.swap(0, scout);
    (tasks, watches, requests)
}

/// Lets time pass, and polls the tasks that are woken.
fn run_tasks(world: &World, tasks: &mut [Waiter], steps: u32) {
    for _ in 0..steps {
        world.pass(1, TERM / 4);
        while let Some(task) = tasks.iter_mut().find(|task| task.woken.take()) {
            assert!(task.poll().is_pending(), "a healthy task has lost its lease");
        }
    }
}

/// The sweeper gives up on the scout while that takes its turn. No relay of the batch drops out of the line.
#[test]
fn a_turn_against_the_closing_of_its_batch() {
    explore(2, &["closed", "taken"], |outcomes| {
        let world = World::distant(false);
        let ([scout, first, second], watches, _requests) = line_of_three(&world);
        world.clock.advance(TERM / 4);
        let ((_, scout), ()) = outcomes.race_two(scout.polling(), world.sweeper());
        let has_yielded = scout.woken.take();
        // No task runs again.
        world.pass(11, TERM / 4);
        assert!(watches.iter().all(|watch| watch.check().is_err()));
        drop((scout, first, second));
        outcomes.reach(if has_yielded { "taken" } else { "closed" });
    });
}

/// The sweeper marks a probe as overdue while the task answers it. The task keeps its lease, and is probed again.
#[test]
fn an_answer_against_the_start_of_its_strikes() {
    explore(2, &["kept"], |outcomes| {
        let world = World::distant(true);
        let task = Task::waiting(Event::default().under(world.take(1)));
        let request = Task::waiting(world.holder("bob").acquire(1));
        world.send_first_probe();
        assert!(task.woken.take());
        world.clock.advance(TERM / 16);
        let ((_, task), ()) = outcomes.race_two(task.polling(), world.sweeper());
        let mut tasks = [task];
        run_tasks(&world, &mut tasks, 6);
        assert!(!request.woken.take());
        world.pass(11, TERM / 4);
        assert!(request.woken.take());
        outcomes.reach("kept");
    });
}

/// The sweeper finds the task woken, and the task then polls without asking for probes. It stays in a line.
#[test]
fn a_poll_against_the_marking_of_its_probe() {
    explore(2, &["granted"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let mut tasks = [Task::waiting(event.clone().under(world.take(1)))];
        let request = Task::waiting(world.holder("bob").acquire(1));
        run_tasks(&world, &mut tasks, 5);
        world.clock.advance(TERM);
        event.wake_spuriously();
        let [task] = tasks;
        let _task = outcomes.race_two(task.polling(), world.sweeper());
        world.pass(16, TERM / 4);
        assert!(request.woken.take());
        outcomes.reach("granted");
    });
}

/// The pacer takes a task's waker while the task stores another. The task is woken or has answered.
#[test]
fn a_pacer_against_a_task_that_has_moved() {
    explore(2, &["kept"], |outcomes| {
        let world = World::distant(false);
        let ([scout, mut first, mut second], watches, _requests) = line_of_three(&world);
        first.woken = Arc::default();
        second.woken = Arc::default();
        let moved = move || [first, second].map(|task| task.polling()().1);
        let ((_, scout), [first, second]) = outcomes.race_two(scout.polling(), moved);
        let mut tasks = [scout, first, second];
        run_tasks(&world, &mut tasks, 16);
        assert!(watches.iter().all(|watch| watch.check().is_ok()));
        outcomes.reach("kept");
    });
}

/// An event that keeps its waker wakes the task, whether it comes before or after the wait is dropped.
#[test]
fn an_event_against_a_cancelled_wait() {
    explore(3, &["woken"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let lease = Rc::new(RefCell::new(world.take(1)));
        let (lent, waited) = (lease.clone(), event.wait());
        #[expect(clippy::await_holding_refcell_ref, reason = "nothing else borrows the lease")]
        let task = Task::waiting(async move { lent.borrow_mut().renew_until(waited).await });
        let woken = task.woken.clone();
        outcomes.race_two(event.sender(), move || drop(task));
        assert!(woken.take());
        outcomes.reach("woken");
    });
}

/// The request returns leases that stay valid, or starts again.
#[test]
fn a_request_for_several_keys_against_its_last_strike() {
    explore(2, &["granted", "lapsed"], |outcomes| {
        let world = World::distant(true);
        let mut second = world.take(2);
        second.renew_for(Duration::MAX).unwrap();
        let task = Task::waiting(world.leases.holder("bob", TERM * 2).acquire_all(vec![1, 2]));
        world.pass(1, TERM / 2);
        world.pass(1, QUIET * 2);
        world.pass(3, STRIKE * 2);
        drop(second);
        world.clock.advance(STRIKE * 2);
        let ((polled, _task), ()) = outcomes.race_two(task.polling(), world.sweeper());
        if let Poll::Ready(leases) = &polled {
            assert!(leases.as_ref().unwrap().iter().all(|lease| lease.check().is_ok()));
        }
        outcomes.reach(if polled.is_ready() { "granted" } else { "lapsed" });
    });
}

fn wait_against(interrupt: fn(&World)) {
    explore(2, &["at once", "woken"], move |outcomes| {
        let world = World::distant(true);
        let task = Task::new(Event::default().under(world.take(1)));
        let ((first, mut task), ()) = outcomes.race_two(task.polling(), move || interrupt(&world));
        assert!(first.is_ready() || task.woken.take() && task.poll().is_ready());
        outcomes.reach(if first.is_ready() { "at once" } else { "woken" });
    });
}

#[test]
fn a_distant_deadline_against_a_revocation() {
    wait_against(|world| drop(world.leases.revoke(1, TERM + TICK)));
}

#[test]
fn a_distant_deadline_against_a_takeover() {
    wait_against(|world| drop(world.holder("ann").reacquire(1).wait().unwrap()));
}

/// A scan that finds the distant deadline must not be the last.
#[test]
fn a_shorter_deadline_against_a_scan() {
    explore(3, &["reclaimed"], |outcomes| {
        let world = World::distant(true);
        let mut lease = world.take(1);
        lease.renew_for(Duration::MAX).unwrap();
        world.clock.advance(RECLAIMED);
        let renew = move || lease.renew().map(|_| lease).unwrap();
        let (_lease, ()) = outcomes.race_two(renew, world.sweeper());
        world.pass(1, RECLAIMED);
        assert_eq!(world.table.stats().expirations, 1);
        outcomes.reach("reclaimed");
    });
}

/// In the table, a watcher sets its timer by the deadline that it finds.
#[test]
fn a_shorter_deadline_against_a_new_watcher() {
    explore(2, &["woken"], |outcomes| {
        let world = World::distant(false);
        let mut lease = world.take(1);
        lease.renew_for(Duration::MAX).unwrap();
        let watcher = Task::new(lease.ended());
        let renew = move || lease.renew().map(|_| lease).unwrap();
        let (_lease, (_, watcher)) = outcomes.race_two(renew, watcher.polling());
        world.pass(1, LIMIT);
        assert!(watcher.woken.take());
        outcomes.reach("woken");
    });
}

/// The timer that keeps a deadline beyond the table's longest term does not undo a renewal.
#[test]
fn a_shorter_deadline_against_its_refresh() {
    explore(2, &["expired"], |outcomes| {
        let clock = ManualClock::new();
        let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let table = table.max_term(TERM * 8).sweep_by_hand().build().unwrap();
        let leases = Leases::<u64>::with_distant_deadlines(&table, false);
        let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
        lease.renew_for(Duration::MAX).unwrap();
        clock.advance(TERM * 4);
        let renew = move || lease.renew().map(|_| lease).unwrap();
        let (lease, _) = outcomes.race_two(renew, move || leases.sweep());
        clock.advance(LIMIT);
        assert!(lease.check().is_err());
        outcomes.reach("expired");
    });
}

/// The wait lapses while its slot goes to the next lease. It is leaked, so that it lapses in every schedule. Otherwise that
/// takes a pause of the sweeper just after the last strike, which loom does not reach in time.
#[test]
fn a_lapse_against_the_next_lease_in_the_slot() {
    explore(2, &["kept"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let ann = world.holder("ann");
        let mut lease = ann.acquire(1).wait().unwrap();
        let mut wait = Box::pin(lease.renew_until(event.wait()));
        assert!(wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        std::mem::forget(wait);
        let relay = event.waker.take().unwrap();
        relay.wake_by_ref();
        world.strike_thrice();
        let replace = move || {
            drop(lease);
            ann.acquire(2).wait().unwrap()
        };
        let (next, ()) = outcomes.race_two(replace, world.sweeper());
        assert_eq!(next.remaining(), LIMIT);
        outcomes.reach("kept");
    });
}

/// One future leaves its cell to the next, while the lease ends.
#[test]
fn watchers_in_turn_against_the_end() {
    explore(3, &["at once", "woken"], |outcomes| {
        let world = World::distant(true);
        let lease = world.take(1);
        let first = Task::waiting(lease.ended());
        let second = Task::new(lease.ended());
        let replace = move || {
            drop(first);
            second.polling()()
        };
        let ((polled, second), ()) = outcomes.race_two(replace, move || drop(lease));
        assert!(polled.is_ready() || second.woken.take());
        outcomes.reach(if polled.is_ready() { "at once" } else { "woken" });
    });
}

/// Returns a job whose handler hangs, and what keeps its runner alive.
fn lend_job(world: &World) -> (Job<u64, u64>, impl Sized + use<>) {
    let jobs = Claims::<u64, u64>::from(world.leases.clone());
    jobs.push(1, 1).unwrap();
    let ((spawn, spawned), (lend, lent)) = (mpsc::channel(), mpsc::channel());
    let handler = move |job: Job<u64, u64>| {
        lend.send(job).unwrap();
        pending::<Result<(), String>>()
    };
    let running = jobs.runner("ann", TERM).spawn_tasks(move |task| _ = spawn.send(task), handler);
    let mut tasks = Vec::new();
    loop {
        tasks.extend(spawned.try_iter().map(Task::new));
        tasks.iter_mut().for_each(|task| assert!(task.poll().is_pending()));
        if let Ok(job) = lent.try_recv() {
            return (job, (tasks, running, jobs));
        }
    }
}

/// A renewal that succeeds gives the job one term, whatever its last wait does meanwhile.
#[test]
fn a_jobs_renewal_against_the_lapse_of_its_last_wait() {
    explore(2, &["kept", "lapsed"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let (job, _runner) = lend_job(&world);
        let (own, waited) = (job.clone(), event.wait());
        let _wait = Task::waiting(async move { own.renew_until(waited).await });
        event.wake_spuriously();
        world.strike_thrice();
        let own = job.clone();
        let (is_kept, ()) = outcomes.race_two(move || own.renew().is_ok(), world.sweeper());
        world.pass(1, TERM);
        assert_eq!(job.check().is_ok(), is_kept);
        world.pass(1, LIMIT - TERM);
        assert!(job.check().is_err());
        outcomes.reach(if is_kept { "kept" } else { "lapsed" });
    });
}

/// Each wait may find the other still pending. The job has one more term all the same.
#[test]
fn the_ends_of_a_jobs_two_waits() {
    explore(2, &["expired"], |outcomes| {
        let world = World::distant(true);
        let (job, _runner) = lend_job(&world);
        let [first, second] = [job.clone(), job.clone()]
            .map(|job| Task::waiting(async move { job.renew_until(pending::<()>()).await }));
        outcomes.race_two(move || drop(first), move || drop(second));
        world.clock.advance(TERM);
        assert!(job.check().is_ok());
        world.clock.advance(LIMIT - TERM);
        assert!(job.check().is_err());
        outcomes.reach("expired");
    });
}

/// A wait that is polled again counts once, whether or not it had lapsed: it keeps the job, and its next lapse ends that.
#[test]
fn a_jobs_poll_against_the_last_strike() {
    explore(2, &["kept"], |outcomes| {
        let (world, event) = (World::distant(true), Event::default());
        let (job, _runner) = lend_job(&world);
        // So the job outlives the first lapse.
        job.renew_for(2 * TERM).unwrap();
        let (own, waited) = (job.clone(), event.wait());
        let task = Task::waiting(async move { own.renew_until(waited).await });
        event.wake_spuriously();
        world.strike_thrice();
        let ((polled, mut task), ()) = outcomes.race_two(task.polling(), world.sweeper());
        assert!(polled.is_pending());

        // The task answers its probes until the limit has passed.
        for _ in 0..6 {
            world.pass(1, TERM / 2);
            assert!(task.poll().is_pending());
        }
        event.wake_spuriously();
        world.strike_thrice();
        world.pass(2, TERM);
        assert!(job.check().is_err());
        outcomes.reach("kept");
    });
}

/// With timers, the sender lowers the limit, which the renewal sets.
#[test]
fn a_jobs_renewal_against_the_event_of_its_last_wait() {
    explore(2, &["expired"], |outcomes| {
        let (world, event) = (World::new(), Event::default());
        let (job, _runner) = lend_job(&world);
        let (own, waited) = (job.clone(), event.wait());
        let _wait = Task::waiting(async move { own.renew_until(waited).await });
        let own = job.clone();
        outcomes.race_two(move || own.renew().unwrap(), event.sender());
        world.pass(4, TERM / 2);
        assert!(job.check().is_err());
        outcomes.reach("expired");
    });
}

/// The renewal moves the deadline back, and the revocation moves it to the end of the grace.
fn shorter_deadline_against_revocation(has_fast_path: bool) {
    explore(2, &["renewed", "revoked"], move |outcomes| {
        let world = World::distant(has_fast_path);
        let mut lease = world.take(1);
        lease.renew_for(TERM * 6).unwrap();
        let leases = world.leases.clone();
        let renew = move || (lease.renew().is_ok(), lease);
        let revoke = move || drop(leases.revoke(1, TERM * 60));
        let ((is_renewed, lease), ()) = outcomes.race_two(renew, revoke);
        assert_eq!(lease.remaining(), TERM * 60);
        outcomes.reach(if is_renewed { "renewed" } else { "revoked" });
    });
}

#[test]
fn a_shorter_deadline_against_a_revocation_in_the_index() {
    shorter_deadline_against_revocation(true);
}

#[test]
fn a_shorter_deadline_against_a_revocation_in_the_table() {
    shorter_deadline_against_revocation(false);
}
