//! The parts of a table, which all its handles share.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use core::any::Any;
use core::hash::BuildHasher;
use core::ops::ControlFlow;
use core::ptr::NonNull;
use core::task::Waker;
use core::time::Duration;

use crossbeam_utils::CachePadded;

use crate::clock::{Clock, TickRate};
use crate::counters::stripes::{Peek, Stripes};
use crate::error::{RenewError, TryAcquireError};
use crate::id::TableId;
use crate::key::Key;
use crate::sync::pin::Pinned;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::AtomicUsize;
use crate::sync::std_once::OnceLock;
use crate::sync::wake::wake_all;
use crate::sync::{Lock, Mutex};
use crate::table::engine::shard::{Ctx, Limits, Shard};
use crate::table::events::hub::Hub;
use crate::table::expiry::sweep_state::SweepState;
use crate::table::store::admission::Admission;
use crate::table::store::capacity::Capacity;
use crate::table::store::cursor::Cursor;
use crate::table::store::directory::shortcut::Shortcut;
use crate::table::store::due_pages::DuePages;
use crate::table::store::hash::{Hash, Seeded};
use crate::table::store::memory::arena::TableArena;
use crate::table::store::page::{Page, prefetch_home};
use crate::table::store::slot::Slot;
use crate::threads::sole::SoleFlag;
use crate::timers::TimeDriver;

/// A table without its public face. [`LeaseTable`](crate::table::LeaseTable) and [`Leases`](crate::Leases) have shares
/// of it.
pub(crate) struct Engine<K, S, C> {
    pub(crate) clock: C,
    pub(crate) rate: TickRate,
    pub(crate) hasher: Seeded<S>,
    pub(crate) limits: Limits,
    pub(crate) capacity: Capacity,
    pub(crate) admission: Admission,
    pub(crate) stripes: Stripes,
    pub(crate) shards: Box<[CachePadded<Shard<K>>]>,
    pub(crate) shortcut: Shortcut<K>,
    pub(crate) arena: TableArena<K>,
    pub(crate) events: Hub<K>,
    pub(crate) due_pages: Arc<DuePages<K>>,
    /// The state of the sweeper. A thread takes it out while it sweeps, so that nothing runs under the lock.
    pub(crate) sweep_state: Mutex<Option<Box<SweepState<K>>>>,
    /// The memory of the sweeper's schedule after the last sweep.
    pub(crate) schedule_bytes: AtomicUsize,
    /// Lets one thread at a time [shrink](super::shrink) the table.
    pub(crate) shrinking: SoleFlag,
    pub(crate) time: TimeDriver,
    pub(crate) id: TableId,
    /// A renewal for a term of 1 to `renewal_gate` ticks needs no further check.
    pub(crate) renewal_gate: u64,
    pub(crate) max_capacity: usize,
    /// Set by [`Builder::small`](crate::table::Builder::small).
    pub(crate) is_small: bool,
    /// The [permit table](super::permit_host), and the waker that tells it that the table is closed.
    pub(crate) permit_table: Lock<Option<(Weak<dyn Any + Send + Sync>, Waker)>>,
    /// Closes the queues of the index, if there is one in front of the table.
    pub(crate) on_close: OnceLock<Waker>,
}

type VisitPage<'a, K> = dyn FnMut(&Page<K>, Cursor) -> ControlFlow<()> + 'a;

impl<K, S, C> Engine<K, S, C> {
    /// Returns the shard of a hash.
    #[inline]
    pub(crate) fn shard(&self, hash: Hash) -> &Shard<K> {
        self.shard_of(hash.below_shard(self.limits.shard_bits))
    }

    /// Returns the shard of a hash that is given as [`Hash::below_shard`].
    #[inline(always)]
    pub(crate) fn shard_of(&self, below_shard: u64) -> &Shard<K> {
        let index = below_shard as usize & (self.shards.len() - 1);
        // SAFETY: the number of shards is a power of two, so the mask leaves an index below it.
        unsafe { self.shards.get_unchecked(index) }
    }

