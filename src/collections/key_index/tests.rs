use core::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use super::buckets::{BUCKETS_PER_LINK_MAX, KEPT, LOAD_MAX};
use super::*;

/// A key that runs a closure when it is dropped.
struct Key(u64, Option<Box<dyn FnOnce()>>);

impl Drop for Key {
    fn drop(&mut self) {
        self.1.take().into_iter().for_each(|on_drop| on_drop());
    }
}

impl Indexed for KeyIndex<Rc<Key>> {
    type Value = Rc<Key>;
    type Candidate = Rc<Key>;

    fn index(&self) -> &Self {
        self
    }

    fn candidate(value: &Rc<Key>) -> Rc<Key> {
        value.clone()
    }
}

/// The cell is the lock. It panics where a mutex would deadlock.
struct Table(RefCell<KeyIndex<Rc<Key>>>);

impl Table {
    fn new() -> Self {
        Self(RefCell::new(KeyIndex::new()))
    }

    /// Makes three hashes, of which two share a bucket.
    fn hash(key: u64) -> u64 {
        [0, 1, 1 << 32][key as usize % 3]
    }

    fn insert(&self, key: Key) {
        self.0.borrow_mut().insert(Self::hash(key.0), Rc::new(key));
    }

    fn position(&self, key: u64) -> Option<usize> {
        self.0.borrow().iter().find(|(_, it)| it.0 == key).map(|(at, _)| at)
    }

    fn toggle(&self, key: u64) {
        let Some(at) = self.position(key) else { return self.insert(Key(key, None)) };
        let removed = self.0.borrow_mut().remove(at);
        drop(removed);
    }

    /// Splits buckets, and merges them again.
    fn grow_and_shrink(&self) {
        let mut index = self.0.borrow_mut();
        let added = Vec::from_iter((2..42).map(|hash| index.insert(hash, Rc::new(Key(99, None)))));
        added.into_iter().for_each(|at| drop(index.remove(at)));
    }

    fn find(&self, key: u64, in_eq: impl Fn()) -> Option<usize> {
        let has_key = |other: &Rc<Key>| {
            in_eq();
            other.0 == key
        };
        Search::new(Self::hash(key)).find(|_| self.0.borrow_mut(), drop, has_key).1
    }
}

#[test]
fn a_search_is_current_although_comparisons_change_the_index() {
    for seed in 0..200 {
        let (table, random) = (Table::new(), RefCell::new(fastrand::Rng::with_seed(seed)));
        let below = |limit| random.borrow_mut().u64(..limit);
        for _ in 0..100 {
            let key = below(40);
            let found = table.find(key, || match below(8) {
                0 => table.grow_and_shrink(),
                1 => table.toggle(key),
                2 => (0..2).for_each(|_| table.toggle(key)),
                3 | 4 => table.toggle(below(40)),
                _ => {}
            });
            assert_eq!(found, table.position(key), "seed {seed}");
            table.toggle(key);
            let index = table.0.borrow();
            assert_eq!(index.len(), index.iter().count());
            assert!(index.iter().all(|(at, _)| index.position(index.id(at)) == Some(at)));
        }
    }
}

#[test]
fn each_colliding_key_is_compared_once_and_a_panic_changes_nothing() {
    let (table, comparisons) = (Table::new(), Cell::new(0));
    (0..30).for_each(|key| table.toggle(key));
    assert!(catch_unwind(AssertUnwindSafe(|| table.find(3, || panic!("in Eq")))).is_err());
    assert_eq!(table.find(30, || comparisons.set(comparisons.get() + 1)), None);
    assert_eq!(comparisons.get(), 10);
    assert_eq!(table.find(3, || ()), Some(3));
}

#[test]
fn the_last_reference_to_a_key_is_dropped_without_the_lock() {
    let table = Rc::new(Table::new());
    let reenters = table.clone();
    table.insert(Key(0, Some(Box::new(move || reenters.toggle(0)))));
    // The comparison removes the entry, whose destructor then inserts its successor.
    let is_first = Cell::new(true);
    let found = table.find(0, || {
        if is_first.take() {
            table.toggle(0);
        }
    });
    assert_eq!(found, Some(0));
}

#[test]
fn the_memory_of_a_past_peak_is_given_back() {
    let mut index = KeyIndex::new();
    (0..10_000).for_each(|key| _ = index.insert(key, key));
    let last = index.id(9_999);
    (0..9_999).for_each(|at| assert_eq!(index.remove(at), at as u64));
    assert_eq!((index.nodes.capacity(), index.buckets.len()), (16, KEPT));
    assert_eq!((index.position(last), index[9_999]), (Some(9_999), 9_999));
}

#[test]
fn a_call_splits_or_merges_only_a_few_buckets() {
    let hash = |key: u64| key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20;
    let mut index = KeyIndex::new();
    for key in 0..5_000 {
        let before = index.buckets.len();
        index.insert(hash(key), key);
        assert!((index.len() / LOAD_MAX..=before + 1).contains(&index.buckets.len()));
    }
    for key in 0..5_000 {
        let before = index.buckets.len();
        assert_eq!(index.take(hash(key), |value| *value == key), Some(key));
        assert!(before - index.buckets.len() <= BUCKETS_PER_LINK_MAX);
        assert!(index.buckets.len() <= KEPT.max(BUCKETS_PER_LINK_MAX * index.len()));
    }
}

#[test]
fn taking_values_with_one_hash_keeps_the_others_and_frees_the_memory() {
    let mut index = KeyIndex::new();
    (0..100).for_each(|value| _ = index.insert(7, value));
    for gone in (0..100).map(|step| step * 37 % 100) {
        assert_eq!(index.position_of(7, |value| *value == gone).map(|at| index[at]), Some(gone));
        assert_eq!(index.take(8, |value| *value == gone), None);
        assert_eq!(index.take(7, |value| *value == gone), Some(gone));
        assert_eq!(index.take(7, |value| *value == gone), None);
    }
    assert!(index.nodes.capacity() <= 16);
}
