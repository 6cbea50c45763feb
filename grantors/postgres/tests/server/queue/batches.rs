//! With default settings, a batch ends without the jobs that it cannot do, and buries none of them.

use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::runner::Job;
use leasehold_postgres::claims::{Claims, NextError, PushOptions};
use leasehold_postgres::connect;
use tokio::time::timeout;

use crate::logged;
use crate::session::Session;
use crate::support::{DEADLINE, LONG, eventually, server};

const NOW: Duration = Duration::ZERO;

async fn open(name: &str) -> Claims {
    server().connect(LONG).name_space(name).claims().await.unwrap()
}

fn count_lines(text: &str) -> usize {
    logged::flush();
    logged::lines().iter().filter(|line| line.contains(text)).count()
}

#[tokio::test]
async fn jobs_from_rust_and_from_sql_have_twenty_attempts() {
    let jobs = open("twenty").await;
    jobs.push("rust", "").await.unwrap();
    let pushes =
        "SELECT leasehold.push('twenty', 'push', ''), leasehold.rerun('twenty', 'rerun', ''),
        leasehold.try_push('twenty', 'try_push', '')";
    server().client().await.batch_execute(pushes).await.unwrap();
    let worker = jobs.worker("ann", LONG);
    while let Ok(job) = worker.next().until_empty().await {
        job.retry_in(NOW, "down").await.unwrap();
    }
    let buried = jobs.buried().await.unwrap();
    assert_eq!(Vec::from_iter(buried.iter().map(|dead| dead.attempts)), [20; 4]);
}

#[tokio::test]
async fn a_batch_leaves_a_job_that_has_failed_six_times_unless_it_has_a_limit_of_its_own() {
    for (name, options, end) in [
        ("default limit", PushOptions::new(), NextError::Empty),
        ("own limit", PushOptions::new().max_attempts(7), NextError::TimedOut),
    ] {
        let jobs = open(name).await;
        let worker = jobs.worker("ann", LONG);
        let ask = || worker.next().until_empty().timeout(NOW);
        jobs.push_with("failing", "", options).await.unwrap();
        for delay in [NOW, NOW, NOW, NOW, Duration::from_millis(300), LONG] {
            let job = worker.next().until_empty().await.unwrap();
            assert_eq!(ask().await.unwrap_err(), NextError::TimedOut);
            job.retry_in(delay, "down").await.unwrap();
        }

        // Other work is waited for, before the failing job or behind it.
        for later in [PushOptions::new().delay(LONG / 2), PushOptions::new().delay(LONG * 2)] {
            for priority in [0, 1] {
                jobs.push_with("later", "", later.priority(priority)).await.unwrap();
                assert_eq!(ask().await.unwrap_err(), NextError::TimedOut);
                jobs.remove("later").await.unwrap();
            }
        }
        for _ in 0..2 {
            assert_eq!(ask().await.unwrap_err(), end);
        }
        assert_eq!(jobs.stats().await.unwrap().delayed, 1);
        let warnings = count_lines(&format!("{name:?} ends a batch"));
        assert_eq!(warnings, usize::from(end == NextError::Empty));
    }
}

#[tokio::test]
async fn an_old_batch_ends_and_leaves_the_jobs_of_a_newer_program() {
    let texts = open("newer jobs").await;
    let (old, new) = (texts.json::<u8>(), texts.json::<u32>());
    let once = PushOptions::new().max_attempts(1);
    for item in 250..276 {
        new.push_with(item.to_string(), item, once).await.unwrap();
    }
    new.push_with("later", 0, once.delay(Duration::from_secs(1))).await.unwrap();
    let runner = old.runner("old", LONG).concurrency(4).until_empty();
    let running = runner.spawn_threads(|_| Ok::<(), String>(())).unwrap();
    let summary = timeout(DEADLINE, running).await.unwrap().unwrap();
    assert_eq!((summary.finished, summary.failed), (7, 0));
    assert_eq!(count_lines(r#""newer jobs" ends a batch without 20 jobs"#), 1);

    let runner = new.runner("new", LONG).until_empty();
    let running = runner.spawn_threads(|job: Job<u32>| match job.last_error() {
        None if job.attempt() == 1 => Ok(()),
        _ => Err("not as it was pushed"),
    });
    assert_eq!(running.unwrap().await.unwrap().finished, 20);
}

#[tokio::test]
async fn a_select_loop_ends_beside_an_undecodable_job_and_sees_its_replacement() {
    let texts = open("replaced garbage").await;
    let worker = texts.json::<u8>().worker("ann", LONG);
    texts.push("k", "garbage").await.unwrap();
    let turns = async {
        loop {
            if let Ok(end) = timeout(Duration::from_millis(5), worker.next().until_empty()).await {
                break end.unwrap_err();
            }
        }
    };
    assert_eq!(timeout(DEADLINE, turns).await, Ok(NextError::Empty));
    assert_eq!(texts.stats().await.unwrap().buried, 0);

    let soon = PushOptions::new().rerun().delay(Duration::from_millis(500));
    texts.push_with("k", "7", soon).await.unwrap();
    assert_eq!(*worker.next().until_empty().await.unwrap().item(), 7);
}

#[tokio::test]
async fn a_loop_that_never_waits_ends_beside_an_undecodable_job() {
    let texts = open("polled garbage").await;
    let worker = texts.json::<u8>().worker("ann", LONG);
    let ask = async || worker.next().until_empty().timeout(NOW).await.unwrap_err();
    texts.push("k", "garbage").await.unwrap();
    ask().await;
    eventually("a check", async || count_lines(r#""polled garbage" ends a batch"#) == 1).await;
    assert_eq!(ask().await, NextError::Empty);

    texts.push_with("later", "7", PushOptions::new().delay(LONG)).await.unwrap();
    assert_eq!(ask().await, NextError::TimedOut);
}

#[tokio::test]
async fn a_batch_beside_an_undecodable_job_waits_for_a_push_that_nobody_awaits() {
    let [session] = Session::open("unawaited_successor").await;
    let jobs = "SELECT push('', 'first', '1', priority => 1), push('', 'bad', 'garbage')";
    session.run(jobs).await;
    let url = server().url().replace("/postgres?", "/unawaited_successor?");
    let timing = Timing::new(LONG).unwrap();
    let jobs = connect(&url).timing(timing).claims().await.unwrap().json::<u8>();
    let worker = jobs.worker("ann", LONG);
    let first = worker.next().await.unwrap();

    // Only the check for other jobs needs a new connection. So it waits, and the push queues behind it.
    let admin = server().client().await;
    let allow = |it: bool| format!("ALTER DATABASE unawaited_successor ALLOW_CONNECTIONS {it}");
    admin.batch_execute(&allow(false)).await.unwrap();
    let handler = async {
        let is_refused = async || count_lines("\"unawaited_successor\" is not currently") > 0;
        eventually("the check", is_refused).await;
        drop(jobs.push("second", 2));
        first.finish().await.unwrap();
        admin.batch_execute(&allow(true)).await.unwrap();
    };
    let (second, ()) = tokio::join!(worker.next().until_empty(), handler);
    assert_eq!(*second.unwrap().item(), 2);
}
