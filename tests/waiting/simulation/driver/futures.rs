//! A future that waits, with the wakers that the driver gave it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::task::Wake;

use leasehold::table::Queued;

use super::{AnyClock, AnyHash};

/// A waker that counts its calls.
#[derive(Default)]
pub(super) struct Count(AtomicU64);

impl Count {
    pub(super) fn get(&self) -> u64 {
        self.0.load(SeqCst)
    }
}

impl Wake for Count {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, SeqCst);
    }
}

/// A future that is not ready, and its wakers.
pub(super) struct Waiting<'t> {
    pub(super) number: usize,
    pub(super) key: usize,
    pub(super) future: Queued<'t, u64, AnyHash, AnyClock>,
    pub(super) current: Arc<Count>,
    /// The wakers that were replaced, with their counts at that time.
    pub(super) earlier: Vec<(Arc<Count>, u64)>,
    pub(super) counted: u64,
}

impl Waiting<'_> {
    pub(super) fn wakes(&self) -> u64 {
        self.counted + self.current.get()
    }
}
