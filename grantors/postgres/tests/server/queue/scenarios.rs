//! What both queues must do alike. The parent module supplies the queue.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use leasehold::claims::NextError;
use leasehold::metrics::Format;
use leasehold::runner::{Job, Permanent, RetryIn};

use super::{Claims, PushOptions, open, open_default, query, reply};
use crate::support::{DEADLINE, LONG, eventually};

const NOW: Duration = Duration::ZERO;
const SHORT: Duration = Duration::from_millis(30);

/// Pushes each item under its own number.
fn push(jobs: &Claims, options: PushOptions, items: impl IntoIterator<Item = u32>) {
    for item in items {
        reply(jobs.push_with(item.to_string(), item, options)).unwrap();
    }
}

/// Finishes all items, and returns them in the order of their delivery.
fn drain(jobs: &Claims) -> Vec<u32> {
    let (me, mut items) = (jobs.worker("drainer", LONG), Vec::new());
    loop {
        match me.next().until_empty().timeout(DEADLINE).wait() {
            Ok(job) => {
                items.push(*job.item());
                reply(job.finish()).unwrap();
            }
            Err(NextError::Empty) => return items,
            Err(error) => panic!("{error} after {items:?}"),
        }
    }
}

fn buried_keys(jobs: &Claims) -> Vec<String> {
    query(jobs.buried()).into_iter().map(|dead| dead.key).collect()
}

#[test]
fn items_come_by_priority_then_in_order_until_the_queue_is_empty() {
    let (jobs, options) = open(5);
    push(&jobs, options, [3, 1, 2]);
    push(&jobs, options.priority(9), [5, 4]);
    push(&jobs, options.delay(SHORT), [6]);
    assert!(reply(jobs.push("1", 7)).is_err());
    assert_eq!(drain(&jobs), [5, 4, 3, 1, 2, 6]);
}

#[test]
fn a_claimed_item_keeps_the_queue_from_being_empty_and_a_buried_one_does_not() {
    let (jobs, options) = open(5);
    push(&jobs, options, [1]);
    let me = jobs.worker("ann", LONG);
    let job = me.next().wait().unwrap();
    assert_eq!(me.next().until_empty().timeout(NOW).wait().unwrap_err(), NextError::TimedOut);
    scope(|scope| {
        scope.spawn(|| assert!(drain(&jobs).is_empty()));
        reply(job.bury("no use")).unwrap();
    });
    assert_eq!(me.next_batch(9).until_empty().timeout(NOW).wait().unwrap_err(), NextError::Empty);
}

#[test]
fn a_rerun_follows_the_running_item_however_that_ends() {
    let (jobs, options) = open(1);
    let me = jobs.worker("ann", LONG);
    for end in 0..4 {
        reply(jobs.push_with("page", 1, options.rerun())).unwrap();
        let job = me.next().wait().unwrap();
        for item in [2, 3] {
            reply(jobs.push_with("page", item, options.rerun())).unwrap();
        }
        assert_eq!(me.next().timeout(NOW).wait().unwrap_err(), NextError::TimedOut);
        match end {
            0 => reply(job.finish()).unwrap(),
            1 => reply(job.retry_in(LONG, "failed")).unwrap(),
            2 => reply(job.bury("no use")).unwrap(),
            _ => drop(job),
        }
        let job = me.next().timeout(NOW).wait().unwrap();
        assert_eq!((*job.item(), job.attempt(), job.last_error()), (3, 1, None), "end {end}");
        reply(job.finish()).unwrap();
        assert!(drain(&jobs).is_empty());
    }
}

#[test]
fn a_rerun_replaces_an_item_that_is_not_running() {
    let (jobs, options) = open(5);
    push(&jobs, options, [1, 2, 3]);
    push(&jobs, options.delay(LONG), [4]);
    reply(jobs.worker("ann", LONG).next().wait().unwrap().bury("no use")).unwrap();
    for item in [1, 4, 2] {
        reply(jobs.push_with(item.to_string(), item * 10, options.rerun())).unwrap();
    }
    assert_eq!(drain(&jobs), [20, 3, 10, 40]);
}

