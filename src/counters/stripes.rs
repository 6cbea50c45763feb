//! Memory that each thread has for itself in a table: its counters and its hazard pointers.
//!
//! A thread gets its stripe when it first uses the table, whatever its number, and only that thread writes to it. So
//! neither costs a fast path a contended cache line.

use crossbeam_utils::CachePadded;

use crate::clock::TickRate;
use crate::counters::measures::{Measure, Measures};
use crate::sync::atomic;
use crate::sync::hazard::sticky::{Idle, StickyHazard, Unconfirmed};
use crate::sync::hazard::{Hazard, Protected, SpareHazards};
use crate::sync::per_thread::PerThread;
use crate::sync::pin::{OwnHazards, Pinned};
use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::std_once::OnceLock;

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

/// The memory to which one thread writes. The hazard pointers share a cache line with the most frequent counters.
#[derive(Default)]
#[repr(C)]
pub(crate) struct Stripe {
    /// The page of this thread's latest [`Peek`].
    peeking: StickyHazard,
    pinned: OwnHazards,
    counters: [AtomicU64; COUNTERS],
}

impl Stripe {
    #[inline(always)]
    pub(crate) fn add(&self, event: Counter, n: u64) {
        let counter = &self.counters[event as usize];
        // Relaxed, both: no decision depends on this figure, and no other thread writes it. The next owner of the
        // thread's number has seen all that this thread wrote (see `thread_number`).
        counter.store(counter.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
    }

    /// Takes the first hazard pointer of the thread's pins, for an operation on one page that wakes nobody. Returns
    /// `None` if it is in use. The caller [protects](HazardGuard::protect) its page before it pins.
    #[inline(always)]
    pub(crate) fn try_take_hazard(&self) -> Option<HazardGuard<'_>> {
        let [first, ..] = &self.pinned;
        first.own_address().is_null().then(|| HazardGuard(first))
    }
}

/// An operation on one page without a pin. Its [hazard pointer](StickyHazard) gives two guarantees:
///
/// - A word that the operation has loaded does not come back (invariant P2). Either the operation reads nothing from
///   before the wipe of a worn page, or the hazard pointer keeps that page from restarting.
/// - Once a CAS of a word has succeeded, the page begins no other life (invariant P3). That CAS releases the store that
///   made the hazard pointer active, and the thread that freezes the page acquires it.
pub(crate) struct Peek<'a>(&'a Stripe);

impl Peek<'_> {
    #[inline(always)]
    pub(crate) fn count(&self, event: Counter) {
        self.0.add(event, 1);
    }
}

impl Drop for Peek<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.0.peeking.end();
    }
}

/// Protects a page until it is dropped.
pub(crate) struct HazardGuard<'a>(&'a Hazard);

impl HazardGuard<'_> {
    /// Announces a page, as [`Pinned::protect`] does.
    #[inline(always)]
    pub(crate) fn protect<P>(&self, page: *const P) {
        self.0.protect(page.cast());
    }
}

impl Drop for HazardGuard<'_> {
    #[inline(always)]
    fn drop(&mut self) {
        self.0.clear();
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
    own: PerThread<CachePadded<Stripe>>,
    /// The counters of threads that are ending, and so have no stripe.
    shared: Box<CachePadded<[AtomicU64; COUNTERS]>>,
    spares: SpareHazards,
    /// Made when the table begins to measure.
    measures: OnceLock<Box<Measures>>,
}

impl Stripes {
    pub(crate) fn new() -> Self {
        let own = PerThread::new();
        // Otherwise every model would also explore in which order its threads get their stripes.
        #[cfg(leasehold_loom)]
        (0..4).rev().for_each(|number| own.create(number));
        Self { own, shared: Box::default(), spares: SpareHazards::new(), measures: OnceLock::new() }
    }

    /// Returns the calling thread's stripe. Returns `None` if the thread has not needed one yet, or is ending.
    #[inline(always)]
    pub(crate) fn mine(&self) -> Option<&Stripe> {
        self.own.get().map(|stripe| &**stripe)
    }

    #[cold]
    #[inline(never)]
    fn create_mine(&self) -> Option<&Stripe> {
        self.own.get_or_create().map(|stripe| &**stripe)
    }

