//! Helpers for all models: hashers, tables, and the exploration.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use leasehold::clock::ManualClock;
use leasehold::table::{HashParts, HolderId, LeaseTable};
use leasehold::{Key, Token};
use loom::thread;

/// Keys are their own hashes, which the table mixes. So a model's layout is the same in every execution.
#[derive(Clone, Default)]
pub(crate) struct Identity;

#[derive(Default)]
pub(crate) struct IdentityHasher(u64);

impl BuildHasher for Identity {
    type Hasher = IdentityHasher;

    fn build_hasher(&self) -> IdentityHasher {
        IdentityHasher::default()
    }
}

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64")
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

/// The same as [`Identity`], but keys that are equal modulo 100 have one hash.
#[derive(Clone, Default)]
pub(crate) struct Collide;

#[derive(Default)]
pub(crate) struct CollidingHasher(u64);

impl BuildHasher for Collide {
    type Hasher = CollidingHasher;

    fn build_hasher(&self) -> CollidingHasher {
        CollidingHasher::default()
    }
}

impl Hasher for CollidingHasher {
    fn finish(&self) -> u64 {
        self.0 % 100
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64")
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

type Hook = (u64, Box<dyn FnOnce() + Send>);

/// The same as [`Identity`], with a hook that is called when a key is hashed. So a model can do something in the middle
/// of an operation, and loom does not have to find a schedule for it.
#[derive(Clone, Default)]
pub(crate) struct Hooked(Arc<Mutex<Option<Hook>>>);

impl Hooked {
    /// Calls `act` the next time that the key is hashed.
    pub(crate) fn when(&self, key: u64, act: impl FnOnce() + Send + 'static) {
        *self.0.lock().unwrap() = Some((key, Box::new(act)));
    }
}

pub(crate) struct HookedHasher(Hooked, u64);

impl BuildHasher for Hooked {
    type Hasher = HookedHasher;

    fn build_hasher(&self) -> HookedHasher {
        HookedHasher(self.clone(), 0)
    }
}

impl Hasher for HookedHasher {
    fn finish(&self) -> u64 {
        self.1
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64")
    }

    fn write_u64(&mut self, key: u64) {
        self.1 = key;
        let hook = self.0.0.lock().unwrap().take_if(|(when, _)| *when == key);
        if let Some((_, act)) = hook {
            act();
        }
    }
}

/// Returns the first keys whose hashes begin with these bits: `"0"` and `"1"` are the halves of a page that is split,
/// `"10"` and `"11"` those of its upper half. So a model says where its keys must be, and not which ones happen to be
/// there.
pub(crate) fn keys<const N: usize>(prefix: &str) -> [u64; N] {
    keys_where(prefix, |_| true)
}

/// Returns the first of these keys that a page puts into this slot if it is free.
pub(crate) fn keys_at<const N: usize>(prefix: &str, home: usize) -> [u64; N] {
    keys_where(prefix, |hash| hash.home == home)
}

/// Returns another key of the same tag and the same home: a search for one of the two compares it with the other.
pub(crate) fn twin_of(key: u64) -> u64 {
    let tag = HashParts::of(&Identity, &key).tag;
    let [first, second] = keys_where("", |hash| hash.tag == tag);
    if first == key { second } else { first }
}

fn keys_where<const N: usize>(prefix: &str, fits: impl Fn(HashParts) -> bool) -> [u64; N] {
    let bits = u64::from_str_radix(prefix, 2).unwrap_or(0);
    let mut found = (1..).filter(|key| {
        let hash = HashParts::of(&Identity, key);
        (hash.bits >> 32) >> (32 - prefix.len()) == bits && fits(hash)
    });
    std::array::from_fn(|_| found.next().expect("there are many"))
}

/// A key that only a pin or a linked peek can compare. It has the hash of its integer.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Name(pub(crate) u64);

impl From<u64> for Name {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

/// The keys of a model that runs with both kinds of peek.
pub(crate) trait AnyKey: Key + Copy + From<u64> {}

impl AnyKey for u64 {}
impl AnyKey for Name {}

pub(crate) type Table<K = u64> = LeaseTable<K, Identity, ManualClock>;

pub(crate) const TERM: Duration = Duration::from_millis(10);

pub(crate) fn table(clock: &ManualClock) -> Table {
    table_with(Identity, clock)
}

pub(crate) fn table_with<S: BuildHasher + Send + Sync + 'static>(
    hasher: S,
    clock: &ManualClock,
) -> LeaseTable<u64, S, ManualClock> {
    table_of(hasher, clock)
}

pub(crate) fn table_of<K: Key, S: BuildHasher + Send + Sync + 'static>(
    hasher: S,
    clock: &ManualClock,
) -> LeaseTable<K, S, ManualClock> {
    LeaseTable::builder()
        .shards(1)
        .hasher(hasher)
        .retention(Duration::ZERO)
        .clock(clock.clone())
        .build()
        .unwrap()
}

/// Where a thread's hazard pointer is when its peek begins.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Peek {
    /// On another page, so the peek fences and confirms it.
    First,
    /// Idle on this page, so the peek only marks it as active.
    Repeated,
}