#[test]
fn only_the_item_that_makes_its_batch_panic_is_buried() {
    for attempts in [1, 3] {
        let (jobs, options) = open(attempts);
        push(&jobs, options, 0..10);
        let (me, mut finished) = (jobs.worker("ann", LONG), 0);
        while let Ok(batch) = me.next_batch(10).until_empty().timeout(DEADLINE).wait() {
            let _ = catch_unwind(AssertUnwindSafe(|| {
                if batch.iter().any(|job| *job.item() == 0) {
                    resume_unwind(Box::new(()));
                }
                finished += batch.into_iter().flat_map(|job| reply(job.finish())).count();
            }));
        }
        assert_eq!((finished, buried_keys(&jobs)), (9, vec!["0".into()]), "{attempts} attempts");
    }
}

#[test]
fn a_batch_has_one_item_at_least_and_stops_before_a_retry() {
    let (jobs, options) = open(5);
    push(&jobs, options, 0..3);
    let me = jobs.worker("ann", LONG);
    let [first] = me.next_batch(0).wait().unwrap().try_into().unwrap();
    reply(first.retry_in(NOW, "failed")).unwrap();
    push(&jobs, options, 3..5);
    let batches = [(); 3].map(|()| me.next_batch(usize::MAX).timeout(NOW).wait().unwrap());
    let items = batches.map(|batch| batch.iter().map(|job| *job.item()).collect::<Vec<_>>());
    assert_eq!(items, [vec![1, 2], vec![0], vec![3, 4]]);
}

#[test]
fn an_item_that_is_dropped_again_and_again_lets_lower_priorities_run() {
    let (jobs, options) = open(1);
    push(&jobs, options.priority(1), [1]);
    push(&jobs, options, [0]);
    let me = jobs.worker("ann", LONG);
    let drops = (0..100).position(|_| {
        let job = me.next().wait().unwrap();
        assert_eq!(job.attempt(), 1);
        *job.item() == 0
    });
    assert!(drops >= Some(4), "{drops:?}");
}

#[test]
fn an_item_that_makes_its_worker_drop_the_batch_does_not_starve_the_others() {
    let (jobs, options) = open(1);
    push(&jobs, options, 0..3);
    let me = jobs.worker("ann", LONG);
    let batches = (0..12).map(|_| me.next_batch(3).wait().unwrap().len());
    assert_eq!(batches.skip(8).max(), Some(1));
}

#[test]
fn a_cancelled_request_leaves_the_order_as_it_was() {
    let (jobs, options) = open(1);
    let mut next = jobs.worker("ann", LONG).next();
    assert!((&mut next).now_or_never().is_none());
    push(&jobs, options, 1..4);
    drop(next);
    assert_eq!(drain(&jobs), [1, 2, 3]);
}

#[tokio::test]
async fn a_hang_in_the_last_attempt_shows_among_the_buried_items() {
    let (jobs, options) = open(1);
    push(&jobs, options, [1]);
    let hung = jobs.worker("ann", SHORT).next().await.unwrap();
    eventually("the item is buried", async || buried_keys(&jobs) == ["1"]).await;
    let error = "the worker lost its lease: it was not renewed within its term";
    assert_eq!(query(jobs.buried())[0].last_error.as_deref(), Some(error));
    assert!(reply(hung.finish()).is_err());
    assert!(query(jobs.unbury("1")));
    assert_eq!(drain(&jobs), [1]);
}

#[test]
fn the_age_of_a_delayed_item_counts_from_when_it_became_ready() {
    let ((jobs, options), began) = (open(5), Instant::now());
    push(&jobs, options.delay(SHORT), [1]);
    push(&jobs, options.delay(Duration::from_secs(730 * 86_400)), [2]);
    // Any query would tell the queue that the time has passed.
    sleep(SHORT * 3);
    let stats = query(jobs.stats());
    assert_eq!((stats.ready, stats.delayed), (1, 1));
    assert!((SHORT..began.elapsed()).contains(&stats.oldest.unwrap()), "{stats:?}");
}

#[test]
fn buried_items_can_be_removed_while_they_are_paged() {
    let (jobs, options) = open(5);
    push(&jobs, options, 0..5);
    for job in jobs.worker("ann", LONG).next_batch(5).wait().unwrap() {
        reply(job.bury("no use")).unwrap();
    }
    let (mut page, mut pages) = (query(jobs.buried_page(None, 2)), Vec::new());
    while let Some(last) = page.last() {
        pages.push(page.iter().map(|dead| &*dead.key).collect::<String>());
        assert!(query(jobs.remove(&*last.key)).is_some());
        page = query(jobs.buried_page(Some(last), 2));
    }
    assert_eq!(pages, ["01", "23", "4"]);
    assert!(query(jobs.remove("no\0such key")).is_none());
}

