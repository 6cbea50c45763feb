//! A clock that preempts a thread at a chosen reading.

use std::cell::{Cell, RefCell};

use leasehold::clock::{Clock, ManualClock, TickRate};

type Pause = (u32, Box<dyn FnOnce()>);

thread_local! {
    static READINGS: Cell<u32> = const { Cell::new(0) };
    /// What happens after this thread's reading with that number, before the reading is returned.
    static PAUSE: RefCell<Option<Pause>> = const { RefCell::new(None) };
}

pub struct Pausing(pub ManualClock);

impl Clock for Pausing {
    fn now(&self) -> u64 {
        let now = self.0.now();
        let number = READINGS.replace(READINGS.get() + 1);
        if let Some((_, pause)) = PAUSE.with_borrow_mut(|it| it.take_if(|it| it.0 == number)) {
            pause();
        }
        now
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

/// Cancels the pause, and returns whether it has happened.
pub fn has_paused() -> bool {
    PAUSE.take().is_none()
}

/// Runs `pause` in a later reading of this thread. The next one has the number 0.
pub fn pause_at(reading: u32, pause: impl FnOnce() + 'static) {
    PAUSE.set(Some((READINGS.get() + reading, Box::new(pause))));
}

/// Returns how often this thread has read the clock.
pub fn readings() -> u32 {
    READINGS.get()
}
