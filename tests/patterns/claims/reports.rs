//! What users of other job queues have reported, as `owner/repository#number`. Each test is the case of that report.

use std::time::Duration;

use leasehold::claims::PushOptions;
use leasehold::metrics::{Format, to_text_with_queues};

use crate::patterns::claims::{Queue, claim, try_claim};
use crate::support::{RECLAIMED, TERM, TICK};

const MINUTE: Duration = Duration::from_secs(60);

/// riverqueue/river#1258, timgit/pg-boss#436, graphile/worker#222: jobs of workers that crashed were stuck for hours or
/// days, as one time for the whole queue decides when a job is given up.
#[test]
fn river_1258_a_job_of_a_crashed_worker_waits_for_its_term_only() {
    let queue = Queue::with(5_000);
    let ann = queue.worker("ann");
    std::mem::forget(ann.next_batch(5_000).wait().unwrap());
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!(queue.jobs.stats().ready, 5_000);
}

/// hexpm/hexpm#1825, timgit/pg-boss#579, apalis-dev/apalis#530: a job that took longer than the time after which jobs
/// are rescued ran several times.
#[test]
fn hexpm_1825_a_long_job_that_makes_progress_runs_once() {
    let queue = Queue::with(1);
    let mut job = claim(&queue.worker("ann"));
    for _ in 0..47 {
        queue.world.jump(TERM);
        job.renew().unwrap();
        assert!(try_claim(&queue.worker("bob")).is_err());
    }
    job.finish().unwrap();
}

/// aegra/aegra#502, blehnen/DotNetWorkQueue#294, getomnico/omni#347: a worker that was taken for dead finished the job,
/// while its replacement worked on it.
#[test]
fn aegra_502_a_late_worker_does_not_finish_the_job_of_its_replacement() {
    let queue = Queue::with(1);
    let late = claim(&queue.worker("ann"));
    queue.world.jump(RECLAIMED + TICK);
    let replacement = claim(&queue.worker("bob"));
    assert!(late.finish().is_err());
    replacement.finish().unwrap();
}

/// riverqueue/river#347, graphile/worker#198, oban-bg/oban#1018: one time limit does not fit jobs of seconds and jobs
/// of hours.
#[test]
fn river_347_each_job_can_have_its_term() {
    let queue = Queue::new();
    queue.jobs.push_with(1, 1, PushOptions::new().term(MINUTE * 60)).unwrap();
    queue.jobs.push_with(2, 2, PushOptions::new().term(MINUTE)).unwrap();
    let (mut long, mut short) = (claim(&queue.worker("ann")), claim(&queue.worker("ann")));
    queue.world.jump(MINUTE * 2);
    assert!(long.renew().is_ok() && short.renew().is_err());
    assert_eq!(claim(&queue.worker("bob")).key(), &2);
    queue.world.jump(MINUTE * 76);
    assert_eq!(queue.jobs.stats().ready, 2);
}

/// procrastinate-org/procrastinate#1518, oban-bg/oban#862: a worker that was restarted under its old name was taken for
/// the one that had the jobs, so they were never given to anyone.
#[test]
fn procrastinate_1518_a_restarted_worker_does_not_keep_the_jobs_of_its_former_self() {
    let queue = Queue::with(2);
    let former = claim(&queue.worker("pod 0"));
    let pod = queue.worker("pod 0");
    let mut own = claim(&pod);
    for _ in 0..2 {
        queue.world.jump(TERM);
        own.renew().unwrap();
    }
    let again = claim(&pod);
    assert_eq!((*again.key(), again.attempt()), (1, 2));
    assert!(former.finish().is_err());
    again.finish().unwrap();
}

/// riverqueue/river#1290, leo91000/graphile_worker_rs#434: jobs that were interrupted by a shutdown lost an attempt,
/// and some were given up after a few deployments.
#[test]
fn river_1290_a_shutdown_costs_no_attempt() {
    let mut queue = Queue::with(1);
    for _ in 0..30 {
        let job = claim(&queue.worker("ann"));
        assert_eq!(job.attempt(), 1);
        let left = queue.jobs.drain();
        drop(job);
        let restarted = Queue::new();
        for item in left.wait() {
            assert_eq!(item.attempts, 0);
            restarted.jobs.push(item.key, *item.item).unwrap();
        }
        queue = restarted;
    }
    claim(&queue.worker("ann")).finish().unwrap();
}

#[test]
fn metrics_show_depth_age_retries_and_dead_letters() {
    let queue = Queue::with(15);
    let ann = queue.worker("ann");
    claim(&ann).finish().unwrap();
    (0..2).for_each(|_| claim(&ann).retry_in(TERM * 2, "failed").unwrap());
    (0..3).for_each(|_| claim(&ann).bury("invalid").unwrap());
    let _running = ann.next_batch(4).wait().unwrap();
    queue.world.jump(TERM);
    let queues = [("a\"b", queue.jobs.metrics()), ("idle", Default::default())];
    let text =
        to_text_with_queues(Format::OpenMetrics, [("c", queue.world.leases.stats())], queues);
    let samples: Vec<_> = text.lines().filter(|line| line.contains(r#"a\"b"#)).collect();
    let expected = [
        r#"leasehold_queue_jobs{queue="a\"b",state="ready"} 5"#,
        r#"leasehold_queue_jobs{queue="a\"b",state="claimed"} 4"#,
        r#"leasehold_queue_jobs{queue="a\"b",state="delayed"} 2"#,
        r#"leasehold_queue_jobs{queue="a\"b",state="buried"} 3"#,
        r#"leasehold_queue_oldest_age_seconds{queue="a\"b"} 24"#,
        r#"leasehold_queue_oldest_blocked_age_seconds{queue="a\"b"} 0"#,
        r#"leasehold_queue_finished_total{queue="a\"b"} 1"#,
        r#"leasehold_queue_retries_total{queue="a\"b"} 2"#,
        r#"leasehold_queue_dead_letters_total{queue="a\"b"} 3"#,
        r#"leasehold_queue_discarded_total{queue="a\"b"} 0"#,
    ];
    assert_eq!(samples, expected);
    for once in ["# TYPE leasehold_queue_jobs gauge", "# TYPE leasehold_grants counter", "# EOF"] {
        assert_eq!(text.matches(once).count(), 1, "{once}");
    }
}
