//! Memory that each thread has for itself: its counters, and the page on which it is granting without a pin.
//!
//! Every thread has its own stripe and writes to it by plain stores. So neither costs a fast path a contended cache
//! line or a locked instruction.

use core::ptr::{self, NonNull};

use crossbeam_utils::CachePadded;

use crate::clock::TickRate;
use crate::store::measures::{Measure, Measures};
use crate::store::page::Page;
use crate::sync::atomic::{AtomicPtr, Ordering as AtomicOrdering};
use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::std_once::OnceLock;
use crate::sync::thread_number;

/// The events that a table counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Counter {
    Grant,
    Refusal,
    Renewal,
    Release,
    Expiration,
    Revocation,
    Taken,
    Stale,
    Eviction,
    Wait,
    /// A revocation with a grace.
    Notice,
    /// The last one: `COUNTERS` counts up to it.
    HandOver,
}

const COUNTERS: usize = Counter::HandOver as usize + 1;
/// The number of stripes that are shared by threads without their own: there are too many threads, or the thread is
/// ending.
const SHARED: usize = 8;
/// The number of threads that have their own stripe in a small table.
const SMALL: usize = 2;

/// The memory to which one thread writes.
#[derive(Default)]
pub(crate) struct Stripe {
    counters: [AtomicU64; COUNTERS],
    /// A hazard pointer: the page on which this thread is granting without a pin; null if there is none.
    protected: AtomicPtr<()>,
}

impl Stripe {
    #[inline(always)]
    pub(crate) fn add(&self, event: Counter, n: u64) {
        let counter = &self.counters[event as usize];
        // Relaxed, both: no decision depends on this figure, and no other thread writes it. The next owner of the
        // thread's number has seen all that this thread wrote (see `thread_number`).
        counter.store(counter.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
    }

    /// Protects a page from another life until the result is dropped. A thread calls this before it grants a slot
    /// without a pin, and until it has stored its holder id.
    ///
    /// This needs no fence. If the grant's exchange succeeds, it releases this store, which comes before it. The thread
    /// that freezes the page acquires the exchanged word or a later one. So the thread that begins the page's next life
    /// finds this store, or a later one by which the protection ended (invariant P3). If the exchange fails, nothing
    /// needs protection.
    #[inline(always)]
    #[must_use]
    pub(crate) fn protect<K>(&self, page: &Page<K>) -> HazardGuard<'_> {
        // Release: what this thread did on the page that it protected before comes before this store.
        self.protected.store(ptr::from_ref(page).cast_mut().cast(), AtomicOrdering::Release);
        HazardGuard(self)
    }
}

/// Protects a page until it is dropped.
pub(crate) struct HazardGuard<'a>(&'a Stripe);

impl Drop for HazardGuard<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        // Release: what this thread did on the page comes before this store. Pairs with the Acquire in `is_protected`.
        self.0.protected.store(ptr::null_mut(), AtomicOrdering::Release);
    }
}

/// Where one thread counts. It stays on that thread.
#[derive(Clone, Copy)]
pub(crate) struct Tally<'a> {
    stripes: &'a Stripes,
    own: Option<&'a Stripe>,
}

impl Tally<'_> {
    #[inline(always)]
    pub(crate) fn add(self, event: Counter, n: u64) {
        match self.own {
            Some(stripe) => stripe.add(event, n),
            None => self.stripes.add_slow(event, n),
        }
    }
}

/// The stripes of a table.
pub(crate) struct Stripes {
    /// Indexed by the number of the thread, which is the only one that writes to the stripe.
    own: Box<[CachePadded<Stripe>]>,
    shared: Box<[CachePadded<[AtomicU64; COUNTERS]>]>,
    /// Made when the table begins to measure.
    measures: OnceLock<Box<Measures>>,
}

impl Stripes {
    /// Makes stripes for about four times as many threads as there are processors.
    pub(crate) fn new(processors: usize) -> Self {
        let own = (processors * 4).next_power_of_two().clamp(16, 256);
        Self::with(own, SHARED)
    }

    /// Makes the stripes of a small table.
    pub(crate) fn small() -> Self {
        Self::with(SMALL, 1)
    }

    pub(crate) fn is_small(&self) -> bool {
        self.shared.len() < SHARED
    }

    fn with(own: usize, shared: usize) -> Self {
        // A model has few threads, and each stripe that `is_protected` loads is a step of the model.
        let own = if cfg!(leasehold_loom) { 4 } else { own };
        Self {
            own: (0..own).map(|_| CachePadded::default()).collect(),
            shared: (0..shared).map(|_| CachePadded::default()).collect(),
            measures: OnceLock::new(),
        }
    }

    /// Returns the calling thread's stripe. Returns `None` if the thread has no number yet, or too high a one, or is
    /// ending.
    #[inline(always)]
    pub(crate) fn mine(&self) -> Option<&Stripe> {
        self.own.get(thread_number::number()).map(|stripe| &**stripe)
    }

    /// Looks up where the calling thread counts, ahead of an event.
    #[inline(always)]
    pub(crate) fn tally(&self) -> Tally<'_> {
        Tally { stripes: self, own: self.mine() }
    }

    #[inline(always)]
    pub(crate) fn add(&self, event: Counter, n: u64) {
        self.tally().add(event, n);
    }

    #[cold]
    fn add_slow(&self, event: Counter, n: u64) {
        // The thread may have no number only because it did not need one yet.
        let number = thread_number::get_or_assign();
        match self.own.get(number) {
            Some(stripe) => stripe.add(event, n),
            None => {
                // Relaxed: no decision depends on this figure.
                self.shared[number % self.shared.len()][event as usize]
                    .fetch_add(n, Ordering::Relaxed);
            }
        }
    }

    /// Returns whether any thread is granting on a page without a pin. The page is frozen, or its last life is over.
    pub(crate) fn is_protected<K>(&self, page: NonNull<Page<K>>) -> bool {
        let page = page.as_ptr().cast();
        // Acquire: pairs with the Release by which a protection ends.
        self.own.iter().any(|stripe| stripe.protected.load(AtomicOrdering::Acquire) == page)
    }

    /// Begins to measure how long things take.
    pub(crate) fn start_measuring(&self, rate: TickRate) {
        // As many parts as there are stripes for threads without their own.
        self.measures.get_or_init(|| Box::new(Measures::new(rate, self.shared.len())));
    }

    /// Adds a duration to a histogram, if the table measures. Otherwise `ticks` is not called.
    #[inline(always)]
    pub(crate) fn measure(&self, what: Measure, ticks: impl FnOnce() -> u64) {
        if let Some(measures) = self.measures() {
            measures.add(what, ticks());
        }
    }

    #[inline(always)]
    pub(crate) fn measures(&self) -> Option<&Measures> {
        self.measures.get().map(|measures| &**measures)
    }

    /// Returns the memory that the stripes and the histograms take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let measures = self.measures().map_or(0, Measures::bytes);
        size_of_val(&*self.own) + size_of_val(&*self.shared) + measures
    }

    /// Returns how often an event has happened, by all threads.
    pub(crate) fn sum(&self, event: Counter) -> u64 {
        let own = self.own.iter().map(|stripe| &stripe.counters);
        let all = own.chain(self.shared.iter().map(|shared| &**shared));
        // Relaxed: no decision depends on this figure. The counters go on while they are added up.
        all.map(|counters| counters[event as usize].load(Ordering::Relaxed)).sum()
    }
}
