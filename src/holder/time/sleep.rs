//! A future that waits for a time of the table's clock, as `tokio::time::Sleep` does for tokio's.

use core::future::Future;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use crate::holder::backend::AnyTable;
use crate::sync::std_arc::Arc;
use crate::waiting::timers::Timer;

/// A future that is ready at a tick of the table's clock. The table's sweeper wakes its task.
pub(crate) struct Sleep<K> {
    table: Arc<dyn AnyTable<K>>,
    tick: u64,
    timer: Option<Timer>,
}

impl<K> Sleep<K> {
    /// Waits until some time has passed.
    pub(in crate::holder) fn new(table: Arc<dyn AnyTable<K>>, time: Duration) -> Self {
        let ticks = table.base().rate().ticks_floor(time).saturating_add(1);
        let tick = table.base().now().saturating_add(ticks);
        Self::until(table, tick)
    }

    /// Waits until a tick.
    pub(in crate::holder) fn until(table: Arc<dyn AnyTable<K>>, tick: u64) -> Self {
        Self { table, tick, timer: None }
    }

    /// Sets the waker that the table's sweeper wakes at that time, or at once if the time has come already. This is for
    /// callers that do not await the future.
    pub(crate) fn set_waker(&mut self, waker: &Waker) {
        self.clear();
        if !self.table.base().is_swept() {
            // Nothing else may have started the thread yet. If the system refuses it, the next request for a lease says
            // so.
            let _ = self.table.clone().start_sweeper();
        }
        self.timer = Some(self.table.base().wake_at(self.tick, waker.clone()));
    }

    /// Cancels the timer, if there is one.
    fn clear(&mut self) {
        if let Some(timer) = self.timer.take() {
            self.table.base().forget(timer);
        }
    }
}

impl<K> Future for Sleep<K> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        this.clear();
        if this.table.base().now() >= this.tick {
            return Poll::Ready(());
        }
        this.set_waker(cx.waker());
        Poll::Pending
    }
}

impl<K> Drop for Sleep<K> {
    fn drop(&mut self) {
        self.clear();
    }
}
