//! A keyed lock whose guards hold values.

use core::fmt;
use core::ops::{Deref, DerefMut};
use core::task::{Context, Poll};
use core::time::Duration;

use super::guard::{Guard, Single};
use super::handle::settings;
use super::inner::Inner;
use super::report::Report;
use super::request::{Limits, Locked, Request};
use super::several::Several;
use super::time::Time;
use super::values::{Loan, Values};
use crate::id::Token;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::key::sited::Sited;
use crate::leases::{AcquireError, Leases};
use crate::sync::convoy::Backoff;
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;
use crate::timers::OnTimeout;

/// A map with a mutex for each key: a [`KeyedLock`](super::KeyedLock) whose guard holds the key's value.
///
/// The guard dereferences to an `Option<V>`, and can be held across `.await`. Leaving `None` in it removes the entry.
/// Timeouts, reports and fairness are those of the lock. See the [manual](crate::docs::lock#values).
///
/// # Example
///
/// ```
/// use leasehold::LockedMap;
///
/// static VISITS: LockedMap<String, u64> = LockedMap::new();
///
/// *VISITS.lock("home").wait().get_or_insert(0) += 1; // In a task: `.await`
/// assert_eq!(VISITS.keys(), ["home"]);
/// assert_eq!(VISITS.lock("home").wait().take(), Some(1));
/// assert!(VISITS.is_empty());
/// ```
#[doc(alias("lockmap", "lockable", "entry"))]
pub struct LockedMap<K, V>(Inner<K>, OnceLock<Values<K, V>>);

impl<K: Key, V: 'static> LockedMap<K, V> {
    settings!(OnceLock::new());

    /// Returns a request for a key and its value, like [`KeyedLock::lock`](super::KeyedLock::lock).
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[track_caller]
    pub fn lock(&self, key: impl IntoKey<K>) -> Request<'_, ValueGuard<K, V>> {
        let key = Sited::here(key.into_key());
        let hash = self.values().prepare(&key.key);
        Request::new((Guard::request(self.0.holder(), key), hash), self)
    }

    /// Locks a key if it is free. This never waits, so a task may call it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use]
    #[track_caller]
    pub fn try_lock(&self, key: impl IntoKey<K>) -> Option<ValueGuard<K, V>> {
        self.lock(key).now_or_never()
    }

    /// Returns a request for several keys and their values, like [`KeyedLock::lock_all`](super::KeyedLock::lock_all).
    /// It yields one guard for each distinct key, in ascending order.
    #[track_caller]
    pub fn lock_all<Q: IntoKey<K>>(
        &self,
        keys: impl IntoIterator<Item = Q>,
    ) -> Request<'_, Vec<ValueGuard<K, V>>>
    where
        K: Ord,
    {
        Request::new((Several::new(keys.into_iter().map(IntoKey::into_key)), ()), self)
    }

    /// Returns whether a key is locked. That may have changed by the time this returns.
    #[must_use]
    pub fn is_locked(&self, key: impl IntoKey<K>) -> bool {
        self.0.used_holder().is_some_and(|it| it.is_key_held(&Sited::here(key.into_key())))
    }

    /// Returns the keys that have a value or a guard, in no particular order. This waits for no guard.
    ///
    /// A key that is inserted or removed during the call may or may not be listed. Every other key is listed once.
    #[must_use]
    pub fn keys(&self) -> Vec<K> {
        self.1.get().map_or_else(Vec::new, Values::keys)
    }

    /// Returns the number of [`keys`](Self::keys), without visiting them. It is approximate while other threads use
    /// the map.
    #[must_use]
    pub fn len(&self) -> usize {
        self.1.get().map_or(0, Values::len)
    }

    /// Returns whether no key has a value or a guard.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Gives the memory that a burst of keys has left behind back to the OS, like
    /// [`KeyedLock::shrink_to_fit`](super::KeyedLock::shrink_to_fit). It also shrinks the hash tables of the values, and
    /// removes no entry.
    ///
    /// Each of those 128 tables has a mutex, so a request may wait while its table is copied. A table that is in use is
    /// left to the next call.
    ///
    /// # Example
    ///
    /// ```
    /// let map = leasehold::LockedMap::<u64, u64>::new();
    /// *map.lock(7).wait() = Some(1);
    /// drop(map.lock_all(0..20_000).wait());
    /// map.shrink_to_fit();
    /// assert_eq!(*map.lock(7).wait(), Some(1));
    /// ```
    pub fn shrink_to_fit(&self) {
        self.0.shrink_to_fit();
        if let Some(values) = self.1.get() {
            values.shrink_to_fit();
        }
    }

    /// Returns about how much memory the map uses, in bytes, like
    /// [`KeyedLock::memory_bytes`](super::KeyedLock::memory_bytes). It includes the entries, but no heap memory that a key
    /// or value owns.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes() + self.1.get().map_or(0, Values::bytes)
    }
}

