//! The shortcut without a table, so that a model can run more schedules.

use core::ptr::{self, NonNull};

use crate::sync::atomic::{AtomicU64, Ordering};
use crate::table::store::directory::shortcut::Shortcut;
use crate::table::store::hash::Hash;
use crate::table::store::hash_range::HashRange;
use crate::table::store::page::Page;

/// A shortcut to one page, which is replaced again and again. Instead of a directory there is only the number of the
/// newest page. The pages have no memory.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct ShortcutModel {
    shortcut: Shortcut<u64>,
    newest: AtomicU64,
}

fn page(number: u64) -> NonNull<Page<u64>> {
    NonNull::new(ptr::without_provenance_mut((number as usize + 1) * 4096)).expect("not zero")
}

impl ShortcutModel {
    const RANGE: HashRange = HashRange { shard: 0, prefix: 0, depth: 0 };

    /// Makes a shortcut to page 0.
    #[allow(clippy::new_without_default, reason = "only for a model")]
    pub fn new() -> Self {
        Self { shortcut: Shortcut::new(&[page(0)], 0), newest: AtomicU64::new(0) }
    }

    /// Replaces page `number` by the next one, unless another thread has done so, and then moves the shortcut.
    pub fn replace(&self, number: u64) {
        self.shortcut.suspend(Self::RANGE);
        // AcqRel, and Acquire on failure: the same as for an entry in `Directory::advance_entry`.
        let (moved, seen) = (Ordering::AcqRel, Ordering::Acquire);
        // AcqRel: the same as for an entry in the directory.
        let _ = self.newest.compare_exchange(number, number + 1, moved, seen);
        let newest = |_| (page(self.newest.load(seen)), 0);
        self.shortcut.resume(Self::RANGE, newest);
    }

    /// Returns whether both entries lead to the newest page.
    pub fn leads(&self) -> bool {
        // Acquire: sees what was stored into the entries before.
        let newest = page(self.newest.load(Ordering::Acquire));
        let hashes = [0, u64::MAX].map(Hash::from_bits);
        hashes.into_iter().all(|hash| self.shortcut.page(hash) == Some(newest))
    }
}
