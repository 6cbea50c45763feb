//! How the crate lives in its host process. Each test here is a column of a table, and runs each of the [`ROWS`] in a
//! process of its own.
#![cfg(all(target_os = "linux", target_pointer_width = "64"))]

mod backlogs;
mod cases;
mod last_lines;
mod rows;
mod system;

use std::fmt::Debug;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tracing::field::Field;
use tracing::span::Id;
use tracing::{Event, Subscriber, info_span};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry;

use crate::support::process;
use rows::{Inherited, Instance, Outcome, ROWS, Refusal, Row};
use system::{HUGE_STACK, PATIENCE, threads_named, until};

const ROW: &str = "LEASEHOLD_TEST_ROW";

/// Runs `cell` for each row in a child process with these variables. `accepts` checks its standard error.
fn column(variables: &[(&str, String)], cell: fn(&Row), accepts: fn(&Row, &str) -> bool) {
    if let Ok(name) = std::env::var(ROW) {
        system::die_after(4 * PATIENCE);
        return cell(ROWS.iter().find(|row| row.name == name).unwrap());
    }
    let mut failures = Vec::new();
    for row in ROWS {
        let mut child = process::this_test();
        let output = child.env(ROW, row.name).envs(variables.to_vec()).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() || !accepts(row, &stderr) {
            failures.push(format!("{}: {}\n{stderr}", row.name, output.status));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Asserts that a section of `docs/limits.md` states a limit.
fn assert_limit(heading: &str, text: &str) {
    let (_, rest) = include_str!("../../../docs/limits.md").split_once(heading).unwrap();
    assert!(rest.split("\n## ").next().unwrap().contains(text), "{heading} lacks {text:?}");
}

fn work(instance: &Instance) -> Outcome {
    instance()?()
}

fn work_on_a_new_instance(row: &Row) -> Outcome {
    work(&(row.create)()?)
}

/// Prints and keeps events, and counts the spans that close.
#[derive(Clone, Default)]
struct Observer {
    closed_spans: Arc<AtomicUsize>,
    lines: Arc<Mutex<String>>,
    /// How long it takes for an event.
    delay: Duration,
}

impl Observer {
    fn subscriber(&self) -> impl Subscriber + Send + Sync + use<> {
        registry().with(self.clone())
    }

    fn install(self) -> Self {
        tracing::subscriber::set_global_default(self.subscriber()).unwrap();
        self
    }

    fn has(&self, text: &str) -> bool {
        self.lines.lock().unwrap().contains(text)
    }

    /// Runs `call` in two nested spans, with this as the scoped subscriber.
    fn in_spans<R>(&self, call: impl FnOnce() -> R) -> R {
        tracing::subscriber::with_default(self.subscriber(), || {
            info_span!("outer").in_scope(|| info_span!("inner").in_scope(call))
        })
    }

    fn until_both_spans_close(&self) {
        until("both spans to close", || self.closed_spans.load(SeqCst) == 2);
    }
}

impl<S: Subscriber> Layer<S> for Observer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "message" {
                std::thread::sleep(self.delay);
                let line = format!("{}: {value:?}\n", event.metadata().target());
                eprint!("{line}");
                self.lines.lock().unwrap().push_str(&line);
            }
        });
    }

    fn on_close(&self, _: Id, _: Context<'_, S>) {
        self.closed_spans.fetch_add(1, SeqCst);
    }
}

#[test]
fn a_fork_beside_an_idle_instance() {
    let cell = |row: &Row| {
        let crowd = || {
            let instances = Vec::from_iter((0..row.crowd).map(|_| (row.create)().unwrap()));
            instances.iter().for_each(|instance| work(instance).unwrap());
            instances
        };
        let use_old = |old: &Instance| match row.inherited {
            Inherited::Works => work(old).unwrap(),
            Inherited::Fails(text) => assert!(work(old).unwrap_err().to_string().contains(text)),
            Inherited::Limit(text) => assert_limit("## Forks", text),
        };
        let in_child = |test: &dyn Fn()| {
            system::until_idle();
            assert_eq!(system::fork(test), 0);
        };
        // An instance whose on-demand threads have not started yet.
        let unused = (row.create)().unwrap();
        in_child(&|| use_old(&unused));

        let inherited = crowd();
        let old = &inherited[0];
        in_child(&|| {
            let _new = crowd();
            use_old(old);
            in_child(&|| {
                work_on_a_new_instance(row).unwrap();
                use_old(old);
            });
        });
        work(old).unwrap();
    };
    column(&[], cell, |_, _| true);
}

