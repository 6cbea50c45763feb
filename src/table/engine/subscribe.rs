//! Subscribing to the ends of leases, also of leases that were granted before.

use core::hash::BuildHasher;

use crate::clock::Clock;
use crate::key::Key;
use crate::sync::std_arc::Arc;
use crate::table::engine::shard::Shard;
use crate::table::engine::state::Engine;
use crate::table::events::subscription::{SubscribeError, Subscription};
use crate::table::store::cursor::Cursor;
use crate::table::store::page::Page;

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Engine<K, S, C> {
    /// Makes a subscription that holds up to `capacity` reports, and starts the sweeper's thread, so that expired
    /// leases are reported in time.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        capacity: usize,
    ) -> Result<Subscription<K>, SubscribeError> {
        let (subscription, is_complete) = self.events.subscribe(capacity, &self.stripes)?;
        if !is_complete {
            self.slow_down_releases();
            self.events.set_complete();
        }
        let swept = self.ensure_sweeper();
        swept.map_err(|error| SubscribeError::SweeperThread { kind: error.kind() })?;
        Ok(subscription)
    }
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Sets the waited bit of every lease, so that its release takes the slow path, which reports it.
    fn slow_down_releases(&self) {
        let mut cursor = Cursor::START;
        loop {
            let pinned = self.pin();
            let Some((shard, page)) = Shard::page_at(&self.shards, cursor, &pinned) else { return };
            if set_waited(page) {
                cursor.pass(page.hash_range());
            } else {
                // The page is being replaced: finish that, and go on with its successor.
                shard.replace_page(page, &self.ctx(self.clock.now(), &pinned));
            }
        }
    }
}

/// Sets the waited bit of every lease in a page. Returns `false` if the page is being replaced.
fn set_waited<K>(page: &Page<K>) -> bool {
    page.slots().iter().all(|slot| {
        let mut word = slot.word_for_visit();
        while word.is_leased() && !word.is_waited() && !word.is_frozen() {
            match slot.transition(word, word.waited()) {
                Ok(()) => return true,
                Err(found) => word = found,
            }
        }
        !word.is_frozen()
    })
}
