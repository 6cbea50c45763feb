//! The relays of a line, in the order of their next probes.

use std::collections::VecDeque;

use super::relay::{PREFETCH_DISTANCE, Relay, prefetch_relay};
use crate::collections::shrink::Shrink;
use crate::sync::std_arc::Weak;

/// How many members each arrival checks. With more than one, dropped relays leave faster than new ones come.
const CHECKS_PER_ARRIVAL: usize = 3;

pub(super) struct Member {
    pub(super) relay: Weak<Relay>,
    /// The tick of its next probe.
    pub(super) due: u64,
}

impl Member {
    pub(super) fn due_now(relay: Weak<Relay>) -> Self {
        Self { relay, due: 0 }
    }
}

/// A deque in two parts. A cursor between them removes dropped relays, so that bursts of waits do not add up over a term.
#[derive(Default)]
pub(super) struct Members {
    before_cursor: VecDeque<Member>,
    after_cursor: VecDeque<Member>,
}

impl Members {
    pub(super) fn len(&self) -> usize {
        self.before_cursor.len() + self.after_cursor.len()
    }

    /// Returns the tick at which the first member is due.
    pub(super) fn first_due(&self) -> Option<u64> {
        self.before_cursor.front().or(self.after_cursor.front()).map(|member| member.due)
    }

    /// Adds a member: at the front if it is due now, and otherwise at the back.
    pub(super) fn push(&mut self, member: Member) {
        if member.due == 0 {
            self.before_cursor.push_front(member);
        } else {
            self.after_cursor.push_back(member);
        }
    }

    /// Like [`push`](Self::push), for a relay that is new to the line.
    pub(super) fn admit(&mut self, member: Member) {
        for _ in 0..CHECKS_PER_ARRIVAL {
            match self.after_cursor.pop_front() {
                Some(next) if next.relay.strong_count() > 0 => self.before_cursor.push_back(next),
                Some(_dropped) => {}
                None => core::mem::swap(&mut self.before_cursor, &mut self.after_cursor),
            }
        }
        self.push(member);
    }

    pub(super) fn pop_front(&mut self) -> Option<Weak<Relay>> {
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

    /// Removes the relay at an index below [`len`](Self::len). What stays in its place is like a relay that was dropped.
    pub(super) fn take_at(&mut self, index: usize) -> Weak<Relay> {
        let member = match index.checked_sub(self.before_cursor.len()) {
            Some(index) => &mut self.after_cursor[index],
            None => &mut self.before_cursor[index],
        };
        core::mem::take(&mut member.relay)
    }

    /// Frees the memory of a burst.
    pub(super) fn shrink(&mut self) {
        self.before_cursor.shrink_if_sparse();
        self.after_cursor.shrink_if_sparse();
    }
}
