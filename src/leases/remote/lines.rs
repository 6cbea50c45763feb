//! The requests of this process that wait for each key. Their queue is at the grantor, which cannot tell which of them are
//! [stalled](crate::wait_queue#stalled-waiters). So their own process calls their roll, and releases those that do not answer.
//!
//! Keys are known by their hashes, as no `Eq` may run under the lock. A collision only wakes more requests.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::HolderId;
use crate::wait_queue::RollCalls;

/// A request is in its line until it collects a grant, or ends.
#[derive(Default)]
pub(super) struct Lines(BTreeMap<u64, Line>);

pub(super) struct Line {
    pub(super) requests: BTreeSet<HolderId>,
    pub(super) roll_calls: RollCalls,
}

impl Lines {
    #[inline]
    pub(super) fn join(&mut self, hash: u64, id: HolderId, now: u64) {
        let new = || Line { requests: BTreeSet::new(), roll_calls: RollCalls::since(now) };
        self.0.entry(hash).or_insert_with(new).requests.insert(id);
    }

    #[inline]
    pub(super) fn get_mut(&mut self, hash: Option<u64>) -> Option<&mut Line> {
        self.0.get_mut(&hash?)
    }

    #[inline]
    pub(super) fn leave(&mut self, hash: Option<u64>, id: HolderId) {
        let Some(hash) = hash else { return };
        let Some(line) = self.0.get_mut(&hash) else { return };
        line.requests.remove(&id);
        if line.requests.is_empty() {
            self.0.remove(&hash);
        }
    }
}
