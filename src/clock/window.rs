//! Keeps a cycle counter from stepping back, by changing to the OS clock when it does.
//!
//! Some machines restart the counter when they resume from a suspend, and the counter of one core can lag behind the
//! others. Remembering the latest reading would catch both, but every reading would then write to a shared cache line.
//! So the process shares a *window* of 125 ms around its recent readings, and returns only counts that are inside it.
//!
//! | The count is | The reader |
//! |---|---|
//! | inside the window | returns it |
//! | after the window | moves the window forward, and records the counter's offset from the OS clock |
//! | before the window | closes the window for good, and continues on the OS clock |
//!
//! The OS clock continues at the recorded offset, so the time since the last reading is not lost. It continues no
//! earlier than at the end of the window, so the change itself is never a step back.
//!
//! A counter that only falls behind the OS clock stays in use. It may have stopped during a suspend, and catching up would
//! end the leases that were granted since.
//!
//! Adding the step to all later counts would keep the fast clock. But with a lagging core, every change of cores would
//! then push time forward.
//!
//! One CAS closes the window and publishes the final offset. So no thread waits for another, and a fork at any point
//! leaves the child a valid state.

use core::time::Duration;

use super::TickRate;
use crate::sync::atomic::{AtomicU64, Ordering};

/// The width of the window, and so the largest step back that a caller can see.
const WIDTH: Duration = Duration::from_millis(125);

/// A window starts 1/`SLACK` of its width before the count that moved it, which tolerates cores that lag by 25 ms. The
/// other 100 ms pass before the next move.
const SLACK: u64 = 5;

/// The two clocks. Tests simulate them.
pub(super) trait Sources {
    /// Reads the counter.
    fn count(&self) -> u64;
    /// Reads the monotonic OS clock, in ticks of the same length as the counter's.
    fn os_tick(&self) -> u64;
}

/// The start of an open window, or the final offset of a closed one.
///
/// | | bits 7 to 63 | bit 6 | bits 0 to 5 |
/// |---|---|---|---|
/// | open | the start, negated | 0 | the number of the counter's low bits that are below a tick |
/// | closed | what to add to the OS clock's tick, signed | 1 | 0 |
///
/// The layout serves the inlined reading. It adds the whole word to a count, and shifts the count by the whole word, as
/// the processor ignores the upper bits of a shift. That saves a copy and a load.
#[derive(Clone, Copy)]
struct State(u64);

impl State {
    const CLOSED: u64 = 1 << 6;
    const LOW_BITS: u32 = 7;

    /// Returns a window that starts within 128 counts of `start`.
    fn open(start: u64, shift: u32) -> Self {
        Self((start.wrapping_neg() >> Self::LOW_BITS << Self::LOW_BITS) | u64::from(shift))
    }

    /// Returns a closed window. The offset has room for more than a thousand years.
    const fn closed(offset: i64) -> Self {
        Self((offset << Self::LOW_BITS) as u64 | Self::CLOSED)
    }

    fn final_offset(self) -> Option<i64> {
        (self.0 & Self::CLOSED != 0).then_some(self.0 as i64 >> Self::LOW_BITS)
    }

    fn start(self) -> u64 {
        self.0.wrapping_neg()
    }

    fn shift(self) -> u32 {
        (self.0 % Self::CLOSED) as u32
    }
}

/// The range of counts that a process currently accepts.
pub(super) struct Window {
    /// A [`State`]. Its start only moves forward, and a closed window stays closed.
    state: AtomicU64,
    /// [`WIDTH`] in counts.
    width: u64,
    /// A lower bound on the counter's tick minus the OS clock's, signed. It is at least as recent as the window.
    offset: AtomicU64,
}

impl Window {
    /// Returns a window in which [`try_read`](Self::try_read) always fails, for a clock that has no counter.
    #[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
    pub(super) const fn closed() -> Self {
        Self { state: AtomicU64::new(State::closed(0).0), width: 0, offset: AtomicU64::new(0) }
    }

