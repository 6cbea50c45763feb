//! The timeout of a request that can be awaited in a task or waited for in a thread.

use core::num::NonZeroU64;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use std::time::Instant;

use super::base::Timebase;
use super::sleep::Sleep;
use crate::clock::TickRate;
use crate::sync::std_arc::Arc;
use crate::sync::time;

/// A task measures the timeout by the clock of the leases, so it needs no runtime. A thread measures it by the system
/// clock, because that of the leases may stand still or jump.
#[derive(Default)]
pub(crate) struct Timeout {
    /// `None`: the request waits forever.
    pub(crate) limit: Option<Duration>,
    /// The tick at which the limit has passed, once a task has started to wait.
    tick: Option<NonZeroU64>,
    /// Boxed, because most requests never wait.
    sleep: Option<Box<Sleep>>,
}

impl Timeout {
    /// Returns whether the request must not wait at all.
    #[inline]
    pub(crate) fn is_zero(&self) -> bool {
        self.limit == Some(Duration::ZERO)
    }

    /// Returns whether a task has started to wait.
    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.tick.is_some()
    }

    /// Returns whether dropping the timeout has anything to do.
    #[inline]
    pub(crate) fn has_timer(&self) -> bool {
        self.sleep.is_some()
    }

    /// Returns the deadline for a thread that blocks now. [`poll`](Self::poll) stays pending from here on.
    pub(crate) fn take_deadline(&mut self) -> Option<Instant> {
        self.limit.take().and_then(|limit| time::now().checked_add(limit))
    }

    /// Starts the timeout of a task unless it runs, and returns its tick. The caller has the task woken then.
    #[inline]
    pub(crate) fn start(&mut self, rate: TickRate, now: impl FnOnce() -> u64) -> Option<u64> {
        let limit = self.limit?;
        let tick = || NonZeroU64::MIN.saturating_add(now().saturating_add(rate.ticks_floor(limit)));
        Some(self.tick.get_or_insert_with(tick).get())
    }

    /// Returns `Ready` once the limit has passed since the start, which is the first call at the latest.
    #[inline]
    pub(crate) fn poll(&mut self, time: &Arc<dyn Timebase>, cx: &mut Context<'_>) -> Poll<()> {
        match self.limit {
            None => Poll::Pending,
            Some(Duration::ZERO) => Poll::Ready(()),
            Some(_) => self.poll_timer(time, cx),
        }
    }

    fn poll_timer(&mut self, time: &Arc<dyn Timebase>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(tick) = self.start(time.rate(), || time.now()) else { return Poll::Pending };
        Pin::new(self.sleep.get_or_insert_with(|| Box::new(Sleep::until(time.clone(), tick))))
            .poll(cx)
    }
}
