//! The expiries that wait for a receiver or a destructor.
//!
//! Publishers append whole batches to a queue, under the outbox's lock. Consumers take the letters one at a time, under a
//! lock of their own. An append never waits for them, so a consumer that is preempted there delays no thread that ends a
//! session, and a long queue is never copied. But the queue is not lock-free: a consumer can spin behind a publisher that
//! is preempted in the middle of an append.

use std::time::Instant;
use std::{mem, vec};

use crossbeam_utils::CachePadded;

use super::values::Values;
use crate::id::Token;
use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::queue::SegQueue;
use crate::sync::std_atomic::AtomicU8;
use crate::table::engine::sessions::ValueId;
use crate::table::events::backpressure::{self, Backpressure, Pressure, Progress};

/// This many cells in a row go to one free list.
const FREED_PER_LIST: usize = 256;
/// How far ahead in a batch a value is prefetched.
const PREFETCH_DISTANCE: usize = 8;

/// An expiry whose value is still in its cell. Unless it is held back, it owns that cell.
pub(super) struct Letter<K> {
    pub(super) key: K,
    pub(super) token: Token,
    pub(super) value: ValueId,
}

/// Letters that were published together. There is at least one.
struct Batch<K> {
    letters: Vec<Letter<K>>,
    published_at: Option<Instant>,
}

pub(super) struct Published<K> {
    batches: SegQueue<Batch<K>>,
    /// The number of letters in the batches that are not used up.
    backlog: CachePadded<AtomicU64>,
    /// Padded, as every letter writes it.
    pub(super) consumers: CachePadded<Lock<Consumers<K>>>,
    /// The [`Pressure`] of the backlog, which changes far less often. Every insert reads it.
    pressure: AtomicU8,
    pub(super) backpressure: CachePadded<Backpressure>,
}

/// What the receivers and the destructors' threads share.
pub(super) struct Consumers<K> {
    /// The rest of the oldest batch, and the length that it had.
    letters: vec::IntoIter<Letter<K>>,
    batch_len: usize,
    /// The number of letters that were taken.
    taken: usize,
    pub(super) progress: Progress,
    /// While there is a receiver, no letter is taken to be dropped.
    pub(super) receivers: usize,
    /// The number of destructors that are running in the background.
    pub(super) destructors: usize,
}

impl<K> Published<K> {
    pub(super) fn new() -> Self {
        let consumers = Consumers {
            letters: Vec::new().into_iter(),
            batch_len: 0,
            taken: 0,
            progress: Progress::default(),
            receivers: 0,
            destructors: 0,
        };
        Self {
            batches: SegQueue::new(),
            backlog: AtomicU64::new(0).into(),
            consumers: Lock::new(consumers).into(),
            pressure: AtomicU8::new(Pressure::NONE.0),
            backpressure: Backpressure::new().into(),
        }
    }

    /// Returns the number of letters that wait, plus those that were taken from the oldest batch. It is 0 if none waits.
    pub(super) fn backlog(&self) -> usize {
        // Relaxed: it rises under the outbox's lock, which a receiver holds when it decides to wait.
        self.backlog.load(Ordering::Relaxed) as usize
    }

    /// Returns the number of letters that wait.
    pub(super) fn len(&self) -> usize {
        // The backlog falls only under this lock, when the last letter of a batch is taken.
        let consumers = self.consumers.lock();
        match consumers.letters.len() {
            0 => self.backlog(),
            left => self.backlog() - (consumers.batch_len - left),
        }
    }

    /// Appends letters. The caller holds the outbox's lock, and has at least one.
    pub(super) fn push(&self, letters: Vec<Letter<K>>) {
        // Relaxed: the queue orders it before the subtraction in `end_batch`.
        let before = self.backlog.fetch_add(letters.len() as u64, Ordering::Relaxed);
        self.set_pressure(before as usize + letters.len());
        self.batches.push(Batch { letters, published_at: backpressure::now() });
    }

    /// Takes the oldest letter.
    #[inline]
    pub(super) fn take<V>(
        &self,
        consumers: &mut Consumers<K>,
        values: &Values<V>,
    ) -> Option<Letter<K>> {
        self.refill(consumers, values)?;
        if let Some(ahead) = consumers.letters.as_slice().get(PREFETCH_DISTANCE) {
            values.prefetch(ahead.value);
        }
        consumers.taken = consumers.taken.wrapping_add(1);
        if consumers.taken.is_multiple_of(FREED_PER_LIST) {
            values.switch_free_list();
        }
        if consumers.letters.len() == 1 {
            self.end_batch(consumers);
            // This frees the batch, which may be the large last one of a burst.
            return mem::take(&mut consumers.letters).next();
        }
        consumers.letters.next()
    }

    /// Takes the rest of the oldest batch.
    pub(super) fn take_batch<V>(
        &self,
        consumers: &mut Consumers<K>,
        values: &Values<V>,
    ) -> Option<vec::IntoIter<Letter<K>>> {
        self.refill(consumers, values)?;
        self.end_batch(consumers);
        Some(mem::take(&mut consumers.letters))
    }

    /// Begins the next batch if the last one is used up. Returns `None` if there is no letter.
    #[inline]
    fn refill<V>(&self, consumers: &mut Consumers<K>, values: &Values<V>) -> Option<()> {
        if consumers.letters.len() == 0 {
            let Batch { letters, published_at } = self.batches.pop()?;
            for letter in letters.iter().take(PREFETCH_DISTANCE) {
                values.prefetch(letter.value);
            }
            consumers.batch_len = letters.len();
            consumers.letters = letters.into_iter();
            consumers.progress.set_busy_since(published_at);
        }
        Some(())
    }

    /// Subtracts a batch whose last letters are being taken.
    fn end_batch(&self, consumers: &Consumers<K>) {
        // Relaxed: a thread that misses it only tries once more to take a letter.
        let before = self.backlog.fetch_sub(consumers.batch_len as u64, Ordering::Relaxed);
        self.set_pressure(before as usize - consumers.batch_len);
    }

    /// Lets an inserter yield if the receivers or the destructors are behind.
    #[inline(always)]
    pub(super) fn yield_if_behind(&self) {
        // Relaxed: a hint.
        let pressure = Pressure(self.pressure.load(Ordering::Relaxed));
        if pressure > Pressure::NONE && backpressure::completes_batch() {
            self.pause();
        }
    }

    #[cold]
    fn pause(&self) {
        // A publisher and a consumer may have stored their pressures in the wrong order.
        let pressure = self.set_pressure(self.backlog());
        self.backpressure.pause(pressure, backpressure::BATCH);
    }

    fn set_pressure(&self, backlog: usize) -> Pressure {
        let pressure = Pressure::of_backlog(backlog);
        // Relaxed: a hint.
        if self.pressure.load(Ordering::Relaxed) != pressure.0 {
            // Relaxed: a hint.
            self.pressure.store(pressure.0, Ordering::Relaxed);
        }
        pressure
    }
}
