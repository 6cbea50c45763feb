//! A future that waits for a time of the table's clock, as `tokio::time::Sleep` does for tokio's.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use super::base::Timebase;
use crate::sync::std_arc::Arc;
use crate::waiting::timers::Timer;

/// A future that is ready at a tick of the table's clock. The table's sweeper wakes its task.
pub(crate) struct Sleep {
    time: Arc<dyn Timebase>,
    tick: u64,
    timer: Option<Timer>,
}

impl Sleep {
    /// Waits until some time has passed.
    pub(in crate::holder) fn new(time: Arc<dyn Timebase>, after: Duration) -> Self {
        let ticks = time.rate().ticks_floor(after).saturating_add(1);
        let tick = time.now().saturating_add(ticks);
        Self::until(time, tick)
    }

    /// Waits until a tick.
    pub(in crate::holder) fn until(time: Arc<dyn Timebase>, tick: u64) -> Self {
        Self { time, tick, timer: None }
    }

    /// Sets the waker that the table's sweeper wakes at that time, or at once if the time has come already. This is for
    /// callers that do not await the future.
    pub(crate) fn set_waker(&mut self, waker: &Waker) {
        self.clear();
        if !self.time.is_swept() {
            // Nothing else may have started the thread yet. If the system refuses it, the next request for a lease says
            // so.
            let _ = self.time.clone().start_sweeper();
        }
        self.timer = Some(self.time.wake_at(self.tick, waker.clone()));
    }

    /// Cancels the timer, if there is one.
    fn clear(&mut self) {
        if let Some(timer) = self.timer.take() {
            self.time.forget(timer);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        this.clear();
        if this.time.now() >= this.tick {
            return Poll::Ready(());
        }
        this.set_waker(cx.waker());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.clear();
    }
}
