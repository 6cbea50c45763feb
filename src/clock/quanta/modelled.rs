//! A stand-in for the clock's window in models, whose atomics cannot be in a static. It accepts every count.

use crate::clock::TickRate;

pub(super) trait Sources {
    fn count(&self) -> u64;
    #[allow(dead_code, reason = "this window never changes to the OS clock")]
    fn os_tick(&self) -> u64;
}

pub(super) struct Window {
    shift: u32,
}

impl Window {
    pub(super) const fn closed() -> Self {
        Self { shift: 0 }
    }

    pub(super) fn open(shift: u32, _: TickRate, _: &impl Sources) -> Self {
        Self { shift }
    }

    pub(super) fn try_read(&self, _: impl FnOnce() -> u64) -> Option<u64> {
        None
    }

    pub(super) fn read(&self, sources: &impl Sources) -> u64 {
        sources.count() >> self.shift
    }

    pub(super) fn is_closed(&self) -> bool {
        false
    }
}
