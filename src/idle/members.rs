//! The relays of a line, in the order of their next probes.
//!
//! The relays of active tasks get no probes, and are in a queue of their own. Among the others, the member that has been due
//! for the longest time comes first. So none starves if the executor does not keep up.

use std::collections::VecDeque;

use super::relay::{PREFETCH_DISTANCE, Relay, prefetch_relay};
use crate::collections::shrink::Shrink;
use crate::sync::std_arc::Weak;

/// How many members of a queue each arrival checks. With more than one, dropped relays leave faster than new ones come.
const CHECKS_PER_ARRIVAL: usize = 3;

pub(super) struct Member {
    pub(super) relay: Weak<Relay>,
    /// The tick of its next probe or check.
    pub(super) due: u64,
}

impl Member {
    pub(super) fn due_now(relay: Weak<Relay>) -> Self {
        Self { relay, due: 0 }
    }
}

/// The members whose tasks are [active](super::activity), in the order of their next checks.
#[derive(Default)]
pub(super) struct ActiveMembers(Queue);

impl ActiveMembers {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the tick of the first check.
    pub(super) fn first_due(&self) -> Option<u64> {
        self.0.first_due()
    }

    /// Adds a relay that is new to the line.
    pub(super) fn admit(&mut self, member: Member) {
        self.0.prune();
        self.push_back(member);
    }

    pub(super) fn push_back(&mut self, member: Member) {
        self.0.after_cursor.push_back(member);
    }

    /// Removes the first member if its check is due.
    pub(super) fn pop_due(&mut self, now: u64) -> Option<Weak<Relay>> {
        self.first_due().filter(|due| *due <= now)?;
        self.0.pop_front()
    }

    /// Frees the memory of a burst.
    pub(super) fn shrink(&mut self) {
        self.0.shrink();
    }
}

/// The members whose tasks are quiet: two FIFO queues, which are merged by their due ticks.
#[derive(Default)]
pub(super) struct Members {
    /// Those that were due when they came.
    immediate: Queue,
    /// Those that are due a term after their last probe.
    periodic: Queue,
}

impl Members {
    pub(super) fn len(&self) -> usize {
        self.immediate.len() + self.periodic.len()
    }

    /// Returns the tick at which the first member is due.
    pub(super) fn first_due(&self) -> Option<u64> {
        let queue = if self.is_periodic_first() { &self.periodic } else { &self.immediate };
        queue.first_due()
    }

    fn is_periodic_first(&self) -> bool {
        match (self.periodic.first_due(), self.immediate.first_due()) {
            (Some(periodic), Some(immediate)) => periodic < immediate,
            (periodic, _) => periodic.is_some(),
        }
    }

    /// Adds a relay that is new to the line. It does not overtake the members that are due by `now`.
    pub(super) fn admit(&mut self, member: Member, now: u64) {
        self.immediate.prune();
        self.periodic.prune();
        if member.due <= now {
            self.immediate.after_cursor.push_back(Member { due: now, ..member });
        } else {
            self.push_back(member);
        }
    }

    /// Adds a member that has had its probe.
    pub(super) fn push_back(&mut self, member: Member) {
        self.periodic.after_cursor.push_back(member);
    }

    /// Gives a relay its turn back, ahead of all others.
    pub(super) fn push_front(&mut self, relay: Weak<Relay>) {
        self.immediate.before_cursor.push_front(Member::due_now(relay));
    }

    pub(super) fn pop_front(&mut self) -> Option<Weak<Relay>> {
        let queue = if self.is_periodic_first() { &mut self.periodic } else { &mut self.immediate };
        queue.pop_front()
    }

    /// Removes the relay at an index below [`len`](Self::len). What stays in its place is like a relay that was dropped.
    pub(super) fn take_at(&mut self, index: usize) -> Weak<Relay> {
        let member = match index.checked_sub(self.immediate.len()) {
            Some(index) => self.periodic.at(index),
            None => self.immediate.at(index),
        };
        core::mem::take(&mut member.relay)
    }

    /// Frees the memory of a burst.
    pub(super) fn shrink(&mut self) {
        self.immediate.shrink();
        self.periodic.shrink();
    }
}

/// A deque in two parts. A cursor between them removes dropped relays, so that bursts of waits do not add up over a term.
#[derive(Default)]
struct Queue {
    before_cursor: VecDeque<Member>,
    after_cursor: VecDeque<Member>,
}

impl Queue {
    fn len(&self) -> usize {
        self.before_cursor.len() + self.after_cursor.len()
    }

    fn first_due(&self) -> Option<u64> {
        self.before_cursor.front().or(self.after_cursor.front()).map(|member| member.due)
    }

    /// Moves the cursor over a few members. From the end, it returns to the start.
    fn prune(&mut self) {
        for _ in 0..CHECKS_PER_ARRIVAL {
            match self.after_cursor.pop_front() {
                Some(next) if next.relay.strong_count() > 0 => self.before_cursor.push_back(next),
                Some(_dropped) => {}
                None => core::mem::swap(&mut self.before_cursor, &mut self.after_cursor),
            }
        }
    }

    fn pop_front(&mut self) -> Option<Weak<Relay>> {
        let part = if self.before_cursor.is_empty() {
            &mut self.after_cursor
        } else {
            &mut self.before_cursor
        };
        // Members mostly leave in batches.
        if let Some(later) = part.get(PREFETCH_DISTANCE) {
            prefetch_relay(&later.relay);
        }
        part.pop_front().map(|member| member.relay)
    }

    fn shrink(&mut self) {
        self.before_cursor.shrink_if_sparse();
        self.after_cursor.shrink_if_sparse();
    }

    fn at(&mut self, index: usize) -> &mut Member {
        match index.checked_sub(self.before_cursor.len()) {
            Some(index) => &mut self.after_cursor[index],
            None => &mut self.before_cursor[index],
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn dropped_relays_leave_as_new_ones_come() {
        let now = 1;
        for due in [now, now + 1] {
            let mut members = Members::default();
            for _ in 0..100 {
                members.admit(Member { relay: Weak::new(), due }, now);
            }
            assert_eq!(members.len(), 1);
        }
    }
}
