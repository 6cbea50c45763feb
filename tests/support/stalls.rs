//! The numbers of the rule for stalled waiters, for the models of queues. Times are ticks.

/// Returns whether a queue calls the roll after a missed offer of a lease that lasts for `granted`. `active_at` is when it has got
/// its first waiter, has called the roll or was answered.
pub fn may_call_roll(active_at: u64, now: u64, granted: u64) -> bool {
    now.saturating_sub(active_at) >= granted / 10
}

/// Returns the tick from which a waiter is skipped, after a roll call at `now`. `former` is that of an unanswered one.
pub fn due(former: Option<u64>, now: u64, granted: u64) -> Option<u64> {
    former.or(Some(now + (granted - granted / 10 - 1).max(1)))
}

/// Returns for how long a waiter is offered its resource, unless it is skipped.
pub fn offer(due: Option<u64>, now: u64, granted: u64) -> Option<u64> {
    due.map_or(Some(granted), |due| (now < due).then(|| granted.min(due - now)))
}
