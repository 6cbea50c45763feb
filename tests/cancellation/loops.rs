//! A biased `select!` loop that recreates its request in each turn, beside a stream of the same object.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use super::check_rows;
use super::rows::Row;
use super::scene::{Backend, Scene, Site, Task, WAITERS, run_for};
use crate::support::TERM;
use crate::support::schedules::sized;

/// A loop gives up after so many turns. Each event of the other parties costs it one.
const MAX_TURNS: usize = 12;

/// The branch that is polled first.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bias {
    Request,
    Stream,
}

/// What the second waiter does while the first one loops.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Rival {
    Absent,
    Pinned,
    Looping,
}

#[derive(Debug)]
struct Case {
    bias: Bias,
    rival: Rival,
}

/// What the test shares with its loops.
#[derive(Default)]
struct Signals {
    /// A third branch of a waiter's loop is ready, once.
    ticks: [Cell<bool>; WAITERS],
    /// A loop has given up.
    has_spun: Cell<bool>,
}

fn select_loop(
    scene: &Scene,
    stream: usize,
    waiter: usize,
    bias: Bias,
    signals: Rc<Signals>,
) -> Task {
    let mut has_event = scene.streams[stream](waiter);
    let new_request = scene.request.clone();
    Task::new(Box::pin(async move {
        for _ in 0..MAX_TURNS {
            let mut request = new_request(waiter);
            let is_done = poll_fn(|cx| {
                if bias == Bias::Stream && has_event(cx) {
                    Poll::Ready(false)
                } else if request.as_mut().poll(cx).is_ready() {
                    Poll::Ready(true)
                } else if (bias == Bias::Request && has_event(cx)) || signals.ticks[waiter].take() {
                    Poll::Ready(false)
                } else {
                    Poll::Pending
                }
            });
            if is_done.await {
                return;
            }
        }
        signals.has_spun.set(true);
    }))
}

/// Returns whether a loop spins beside a stream, or `None` if there is no such stream.
fn spins(row: &Row, backend: Backend, case: &Case, seed: u64, stream: usize) -> Option<bool> {
    let mut site = Site::new(backend, seed);
    let mut scene = (row.scene)(&mut site);
    _ = scene.streams.get(stream)?;
    (site.jump)(TERM / 64);
    let signals = Rc::new(Signals::default());
    let mut observer = scene.observer();
    let mut tasks = Vec::from_iter((0..WAITERS).map(|waiter| {
        if waiter == 0 || case.rival == Rival::Looping {
            select_loop(&scene, stream, waiter, case.bias, signals.clone())
        } else {
            Task::new((scene.request)(waiter))
        }
    }));
    let mut latecomers = tasks.split_off(if case.rival == Rival::Absent { 1 } else { WAITERS });

    run_for(&site, TERM / 8, &mut observer, &mut tasks);
    // A tick drops each waiting request once. That must not start a chain of events.
    for (task, tick) in tasks.iter_mut().zip(&signals.ticks) {
        tick.set(true);
        task.poll();
    }
    run_for(&site, TERM / 8, &mut observer, &mut tasks);
    scene.release();
    for tasks in [&mut tasks, &mut latecomers] {
        assert!(run_for(&site, row.patience(backend), &mut observer, tasks), "a waiter is stuck");
    }
    if !signals.has_spun.get() {
        scene.audits.into_iter().for_each(|audit| audit());
    }
    Some(signals.has_spun.get())
}

fn spins_beside_any_stream(row: &Row, backend: Backend, case: &Case) -> bool {
    let seeds = if backend == Backend::Delayed { sized(1, 4) } else { 1 };
    (0..seeds).any(|seed| {
        (0..).map_while(|stream| spins(row, backend, case, seed, stream)).any(|spins| spins)
    })
}

const CASES: [Case; 6] = [
    Case { bias: Bias::Request, rival: Rival::Absent },
    Case { bias: Bias::Request, rival: Rival::Pinned },
    Case { bias: Bias::Request, rival: Rival::Looping },
    Case { bias: Bias::Stream, rival: Rival::Absent },
    Case { bias: Bias::Stream, rival: Rival::Pinned },
    Case { bias: Bias::Stream, rival: Rival::Looping },
];

#[test]
fn a_loop_that_recreates_its_request_ends_within_a_few_turns() {
    check_rows(&CASES, |row, backend, case| {
        assert!(!spins_beside_any_stream(row, backend, case) || row.spins_on.contains(&backend));
    });
}

#[test]
fn each_listed_exception_spins() {
    check_rows(&[()], |row, backend, ()| {
        if row.spins_on.contains(&backend) {
            assert!(CASES.iter().any(|case| spins_beside_any_stream(row, backend, case)));
        }
    });
}