#[test]
fn waiting_requests_fail_when_their_worker_or_queue_ends() {
    let (jobs, _) = open(5);
    let (ann, bob) = (jobs.worker("ann", LONG), jobs.worker("bob", LONG));
    assert_eq!(ann.next().timeout(SHORT).wait().unwrap_err(), NextError::TimedOut);
    let mut waiting = [&ann, &bob].map(|worker| worker.next().timeout(DEADLINE));
    assert!(waiting.iter_mut().all(|next| next.now_or_never().is_none()));
    let [of_ann, of_bob] = waiting;
    ann.end();
    assert_eq!(of_ann.wait().unwrap_err(), NextError::WorkerEnded);
    jobs.close();
    assert_eq!(of_bob.wait().unwrap_err(), NextError::Closed);
}

#[test]
fn a_runner_retries_then_buries_and_the_metrics_show_it() {
    let (jobs, options) = open(3);
    push(&jobs, options, 0..5);
    let runner = jobs.runner("ann", LONG).concurrency(3).backoff(NOW..=NOW).on_failure(|_| ());
    let running =
        runner.until_empty().spawn_threads(|job: Job<u32>| match (job.item(), job.attempt()) {
            (1, _) | (2, 1) => Err(Box::<dyn std::error::Error>::from("failed")),
            (3, 1) => resume_unwind(Box::new(())),
            (4, _) => Err(Permanent::new("no use").into()),
            _ => Ok(()),
        });
    let summary = running.unwrap().wait().unwrap();
    assert_eq!((summary.finished, summary.failed), (3, 6));
    let text = query(jobs.metrics()).to_text(Format::Prometheus, "q");
    for line in [
        r#"leasehold_queue_jobs{queue="q",state="buried"} 2"#,
        r#"leasehold_queue_finished_total{queue="q"} 3"#,
        r#"leasehold_queue_retries_total{queue="q"} 4"#,
        r#"leasehold_queue_dead_letters_total{queue="q"} 2"#,
    ] {
        assert!(text.lines().any(|found| found == line), "{line} in {text}");
    }
}

#[test]
fn only_the_error_that_a_handler_returns_counts() {
    let (jobs, options) = open(2);
    push(&jobs, options, [1]);
    let runner = jobs.runner("ann", LONG).backoff(NOW..=NOW).on_failure(|_| ());
    let running = runner.until_empty().spawn_threads(|job: Job<u32>| {
        drop(Permanent::new("unused"));
        drop(RetryIn::new(Duration::MAX, "unused"));
        if job.attempt() == 1 { Err("transient") } else { Ok(()) }
    });
    let summary = running.unwrap().wait().unwrap();
    assert_eq!((summary.finished, summary.failed), (1, 1));
}

#[tokio::test]
async fn a_shutdown_returns_a_running_job_and_a_hang_delays_it() {
    let (jobs, options) = open(2);
    push(&jobs, options, [1]);
    let (started, mut attempts) = tokio::sync::mpsc::unbounded_channel();
    let hang = move |job: Job<u32>| {
        started.send(job.attempt()).unwrap();
        std::future::pending::<Result<(), String>>()
    };
    for _ in 0..2 {
        let running = jobs.runner("ann", LONG).spawn_tasks(tokio::spawn, hang.clone()).unwrap();
        assert_eq!(attempts.recv().await, Some(1));
        assert_eq!(running.shutdown(NOW).await.unwrap().returned, 1);
    }
    // A term that ends before the runner has set its backoff costs an attempt, so there are plenty.
    let (jobs, options) = open(1_000);
    push(&jobs, options, [1]);
    let runner = jobs.runner("ann", SHORT).backoff(LONG..=LONG).on_failure(|_| ());
    let _running = runner.spawn_tasks(tokio::spawn, hang).unwrap();
    eventually("the job backs off", async || query(jobs.stats()).delayed == 1).await;
}

