//! The clock of a tokio runtime, which tests can pause.

use ::tokio::runtime::Handle;
use ::tokio::time::Instant;

use super::{Clock, TickRate};

/// The clock of a tokio runtime, in ticks of 1 µs. All threads see that runtime's time.
///
/// It has no constructor, because expiry and renewal must also run on tokio's timers.
/// [`Leases::on_tokio`](crate::Leases::on_tokio) and [`Builder::build_on_tokio`](crate::table::Builder::build_on_tokio)
/// set up both.
#[derive(Clone, Debug)]
#[cfg_attr(docsrs, doc(cfg(feature = "tokio")))]
pub struct TokioClock {
    runtime: Handle,
    origin: Instant,
}

impl TokioClock {
    /// Returns the clock of the current runtime. Panics if there is none.
    pub(crate) fn current() -> Self {
        Self { runtime: Handle::current(), origin: Instant::now() }
    }

    /// Returns whether the clock stands still while the system's moves. tokio has no query for that.
    pub(crate) fn is_paused(&self) -> bool {
        let _entered = self.runtime.enter();
        let (before, system) = (Instant::now(), std::time::Instant::now());
        while system.elapsed().is_zero() {}
        Instant::now() == before
    }
}

impl Clock for TokioClock {
    fn __leasehold_is_simulated(&self) -> bool {
        true
    }

    fn now(&self) -> u64 {
        let now = match Handle::try_current() {
            Ok(current) if current.id() == self.runtime.id() => Instant::now(),
            // The thread is exiting, and tokio would panic.
            Err(error) if error.is_thread_local_destroyed() => std::time::Instant::now().into(),
            // Outside the runtime, `Instant::now` does not see that the clock is paused.
            _ => {
                let _entered = self.runtime.enter();
                Instant::now()
            }
        };
        now.saturating_duration_since(self.origin).as_micros() as u64
    }

    fn rate(&self) -> TickRate {
        TickRate::from_nanos(1_000).expect("1 µs is a valid tick")
    }
}
