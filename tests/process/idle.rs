//! Long calls and waits on the real clock: what they cost, what they survive, and what they do not hide.
#![cfg(target_os = "linux")]

use std::cell::RefCell;
use std::future::pending;
use std::hash::Hash;
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::store::Store;
use leasehold::{Cause, Lease, Leases};

use super::fork::succeeds_in_child;
use super::pauses::{answer, answer_after, ready};
use crate::support::channel::channel;
use crate::support::erased::on_clock;
use crate::support::pausing::{Pausing, has_paused, pause_at};
use crate::support::process::is_child;
use crate::support::{Flag, Task, own_process};

/// Long enough that a step of a test fits into it on an overloaded machine.
const TERM: Duration = Duration::from_secs(2);
/// Leaves a test that is late enough time between two probes.
const PROBED_TERM: Duration = Duration::from_secs(8);
const LONG: Duration = Duration::from_secs(60);

fn has_renewal_thread() -> bool {
    let name = |task: fs::DirEntry| fs::read_to_string(task.path().join("comm"));
    let mut tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
    tasks.any(|task| name(task).is_ok_and(|name| name.starts_with("leasehold-renew")))
}

/// Returns a lease of each keeper: the index, the table, and that of permits.
fn hold(fast: &Leases<u64>, in_table: &Leases<u64>, key: u64) -> [Lease<u64>; 3] {
    let ann = fast.holder("ann", TERM);
    let bob = in_table.holder("bob", TERM);
    [ann.acquire(key).wait(), bob.acquire(key).wait(), ann.as_rw().exclusive(key).wait()]
        .map(Result::unwrap)
}

fn fast_and_in_table() -> (Leases<u64>, Leases<u64>) {
    (Leases::default(), LeaseTable::builder().max_capacity(100).build().unwrap().into())
}

#[test]
fn idle_leases_need_no_renewal_thread_and_survive_a_stop_of_the_process() {
    if !is_child() {
        return assert_eq!(answer_after(TERM * 2), "kept");
    }
    let (fast, in_table) = fast_and_in_table();
    let jobs = Claims::<u64, u64>::default();
    jobs.push(1, 1).unwrap();
    let mut job = jobs.worker("cat", TERM).next().wait().unwrap();
    let mut calls = hold(&fast, &in_table, 1);
    let mut idle = hold(&fast, &in_table, 2);
    for lease in &mut calls {
        lease.renew_for(LONG).unwrap();
    }
    let waiting = idle.iter_mut().chain([&mut *job]);
    let mut waits =
        Vec::from_iter(waiting.map(|it| Task::waiting(it.renew_until(pending::<()>()))));
    // The stop comes between the job's probe and its answer.
    let began = Instant::now();
    while !waits.iter().any(Task::is_woken) {
        assert!(began.elapsed() < LONG);
        thread::sleep(Duration::from_millis(1));
    }
    ready();
    // Time for a sweep, and for a thread to get its name.
    thread::sleep(TERM / 20);
    assert!(!has_renewal_thread());
    assert!(calls.iter().all(|lease| lease.check().is_ok()));
    assert!(waits.iter_mut().all(|wait| wait.poll().is_none()));
    answer("kept");
}

#[test]
fn a_blocked_executor_loses_each_kind_of_lease_and_its_job() {
    own_process!();
    let (fast, in_table) = fast_and_in_table();
    let table = LeaseTable::<u64>::new();
    let shared = Leases::from(table.clone());
    let jobs = Claims::<u64, u64>::default();
    jobs.push(1, 1).unwrap();
    let mut job = jobs.worker("cat", TERM).next().wait().unwrap();
    let mut held = Vec::from(hold(&fast, &in_table, 1));
    held.push(shared.holder("dan", TERM).acquire(1).wait().unwrap());
    let waiting = held.iter_mut().chain([&mut *job]);
    let _never_polled =
        Vec::from_iter(waiting.map(|it| Task::waiting(it.renew_until(pending::<()>()))));

    let requests =
        [&fast, &in_table, &shared].map(|it| it.holder("next", LONG).acquire(1).timeout(LONG));
    let writer = fast.holder("next", LONG).as_rw().exclusive(1).timeout(LONG);
    thread::scope(|scope| {
        for request in requests {
            scope.spawn(|| request.wait().map(drop).unwrap());
        }
        scope.spawn(|| writer.wait().map(drop).unwrap());
        assert_eq!(jobs.worker("next", LONG).next().timeout(LONG).wait().unwrap().attempt(), 2);
    });
}

#[test]
fn a_table_with_a_short_longest_term_has_the_renewal_thread() {
    own_process!();
    let leases = Leases::from(LeaseTable::<u64>::builder().max_term(TERM * 2).build().unwrap());
    let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    lease.renew_for(LONG).unwrap();
    let began = Instant::now();
    while !has_renewal_thread() {
        assert!(began.elapsed() < LONG / 4);
        thread::yield_now();
    }
}

