//! Hundreds of threads that have made one request each, and whose hazard pointers stay on those pages.

use std::sync::{Arc, Barrier};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::support::channel::channel;
use crate::support::own_process;
use crate::support::table::*;
use crate::support::threads::spawn;
use leasehold::RecvTimeoutError;
use leasehold::clock::ManualClock;

const THREADS: usize = 500;
/// The size of a page with `u64` keys, in bytes.
const PAGE: usize = 64 + 32 * SLOTS as usize;

/// A table whose one page is replaced again and again, and wears out within three lives.
struct Scene {
    table: Table,
    clock: ManualClock,
    next_key: u64,
    sleepers: Vec<JoinHandle<()>>,
    exit: Arc<Barrier>,
}

impl Scene {
    /// Starts the threads. Their page is replaced after each request, so that they hold back as many pages as they can.
    fn with_sleepers() -> Self {
        let clock = ManualClock::new();
        let table = build(&clock, |setup| setup.shards(1).sweep_by_hand());
        let exit = Arc::new(Barrier::new(THREADS + 1));
        let mut scene = Self { table, clock, next_key: 1, sleepers: Vec::new(), exit };
        for _ in 0..THREADS {
            let (done, is_done) = channel();
            let table = scene.table.clone();
            let exit = scene.exit.clone();
            scene.sleepers.push(spawn(move || {
                table.try_acquire(&0, holder(1), TERM_MAX).unwrap().release().unwrap();
                done.send(()).unwrap();
                exit.wait();
            }));
            is_done.recv().unwrap();
            scene.churn(3);
        }
        scene
    }

    fn end_sleepers(&mut self) {
        self.exit.wait();
        for thread in self.sleepers.drain(..) {
            thread.join().unwrap();
        }
    }

    /// Grants enough new keys for the longest term to replace the page `times` times.
    fn churn(&mut self, times: u64) {
        for _ in 0..times * SLOTS {
            self.clock.advance(11 * SEC);
            self.table.try_acquire(&self.next_key, holder(2), TERM_MAX).unwrap().release().unwrap();
            self.next_key += 1;
        }
    }

    #[track_caller]
    fn assert_closing_ends_a_subscription(&self) {
        let mut ends = self.table.subscribe(10).unwrap();
        self.table.close();
        for _ in 0..100 {
            _ = self.table.sweep(usize::MAX).unwrap();
            self.clock.advance(SEC);
        }
        assert_eq!(ends.recv_timeout(Duration::ZERO).unwrap_err(), RecvTimeoutError::Closed);
    }
}

#[test]
#[ignore = "slow: it needs its full size"]
fn memory_stays_flat_beside_threads_that_sleep_or_have_exited() {
    own_process!();
    let mut scene = Scene::with_sleepers();
    scene.churn(3_000);
    let settled = scene.table.memory_bytes();
    // A page for each thread, two batches of a page per four threads, and the rest of the newest chunk.
    assert!(settled < 3 * THREADS * PAGE + THREADS * 256, "{} pages", settled / PAGE);
    scene.churn(6_000);
    assert_eq!(scene.table.memory_bytes(), settled, "while they sleep");
    scene.end_sleepers();
    scene.churn(6_000);
    assert_eq!(scene.table.memory_bytes(), settled, "after they have exited");
}

#[test]
fn a_closed_table_ends_its_subscriptions_beside_sleeping_threads() {
    own_process!();
    let mut scene = Scene::with_sleepers();
    scene.assert_closing_ends_a_subscription();
    scene.end_sleepers();
}

#[test]
fn a_closed_table_ends_its_subscriptions_after_its_threads_have_exited() {
    own_process!();
    let mut scene = Scene::with_sleepers();
    scene.end_sleepers();
    scene.assert_closing_ends_a_subscription();
}
