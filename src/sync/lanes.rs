//! Which of several copies of a structure a thread writes, so that running threads write different cache lines.
//!
//! A thread starts in the *lane* that its [number](thread_number) selects. A pool may have many more threads than there
//! are lanes, but few of them run at a time. So a thread that collides with another one [moves](Lanes::leave) to a
//! random other lane, and stays there until its next collision. Any thread may use any lane: the choice affects only speed.
#![cfg_attr(
    not(all(feature = "leases", feature = "sessions")),
    allow(dead_code, reason = "`Leases` and `Sessions` use the rest")
)]

use core::cell::Cell;

#[cfg(feature = "_test_hooks")]
use crate::sync::std_once::OnceLock;
use crate::sync::{locals, thread_number};

/// The number of lanes of holders and outboxes.
pub(crate) const LANES: usize =
    if cfg!(any(leasehold_loom, leasehold_shuttle, miri)) { 2 } else { 32 };

/// Once set, a holder splits into lanes when its roster grows. For `benches/sharing`, whose threads never collide.
#[cfg(feature = "_test_hooks")]
pub static EAGER_LANES: OnceLock<()> = OnceLock::new();

/// The kinds of structure that have lanes. A thread has one choice per kind, for all instances of that kind.
#[derive(Clone, Copy)]
pub(crate) enum Lanes {
    Holders,
    RosterCaches,
    Outboxes,
    SessionCells,
    /// The last one: `KINDS` counts up to it.
    ReadLeases,
}

const KINDS: usize = Lanes::ReadLeases as usize + 1;

locals! {
    /// Out of range until the thread first needs a lane. It has no destructor, so a thread that is ending can use it.
    static CHOSEN: [Cell<usize>; KINDS] = [const { Cell::new(usize::MAX) }; KINDS];
    /// The state of the thread's random numbers.
    static RANDOM: Cell<u64> = Cell::new(0);
}

impl Lanes {
    /// Returns the calling thread's lane, which is below `count`.
    #[inline]
    pub(crate) fn current(self, count: usize) -> usize {
        let lane = CHOSEN.with(|chosen| chosen[self as usize].get());
        if lane < count { lane } else { self.choose_first(count) % count }
    }

    #[cold]
    fn choose_first(self, count: usize) -> usize {
        self.choose(thread_number::get_or_assign() % count)
    }

    /// Moves the calling thread to another of `count` lanes, after a collision in its current one.
    #[cold]
    pub(crate) fn leave(self, count: usize) {
        if count > 1 {
            let distance = 1 + random() % (count - 1);
            self.choose((self.current(count) + distance) % count);
        }
    }

    fn choose(self, lane: usize) -> usize {
        CHOSEN.with(|chosen| chosen[self as usize].set(lane));
        lane
    }
}

/// Returns a pseudo-random number. Each thread has its own sequence, so two that leave a lane together soon part.
fn random() -> usize {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let increment = (thread_number::get_or_assign() as u64) << 1 | 1;
    let next = RANDOM.with(|state| {
        state.set(state.get().wrapping_add(increment).wrapping_mul(MULTIPLIER));
        state.get()
    });
    // The high bits of a linear congruential generator are the most random.
    (next >> 32) as usize
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_thread_that_leaves_its_lane_reaches_all_others() {
        for count in [2, 12, LANES] {
            let mut visited = HashSet::new();
            for _ in 0..100 * count {
                let before = Lanes::Holders.current(count);
                assert_eq!(Lanes::Holders.current(count), before);
                Lanes::Holders.leave(count);
                assert_ne!(Lanes::Holders.current(count), before);
                visited.insert(before);
            }
            assert_eq!(visited, HashSet::from_iter(0..count));
        }
    }

    #[test]
    fn a_move_concerns_only_its_own_kind() {
        let before = Lanes::Outboxes.current(LANES);
        Lanes::Holders.leave(LANES);
        assert_eq!(Lanes::Outboxes.current(LANES), before);
    }
}
