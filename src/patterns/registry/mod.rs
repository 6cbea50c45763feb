//! Service discovery: entries, such as addresses, that expire with their owner's lease.
//!
//! ```
//! use leasehold::registry::Registry;
//! use std::time::Duration;
//!
//! let registry = Registry::new();
//! let node = registry.provider("node 1", Duration::from_secs(5));
//! let mut mail = node.register("mail", "10.0.0.1:25").wait()?; // In a task: `.await?`
//! assert_eq!(registry.get("mail").unwrap().value(), &"10.0.0.1:25");
//! mail.renew()?; // Before each step of the work, as with every lease.
//! drop(mail);
//! assert!(registry.get("mail").is_none());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | To | Use |
//! |---|---|
//! | register a value, and keep or replace it | [`Registry::provider`], [`Provider::register`], [`Registration`] |
//! | get an entry, or wait until it is registered | [`Registry::get`], [`Registry::find`] |
//! | get an entry, or else register one, as for an actor that starts on demand | [`Provider::find_or_register`] |
//! | see every change, in order | [`Registry::watch`] |
//! | share the registry between processes | [`Registry::on`] |
//!
//! The [manual](crate::docs::registry) covers owners that hang, crash or are slow.

mod directory;
mod entry;
mod error;
mod find;
mod find_or_register;
mod mirror;
mod overdue;
mod provider;
mod store;

use core::borrow::Borrow;
use core::fmt;
use core::hash::Hash;
use core::str::FromStr;
use core::time::Duration;

use directory::RegistryDirectory;
use mirror::Mirror;

use super::remote::{self, Value};
use crate::grantor::OpenError;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::{Leases, Reply, RevokeError, Unreachable};
use crate::sync::std_arc::{Arc, Weak};

pub use super::changes::Changes;
pub use entry::{Change, Entry, Event};
pub use error::SetError;
pub use find::{Find, FindError};
pub use find_or_register::{FindOrRegister, FoundOrRegistered};
pub(super) use mirror::KeyFormat;
pub use provider::{Provider, Register, Registration};
pub(super) use store::OnlyEntry;

/// A map in which each entry has one owner, and is removed when that owner's lease ends. Clones share the registry.
///
/// [`Registry::new`] has string keys; for others, use `Registry::<u64, _>::default()`. For a custom configuration or
/// clock, or a [`LeasedMap`](crate::LeasedMap) that the registrations guard, use `Registry::from(leases)`.
///
/// # Example
///
/// An actor can be found by its id for as long as it renews its registration:
///
/// ```
/// use leasehold::registry::Registry;
/// use std::sync::mpsc;
/// use std::time::Duration;
///
/// let accounts = Registry::<u64, _>::default();
/// let (sender, inbox) = mpsc::channel();
/// let account = accounts.provider("node 1", Duration::from_secs(5)).register(7, sender).wait()?;
/// accounts.get(&7).unwrap().value().send(100)?;
/// assert_eq!(inbox.recv()?, 100);
/// # drop(account);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias("service discovery"))]
pub struct Registry<K: Key, V: Send + Sync + 'static> {
    owners: Arc<Owners<K, V>>,
}

/// What all handles that can register a value share. When the last one is dropped, nothing more is registered, and the
/// changes end with the last entry.
struct Owners<K: Key, V: Send + Sync + 'static> {
    directory: Arc<RegistryDirectory<K, V>>,
}

impl<K: Key, V: Send + Sync + 'static> Drop for Owners<K, V> {
    fn drop(&mut self) {
        // Other processes can still register, so their watchers here keep going.
        if self.directory.mirror.is_none() {
            self.directory.close();
        }
    }
}

impl<K: Key, V: Send + Sync + 'static> Clone for Registry<K, V> {
    fn clone(&self) -> Self {
        Self { owners: self.owners.clone() }
    }
}