impl Peek {
    pub(crate) const BOTH: [Self; 2] = [Self::First, Self::Repeated];

    /// Makes the calling thread's next peek at a page one of this kind.
    ///
    /// # Safety
    ///
    /// `page` is the address of a page of this table.
    pub(crate) unsafe fn prepare<K: Key>(self, table: &Table<K>, page: usize) {
        match self {
            Self::First => table.forget_last_peek(),
            // SAFETY: by the contract.
            Self::Repeated => unsafe { table.peek_at(page) },
        }
    }
}

/// Makes the table know a key, and leaves it free.
pub(crate) fn touch<K: AnyKey>(table: &Table<K>, key: u64) {
    table.try_acquire(&K::from(key), holder(9), TERM).unwrap().release().unwrap();
}

pub(crate) fn holder(id: u64) -> HolderId {
    HolderId::new(id).unwrap()
}

/// Asserts that both keys are in one page. That page is full then, as a model's pages have two slots.
pub(crate) fn assert_full<K: AnyKey, S: BuildHasher>(
    table: &LeaseTable<K, S, ManualClock>,
    [one, other]: [u64; 2],
) {
    let places = [one, other].map(|key| table.place_of(&key.into()));
    assert!(places.iter().all(|place| place.slot.is_some()), "both have slots: {places:?}");
    assert!(places[0].page == places[1].page, "of one page: {places:?}");
}

/// The bits of a token below its incarnation.
pub(crate) const STAMP_BITS: u32 = 13;

/// Returns how often the slot of a lease can be granted after it. A model's slots have stamps up to 3.
pub(crate) fn stamps_left(token: Token) -> u64 {
    3 - (token.get() & ((1 << STAMP_BITS) - 1))
}

/// The work of one thread of a [race](Outcomes::race).
pub(crate) type Racer<T> = Box<dyn FnOnce() -> T>;

/// How often each outcome was reached, over all executions.
#[derive(Clone, Default)]
pub(crate) struct Outcomes {
    reached: Arc<Mutex<BTreeMap<String, u64>>>,
    /// Which thread of a race begins in the first schedule.
    turn: Arc<AtomicUsize>,
    /// The number of threads that race.
    racers: Arc<AtomicUsize>,
}

impl Outcomes {
    pub(crate) fn reach(&self, outcome: impl ToString) {
        *self.reached.lock().unwrap().entry(outcome.to_string()).or_default() += 1;
    }

    fn has_all(&self, expected: &[&str]) -> bool {
        let reached = self.reached.lock().unwrap();
        expected.iter().all(|outcome| reached.contains_key(*outcome))
    }

