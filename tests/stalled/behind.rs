//! An executor that is far behind, and not blocked.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use std::time::Duration;

use super::queues::{self, ASK, Ask, Held, Queue, Request, STEP, TERM};
use crate::support::schedules::sized;

/// The numbers of the tasks that were woken since the executor last checked.
type Inbox = Arc<Mutex<Vec<usize>>>;

struct Number(usize, Inbox);

impl Wake for Number {
    fn wake(self: Arc<Self>) {
        self.1.lock().unwrap().push(self.0);
    }
}

/// Polls tasks in the order of their wake-ups, each `lag` steps later.
struct Executor<'a> {
    queue: &'a Queue,
    lag: u32,
    step: u32,
    tasks: Vec<Option<(Request, Waker)>>,
    inbox: Inbox,
    /// The woken tasks, and the steps at which they are due.
    scheduled: VecDeque<(u32, usize)>,
    polls: usize,
    grants: usize,
    /// They are released in the next step.
    held: Vec<Held>,
}

impl<'a> Executor<'a> {
    fn new(queue: &'a Queue, lag: u32) -> Self {
        Self {
            queue,
            lag,
            step: 0,
            tasks: Vec::new(),
            inbox: Inbox::default(),
            scheduled: VecDeque::new(),
            polls: 0,
            grants: 0,
            held: queue.fill(),
        }
    }

    fn spawn(&mut self, ask: Ask) {
        match self.queue.ask(ask) {
            Ok(held) => self.held.push(held),
            Err(mut request) => {
                let waker = Waker::from(Arc::new(Number(self.tasks.len(), self.inbox.clone())));
                assert!(request.poll_with(&waker).is_none());
                self.tasks.push(Some((request, waker)));
            }
        }
    }

    /// Lets a step pass, and polls at most `budget` tasks.
    fn run(&mut self, step: Duration, budget: usize) {
        self.held.clear();
        self.queue.jump(step);
        self.step += 1;
        for number in self.inbox.lock().unwrap().drain(..) {
            self.scheduled.push_back((self.step + self.lag, number));
        }
        for _ in 0..budget {
            let Some((_, number)) = self.scheduled.pop_front_if(|it| it.0 <= self.step) else {
                break;
            };
            let Some((request, waker)) = &mut self.tasks[number] else { continue };
            self.polls += 1;
            if let Some(outcome) = request.poll_with(waker) {
                self.tasks[number] = None;
                self.grants += usize::from(outcome.is_some());
                self.held.extend(outcome);
            }
        }
    }
}

/// Returns an executor with a crowd of waiters for one key.
fn crowded(queue: &Queue, lag: u32) -> Executor<'_> {
    let mut executor = Executor::new(queue, lag);
    for _ in 0..queue.crowd {
        executor.spawn(ASK);
    }
    executor
}

const STEPS_PER_TERM: u32 = TERM.div_duration_f64(STEP) as u32;

#[test]
#[ignore = "slow: it needs its full size"]
fn an_executor_that_is_less_than_a_term_behind_is_woken_only_for_its_grants() {
    queues::with_one_place(&|queue| {
        let mut executor = crowded(&queue, STEPS_PER_TERM * 7 / 8);
        for _ in 0..10 * STEPS_PER_TERM {
            executor.run(STEP, usize::MAX);
        }
        assert!(executor.grants >= 10);
        assert_eq!(executor.polls, executor.grants);
    });
}

/// One roll call keeps the executor busy for 300 steps, which is almost five terms.
#[test]
#[ignore = "slow: it needs its full size"]
fn a_roll_call_that_puts_an_executor_behind_causes_no_other() {
    queues::with_one_place(&|queue| {
        let mut executor = crowded(&queue, 0);
        for _ in 0..STEPS_PER_TERM * 3 / 2 {
            executor.run(STEP, 0);
        }
        for _ in 0..10 * STEPS_PER_TERM {
            executor.run(STEP, queue.crowd / 300);
        }
        assert!(executor.scheduled.len() <= 2, "{} are scheduled", executor.scheduled.len());
        assert!(
            executor.polls < queue.crowd + 2 * executor.grants + 10,
            "{} polls",
            executor.polls
        );
    });
}

/// The first waiter is always a millisecond from its timeout, and the executor is ten behind. `beside` runs after each step.
fn assert_granted_in_overload(queue: &Queue, mut beside: impl FnMut()) {
    let step = Duration::from_millis(1);
    let mut executor = Executor::new(queue, 10);
    let mut grants_before = 0;
    let rounds = sized(1, 10);
    for steps in 0..200 + 100 * rounds {
        if steps == 200 {
            grants_before = executor.grants;
        }
        for _ in 0..=queue.slots {
            executor.spawn(Ask { timeout: Some(50 * step), ..ASK });
        }
        executor.run(step, usize::MAX);
        beside();
    }
    // That is one for each time that the executor catches up.
    assert!(executor.grants - grants_before >= 9 * rounds, "{}", executor.grants - grants_before);
}

#[test]
fn an_overloaded_key_is_still_granted_although_each_offer_is_about_to_time_out() {
    queues::with_one_place(&|queue| assert_granted_in_overload(&queue, || ()));
}

#[test]
#[ignore = "slow: it needs its full size"]
fn an_overloaded_key_is_still_granted_while_the_tasks_of_another_executor_time_out_punctually() {
    queues::with_one_place(&|queue| {
        let ask = Ask { timeout: Some(Duration::from_micros(500)), ..ASK };
        let mut punctual = Vec::new();
        assert_granted_in_overload(&queue, || {
            punctual.retain_mut(|request| queue.run(request).is_none());
            punctual.extend(queue.ask(ask).err());
        });
    });
}
