//! When the sweeper must next look at a page.
//!
//! ```text
//!  63                      1 0
//! ┌─────────────────────────┬────────┐
//! │ tick of the page        │ listed │
//! └─────────────────────────┴────────┘
//! ```
//!
//! A page's *due tick* is never later than the first thing that the sweeper has to do there: to end a lease that
//! expires, or to evict a resource that has been idle for long. *Listed* means that the page is on the stack of
//! [`DuePages`](crate::table::store::due_pages), or that a thread is about to put it there.
//!
//! A grant and a visit of the sweeper may overlap (invariant P12):
//!
//! ```text
//!  grant                                     visit
//!  1. exchange the slot's word               1. raise the due tick to `NEVER`
//!  2. look at the due tick                   2. look at every word
//! ```
//!
//! All four are sequentially consistent. So either the visit finds the granted lease, or the grant finds the raised
//! tick, lowers it, and puts the page on the stack.

use crate::mem::os::simulated::Words;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::seq_cst;

/// The due tick of a page in which the sweeper has nothing to do. It is later than every tick.
pub(crate) const NEVER: u64 = u64::MAX >> 1;

const LISTED: u64 = 1;

const fn pack(tick: u64) -> u64 {
    tick << 1
}

/// A page's due tick, and whether the page is listed.
pub(crate) struct DueTick(AtomicU64);

impl DueTick {
    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    pub(crate) fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// Begins a life of the page, in which nothing is due yet. The page may still be listed since its last life.
    pub(crate) fn begin(&self) {
        // Release: pairs with `clear_listed`. If the sweeper finds this tick, it finds the page's hash range of this
        // life, too.
        self.0.fetch_or(pack(NEVER), Ordering::Release);
    }

    /// Returns whether the page is due after `tick`, so that the caller must [lower](Self::lower) the due tick. The
    /// caller has exchanged the word of a lease that ends at `tick` before.
    #[inline(always)]
    pub(crate) fn is_after(&self, tick: u64) -> bool {
        seq_cst();
        // SeqCst: as the exchange before it. Either this load finds the tick that `visit` raised, or that visit finds
        // the exchanged word (invariant P12).
        pack(tick) | LISTED < self.0.load(Ordering::SeqCst)
    }

    /// Lowers the due tick to `tick`, unless it is earlier already. With `list`, also marks the page as listed.
    pub(crate) fn lower(&self, tick: u64, list: bool) -> Lowered {
        let listed = if list { LISTED } else { 0 };
        // Relaxed: the exchange fails if the value has changed.
        let mut seen = self.0.load(Ordering::Relaxed);
        loop {
            if seen >> 1 <= tick {
                return Lowered::WasEarlier;
            }
            let next = pack(tick) | seen & LISTED | listed;
            // SeqCst: a later look at the alarm comes after this exchange (see `Alarm`). It releases, so that the
            // sweeper finds what is due when it takes the page off the stack. Relaxed on failure: as for the load.
            match self.0.compare_exchange(seen, next, Ordering::SeqCst, Ordering::Relaxed) {
                Ok(_) if seen & LISTED == 0 => return Lowered::MustPush,
                Ok(_) => return Lowered::WasListed,
                Err(found) => seen = found,
            }
        }
    }

    /// Lowers the due tick to `tick`, unless it is earlier already, without listing the page. This is for the sweeper,
    /// which schedules the page itself, and for a thread that fills a draft, which is listed when it is opened.
    pub(crate) fn lower_quietly(&self, tick: u64) {
        self.lower(tick, false);
    }

    /// Begins a visit of the sweeper: nothing is due until a grant, or the visit itself, lowers the tick again. The
    /// sweeper looks at the page's words after this.
    pub(crate) fn visit(&self) {
        // SeqCst: a grant that this visit does not find among the words finds the raised tick; see `is_after`.
        self.0.fetch_or(pack(NEVER), Ordering::SeqCst);
        seq_cst();
    }

    /// Returns whether the page is listed. If not, the sweeper is done with its link.
    #[inline]
    pub(crate) fn is_listed(&self) -> bool {
        // Acquire: pairs with `clear_listed`, so that the link is zeroed only after it was read.
        self.0.load(Ordering::Acquire) & LISTED != 0
    }

    #[inline]
    pub(crate) fn name_word<'a>(&'a self, words: &mut Words<'a>) {
        words.atomic(&self.0);
    }

    /// Marks the page as listed. Returns whether it was not: then the caller puts it on the stack.
    pub(crate) fn set_listed(&self) -> bool {
        // SeqCst: as in `lower`, a later look at the alarm comes after it.
        self.0.fetch_or(LISTED, Ordering::SeqCst) & LISTED == 0
    }

    /// Marks a page as not listed, and returns its due tick. The sweeper calls this for a page that it has taken off
    /// the stack; another thread may list the page again at once.
    pub(crate) fn clear_listed(&self) -> u64 {
        // AcqRel: Acquire pairs with `lower` and `begin`. Release, so that a thread that lists the page again stores
        // its link only after the sweeper has read the old one.
        self.0.fetch_and(!LISTED, Ordering::AcqRel) >> 1
    }

    /// Returns the due tick, which is [`NEVER`] if nothing is due.
    pub(crate) fn tick(&self) -> u64 {
        // SeqCst: this load comes after the push of the page and before the look at the alarm; see `DuePages::add`.
        self.0.load(Ordering::SeqCst) >> 1
    }
}

/// What became of a due tick that a thread wanted to lower.
pub(crate) enum Lowered {
    /// The page was due early enough.
    WasEarlier,
    /// The tick was lowered, and the page was not listed: the caller puts it on the stack.
    MustPush,
    /// The tick was lowered. The page is on the stack, or another thread is about to put it there.
    WasListed,
}

/// Returns the clock's tick at a tick of a page with this base, as seen from `now`. If that is before the clock's first
/// tick or after its last one, returns 0 or `u64::MAX`.
///
/// A page's ticks wrap at the end of `u64`: the base of a page that is made when the clock is near 0 is a tick before
/// that end. The sweeper and the choice of a base compare ticks of the clock, which must not wrap.
pub(crate) fn clock_tick_from(base: u64, tick: u64, now: u64) -> u64 {
    let time = now.wrapping_sub(base) as i64;
    now.saturating_add_signed((tick as i64).saturating_sub(time))
}
