//! How many requests one statement may carry.

use super::entry::{Entry, Lane};

/// The upper bound of each limit.
pub(super) const MAX: usize = 1_000;

/// Each limit doubles after a success and halves after a failure. They are separate because renewals are cheap: their
/// success says nothing about the other requests.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) renewals: usize,
    pub(super) others: usize,
}

impl Limits {
    pub(super) const WIDEST: Self = Self { renewals: MAX, others: MAX };

    /// Raises the limits after a batch has succeeded.
    pub(super) fn grow<K>(&mut self, batch: &[Entry<K>]) {
        self.adjust(batch, |limit, _| limit * 2);
    }

    /// Lowers the limits, as the server or the network may be too slow for this batch.
    pub(super) fn shrink<K>(&mut self, batch: &[Entry<K>]) {
        self.adjust(batch, |_, count| count / 2);
    }

    fn adjust<K>(&mut self, batch: &[Entry<K>], next: fn(usize, usize) -> usize) {
        let renewals = batch.iter().filter(|entry| entry.lane == Lane::Renewal).count();
        let others = batch.len() - renewals;
        for (limit, count) in [(&mut self.renewals, renewals), (&mut self.others, others)] {
            if count > 0 {
                *limit = next(*limit, count).clamp(1, MAX);
            }
        }
    }
}