#[tokio::test]
async fn a_handler_waits_stops_and_gives_its_job_back_without_an_attempt() {
    let (jobs, options) = open(1);
    push(&jobs, options, [1, 2]);
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let term = Duration::from_secs(2);
    let running = jobs.runner("ann", term).spawn_tasks(tokio::spawn, move |job: Job<u32>| {
        let started = started.clone();
        async move {
            job.give_back();
            if *job.item() == 2 {
                job.renew_until(tokio::time::sleep(term * 3 / 2)).await?;
                started.send(job.is_stopping()).unwrap();
                job.renew_until(job.stopping()).await?;
            }
            job.renew().map(drop)
        }
    });
    assert_eq!(tokio::time::timeout(DEADLINE, starts.recv()).await, Ok(Some(false)));
    let summary = running.unwrap().shutdown(LONG).await.unwrap();
    assert_eq!((summary.returned, summary.failed), (2, 0));
    assert_eq!(drain(&jobs), [2, 1], "only the job that was told to stop keeps its place");
}

#[test]
fn a_slow_attempt_and_its_retry_publish_one_result() {
    let (jobs, options) = open(1_000);
    push(&jobs, options, [1]);
    let (publish, published) = std::sync::mpsc::channel();
    let runner = jobs.runner("ann", SHORT * 10).backoff(NOW..=NOW).until_empty();
    let running = runner.spawn_threads(move |job: Job<u32>| {
        let (publish, attempt) = (publish.clone(), job.attempt());
        job.on_finish(move || publish.send(attempt).unwrap());
        if attempt == 1 {
            job.stopping().wait();
        }
        Ok::<(), String>(())
    });
    assert_eq!(running.unwrap().wait().unwrap().finished, 1);
    assert!(matches!(published.iter().collect::<Vec<_>>()[..], [2..=1_000]));
}

#[tokio::test]
async fn a_handler_chooses_its_delay_on_tasks_and_on_threads() {
    fn handle(job: Job<u32>) -> Result<(), RetryIn> {
        Err(match job.item() {
            1 => RetryIn::new(Duration::MAX, "never"),
            2 => RetryIn::new(Duration::from_millis(1), "at once"),
            3 => RetryIn::new(SHORT * 5, "soon"),
            _ => RetryIn::new(NOW, Permanent::new("gone")),
        })
    }
    for on_threads in [false, true] {
        let (jobs, options) = open(3);
        push(&jobs, options, 1..=4);
        let start = Instant::now();
        let runner = jobs.runner("ann", LONG).backoff(LONG * 100..=LONG * 100).on_failure(|_| ());
        let running = if on_threads {
            runner.spawn_threads(handle)
        } else {
            runner.spawn_tasks(tokio::spawn, |job| std::future::ready(handle(job)))
        };
        eventually("three jobs are buried", async || query(jobs.stats()).buried == 3).await;
        assert!(start.elapsed() >= SHORT * 10);

        // The endless delay is now the only one, and the idle worker must still get new jobs.
        push(&jobs, options, [5]);
        eventually("the new job is buried", async || query(jobs.stats()).buried == 4).await;
        let summary = running.unwrap().shutdown(LONG).await.unwrap();
        assert_eq!((summary.failed, summary.unconfirmed), (9, 0));

        let mut buried = query(jobs.buried());
        buried.sort_by_key(|dead| dead.key.clone());
        assert_eq!(Vec::from_iter(buried.iter().map(|dead| dead.attempts)), [3, 3, 1, 1]);
        assert_eq!(query(jobs.stats()).delayed, 1);
        reply(jobs.push_with("1", 6, options.rerun())).unwrap();
        assert_eq!(drain(&jobs), [6]);
    }
}

#[test]
fn a_failed_attempt_that_a_rerun_replaces_counts_as_a_retry() {
    let (jobs, options) = open(5);
    push(&jobs, options, [1]);
    let job = jobs.worker("ann", LONG).next().wait().unwrap();
    reply(jobs.push_with("1", 2, options.rerun())).unwrap();
    reply(job.retry_in(LONG, "failed")).unwrap();
    assert_eq!(drain(&jobs), [2]);
    assert_eq!(query(jobs.metrics()).retries, 1);
}

#[test]
fn a_push_says_when_a_dead_letter_has_its_key() {
    let (jobs, options) = open(1);
    push(&jobs, options, [1]);
    let push_again = || format!("{:?}", reply(jobs.push("1", 2)).unwrap_err());
    assert!(push_again().starts_with("Exists"));
    reply(jobs.worker("ann", LONG).next().wait().unwrap().retry_in(NOW, "failed")).unwrap();
    assert!(push_again().starts_with("Buried"));
}

