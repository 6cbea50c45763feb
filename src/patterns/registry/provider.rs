//! The provider of values, and the registration that keeps a value.

use core::future::{self, Future};
use core::ops::{Deref, DerefMut};
use core::pin::{Pin, pin};
use core::task::{Context, Poll, ready};
use core::time::Duration;
use core::{array, fmt};

use super::Owners;
use super::directory::RegistryDirectory;
use super::entry::Entry;
use super::error::SetError;
use crate::collections::key_index::EntryId;
use crate::grantor::Payload;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::{Acquire, AcquireError, Holder, Lease, Lost, Reply};
use crate::mem::spaced::Spaced;
use crate::sync::lanes::{LANES, Lanes};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::timers::OnTimeout;

/// A node or worker that registers values, all with the same term (TTL). Created by
/// [`Registry::provider`](super::Registry::provider).
///
/// Clones are the same provider. Dropping a provider does not remove its entries; [`end`](Self::end) does.
///
/// # Example
///
/// ```
/// use leasehold::registry::Registry;
/// use std::time::Duration;
///
/// let registry = Registry::new();
/// let node = registry.provider("node 1", Duration::from_secs(5));
/// let owned = [node.register("mail", 25).wait()?, node.register("web", 80).wait()?];
/// node.end(); // Removes both.
/// assert!(registry.entries().is_empty());
/// # drop(owned);
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
pub struct Provider<K: Key, V: Send + Sync + 'static> {
    state: Lane<K, V>,
}

/// A provider's state, or a copy of it for the threads of one [lane](crate::sync::lanes). Requests keep one alive, and a
/// reference count that all threads write would cost more than a lookup.
pub(super) type Lane<K, V> = Arc<Spaced<ProviderState<K, V>>>;

/// What a request needs of its provider.
pub(super) struct ProviderState<K: Key, V: Send + Sync + 'static> {
    owners: Arc<Owners<K, V>>,
    holder: Holder<K>,
    /// Each lane has a copy of its own, as each entry writes its reference count.
    name: Arc<str>,
    term: Duration,
    /// Empty in a lane.
    lanes: OnceBox<[OnceBox<Lane<K, V>>; LANES]>,
}

impl<K: Key, V: Send + Sync + 'static> ProviderState<K, V> {
    fn new(
        owners: Arc<Owners<K, V>>,
        holder: Holder<K>,
        name: Arc<str>,
        term: Duration,
    ) -> Lane<K, V> {
        Arc::new(Spaced::new(Self { owners, holder, name, term, lanes: OnceBox::default() }))
    }

    pub(super) fn directory(&self) -> &Arc<RegistryDirectory<K, V>> {
        &self.owners.directory
    }

    /// Adds an entry for a value whose lease was granted.
    fn enter(&self, lease: Lease<K>, value: V) -> Registered<K, V> {
        let entry = Entry::new(value, self.name.clone(), self.term, lease.watch());
        let directory = self.directory().clone();
        let id = directory.enter(entry).ok_or(AcquireError::Closed)?;
        Ok(Registration { lease, id, directory })
    }
}

impl<K: Key, V: Send + Sync + 'static> Clone for Provider<K, V> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