    /// Runs these in threads, and returns what they return.
    ///
    /// Loom begins with a schedule in which the first thread runs to its end, and then changes schedules from their ends
    /// on. So it would take very long until another thread begins. That is why a model with a race is explored once for
    /// each thread, with that one as the first.
    pub(crate) fn race<T: 'static, const N: usize>(&self, racers: [Racer<T>; N]) -> [T; N] {
        self.racers.store(N, Relaxed);
        let turn = self.turn.load(Relaxed) % N;
        let mut racers = racers.map(Some);
        let mut threads: [_; N] = std::array::from_fn(|_| None);
        for index in (turn..N).chain(0..turn) {
            threads[index] = racers[index].take().map(thread::spawn);
        }
        threads.map(|thread| thread.expect("each was started").join().unwrap())
    }

    /// Runs a [race](Self::race) of two closures with different results.
    pub(crate) fn race_two<A: 'static, B: 'static>(
        &self,
        a: impl FnOnce() -> A + 'static,
        b: impl FnOnce() -> B + 'static,
    ) -> (A, B) {
        let [(a, _), (_, b)] =
            self.race([Box::new(|| (Some(a()), None)), Box::new(|| (None, Some(b())))]);
        (a.unwrap(), b.unwrap())
    }
}

/// The number of seconds for which a model is explored if it would take longer to explore it completely.
/// `LEASEHOLD_LOOM_SECS` sets another number.
const SECS: u64 = 15;
/// The largest number of seconds for which a model is explored until it has reached all of its outcomes.
const SECS_MAX: u64 = 900;

/// The payload of the panic that ends an exploration from within the model. It is never printed.
struct Enough;

/// Explores a model, and asserts that it reaches all of the `expected` outcomes and no others.
///
/// The exploration ends when there is nothing left to explore, or when its time is over. It goes on after that time for as
/// long as an outcome is missing. So a slow machine explores less, but never less than what the model is about.
pub(crate) fn explore(
    preemptions: usize,
    expected: &[&'static str],
    model: impl Fn(&Outcomes) + Send + Sync + 'static,
) {
    let outcomes = Outcomes::default();
    let secs = std::env::var("LEASEHOLD_LOOM_SECS").ok().and_then(|secs| secs.parse().ok());
    let [least, most] = [secs.unwrap_or(SECS), SECS_MAX].map(Duration::from_secs);
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(preemptions);
    builder.max_branches = 100_000;
    let (model, started) = (Arc::new(model), Instant::now());
    let mut whole = true;
    for turn in 0.. {
        let racers = outcomes.racers.load(Relaxed).max(1);
        if turn > 0 && turn == racers {
            break;
        }
        outcomes.turn.store(turn, Relaxed);
        let (model, outcomes, expected) = (model.clone(), outcomes.clone(), expected.to_vec());
        whole &= explore_turn(&builder, move || {
            let (took, racers) = (started.elapsed(), outcomes.racers.load(Relaxed).max(1) as u32);
            let is_last = turn as u32 + 1 == racers;
            let is_over = took > least * (turn as u32 + 1) / racers;
            if took > most || is_over && (!is_last || outcomes.has_all(&expected)) {
                // Nothing of the model exists yet, so nothing is dropped here.
                resume_unwind(Box::new(Enough));
            }
            model(&outcomes);
        });
    }
    let reached = outcomes.reached.lock().unwrap();
    let took = started.elapsed();
    println!("{reached:?} in {took:.1?}{}", if whole { "" } else { ", not all explored" });
    for outcome in reached.keys() {
        assert!(expected.contains(&outcome.as_str()), "{outcome} is not expected");
    }
    for outcome in expected {
        assert!(reached.contains_key(*outcome), "{outcome} was not reached");
    }
}

/// Returns whether there is nothing left to explore.
fn explore_turn(
    builder: &loom::model::Builder,
    execution: impl Fn() + Send + Sync + 'static,
) -> bool {
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| builder.check(execution))) else {
        return true;
    };
    if !panic.is::<Enough>() {
        resume_unwind(panic);
    }
    false
}