#[test]
fn a_repeat_starts_afresh_and_yields_to_a_rerun() {
    let (jobs, options) = open(2);
    push(&jobs, options, [1]);
    let me = jobs.worker("ann", LONG);
    let next = || me.next().until_empty().timeout(NOW).wait();
    reply(next().unwrap().retry_in(NOW, "failed")).unwrap();
    // This is the last attempt.
    reply(next().unwrap().repeat_in(NOW)).unwrap();
    let job = next().unwrap();
    assert_eq!((*job.item(), job.attempt(), job.last_error()), (1, 1, None));

    reply(jobs.push_with("1", 2, options.rerun())).unwrap();
    reply(job.repeat_in(LONG)).unwrap();
    let job = next().unwrap();
    assert_eq!(*job.item(), 2);
    reply(job.repeat_in(Duration::MAX)).unwrap();
    assert_eq!(next().unwrap_err(), NextError::TimedOut);
    let metrics = query(jobs.metrics());
    assert_eq!((metrics.delayed, metrics.finished, metrics.retries), (1, 3, 1));
}

#[test]
fn a_periodic_handler_loses_no_update() {
    let (jobs, options) = open(1);
    push(&jobs, options, [1]);
    let (publish, published) = std::sync::mpsc::channel();
    let producer = jobs.clone();
    let running = jobs.runner("ann", LONG).until_empty().spawn_threads(move |job: Job<u32>| {
        let (publish, item) = (publish.clone(), *job.item());
        job.on_finish(move || publish.send(item).unwrap());
        if item == 1 {
            reply(producer.push_with("1", 2, options.rerun())).unwrap();
            job.repeat_in(LONG);
        }
        Ok::<(), String>(())
    });
    assert_eq!(running.unwrap().wait().unwrap().finished, 2);
    let mut items = [(); 2].map(|()| published.recv_timeout(DEADLINE).unwrap());
    items.sort_unstable();
    assert_eq!(items, [1, 2]);
}

#[test]
fn a_throttled_batch_uses_no_attempts() {
    let jobs = open_default();
    push(&jobs, PushOptions::new(), 0..40);
    let runs: [AtomicU32; 40] = std::array::from_fn(|_| AtomicU32::new(0));
    let runner = jobs.runner("ann", LONG).concurrency(8).until_empty().on_failure(|_| ());
    let running = runner.spawn_threads(move |job: Job<u32>| {
        // Relaxed: a job's runs follow each other.
        match runs[*job.item() as usize].fetch_add(1, Ordering::Relaxed) {
            0..25 => Err(RetryIn::new(Duration::from_millis(1), "throttled")),
            _ if (job.attempt(), job.last_error()) == (1, Some("throttled")) => Ok(()),
            _ => Err(RetryIn::new(NOW, Permanent::new("it has used an attempt"))),
        }
    });
    let summary = running.unwrap().wait().unwrap();
    assert_eq!((summary.finished, summary.failed), (40, 1_000));
    assert_eq!(query(jobs.metrics()).retries, 1_000);
}

#[test]
fn a_postponement_counts_without_a_delay_or_with_a_limit() {
    let (limited, limit) = open(20);
    for (jobs, options, delay) in
        [(open_default(), PushOptions::new(), NOW), (limited, limit, Duration::from_millis(1))]
    {
        push(&jobs, options, [1]);
        let me = jobs.worker("ann", LONG);
        for attempt in 1..=20 {
            let job = me.next().timeout(DEADLINE).wait().unwrap();
            assert_eq!(job.attempt(), attempt);
            reply(job.postpone(delay, "busy")).unwrap();
        }
        assert_eq!(query(jobs.stats()).buried, 1);
    }
}

#[test]
fn a_batch_waits_for_a_postponed_job_that_has_failed_six_times() {
    let jobs = open_default();
    push(&jobs, PushOptions::new(), [1]);
    let me = jobs.worker("ann", LONG);
    let next = || me.next().until_empty().timeout(NOW).wait();
    for _ in 0..6 {
        reply(next().unwrap().retry_in(NOW, "down")).unwrap();
    }
    reply(next().unwrap().postpone(LONG, "busy")).unwrap();
    assert_eq!(next().unwrap_err(), NextError::TimedOut);
}

