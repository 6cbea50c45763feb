//! A future that waits for a time of a [`Timebase`], as `tokio::time::Sleep` does for tokio's.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;

use super::base::Timebase;
use super::timer::Timer;
use crate::sync::std_arc::Arc;

/// A future that is ready at a tick of a clock. The sweeper wakes its task.
pub(crate) struct Sleep {
    time: Arc<dyn Timebase>,
    tick: u64,
    timer: Timer,
}

impl Sleep {
    /// Waits until some time has passed.
    pub(crate) fn new(time: Arc<dyn Timebase>, after: Duration) -> Self {
        let tick = time.now().saturating_add(time.rate().ticks_floor(after)).saturating_add(1);
        Self::until(time, tick)
    }

    pub(crate) fn until(time: Arc<dyn Timebase>, tick: u64) -> Self {
        Self { time, tick, timer: Timer::default() }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        this.timer.clear();
        if this.time.now() < this.tick {
            this.timer.set(&this.time, this.tick, || cx.waker().clone());
        }
        // Again, as another thread may have advanced a manual clock and swept just before the timer was set.
        if this.time.now() < this.tick && this.timer.is_set() {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }
}
