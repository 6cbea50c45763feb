//! How far a shutdown has come, for futures that have no request or valid lease through which they would notice it.
#![cfg_attr(not(feature = "values"), allow(dead_code, reason = "`Flights` use the rest"))]

use core::task::Waker;

use crate::sync::Mutex;
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;
use crate::sync::waker_set::Wakers;

#[derive(Clone, Copy, Default)]
pub(crate) enum Phase {
    #[default]
    Open,
    Closed,
    /// `revoke_all` was called after `close`, and its grace ends at this tick.
    Revoked {
        until: u64,
    },
}

#[derive(Default)]
pub(crate) struct Shutdown(Arc<Mutex<(Phase, Wakers)>>);

impl Shutdown {
    pub(in crate::leases) fn close(&self) {
        self.advance(|phase| if let Phase::Open = phase { Phase::Closed } else { phase });
    }

    pub(in crate::leases) fn revoke_all(&self, until: u64) {
        self.advance(|phase| match phase {
            Phase::Open => Phase::Open,
            Phase::Closed => Phase::Revoked { until },
            Phase::Revoked { until: earlier } => Phase::Revoked { until: until.min(earlier) },
        });
    }

    fn advance(&self, next: impl FnOnce(Phase) -> Phase) {
        let mut state = self.0.lock();
        state.0 = next(state.0);
        let wakers = state.1.take();
        drop(state);
        wake_all(wakers);
    }

    pub(in crate::leases) fn listen(&self) -> Listener {
        Listener { shutdown: Self(self.0.clone()), waker_index: None }
    }
}

pub(crate) struct Listener {
    shutdown: Shutdown,
    waker_index: Option<usize>,
}

impl Listener {
    /// Returns the current phase, and registers a waker for the next.
    pub(crate) fn poll(&mut self, waker: &Waker) -> Phase {
        let waker = waker.clone();
        let mut state = self.shutdown.0.lock();
        let (phase, _replaced) = (state.0, state.1.keep(&mut self.waker_index, waker));
        drop(state);
        phase
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let _waker = self.shutdown.0.lock().1.leave(&mut self.waker_index);
    }
}
