//! The waker of a waiter, and the [roll calls](super#stalled-waiters) that it answers. `granted` is the length of its lease.

use core::mem;
use core::task::Waker;

/// The `due` of a waiter that has no roll call to answer.
const NEVER: u64 = u64::MAX;

/// Returns an eighth of the term of a lease that is granted for so long.
fn margin(granted: u64) -> u64 {
    granted / 10
}

/// The waker of a waiter, or the roll call that it has yet to answer.
pub(crate) enum Signal {
    Parked(Waker),
    Woken { due: u64 },
}

impl Signal {
    /// The signal of a waiter that needs no wake-up, and has no roll call to answer.
    pub(crate) const NONE: Self = Self::Woken { due: NEVER };

    #[inline(always)]
    pub(crate) fn will_wake(&self, waker: &Waker) -> bool {
        matches!(self, Self::Parked(own) if own.will_wake(waker))
    }

    #[inline(always)]
    pub(crate) fn into_waker(self) -> Option<Waker> {
        if let Self::Parked(waker) = self { Some(waker) } else { None }
    }

    /// Takes the waker, unless the waiter was woken already.
    #[inline(always)]
    pub(crate) fn take(&mut self) -> Option<Waker> {
        let Self::Parked(_) = self else { return None };
        mem::replace(self, Self::NONE).into_waker()
    }

    /// Returns the tick from which the waiter is skipped, or `u64::MAX`.
    #[inline]
    pub(crate) fn due(&self) -> u64 {
        if let Self::Woken { due } = *self { due } else { NEVER }
    }

    /// Returns for how long the resource is offered to the waiter, or `None` if the queue skips it.
    #[inline(always)]
    pub(crate) fn offer(&self, now: u64, granted: u64) -> Option<u64> {
        match *self {
            Self::Woken { due } if due != NEVER => (now < due).then(|| granted.min(due - now)),
            _ => Some(granted),
        }
    }

    /// Includes the waiter in a roll call. Returns its waker to wake after the unlock, unless it was woken already.
    pub(crate) fn call(&mut self, now: u64, granted: u64) -> Option<Waker> {
        // One tick less than a term and a margin, so that collecting such an offer always renews it to a whole lease.
        let patience = granted.saturating_sub(margin(granted) + 1).max(1);
        // The first roll call that it has not answered counts.
        let due = if self.due() == NEVER { now.saturating_add(patience) } else { self.due() };
        mem::replace(self, Self::Woken { due }).into_waker()
    }
}

/// When a queue has last begun a roll call, had an answer, or got its first waiter.
#[derive(Clone, Copy, Default)]
pub(crate) struct RollCalls {
    active_at: u64,
}

impl RollCalls {
    /// Returns the state of a queue that is getting its first waiter. On a stopped clock, it never begins a roll call.
    #[inline(always)]
    pub(crate) const fn since(now: u64) -> Self {
        Self { active_at: now }
    }

    /// Begins a roll call, or returns `false` if it is too soon. `granted` is that of the missed offer.
    pub(crate) fn begin(&mut self, now: u64, granted: u64) -> bool {
        let is_time = now.saturating_sub(self.active_at) >= margin(granted);
        if is_time {
            self.active_at = now;
        }
        is_time
    }

    /// Stores the waker of a waiter that is being polled. Returns its former one, to drop after the unlock.
    pub(crate) fn answer(&mut self, signal: &mut Signal, waker: Waker, now: u64) -> Option<Waker> {
        if signal.due() != NEVER {
            self.active_at = self.active_at.max(now);
        }
        mem::replace(signal, Signal::Parked(waker)).into_waker()
    }
}
