//! The `tracing` feature: which events are emitted, and which are not.

use std::fmt::{Debug, Write};
use std::future::pending;
use std::ops::Range;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use leasehold::claims::{Claims, PushOptions};
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::{LeaseTable, Sweeper};
use leasehold::testing::cluster::Cluster;
use leasehold::testing::faults::Trouble;
use leasehold::{KeyedLock, Leases, Pool};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{self, Layer, SubscriberExt};

use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task, World, own_process, process};

/// Keeps the events, one line each. Tokens differ from run to run, and are left out.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

const PATIENCE: Duration = Duration::from_secs(30);

impl Lines {
    /// Waits for an event of a background thread, which reaches the subscriber through a queue.
    fn wait_for(&self, text: &str) {
        let give_up = Instant::now() + PATIENCE;
        while !self.0.lock().unwrap().iter().any(|line| line.contains(text)) {
            assert!(Instant::now() < give_up, "no {text:?} in {:?}", self.0);
            std::thread::yield_now();
        }
    }
}

impl Visit for Lines {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let mut lines = self.0.lock().unwrap();
        let line = lines.last_mut().unwrap();
        match field.name() {
            "message" => write!(line, "{value:?}:").unwrap(),
            "token" => {}
            name => write!(line, " {name}={value:?}").unwrap(),
        }
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("leasehold")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        // The line is built apart, as the log's thread may add one meanwhile.
        let mut own = Self(Arc::new(Mutex::new(vec![format!("{} ", event.metadata().level())])));
        event.record(&mut own);
        self.0.lock().unwrap().append(&mut own.0.lock().unwrap());
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _: layer::Context<'_, S>) {
        Subscriber::event(self, event);
    }
}

impl log::Log for Lines {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        self.0.lock().unwrap().push(record.args().to_string());
    }

    fn flush(&self) {}
}

/// Returns the events of a run.
fn events(run: impl FnOnce(&World)) -> Vec<String> {
    let lines = Lines::default();
    tracing::subscriber::with_default(lines.clone(), || run(&World::new()));
    let lines = lines.0.lock().unwrap();
    lines.clone()
}

/// Returns the events of all threads in sorted order, once the log has written them. It sets the global subscriber.
fn queued_events(run: impl FnOnce(&World)) -> Vec<String> {
    let lines = Lines::default();
    tracing::subscriber::set_global_default(lines.clone()).unwrap();
    run(&World::new());
    let (written, is_written) = mpsc::channel();
    leasehold::__log::never_block();
    leasehold::__log::emit(Box::new(move || written.send(()).unwrap()));
    is_written.recv_timeout(PATIENCE).unwrap();
    let mut lines = lines.0.lock().unwrap().clone();
    lines.sort();
    lines
}

#[test]
fn each_expiry_of_a_large_sweep_is_emitted() {
    let events = events(|world| {
        let holder = world.holder("ann");
        (0..5000).for_each(|key| std::mem::forget(holder.acquire(key).wait().unwrap()));
        world.jump(TERM * 2);
    });
    assert_eq!(events.len(), 5000);
}

#[test]
fn work_that_is_in_time_emits_nothing() {
    let events = events(|world| {
        let mut lease = world.acquire("ann", 1);
        let bob = world.holder("bob");
        let mut next = Task::waiting(bob.acquire(1));
        world.pass(TERM / 2);
        lease.renew().unwrap();
        lease.release().unwrap();
        drop(next.run().unwrap());
        world.pass(TERM * 2);
    });
    assert_eq!(events, [""; 0]);
}

#[test]
fn a_worker_that_hangs_is_named_and_again_when_it_comes_back() {
    let events = events(|world| {
        let lease = world.acquire("ann", 1);
        world.jump(RECLAIMED + TICK);
        drop(lease);
    });
    let expected = [
        r#"WARN a lease expired: holder="ann" key="1""#,
        r#"WARN a lease was released after it had expired: holder="ann" key="1""#,
    ];
    assert_eq!(events, expected);
}

