//! The remedies that `docs/holding.md` names for a backlog, and tasks that poll their waits by themselves.
//!
//! The latter survive only because timers skip the backlog in this model. Real executors do not promise that.

use std::time::Duration;

use support::TERM;

use super::runtime::{Load, STEP, Source};
use super::service::{Habit, MODES, Mode, Service};

const ACTIVE: [Habit; 4] = [
    Habit::Waits(TERM.checked_div(4).unwrap(), Source::Worker),
    Habit::Waits(TERM.checked_div(2).unwrap(), Source::Worker),
    Habit::Selects(TERM.checked_div(4).unwrap()),
    Habit::Selects(TERM.checked_div(2).unwrap()),
];

/// Starts 20 tasks a step apart, and then a burst of spawns that takes four terms.
fn after_backlog(mode: Mode, term: Duration, habit: Habit) -> Service {
    let mut service = Service::with_workers(mode, 4);
    for _ in 0..20 {
        service.spawn(term, habit);
        service.run(Load::Idle, STEP);
    }
    service.runtime.spawn_burst(TERM * 4);
    service.run(Load::Idle, TERM * 6);
    service
}

#[test]
fn a_task_that_polls_every_half_term_is_never_probed_and_survives_a_backlog() {
    for mode in MODES {
        for habit in ACTIVE {
            let service = after_backlog(mode, TERM, habit);
            assert_eq!((service.lost(), service.probes()), (vec![], 0), "{mode:?}, {habit:?}");
        }
    }
}

#[test]
fn renewals_a_limit_and_a_longer_term_each_survive_a_backlog() {
    let remedies =
        [(TERM, Habit::Renews(TERM / 2)), (TERM, Habit::RenewsFor(TERM)), (TERM * 5, Habit::Idle)];
    for mode in MODES {
        for (term, habit) in remedies {
            assert_eq!(after_backlog(mode, term, habit).lost(), [], "{mode:?}, {habit:?}");
        }
    }
}

/// The manual states this limit. From outside, such a backlog is the same as a blocked executor.
#[test]
fn a_backlog_costs_the_leases_of_tasks_that_are_woken_behind_it() {
    for mode in MODES {
        for habit in [Habit::Idle, Habit::Waits(TERM / 4, Source::OtherThread)] {
            assert_eq!(after_backlog(mode, TERM, habit).lost().len(), 20, "{mode:?}, {habit:?}");
        }
    }
}

#[test]
fn quiet_neighbours_cost_an_active_task_no_probe() {
    for mode in MODES {
        let mut service = Service::new(mode, 40);
        ACTIVE.into_iter().for_each(|habit| service.spawn(TERM, habit));
        service.run(Load::Idle, TERM * 2);
        service.runtime.spawn_burst(TERM * 4);
        service.run(Load::Idle, TERM * 6);
        assert_eq!(service.lost(), Vec::from_iter(0..40), "{mode:?}");
        assert!(service.runtime.queues().tasks[40..].iter().all(|task| task.probes == 0));
    }
}

#[test]
fn waits_that_are_short_for_their_term_are_not_probed() {
    let hour = Duration::from_secs(3_600);
    for mode in MODES {
        let mut service = Service::with_workers(mode, 1);
        service.spawn(hour, Habit::Waits(STEP * 8, Source::OtherThread));
        service.run(Load::Idle, STEP * 80);
        assert_eq!(service.probes(), 0, "{mode:?}");
    }
}

/// More tasks than one turn of the sweeper checks. Each has polled by itself since its last probe.
#[test]
#[ignore = "slow: it needs its full size"]
fn thousands_of_active_tasks_survive_a_stall_and_pass_on_within_three_terms_of_a_block() {
    const COUNT: usize = 2_100;
    let rare = Habit::Waits(TERM * 7 / 4, Source::Worker);
    for (habit, begin) in [(ACTIVE[0], STEP * 3), (ACTIVE[3], STEP), (rare, TERM * 3 / 8)] {
        let mut service = Service::with_workers(Mode::DistantDeadline, 1);
        (0..COUNT).for_each(|_| service.spawn(TERM, habit));
        service.run(Load::Idle, TERM / 2);
        service.run(Load::Blocked, TERM * 15 / 16);
        service.run(Load::Busy(TERM / 2_000), TERM * 2 + begin);
        assert_eq!(service.lost(), [], "{habit:?}");
        assert!(service.longest_global_queue() <= 4, "{habit:?}");

        service.run(Load::Blocked, TERM * 3);
        assert_eq!(service.passed_on(), COUNT, "{habit:?}");
    }
}
