//! What the queue stores for each item and each claim. Times are in ticks of the leases' clock.

use core::time::Duration;

use super::backlog::Turn;
use super::claimed::Claimed;
use super::item::PushOptions;
use crate::id::Token;
use crate::key::Key;
use crate::leases::Lease;
use crate::sync::std_arc::Arc;

/// How often in a row an item can be dropped before it backs off.
const FREE_DROPS: u8 = 3;
const DROP_BACKOFF_MIN: Duration = Duration::from_millis(10);
const DROP_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// What does not change while an item is in the queue.
pub(super) struct Item<K, T> {
    pub(super) key: K,
    pub(super) value: Arc<T>,
    pub(super) options: PushOptions,
}

impl<K, T> Item<K, T> {
    /// Returns the number of failed attempts, of which the item may have brought some with its push.
    #[inline]
    pub(super) fn attempts(&self, failures: Option<&Failures>) -> u32 {
        failures.map_or(self.options.failed_attempts, |failures| failures.count)
    }
}

/// The attempts at an item that have failed.
pub(super) struct Failures {
    pub(super) count: u32,
    pub(super) last_error: Option<Arc<str>>,
}

pub(super) struct Entry<K: Key, T> {
    pub(super) item: Arc<Item<K, T>>,
    /// `None`: none has failed since the push.
    pub(super) failures: Option<Arc<Failures>>,
    /// Claims that were dropped since the last failed attempt.
    pub(super) drops: u8,
    /// A worker has asked for a repeat of this item. A rerun is another item.
    pub(super) is_periodic: bool,
    /// It was removed while it was claimed, and not pushed since. That only matters if it is periodic.
    pub(super) is_removed: bool,
    /// For the lease of the first claim, if that is granted here: a key cannot be cloned under the lock.
    pub(super) lease_key: Option<K>,
    pub(super) stage: Stage<K>,
    /// Orders the items of a stage. A reserved item keeps the place that it had.
    pub(super) place: u64,
    /// The tick of its [`Turn`] in the backlog, which a reserved item keeps too.
    pub(super) turn_at: u64,
    /// When the item became ready, or will. A claim that ends without using an attempt does not change this.
    pub(super) since: u64,
}

impl<K: Key, T> Entry<K, T> {
    pub(super) fn new(item: Arc<Item<K, T>>, lease_key: Option<K>) -> Self {
        Self {
            item,
            failures: None,
            drops: 0,
            is_periodic: false,
            is_removed: false,
            lease_key,
            stage: Stage::Ready,
            place: 0,
            turn_at: 0,
            since: 0,
        }
    }

    /// Returns the turn of this entry, whose position is `id`.
    pub(super) fn turn(&self, id: usize) -> Turn {
        Turn { tick: self.turn_at, place: self.place, entry: id }
    }

    /// Returns the item's claim, if it has this id.
    #[inline(always)]
    pub(super) fn claim(&self, id: ClaimId) -> Option<&Claimed<K>> {
        match &self.stage {
            Stage::Claimed(claimed) if claimed.number == id.number => Some(claimed),
            _ => None,
        }
    }

    /// Returns the number of failed attempts.
    pub(super) fn attempts(&self) -> u32 {
        self.item.attempts(self.failures.as_deref())
    }

    pub(super) fn last_error(&self) -> Option<Arc<str>> {
        self.failures.as_ref()?.last_error.clone()
    }

    pub(super) fn count_failure(&mut self, error: Arc<str>) {
        self.set_failures(self.attempts().saturating_add(1), Some(error));
    }

    /// Replaces the record of the failed attempts, also of those before the push.
    pub(super) fn set_failures(&mut self, count: u32, last_error: Option<Arc<str>>) {
        self.failures = Some(Arc::new(Failures { count, last_error }));
        self.drops = 0;
    }

    /// Returns the tick at which the delay of an unclaimed item ends, or has ended.
    pub(super) fn ready_at(&self) -> u64 {
        if matches!(self.stage, Stage::Delayed) { self.turn_at } else { self.since }
    }

    /// Returns whether the item is periodic and was removed, so that its present run is its last.
    pub(super) fn is_last_run(&self) -> bool {
        self.is_periodic && self.is_removed
    }

    /// Returns whether the item may be what makes workers fail, so that it must not share a batch.
    pub(super) fn is_suspect(&self) -> bool {
        self.attempts() > 0 || self.drops > FREE_DROPS
    }

    /// Counts a dropped claim, and returns the delay before the next delivery.
    pub(super) fn count_drop(&mut self) -> Duration {
        let doublings = self.drops.checked_sub(FREE_DROPS);
        self.drops = self.drops.saturating_add(1);
        let factor = doublings.map_or(0, |doublings| 2_u32.saturating_pow(doublings.into()));
        (DROP_BACKOFF_MIN * factor).min(DROP_BACKOFF_MAX)
    }
}

pub(super) enum Stage<K: Key> {
    Ready,
    /// It was scheduled with a delay, and counts as ready once the backlog's horizon has reached its turn.
    Delayed,
    /// Behind an earlier item of its group.
    Blocked,
    Claimed(Claimed<K>),
    Buried,
    /// It is periodic and its queue is closed, so no worker gets it.
    NextRun,
}

/// Names a claim. It is valid as long as the item has the claim with this number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClaimId {
    pub(super) number: u64,
    /// The position of the item's entry.
    pub(super) entry: usize,
}

impl ClaimId {
    /// Names no claim.
    pub(super) const NONE: Self = Self { entry: 0, number: 0 };

    pub(super) fn is_none(self) -> bool {
        self.number == 0
    }
}

/// An item that was reserved for a worker.
pub(super) struct Reserved<K: Key, T> {
    pub(super) id: ClaimId,
    pub(super) item: Arc<Item<K, T>>,
    pub(super) failures: Option<Arc<Failures>>,
    /// For the lease: larger than those of all earlier claims.
    pub(super) token: Token,
    /// The lease, if it was granted already.
    pub(super) lease: Option<Lease<K>>,
}

/// What becomes of an item whose claim ends.
pub(super) enum Outcome {
    /// The worker never had it, or was shut down. It goes back to its place.
    NotClaimed,
    /// It is finished, and its rerun takes over the entry.
    Finished,
    /// It is finished, and runs again after this delay.
    Repeated(Duration),
    /// It cannot be claimed now, as its key is leased to another holder.
    KeyHeld(Duration),
    Dropped,
    /// The worker panicked or lost its lease.
    Crashed(Arc<str>),
    Failed(Arc<str>, Duration),
    /// Like `Failed`, but it uses none of the default attempts.
    Postponed(Arc<str>, Duration),
    Buried(Arc<str>),
}
