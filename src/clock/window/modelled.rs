//! A window on a simulated machine, for the loom models.

use core::cell::Cell;

use super::{Sources, TickRate, Window};

const SHIFT: u32 = 10;

/// Both clocks in milliseconds. Loom does not see them, so reading one orders nothing.
struct Machine {
    counter: Cell<u64>,
    os: Cell<u64>,
}

impl Sources for Machine {
    fn count(&self) -> u64 {
        self.counter.get() << SHIFT
    }

    fn os_tick(&self) -> u64 {
        self.os.get()
    }
}

/// A window on a simulated machine, with ticks of 1 ms.
#[allow(missing_debug_implementations, reason = "only for models")]
pub struct WindowModel(Window, Machine);

impl WindowModel {
    /// Opens the window while the counter is at this tick.
    #[allow(clippy::missing_panics_doc, reason = "the rate is a valid constant")]
    pub fn new(tick: u64) -> Self {
        let machine = Machine { counter: Cell::new(tick), os: Cell::new(0) };
        let rate = TickRate::from_nanos(1_000_000).expect("1 ms is a valid tick");
        Self(Window::open(SHIFT, rate, &machine), machine)
    }

    /// Reads the clock as `QuantaClock` does.
    pub fn now(&self) -> u64 {
        self.0.try_read(|| self.1.count()).unwrap_or_else(|| self.0.read(&self.1))
    }

    /// Lets time pass on both clocks.
    pub fn advance(&self, ticks: u64) {
        self.1.counter.set(self.1.counter.get() + ticks);
        self.1.os.set(self.1.os.get() + ticks);
    }

    /// Moves only the counter.
    pub fn step(&self, ticks: i64) {
        self.1.counter.set(self.1.counter.get().wrapping_add_signed(ticks));
    }

    /// Returns whether the clock has changed to the OS clock.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }
}
