//! What readers and watchers of a registry see: entries and changes.

use core::fmt;
use core::time::Duration;

use crate::key::Key;
use crate::leases::{Cause, Watch};
use crate::sync::std_arc::Arc;

/// A value that a provider has registered under a key. Cloning is cheap.
///
/// An entry is immutable. If the provider replaces the value, readers get a new entry.
///
/// # Example
///
/// ```
/// use leasehold::registry::Registry;
/// use std::time::Duration;
///
/// let registry = Registry::new();
/// let owned = registry.provider("node 1", Duration::from_secs(5)).register("mail", 25).wait()?;
/// let entry = registry.get("mail").unwrap();
/// assert_eq!((entry.key().as_str(), entry.value(), entry.provider()), ("mail", &25, "node 1"));
/// assert!(entry.lease().check().is_ok());
/// drop(owned);
/// assert!(entry.lease().check().is_err()); // The value is still there, and no longer valid.
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
pub struct Entry<K: Key, V> {
    record: Arc<Record<K, V>>,
}

struct Record<K: Key, V> {
    value: V,
    provider: Arc<str>,
    term: Duration,
    lease: Watch<K>,
}

impl<K: Key, V> Entry<K, V> {
    pub(super) fn new(value: V, provider: Arc<str>, term: Duration, lease: Watch<K>) -> Self {
        Self { record: Arc::new(Record { value, provider, term, lease }) }
    }

    /// Returns an entry with another value, of the same lease.
    pub(super) fn with(&self, value: V) -> Self {
        let Record { provider, term, lease, .. } = &*self.record;
        Self::new(value, provider.clone(), *term, lease.clone())
    }

    pub(super) fn term(&self) -> Duration {
        self.record.term
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &K {
        self.record.lease.key()
    }

    /// Returns the value.
    #[must_use]
    pub fn value(&self) -> &V {
        &self.record.value
    }

    /// Returns the name of the provider that registered the value.
    #[must_use]
    pub fn provider(&self) -> &str {
        &self.record.provider
    }

    /// Returns a handle to the entry's lease, for checking it, reading its fencing token or waiting for its end.
    ///
    /// For an entry of another process, the handle follows this process's listings. It ends with [`Cause::Gone`] when
    /// the lease is no longer listed, and with [`Cause::Unreachable`] when the last listing is too old.
    #[must_use]
    pub fn lease(&self) -> &Watch<K> {
        &self.record.lease
    }
}

impl<K: Key, V> Clone for Entry<K, V> {
    fn clone(&self) -> Self {
        Self { record: self.record.clone() }
    }
}

impl<K: Key + fmt::Debug, V: fmt::Debug> fmt::Debug for Entry<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("key", self.key())
            .field("value", self.value())
            .field("provider", &self.provider())
            .field("token", &self.lease().token())
            .finish()
    }
}

/// A change of the registry; see [`Registry::watch`](super::Registry::watch).
#[derive(Debug)]
#[non_exhaustive]
pub struct Change<K: Key, V> {
    /// The sequence number, which increases by one per change. A snapshot has the number of the last change that it
    /// includes.
    pub number: u64,
    /// What happened.
    pub event: Event<K, V>,
}

/// What happened in the registry.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<K: Key, V> {
    /// All current entries, which replace the watcher's state. A watcher receives this first, and again whenever it has
    /// lagged.
    Snapshot {
        /// The entries, in no particular order. Some may be overdue: then the [check](Watch::check) of their lease fails.
        entries: Vec<Entry<K, V>>,
        /// How many changes the watcher missed.
        missed: u64,
    },
    /// A provider registered a value, or replaced its value.
    Set(Entry<K, V>),
    /// The entry's lease expired. `Removed` normally follows immediately. After a mass expiry the entry is [kept for a
    /// while](super::Registry::keep_overdue), and the watcher decides whether to use it.
    Overdue(Entry<K, V>),
    /// An entry was removed, as its lease ended.
    Removed(Entry<K, V>, Cause),
}

impl<K: Key, V> Clone for Change<K, V> {
    fn clone(&self) -> Self {
        Self { number: self.number, event: self.event.clone() }
    }
}

impl<K: Key, V> Clone for Event<K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Snapshot { entries, missed } => {
                Self::Snapshot { entries: entries.clone(), missed: *missed }
            }
            Self::Set(entry) => Self::Set(entry.clone()),
            Self::Overdue(entry) => Self::Overdue(entry.clone()),
            Self::Removed(entry, cause) => Self::Removed(entry.clone(), *cause),
        }
    }
}
