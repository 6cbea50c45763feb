//! The events of failed attempts, with subscribers that may not want them.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Duration;

use leasehold::__log::{emit, never_block};
use leasehold::claims::{Claims, PushOptions};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets, dynamic_filter_fn, filter_fn};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::{Registry, registry, reload};

use crate::support::hazards::PATIENCE;
use crate::support::{TERM, World, own_process, process};

/// The levels of the events that have reached a subscriber. Each test has a process of its own.
static LEVELS: Mutex<Vec<Level>> = Mutex::new(Vec::new());

struct Keep;

impl<S: Subscriber> Layer<S> for Keep {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        LEVELS.lock().unwrap().push(*event.metadata().level());
    }
}

fn install(filter: impl Layer<Registry> + Send + Sync) {
    tracing::subscriber::set_global_default(registry().with(filter).with(Keep)).unwrap();
}

fn fail(attempts: usize) {
    let jobs = Claims::from(World::new().table).max_attempts(u32::MAX);
    jobs.push(1, "report").unwrap();
    let worker = jobs.worker("ann", TERM);
    for _ in 0..attempts {
        worker.next().wait().unwrap().retry_in(Duration::ZERO, "no luck").unwrap();
    }
}

fn as_sweeper(run: impl FnOnce() + Send + 'static) {
    let sweeper = thread::spawn(|| {
        never_block();
        run();
    });
    sweeper.join().unwrap();
}

/// Lets the log write what it has, and then blocks it until the result is dropped.
fn stall_log() -> mpsc::Sender<()> {
    let (stall, stalled) = mpsc::channel();
    let (resume, resumed) = mpsc::channel();
    as_sweeper(|| emit(Box::new(move || _ = (stall.send(()), resumed.recv()))));
    stalled.recv_timeout(PATIENCE).unwrap();
    resume
}

/// Returns the numbers of `INFO` and `WARN` events that `run` causes while the log is stalled.
fn logged(run: impl FnOnce()) -> [usize; 2] {
    let stalled = stall_log();
    run();
    drop(stalled);
    // Twice, as dropped events are reported at the end of a batch.
    (0..2).for_each(|_| drop(stall_log()));
    let levels = std::mem::take(&mut *LEVELS.lock().unwrap());
    [Level::INFO, Level::WARN].map(|level| levels.iter().filter(|it| **it == level).count())
}

#[test]
fn an_unwanted_event_is_not_queued_and_a_new_filter_takes_effect() {
    own_process!();
    let warn = Targets::new().with_default(LevelFilter::WARN);
    let (filter, handle) = reload::Layer::new(warn.clone());
    install(filter);
    for unwanted in [warn.clone(), warn.clone().with_target("app", Level::DEBUG)] {
        handle.reload(unwanted).unwrap();
        let events = logged(|| {
            fail(5_000);
            // Queued events would now be written.
            handle.reload(warn.clone().with_target("leasehold::claims", Level::INFO)).unwrap();
            fail(3);
        });
        assert_eq!(events, [3, 0]);
    }
    assert_eq!(logged(|| fail(5_000)), [4_096, 1], "the loss of wanted events is a warning");
}

#[test]
fn a_postponement_is_logged_and_a_run_that_is_given_up_is_a_warning() {
    own_process!();
    install(LevelFilter::INFO);
    let jobs = Claims::from(World::new().table);
    jobs.push(1, ()).unwrap();
    let job = jobs.worker("ann", TERM).next().wait().unwrap();
    assert_eq!(logged(|| job.postpone(TERM, "no permit").unwrap()), [1, 0]);

    jobs.remove(1).unwrap();
    jobs.push_with(2, (), PushOptions::new().failed_attempts(19)).unwrap();
    jobs.close();
    let events = logged(|| {
        let running = jobs.runner("ann", TERM).spawn_threads(|job| {
            job.repeat_in(TERM);
            Err("no luck")
        });
        assert_eq!(running.unwrap().wait().unwrap().failed, 1);
    });
    assert_eq!((events, jobs.stats().buried), ([1, 1], 0));
}

#[test]
fn a_filter_on_fields_gets_the_event() {
    own_process!();
    let fields = ["message", "queue", "key", "attempt", "error"];
    install(filter_fn(move |it| {
        it.is_event() && fields.iter().all(|name| it.fields().field(name).is_some())
    }));
    assert_eq!(logged(|| fail(3)), [3, 0]);
}

#[test]
fn a_scoped_subscriber_gets_what_the_global_one_rejects() {
    own_process!();
    install(LevelFilter::WARN);
    assert_eq!(logged(|| fail(1)), [0, 0]);
    let scoped = registry().with(Keep);
    assert_eq!(logged(|| tracing::subscriber::with_default(scoped, || fail(3))), [3, 0]);
}

#[test]
fn the_loss_of_events_that_only_a_scoped_subscriber_wants_is_a_warning() {
    own_process!();
    install(LevelFilter::WARN);
    let scoped = registry().with(Keep);
    assert_eq!(logged(|| tracing::subscriber::with_default(scoped, || fail(5_000))), [4_096, 1]);
}

#[test]
fn the_sweeper_runs_no_filter() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    own_process!();
    install(filter_fn(|_| {
        CALLS.fetch_add(1, SeqCst);
        true
    }));
    let events = logged(|| {
        as_sweeper(|| fail(3));
        assert_eq!(CALLS.load(SeqCst), 0);
    });
    assert_eq!(events, [3, 0]);
}

#[test]
fn a_dynamic_filter_gets_no_warning_about_events_that_it_rejects() {
    own_process!();
    install(dynamic_filter_fn(|it: &Metadata<'_>, _| *it.level() <= Level::WARN));
    assert_eq!(logged(|| fail(5_000)), [0, 0]);
}

#[test]
fn nothing_is_printed_without_a_subscriber() {
    if process::is_child() {
        return assert_eq!(logged(|| fail(5_000)), [0, 0]);
    }
    let output = process::this_test().output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert!(output.status.success());
}