#[test]
fn a_leader_that_waits_for_a_timer_on_a_blocked_runtime_is_replaced() {
    let leases = Leases::<u64>::default();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let mut lead = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    let leader = runtime.spawn(async move {
        let mut interval = tokio::time::interval(TERM / 10);
        while lead.renew_until(interval.tick()).await.is_ok() {}
    });
    runtime.block_on(async { tokio::time::sleep(TERM / 4).await });
    // Nothing drives the runtime meanwhile.
    let _next = leases.holder("bob", LONG).acquire(1).timeout(LONG).wait().unwrap();
    runtime.block_on(leader).unwrap();
}

#[test]
fn a_task_that_drains_a_long_queue_under_its_lease_yields() {
    const JOBS: u64 = 3_000;
    let jobs = Claims::<u64, u64>::default();
    (0..JOBS).for_each(|key| jobs.push(key, key).unwrap());
    let worker = jobs.worker("ann", LONG);
    let mut lease = Leases::<u64>::default().holder("ann", LONG).acquire(1).wait().unwrap();
    let mut drain = Task::new(async {
        for _ in 0..JOBS {
            lease.renew_until(worker.next()).await.unwrap().unwrap().finish().unwrap();
        }
    });
    assert!(drain.poll().is_none() && drain.is_woken());
}

/// A key that reports the thread which drops its last copy.
#[derive(Clone)]
struct Reporting {
    _report: std::sync::Arc<Report>,
}

struct Report(crate::support::channel::Sender<Option<String>>);

impl Drop for Report {
    fn drop(&mut self) {
        _ = self.0.send(thread::current().name().map(String::from));
    }
}

