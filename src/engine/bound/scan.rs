//! Calls that concern all sessions: listing them, and ending those that are overdue.

use core::cell::Cell;
use core::hash::BuildHasher;
use core::time::Duration;
use std::time::Instant;

use super::room::Occupancy;
use super::{BoundTable, ValueId};
use crate::clock::Clock;
use crate::expiry::swept::{Sweeping, Swept};
use crate::store::key::Key;
use crate::store::page::SLOTS;
use crate::store::slot_ref::SlotRef;
use crate::store::word::Word;
use crate::sync::panics::catch;
use crate::sync::{locals, thread, time, wake};

/// The pages that a caller sweeps at a time: about 2,000 sessions.
const SWEEP_BUDGET: usize = 64;
/// How long a caller waits for a step of another thread, which may be blocked in the user's code.
const PATIENCE: Duration = Duration::from_millis(100);

locals! {
    /// Whether this thread is in [`BoundTable::sweep_some`].
    static IS_SWEEPING: Cell<bool> = Cell::new(false);
}

/// A wait of at most [`PATIENCE`].
#[derive(Default)]
pub(crate) struct Patience(Option<Instant>);

impl Patience {
    /// Yields to other threads. Returns `false` instead if the time is up.
    fn wait(&mut self) -> bool {
        let now = time::now();
        let has_time = now < *self.0.get_or_insert(now + PATIENCE);
        if has_time {
            thread::yield_now();
        }
        has_time
    }
}

/// A session that a scan has found. Its page is protected.
pub(crate) struct Listed<'g, K>(SlotRef<'g, K>);

impl<K: Clone> Listed<'_, K> {
    pub(crate) fn key(&self) -> K {
        // SAFETY: a leased slot is published, and the scan's pin protects its page.
        unsafe { self.0.slot.clone_key() }
    }

    /// Returns the session's cell, or `None` if it has ended since.
    pub(crate) fn value_id(&self) -> Option<ValueId> {
        ValueId::in_slot(&self.0)
    }
}

impl<K: Key, S: BuildHasher, C: Clock> BoundTable<K, S, C> {
    /// Visits every valid session, and ends every lease that is overdue.
    pub(crate) fn scan(&self, visit: &mut dyn FnMut(Listed<'_, K>)) {
        self.scan_by(&|| self.engine.clock.now(), visit);
    }

    /// Like [`scan`](Self::scan), with the caller's way to read the clock.
    pub(crate) fn scan_by(&self, clock: &dyn Fn() -> u64, visit: &mut dyn FnMut(Listed<'_, K>)) {
        for shard in &self.engine.shards {
            let mut next = Some(0);
            // The slots of this page whose keys have panicked. The sweeper tries these again.
            let mut skipped = 0_u64;
            while let Some(prefix) = next {
                // 1. Load the words of a page, and then read the clock.
                let pinned = self.engine.pin();
                let page = shard.directory.page(prefix, &pinned);
                let words: [Word; SLOTS] = core::array::from_fn(|index| page.slot(index).word());
                let now = clock();
                let time = page.time(now);
                let found = |index| SlotRef::new(page, index, words[index]);
                let is_valid = |index: usize| words[index].ticks_left(time, now) > 0;
                // 2. If the page is being replaced or has an overdue lease, take one step, and start it over.
                if words.iter().any(|word| word.is_frozen()) {
                    shard.replace_page(page, &self.engine.ctx(now, &pinned), false);
                    continue;
                }
                let mut leases = (0..SLOTS).filter(|&index| words[index].is_leased());
                if let Some(index) = leases.find(|&it| !is_valid(it) && skipped >> it & 1 == 0) {
                    if catch(|| self.expire(shard, found(index), now, &pinned)).is_none() {
                        skipped |= 1 << index;
                    }
                    continue;
                }
                // 3. Visit its sessions.
                for index in (0..SLOTS).filter(|&it| words[it].is_bound() && is_valid(it)) {
                    visit(Listed(found(index)));
                }
                next = page.hash_range().after();
                skipped = 0;
            }
        }
    }

    /// Sweeps some pages, unless another call is sweeping.
    pub(crate) fn sweep_some(&self) -> Result<Swept, Sweeping> {
        struct Restore(bool);
        impl Drop for Restore {
            fn drop(&mut self) {
                IS_SWEEPING.with(|flag| flag.set(self.0));
            }
        }
        let _restore = Restore(IS_SWEEPING.with(|flag| flag.replace(true)));
        self.engine.sweep(SWEEP_BUDGET)
    }

    /// Ends and publishes the sessions that have expired by now, or stops early once `is_done`.
    ///
    /// A sweep that is under way may have read the clock earlier, so this waits for its turn. If that sweep is stuck, or
    /// may be the one that is calling, a scan does its work.
    pub(crate) fn catch_up(&self, is_done: &dyn Fn() -> bool) {
        let is_nested = IS_SWEEPING.with(Cell::get) || wake::is_waking();
        let mut patience = Patience::default();
        while !is_done() {
            match self.sweep_some() {
                Ok(swept) if swept.more => patience = Patience::default(),
                Ok(_) => return,
                Err(_) if !is_nested && patience.wait() => {}
                Err(_) => {
                    self.engine.events.publish_staged(&self.engine.pin());
                    if !is_done() {
                        self.scan(&mut |_| ());
                    }
                    return;
                }
            }
        }
    }

    /// Returns whether all room has been taken by valid sessions ever since `before`. If not, the caller tries again.
    #[cold]
    pub(crate) fn is_full_since(&self, before: Occupancy, patience: &mut Patience) -> bool {
        // Sessions that have expired count until a thread ends them.
        self.catch_up(&|| self.room.full().is_none());
        match self.room.full() {
            None => false,
            Some(now) if now == before && now.is_settled() => true,
            Some(_) => !patience.wait(),
        }
    }
}
