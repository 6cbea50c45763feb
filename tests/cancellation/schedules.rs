//! All short schedules of polls, drops, a release and a stall.

use std::time::Duration;

use super::check_rows;
use super::rows::Row;
use super::scene::{Backend, LATENCY, Site, Task, WAITERS, run_for};
use crate::support::TERM;
use crate::support::table::{full, sized};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// Polls a waiter, whether or not it was woken. It makes a request if it has none.
    Poll(usize),
    /// Drops the request of waiter 0.
    Drop,
    Release,
    /// Time passes and the sweeper runs, but no waiter does.
    Stall(Duration),
}

impl Step {
    /// A grant lapses during the long stall, and only ages during the short one.
    const ALL: [Self; 6] = [
        Self::Poll(0),
        Self::Poll(1),
        Self::Release,
        Self::Stall(Duration::from_secs(TERM.as_secs() * 2)),
        Self::Stall(Duration::from_secs(TERM.as_secs() / 2)),
        Self::Drop,
    ];

    /// Returns whether this step is worth taking after some others.
    fn may_follow(self, steps: &[Self]) -> bool {
        let has_polled = steps.iter().any(|step| matches!(step, Self::Poll(_)));
        match self {
            Self::Poll(0) => true,
            // The second waiter only competes. It runs again after the schedule.
            Self::Poll(_) | Self::Release => !steps.contains(&self),
            Self::Drop => {
                steps.rsplit(|step| *step == self).next().unwrap().contains(&Self::Poll(0))
            }
            Self::Stall(_) => has_polled && !steps.iter().any(|it| matches!(it, Self::Stall(_))),
        }
    }
}

/// Returns the number of steps before the waiters run to completion.
fn max_len() -> usize {
    if full() { 6 } else { sized(3, 4) }
}

/// Returns the schedules up to a length, shortest first.
fn schedules(max_len: usize) -> Vec<Vec<Step>> {
    let mut all = vec![Vec::new()];
    let mut next = 0;
    while all[next].len() < max_len {
        for step in Step::ALL {
            if step.may_follow(&all[next]) {
                all.push([&all[next][..], &[step]].concat());
            }
        }
        next += 1;
    }
    // No request can complete without the release.
    all.retain(|steps| steps.contains(&Step::Release));
    all
}

fn run(row: &Row, backend: Backend, steps: &[Step]) {
    let mut site = Site::new(backend, 0);
    let mut scene = (row.scene)(&mut site);
    let mut observer = scene.observer();
    let mut waiters: [Option<Task>; WAITERS] = Default::default();
    for &step in steps {
        (site.jump)(LATENCY);
        observer.run();
        match step {
            Step::Poll(waiter) => {
                let task =
                    waiters[waiter].get_or_insert_with(|| Task::new((scene.request)(waiter)));
                task.poll();
                assert!(scene.is_released() || !task.is_done(), "the request has not waited");
            }
            Step::Drop => drop(waiters[0].take_if(|task| !task.is_done())),
            Step::Release => scene.release(),
            Step::Stall(time) => (0..8).for_each(|_| (site.jump)(time / 8)),
        }
    }

    // The pending requests complete first, as a new one could make up for a lost wake-up.
    let missing = (0..WAITERS).filter(|waiter| waiters[*waiter].is_none());
    let mut new = Vec::from_iter(missing.map(|waiter| Task::new((scene.request)(waiter))));
    let mut pending = Vec::from_iter(waiters.into_iter().flatten());
    let patience = row.patience(backend);
    assert!(run_for(&site, patience, &mut observer, &mut pending), "a pending request is stuck");
    assert!(run_for(&site, patience, &mut observer, &mut new), "a new request is stuck");
    scene.audits.into_iter().for_each(|audit| audit());
}

#[test]
fn no_schedule_loses_anything_or_returns_an_aged_lease() {
    check_rows(&schedules(max_len()), |row, backend, steps| {
        // A basic grantor needs a request for each of 64 readers, which is slow.
        if backend != Backend::Remote || steps.len() < max_len() {
            run(row, backend, steps);
        }
    });
}