impl PartialEq for Reporting {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Reporting {}

impl Hash for Reporting {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

/// The renewal thread reads the clock while it has a reference to the lease, and the lease is dropped just then.
#[test]
fn the_renewal_thread_drops_no_key() {
    use leasehold::clock::{Clock, ManualClock, TickRate};
    use std::sync::{Arc, Mutex};

    struct Dropping(ManualClock, Arc<Mutex<Option<Lease<Reporting>>>>);
    impl Clock for Dropping {
        fn now(&self) -> u64 {
            if thread::current().name() == Some("leasehold-renewals") {
                let lease = self.1.lock().unwrap().take();
                thread::spawn(|| drop(lease)).join().unwrap();
            }
            self.0.now()
        }

        fn rate(&self) -> TickRate {
            self.0.rate()
        }

        fn __leasehold_is_simulated(&self) -> bool {
            true
        }
    }
    let slot = Arc::default();
    let leases = Leases::builder().clock(Dropping(ManualClock::new(), Arc::clone(&slot))).build();
    let (sender, droppers) = channel();
    let key = Reporting { _report: Arc::new(Report(sender)) };
    let mut held = slot.lock().unwrap();
    let lease = held.insert(leases.holder("ann", TERM / 20).acquire(key).wait().unwrap());
    lease.renew_for(Duration::MAX).unwrap();
    drop(held);
    assert_eq!(droppers.recv_timeout(LONG).unwrap().as_deref(), Some("leasehold-sweeper"));
}

#[test]
fn a_forked_child_gets_the_keys_of_its_parents_calls_and_waits() {
    own_process!();
    let (fast, in_table) = fast_and_in_table();
    let mut calls = hold(&fast, &in_table, 1);
    let mut idle = hold(&fast, &in_table, 2);
    let mut own = fast.holder("own", TERM).acquire(3).wait().unwrap();
    for lease in calls.iter_mut().chain([&mut own]) {
        lease.renew_for(Duration::MAX).unwrap();
    }
    let _waits = idle.each_mut().map(|it| Task::waiting(it.renew_until(pending::<()>())));
    // The sweeper must not be in the middle of a sweep.
    thread::sleep(TERM / 10);
    assert!(succeeds_in_child(|| {
        let forked = Instant::now();
        own.renew_for(Duration::MAX).unwrap();
        let child = fast.holder("child", LONG);
        for key in [1, 2] {
            drop(child.acquire(key).wait().unwrap());
            drop(child.as_rw().exclusive(key).wait().unwrap());
        }
        // These have had no request since the fork, and their time has run out all the same.
        thread::sleep((TERM * 3 / 2).saturating_sub(forked.elapsed()));
        for key in [1, 2] {
            drop(in_table.holder("child", LONG).acquire(key).if_free().wait().unwrap());
        }
        assert!(own.check().is_ok());
    }));
    assert!(calls.iter().all(|lease| lease.check().is_ok()));
}

#[test]
fn a_forked_child_gets_the_jobs_of_its_parents_calls_and_waits() {
    own_process!();
    let queues = [Claims::<u64, u64>::default(), Claims::from(Leases::default())];
    let claim = |jobs: &Claims<u64, u64>, key| {
        jobs.push(key, key).unwrap();
        jobs.worker("cat", TERM).next().wait().unwrap()
    };
    let mut calls = queues.each_ref().map(|jobs| claim(jobs, 1));
    let mut idle = queues.each_ref().map(|jobs| claim(jobs, 2));
    for job in &mut calls {
        job.renew_for(Duration::MAX).unwrap();
    }
    let _waits = idle.each_mut().map(|it| Task::waiting(it.renew_until(pending::<()>())));
    // The sweeper must not be in the middle of a sweep.
    thread::sleep(TERM / 8);
    assert!(succeeds_in_child(|| {
        for jobs in queues.iter().chain(&queues) {
            let job = jobs.worker("child", LONG).next().timeout(TERM * 10).wait().unwrap();
            assert_eq!(job.attempt(), 2);
            job.finish().unwrap();
        }
    }));
    assert!(calls.iter().all(|job| job.check().is_ok()));
}

#[test]
fn a_forked_child_keeps_a_call_that_begins_while_it_shortens_its_parents() {
    own_process!();
    // The first real clock begins to count forks.
    drop(Leases::<u64>::default());
    let clock = ManualClock::new();
    let table = on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap();
    let holder = Leases::with_distant_deadlines(&table, true).holder("ann", LONG);
    let [mut parents, mut first, second] = [1, 2, 3].map(|key| holder.acquire(key).wait().unwrap());
    parents.renew_for(Duration::MAX).unwrap();
    let second = Rc::new(RefCell::new(second));
    assert!(succeeds_in_child(|| {
        let own = second.clone();
        pause_at(0, move || assert!(own.borrow_mut().renew_for(Duration::MAX).is_ok()));
        first.renew_for(Duration::MAX).unwrap();
        assert!(has_paused());
        clock.advance(LONG * 2);
        assert!(parents.check().is_err());
        assert!(first.check().is_ok());
        assert!(second.borrow().check().is_ok());
    }));
}

fn remote() -> (Store<u64>, Leases<u64>, Timing) {
    let store = Store::new();
    let timing = Timing::new(LONG).unwrap();
    let leases = Leases::on(store.connect(timing));
    (store, leases, timing)
}

#[test]
fn a_remote_wait_whose_wakers_all_differ_is_probed_once_per_term() {
    // Other tests' waits could make its line long, and a long line sends probes early.
    own_process!();
    let (_store, leases, _) = remote();
    let term = TERM * 2;
    let mut lease = leases.holder("ann", term).acquire(1).wait().unwrap();
    let mut wait = Task::new(lease.renew_until(pending::<()>()));
    let began = Instant::now();
    for _ in 0..2 {
        // Each flag is another waker.
        let probed = Flag::new(false);
        assert!(wait.poll_with(&probed.waker()).is_none());
        while !probed.is_set() {
            assert!(began.elapsed() < LONG);
            thread::sleep(Duration::from_millis(1));
        }
    }
    // The first probe comes after half a term, and the next a term later. A new wait would get it after half a term.
    assert!(began.elapsed() > term * 7 / 5, "{:?}", began.elapsed());
}

#[test]
fn a_remote_lease_on_a_blocked_executor_passes_on() {
    let (store, leases, timing) = remote();
    let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    let mut never_polled = Task::waiting(lease.renew_until(pending::<()>()));
    let there = Leases::on(store.connect(timing));
    let _next = there.holder("bob", LONG).acquire(1).timeout(LONG / 2).wait().unwrap();
    assert_eq!(never_polled.run().unwrap().unwrap_err().cause, Cause::Expired);
}

#[test]
fn many_leases_on_one_thread_share_their_scouts() {
    let wait = |_| {
        let ann = Leases::<u64>::default().holder("ann", PROBED_TERM);
        let mut lease = ann.acquire(1).wait().unwrap();
        let standby = Task::waiting(ann.acquire(1));
        (Task::waiting(async move { lease.renew_until(pending::<()>()).await }), standby)
    };
    own_process!();
    let waits = Vec::from_iter((0..50).map(wait));
    let woken = || waits.iter().filter(|(wait, _)| wait.is_woken()).count();
    let began = Instant::now();
    while woken() == 0 {
        assert!(began.elapsed() < LONG);
        thread::sleep(Duration::from_millis(1));
    }
    // All are due by then. A line has sent two scouts, or up to four if this thread is late.
    thread::sleep(PROBED_TERM / 8);
    assert!(woken() <= 4, "{}", woken());
}