#[test]
fn a_job_that_is_dropped_or_postponed_keeps_its_age() {
    let jobs = open_default();
    push(&jobs, PushOptions::new(), [1]);
    sleep(SHORT * 20);
    let me = jobs.worker("ann", LONG);
    for _ in 0..6 {
        drop(me.next().timeout(DEADLINE).wait().unwrap());
    }
    reply(me.next().timeout(DEADLINE).wait().unwrap().postpone(LONG, "busy")).unwrap();
    let stats = query(jobs.stats());
    assert!(stats.delayed == 1 && stats.oldest >= Some(SHORT * 19), "{stats:?}");
}

#[tokio::test]
async fn a_periodic_job_that_keeps_failing_repeats_unless_it_has_a_limit() {
    let (limited, limit) = open(20);
    // The period is longer than each backoff, shorter than the second, and longer again.
    for (jobs, options, period, failures, delayed) in [
        (open_default(), PushOptions::new(), LONG, 20, 1),
        (open_default(), PushOptions::new(), Duration::from_millis(1), 45, 0),
        (limited, limit, LONG, 20, 0),
    ] {
        push(&jobs, options, [1]);
        let longest = if period == LONG { Duration::from_millis(2) } else { LONG };
        let runner = jobs.runner("ann", LONG).backoff(Duration::from_millis(1)..=longest);
        let runs = AtomicU32::new(0);
        let running = runner.on_failure(|_| ()).spawn_threads(move |job: Job<u32>| {
            // Relaxed: a job's runs follow each other.
            if runs.fetch_add(1, Ordering::Relaxed) == 45 {
                return Ok(());
            }
            job.repeat_in(period);
            Err("down")
        });
        eventually("the last run", async || {
            let metrics = query(jobs.metrics());
            metrics.retries + metrics.dead_letters == failures
                && metrics.ready + metrics.claimed == 0
                && (period == LONG || metrics.finished == 1)
        })
        .await;
        assert_eq!(running.unwrap().shutdown(LONG).await.unwrap().failed, failures);
        let metrics = query(jobs.metrics());
        assert_eq!(metrics.delayed, delayed);
        assert_eq!(metrics.buried, u64::from(period == LONG) - delayed);
    }
}

#[test]
fn a_periodic_job_that_hangs_gives_its_run_up() {
    let jobs = open_default();
    push(&jobs, PushOptions::new(), [1]);
    let (ran, runs) = std::sync::mpsc::channel();
    let runner = jobs.runner("ann", SHORT * 30).backoff(LONG..=LONG).on_failure(|_| ());
    let running = runner.spawn_threads(move |job: Job<u32>| {
        job.repeat_in(NOW);
        ran.send((job.attempt(), job.last_error().is_some()))?;
        while job.check().is_ok() {
            sleep(SHORT);
        }
        Ok::<(), std::sync::mpsc::SendError<_>>(())
    });
    assert_eq!([(); 2].map(|()| runs.recv_timeout(DEADLINE).unwrap()), [(1, false), (1, true)]);
    running.unwrap().shutdown(NOW).wait().unwrap();
}

#[test]
fn a_job_that_is_removed_during_a_run_repeats_only_if_it_is_pushed_again() {
    let jobs = open_default();
    let me = jobs.worker("ann", LONG);
    let next = || me.next().until_empty().timeout(NOW).wait();
    for pushes_again in [false, true] {
        push(&jobs, PushOptions::new(), [1]);
        let job = next().unwrap();
        assert!(query(jobs.remove("1")).is_none());
        // Its retries go on.
        reply(job.retry_in(NOW, "down")).unwrap();
        let job = next().unwrap();
        if pushes_again {
            assert!(reply(jobs.push("1", 2)).is_err());
        }
        reply(job.repeat_in(NOW)).unwrap();
        match next() {
            Ok(job) => assert!(pushes_again && *job.item() == 1),
            Err(error) => assert!(!pushes_again && error == NextError::Empty),
        }
    }
}

#[test]
fn a_rerun_that_was_pending_at_a_removal_runs_but_does_not_repeat() {
    let rerun = PushOptions::new().rerun();
    for later_push in [None, Some(PushOptions::new()), Some(rerun)] {
        let jobs = open_default();
        let me = jobs.worker("ann", LONG);
        let next = || me.next().until_empty().timeout(NOW).wait();
        push(&jobs, PushOptions::new(), [1]);
        let job = next().unwrap();
        reply(jobs.push_with("1", 2, rerun)).unwrap();
        assert!(query(jobs.remove("1")).is_none());
        if let Some(options) = later_push {
            assert_eq!(reply(jobs.push_with("1", 2, options)).is_ok(), options == rerun);
        }
        reply(job.repeat_in(LONG)).unwrap();
        let job = next().unwrap();
        assert_eq!(*job.item(), 2);
        reply(job.repeat_in(NOW)).unwrap();
        assert_eq!(next().is_ok(), later_push.is_some(), "{later_push:?}");
    }
}

