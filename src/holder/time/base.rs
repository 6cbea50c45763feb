//! The clock, the timers and the limits on terms. They are a table's, and depend on neither its keys nor the backend.

use core::hash::BuildHasher;
use core::task::Waker;
use core::time::Duration;
use std::io;

use crate::clock::{Clock, TickRate};
use crate::engine::state::Engine;
use crate::error::TryAcquireError;
use crate::holder::error::AcquireError;
use crate::store::key::Key;
use crate::sync::close_signal::CloseSignal;
use crate::sync::std_arc::Arc;
use crate::waiting::timers::TimerId;

/// The time by which leases expire. The trait only hides the type parameters of the table.
pub(crate) trait Timebase: Send + Sync {
    /// Returns the current tick.
    fn now(&self) -> u64;

    /// Returns the current tick if the table is open and swept, and certainly accepts a term of so many ticks.
    fn now_if_granting(&self, term: u64) -> Option<u64>;

    fn rate(&self) -> TickRate;

    /// Returns whether the clock is tokio's and is paused, so that it jumps whenever the runtime is idle.
    fn is_paused(&self) -> bool;

    /// Converts the term of a request to ticks. Fails if it is out of range, or the table is closed.
    fn term_ticks(&self, term: Duration) -> Result<u64, AcquireError>;

    /// Converts a time to ticks, up to the table's longest term.
    fn ticks_at_most(&self, time: Duration) -> u64;

    /// Returns whether the sweeper runs, or the table is swept by hand.
    fn is_swept(&self) -> bool;

    fn is_swept_by_hand(&self) -> bool;

    /// Starts the thread that fires timers and hands expired leases over.
    fn start_sweeper(self: Arc<Self>) -> io::Result<()>;

    /// Does the work of that thread, and returns the time until more is due.
    fn sweep_due(&self) -> Option<Duration>;

    /// Fails if the calling thread must not queue.
    fn may_wait(&self) -> Result<(), AcquireError>;

    /// Closes the table, so that it grants no more leases.
    fn close(&self);

    fn is_closed(&self) -> bool;

    /// Returns the signal that is raised when the table is closed.
    fn close_signal(&self) -> &CloseSignal;

    /// Wakes a task when the clock has reached a tick. [`Timer`](super::timer::Timer) wraps this.
    fn wake_at(&self, tick: u64, waker: Waker) -> TimerId;

    /// Cancels a timer of [`wake_at`](Self::wake_at).
    fn forget(&self, timer: TimerId);
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> Timebase for Engine<K, S, C> {
    fn now(&self) -> u64 {
        self.clock.now()
    }

    fn now_if_granting(&self, term: u64) -> Option<u64> {
        (self.passes_gate(term) && self.is_swept()).then(|| self.clock.now())
    }

    fn rate(&self) -> TickRate {
        self.rate
    }

    fn is_paused(&self) -> bool {
        #[cfg(feature = "tokio")]
        if let Some(clock) = (&self.clock as &dyn core::any::Any).downcast_ref() {
            return crate::clock::TokioClock::is_paused(clock);
        }
        false
    }

    fn term_ticks(&self, term: Duration) -> Result<u64, AcquireError> {
        Engine::term_ticks(self, term).map_err(acquire_error)
    }

    fn ticks_at_most(&self, time: Duration) -> u64 {
        self.rate.ticks_floor(time).min(self.limits.max_term)
    }

    fn is_swept(&self) -> bool {
        self.sweeper_thread.is_started()
    }

    fn is_swept_by_hand(&self) -> bool {
        self.sweeper_thread.is_by_hand()
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.ensure_sweeper()
    }

    fn sweep_due(&self) -> Option<Duration> {
        loop {
            match self.sweep(usize::MAX) {
                Ok(swept) if swept.more => {}
                Ok(swept) => return swept.next_in,
                Err(_) => return Some(Duration::ZERO),
            }
        }
    }

    #[inline]
    fn may_wait(&self) -> Result<(), AcquireError> {
        // The thread that calls the listener is the one that hands expired leases over.
        if self.events.is_calling() {
            return Err(AcquireError::Failed(
                "a listener cannot wait for a lease of its own table: use `if_free`, or wait in another thread".into(),
            ));
        }
        Ok(())
    }

    fn close(&self) {
        Engine::close(self);
    }

    fn is_closed(&self) -> bool {
        Engine::is_closed(self)
    }

    fn close_signal(&self) -> &CloseSignal {
        &self.close_signal
    }

    fn wake_at(&self, tick: u64, waker: Waker) -> TimerId {
        self.timers.set(tick, waker)
    }

    fn forget(&self, timer: TimerId) {
        self.timers.clear(timer);
    }
}

/// Converts a rejection that waiting would not overcome.
pub(crate) fn acquire_error(refusal: TryAcquireError) -> AcquireError {
    match refusal {
        TryAcquireError::Closed => AcquireError::Closed,
        TryAcquireError::TermTooLong { max, requested } => {
            // The table's term includes the margins, a quarter.
            let mut reason = format!("the holder's term is longer than {:?}", max - max / 5);
            // No table grants so much, so it probably stands for "forever".
            if requested > Duration::from_secs(13 * 24 * 3600) {
                reason += ": use a `KeyedLock`, or an ordinary term and `renew_for(Duration::MAX)` for a lease that must not expire";
            }
            AcquireError::Failed(reason.into())
        }
        TryAcquireError::TermZero => AcquireError::Failed(
            "the holder's term is zero or shorter than one clock tick: create the holder with a longer term".into(),
        ),
        other => AcquireError::Failed(other.to_string().into()),
    }
}