impl<K: Key, V: Send + Sync + 'static> Provider<K, V> {
    pub(super) fn new(owners: Arc<Owners<K, V>>, name: Arc<str>, term: Duration) -> Self {
        let holder = owners.directory.leases.holder(name.clone(), term);
        Self { state: ProviderState::new(owners, holder, name, term) }
    }

    /// Returns the copy for the calling thread.
    #[inline]
    pub(super) fn lane(&self) -> Lane<K, V> {
        let ProviderState { owners, holder, name, term, lanes } = &**self.state;
        let lanes = lanes.get_or_init(|| array::from_fn(|_| OnceBox::default()));
        let lane = &lanes[Lanes::Holders.current(LANES)];
        let copy = || ProviderState::new(owners.clone(), holder.clone(), Arc::from(&**name), *term);
        lane.get_or_init(copy).clone()
    }

    /// Returns a request to register a value under a key: await it, or [wait](Register::wait) for it. It waits until
    /// the key has no other owner. To use that owner's entry instead, call [`find_or_register`](Self::find_or_register).
    ///
    /// Across processes, the request fails with [`AcquireError::Failed`] if the encoded value is longer than 4,096 bytes.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::Registry;
    /// use std::time::Duration;
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// let registry = Registry::new();
    /// let node = registry.provider("node 1", Duration::from_secs(5));
    /// let mail = node.register("mail", 25).await?;
    /// assert_eq!(mail.key(), "mail");
    /// # Ok::<(), leasehold::AcquireError>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn register(&self, key: impl IntoKey<K>, value: V) -> Register<K, V> {
        // A provider that serves one thread, or one entry, needs no lanes.
        let is_contended = self.state.holder.is_contended();
        let provider = if is_contended { self.lane() } else { self.state.clone() };
        Register::new(provider, key.into_key(), value)
    }

    /// Ends the provider permanently, and removes its entries. Its waiting and future requests fail.
    pub fn end(&self) {
        self.state.holder.end();
    }

    /// Returns the provider's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.state.name
    }
}

/// A request to register a value: await it in a task, or [wait](Self::wait) for it in a thread. Created by
/// [`Provider::register`].
///
/// Requests for one key are served in the order in which they were first polled.
///
/// # Cancel safety
///
/// You can drop a request at any time. It leaves the queue, and the value is dropped.
///
/// Across processes, create it [outside a `select!` loop](crate::docs::mistakes#select-loops). The grantor announces
/// a grant at once, so watchers can see a request that was dropped before its response arrived. A loop that turns faster than a
/// round trip never wins.
///
/// # Panics
///
/// Panics if polled after it has completed.
///
/// # Example
///
/// ```
/// use leasehold::{AcquireError, registry::Registry};
/// use std::time::Duration;
///
/// let registry = Registry::new();
/// let [one, two] = ["one", "two"].map(|name| registry.provider(name, Duration::from_secs(5)));
/// let mail = one.register("mail", 25).wait()?;
/// let late = two.register("mail", 26).timeout(Duration::from_millis(5)).wait();
/// assert_eq!(late.unwrap_err(), AcquireError::TimedOut);
/// # drop(mail);
/// # Ok::<(), AcquireError>(())
/// ```
#[must_use = "a request is sent when it is awaited or waited for"]
pub struct Register<K: Key, V: Send + Sync + 'static> {
    provider: Lane<K, V>,
    /// `Err`: the key or the value cannot be stored.
    acquire: Result<Acquire<K>, AcquireError>,
    value: Option<V>,
}

type Registered<K, V> = Result<Registration<K, V>, AcquireError>;

impl<K: Key, V: Send + Sync + 'static> Register<K, V> {
    pub(super) fn new(provider: Lane<K, V>, key: K, value: V) -> Self {
        let acquire = match &provider.directory().mirror {
            Some(mirror) => mirror
                .first_value(&key, &value)
                .map(|first| provider.holder.acquire(key).with_value(first)),
            None => Ok(provider.holder.acquire(key)),
        };
        Self { provider, acquire, value: Some(value) }
    }

    /// See [`Acquire::withdrawal`].
    pub(super) fn withdrawal(&self) -> Option<OnTimeout> {
        self.acquire.as_ref().ok()?.withdrawal()
    }

    /// Sets the timeout, counted from the first poll. Default: no limit.
    pub fn timeout(mut self, limit: Duration) -> Self {
        self.acquire = self.acquire.map(|acquire| acquire.timeout(limit));
        self
    }

    /// Makes the request fail with [`AcquireError::Held`] if the key has an owner, instead of waiting.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{AcquireError, registry::Registry};
    /// use std::time::Duration;
    ///
    /// let registry = Registry::new();
    /// let [one, two] = ["one", "two"].map(|name| registry.provider(name, Duration::from_secs(5)));
    /// let mail = one.register("mail", 25).wait()?;
    /// let refused = two.register("mail", 26).if_free().wait().unwrap_err();
    /// assert_eq!(refused, AcquireError::Held { by: Some("one".into()) });
    /// # drop(mail);
    /// # Ok::<(), AcquireError>(())
    /// ```
    pub fn if_free(mut self) -> Self {
        self.acquire = self.acquire.map(Acquire::if_free);
        self
    }

    /// Bounds the number of providers that wait for the key, like [`Acquire::max_waiters`].
    pub fn max_waiters(mut self, limit: usize) -> Self {
        self.acquire = self.acquire.map(|acquire| acquire.max_waiters(limit));
        self
    }

    /// Blocks the thread until the value is registered. In async code, await the request instead.
    ///
    /// # Errors
    ///
    /// [`AcquireError`] if the timeout elapses, the provider was ended, the registry is closed, or the request can
    /// never be granted. With [`if_free`](Self::if_free), it also fails if the key has an owner.
    ///
    /// # Panics
    ///
    /// Panics if the request has already completed.
    pub fn wait(self) -> Registered<K, V> {
        let Self { provider, acquire, value } = self;
        let lease = acquire?.wait()?;
        provider.enter(lease, value.expect("it is taken when the lease is granted"))
    }
}