impl<V: Send + Sync + 'static> Registry<String, V> {
    /// Creates an empty in-process registry with string keys.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl<K: Key, V: Value> Registry<K, V> {
    /// Opens the registry called `name`, shared by all processes that use the same grantor. The reply is ready when the
    /// current entries have been loaded.
    ///
    /// Lookups read a local copy, which can lag: see [across processes](crate::docs::registry#across-processes). Keys
    /// are stored as text, so equal keys must display alike, and `FromStr` must invert `Display`.
    ///
    /// # Errors
    ///
    /// [`OpenError`] if the name is invalid, the leases are in-process, or their backend cannot list or does not
    /// respond.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::Registry;
    /// use std::time::Duration;
    ///
    /// # use leasehold::{Leases, grantor::Timing, testing::store::Store};
    /// # let (store, timing) = (Store::new(), Timing::new(Duration::from_secs(60))?);
    /// # let [here, there] = [(); 2].map(|()| Leases::on(store.connect(timing)));
    /// let server = Registry::<String, u16>::on(&here, "ports").wait()?;
    /// let client = Registry::<String, u16>::on(&there, "ports").wait()?; // In another process.
    ///
    /// let mail = server.provider("node 1", Duration::from_secs(30)).register("mail", 25).wait()?;
    /// assert_eq!(client.find("mail").wait()?.value(), &25);
    ///
    /// mail.set(587)?;
    /// mail.published().wait()?;
    /// client.refresh().wait()?;
    /// assert_eq!((client.get("mail").unwrap().value(), client.undecodable()), (&587, 0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use = "the reply contains the registry"]
    pub fn on(leases: &Leases, name: &str) -> Reply<Result<Self, OpenError>>
    where
        K: fmt::Display + FromStr,
    {
        let registry = Self::open(leases, "registry", name, KeyFormat::TEXT);
        Reply::new(async { registry?.loaded().await })
    }

    /// Creates a registry that spans processes and has not listed yet.
    pub(super) fn open(
        leases: &Leases,
        kind: &str,
        name: &str,
        keys: KeyFormat<K>,
    ) -> Result<Self, OpenError> {
        let (connection, prefix) = (remote::connect(leases)?, remote::prefix(kind, name)?);
        let directory = Arc::new_cyclic(|own: &Weak<RegistryDirectory<K, V>>| {
            let mirror = Mirror::new(connection, prefix, keys, own.clone());
            RegistryDirectory::new(mirror.scope.leases().clone(), Some(mirror))
        });
        directory.leases.timebase().close_signal().listen(Arc::downgrade(&directory) as _);
        Ok(Self { owners: Arc::new(Owners { directory }) })
    }

    /// Waits for the first listing.
    pub(super) async fn loaded(self) -> Result<Self, OpenError> {
        self.refresh().await?;
        Ok(self)
    }
}

impl<K: Key, V: Send + Sync + 'static> Default for Registry<K, V> {
    fn default() -> Self {
        Leases::default().into()
    }
}

/// Creates a registry whose entries are held under `leases`. If their table is swept by hand, those sweeps remove
/// expired entries.
///
/// A [`LeasedMap`](crate::LeasedMap) on the same leases accepts the [`Registration`]s, so an owner can keep state there and
/// save it less often. If it loses its lease, only a successor can save that state, and a crash loses it.
///
/// Acquire the registry's keys in no other
/// way: such a lease has no entry, but keeps providers waiting. [`close`](Registry::close) closes the leases.
///
/// # Panics
///
/// Panics if the leases are remote: use [`Registry::on`].
impl<K: Key, V: Send + Sync + 'static> From<Leases<K>> for Registry<K, V> {
    fn from(leases: Leases<K>) -> Self {
        leases.assert_of_this_process();
        let directory = Arc::new(RegistryDirectory::new(leases, None));
        directory.leases.timebase().close_signal().listen(Arc::downgrade(&directory) as _);
        Self { owners: Arc::new(Owners { directory }) }
    }
}