#[test]
fn a_remote_lease_is_named_when_its_worker_hangs_or_its_promise_runs_out() {
    let events = events(|_| {
        let cluster = Cluster::<u64>::new(Timing::new(TERM).unwrap(), 1);
        let process = cluster.process();
        let _hung = process.leases().holder("ann", TERM).acquire(1).wait().unwrap();
        cluster.pass(TERM * 2);
        let _cut_off = process.leases().holder("bob", TERM * 9).acquire(2).wait().unwrap();
        process.faults().set(Trouble::blocked());
        cluster.pass(TERM * 2);
    });
    let expected = [
        r#"WARN a lease expired: holder="ann" key="1""#,
        r#"WARN a lease expired: holder="bob" key="2""#,
        r#"INFO a lease was lost: holder="bob" key="2" cause=its grantor could not be reached"#,
        r#"WARN a lease was released after it had expired: holder="ann" key="1""#,
    ];
    assert_eq!(events, expected);
}

#[test]
fn a_worker_that_hangs_with_an_item_is_named_although_no_other_worker_comes() {
    own_process!();
    let events = queued_events(|world| {
        let jobs = Claims::from(world.table.clone()).max_attempts(1);
        jobs.push(1, "report").unwrap();
        std::mem::forget(jobs.worker("ann", TERM).next().wait().unwrap());
        world.jump(RECLAIMED);
        world.jump(TICK);
        world.jump(TICK);
    });
    let fields = r#"key="1" attempt=1 error="the worker lost its lease: it was not renewed within its term""#;
    let mut expected = [
        r#"WARN a lease expired: holder="ann" key="1""#.to_owned(),
        format!("INFO an attempt at a job failed: {fields}"),
        format!("WARN a job was buried: {fields}"),
    ];
    expected.sort();
    assert_eq!(events, expected);
}

#[test]
fn each_failed_attempt_of_a_runner_and_its_burial_are_emitted() {
    own_process!();
    let events = queued_events(|world| {
        let jobs = Claims::<u64, &str>::from(world.table.clone()).max_attempts(2);
        for (key, item) in [(1, "fails"), (2, "is invalid"), (3, "succeeds")] {
            jobs.push(key, item).unwrap();
        }
        let runner = jobs.runner("ann", TERM).backoff(Duration::ZERO..=Duration::ZERO);
        let running = runner.until_empty().spawn_threads(|job| match *job.item() {
            "fails" => Err(Box::<dyn std::error::Error>::from("no\nluck")),
            "is invalid" => Err(leasehold::runner::Permanent::new("invalid").into()),
            _ => Ok(()),
        });
        running.unwrap().wait().unwrap();
    });
    let expected = [
        r#"INFO an attempt at a job failed: key="1" attempt=1 error="no\nluck""#,
        r#"INFO an attempt at a job failed: key="1" attempt=2 error="no\nluck""#,
        r#"INFO an attempt at a job failed: key="2" attempt=1 error="invalid""#,
        r#"WARN a job was buried: key="1" attempt=2 error="no\nluck""#,
        r#"WARN a job was buried: key="2" attempt=1 error="invalid""#,
    ];
    assert_eq!(events, expected);
}

#[test]
fn a_batch_emits_the_burial_of_a_job_that_it_does_not_wait_for() {
    own_process!();
    let events = queued_events(|world| {
        let jobs = Claims::from(world.table.clone());
        jobs.push_with(1, "report", PushOptions::new().failed_attempts(5)).unwrap();
        let worker = jobs.worker("ann", TERM);
        worker.next().wait().unwrap().retry_in(TERM, "no luck").unwrap();
        worker.next().until_empty().wait().unwrap_err();
    });
    let expected = [
        r#"INFO an attempt at a job failed: key="1" attempt=6 error="no luck""#,
        r#"WARN a job was buried: key="1" attempt=6 error="no luck""#,
    ];
    assert_eq!(events, expected);
}