// Nothing in it is pinned.
impl<K: Key, V: Send + Sync + 'static> Unpin for Register<K, V> {}

impl<K: Key, V: Send + Sync + 'static> Future for Register<K, V> {
    type Output = Registered<K, V>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Registered<K, V>> {
        let this = self.get_mut();
        let acquire = this.acquire.as_mut().map_err(|error| error.clone())?;
        let granted = ready!(Pin::new(acquire).poll(cx));
        let value = this.value.take().expect("it is taken when the lease is granted");
        Poll::Ready(granted.and_then(|lease| this.provider.enter(lease, value)))
    }
}

impl<K: Key, V: Send + Sync + 'static> fmt::Debug for Register<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Register").field("provider", &self.provider.name).finish_non_exhaustive()
    }
}

/// The owner's guard for an entry. The entry is removed when this is dropped or its lease ends.
///
/// It dereferences to its [`Lease`]. Renew it before each step, and use [`renew_until`](Lease::renew_until) to wait for
/// messages or [`renew_for`](Lease::renew_for) for a long call. A hung owner loses its entry after a term.
///
/// # Example
///
/// ```
/// use leasehold::registry::Registry;
/// use std::time::Duration;
/// use tokio::sync::mpsc;
///
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # runtime.block_on(async {
/// let accounts = Registry::<u64, _>::default();
/// let (sender, mut inbox) = mpsc::channel(8);
/// let mut account = accounts.provider("node 1", Duration::from_secs(5)).register(7, sender).await?;
/// # accounts.get(&7).unwrap().value().send(100).await?;
/// # account.set(mpsc::channel(1).0)?;
/// while let Some(amount) = account.renew_until(inbox.recv()).await? {
///     println!("{amount}, under token {}", account.token());
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a registration that is dropped at once is removed at once"]
pub struct Registration<K: Key, V: Send + Sync + 'static> {
    lease: Lease<K>,
    id: EntryId,
    directory: Arc<RegistryDirectory<K, V>>,
}