impl<K: Key, V: Send + Sync + 'static> Registry<K, V> {
    /// Sets how long entries stay as *overdue* after a mass expiry (default: 30 s). With zero, every entry is removed
    /// as soon as its lease expires.
    ///
    /// A process-wide pause expires every lease that relies on heartbeats, although the owners are healthy. So when at
    /// least half of the entries, and at least three, expire within one term, they are kept until `limit` elapses or
    /// they get a new owner.
    /// [`get`](Self::get) hides overdue entries, and [`get_or_overdue`](Self::get_or_overdue) returns them.
    #[must_use]
    pub fn keep_overdue(self, limit: Duration) -> Self {
        self.owners.directory.set_keep_overdue(limit);
        self
    }

    /// Creates a provider whose entries expire one `term` (the TTL) after their last renewal. Before a call that may
    /// take longer than `term`, use [`renew_for`](crate::Lease::renew_for).
    ///
    /// The name identifies the provider to readers.
    #[must_use]
    pub fn provider(&self, name: impl Into<Arc<str>>, term: Duration) -> Provider<K, V> {
        Provider::new(self.owners.clone(), name.into(), term)
    }

    /// Returns the entry of a key, if it has an owner with a valid lease.
    ///
    /// It briefly locks one of 64 stripes, so it normally waits neither for a whole snapshot nor for calls on keys in other
    /// stripes. But a call that is the first to notice an expiry ends that lease, and can then wait for a snapshot.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::Registry;
    /// use std::time::Duration;
    ///
    /// let registry = Registry::new();
    /// assert!(registry.get("mail").is_none());
    /// let mail = registry.provider("node 1", Duration::from_secs(5)).register("mail", 25).wait()?;
    /// assert_eq!(registry.get("mail").unwrap().value(), &25);
    /// # drop(mail);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn get<Q>(&self, key: &Q) -> Option<Entry<K, V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.owners.directory.get_valid(key)
    }

    /// Returns the entry of a key, even if it is [overdue](Self::keep_overdue): its lease expired together with many
    /// others, and its value is probably still correct.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::Registry;
    ///
    /// let registry = Registry::<String, u16>::new();
    /// match registry.get_or_overdue("mail") {
    ///     Some(entry) if entry.lease().check().is_ok() => println!("{}", entry.value()),
    ///     Some(entry) => println!("{}, if {} is well", entry.value(), entry.provider()),
    ///     None => println!("no mail"),
    /// }
    /// ```
    #[must_use]
    pub fn get_or_overdue<Q>(&self, key: &Q) -> Option<Entry<K, V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.owners.directory.get(key)
    }

    /// Returns a future that completes with a key's entry once it is registered. A thread can [wait](Find::wait) for
    /// it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::Registry;
    /// use std::{thread, time::Duration};
    ///
    /// let registry = Registry::new();
    /// let client = thread::spawn({
    ///     let mail = registry.find("mail").timeout(Duration::from_secs(60));
    ///     move || mail.wait()
    /// });
    /// let mail = registry.provider("node 1", Duration::from_secs(5)).register("mail", 25).wait()?;
    /// assert_eq!(client.join().unwrap().unwrap().value(), &25);
    /// # drop(mail);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn find(&self, key: impl IntoKey<K>) -> Find<K, V> {
        Find::new(self.owners.directory.clone(), key.into_key())
    }

    /// Returns all current entries, in no particular order. Some may be [overdue](Self::keep_overdue): then the
    /// [check](crate::Watch::check) of their lease fails.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry<K, V>> {
        self.owners.directory.entries()
    }

    /// Returns the number of entries that [`entries`](Self::entries) would list, including overdue ones.
    ///
    /// It copies nothing, but takes the lock that orders the registry's changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.owners.directory.len()
    }

    /// Returns whether [`len`](Self::len) is zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a stream that yields a snapshot of all entries, and then every change with consecutive sequence numbers.
    ///
    /// The stream ends once the registry is [closed](Self::close), or dropped with all its providers and registrations.
    /// [Across processes](Self::on), only closing ends it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::{Event, Registry};
    /// use std::collections::HashMap;
    /// use std::time::Duration;
    ///
    /// let registry = Registry::new();
    /// let mut changes = registry.watch();
    /// # let mail = registry.provider("node 1", Duration::from_secs(5)).register("mail".to_owned(), 25).wait()?;
    /// # drop(registry);
    /// # drop(mail);
    /// let mut ports = HashMap::new();
    /// for change in changes.iter() {
    ///     match change.event {
    ///         Event::Snapshot { entries, .. } => {
    ///             ports = entries.iter().map(|entry| (entry.key().clone(), *entry.value())).collect();
    ///         }
    ///         Event::Set(entry) => drop(ports.insert(entry.key().clone(), *entry.value())),
    ///         Event::Removed(entry, _) => drop(ports.remove(entry.key())),
    ///         _ => {} // An overdue entry is used until it is removed.
    ///     }
    /// }
    /// # assert!(ports.is_empty());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn watch(&self) -> Changes<Change<K, V>> {
        Changes::new(self.owners.directory.watch())
    }

    /// Fetches the current state from the grantor. Once the reply is ready, lookups and watchers reflect
    /// everything that was published before this call. In process, it is ready at once.
    ///
    /// # Errors
    ///
    /// [`Unreachable`]: the grantor did not respond.
    pub fn refresh(&self) -> Reply<Result<(), Unreachable>> {
        match &self.owners.directory.mirror {
            Some(mirror) => mirror.poller.refresh(),
            None => Reply::new(async { Ok(()) }),
        }
    }

    /// Returns how many entries of other processes are currently hidden because their key or value does not decode.
    #[must_use]
    pub fn undecodable(&self) -> usize {
        self.owners.directory.mirror.as_ref().map_or(0, Mirror::undecodable)
    }

    /// Revokes a key's registration, giving its owner `grace` to finish. Readers still find the entry during that time.
    /// The reply completes when the lease has ended.
    ///
    /// # Errors
    ///
    /// The reply is [`RevokeError::NotHeld`] if the key has no owner.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, registry::Registry};
    /// use std::time::Duration;
    ///
    /// let registry = Registry::new();
    /// let mut mail = registry.provider("node 1", Duration::from_secs(5)).register("mail", 25).wait()?;
    /// registry.revoke("mail", Duration::ZERO).wait()?;
    /// assert_eq!(mail.renew().unwrap_err().cause, Cause::Revoked);
    /// assert!(registry.get("mail").is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn revoke(&self, key: impl IntoKey<K>, grace: Duration) -> Reply<Result<(), RevokeError>> {
        self.owners.directory.leases.revoke(key, grace)
    }

    /// Gives the memory that a burst of entries has left behind back to the OS.
    ///
    /// It covers the table of entries and the leases, for which [`Leases::shrink_to_fit`] says when to call it and what
    /// stays. Other threads can use the registry meanwhile, and no entry, token, waiter or watcher is affected. The call
    /// blocks its own thread, so keep it off an async executor.
    ///
    /// Removed entries are freed at once, but the allocator may keep their memory. The
    /// [manual](crate::docs::operations#after-a-burst) says how to get that back.
    ///
    /// # Panics
    ///
    /// If the clock panics, or a key when it is cloned or dropped. The registry stays usable, and a later call continues.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::Registry;
    /// use std::time::Duration;
    ///
    /// let rooms = Registry::<u64, ()>::default();
    /// let node = rooms.provider("node 1", Duration::from_secs(30));
    /// let mut open = Vec::new();
    /// for room in 0..5_000 {
    ///     open.push(node.register(room, ()).wait()?);
    /// }
    /// open.truncate(1);
    /// rooms.shrink_to_fit();
    /// assert!(rooms.get(&0).is_some());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn shrink_to_fit(&self) {
        self.owners.directory.shrink_to_fit();
    }

    /// Closes the registry, so that nothing more is registered. Requests that wait, or would have to, fail.
    ///
    /// This tells no owner to stop. Entries stay until their leases end, and lookups still find them, including
    /// [`find_or_register`](Provider::find_or_register). After the last one, the reply completes and
    /// [watchers' streams](Self::watch) end.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{AcquireError, registry::Registry};
    /// use std::time::Duration;
    ///
    /// let registry = Registry::new();
    /// let node = registry.provider("node 1", Duration::from_secs(5));
    /// let mail = node.register("mail", 25).wait()?;
    /// let closed = registry.close();
    /// assert_eq!(node.register("web", 80).wait().unwrap_err(), AcquireError::Closed);
    /// drop(mail);
    /// assert_eq!(closed.wait(), Ok(()));
    /// # Ok::<(), AcquireError>(())
    /// ```
    pub fn close(&self) -> Reply<Result<(), Unreachable>> {
        self.owners.directory.close();
        self.owners.directory.leases.close()
    }
}

impl<V: Send + Sync + 'static> Registry<(), V> {
    /// Like [`get`](Self::get), but threads that call it share no lock and no reference count.
    #[inline]
    pub(super) fn get_only(&self) -> Option<OnlyEntry<V>> {
        self.owners.directory.only_valid()
    }
}

impl<K: Key, V: Send + Sync + 'static> fmt::Debug for Registry<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry").field("entries", &self.owners.directory.len()).finish()
    }
}