#[test]
fn a_periodic_job_repeats_while_only_its_runner_is_left() {
    let jobs = open_default();
    push(&jobs, PushOptions::new(), [1]);
    let (ran, runs) = std::sync::mpsc::channel();
    let running = jobs.runner("ann", LONG).spawn_threads(move |job: Job<u32>| {
        job.repeat_in(SHORT);
        ran.send(())
    });
    drop(jobs);
    for _ in 0..5 {
        runs.recv_timeout(DEADLINE).unwrap();
    }
    running.unwrap().shutdown(NOW).wait().unwrap();
}

#[tokio::test]
async fn a_retry_in_of_zero_uses_an_attempt_and_waits_for_the_backoff() {
    for (backoff, failures, left) in [(LONG, 1, (1, 0)), (Duration::from_millis(1), 20, (0, 1))] {
        let jobs = open_default();
        push(&jobs, PushOptions::new(), [1]);
        let runner = jobs.runner("ann", LONG).backoff(backoff..=backoff).on_failure(|_| ());
        let running = runner.spawn_threads(|_: Job<u32>| Err(RetryIn::new(NOW, "throttled")));
        eventually("the last run", async || {
            let metrics = query(jobs.metrics());
            metrics.retries + metrics.dead_letters >= failures
                && metrics.ready + metrics.claimed == 0
        })
        .await;
        assert_eq!(running.unwrap().shutdown(LONG).await.unwrap().failed, failures);
        assert_eq!(live_and_buried(&jobs), left);
    }
}

/// Returns how many items are ready, claimed or delayed, and how many are buried.
fn live_and_buried(jobs: &Claims) -> (u64, u64) {
    let metrics = query(jobs.metrics());
    (metrics.ready + metrics.claimed + metrics.delayed, metrics.buried)
}

#[tokio::test]
async fn a_periodic_job_that_is_removed_during_a_run_ends_with_that_run() {
    type Error = Box<dyn std::error::Error + Send + Sync>;
    let ends: [(fn() -> Error, u64); 3] = [
        (|| RetryIn::new(SHORT, "throttled").into(), 0),
        (|| "down".into(), 0),
        (|| Permanent::new("gone").into(), 1),
    ];
    // Only the first run asks for a repeat. That is the run of the removal, or the one before it.
    for (removed_in, (end, buried)) in [0, 1].into_iter().flat_map(|run| ends.map(|it| (run, it))) {
        let jobs = open_default();
        push(&jobs, PushOptions::new(), [1]);
        let runner = jobs.runner("ann", LONG).backoff(SHORT..=SHORT).on_failure(|_| ());
        let queue = jobs.clone();
        let runs = AtomicU32::new(0);
        let running = runner.until_empty().spawn_threads(move |job: Job<u32>| {
            // Relaxed: a job's runs follow each other.
            let run = runs.fetch_add(1, Ordering::Relaxed);
            if run == 0 {
                job.repeat_in(LONG);
            }
            if run == removed_in {
                assert!(query(queue.remove("1")).is_none());
                return Err(end());
            }
            if run < removed_in { Err(RetryIn::new(SHORT, "throttled").into()) } else { Ok(()) }
        });
        let summary = running.unwrap().await.unwrap();
        assert_eq!((summary.failed, summary.finished), (u64::from(removed_in) + 1, 0), "{}", end());
        assert_eq!(live_and_buried(&jobs), (0, buried));
    }
}

#[test]
fn an_item_is_periodic_from_its_first_repeat_until_a_rerun_replaces_it() {
    for is_replaced in [false, true] {
        let jobs = open_default();
        let me = jobs.worker("ann", LONG);
        let next = || me.next().timeout(DEADLINE).wait().unwrap();
        push(&jobs, PushOptions::new(), [1]);
        reply(next().repeat_in(NOW)).unwrap();
        reply(next().retry_in(NOW, "down")).unwrap();
        reply(next().postpone(Duration::from_millis(1), "busy")).unwrap();
        if is_replaced {
            push(&jobs, PushOptions::new().rerun(), [1]);
        }
        let job = next();
        assert!(query(jobs.remove("1")).is_none());
        reply(job.postpone(LONG, "busy")).unwrap();
        assert_eq!(live_and_buried(&jobs), (u64::from(is_replaced), 0));
    }
}

