//! A shard: the directory and the queues of some of the hashes, and the counter of their incarnations.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use core::ptr::NonNull;

use crossbeam_utils::CachePadded;

use crate::clock::Clock;
use crate::counters::stripes::Stripes;
use crate::sync::Lock;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::pin::Pinned;
use crate::sync::std_arc::Arc;
use crate::table::events::ended::{EndCause, EndEvent};
use crate::table::events::hub::Hub;
use crate::table::store::admission::Admission;
use crate::table::store::capacity::Capacity;
use crate::table::store::cursor::Cursor;
use crate::table::store::directory::shortcut::Shortcut;
use crate::table::store::directory::{DEPTH_MAX, Directory};
use crate::table::store::due_pages::DuePages;
use crate::table::store::hash::{Hash, Seeded};
use crate::table::store::hash_range::HashRange;
use crate::table::store::incarnations::{Incarnations, Supply};
use crate::table::store::memory::arena::{Arena, TickWindow};
use crate::table::store::page::Page;
use crate::table::store::word::Word;
use crate::table::waiting::locked::LockedQueues;

/// A directory may have `1 << DEPTH_SLACK` entries for each page. This leaves room for hashes that are unevenly
/// distributed, and bounds the memory that keys with equal hashes can take.
const DEPTH_SLACK: u32 = 8;

/// A page is *shallow* if at most this many bits of the hash select it, or if it is the only one of its shard.
const SHALLOW_BITS: u32 = 6;

/// The settings of the builder that operations need. Times are in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) shard_bits: u32,
    /// A shard with fewer pages is *sparse*: it splits a page that is half full, so that most keys are at their home.
    pub(crate) sparse_pages: u16,
    pub(crate) max_term: u64,
    pub(crate) retention: u64,
    /// Replaces `retention` in the [shallow](Self::is_shallow) pages of a `Sessions`.
    pub(crate) shallow_retention: u64,
    /// Whether a page replacement keeps only held keys, whatever the retention.
    pub(crate) evicts_idle: bool,
    /// Whether the table is used only for [bound leases](super::sessions).
    pub(crate) binds: bool,
    /// How far back the time of a new page reaches; see [`TickWindow`].
    pub(crate) reach: u64,
}

impl Limits {
    /// Returns whether a page is one of a small `Sessions`. All such pages together have a few thousand slots, so they can
    /// retain their keys for long.
    #[inline]
    pub(crate) fn is_shallow<K>(&self, page: &Page<K>) -> bool {
        self.binds && page.hash_range().depth <= SHALLOW_BITS.saturating_sub(self.shard_bits)
    }

    /// Returns for how long a page retains an idle key.
    #[inline]
    pub(crate) fn retention_in<K>(&self, page: &Page<K>) -> u64 {
        if self.is_shallow(page) { self.shallow_retention } else { self.retention }
    }

    /// Returns whether the metrics count the lease in a word. A key that is only reserved for an insert is no session.
    #[inline]
    pub(crate) fn counts(&self, lease: Word) -> bool {
        !self.binds || lease.has_value()
    }

    /// Returns the ticks that a page must have room for if its life begins at `now`.
    pub(crate) fn window(&self, now: u64) -> TickWindow {
        TickWindow { now, reach: self.reach, max_term: self.max_term, restarts: self.binds }
    }
}

/// The context of one operation: the parts of the table that it uses, its pin, and its reading of the clock.
pub(crate) struct Ctx<'a, K, S> {
    pub(crate) hasher: &'a Seeded<S>,
    pub(crate) limits: &'a Limits,
    pub(crate) capacity: &'a Capacity,
    pub(crate) admission: &'a Admission,
    pub(crate) stripes: &'a Stripes,
    pub(crate) events: &'a Hub<K>,
    pub(crate) pinned: &'a Pinned<'a>,
    pub(crate) clock: &'a dyn Clock,
    /// The reading of the clock that this operation goes by.
    pub(crate) now: u64,
}

impl<K, S> Clone for Ctx<'_, K, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, S> Copy for Ctx<'_, K, S> {}

impl<K, S> Ctx<'_, K, S> {
    /// Returns the context with a new reading of the clock, which is never earlier than the old one.
    pub(crate) fn refreshed(&self) -> Self {
        Self { now: self.clock.now().max(self.now), ..*self }
    }

    /// Makes the report of the end of the lease in a word, before the exchange that ends it. Returns `None` if the
    /// table does not report ends of this cause.
    pub(crate) fn report(
        &self,
        page: &Page<K>,
        index: usize,
        word: Word,
        cause: EndCause,
    ) -> Option<EndEvent<K>>
    where
        K: Clone,
    {
        self.events.report(page, index, word, cause, self.now, self.pinned)
    }

    /// Returns the ticks that a new page must have room for.
    pub(crate) fn window(&self) -> TickWindow {
        self.limits.window(self.now)
    }
}