impl<K: Key, V> LockedMap<K, V> {
    #[inline(always)]
    fn values(&self) -> &Values<K, V> {
        self.1.get_or_init(Values::new)
    }

    #[inline(always)]
    fn lend(&self, guard: Guard<K>, hash: u64) -> ValueGuard<K, V> {
        ValueGuard { value: self.values().lend(guard.key(), hash), guard }
    }

    fn lend_all(&self, guards: Vec<Guard<K>>, (): ()) -> Vec<ValueGuard<K, V>> {
        let hashed = guards.into_iter().map(|guard| (self.values().prepare(guard.key()), guard));
        hashed.map(|(hash, guard)| self.lend(guard, hash)).collect()
    }
}

impl<K, V> Default for LockedMap<K, V> {
    fn default() -> Self {
        Self(Inner::new(), OnceLock::new())
    }
}

impl<K, V> fmt::Debug for LockedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let len = self.1.get().map_or(0, Values::len);
        f.debug_struct("LockedMap").field("len", &len).finish_non_exhaustive()
    }
}

/// Exclusive access to a key of a [`LockedMap`], and to its value as an `Option<V>`.
///
/// Dropping it unlocks the key, and removes the entry if the value is `None`. There is no poisoning: after a panic, the
/// next guard finds the value as it was left. It does not borrow the map, and can move to another thread or be held
/// across `.await`. If it is leaked, the key stays locked.
///
/// As with a mutex, threads can share a guard only if they can share its value:
///
/// ```compile_fail,E0277
/// fn share<T: Sync>() {}
/// share::<leasehold::lock::ValueGuard<u64, std::cell::Cell<u8>>>();
/// ```
///
/// It is invariant in `V`, so it cannot store a value that does not live as long as the map:
///
/// ```compile_fail
/// # use leasehold::lock::ValueGuard;
/// fn shorten<'a>(guard: ValueGuard<u64, &'static str>) -> ValueGuard<u64, &'a str> { guard }
/// ```
#[must_use = "the key is unlocked as soon as the guard is dropped"]
pub struct ValueGuard<K: Key, V> {
    // Fields drop in order, so the value is returned before the key is unlocked.
    value: Loan<K, V>,
    guard: Guard<K>,
}

impl<K: Key, V> ValueGuard<K, V> {
    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &K {
        self.guard.key()
    }

    /// Returns the fencing token, like [`Guard::token`].
    #[must_use]
    pub fn token(&self) -> Token {
        self.guard.token()
    }
}

impl<K: Key, V> Deref for ValueGuard<K, V> {
    type Target = Option<V>;

    #[inline]
    fn deref(&self) -> &Option<V> {
        &self.value
    }
}

impl<K: Key, V> DerefMut for ValueGuard<K, V> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Option<V> {
        &mut self.value
    }
}

impl<K: Key + fmt::Debug, V: fmt::Debug> fmt::Debug for ValueGuard<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValueGuard").field("key", self.key()).field("value", &**self).finish()
    }
}

/// Implements the request for `$guards` on that for `$keys`. `$lend` adds the values once all keys are locked.
macro_rules! locked {
    ($guards:ty, $keys:ty, $hash:ty, $lend:ident) => {
        // With `V: 'static`, a task could not `join!` requests for boxed values: see `sync::proven`.
        // SAFETY: a guard is `Send` only if `V` is, and then the map is `Sync`.
        unsafe impl<K: Key, V> Locked for $guards {
            type Lock = LockedMap<K, V>;
            type Pending = (<$keys as Locked>::Pending, $hash);

            fn time(map: &Self::Lock) -> &Time {
                &map.0.time
            }

            #[inline(always)]
            fn limit((pending, _): &mut Self::Pending, limits: Limits) {
                <$keys>::limit(pending, limits);
            }

            #[inline(always)]
            fn set_backoff((pending, _): &mut Self::Pending, backoff: Backoff) {
                <$keys>::set_backoff(pending, backoff);
            }

            #[inline(always)]
            fn withdrawal((pending, _): &Self::Pending) -> Option<OnTimeout> {
                <$keys>::withdrawal(pending)
            }

            #[inline(always)]
            fn wait(
                map: &Self::Lock,
                (pending, hash): Self::Pending,
            ) -> Result<Self, AcquireError> {
                Ok(map.$lend(<$keys>::wait(&map.0, pending)?, hash))
            }

            #[inline(always)]
            fn poll(
                map: &Self::Lock,
                (pending, hash): &mut Self::Pending,
                cx: &mut Context<'_>,
            ) -> Poll<Result<Self, AcquireError>> {
                <$keys>::poll(&map.0, pending, cx).map_ok(|keys| map.$lend(keys, *hash))
            }
        }
    };
}

locked!(ValueGuard<K, V>, Guard<K>, u64, lend);
locked!(Vec<ValueGuard<K, V>>, Vec<Guard<K>>, (), lend_all);
