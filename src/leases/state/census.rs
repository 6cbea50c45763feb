//! Decides what a holder's lane does when its roster is full, from the use of all the holder's rosters.
//!
//! The numbers are read one after the other, without synchronization. Any verdict is safe: it affects only speed and memory.

use crate::sync::atomic::Ordering;
use crate::sync::std_atomic::AtomicBool as Hint;

/// The slots that any lane may have. It gets more only by a [`Verdict`].
pub(super) const LANE_SLOTS: usize = 256;

/// The use of one roster.
#[derive(Clone, Copy)]
pub(super) struct Usage<'a> {
    pub(super) slots: usize,
    /// The references to the roster's lane or holder. Each request has one.
    pub(super) references: usize,
    /// Whether a shrink has parked slots since the roster was last found full. A roster of one slot has no such flag.
    pub(super) has_room: Option<&'a Hint>,
}

impl Usage<'_> {
    fn requests(self) -> usize {
        self.references.min(self.slots)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The thread moves to this lane, which an earlier burst has left large and nearly empty. Threads come and go, so
    /// otherwise each burst could add the address space of further lanes.
    MoveTo(usize),
    /// The lane doubles, as the holder has requests for half of the lanes' further slots. So threads that hold many
    /// leases at once share no roster, and the memory of threads that take turns does not grow with their number.
    Grow,
    /// The request uses the holder's own roster, which all threads share.
    Overflow,
}

pub(super) struct Census {
    /// The slots of the lane that is full.
    full_slots: usize,
    lanes: usize,
    requests: usize,
    /// The slots of all lanes beyond their first [`LANE_SLOTS`].
    further_slots: usize,
    /// The best lane to move to.
    vacant_lane: Option<usize>,
    /// The idle slots that a better one must exceed. The minimum spaces out a thread's moves.
    most_idle: usize,
}

impl Census {
    /// Begins with the lane that is full, and the holder's own roster.
    pub(super) fn begin(full: Usage<'_>, own: Usage<'_>) -> Self {
        // No thread moves back here before the next shrink. It could otherwise alternate between two lanes that are
        // each too small for it.
        if let Some(has_room) = full.has_room {
            // Relaxed: a hint.
            has_room.store(false, Ordering::Relaxed);
        }
        Self {
            full_slots: full.slots,
            lanes: 0,
            requests: own.requests(),
            further_slots: 0,
            vacant_lane: None,
            most_idle: LANE_SLOTS,
        }
    }

    /// Counts the next lane.
    pub(super) fn add(&mut self, lane: Usage<'_>) {
        let requests = lane.requests();
        self.requests += requests;
        self.further_slots += lane.slots.saturating_sub(LANE_SLOTS);

        // Relaxed: a hint.
        let has_room = lane.has_room.is_some_and(|has_room| has_room.load(Ordering::Relaxed));
        // A lane with many requests probably has a running thread, with which the newcomer would collide.
        let is_vacant = has_room && requests < self.full_slots / 2;
        let idle = lane.slots - requests;
        if is_vacant && idle > self.most_idle {
            self.vacant_lane = Some(self.lanes);
            self.most_idle = idle;
        }
        self.lanes += 1;
    }

    pub(super) fn verdict(&self) -> Verdict {
        match self.vacant_lane {
            Some(lane) => Verdict::MoveTo(lane),
            None if self.further_slots <= 2 * self.requests => Verdict::Grow,
            None => Verdict::Overflow,
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    static SET: Hint = Hint::new(true);
    static UNSET: Hint = Hint::new(false);
    const FULL: Usage<'_> = Usage { slots: LANE_SLOTS, references: LANE_SLOTS + 1, has_room: None };
    const VACANT: Usage<'_> = Usage { slots: 100_000, references: 10, has_room: Some(&SET) };

    /// The first lane is the full one.
    fn verdict(lanes: &[Usage<'_>]) -> Verdict {
        let own = Usage { slots: 1, references: 1, has_room: None };
        let mut census = Census::begin(lanes[0], own);
        lanes.iter().for_each(|lane| census.add(*lane));
        census.verdict()
    }

    #[test]
    fn a_thread_moves_to_the_vacant_lane_with_the_most_idle_slots() {
        let smaller = Usage { slots: 1_000, ..VACANT };
        assert_eq!(verdict(&[FULL, smaller, VACANT, smaller]), Verdict::MoveTo(2));
    }

    #[test]
    fn no_thread_moves_without_a_shrink_or_to_a_busy_or_small_lane() {
        assert_eq!(verdict(&[FULL, Usage { has_room: Some(&UNSET), ..VACANT }]), Verdict::Overflow);
        assert_eq!(verdict(&[FULL, Usage { references: 200, ..VACANT }]), Verdict::Overflow);
        assert_eq!(verdict(&[FULL, Usage { slots: LANE_SLOTS, ..VACANT }]), Verdict::Grow);
    }
}
