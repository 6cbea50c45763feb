//! Keeps a pattern's view of other processes fresh, by listing their leases.
//!
//! A listing is requested after a third of its predecessor's validity, after a notice from the grantor, and on
//! `refresh`. One request is in flight at a time, so each listing is at least as recent as the one before.
//!
//! The poller has no thread. Whoever wakes it runs it, usually the sweeper; if it is already running, that thread makes
//! one more pass. So listings are applied one at a time, without a lock around the user's code.

use core::future::Future;
use core::mem;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;

use crate::grantor::Listed;
use crate::leases::{Connection, Grants, Query, Reply, Unreachable};
use crate::sync::Lock;
use crate::sync::panics::catch;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::wake::{wake_all, weak_waker};
use crate::sync::waker_set::Wakers;
use crate::timers::Timer;

/// Notices are coalesced for this long after a listing, plus [`PAUSE_PER_GRANT`] for each of its rows.
const PAUSE: Duration = Duration::from_millis(10);
/// Limits a poller to 10,000 rows a second, however often they change.
const PAUSE_PER_GRANT: Duration = Duration::from_micros(100);

/// A snapshot of the grantor's leases. Times are ticks of the leases' clock.
pub(crate) struct Listing {
    pub(crate) grants: Arc<[Listed]>,
    /// The snapshot was taken after this time.
    pub(crate) sent: u64,
    /// From this time on, the snapshot is too old to show.
    pub(crate) valid_until: u64,
}

/// A pattern that receives listings.
pub(crate) trait Sink: Send + Sync {
    /// Applies a listing. Calls never overlap.
    fn apply(self: Arc<Self>, listing: &Listing);
}

/// Lists until it is dropped.
pub(crate) struct Poller {
    connection: Connection,
    query: Query,
    sink: Weak<dyn Sink>,
    state: Lock<State>,
}

#[derive(Default)]
struct State {
    is_running: bool,
    /// The running thread must make another pass.
    is_woken: bool,
    /// The request in flight, and the tick at which it was sent.
    pending: Option<(Reply<Grants>, u64)>,
    /// When the next request is sent.
    due: u64,
    /// The grantor has sent a notice since the last request.
    is_notified: bool,
    /// When a notice may next cause a request.
    paused_until: u64,
    timer: Timer,
    /// Requests are numbered from 1. These are the last one that was sent, that has finished, and that was applied.
    sent: u64,
    finished: u64,
    applied: u64,
    /// The futures of `refresh`.
    waiters: Wakers,
}

impl State {
    fn next_request(&self) -> u64 {
        if self.is_notified { self.due.min(self.paused_until) } else { self.due }
    }
}

impl Poller {
    /// Creates a poller, which starts with its first [`refresh`](Self::refresh).
    pub(crate) fn new(connection: Connection, query: Query, sink: Weak<dyn Sink>) -> Arc<Self> {
        Arc::new(Self { connection, query, sink, state: Lock::new(State::default()) })
    }

    /// Requests a listing. The reply is ready when one that was taken after this call has been applied.
    pub(crate) fn refresh(self: &Arc<Self>) -> Reply<Result<(), Unreachable>> {
        let mut state = self.state.lock();
        // A request that is already in flight may have missed what the caller wants to see.
        let number = state.sent + 1;
        state.due = 0;
        drop(state);
        self.run();
        Reply::new(Refreshed { poller: self.clone(), number, waker_index: None })
    }

    /// Requests a listing soon. Runs no user code, so the grantor's threads can call it.
    pub(crate) fn notify(self: &Arc<Self>) {
        self.state.lock().is_notified = true;
        self.schedule();
    }

    fn run(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_woken = true;
        if mem::replace(&mut state.is_running, true) {
            return;
        }
        while mem::take(&mut state.is_woken) {
            drop(state);
            self.step();
            state = self.state.lock();
        }
        state.is_running = false;
    }

    /// Sends a request if one is due, and applies its response if that has arrived.
    fn step(self: &Arc<Self>) {
        let pending = self.state.lock().pending.take();
        let Some((mut reply, sent)) = pending.or_else(|| self.send_if_due()) else {
            return self.schedule();
        };
        match Pin::new(&mut reply).poll(&mut Context::from_waker(&self.waker(Self::run))) {
            Poll::Pending => self.state.lock().pending = Some((reply, sent)),
            Poll::Ready(grants) => self.finish(grants, sent),
        }
    }

    fn send_if_due(self: &Arc<Self>) -> Option<(Reply<Grants>, u64)> {
        let now = self.connection.leases().now();
        let mut state = self.state.lock();
        if now < state.next_request() {
            return None;
        }
        // Reset before sending, so that a notice or a refresh from now on causes another request.
        state.is_notified = false;
        state.due = self.after(now, self.connection.timing().keeps() / 3);
        state.sent += 1;
        drop(state);
        Some((self.connection.query(self.query.clone(), Some(self.waker(Self::notify))), now))
    }

    fn finish(self: &Arc<Self>, grants: Grants, sent: u64) {
        let now = self.connection.leases().now();
        let valid_until = self.after(sent, self.connection.timing().keeps());
        // If the process was paused, the response may be too old already.
        let grants = grants.ok().filter(|_| now < valid_until);
        let listing = grants.map(|grants| Listing { grants, sent, valid_until });
        if let (Some(listing), Some(sink)) = (&listing, self.sink.upgrade()) {
            // A panic in the user's code must not stop later listings.
            catch(|| sink.apply(listing));
        }
        let mut state = self.state.lock();
        state.finished = state.sent;
        let mut pause = self.connection.timing().attempt() / 8;
        if let Some(listing) = listing {
            state.applied = state.sent;
            pause = PAUSE + PAUSE_PER_GRANT * listing.grants.len().try_into().unwrap_or(u32::MAX);
        } else {
            // Retry soon, and before the last listing is too old.
            state.is_notified = true;
        }
        state.paused_until = self.after(now, pause);
        // A refresh is served by the next pass. Everything else goes through the timer, so that this thread returns.
        state.is_woken |= state.due == 0;
        let waiters = state.waiters.take();
        drop(state);
        self.schedule();
        wake_all(waiters);
    }

    /// Sets the timer for the next request.
    fn schedule(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let at = state.next_request();
        state.timer.set(self.connection.leases().timebase(), at, || {
            self.waker(|poller| {
                poller.state.lock().timer.clear();
                poller.run();
            })
        });
    }

    fn after(&self, tick: u64, time: Duration) -> u64 {
        tick.saturating_add(self.connection.leases().rate().ticks_floor(time).max(1))
    }

    fn waker(self: &Arc<Self>, act: fn(&Arc<Self>)) -> Waker {
        weak_waker(Arc::downgrade(self), act)
    }
}

/// Waits until the request with a given number has finished.
struct Refreshed {
    poller: Arc<Poller>,
    number: u64,
    waker_index: Option<usize>,
}

impl Future for Refreshed {
    type Output = Result<(), Unreachable>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let (this, waker) = (self.get_mut(), cx.waker().clone());
        let mut state = this.poller.state.lock();
        if state.finished >= this.number {
            return Poll::Ready(if state.applied >= this.number {
                Ok(())
            } else {
                Err(Unreachable)
            });
        }
        let replaced = state.waiters.keep(&mut this.waker_index, waker);
        drop(state);
        drop(replaced);
        Poll::Pending
    }
}

impl Drop for Refreshed {
    fn drop(&mut self) {
        let waker = self.poller.state.lock().waiters.leave(&mut self.waker_index);
        drop(waker);
    }
}
