//! How the crate lives in its host process. Each test here is a column of a table, and runs each of the [`ROWS`] in a
//! process of its own.
#![cfg(all(target_os = "linux", target_pointer_width = "64"))]

mod cases;
mod rows;
mod system;

use std::fmt::Debug;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tracing::field::Field;
use tracing::span::Id;
use tracing::{Event, Subscriber, info_span};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry;

use crate::support::process;
use rows::{Inherited, Instance, Outcome, ROWS, Row};
use system::{HUGE_STACK, PATIENCE, status, until};

const ROW: &str = "LEASEHOLD_TEST_ROW";
/// The sweeper, the renewal thread, a reporter and the log.
const SHARED_THREADS: u64 = 4;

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

fn work(instance: &Instance) -> Outcome {
    instance()?()
}

fn work_on_a_new_instance(row: &Row) -> Outcome {
    work(&(row.create)()?)
}

/// Prints events, and counts the spans that close.
#[derive(Clone, Default)]
struct Observer(Arc<AtomicUsize>);

impl Observer {
    fn subscriber(&self) -> impl Subscriber + Send + Sync + use<> {
        registry().with(self.clone())
    }

    fn install() {
        tracing::subscriber::set_global_default(Self::default().subscriber()).unwrap();
    }

    /// Runs `call` in two nested spans, with this as the scoped subscriber.
    fn in_spans<R>(&self, call: impl FnOnce() -> R) -> R {
        tracing::subscriber::with_default(self.subscriber(), || {
            info_span!("outer").in_scope(|| info_span!("inner").in_scope(call))
        })
    }

    fn until_both_spans_close(&self) {
        until("both spans to close", || self.0.load(SeqCst) == 2);
    }
}

impl<S: Subscriber> Layer<S> for Observer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "message" {
                eprintln!("{}: {value:?}", event.metadata().target());
            }
        });
    }

    fn on_close(&self, _: Id, _: Context<'_, S>) {
        self.0.fetch_add(1, SeqCst);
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
        let inherited = crowd();
        let old = &inherited[0];
        for _ in 0..2 {
            system::until_idle();
            let status = system::fork(|| {
                drop(crowd());
                match row.inherited {
                    Inherited::Works => work(old).unwrap(),
                    Inherited::Fails(text) => {
                        assert!(work(old).unwrap_err().to_string().contains(text));
                    }
                    Inherited::Limit(text) => {
                        let limits = include_str!("../../../docs/limits.md");
                        assert!(limits.split_once("## Forks").unwrap().1.contains(text));
                    }
                }
            });
            assert_eq!(status, 0);
        }
        work(old).unwrap();
    };
    column(&[], cell, |_, _| true);
}

#[test]
fn an_exit_right_after_an_event() {
    let cell = |row: &Row| {
        Observer::install();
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
        Observer::install();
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
        let message = match system::without_threads(|| catch_unwind(attempt)) {
            Ok(outcome) => outcome.unwrap_err(),
            Err(panic) => {
                assert!(row.name.starts_with("lock"), "only a lock has no error to return");
                *panic.downcast::<String>().unwrap()
            }
        };
        // Errors of the system are passed on as they are.
        assert!(message.contains("thread") || message.contains("os error"), "{message}");
        attempt().unwrap();
    };
    let variables = [("RUST_MIN_STACK", HUGE_STACK.to_string()), ("RUST_BACKTRACE", "0".into())];
    column(&variables, cell, |_, _| true);
}

#[test]
fn two_hundred_instances_that_are_idle_and_then_dropped() {
    let cell = |row: &Row| {
        let shared = status("Threads") + SHARED_THREADS;
        let instances = Vec::from_iter((0..200).map(|_| (row.create)().unwrap()));
        let finishes = Vec::from_iter(instances.iter().map(|begin| begin().unwrap()));
        finishes.into_iter().for_each(|finish| finish().unwrap());
        let own = 200 * row.own_threads as u64;
        until("surplus threads to end", || status("Threads") <= shared + own);
        drop(instances);
        until("the instances' threads to end", || status("Threads") <= shared);
    };
    column(&[], cell, |_, _| true);
}