    /// Opens a window around the current count. A tick has 2^`shift` counts, and lasts as long as `rate` says.
    pub(super) fn open(shift: u32, rate: TickRate, sources: &impl Sources) -> Self {
        let width = rate.ticks_floor(WIDTH) << shift;
        let count = sources.count();
        let offset = difference(count >> shift, sources.os_tick());
        let state = State::open(count.wrapping_sub(width / SLACK), shift);
        Self { state: AtomicU64::new(state.0), width, offset: AtomicU64::new(offset as u64) }
    }

    /// Returns the tick if the count is inside the window. Otherwise the caller goes on to [`read`](Self::read).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn try_read(&self, read_counter: impl FnOnce() -> u64) -> Option<u64> {
        // Relaxed: the word is all that this needs. A thread that has learned of a reading by any means loads the
        // window of that reading, or a later one.
        let state = self.state.load(Ordering::Relaxed);
        if state & State::CLOSED != 0 {
            return None;
        }
        let count = read_counter();
        if count.wrapping_add(state) < self.width { Some(count >> (state % 64)) } else { None }
    }

    /// Returns the tick, after moving or closing the window if necessary.
    ///
    /// It reads the counter again, as the caller's count may be outside only because the caller was preempted. It
    /// retries only if another thread has made progress.
    pub(super) fn read(&self, sources: &impl Sources) -> u64 {
        loop {
            // Acquire: pairs with the Release in `replace`, so that the offset below is as recent as this window.
            let state = State(self.state.load(Ordering::Acquire));
            if let Some(offset) = state.final_offset() {
                return sources.os_tick().wrapping_add_signed(offset);
            }
            // Relaxed: the load of the state orders it.
            let recorded = self.offset.load(Ordering::Relaxed);

            // The counter is read after the window, so a sound one is not before it, however long this thread stalls.
            // The processor may read it early, but only by the few hundred instructions that it has in flight, and an
            // interrupt discards those. The slack is thousands of times longer, so no fence is needed.
            let count = sources.count();
            let (shift, past_start) = (state.shift(), count.wrapping_sub(state.start()));
            let tick = count >> shift;
            if past_start < self.width {
                return tick;
            }

            let is_before_window = (past_start as i64) < 0;
            if is_before_window {
                let end = state.start().wrapping_add(self.width) >> shift;
                let least = difference(end, sources.os_tick());
                let offset = if least > recorded as i64 { least } else { recorded as i64 };
                // Whether or not this thread wins, the next round finds the outcome.
                self.replace(state, State::closed(offset));
                continue;
            }

            // Record the offset before moving the window. If an old offset closed a new window, the clock would jump by
            // the drift of a long idle period. For the same reason, a stalled thread must not overwrite it. The OS clock
            // is read after the counter, so preemption only lowers the offset.
            let offset = difference(tick, sources.os_tick()) as u64;
            // Relaxed, both: `replace` publishes it.
            let record = self.offset.compare_exchange(
                recorded,
                offset,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            let moved = State::open(count.wrapping_sub(self.width / SLACK), shift);
            if record.is_ok() && self.replace(state, moved) {
                return tick;
            }
        }
    }

    /// Returns whether readings come from the OS clock.
    pub(super) fn is_closed(&self) -> bool {
        // Relaxed: it is only reported.
        State(self.state.load(Ordering::Relaxed)).final_offset().is_some()
    }

    /// Returns whether the state was still `old`.
    fn replace(&self, old: State, new: State) -> bool {
        // Release: pairs with the Acquire in `read`. Relaxed on failure: the caller loads the state again.
        self.state.compare_exchange(old.0, new.0, Ordering::Release, Ordering::Relaxed).is_ok()
    }
}

/// Returns how far a tick of the counter is ahead of one of the OS clock.
fn difference(tick: u64, os_tick: u64) -> i64 {
    tick.wrapping_sub(os_tick) as i64
}

#[cfg(leasehold_loom)]
pub(crate) mod modelled;

#[cfg(all(test, not(leasehold_loom)))]
mod tests;
