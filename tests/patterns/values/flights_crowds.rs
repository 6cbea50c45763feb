//! Takeovers in flights with hundreds or thousands of callers.

use std::future::pending;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use fastrand::Rng;
use leasehold::{AcquireError, Flights};

use super::returns;
use crate::support::channel::{Receiver, Sender, channel};
use crate::support::schedules::for_each_seed;
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

/// How long a takeover waits for the followers that it has woken.
const OFFER: Duration = Duration::from_millis(100);
const POLLS_MAX: usize = 10;

type Call<'a> = Task<'a, Result<u64, AcquireError>>;

/// Schedules the caller with this number.
struct Schedule(usize, Sender<usize>);

impl Wake for Schedule {
    fn wake(self: Arc<Self>) {
        _ = self.1.send(self.0);
    }
}

struct Caller<'a> {
    /// `None` once it has left.
    call: Option<Call<'a>>,
    waker: Waker,
    polls: usize,
    is_stalled: bool,
}

/// An executor for the callers of one key, whose fills all hang. Caller 0 leads first.
struct Crowd<'a> {
    callers: Vec<Caller<'a>>,
    woken: Receiver<usize>,
    /// The callers that have started their fills.
    leaders: Receiver<usize>,
    /// Whether it runs the caller first that was woken last.
    is_lifo: bool,
}

impl<'a> Crowd<'a> {
    fn new(flights: &'a Flights<u64, u64>, size: usize) -> Self {
        let (schedule, woken) = channel();
        let (leads, leaders) = channel();
        let mut crowd = Self { callers: Vec::new(), woken, leaders, is_lifo: false };
        for number in 0..size {
            let leads = leads.clone();
            let call = Some(Task::new(flights.run(1, async move |_| {
                leads.send(number).unwrap();
                pending().await
            })));
            let waker = Arc::new(Schedule(number, schedule.clone())).into();
            crowd.callers.push(Caller { call, waker, polls: 0, is_stalled: false });
            crowd.poll(number);
        }
        crowd
    }

    fn poll(&mut self, number: usize) {
        let caller = &mut self.callers[number];
        let Some(call) = caller.call.as_mut().filter(|_| !caller.is_stalled) else { return };
        caller.polls += 1;
        if call.poll_with(&caller.waker).is_some() {
            caller.call = None;
        }
    }

    fn run_woken(&mut self) {
        loop {
            let mut woken = Vec::from_iter(self.woken.try_iter());
            if woken.is_empty() {
                return;
            }
            if self.is_lifo {
                woken.reverse();
            }
            woken.into_iter().for_each(|number| self.poll(number));
        }
    }

    fn cancel(&mut self, number: usize) {
        self.callers[number].call = None;
    }

    /// Returns the caller that has taken over since the last call.
    fn new_leader(&mut self) -> Option<usize> {
        self.run_woken();
        self.leaders.try_iter().last()
    }

    /// Cancels so many leaders that even a simulated clock no longer wakes all followers. Returns the next leader.
    fn wear_out(&mut self) -> usize {
        for _ in 0..POLLS_MAX {
            let leader = self.new_leader().unwrap();
            self.cancel(leader);
        }
        self.new_leader().unwrap()
    }

    fn most_polls(&self) -> usize {
        self.callers.iter().map(|caller| caller.polls).max().unwrap()
    }
}

fn flights(world: &World) -> Flights<u64, u64> {
    Flights::new(&world.leases, "fetcher", TERM)
}

#[test]
fn callers_that_time_out_in_any_order_are_polled_a_few_times() {
    const SIZE: usize = 500;
    let orders: [fn(usize) -> usize; 4] = [
        |turn| turn,
        |turn| SIZE - 1 - turn,
        |turn| if turn % 2 == 0 { turn / 2 } else { SIZE - 1 - turn / 2 },
        |turn| turn * 137 % SIZE,
    ];
    for order in orders {
        for (batch, is_lifo) in [(1, false), (1, true), (7, false), (7, true)] {
            let flights = flights(&World::new());
            let mut crowd = Crowd { is_lifo, ..Crowd::new(&flights, SIZE) };
            for turn in 0..SIZE {
                // A timeout polls its future once more.
                crowd.poll(order(turn));
                crowd.cancel(order(turn));
                if turn % batch == 0 {
                    crowd.run_woken();
                }
            }
            assert!(crowd.most_polls() <= POLLS_MAX, "{} polls", crowd.most_polls());
        }
    }
}

