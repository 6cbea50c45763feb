//! Waiting until a key has an owner.

use core::error::Error;
use core::fmt;
use core::future::Future;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};
use core::time::Duration;

use super::directory::RegistryDirectory;
use super::entry::Entry;
use crate::collections::key_index::EntryId;
use crate::key::Key;
use crate::sync::block_on::block_until;
use crate::sync::std_arc::Arc;
use crate::timers::{Timebase, Timeout};

/// A future that completes with a key's entry once it is registered. Await it in a task, or [wait](Self::wait) for it
/// in a thread. Created by [`Registry::find`](super::Registry::find).
///
/// # Cancel safety
///
/// This future is cancel safe.
///
/// # Example
///
/// ```
/// use leasehold::registry::{FindError, Registry};
/// use std::time::Duration;
///
/// let registry = Registry::<String, u16>::new();
/// let found = registry.find("mail").timeout(Duration::from_millis(5)).wait();
/// assert_eq!(found.unwrap_err(), FindError::TimedOut);
/// ```
#[must_use = "a future does nothing unless it is polled or waited for"]
pub struct Find<K: Key, V: Send + Sync + 'static> {
    directory: Arc<RegistryDirectory<K, V>>,
    key: K,
    /// The id under which it waits.
    id: Option<EntryId>,
    timeout: Timeout,
}

type Found<K, V> = Result<Entry<K, V>, FindError>;

impl<K: Key, V: Send + Sync + 'static> Find<K, V> {
    pub(super) fn new(directory: Arc<RegistryDirectory<K, V>>, key: K) -> Self {
        Self { directory, key, id: None, timeout: Timeout::default() }
    }

    /// Sets the timeout, counted from the first poll. Default: no limit. No runtime timer is needed.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.timeout.limit = Some(limit);
        self
    }

    /// Blocks the thread until the key has an owner.
    ///
    /// # Errors
    ///
    /// [`FindError`] if the timeout elapses, or the registry is closed and the key has no owner.
    pub fn wait(mut self) -> Found<K, V> {
        if let Some(entry) = self.valid_entry() {
            return Ok(entry);
        }
        let until = self.timeout.take_deadline();
        block_until(pin!(self), until).unwrap_or(Err(FindError::TimedOut))
    }

    pub(super) fn valid_entry(&self) -> Option<Entry<K, V>> {
        self.directory.get_valid(&self.key)
    }

    pub(super) fn timebase(&self) -> &Arc<dyn Timebase> {
        self.directory.leases.timebase()
    }

    /// Waits until the key has an owner, after a lookup has found none.
    pub(super) fn wait_for_owner(&mut self, cx: &mut Context<'_>) -> Poll<Found<K, V>> {
        let is_open = self.directory.wait_for(&self.key, &mut self.id, cx.waker());
        // It may have been registered in between.
        match self.valid_entry() {
            Some(entry) => Poll::Ready(Ok(entry)),
            None if is_open => Poll::Pending,
            None => Poll::Ready(Err(FindError::Closed)),
        }
    }
}

// Nothing in it is pinned.
impl<K: Key, V: Send + Sync + 'static> Unpin for Find<K, V> {}

impl<K: Key, V: Send + Sync + 'static> Future for Find<K, V> {
    type Output = Found<K, V>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Found<K, V>> {
        let this = self.get_mut();
        if let Some(entry) = this.valid_entry() {
            return Poll::Ready(Ok(entry));
        }
        if let Poll::Ready(found) = this.wait_for_owner(cx) {
            return Poll::Ready(found);
        }
        this.timeout.poll(this.directory.leases.timebase(), cx).map(|()| Err(FindError::TimedOut))
    }
}

impl<K: Key, V: Send + Sync + 'static> Drop for Find<K, V> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.directory.leave(id);
        }
    }
}

impl<K: Key, V: Send + Sync + 'static> fmt::Debug for Find<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Find").field("limit", &self.timeout.limit).finish_non_exhaustive()
    }
}

/// The error of waiting for an entry or a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FindError {
    /// The [timeout](Find::timeout) passed before the key had an owner.
    TimedOut,
    /// The key has no owner, and never will: the registry was [closed](super::Registry::close) or dropped.
    Closed,
}

impl fmt::Display for FindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimedOut => "timed out waiting for an owner",
            Self::Closed => "there is no owner, and the registry or election is closed",
        })
    }
}

impl Error for FindError {}
