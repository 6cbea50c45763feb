//! Reads the metrics of a table.

use core::hash::BuildHasher;
use core::ops::ControlFlow;
use core::time::Duration;

use crate::clock::Clock;
use crate::id::SourceId;
use crate::key::Key;
use crate::monitor::stats::Stats;
use crate::table::engine::state::Engine;
use crate::table::store::slot::Slot;

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    /// Reads all metrics except `longest_held`, which takes a scan of every slot.
    pub(crate) fn read_stats(&self) -> Stats {
        Stats {
            waiting: self.shards.iter().map(|it| it.queues.lock().waiters.len() as u64).sum(),
            source: SourceId(Some(self.id)),
            ..Stats::read(&self.stripes, self.rate)
        }
    }

    /// Returns for how long the oldest lease has been held, if the table stores when leases are granted.
    pub(crate) fn longest_held(&self) -> Option<Duration> {
        if !self.events.is_timed() {
            return None;
        }
        let now = self.clock.now();
        let mut longest = None;
        let _ = self.for_each_page(&mut |page, _| {
            let words = page.slots().iter().map(Slot::word).enumerate();
            let held = words.filter(|(_, word)| word.is_valid(page.time(now)));
            let ages =
                held.filter_map(|(index, word)| self.events.held_for(page, index, word, now));
            longest = longest.max(ages.max());
            ControlFlow::Continue(())
        });
        longest
    }
}