/// The fields that searches read come first.
#[repr(C)]
pub(crate) struct Shard<K> {
    pub(crate) directory: Directory<K>,
    pub(crate) arena: Arc<Arena<K>>,
    pub(crate) due_pages: Arc<DuePages<K>>,
    /// The number of pages in use.
    pages: AtomicU64,
    pub(crate) queues: Box<CachePadded<LockedQueues>>,
    /// Padded, because every insertion writes them and every lookup reads `directory`.
    pub(crate) counters: CachePadded<Counters>,
}

pub(crate) struct Counters {
    pub(crate) incarnations: Incarnations,
    /// The last token that the [permit table](super::permit_host) drew, or 0.
    pub(crate) permit_token: Lock<u64>,
}

impl<K> Shard<K> {
    /// Makes the shards of a new table with `1 << depth` pages each, and the shortcut to these pages.
    pub(crate) fn all(
        (shards, depth): (usize, u32),
        window: TickWindow,
        arena: &Arc<Arena<K>>,
        due_pages: &Arc<DuePages<K>>,
        stripes: &Stripes,
    ) -> (Box<[CachePadded<Self>]>, Shortcut<K>)
    where
        K: 'static,
    {
        let pinned = &stripes.pin_once();
        let mut pages = Vec::with_capacity(shards << depth);
        for shard in 0..shards {
            for range in HashRange::all(shard, depth) {
                let page = arena.take(window, range, stripes, pinned);
                page.page().open(due_pages);
                pages.push(page.into_page());
            }
        }
        let shortcut = Shortcut::new(&pages, shards.ilog2());
        let mut all = Vec::with_capacity(shards);
        let supply = Supply::new();
        for pages in pages.chunks(1 << depth) {
            all.push(Self::new(pages, supply.clone(), shortcut.clone(), arena, due_pages).into());
        }
        (all.into(), shortcut)
    }

    /// Makes a shard with these pages. Their number is a power of two, and they are in the order of their prefixes.
    fn new(
        pages: &[NonNull<Page<K>>],
        supply: Supply,
        shortcut: Shortcut<K>,
        arena: &Arc<Arena<K>>,
        due_pages: &Arc<DuePages<K>>,
    ) -> Self {
        Self {
            directory: Directory::new(pages, shortcut),
            arena: arena.clone(),
            due_pages: due_pages.clone(),
            counters: CachePadded::new(Counters {
                incarnations: Incarnations::new(supply),
                permit_token: Lock::new(0),
            }),
            pages: AtomicU64::new(pages.len() as u64),
            queues: Box::default(),
        }
    }

    /// Counts the page that a split is about to add.
    pub(crate) fn add_page(&self) {
        // Relaxed: the number only limits growth.
        self.pages.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a merge, or a split that has lost.
    pub(crate) fn remove_page(&self) {
        // Relaxed: the split that this undoes was counted before its successors were published.
        self.pages.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the number of pages in use.
    pub(crate) fn page_count(&self) -> u64 {
        // Relaxed: a limit that is slightly out of date does no harm.
        self.pages.load(Ordering::Relaxed)
    }

    /// Returns whether the shard is so small that it splits pages that are half full.
    #[inline]
    pub(crate) fn is_sparse(&self, limits: &Limits) -> bool {
        self.page_count() < u64::from(limits.sparse_pages)
    }

    /// Returns how often a range of hashes may be halved: up to this depth, a page can be split.
    pub(crate) fn depth_limit(&self) -> u32 {
        (self.page_count().ilog2() + DEPTH_SLACK).min(DEPTH_MAX)
    }

    /// Draws the next incarnation: larger than that of every slot that was announced before the call (invariant P9).
    /// Returns `None` if they are used up.
    #[inline]
    pub(crate) fn incarnation(&self) -> Option<u64> {
        // The caller has seen earlier announcements through the `insert` word of their page. Its Release and Acquire
        // order their draws before this one.
        self.counters.incarnations.draw()
    }

    /// Returns whether the shard has never had a key, and has drawn no token.
    pub(crate) fn is_unused(&self) -> bool {
        self.counters.incarnations.last() == 0
    }

    /// Returns the shard and the page at a cursor, or `None` after the last page.
    pub(crate) fn page_at<'s, 'g>(
        shards: &'s [CachePadded<Self>],
        cursor: Cursor,
        pinned: &'g Pinned,
    ) -> Option<(&'s Self, &'g Page<K>)> {
        let shard = shards.get(cursor.shard)?;
        Some((shard, shard.directory.page(cursor.prefix, pinned)))
    }

    /// Returns the page of a hash. It may have been replaced: then what is found in it is frozen.
    #[inline(never)]
    pub(crate) fn page<'g>(&self, hash: Hash, limits: &Limits, pinned: &'g Pinned) -> &'g Page<K> {
        self.directory.page(hash.below_shard(limits.shard_bits), pinned)
    }
}
