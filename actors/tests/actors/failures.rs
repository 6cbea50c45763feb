//! Errors, panics and hangs: what callers get, and what is reported.

use std::cell::RefCell;
use std::process::Command;
use std::sync::Once;
use std::{env, io, thread};

use leasehold_actors::{Actors, CallError, Cause, Context, FailureKind, Step};
use tokio::runtime;
use tokio::time::{Duration, Instant, sleep};
use tracing::span::Id;
use tracing::{Subscriber, info_span};
use tracing_subscriber::layer::{self, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use crate::harness::{
    Act, Event, LeaseClock, Probe, TERM, Threads, World, assert_matches, build, builder, ms,
    paused, probes, secs,
};

/// Returns each way to fail, with the text of its failure.
fn faults() -> [(Act, &'static str); 3] {
    [
        (Act::Fail, "the database is down"),
        (Act::Panic, "a bug"),
        (Act::Hang, "it was not renewed within its term"),
    ]
}

#[test]
fn a_failed_message_is_in_doubt_and_unread_ones_go_to_a_successor() {
    paused(async {
        for (fault, text) in faults() {
            let actors = probes();
            let failing = actors.call("a", fault);
            let unread = actors.call("a", Act::Nothing);

            let error = failing.await.unwrap_err();
            assert!(error.may_have_taken_effect());
            assert!(error.to_string().contains(text), "{error}");
            assert_matches!(unread.await, Ok(1));
            assert_eq!(actors.shared().events("a"), [Event::Start, Event::Start]);
        }
    });
}

#[test]
fn a_failure_is_reported_once_with_its_key_step_and_kind() {
    paused(async {
        for step in [Step::Start, Step::Message, Step::Timer, Step::Stop] {
            for (fault, text) in faults() {
                let actors = probes();
                actors.shared().script("a", step, fault.clone());
                let first = if step == Step::Message { fault } else { Act::SetTimer(ms(1)) };
                _ = actors.call("a", first).await;
                // The successor of a failed timer ends it.
                actors.shared().script("a", Step::Start, Act::run(Context::cancel_timer));
                sleep(200 * TERM).await;

                let failures = actors.shared().failures();
                let [failure] = &failures[..] else { panic!("{failures:?}") };
                assert_eq!((failure.key.as_str(), failure.step), ("a", step));
                assert!(failure.kind.to_string().contains(text), "{failure}");
                let stats = actors.stats();
                let starts = if step == Step::Timer { 2 } else { 1 };
                assert_eq!((stats.starts, stats.failures, stats.running), (starts, 1, 0));
            }
        }
    });
}

#[test]
fn a_database_that_is_down_shows_in_errors_reports_and_metrics() {
    paused(async {
        let actors = probes();
        actors.shared().script("a", Step::Start, Act::Fail);
        for number in [1, 2] {
            let mut call = actors.call("a", Act::Note(number));
            let error = (&mut call).await.unwrap_err();
            assert_matches!(&error, CallError::StartFailed(FailureKind::Error(_)));
            assert!(!error.may_have_taken_effect());
            assert_matches!(call.into_message(), Some(Act::Note(_)));
        }

        // The start is not repeated until another message arrives.
        sleep(10 * TERM).await;
        let stats = actors.stats();
        assert_eq!((stats.starts, stats.failures, stats.running), (2, 2, 0));
        assert_eq!(actors.shared().failures().len(), 2);
        actors.shared().script("a", Step::Start, Act::Nothing);
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(1));
    });
}

#[test]
fn a_hang_ends_after_a_term_and_its_successor_has_a_higher_token() {
    paused(async {
        let actors = probes();
        let (watches, mut received) = tokio::sync::mpsc::unbounded_channel();
        let publish = Act::run(move |cx| watches.send(cx.watch().clone()).unwrap());
        let origin = Instant::now();

        let hung = actors.call("a", publish.clone().then(Act::Hang)).await;
        assert_matches!(hung, Err(CallError::Failed(FailureKind::Lost(Cause::Expired))));
        assert!((TERM..2 * TERM).contains(&origin.elapsed()), "{:?}", origin.elapsed());

        actors.call("a", publish).await.unwrap();
        let old = received.recv().await.unwrap();
        let new = received.recv().await.unwrap();
        assert!(old.check().is_err());
        assert!(new.check().unwrap() > old.token());
    });
}

#[test]
#[should_panic = "timers are disabled"]
fn build_panics_on_a_runtime_without_timers() {
    let runtime = runtime::Builder::new_current_thread().build().unwrap();
    let _entered = runtime.enter();
    Actors::<Probe>::builder("probes", TERM).build(World::default());
}

#[test]
#[should_panic = "zero"]
fn build_panics_on_a_term_of_zero() {
    paused(async { Actors::<Probe>::builder("probes", Duration::ZERO).build(World::default()) });
}

#[test]
#[should_panic = "zero"]
fn build_panics_on_a_limit_of_zero_actors() {
    paused(async { builder().max_actors(0).build(World::default()) });
}

#[test]
#[should_panic = "zero"]
fn build_panics_on_a_mailbox_capacity_of_zero() {
    paused(async { builder().mailbox_capacity(0).build(World::default()) });
}

thread_local! {
    static LOG: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    /// The name of each span that follows from another, and the name of that.
    static LINKS: RefCell<Vec<[&'static str; 2]>> = const { RefCell::new(Vec::new()) };
}

/// What `tracing` has logged on this thread.
struct Log;

impl Log {
    /// Returns a set without `on_failure`, whose lines go to the log.
    fn probes() -> Actors<Probe> {
        // The subscriber is global, as `tracing` caches across threads whether a line is enabled.
        static SUBSCRIBE: Once = Once::new();
        SUBSCRIBE.call_once(|| {
            let subscriber =
                tracing_subscriber::fmt().with_ansi(false).with_writer(|| Self).finish();
            tracing::subscriber::set_global_default(subscriber.with(Self)).unwrap();
        });
        builder().build(World::default())
    }

    /// Empties the log, which must have one line of this crate, and returns that line.
    #[track_caller]
    fn take_line() -> String {
        let text = String::from_utf8(LOG.take()).unwrap();
        let lines = Vec::from_iter(text.lines().filter(|line| line.contains("leasehold_actors")));
        assert_eq!(lines.len(), 1, "{text}");
        lines[0].to_owned()
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Log {
    fn on_follows_from(&self, span: &Id, cause: &Id, cx: layer::Context<'_, S>) {
        let names = [span, cause].map(|id| cx.span(id).unwrap().name());
        LINKS.with_borrow_mut(|links| links.push(names));
    }
}

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_failure_is_logged_as_a_warning_by_default() {
    paused(async {
        let actors = Log::probes();
        actors.shared().script("ann", Step::Start, Act::Fail);
        actors.call("ann", Act::Nothing).await.unwrap_err();

        let line = Log::take_line();
        for part in ["WARN", "probes", "ann", "Start", "the database is down"] {
            assert!(line.contains(part), "{line}");
        }
    });
}

#[test]
fn a_failure_is_logged_in_the_span_of_its_message() {
    paused(async {
        for (fault, text) in faults() {
            let actors = Log::probes();
            info_span!("earlier").in_scope(|| actors.send("a", Act::Nothing)).unwrap();
            let _culprit = info_span!("culprit").in_scope(|| actors.call("a", fault));
            info_span!("later").in_scope(|| actors.call("a", Act::Nothing)).await.unwrap();

            let line = Log::take_line();
            assert!(line.contains("WARN culprit: ") && line.contains(text), "{line}");
        }
    });
}

#[test]
fn a_failed_start_is_logged_in_the_span_of_the_first_message() {
    paused(async {
        for (fault, text) in faults() {
            let actors = Log::probes();
            actors.shared().script("a", Step::Start, fault);
            let _first = info_span!("first").in_scope(|| actors.call("a", Act::Nothing));
            info_span!("later").in_scope(|| actors.call("a", Act::Nothing)).await.unwrap_err();

            let line = Log::take_line();
            assert!(line.contains("WARN first: ") && line.contains(text), "{line}");
        }
    });
}

#[test]
fn a_failed_timer_is_not_logged_in_the_span_of_an_earlier_message() {
    paused(async {
        let actors = Log::probes();
        actors.shared().script("a", Step::Timer, Act::Fail);
        info_span!("earlier").in_scope(|| actors.call("a", Act::SetTimer(ms(1)))).await.unwrap();
        sleep(ms(10)).await;

        let line = Log::take_line();
        assert!(!line.contains("earlier"), "{line}");
    });
}

#[test]
fn a_handler_runs_in_the_span_of_its_caller() {
    paused(async {
        let actors = Log::probes();
        let log = Act::run(|_| tracing::info!(target: "leasehold_actors", "handled"));
        info_span!("request").in_scope(|| actors.call("a", log)).await.unwrap();

        let line = Log::take_line();
        assert!(line.contains("INFO request: "), "{line}");
    });
}

/// Returns a message that sends itself `left` more times from a span, as a handler with `#[instrument]` would, and then logs.
fn batch(left: u32) -> Act {
    Act::run(move |cx| {
        let _entered = info_span!("batch").entered();
        match left {
            0 => tracing::info!(target: "leasehold_actors", "done"),
            _ => cx.actors().send("a", batch(left - 1)).unwrap(),
        }
    })
}

#[test]
fn a_chain_of_one_way_messages_links_its_spans_and_nests_none() {
    paused(async {
        let actors = Log::probes();
        actors.send("a", batch(100)).unwrap();
        sleep(TERM).await;

        let line = Log::take_line();
        assert!(line.contains("INFO send:batch: "), "{line}");
        assert_eq!(LINKS.take(), [["send", "batch"]; 100]);
    });
}

#[test]
fn dropped_messages_are_logged_with_their_key_by_default() {
    paused(async {
        let actors = Log::probes();
        actors.send("ann", Act::Sleep(ms(600))).unwrap();
        actors.send("ann", Act::Nothing).unwrap();
        actors.send("ann", Act::Nothing).unwrap();
        actors.shutdown(TERM).await.unwrap_err();

        let log = String::from_utf8(LOG.take()).unwrap();
        let line = log.lines().next().unwrap();
        for part in ["WARN", "ann", "2 one-way messages were dropped", "shut down"] {
            assert!(line.contains(part), "{line}");
        }
    });
}

#[test]
fn a_lease_that_is_lost_between_two_steps_consumes_no_message() {
    paused(async {
        let leases = leasehold_actors::Leases::on_tokio();
        let actors = build(builder().leases(leases.clone()));
        actors.call("a", Act::Nothing).await.unwrap();

        // The actor is woken before the supervisor, and so finds the loss itself.
        let calls = [1, 2, 3].map(|number| actors.call("a", Act::Note(number)));
        leases.revoke_all(Duration::ZERO).await.unwrap();
        for (count, call) in (1..).zip(calls) {
            assert_eq!(call.await.unwrap(), count);
        }
        assert_eq!(actors.shared().notes("a"), [1, 2, 3]);
        assert_matches!(&actors.shared().failures()[..], [failure] if failure.step == Step::Waiting);
    });
}

/// Runs `program` in a new process, which has no subscriber, and passes what that prints to `check`.
fn check_stderr_of(program: impl FnOnce(), check: impl FnOnce(&str)) {
    const IS_PROGRAM: &str = "LEASEHOLD_IS_PROGRAM";
    if env::var_os(IS_PROGRAM).is_some() {
        return program();
    }
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap()]);
    let output = command.env(IS_PROGRAM, "1").output().unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{printed}");
    check(&printed);
}

#[test]
fn a_program_without_a_subscriber_or_a_hook_prints_its_failures() {
    let program = async {
        let actors = builder().build(World::default());
        actors.call("a", Act::Fail).await.unwrap_err();
        actors.call("idle at the exit", Act::Nothing).await.unwrap();
        actors.send("busy at the exit", Act::Sleep(TERM / 2)).unwrap();
        sleep(ms(1)).await;
    };
    check_stderr_of(
        || paused(program),
        |printed| {
            assert!(!printed.contains("idle at the exit"), "{printed}");
            assert!(printed.contains("busy at the exit"), "{printed}");
            let line = printed.lines().find(|line| line.starts_with("leasehold: probes: actor "));
            assert!(
                line.is_some_and(|it| it.contains(r#""a""#) && it.contains("failed in Message")),
                "{printed}"
            );
        },
    );
}

/// Leaves 2,000 idle actors with a timer, and 1,000 busy ones with two unread messages.
async fn leave_work(actors: &Actors<Probe>) {
    for key in 0..2_000 {
        actors.call(format!("idle {key}").as_str(), Act::SetTimer(secs(600))).await.unwrap();
    }
    let (began, mut has_begun) = tokio::sync::mpsc::unbounded_channel();
    let hang = Act::run(move |_| began.send(()).unwrap()).then(Act::Hang);
    for key in 0..1_000 {
        for act in [hang.clone(), Act::Nothing, Act::Nothing] {
            actors.send(format!("busy {key}").as_str(), act).unwrap();
        }
        has_begun.recv().await.unwrap();
    }
}

#[track_caller]
fn assert_counts_the_work(line: &str) {
    for part in ["probes", "3000 actors", "2000 messages and 2000 timers were lost", "busy "] {
        assert!(line.contains(part), "{line}");
    }
}

#[test]
fn an_exit_without_a_shutdown_prints_one_line_with_the_counts() {
    let program = || {
        let threads = Threads::new(3);
        let leases = LeaseClock::new().leases;
        let actors = threads.enter(|| builder().leases(leases).build(World::default()));
        threads.wait(leave_work(&actors));
    };
    check_stderr_of(program, |printed| {
        assert_eq!(printed.lines().count(), 1);
        assert_counts_the_work(printed);
    });
}

#[test]
fn an_exit_without_a_shutdown_logs_one_warning_with_the_counts() {
    paused(async { leave_work(&Log::probes()).await });
    let line = Log::take_line();
    assert!(line.contains("WARN"), "{line}");
    assert_counts_the_work(&line);
}

#[test]
fn an_exit_that_cancels_only_idle_actors_without_timers_prints_nothing() {
    let program = async { builder().build(World::default()).call("a", Act::Nothing).await };
    check_stderr_of(|| _ = paused(program).unwrap(), |printed| assert_eq!(printed, ""));
}