#[test]
fn a_dropped_claim_ends_a_job_only_if_that_is_periodic_and_removed() {
    for (is_periodic, is_removed) in [(false, true), (true, false), (true, true)] {
        let jobs = open_default();
        let me = jobs.worker("ann", LONG);
        let next = || me.next().timeout(DEADLINE).wait().unwrap();
        push(&jobs, PushOptions::new(), [1]);
        if is_periodic {
            reply(next().repeat_in(NOW)).unwrap();
        }
        let job = next();
        if is_removed {
            assert!(query(jobs.remove("1")).is_none());
        }
        drop(job);
        let again = me.next().until_empty().timeout(DEADLINE).wait();
        let again = again.map(|job| (job.attempt(), job.last_error().is_some()));
        let is_ended = is_periodic && is_removed;
        assert_eq!(again, if is_ended { Err(NextError::Empty) } else { Ok((1, false)) });
    }
}

#[tokio::test]
async fn a_removed_periodic_job_that_is_given_back_does_not_run_again() {
    let jobs = open_default();
    push(&jobs, PushOptions::new(), [1]);
    let queue = jobs.clone();
    let runs = AtomicU32::new(0);
    let running = jobs.runner("ann", LONG).until_empty().spawn_threads(move |job: Job<u32>| {
        // Relaxed: a job's runs follow each other.
        if runs.fetch_add(1, Ordering::Relaxed) == 0 {
            job.repeat_in(LONG);
            assert!(query(queue.remove("1")).is_none());
            job.give_back();
        }
        Ok::<_, String>(())
    });
    let summary = running.unwrap().await.unwrap();
    assert_eq!((summary.failed, summary.finished), (0, 0));
    assert_eq!(live_and_buried(&jobs), (0, 0));
}

#[tokio::test]
async fn a_shutdown_does_not_bring_a_removed_periodic_job_back() {
    let jobs = open_default();
    push(&jobs, PushOptions::new(), [1]);
    let (started, mut starts) = tokio::sync::mpsc::unbounded_channel();
    let running = jobs.runner("ann", LONG).spawn_tasks(tokio::spawn, move |job: Job<u32>| {
        job.repeat_in(LONG);
        started.send(()).unwrap();
        std::future::pending::<Result<(), String>>()
    });
    starts.recv().await.unwrap();
    assert!(query(jobs.remove("1")).is_none());
    running.unwrap().shutdown(NOW).await.unwrap();
    assert_eq!(drain(&jobs), [0; 0]);
}

#[test]
fn a_removed_periodic_job_whose_worker_hangs_does_not_run_again() {
    let jobs = open_default();
    let me = jobs.worker("ann", LONG);
    push(&jobs, PushOptions::new(), [1]);
    reply(me.next().timeout(DEADLINE).wait().unwrap().repeat_in(NOW)).unwrap();
    let _hangs = jobs.worker("hung", SHORT * 10).next().timeout(DEADLINE).wait().unwrap();
    // On a slow machine the claim may have expired already, and then this removes the item itself.
    query(jobs.remove("1"));
    assert_eq!(drain(&jobs), [0; 0]);
    assert_eq!(live_and_buried(&jobs), (0, 0));
}

#[tokio::test]
async fn a_hung_worker_does_not_get_its_item_again_while_another_waits() {
    let (jobs, options) = open(2);
    let hung = jobs.worker("hung", SHORT * 10);
    let mut first = Box::pin(hung.next());
    let mut prefetch = Box::pin(hung.next());
    let mut healthy = Box::pin(jobs.worker("healthy", LONG).next().timeout(DEADLINE));
    // The first poll queues a request.
    for request in [&mut first, &mut prefetch, &mut healthy] {
        assert!(request.now_or_never().is_none());
    }
    push(&jobs, options, [1]);
    let _claim = first.await.unwrap();
    let job = tokio::select! {
        _ = &mut prefetch => panic!("the hung worker has the item again"),
        job = healthy => job.unwrap(),
    };
    assert_eq!((*job.item(), job.attempt()), (1, 2));

    // The prefetch is still served.
    push(&jobs, options, [2]);
    assert_eq!(*prefetch.await.unwrap().item(), 2);
}