impl<K: Key, V: Send + Sync + 'static> Registration<K, V> {
    /// Returns this registration's own entry, with its current value, or `None` once that entry is removed.
    ///
    /// Unlike [`Registry::get`](super::Registry::get), it never returns a successor's entry. It does not check the lease, so
    /// the entry may be [overdue](super::Registry::keep_overdue).
    #[must_use]
    pub fn entry(&self) -> Option<Entry<K, V>> {
        self.directory.entry(self.id)
    }

    /// Replaces the value. Readers that have the entry already keep the old one. Other processes see the new value once
    /// it is [published](Self::published), which happens in the background.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended, which leaves the value unchanged. A revoked lease can still set the value
    /// during its grace period.
    ///
    /// # Panics
    ///
    /// Across processes, if the encoded value is longer than 4,096 bytes. [`try_set`](Self::try_set) returns an
    /// error instead.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::Registry;
    /// use std::time::Duration;
    ///
    /// let registry = Registry::new();
    /// let mail = registry.provider("node 1", Duration::from_secs(5)).register("mail", 25).wait()?;
    /// mail.set(587)?;
    /// assert_eq!(registry.get("mail").unwrap().value(), &587);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn set(&self, value: V) -> Result<(), Lost> {
        self.try_set(value).map_err(|error| match error {
            SetError::Lost(lost) => lost,
            SetError::TooLarge { .. } => panic!("{error}"),
        })
    }

    /// Replaces the value like [`set`](Self::set), for values whose size is not known in advance.
    ///
    /// # Errors
    ///
    /// [`SetError`]: the lease has ended, or the value is too large. Nothing has changed.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::registry::{Registry, SetError};
    /// use std::time::Duration;
    ///
    /// # use leasehold::{Leases, grantor::Timing, testing::store::Store};
    /// # let (store, timing) = (Store::new(), Timing::new(Duration::from_secs(60))?);
    /// # let [here, there] = [(); 2].map(|()| Leases::on(store.connect(timing)));
    /// let registry = Registry::<String, Vec<u8>>::on(&here, "routes").wait()?;
    /// let routes = registry.provider("node 1", Duration::from_secs(30)).register("eu", vec![]).wait()?;
    /// assert_eq!(routes.try_set(vec![0; 5000]), Err(SetError::TooLarge { len: 5000 }));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn try_set(&self, value: V) -> Result<(), SetError> {
        self.lease.check()?;
        let mirror = self.directory.mirror.as_ref();
        let bytes = mirror.map(|mirror| mirror.encode(&value)).transpose()?;
        let Some(change) = self.directory.replace(self.id, value) else {
            // It ended just now.
            self.lease.check()?;
            return Ok(());
        };
        if let Some((mirror, bytes)) = mirror.zip(bytes) {
            // The number of the change is the version, so concurrent calls take effect in one order everywhere.
            mirror.scope.publish(&self.lease, Payload::new(change, bytes));
        }
        Ok(())
    }

    /// Waits until the grantor has stored the current value, so that other processes can see it. In process, the reply
    /// is ready at once.
    ///
    /// # Errors
    ///
    /// [`Lost`]: the lease has ended.
    #[must_use = "the value is sent in any case; this only waits for it"]
    pub fn published(&self) -> Reply<Result<(), Lost>> {
        match &self.directory.mirror {
            Some(mirror) => mirror.scope.published(&self.lease),
            None => Reply::new(future::ready(self.lease.check().map(drop))),
        }
    }

    /// Runs `work`, and cancels it as soon as the lease ends. The work must renew the lease itself.
    ///
    /// # Errors
    ///
    /// [`Lost`]: the lease ended before the work was done.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the work is dropped.
    pub async fn run<T>(&mut self, work: impl AsyncFnOnce(&mut Self) -> T) -> Result<T, Lost> {
        let ended = self.lease.ended();
        ended.unless_over(pin!(work(self))).await
    }

    /// Removes the entry. Unlike dropping, this reports whether the lease was valid to the end.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease had already ended. Another owner may have registered a value since.
    pub fn release(self) -> Result<(), Lost> {
        self.lease.release()
    }
}

impl<K: Key, V: Send + Sync + 'static> Deref for Registration<K, V> {
    type Target = Lease<K>;

    fn deref(&self) -> &Lease<K> {
        &self.lease
    }
}

impl<K: Key, V: Send + Sync + 'static> DerefMut for Registration<K, V> {
    fn deref_mut(&mut self) -> &mut Lease<K> {
        &mut self.lease
    }
}

impl<K: Key, V: Send + Sync + 'static> fmt::Debug for Registration<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Registration").field(&self.lease).finish()
    }
}

impl<K: Key, V: Send + Sync + 'static> fmt::Debug for Provider<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider").field("name", &self.name()).finish_non_exhaustive()
    }
}
