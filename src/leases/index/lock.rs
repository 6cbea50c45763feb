//! A reader or writer of a `KeyedRwLock` that has met no conflict, and so has only a cell of the index.
//!
//! The first request that conflicts with it makes the permit table *adopt* it: the key's semaphore gets a grant in its name,
//! behind which requests queue as usual. The lock keeps its cell until it is released. One word orders the adoption
//! against the release and the downgrade, so whichever comes second brings the semaphore up to date.

use super::cell::Cell;
use crate::id::Token;
use crate::sync::atomic::{AtomicU64, Ordering};

const READS: u64 = 1;
const RELEASED: u64 = 2;
/// The permit table has a grant for the lock. Bits 16 to 31 are then its shard, and the upper half its index.
const ADOPTED: u64 = 4;

/// The shard of a grant in the permit table, and its index there.
pub(crate) type Adoption = (u16, u32);

pub(crate) struct IndexedLock {
    pub(crate) token: Token,
    pub(crate) cell: Cell,
    state: AtomicU64,
}

impl IndexedLock {
    #[inline(always)]
    pub(crate) fn new(token: Token, cell: Cell, reads: bool) -> Self {
        Self { token, cell, state: AtomicU64::new(if reads { READS } else { 0 }) }
    }

    /// Returns whether [`adopt`](Self::adopt) could succeed, so that most callers need not look up the semaphore.
    pub(crate) fn needs_adoption(&self) -> bool {
        // Acquire: pairs with `mark`. After a release, the caller may be granted the key at once.
        self.state.load(Ordering::Acquire) & (RELEASED | ADOPTED) == 0
    }

    /// Records the grant that the caller is about to add under the shard's lock, and returns whether it is a reader's.
    /// Returns `None` if the lock was released or adopted before, or if the semaphore does not `admit` such a grant.
    pub(crate) fn adopt(
        &self,
        (shard, index): Adoption,
        admits: &dyn Fn(bool) -> bool,
    ) -> Option<bool> {
        let adopted = ADOPTED | u64::from(shard) << 16 | u64::from(index) << 32;
        let adopt = |state| {
            (state & (RELEASED | ADOPTED) == 0 && admits(state & READS != 0))
                .then_some(state | adopted)
        };
        // Relaxed: no bit is ever cleared, so the CAS replaces the very store that was loaded. Acquire on failure and for
        // that load: pairs with `mark`. After a release or a downgrade, the caller may be granted the key at once.
        let state = self.state.try_update(Ordering::Relaxed, Ordering::Acquire, adopt).ok()?;
        Some(state & READS != 0)
    }

    /// Makes a writer a reader. The caller then changes the grant, if there is one, and last the cell.
    pub(crate) fn downgrade(&self) -> Option<Adoption> {
        self.mark(READS)
    }

    /// Ends the lock. The caller then removes the grant, if there is one, and last clears the cell.
    pub(crate) fn release(&self) -> Option<Adoption> {
        self.mark(RELEASED)
    }

    fn mark(&self, mark: u64) -> Option<Adoption> {
        // Release: pairs with `needs_adoption` and `adopt`. If the lock was adopted, the caller takes the shard's lock
        // next, which the adopter holds until it has added the grant.
        let state = self.state.fetch_or(mark, Ordering::Release);
        (state & ADOPTED != 0).then_some(((state >> 16) as u16, (state >> 32) as u32))
    }
}