    /// Begins a peek at the page with this address and floor. The caller loads the page's words only after this.
    ///
    /// A caller that needs the time reads the clock first. Finding the stripe takes three dependent loads, and on some processors
    /// all loads after the store wait for them. The clock's latency then hides them, and does not add to them.
    ///
    /// Returns `None` if the caller must pin instead: the thread has no stripe, or the user's code has called the table
    /// from within a peek.
    #[inline(always)]
    pub(crate) fn begin_peek(
        &self,
        page: *const (),
        floor: &atomic::AtomicU64,
    ) -> Option<Peek<'_>> {
        let stripe = self.mine()?;
        if stripe.peeking.try_begin(page, floor) { Some(Peek(stripe)) } else { None }
    }

    /// Begins a peek whose hazard pointer is always fenced. `link` announces a page, and returns it only if the directory
    /// then still leads there. Returns `None` if it does not, and as [`begin_peek`](Self::begin_peek) does.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn begin_linked_peek<P>(
        &self,
        link: impl FnOnce(&Unconfirmed<'_>) -> Option<P>,
    ) -> Option<(P, Peek<'_>)> {
        let stripe = self.mine()?;
        let hazard = stripe.peeking.try_take()?;
        let page = link(&hazard)?;
        hazard.confirm();
        Some((page, Peek(stripe)))
    }

    /// Returns where the thread of a peek counts.
    #[inline(always)]
    pub(crate) fn tally_of<'a>(&'a self, peek: &Peek<'a>) -> Tally<'a> {
        Tally { stripes: self, own: Some(peek.0) }
    }

    /// Moves the calling thread's hazard pointer off the page of its latest peek.
    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    pub(crate) fn forget_last_peek(&self) {
        if let Some(stripe) = self.mine() {
            stripe.peeking.forget();
        }
    }

    /// Begins an operation that finds pages, and keeps them from another life until it ends.
    #[inline(always)]
    pub(crate) fn pin(&self) -> Pinned<'_> {
        let stripe = self.mine().or_else(|| self.create_mine());
        Pinned::new(stripe.map(|stripe| &stripe.pinned), &self.spares)
    }

    /// Like [`pin`](Self::pin), without another lookup of the stripe.
    #[inline(always)]
    pub(crate) fn pin_during<'a>(&'a self, peek: &Peek<'a>) -> Pinned<'a> {
        Pinned::new(Some(&peek.0.pinned), &self.spares)
    }

    /// Pins without allocating a stripe, for a thread that may not use the table again.
    pub(crate) fn pin_once(&self) -> Pinned<'_> {
        Pinned::new(None, &self.spares)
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
        match self.create_mine() {
            Some(stripe) => stripe.add(event, n),
            // Relaxed: no decision depends on this counter.
            None => _ = self.shared[event as usize].fetch_add(n, Ordering::Relaxed),
        }
    }

    /// Reads the hazard pointers of all threads. `idle` applies to those whose peek has ended.
    pub(crate) fn scan_hazards(&self, idle: Idle) -> Protected {
        Protected::scan(|protected| {
            self.own.for_each(|stripe| {
                stripe.peeking.add_to(protected, idle);
                stripe.pinned.iter().for_each(|hazard| protected.add(hazard));
            });
            self.spares.iter().for_each(|hazard| protected.add(hazard));
        })
    }

    /// Returns about how many cache lines [`scan_hazards`](Self::scan_hazards) reads.
    pub(crate) fn scan_lines(&self) -> usize {
        self.own.lines()
    }

    /// Begins to measure how long things take, and returns the histograms.
    pub(crate) fn start_measuring(&self, rate: TickRate) -> &Measures {
        self.measures.get_or_init(|| Box::new(Measures::new(rate)))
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
        self.own.bytes() + size_of_val(&*self.shared) + self.spares.bytes() + measures
    }

    /// Returns how often an event has happened, by all threads.
    pub(crate) fn sum(&self, event: Counter) -> u64 {
        // Relaxed: no decision depends on this counter. Threads keep counting during the sum.
        let read =
            |counters: &[AtomicU64; COUNTERS]| counters[event as usize].load(Ordering::Relaxed);
        let mut sum = read(&self.shared);
        self.own.for_each(|stripe| sum += read(&stripe.counters));
        sum
    }
}
