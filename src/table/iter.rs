//! Walking through a table, page by page.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::key::Key;
use crate::sync::std_arc::Arc;
use crate::table::engine::inspect::LeaseInfo;
use crate::table::engine::shard::Shard;
use crate::table::engine::state::Engine;
use crate::table::store::cursor::Cursor;

/// An iterator over the valid leases of a table. Returned by [`LeaseTable::iter`](super::LeaseTable::iter).
///
/// The iteration is weakly consistent and takes no locks. A lease that is valid throughout is returned exactly once,
/// and one that begins or ends meanwhile may be missed.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let (me, term) = (HolderId::mint(), Duration::from_secs(5));
/// let leases: Vec<_> = (0..3).map(|key| table.try_acquire(&key, me, term)).collect();
/// let mut keys: Vec<u64> = table.iter().map(|(key, _)| key).collect();
/// keys.sort();
/// assert_eq!(keys, [0, 1, 2]);
/// # drop(leases);
/// ```
#[must_use = "iterators are lazy"]
pub struct Iter<K, S, C> {
    engine: Arc<Engine<K, S, C>>,
    cursor: Cursor,
    /// The leases of the last page that are not returned yet.
    found: std::vec::IntoIter<(K, LeaseInfo)>,
}

impl<K: Key, S: BuildHasher, C: Clock> Iter<K, S, C> {
    pub(crate) fn new(engine: Arc<Engine<K, S, C>>) -> Self {
        Self { engine, cursor: Cursor::START, found: Vec::new().into_iter() }
    }

    /// Goes on to the next page. Returns `None` after the last one.
    fn next_page(&mut self) -> Option<()> {
        let pinned = self.engine.pin();
        let (shard, page) = Shard::page_at(&self.engine.shards, self.cursor, &pinned)?;
        // SAFETY: the directory has just protected the page with this pin.
        match unsafe { self.engine.page_leases(page, self.cursor) } {
            Some(found) => {
                self.found = found.into_iter();
                self.cursor.pass(page.hash_range());
            }
            // The page is being replaced: finish that, and go on with its successors.
            None => {
                shard.replace_page(page, &self.engine.ctx(self.engine.clock.now(), &pinned));
            }
        }
        Some(())
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Iterator for Iter<K, S, C> {
    type Item = (K, LeaseInfo);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(found) = self.found.next() {
                return Some(found);
            }
            self.next_page()?;
        }
    }
}

impl<K, S, C> core::fmt::Debug for Iter<K, S, C> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Iter").field("shard", &self.cursor.shard).finish_non_exhaustive()
    }
}
