//! Probes of many tasks, on a manual clock and a model of tokio's scheduler.

mod backlog;
mod runtime;
mod service;
mod simulation;
mod spawns;
mod threads;
mod unordered;

use std::future::pending;
use std::time::Duration;

use fastrand::Rng;
use support::growth::{GROWS_ONCE, crowd};
use support::schedules::{Draw, for_seeds, rounds, sized};
use support::{RECLAIMED, TERM, Task};

use runtime::{Load, STEP, Source};
use service::{Habit, MODES, Mode, Service};

/// The modes in which thousands of tasks are quick to start.
const LEASE_MODES: [Mode; 2] = [Mode::DistantDeadline, Mode::ProbedTimers];

#[test]
fn a_busy_executor_loses_no_lease_and_a_blocked_one_loses_all() {
    for mode in LEASE_MODES {
        // With the slowest polls, a wake-up from another thread takes half a term.
        let cases = [(1, 62), (2, 62), (3, 200), (12, 62), (12, 5_000), (300, 62), (1_500, 1_000)];
        for (count, polls_per_term) in cases.into_iter().take(sized(6, 7)) {
            println!("{mode:?}, {count} tasks, {polls_per_term} polls per term");
            let busy = Load::Busy(TERM / polls_per_term);
            let mut service = Service::new(mode, count);
            service.run(busy, TERM * 4);
            assert_eq!(service.lost(), []);
            assert!(service.longest_global_queue() <= 4);
            assert!(service.runtime.queues().tasks.iter().all(|task| task.polls > 1));

            service.run(Load::Blocked, TERM * 3);
            assert_eq!(service.passed_on(), count);
        }
    }
}

#[test]
fn shrinks_cost_a_busy_executor_no_lease_and_a_blocked_one_still_loses_all() {
    const COUNT: usize = 2_000;
    for mode in LEASE_MODES {
        let mut service = Service::with_workers(mode, 1);
        let burst = crowd(&service.leases, 2 * GROWS_ONCE, &|key| key);
        (0..COUNT).for_each(|_| service.spawn(TERM, Habit::Idle));
        drop(burst);
        for _ in 0..sized(3, 8) {
            service.leases.shrink_to_fit();
            service.run(Load::Busy(TERM / 1_000), TERM / 2);
        }
        assert_eq!(service.lost(), [], "{mode:?}");

        service.leases.shrink_to_fit();
        service.run(Load::Blocked, TERM * 3);
        assert_eq!(service.passed_on(), COUNT, "{mode:?}");
    }
}

