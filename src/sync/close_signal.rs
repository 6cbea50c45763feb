//! Tells the patterns that are built on a table when it is closed.

use crate::sync::std_arc::Weak;
use crate::sync::{Mutex, panics};

/// Has waits of its own, which must end when no lease can be granted any more.
pub(crate) trait CloseListener: Send + Sync {
    /// Is called once, with no lock held.
    fn on_close(&self);
}

/// A weak reference keeps the whole allocation of its target. So a large listener owns an `Arc` of a weak reference to
/// itself, and registers that. Only this small allocation then outlives it.
impl<L: CloseListener> CloseListener for Weak<L> {
    fn on_close(&self) {
        if let Some(listener) = self.upgrade() {
            listener.on_close();
        }
    }
}

/// The listeners, or `None` once the signal was raised.
pub(crate) struct CloseSignal(Mutex<Option<Vec<Weak<dyn CloseListener>>>>);

impl CloseSignal {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Some(Vec::new())))
    }

    /// Adds a listener, or calls it now if the signal was raised.
    #[cfg(any(feature = "jobs", feature = "patterns", feature = "pool"))]
    pub(crate) fn listen(&self, listener: Weak<dyn CloseListener>) {
        let mut guard = self.0.lock();
        let Some(listeners) = &mut *guard else {
            drop(guard);
            return notify(&listener);
        };
        if listeners.len() == listeners.capacity() {
            listeners.retain(|listener| listener.strong_count() > 0);
            // At least as many additions come before the next scan.
            listeners.reserve(listeners.len());
        }
        listeners.push(listener);
    }

    /// Frees what is left of the listeners that were dropped.
    #[cfg(feature = "leases")]
    #[inline]
    pub(crate) fn shrink_to_fit(&self) {
        if let Some(listeners) = &mut *self.0.lock() {
            listeners.retain(|listener| listener.strong_count() > 0);
            listeners.shrink_to_fit();
        }
    }

    pub(crate) fn raise(&self) {
        let listeners = self.0.lock().take();
        for listener in &listeners.unwrap_or_default() {
            notify(listener);
        }
    }
}

fn notify(listener: &Weak<dyn CloseListener>) {
    // This may drop the listener, and with it keys and values.
    panics::catch(|| listener.upgrade().map(|listener| listener.on_close()));
}