#[test]
fn failed_attempts_leave_room_for_warnings_while_the_log_is_stalled() {
    own_process!();
    let events = queued_events(|world| {
        let (stall, stalled) = mpsc::channel();
        let (resume, resumed) = mpsc::channel::<()>();
        std::thread::spawn(|| {
            leasehold::__log::never_block();
            leasehold::__log::emit(Box::new(move || {
                stall.send(()).unwrap();
                _ = resumed.recv();
            }));
        });
        stalled.recv_timeout(PATIENCE).unwrap();
        let jobs = Claims::from(world.table.clone()).max_attempts(u32::MAX);
        jobs.push(1, "report").unwrap();
        let worker = jobs.worker("ann", TERM);
        for _ in 0..17_000 {
            worker.next().wait().unwrap().retry_in(Duration::ZERO, "no luck").unwrap();
        }
        worker.next().wait().unwrap().bury("€".repeat(10_000)).unwrap();
        drop(resume);
    });
    let burial = events.iter().find(|line| line.starts_with("WARN a job was buried"));
    assert_eq!(burial.expect("a burial").matches('€').count(), 4_096 / 3);
}

#[test]
fn a_failed_attempt_that_a_rerun_supersedes_is_no_burial() {
    own_process!();
    let events = queued_events(|world| {
        let jobs = Claims::from(world.table.clone());
        jobs.push(1, "old").unwrap();
        let job = jobs.worker("ann", TERM).next().wait().unwrap();
        jobs.push_with(1, "new", PushOptions::new().rerun()).unwrap();
        job.bury("invalid").unwrap();
    });
    assert_eq!(events, [r#"INFO an attempt at a job failed: key="1" attempt=1 error="invalid""#]);
}

#[test]
fn a_lease_that_another_request_finds_expired_is_named_once() {
    let events = events(|world| {
        std::mem::forget(world.acquire("ann", 1));
        let bob = world.holder("bob");
        let _waiting = Task::waiting(bob.acquire(1));
        world.clock.advance(RECLAIMED + TICK);
        assert!(!world.is_free(1));
        world.sweep();
    });
    assert_eq!(events, [r#"WARN a lease expired: holder="ann" key="1""#]);
}

#[test]
fn revocations_takeovers_and_ended_holders_are_distinguished() {
    let events = events(|world| {
        let (one, two, three) =
            (world.acquire("ann", 1), world.acquire("bob", 2), world.acquire("cid", 3));
        drop(world.leases.revoke(1, Duration::from_secs(5)));
        world.jump(Duration::from_secs(6));
        world.jump(LIMIT / 9);
        drop(world.holder("bob").reacquire(2).wait().unwrap());
        let dan = world.holder("dan");
        let four = dan.acquire(4).wait().unwrap();
        dan.end();
        drop((one, two, three, four));
    });
    let expected = [
        r#"INFO a lease is being revoked: holder="ann" key="1" grace=5s"#,
        r#"INFO a lease was lost: holder="ann" key="1" cause=it was revoked"#,
        r#"INFO a lease was lost: holder="bob" key="2" cause=a holder of the same name has taken it over"#,
        r#"INFO a lease was lost: holder="dan" key="4" cause=its holder was ended"#,
    ];
    assert_eq!(events, expected);
}

#[test]
fn events_have_keys_of_text() {
    let lines = Lines::default();
    tracing::subscriber::with_default(lines.clone(), || {
        let clock = ManualClock::new();
        let table =
            LeaseTable::<Arc<str>>::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
        let leases = Leases::from(table.clone());
        std::mem::forget(leases.holder("ann", TERM).acquire("report").wait().unwrap());
        clock.advance(RECLAIMED + TICK);
        assert_eq!(table.sweep(100).unwrap().expired, 1);
    });
    assert_eq!(*lines.0.lock().unwrap(), [r#"WARN a lease expired: holder="ann" key="report""#]);
}

#[test]
fn subscriptions_of_the_program_get_every_end_beside_these_events() {
    let world = World::shared();
    let reports = world.table.subscribe(10).unwrap();
    drop(reports);
    // The next end finds that only expirations are read.
    drop(world.acquire("ann", 1));
    drop(world.acquire("ann", 1));
    let mut reports = world.table.subscribe(10).unwrap();
    drop(world.acquire("ann", 1));
    assert!(reports.try_recv().is_some() && reports.try_recv().is_none());
}

#[test]
fn a_request_that_closes_a_circle_names_all_of_it() {
    let events = events(|world| {
        let holders = ["ann", "bob", "cid", "dan"].map(|name| world.holder(name));
        let leases: Vec<_> =
            (0..4).map(|at| holders[at].acquire(at as u64).wait().unwrap()).collect();
        // Ann waits for Bob, who waits for Cid; Dan waits for Ann, and for himself.
        let waiting = [(0, 1), (1, 2), (3, 0), (3, 3)];
        let waiting = waiting.map(|(at, key)| Task::waiting(holders[at].acquire(key)));
        let closing = Task::waiting(holders[2].acquire(0));
        drop((closing, waiting));
        drop(leases);
    });
    let circle = "cid waits for 0, which ann has; ann waits for 1, which bob has; bob waits for 2, which cid has";
    assert_eq!(
        events,
        [format!("WARN holders wait for each other: holder=\"cid\" circle={circle:?}")]
    );
}

fn circle(holder: &str, circle: &str) -> String {
    format!("WARN holders wait for each other: holder={holder:?} circle={circle:?}")
}

#[test]
fn a_circle_may_pass_through_permits_and_plain_leases() {
    let events = events(|world| {
        let [ann, bob] = ["ann", "bob"].map(|name| world.holder(name));
        let _lease = bob.acquire(1).wait();
        // She waits before her first request for a permit.
        let _first = Task::waiting(ann.acquire(1));
        let _permit = ann.permit(2, 1).wait();
        Task::waiting(bob.permit(2, 1));
    });
    assert_eq!(
        events,
        [circle("bob", "bob waits for 2, which ann has; ann waits for 1, which bob has")]
    );
}

#[test]
fn a_wait_for_a_permit_closes_a_circle_only_if_no_holder_can_run() {
    let events = events(|world| {
        let [ann, bob, cy, di] = ["ann", "bob", "cy", "di"].map(|name| world.holder(name));
        let _leases = (ann.acquire(1).wait(), di.acquire(3).wait());
        let _permits = [&bob, &cy].map(|holder| holder.permit(2, 2).wait());
        let _bob = Task::waiting(bob.acquire(1));
        Task::waiting(ann.permit(2, 2));
        // Cy waits for a holder that can run.
        let passing = Task::waiting(cy.acquire(3));
        let _ann = Task::waiting(ann.permit(2, 2));
        drop(passing);
        Task::waiting(cy.acquire(1));
    });
    assert_eq!(
        events,
        [circle("cy", "cy waits for 1, which ann has; ann waits for 2, which cy has")]
    );
}

#[test]
fn a_circle_may_pass_through_readers_and_writers() {
    let events = events(|world| {
        let leases = Leases::<u64>::builder().clock(world.clock.clone()).sweep_by_hand().build_rw();
        let [ann, bob, cy] = ["ann", "bob", "cy"].map(|name| leases.holder(name, TERM));
        let _held = (ann.shared(1).wait(), cy.shared(1).wait(), bob.exclusive(2).wait());
        let _ann = Task::waiting(ann.shared(2));
        Task::waiting(bob.exclusive(1));
    });
    assert_eq!(
        events,
        [circle("bob", "bob waits for 1, which ann has; ann waits for 2, which bob has")]
    );
}

#[test]
fn tasks_that_share_holders_and_saturate_a_semaphore_are_no_circle() {
    let events = events(|world| {
        let holders = ["api", "batch"].map(|name| world.holder(name));
        let _held = holders.each_ref().map(|holder| holder.permit(1, 2).wait());
        let _waiting = holders.each_ref().map(|holder| Task::waiting(holder.permit(1, 2)));
    });
    assert_eq!(events, [""; 0]);
}

/// Without the limit, queueing n requests in a chain would take quadratic time.
#[test]
fn the_search_for_a_circle_follows_at_most_256_requests() {
    for (length, expected) in [(250, 1), (260, 0)] {
        let events = events(|world| {
            let holders = Vec::from_iter((0..length).map(|_| world.holder("link")));
            let links = || holders.iter().zip(0..);
            let _leases = Vec::from_iter(links().map(|(it, key)| it.acquire(key).wait().unwrap()));
            let next = links().map(|(it, key)| Task::waiting(it.acquire((key + 1) % length)));
            let _waiting = Vec::from_iter(next);
            assert_eq!(world.leases.deadlocks().len(), 1);
        });
        assert_eq!(events.len(), expected, "in a circle of {length}");
    }
}

/// Causes each event of a lease once.
fn cause_every_event(world: &World) {
    let (ann, bob) = (world.holder("ann"), world.holder("bob"));
    let leases = (ann.acquire(1).wait().unwrap(), bob.acquire(2).wait().unwrap());
    drop((Task::waiting(ann.acquire(2)), Task::waiting(bob.acquire(1))));
    drop(world.leases.revoke(1, Duration::ZERO));
    world.jump(RECLAIMED + TICK);
    drop(leases);
}

#[test]
fn a_layer_that_excludes_this_crate_gets_every_event_of_the_application() {
    let (all, own) = (Lines::default(), Lines::default());
    let subscriber = tracing_subscriber::registry()
        .with(all.clone().with_filter(LevelFilter::INFO))
        .with(own.clone().with_filter(Targets::new().with_target("app", LevelFilter::INFO)));
    tracing::subscriber::with_default(subscriber, || {
        let (world, fail) = (World::new(), || tracing::error!(target: "app", "failed"));
        let _lease = world.acquire("ann", 1);
        for _ in 0..10 {
            let _waiting = Task::waiting(world.holder("bob").acquire(1));
            fail();
        }
        cause_every_event(&World::new());
        fail();
    });
    assert_eq!(*own.0.lock().unwrap(), ["ERROR failed:"; 11]);
    assert_eq!(all.0.lock().unwrap().len(), 11 + 5);
}

#[test]
fn without_a_subscriber_every_event_reaches_the_log_crate() {
    own_process!();
    let lines = Lines::default();
    log::set_logger(Box::leak(Box::new(lines.clone()))).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    cause_every_event(&World::new());
    let lines = lines.0.lock().unwrap();
    for event in
        ["wait for each other", "being revoked", "was lost", "lease expired", "released after"]
    {
        assert!(lines.iter().any(|line| line.contains(event)), "no {event:?} in {lines:?}");
    }
}

#[test]
fn a_guard_that_is_held_too_long_is_named_and_again_when_it_is_dropped() {
    let mut site = String::new();
    let events = events(|world| {
        let lock = KeyedLock::<u64>::new().warn_after(TERM).clock_of(&world.leases);
        let (guard, line) = (lock.lock(1).wait(), line!());
        site = format!("{}:{line}:35", file!());
        let _waiter = Task::waiting(lock.lock(1));
        world.pass(TERM * 2);
        drop(guard);
    });
    let expected = [
        format!(
            r#"WARN a key has been locked for too long: key="1" site={site} held_for=24s waiters=1 is_unpolled=false"#
        ),
        format!(
            r#"WARN a key was unlocked after a long time: key="1" site={site} held_for=42s waiters=1 is_unpolled=false"#
        ),
    ];
    assert_eq!(events, expected);
}

#[test]
fn without_a_subscriber_a_report_goes_to_standard_error() {
    if !process::is_child() {
        let stderr = String::from_utf8(process::this_test().output().unwrap().stderr).unwrap();
        return assert!(stderr.contains("key (7, 'a') has been locked for 24.0s"), "{stderr}");
    }
    let world = World::new();
    let lock = KeyedLock::<(u8, char)>::new().warn_after(TERM).debug_keys().clock_of(&world.leases);
    let _guard = lock.lock((7, 'a')).wait();
    world.pass(TERM * 2);
}

#[test]
fn a_detached_closure_that_hangs_is_named_by_its_call_site() {
    own_process!();
    let (lines, world, (send, started)) = (Lines::default(), World::new(), mpsc::channel());
    tracing::subscriber::set_global_default(lines.clone()).unwrap();
    let pool = Pool::builder(1, TERM).clock_of(&world.leases).build().unwrap();
    let hang = move |_: &_| (send.send(()), std::thread::sleep(Duration::MAX));
    let (submitted, line) = (pool.run(hang).detach(), line!());
    assert_eq!((submitted, started.recv()), (Ok(()), Ok(())));
    world.jump(LIMIT);
    assert_eq!(pool.run(|_| 7).wait(), Ok(7));
    let expected =
        format!("given up on a closure: site={}:{line}:35 error=the closure hung", file!());
    lines.wait_for(&expected);
}

/// A subscriber that blocks while the test holds the lock of its lines.
#[test]
fn a_blocked_subscriber_stops_no_expiry_and_gets_the_events_later() {
    own_process!();
    let lines = Lines::default();
    tracing::subscriber::set_global_default(lines.clone()).unwrap();
    let (blocked, term) = (lines.0.lock().unwrap(), Duration::from_millis(20));
    let (send, ends) = mpsc::channel();
    std::thread::spawn(move || {
        let dedicated = LeaseTable::builder().sweeper(Sweeper::new()).build().unwrap();
        for leases in [Leases::<u64>::default(), Leases::from(dedicated)] {
            for key in 0..3 {
                let lease = leases.holder("ann", term).acquire(key).wait().unwrap();
                let (send, ended) = (send.clone(), lease.watch().ended());
                std::mem::forget(lease);
                // Only the sweeper may find the expiry, so the future is not polled again.
                let (waker, mut ended) = (Waker::from(Arc::new(Signal(send))), Box::pin(ended));
                if ended.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                    waker.wake();
                }
                std::mem::forget(ended);
                std::thread::sleep(term * 2);
            }
            std::mem::forget(leases);
        }
    });
    for _ in 0..6 {
        ends.recv_timeout(PATIENCE).expect("the sweeper is stuck");
    }
    drop(blocked);
    lines.wait_for(r#"a lease expired: holder="ann" key="2""#);
}

/// Each closure that the shutdown gives up on is a warning, and there are more of them than threads that notify callers.
#[test]
fn a_blocked_subscriber_does_not_stop_the_shutdown_of_a_pool() {
    own_process!();
    let lines = Lines::default();
    tracing::subscriber::set_global_default(lines.clone()).unwrap();
    let (blocked, (send, replies)) = (lines.0.lock().unwrap(), mpsc::channel());
    std::thread::spawn(move || {
        let pool = Pool::new(1, TERM).unwrap();
        for _ in 0..100 {
            pool.run(|_| std::thread::sleep(Duration::MAX)).detach().unwrap();
        }
        pool.shutdown(Duration::from_millis(100)).wait();
        send.send(())
    });
    replies.recv_timeout(PATIENCE).expect("the caller was not woken");
    drop(blocked);
    lines.wait_for("given up on a closure");
}

struct Signal(mpsc::Sender<()>);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        let _ = self.0.send(());
    }
}

#[test]
fn a_blocked_subscriber_does_not_delay_an_unlock() {
    let (lines, world) = (Lines::default(), World::new());
    let lock = KeyedLock::<u64>::new().warn_after(TERM).clock_of(&world.leases);
    let guard = lock.lock(1).wait();
    tracing::subscriber::with_default(lines.clone(), || world.pass(TERM * 2));
    std::thread::scope(|scope| {
        let _blocked = lines.0.lock().unwrap();
        scope.spawn(|| tracing::subscriber::with_default(lines.clone(), || drop(guard)));
        let give_up = Instant::now() + PATIENCE;
        while lock.try_lock(1).is_none() {
            assert!(Instant::now() < give_up, "the key is still locked");
            std::thread::yield_now();
        }
    });
    lines.wait_for("a key was unlocked after a long time");
}

#[test]
fn a_blocked_subscriber_delays_neither_a_late_release_nor_the_end_of_a_holder() {
    let world = World::new();
    let (ann, bob) = (world.holder("ann"), world.holder("bob"));
    let frees = |event, end: Box<dyn FnOnce() + Send + '_>, is_free: &dyn Fn() -> bool| {
        let lines = Lines::default();
        std::thread::scope(|scope| {
            let _blocked = lines.0.lock().unwrap();
            scope.spawn(|| tracing::subscriber::with_default(lines.clone(), end));
            let give_up = Instant::now() + PATIENCE;
            while !is_free() {
                assert!(Instant::now() < give_up, "the key is held until {event:?} is logged");
                std::thread::yield_now();
            }
        });
        lines.wait_for(event);
    };
    let permit = ann.permit(1, 1).wait().unwrap();
    // It has expired, but nobody may reclaim it yet.
    world.clock.advance(LIMIT + TICK);
    let is_free = || bob.permit(1, 1).if_free().wait().is_ok();
    frees("a lease expired", Box::new(|| assert!(permit.release().is_err())), &is_free);

    let _leases = ann.acquire_array([2, 3]).wait().unwrap();
    frees("a lease was lost", Box::new(|| ann.end()), &|| world.is_free(2) && world.is_free(3));
}

#[test]
fn a_closure_runs_in_the_span_of_its_caller() {
    own_process!();
    tracing::subscriber::set_global_default(tracing_subscriber::registry()).unwrap();
    let (pool, span) = (Pool::new(1, TERM).unwrap(), tracing::info_span!("request"));
    let current = || pool.run(|_| tracing::Span::current().id());
    assert!(span.id().is_some());
    assert_eq!([span.in_scope(current).wait(), current().wait()], [Ok(span.id()), Ok(None)]);
}

/// Returns tasks that wait under wanted leases, and are never polled again.
fn blocked_tasks(world: &World, keys: Range<u64>, term: Duration) -> impl Sized + use<> {
    let block = |key| {
        let mut lease = world.leases.holder("ann", term).acquire(key).wait().unwrap();
        let standby = Task::waiting(world.holder("bob").acquire(key));
        (Task::waiting(async move { lease.renew_until(pending::<()>()).await }), standby)
    };
    Vec::from_iter(keys.map(block))
}

fn floods(run: impl FnOnce(&World)) -> Vec<String> {
    events(run).into_iter().filter(|line| line.contains("executor")).collect()
}

#[test]
fn a_flood_emits_one_warning_with_all_its_leases() {
    for count in [1, 3_000] {
        let floods = floods(|world| {
            let _tasks = blocked_tasks(world, 0..count, TERM);
            world.pass(TERM * 3);
        });
        let message = "an executor is blocked or far behind, so idle leases may be lost";
        assert_eq!(floods, [format!("WARN {message}: leases={count} term=24s")]);
    }
}

#[test]
fn floods_on_one_thread_emit_one_warning_per_term() {
    let floods = floods(|world| {
        // These terms are in different lines, which are flooded less than a term apart.
        let _tasks = blocked_tasks(world, 0..10, TERM);
        let _longer = blocked_tasks(world, 10..20, TERM * 3 / 2);
        world.pass(TERM * 3);
        let _later = blocked_tasks(world, 20..25, TERM);
        world.pass(TERM * 2);
    });
    assert!(floods.len() == 2 && floods[1].contains("leases=5 "), "{floods:?}");
}
