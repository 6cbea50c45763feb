use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{Sender, channel};

use super::*;

const LONG: Duration = Duration::from_secs(60);

/// A job that counts its runs, reports each, and returns the same pause each time.
struct Counting {
    runs: AtomicU64,
    report: Sender<()>,
    pause: Option<Duration>,
}

impl Job for Counting {
    fn run(&self) -> Option<Duration> {
        self.runs.fetch_add(1, SeqCst);
        let _ = self.report.send(());
        self.pause
    }
}

fn job(report: &Sender<()>, pause: Option<Duration>) -> (Arc<Counting>, JobId) {
    let job = Arc::new(Counting { runs: AtomicU64::new(0), report: report.clone(), pause });
    let weak: Weak<dyn Job> = Arc::<Counting>::downgrade(&job);
    let id = SharedThread::add(weak).unwrap();
    id.wake();
    (job, id)
}

#[test]
fn a_job_without_end_does_not_keep_others_waiting() {
    let (endless, _reports) = channel();
    let (report, reports) = channel();
    let (busy, busy_id) = job(&endless, None);
    let (_other, id) = job(&report, Some(Duration::MAX));
    for _ in 0..100 {
        reports.recv_timeout(LONG).unwrap();
        id.wake();
    }
    assert!(busy.runs.load(SeqCst) > 0);
    busy_id.remove();
    id.remove();
}

#[test]
fn idle_jobs_run_only_when_they_are_woken() {
    let (report, reports) = channel();
    let jobs: Vec<_> = (0..10_000).map(|_| job(&report, Some(Duration::MAX))).collect();
    for _ in &jobs {
        reports.recv_timeout(LONG).unwrap();
    }
    for _ in 0..100 {
        jobs[5000].1.wake();
        reports.recv_timeout(LONG).unwrap();
    }
    for (index, (job, id)) in jobs.iter().enumerate() {
        assert_eq!(job.runs.load(SeqCst), if index == 5000 { 101 } else { 1 });
        id.remove();
    }
}

#[test]
fn a_removed_job_is_forgotten_at_once() {
    let (report, _reports) = channel();
    let (job, id) = job(&report, Some(LONG));
    id.remove();
    // The thread may still have it for a moment, if it runs.
    let since = Instant::now();
    while Arc::weak_count(&job) > 0 || Arc::strong_count(&job) > 1 {
        assert!(since.elapsed() < LONG / 2, "the thread still has the job");
        std::thread::yield_now();
    }
}

/// Gives up its own last handle but that of the thread, and panics when it is dropped.
struct Last {
    own: std::sync::Mutex<Option<Arc<Last>>>,
    report: Sender<()>,
}

impl Job for Last {
    fn run(&self) -> Option<Duration> {
        drop(self.own.lock().unwrap().take());
        Some(Duration::MAX)
    }
}

impl Drop for Last {
    fn drop(&mut self) {
        let _ = self.report.send(());
        std::panic::resume_unwind(Box::new("planned"));
    }
}

#[test]
fn an_owner_that_panics_when_it_is_dropped_stops_no_other_job() {
    let (report, reports) = channel();
    let last = Arc::new(Last { own: std::sync::Mutex::new(None), report: report.clone() });
    let weak: Weak<dyn Job> = Arc::<Last>::downgrade(&last);
    let last_id = SharedThread::add(weak).unwrap();
    *last.own.lock().unwrap() = Some(last.clone());
    drop(last);
    last_id.wake();
    reports.recv_timeout(LONG).unwrap();
    let (_other, id) = job(&report, Some(Duration::MAX));
    reports.recv_timeout(LONG).unwrap();
    id.remove();
    last_id.remove();
}