#[test]
fn an_exit_right_after_an_event() {
    let cell = |row: &Row| {
        Observer::default().install();
        system::use_one_cpu();
        match &row.event {
            Some(event) => (event.cause)(),
            None => work_on_a_new_instance(row).unwrap(),
        }
        std::process::exit(0);
    };
    column(&[], cell, |row, stderr| row.event.as_ref().is_none_or(|it| stderr.contains(it.line)));
}

#[test]
fn a_scoped_subscriber_beside_a_global_one() {
    let cell = |row: &Row| {
        Observer::default().install();
        let scoped = Observer::default();
        let (_instance, finish) = scoped.in_spans(|| {
            let instance = (row.create)().unwrap();
            let finish = instance().unwrap();
            (instance, finish)
        });
        finish().unwrap();
        scoped.until_both_spans_close();
    };
    column(&[], cell, |_, stderr| !stderr.contains("panicked"));
}

#[test]
fn a_thread_that_the_system_refuses() {
    let cell = |row: &Row| {
        let attempt = || work_on_a_new_instance(row).map_err(|error| error.to_string());
        // Errors of the system are passed on as they are.
        let assert_clear = |message: String| {
            assert!(message.contains("thread") || message.contains("os error"), "{message}");
        };
        let resume = |instance: &Instance| {
            let finish = system::without_threads(|| instance().unwrap());
            finish().unwrap();
        };
        match row.refusal {
            Refusal::Fails => assert_clear(system::without_threads(attempt).unwrap_err()),
            Refusal::Panics => {
                let panic = system::without_threads(|| catch_unwind(attempt)).unwrap_err();
                assert_clear(*panic.downcast().unwrap());
                assert_limit("## Background threads", "it panics");
            }
            Refusal::Resumes => resume(&system::without_threads(row.create).unwrap()),
            Refusal::ResumesBesideTheSweeper => {
                let sweeping = leasehold::Leases::<u64>::default();
                drop(sweeping.holder("ann", PATIENCE).acquire(1).wait().unwrap());
                system::until_idle();
                resume(&(row.create)().unwrap());
            }
        }
        attempt().unwrap();
    };
    let variables = [("RUST_MIN_STACK", HUGE_STACK.to_string()), ("RUST_BACKTRACE", "0".into())];
    column(&variables, cell, |_, _| true);
}

fn two_hundred_used_instances(row: &Row) -> Vec<Instance> {
    let instances = Vec::from_iter((0..200).map(|_| (row.create)().unwrap()));
    let finishes = Vec::from_iter(instances.iter().map(|begin| begin().unwrap()));
    finishes.into_iter().for_each(|finish| finish().unwrap());
    instances
}

#[test]
fn two_hundred_idle_instances_start_no_thread_and_wake_few() {
    let cell = |row: &Row| {
        let _instances = two_hundred_used_instances(row);
        // Threads wind down after the work, and a preempted reporter gets help. So any quiet second counts.
        until("a quiet second", || {
            let start = Instant::now();
            let before = system::sleeps_of_other_threads();
            let started =
                system::threads_started_during(|| std::thread::sleep(Duration::from_secs(1)));
            let wakeups = system::sleeps_of_other_threads() - before;
            let required = f64::from(200 * row.idle_wakeups) * start.elapsed().as_secs_f64();
            eprintln!("{started} threads started, and {wakeups} wake-ups for {required:.0}");
            started == 0 && wakeups as f64 <= 1.05 * required + 10.0
        });
    };
    column(&[], cell, |_, _| true);
}

#[test]
fn two_hundred_instances_that_are_idle_and_then_dropped() {
    let cell = |row: &Row| {
        let instances = two_hundred_used_instances(row);
        // One renewal thread and one reporter never end.
        let surplus = || {
            let lasting =
                threads_named("leasehold-renew").min(1) + threads_named("leasehold-repor").min(1);
            threads_named("leasehold-").saturating_sub(lasting)
        };
        let with_sweeper = 200 * row.own_threads + 1;
        until("surplus threads to end", || surplus() <= with_sweeper);
        drop(instances);
        until("the instances' threads to end", || surplus() == 0);
    };
    column(&[], cell, |_, _| true);
}
