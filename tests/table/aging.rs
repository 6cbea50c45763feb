//! A table whose keys keep changing: how large it gets, and how many keys its page replacements copy.
#![cfg(not(leasehold_tiny))]

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use leasehold::clock::ManualClock;

use crate::support::keys::{Census, Odd, Op};
use crate::support::table::*;

/// The size of a page with `u64` keys, and of the admission policy's history.
const PAGE: u64 = 64 + 32 * SLOTS;
const HISTORY: u64 = 64 << 10;

/// The number of keys in a page has a mean of 20 here, and often exceeds 24 by chance.
#[test]
fn chance_does_not_split_the_pages_of_a_steady_population() {
    const PAGES: u64 = 128;
    const HELD: u64 = 20 * PAGES;
    let table: Table = build(&ManualClock::new(), |setup| setup.small().shards(2));
    let grant = |key| table.try_acquire(&key, holder(1), TERM).unwrap().into_grant();
    let mut held = VecDeque::from_iter((0..HELD).map(grant));
    for key in HELD..40 * HELD {
        table.release(held.pop_front().unwrap()).unwrap();
        held.push_back(grant(key));
    }
    // The arena has some spare pages, and grows by a quarter at a time.
    let pages = (table.memory_bytes() as u64 - HISTORY) / PAGE;
    assert!(pages < PAGES * 7 / 4, "{pages} pages");
}

/// A table that counts the clones of its keys.
struct Counted {
    table: Table<Odd>,
    clock: ManualClock,
    census: Arc<Census>,
    clones: Arc<AtomicU64>,
    next_key: u64,
}

impl Counted {
    fn new(set: impl FnOnce(Setup<Odd>) -> Setup<Odd>) -> Self {
        let clock = ManualClock::new();
        let census = Census::new();
        let clones = Arc::new(AtomicU64::new(0));
        let count = clones.clone();
        census.plan(move |op, _| _ = count.fetch_add(u64::from(op == Op::Clone), Relaxed));
        Self { table: build(&clock, set), clock, census, clones, next_key: 0 }
    }

    fn new_key(&mut self) -> Odd {
        self.next_key += 1;
        Odd::new(self.next_key, &self.census)
    }

    fn hold(&mut self, count: u64) {
        for _ in 0..count {
            let key = self.new_key();
            self.table.try_acquire(&key, holder(1), HOUR).unwrap().into_grant();
        }
    }

    /// Grants and releases so many new keys, and returns the number of copies for each.
    fn copies_per_insertion(&mut self, insertions: u64) -> f64 {
        let before = self.clones.load(Relaxed);
        for _ in 0..insertions {
            let key = self.new_key();
            drop(self.table.try_acquire(&key, holder(1), HOUR).unwrap());
            self.clock.advance(10 * TICK);
        }
        // Each insertion also clones its own key.
        (self.clones.load(Relaxed) - before - insertions) as f64 / insertions as f64
    }
}

#[test]
fn one_off_keys_are_not_copied() {
    let mut counted = Counted::new(|setup| setup.shards(2));
    counted.copies_per_insertion(10_000);
    let copies = counted.copies_per_insertion(10_000);
    assert!(copies < 0.01, "{copies}");
}

/// The table has one page, until its population is one more than the limit.
#[test]
fn a_page_just_under_the_limit_copies_at_most_five_keys_per_insertion() {
    let mut counted = Counted::new(|setup| setup.small().retention(Duration::ZERO));
    let mut copies = Vec::new();
    for _ in 0..SLOTS {
        counted.hold(1);
        copies.push(counted.copies_per_insertion(300));
    }
    assert!(copies.iter().all(|&it| it <= 5.0), "{copies:?}");
    assert!(copies[copies.len() - 1] < 2.0, "the page was not split: {copies:?}");
}

/// Every page passes the limit, while the default policy evicts the one-off keys. The copies peak at about 2.5.
#[test]
fn a_population_that_grows_through_the_limit_copies_few_keys_per_insertion() {
    const PAGES: u64 = 64;
    let mut counted = Counted::new(|setup| setup.shards(2));
    counted.copies_per_insertion(10_000);
    for per_page in 1..=SLOTS + 12 {
        counted.hold(PAGES);
        let copies = counted.copies_per_insertion(2_000);
        assert!(copies <= 3.5, "{copies} copies with {per_page} keys for each of the first pages");
    }
}