#[test]
fn a_stall_of_less_than_a_term_loses_no_lease_and_a_block_loses_all_whenever_they_begin() {
    for (mode, count) in
        LEASE_MODES.into_iter().flat_map(|mode| [(mode, 2), (mode, 3), (mode, 100)])
    {
        for begin in (0..16).step_by(sized(5, 1)).map(|sixteenths| TERM + TERM / 16 * sixteenths) {
            println!("{mode:?}, {count} tasks, from {begin:?}");
            let busy = Load::Busy(TERM / 2_000);
            let mut service = Service::new(mode, count);
            service.run(busy, begin);
            service.run(Load::Blocked, TERM * 15 / 16);
            service.run(busy, begin + TERM);
            assert_eq!(service.lost(), []);
            assert!(service.longest_global_queue() <= 4);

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
    assert!(service.longest_global_queue() >= 300);
    assert!(service.lost().len() <= 4, "{:?}", service.lost());
}

#[test]
fn a_flood_of_short_leases_costs_no_long_lease_on_the_same_thread() {
    let term = |number| if number < 12 { TERM * 4 } else { TERM };
    let mut service = Service::with_terms(Mode::DistantDeadline, 600, term);
    service.run(Load::Idle, TERM * 2);
    service.run(Load::Blocked, TERM * 3 / 2);
    service.run(Load::Busy(TERM / 2_000), TERM * 16);
    assert!(service.longest_global_queue() > 500);
    assert!(service.lost().iter().all(|lost| *lost >= 12), "{:?}", service.lost());
}

#[test]
fn a_queue_of_lapsed_short_leases_costs_no_long_lease_on_the_same_thread() {
    let term = |number| if number < 12 { TERM * 4 } else { TERM };
    let mut service = Service::with_terms(Mode::DistantDeadline, 900, term);
    service.run(Load::Idle, TERM * 2);
    service.run(Load::Blocked, TERM * 3);
    service.observe_only(12);
    service.run(Load::Busy(TERM / 2_000), TERM * 20);
    assert!(service.longest_global_queue() > 800);
    assert_eq!(service.passed_on(), 0);
}

/// A supervisor or a runner drops the tasks that have hung. That is no progress of a queue.
#[test]
fn dropping_hung_waits_does_not_delay_finding_the_next() {
    const NEXT: usize = 0;
    for mode in LEASE_MODES {
        let mut service = Service::new(mode, 30);
        service.run(Load::Idle, TERM * 2);
        service.hang(&Vec::from_iter(10..30));
        service.run(Load::Idle, TERM * 4);
        assert_eq!(service.passed_on(), 20);
        service.observe_only(10);

        service.hang(&[NEXT]);
        for number in 10..20 {
            service.runtime.abort(number);
            service.run(Load::Idle, TERM / 4);
        }
        assert!(service.has_passed_on(NEXT), "{mode:?}");
        assert_eq!(service.passed_on(), 1);
    }
}

#[test]
fn a_line_that_grows_after_its_executor_has_blocked_is_still_found_in_time() {
    let mut service = Service::new(Mode::DistantDeadline, 2);
    run_until_first_probe(&mut service);
    service.run(Load::Idle, TERM / 4);
    service.run(Load::Blocked, TERM * 3 / 4);
    (0..50).for_each(|_| service.spawn(TERM, Habit::Idle));
    service.run(Load::Blocked, TERM * 2);
    assert!(service.has_passed_on(0) && service.has_passed_on(1));
}

#[test]
fn different_terms_share_their_scouts() {
    let mut service = Service::with_terms(Mode::DistantDeadline, 300, |n| TERM + TERM / 100 * n);
    service.run(Load::Busy(TERM / 2_000), TERM * 5);
    assert_eq!(service.lost(), []);
    assert!(service.longest_global_queue() <= 4);
}

#[test]
fn a_task_is_probed_about_once_per_term() {
    let mut service = Service::new(Mode::DistantDeadline, 500);
    service.run(Load::Idle, TERM * 10);
    let polls: usize = service.runtime.queues().tasks.iter().map(|task| task.polls - 1).sum();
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
        assert!(service.longest_global_queue() <= 4);
    }
}

/// Lets time pass without a poll, until a scout is queued.
fn run_until_first_probe(service: &mut Service) {
    while service.runtime.global_queue_len() == 0 {
        service.run(Load::Blocked, STEP);
    }
}

/// Runs until a pacer has taken one turn and blocks its worker. Returns it too, and the task in that worker's LIFO slot.
fn with_blocked_pacer(count: usize) -> (Service, usize, usize) {
    let mut service = Service::with_workers(Mode::DistantDeadline, 2);
    (0..count).for_each(|_| service.spawn(TERM, Habit::Idle));
    run_until_first_probe(&mut service);
    let pacer = service.runtime.poll_first(1);
    let neighbour = service.runtime.lifo_task(1).unwrap();
    service.hang(&[pacer]);
    service.runtime.block_on(1, Box::pin(pending()));
    (service, pacer, neighbour)
}

/// Only the pacer's worker can run the task in its LIFO slot.
#[test]
fn a_pacer_that_blocks_its_worker_costs_no_neighbour_its_lease() {
    for count in [3, 12, 100] {
        let (mut service, pacer, neighbour) = with_blocked_pacer(count);
        service.run(Load::Idle, TERM * 6);
        assert!(service.lost().iter().all(|lost| *lost == pacer), "{:?}", service.lost());

        // The other workers block too.
        service.run(Load::Blocked, TERM * 3);
        assert!(service.has_passed_on(neighbour));
    }
}

#[test]
fn a_blocked_worker_delays_finding_a_hang_by_sixteen_terms_at_most() {
    let (mut service, _, neighbour) = with_blocked_pacer(12);
    service.run(Load::Idle, TERM * 16);
    assert!(!service.is_lost(neighbour));
    service.run(Load::Idle, TERM * 3);
    assert!(service.has_passed_on(neighbour));
}

#[test]
fn a_hung_wait_is_found_although_its_pacer_has_gone() {
    let mut service = Service::new(Mode::DistantDeadline, 12);
    run_until_first_probe(&mut service);
    let pacer = service.runtime.poll_first(0);
    service.runtime.abort(pacer);
    let hung = (pacer + 1) % 12;
    service.hang(&[hung]);
    service.run(Load::Idle, RECLAIMED + TERM / 2);
    assert!(service.has_passed_on(hung));
    assert_eq!(service.lost().len(), 2);
}

/// A pass through the run queue takes longer than the sweeper waits for a pacer, so every batch is closed early.
#[test]
fn a_crowded_executor_gets_every_probe_in_turn() {
    let cases = [(300, 200), (300, 400), (1_500, 200), (1_500, 400)];
    for (count, busy_tasks) in cases.into_iter().take(sized(2, 4)) {
        println!("{count} waits, {busy_tasks} busy tasks");
        let busy = Load::Busy(TERM / 1_000);
        let mut service = Service::new(Mode::DistantDeadline, count);
        service.runtime.crowd(busy_tasks);
        service.run(busy, TERM * 2);
        let hung = Vec::from_iter((0..count).step_by(count / 10));
        service.hang(&hung);

        // Each pass has 32 probes at least.
        let pass = TERM / 1_000 * busy_tasks as u32;
        service.run(busy, pass * count.div_ceil(32) as u32 + TERM * 3);
        assert_eq!(service.lost(), hung);
    }
}

/// A `block_on` that paced would wake its neighbours into a LIFO slot that it blocks, and would confirm that itself.
#[test]
fn a_blocking_wait_on_a_worker_costs_no_neighbour_its_lease() {
    for begin in (0..16).map(|sixteenths| TERM / 16 * sixteenths) {
        println!("from {begin:?}");
        let mut service = Service::with_workers(Mode::DistantDeadline, 2);
        (0..100).for_each(|_| service.spawn(TERM, Habit::Idle));
        service.run(Load::Idle, begin);
        let second_key = service.block_in_acquire_all(0);
        for _ in 0..64 * 4 {
            service.run(Load::Idle, STEP);
            assert_eq!(service.runtime.lifo_task(0), None);
        }
        drop(second_key);
        service.run(Load::Idle, TERM);
        assert_eq!(service.lost(), []);
    }
}

#[test]
fn a_blocking_wait_is_no_sign_of_life_of_the_executor_that_it_blocks() {
    for begin in (0..16).map(|sixteenths| TERM * 2 + TERM / 16 * sixteenths) {
        let mut service = Service::new(Mode::DistantDeadline, 100);
        service.run(Load::Idle, begin);
        let _second_key = service.block_in_acquire_all(0);
        service.run(Load::Idle, TERM * 3);
        assert_eq!(service.passed_on(), 100, "from {begin:?}");
    }
}

/// The short waits have ended by the time their probes would run, so they can pass none on.
#[test]
fn short_waits_do_not_hide_a_hung_one() {
    let busy = Load::Busy(TERM / 2_000);
    for (mode, begin) in MODES.into_iter().flat_map(|mode| (0..8).map(move |it| (mode, it))) {
        let mut service = Service::with_workers(mode, 1);
        (0..12).for_each(|_| service.spawn(TERM, Habit::Waits(STEP, Source::OtherThread)));
        service.run(busy, TERM + STEP * begin);
        service.spawn(TERM, Habit::Idle);
        service.hang(&[12]);
        service.run(busy, TERM * 3);
        assert!(service.has_passed_on(12), "{mode:?}, {begin}");
        assert_eq!(service.lost(), [12]);
    }
}

/// Each scout ends its wait without a poll, and a new wait joins the end of the line.
#[test]
fn scouts_that_end_their_waits_do_not_starve_the_first_members() {
    const HUNG: usize = 3;
    let mut service = Service::new(Mode::DistantDeadline, 8);
    service.hang(&[HUNG]);
    for step in 0..64 * 4 {
        if step % 4 == 0 {
            service.spawn(TERM, Habit::Idle);
        }
        service.run(Load::Blocked, STEP);
        for number in 0..service.len() {
            let is_scout = service.runtime.queues().tasks[number].probes > 0;
            if is_scout && number != HUNG {
                service.runtime.abort(number);
            }
        }
    }
    assert!(service.has_passed_on(HUNG));
}

/// The sweeper visits an overdue relay only three times in its term, which is long after the answer for a long lease.
#[test]
fn earlier_answers_of_long_leases_do_not_delay_finding_a_block() {
    for long in [TERM * 6, TERM * 12, TERM * 60] {
        for habit in [Habit::Idle, Habit::Waits(TERM / 8, Source::Worker)] {
            let mut service = Service::new(Mode::Jobs, 1);
            let steps = (long * 5 / 4).div_duration_f64(TERM / 8) as usize;
            for step in 0..steps {
                if habit == Habit::Idle || step < 8 {
                    service.spawn(long, habit);
                }
                service.run(Load::Busy(TERM / 200), TERM / 8);
            }
            service.run(Load::Blocked, TERM * 3);
            assert!(service.has_passed_on(0), "{long:?}, {habit:?}");
        }
    }
}

#[test]
fn a_task_that_does_not_run_after_its_event_has_a_term_and_then_loses_its_key() {
    for mode in MODES {
        let bound = if mode == Mode::ProbedTimers { TERM * 8 / 5 } else { RECLAIMED };
        // The timer that renews a lease has a period of a third of a term.
        for event in (1..=24).map(|steps| STEP * steps) {
            let mut service = Service::with_workers(mode, 1);
            service.spawn(TERM, Habit::Waits(event, Source::OtherThread));
            service.run(Load::Blocked, event + TERM);
            assert_eq!(service.lost(), [], "{mode:?}, {event:?}");
            // The sweeper runs once per step, so each of its timers is up to a step late.
            service.run(Load::Blocked, bound - TERM + STEP * 4);
            assert_eq!(service.passed_on(), 1, "{mode:?}, {event:?}");
        }
    }
}

#[test]
fn a_hung_wait_among_thousands_on_busy_workers_is_found_within_two_delays_per_slice() {
    const COUNT: usize = 2_000;
    for (workers, busy_tasks) in [(1, 100), (4, 0), (4, 300)] {
        let busy = Load::Busy(TERM / 1_000);
        let mut service = Service::with_workers(Mode::DistantDeadline, workers);
        (0..COUNT).for_each(|_| service.spawn(TERM, Habit::Idle));
        service.runtime.crowd(busy_tasks);
        service.run(busy, TERM * 2);
        let hung = Vec::from_iter((0..COUNT).step_by(COUNT / 10));
        service.hang(&hung);

        let mut time = Duration::ZERO;
        while !hung.iter().all(|number| service.has_passed_on(*number)) {
            service.run(busy, STEP);
            time += STEP;
            let delay = service.runtime.queues().longest_delay;
            let bound = TERM * 3 + delay * 2 * COUNT.div_ceil(32) as u32;
            assert!(time <= bound, "{workers} workers, {busy_tasks} busy tasks, {delay:?}");
        }
        assert_eq!(service.lost(), hung);
    }
}

/// tokio polls the future of `block_on` ahead of its global queue.
#[test]
fn a_scout_that_passes_a_flood_costs_it_no_lease() {
    let mut service = Service::new(Mode::DistantDeadline, 300);
    let mut lease = service.world.acquire("ann", 1_000);
    let _standby = Task::waiting(service.world.holder("bob").acquire(1_000));
    let mut main = Task::waiting(lease.renew_until(pending::<()>()));
    service.run(Load::Idle, TERM / 2);
    service.run(Load::Blocked, TERM * 9 / 8);
    for _ in 0..64 * 8 {
        assert!(main.run().is_none());
        service.run(Load::Busy(TERM / 2_000), STEP);
    }
    assert!(service.longest_global_queue() >= 290);
    assert!(service.lost().len() <= 4, "{:?}", service.lost());
}

#[test]
fn the_queue_drains_after_a_flood() {
    for mode in LEASE_MODES {
        // The executor takes 16 tasks per term from its global queue.
        let busy = Load::Busy(TERM / 500);
        let mut service = Service::new(mode, 300);
        service.run(busy, TERM * 2);
        service.run(Load::Blocked, TERM * 3 / 2);
        service.run(busy, TERM * 24);
        assert!(service.longest_global_queue() >= 290);

        service.runtime.queues().longest_global_queue = 0;
        service.run(busy, TERM * 4);
        assert!(service.longest_global_queue() <= 4, "{}", service.longest_global_queue());
        assert!(service.lost().len() <= 4, "{:?}", service.lost());
    }
}

#[test]
fn random_loads_stalls_pauses_and_hangs_lose_only_the_hung() {
    for_seeds(rounds(200, 20_000), |seed| {
        let random = &mut Rng::with_seed(seed);
        let mode = *random.pick(&LEASE_MODES);
        let mut service = Service::new(mode, random.usize(1..70));
        let mut ended = Vec::new();
        for _ in 0..12 {
            let some = random.usize(..service.len());
            match random.u8(..6) {
                0 => (0..random.u8(..40)).for_each(|_| service.spawn(TERM, Habit::Idle)),
                1 => {
                    service.hang(&[some]);
                    ended.push(some);
                }
                2 => {
                    service.runtime.abort(some);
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
        assert!(ended.iter().all(|number| service.has_passed_on(*number)));
        service.run(Load::Blocked, TERM * 3);
        assert_eq!(service.passed_on(), service.len());
    });
}
