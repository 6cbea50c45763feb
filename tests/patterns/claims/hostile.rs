//! Keys, items and wakers whose code panics, or uses the queue that calls it.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::{Wake, Waker};
use std::time::Duration;

use leasehold::claims::{Claim, Claims, PushOptions};
use leasehold::clock::ManualClock;
use leasehold::table::{DefaultHashBuilder, LeaseTable};

use crate::patterns::claims::{Queue, claim};
use crate::support::keys::{Census, OPS, Odd, Op, planned_panic};
use crate::support::{TERM, Task};

struct World {
    clock: ManualClock,
    table: LeaseTable<Odd, DefaultHashBuilder, ManualClock>,
    jobs: Claims<Odd, Odd>,
    census: Arc<Census>,
    /// Items have a hook of their own.
    items: Arc<Census>,
}

impl World {
    fn new(is_shared: bool) -> Self {
        let (clock, census) = (ManualClock::new(), Census::new());
        let table = LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand();
        let table = table.build().unwrap();
        let jobs = if is_shared {
            Claims::from(leasehold::Leases::from(table.clone()))
        } else {
            Claims::from(table.clone())
        };
        Self { clock, table, jobs: jobs.max_attempts(u32::MAX), census, items: Census::new() }
    }

    fn key(&self, id: u64) -> Odd {
        Odd::new(id, &self.census)
    }

    fn item(&self, id: u64) -> Odd {
        Odd::new(id, &self.items)
    }

    fn claim(&self) -> Option<Claim<Odd, Odd>> {
        self.jobs.worker("ann", TERM).next().timeout(Duration::ZERO).wait().ok()
    }

    fn jump(&self) {
        self.clock.advance(TERM * 2);
        while self.table.sweep(1_000).unwrap().more {}
    }

    /// A little of everything that runs a key's code. The items 1 to 4 stay in the queue.
    fn exercise(&self) {
        let later = PushOptions::new().delay(TERM);
        let _ = self.jobs.push_with(self.key(5), self.item(5), later.priority(1));
        let _ = self.jobs.push(self.key(5), self.item(6));
        for _ in 0..2 {
            let _ = self.claim().map(|job| job.retry_in(Duration::ZERO, "it failed"));
            let _ = self.claim().map(|job| job.bury("it never works"));
            drop(self.claim());
            let hangs = self.claim();
            self.jump();
            drop(hangs);
        }
        for dead in self.jobs.buried() {
            self.jobs.unbury(&dead.key);
        }
        let _ = self.jobs.remove(self.key(5));
    }

    /// Finishes all items, and returns their keys in order.
    fn finish_all(&self) -> Vec<u64> {
        self.jump();
        for dead in self.jobs.buried() {
            assert!(self.jobs.unbury(&dead.key));
        }
        let mut finished = Vec::new();
        while let Some(job) = self.claim() {
            finished.push(job.item().id);
            job.finish().unwrap();
        }
        finished.sort_unstable();
        finished
    }
}

#[test]
fn a_key_that_panics_loses_no_item() {
    for (op, is_shared) in OPS.into_iter().flat_map(|op| [(op, false), (op, true)]) {
        for call in 0.. {
            let world = World::new(is_shared);
            (1..=4).for_each(|id| world.jobs.push(world.key(id), world.item(id)).unwrap());
            let (calls, has_panicked) = (AtomicU64::new(0), Arc::new(AtomicBool::new(false)));
            let noted = has_panicked.clone();
            world.census.plan(move |happens, _| {
                if happens == op && calls.fetch_add(1, SeqCst) == call {
                    noted.store(true, SeqCst);
                    planned_panic();
                }
            });
            let _ = catch_unwind(AssertUnwindSafe(|| world.exercise()));
            world.census.unplan();
            let mut left = world.finish_all();
            left.retain(|item| *item < 5);
            assert_eq!(left, [1, 2, 3, 4], "{op:?}, call {call}");
            let census = world.census.clone();
            drop(world);
            census.assert_all_gone();
            if !has_panicked.load(SeqCst) {
                assert!(call > 3, "{op:?} is not called");
                break;
            }
        }
    }
}

#[test]
fn a_key_may_use_the_queue_whenever_it_is_called() {
    [false, true].into_iter().for_each(use_the_queue_in_a_key);
}

fn use_the_queue_in_a_key(is_shared: bool) {
    let world = World::new(is_shared);
    (1..=4).for_each(|id| world.jobs.push(world.key(id), world.item(id)).unwrap());
    let (jobs, is_inside) = (world.jobs.clone(), AtomicBool::new(false));
    world.census.plan(move |_, _| {
        if !is_inside.swap(true, SeqCst) {
            // Under the queue's lock, this would never return.
            let _ = jobs.stats();
            drop(jobs.worker("bob", TERM).next().timeout(Duration::ZERO).wait());
            is_inside.store(false, SeqCst);
        }
    });
    world.exercise();
    world.census.unplan();
    assert_eq!(world.finish_all(), [1, 2, 3, 4]);
}

#[test]
fn a_clock_at_its_end_ends_no_claim() {
    let queue = Queue::with(1);
    queue.world.clock.advance(Duration::MAX);
    let mut job = claim(&queue.worker("ann"));
    job.renew().unwrap();
    assert!(!job.remaining().is_zero());
    assert_eq!(job.finish(), Ok(()));
}

#[test]
fn an_item_may_push_another_when_it_is_dropped() {
    let world = Arc::new(World::new(false));
    let own = world.clone();
    world.items.plan(move |op, id| {
        if op == Op::Drop && id < 50 {
            own.jobs.push(own.key(id + 1), own.item(id + 1)).unwrap();
        }
    });
    world.jobs.push(world.key(1), world.item(1)).unwrap();
    for key in 1..=50 {
        let job = world.claim().unwrap();
        assert_eq!((job.key().id, job.finish_with(|| key)), (key, Ok(key)));
    }
    assert_eq!(world.jobs.stats(), Default::default());
    world.items.unplan();
}

struct Panics;

impl Wake for Panics {
    fn wake(self: Arc<Self>) {
        resume_unwind(Box::new("a waker that fails"));
    }
}

#[test]
fn a_waker_that_panics_does_not_keep_others_from_their_items() {
    let queue = Queue::new();
    let (ann, bob) = (queue.worker("ann"), queue.worker("bob"));
    let mut fails = Task::new(ann.next());
    assert!(fails.poll_with(&Waker::from(Arc::new(Panics))).is_none());
    let mut waits = Task::waiting(bob.next());
    queue.jobs.push(1, 1).unwrap();
    queue.jobs.push(2, 2).unwrap();
    assert_eq!(waits.run().unwrap().unwrap().key(), &2);
    assert_eq!(fails.poll().unwrap().unwrap().key(), &1);
}

#[test]
fn an_error_that_panics_when_it_is_shown_costs_an_attempt() {
    struct Rude;
    impl std::fmt::Display for Rude {
        fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            resume_unwind(Box::new("an error that fails"))
        }
    }
    let queue = Queue::with(1);
    let job = claim(&queue.worker("ann"));
    assert!(catch_unwind(AssertUnwindSafe(|| job.retry_in(TERM, Rude))).is_err());
    assert_eq!(claim(&queue.worker("ann")).attempt(), 2);
}