    /// Returns the page of a hash without a pin, and prefetches the hash's first slots if they may not be in the cache.
    ///
    /// The page's memory stays mapped as long as the table, but the page may have been replaced, and may have begun
    /// another life.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn guess_page(&self, hash: Hash) -> &Page<K> {
        match self.shortcut.page(hash) {
            // SAFETY: pages live as long as the table.
            Some(page) => unsafe { page.as_ref() },
            None => self.guess_page_by_directory(hash),
        }
    }

    /// Like [`guess_page`](Self::guess_page), without the shortcut.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn guess_page_by_directory(&self, hash: Hash) -> &Page<K> {
        let shard_bits = self.limits.shard_bits;
        let below_shard = hash.below_shard(shard_bits);
        self.shard_of(below_shard).directory.peek(below_shard, hash, shard_bits)
    }

    /// Begins a peek at a page, as [`Stripes::begin_peek`] describes.
    #[inline(always)]
    pub(crate) fn begin_peek(&self, page: &Page<K>) -> Option<Peek<'_>> {
        debug_assert!(!self.limits.binds, "the pages of sessions restart without regard to peeks");
        page.begin_peek(&self.stripes)
    }

    /// Begins an operation. Every page that it finds under the pin stays in its life until the pin ends.
    #[inline(always)]
    pub(crate) fn pin(&self) -> Pinned<'_> {
        self.stripes.pin()
    }

    /// Returns the page of a hash under a pin, like [`Shard::page`], for a caller that searches it next.
    #[inline(always)]
    pub(crate) fn page<'g>(&self, hash: Hash, pinned: &'g Pinned) -> &'g Page<K> {
        self.shortcut.prefetch(hash);
        match self.try_page(hash, |page| pinned.protect(page)) {
            // SAFETY: the pin protects the page.
            Some(page) => unsafe { page.as_ref() },
            None => self.shard(hash).page(hash, &self.limits, pinned),
        }
    }

    /// Like [`Directory::try_page`](crate::table::store::directory::Directory::try_page), and prefetches the hash's first slots.
    #[inline(always)]
    pub(crate) fn try_page(
        &self,
        hash: Hash,
        protect: impl FnOnce(*const Page<K>),
    ) -> Option<NonNull<Page<K>>> {
        let below_shard = hash.below_shard(self.limits.shard_bits);
        self.shard_of(below_shard).directory.try_page(below_shard, |page| {
            // First, as no load starts before the fence of the protection has ended.
            prefetch_home(page, hash);
            protect(page);
        })
    }

    /// Visits every page under a pin of its own, until `visit` breaks. A page that is replaced meanwhile may come in
    /// its old or in its new form, and may have keys that the walk [has passed](Self::has_passed).
    pub(crate) fn for_each_page(&self, visit: &mut VisitPage<'_, K>) -> ControlFlow<()> {
        let mut cursor = Cursor::START;
        loop {
            let pinned = self.pin();
            let Some((_, page)) = Shard::page_at(&self.shards, cursor, &pinned) else {
                return ControlFlow::Continue(());
            };
            visit(page, cursor)?;
            cursor.pass(page.hash_range());
        }
    }

    /// Makes the context of an operation that has read the clock and is pinned.
    pub(crate) fn ctx<'a>(&'a self, now: u64, pinned: &'a Pinned) -> Ctx<'a, K, S>
    where
        C: Clock,
    {
        let Self { hasher, limits, capacity, admission, stripes, events, clock, .. } = self;
        Ctx { hasher, limits, capacity, admission, stripes, events, pinned, clock, now }
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Returns whether a walk has passed the key in a slot of the page at its cursor. That hashes the key only if the page
    /// begins before the cursor, as after a merge.
    ///
    /// # Safety
    ///
    /// The caller has found the slot published, under a pin that it still has.
    pub(crate) unsafe fn has_passed(&self, cursor: Cursor, page: &Page<K>, slot: &Slot<K>) -> bool {
        cursor.has_passed(page.hash_range().prefix) && {
            // SAFETY: by the contract.
            let hash = unsafe { slot.with_key(|key| Hash::of(&self.hasher, key)) };
            cursor.has_passed(hash.below_shard(self.limits.shard_bits))
        }
    }

    /// Returns a term in ticks. Fails if it is out of range, or the table is closed.
    #[inline]
    pub(crate) fn term_ticks(&self, term: Duration) -> Result<u64, TryAcquireError> {
        self.time.term_ticks_with(term, || self.check_term_and_closed(term))
    }

    /// Takes `self`, so that the hot path keeps no pointer to the driver in a register.
    #[cold]
    #[inline(never)]
    fn check_term_and_closed(&self, term: Duration) -> Result<(), TryAcquireError> {
        self.time.check_term_and_closed(term)
    }

    /// Returns the term of a renewal in ticks, rounded down. Returns an error if the term is not allowed. Unlike a
    /// grant, a renewal is allowed also when the table is closed.
    #[inline(always)]
    pub(crate) fn renewal_ticks(&self, term: Duration) -> Result<u64, RenewError> {
        self.term_ticks(term).or_else(|_| self.renewal_ticks_slow(term))
    }

    #[cold]
    #[inline(never)]
    fn renewal_ticks_slow(&self, term: Duration) -> Result<u64, RenewError> {
        match self.time.check_term(term) {
            Ok(()) => Ok(self.rate.ticks_floor(term)),
            Err(TryAcquireError::TermTooLong { requested, max }) => {
                Err(RenewError::TermTooLong { requested, max })
            }
            Err(_) => Err(RenewError::TermZero),
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.time.is_closed()
    }

    /// Refuses all grants from now on, and ends all waiting with an error.
    pub(crate) fn close(&self) {
        self.time.close_gate();
        self.shards.iter().for_each(|shard| shard.queues.close());
        let on_close = self.permit_table.lock().as_ref().map(|(_, on_close)| on_close.clone());
        wake_all(on_close.into_iter().chain(self.on_close.get().cloned()));
        // After that, so that no lease is handed over any more.
        self.events.set_table_closed();
        // The sweeper ends the subscriptions when the last lease is over.
        self.time.alarm.wake();
        self.time.close_signal.raise();
    }
}