#[test]
fn ten_thousand_callers_lead_in_turn_with_a_few_polls_each() {
    let flights = flights(&World::new());
    let mut crowd = Crowd::new(&flights, 10_000);
    for number in 0..10_000 {
        assert_eq!(crowd.new_leader(), Some(number));
        assert!(crowd.callers[number].polls <= POLLS_MAX);
        crowd.cancel(number);
    }
}

#[test]
fn leases_that_expire_in_turn_cost_each_caller_a_few_polls() {
    let world = World::new();
    let flights = flights(&world);
    let mut crowd = Crowd::new(&flights, 300);
    for number in 0..300 {
        assert_eq!(crowd.new_leader(), Some(number));
        world.jump(RECLAIMED + TICK);
    }
    assert!(crowd.most_polls() <= POLLS_MAX, "{} polls", crowd.most_polls());
}

#[test]
fn followers_that_are_cancelled_after_their_wake_up_pass_it_on() {
    // A LIFO executor makes the oldest follower an heir.
    for is_lifo in [false, true] {
        let flights = flights(&World::new());
        let mut crowd = Crowd { is_lifo, ..Crowd::new(&flights, 300) };
        let leader = crowd.wear_out();
        crowd.cancel(leader);
        (0..200).for_each(|number| crowd.cancel(number));
        assert!(crowd.new_leader().is_some());
        assert!(crowd.most_polls() <= POLLS_MAX, "{} polls", crowd.most_polls());
    }
}

#[test]
fn closing_fails_all_followers_behind_stalled_ones() {
    let world = World::new();
    let flights = flights(&world);
    let mut crowd = Crowd::new(&flights, 600);
    crowd.wear_out();
    crowd.callers[200..400].iter_mut().for_each(|caller| caller.is_stalled = true);
    drop(world.leases.close());
    crowd.run_woken();
    assert!(crowd.callers[100..200].iter().all(|caller| caller.call.is_none()));
    world.jump(OFFER + TICK);
    crowd.run_woken();
    assert!(crowd.callers[400..].iter().all(|caller| caller.call.is_none()));
}

#[test]
fn hundreds_of_stalled_followers_block_nobody_while_the_clock_stands_still() {
    let flights = flights(&World::new());
    let mut crowd = Crowd::new(&flights, 1_000);
    for leader in [0, 200, 400, 600] {
        crowd.callers[..leader + 200].iter_mut().for_each(|caller| caller.is_stalled = true);
        crowd.cancel(leader);
        assert_eq!(crowd.new_leader(), Some(leader + 200));
    }
}

#[test]
fn hundreds_of_stalled_followers_block_nobody_on_the_system_clock() {
    let flights = Flights::with_term(Duration::from_secs(3_600));
    let mut crowd = Crowd::new(&flights, 500);
    crowd.callers[..400].iter_mut().for_each(|caller| caller.is_stalled = true);
    crowd.cancel(0);
    while crowd.woken.recv_timeout(Duration::from_secs(60)).unwrap() != 400 {}
    crowd.poll(400);
    assert_eq!(crowd.new_leader(), Some(400));
}

#[test]
fn on_the_system_clock_even_the_first_takeover_wakes_two_followers() {
    let flights = Flights::with_term(Duration::from_secs(3_600));
    // If this thread is preempted for long, the timer wakes the others.
    let wakes_two = |_| {
        let mut crowd = Crowd::new(&flights, 100);
        crowd.cancel(0);
        crowd.woken.try_iter().eq([1, 2])
    };
    assert!((0..20).any(wakes_two));
}

#[test]
fn followers_that_stall_resume_and_leave_at_random_delay_a_takeover_by_one_offer_at_most() {
    const SIZE: usize = 300;
    for_each_seed(|seed| {
        let world = World::for_seed(seed);
        let flights = flights(&world);
        let mut random = Rng::with_seed(seed);
        let mut crowd = Crowd::new(&flights, SIZE);
        let mut leader = crowd.wear_out();
        for _ in 0..20 {
            crowd.is_lifo = random.bool();
            let stalled = if random.bool() { 0 } else { random.usize(..200) };
            for number in 0..SIZE {
                let caller = &mut crowd.callers[number];
                if std::mem::replace(&mut caller.is_stalled, number < stalled) {
                    crowd.poll(number);
                }
            }
            crowd.cancel(leader);
            (0..random.u8(..4)).for_each(|_| crowd.cancel(random.usize(..60)));
            leader = crowd.new_leader().unwrap_or_else(|| {
                assert!(stalled > 0, "a wake-up was lost");
                world.jump(OFFER + TICK);
                crowd.new_leader().expect("nobody took over")
            });
        }
        drop(crowd);
        assert_eq!(Task::new(flights.run(1, returns(7))).poll(), Some(Ok(7)));
    });
}
