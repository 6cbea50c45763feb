//! Pools of threads, by the real clock.

use std::collections::HashMap;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use leasehold::claims::{Claims, NextError, PushOptions};

use crate::support::threads::spawn_in;

const ITEMS: u64 = if cfg!(leasehold_tiny) { 300 } else { 3_000 };

#[test]
fn each_result_is_handed_on_once_although_workers_fail() {
    let jobs = Claims::<u64, u64>::default().max_attempts(u32::MAX);
    (0..ITEMS).for_each(|key| jobs.push(key, key * key).unwrap());
    jobs.close();
    let (results, chance) = (Mutex::new(HashMap::new()), AtomicU64::new(0));
    let work = |name: &str| {
        let me = jobs.worker(name, Duration::from_millis(20));
        loop {
            let job = match me.next().wait() {
                Ok(job) => job,
                Err(error) => return assert_eq!(error, NextError::Closed),
            };
            let (key, square) = (*job.key(), *job.item());
            match chance.fetch_add(1, SeqCst) % 101 {
                7 => mem::forget(job),
                17 => thread::sleep(Duration::from_millis(50)),
                27 => drop(job),
                37 => _ = job.retry_in(Duration::from_millis(1), "later"),
                47 => {
                    // A claim that is over by now hands nothing on, and so nothing fails.
                    let mut has_run = false;
                    let fails = || {
                        job.finish_with(|| {
                            has_run = true;
                            resume_unwind(Box::new("it fails"))
                        })
                    };
                    let has_panicked = catch_unwind(AssertUnwindSafe(fails)).is_err();
                    assert_eq!(has_panicked, has_run);
                }
                _ => {
                    let hand_on = || results.lock().unwrap().insert(key, square);
                    let before = job.finish_with(hand_on).unwrap_or_default();
                    assert_eq!(before, None, "the result of {key} was handed on before");
                }
            }
        }
    };
    thread::scope(|scope| {
        for name in ["ann", "bob", "carl", "dora"] {
            spawn_in(scope, move || work(name));
        }
    });
    let results = results.into_inner().unwrap();
    assert_eq!(results.len() as u64, ITEMS);
    assert!(results.iter().all(|(key, square)| key * key == *square));
}

#[test]
fn a_thread_that_waits_gets_a_delayed_item_before_there_was_any_lease() {
    let jobs = Claims::<u64, u64>::default();
    jobs.push_with(1, 1, PushOptions::new().delay(Duration::from_millis(20))).unwrap();
    let me = jobs.worker("ann", Duration::from_secs(60));
    me.next().timeout(Duration::from_secs(60)).wait().unwrap().finish().unwrap();
}

#[test]
fn draining_waits_for_a_worker_that_hangs() {
    let jobs = Claims::<u64, u64>::default();
    jobs.push(1, 1).unwrap();
    mem::forget(jobs.worker("ann", Duration::from_millis(20)).next().wait().unwrap());
    assert_eq!(jobs.drain().wait().len(), 1);
}
