//! The two locks.

use core::fmt;
use core::time::Duration;

use super::guard::{Guard, ReadGuard, Single, WriteGuard};
use super::inner::Inner;
use super::report::Report;
use super::request::Request;
use super::several::Several;
use super::time::Time;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::key::sited::Sited;
use crate::leases::Leases;
use crate::sync::std_arc::Arc;

/// A mutex for each key, for threads and tasks. It never expires, and keys need no cleanup.
///
/// Share it in a `static` or an `Arc`. It is not reentrant: a caller that locks a key twice waits for itself. To let a
/// waiter take over from a holder that hangs, use [`Leases`] instead. See the [manual](crate::docs::lock).
///
/// # Example
///
/// ```
/// use leasehold::KeyedLock;
/// use std::time::Duration;
///
/// static INVOICES: KeyedLock<u64> = KeyedLock::new().warn_after(Duration::from_secs(10));
///
/// async fn pay(invoice: u64) {
///     let _guard = INVOICES.lock(invoice).await; // In a thread: `.wait()`
///     // No other caller pays this invoice now.
/// }
/// # pollster::block_on(pay(42));
/// ```
#[doc(alias("keyed mutex", "lock map", "named lock"))]
pub struct KeyedLock<K = String>(Inner<K>);

/// A read-write lock for each key, for threads and tasks. Otherwise it is like [`KeyedLock`].
///
/// Readers and writers share one FIFO queue, so a queued writer holds back later readers. A caller that reads a key
/// twice can therefore deadlock, and a reader cannot upgrade. A writer can [downgrade](WriteGuard::downgrade).
///
/// # Example
///
/// ```
/// use leasehold::KeyedRwLock;
///
/// static TABLES: KeyedRwLock = KeyedRwLock::new();
///
/// let readers = [TABLES.read("users").wait(), TABLES.read("users").wait()]; // In a task: `.await`
/// assert!(TABLES.try_write("users").is_none());
/// drop(readers);
/// let _writer = TABLES.write("users").wait();
/// assert!(TABLES.try_read("users").is_none());
/// ```
pub struct KeyedRwLock<K = String>(Inner<K>);

#[inline(always)]
#[track_caller]
fn one<G: Single>(lock: &Inner<G::Key>, key: impl IntoKey<G::Key>) -> Request<'_, G> {
    Request::new(G::request(lock.holder(), Sited::here(key.into_key())), lock)
}

#[inline]
#[track_caller]
fn several<G: Single<Key: Ord>>(
    lock: &Inner<G::Key>,
    keys: impl IntoIterator<Item: IntoKey<G::Key>>,
) -> Request<'_, Vec<G>> {
    Request::new(Several::new(keys.into_iter().map(IntoKey::into_key)), lock)
}

macro_rules! settings {
    ($($values:expr)?) => {
        /// Returns a lock with no key locked. It allocates on first use. A setting that changes later takes effect with
        /// the next request.
        #[must_use]
        pub const fn new() -> Self {
            Self(Inner::new() $(, $values)?)
        }

        /// Makes the lock [report](crate::docs::lock#reports) each guard that is held for longer than `limit`, and again
        /// when that is dropped (default: no reports). The guard keeps its key.
        ///
        /// A background thread scans the guards four times per `limit`, and at most every millisecond. So a guard is
        /// reported after 1 to 1.25 times the limit, and locking reads no clock. The next request starts the scans and the
        /// sweeper thread, and panics if the system cannot. Until then, guards that already exist are not reported.
        ///
        /// | Recipient | Gets | If the recipient blocks |
        /// |---|---|---|
        /// | the [callback](Self::on_report) | every report | reporting a held guard delays this lock's scans; reporting a dropped guard delays its unlock |
        /// | `tracing`, with the feature | warnings with `key`, `token`, `site`, `held_for`, `waiters` and `is_unpolled` | reporting a dropped guard delays the drop, after the unlock; a scan's callbacks wait up to 0.5 s |
        /// | standard error, if there is neither a callback nor a subscriber | up to 20 guards per second and 3 per key, and a count of the rest | lines are dropped |
        #[must_use]
        pub const fn warn_after(mut self, limit: Duration) -> Self {
            self.0.change().warn_after(limit);
            self
        }

        /// Makes warnings and standard error show keys with `Debug`. By default they show only strings, paths and common
        /// integers.
        ///
        /// # Example
        ///
        /// ```
        /// # use {leasehold::KeyedLock, std::time::Duration};
        /// static SEATS: KeyedLock<(u32, char)> = KeyedLock::new().warn_after(Duration::from_secs(10)).debug_keys();
        /// ```
        #[must_use]
        pub const fn debug_keys(mut self) -> Self
        where
            K: fmt::Debug,
        {
            self.0.change().callbacks.key_text = Some(|key| format!("{key:?}"));
            self
        }

        /// Sets a function that receives the reports of [`warn_after`](Self::warn_after).
        ///
        /// A guard's first report runs on a background thread, where blocking delays only this lock's reports. The
        /// second normally runs in the guard's drop, where blocking delays the unlock. A panic is caught.
        #[must_use]
        pub const fn on_report(mut self, callback: fn(&Report<K>)) -> Self {
            self.0.change().callbacks.function = Some(callback);
            self
        }

        /// Like [`on_report`](Self::on_report), for a closure that captures. This is not `const`. If both are set, both
        /// are called.
        #[must_use]
        pub fn on_report_with(
            mut self,
            callback: impl Fn(&Report<K>) + Send + Sync + 'static,
        ) -> Self {
            self.0.change().callbacks.closure = Some(Arc::new(callback));
            self
        }

        /// Makes reports and awaited timeouts use the clock and the sweeps of `leases`, for
        /// [tests](crate::docs::lock#testing). The lock shares no keys with them.
        ///
        /// # Example
        ///
        /// ```
        /// use leasehold::{KeyedLock, Leases, clock::ManualClock};
        /// use std::{sync::mpsc, time::Duration};
        ///
        /// let clock = ManualClock::new();
        /// let time = Leases::<u64>::builder().clock(clock.clone()).sweep_by_hand().build();
        /// let limit = Duration::from_secs(10);
        /// let (sender, stuck) = mpsc::channel();
        /// let lock = KeyedLock::<u64>::new().warn_after(limit).clock_of(&time);
        /// let lock = lock.on_report_with(move |report| _ = sender.send(report.key));
        ///
        /// let _guard = lock.lock(42).wait();
        /// for _ in 0..2 {
        ///     clock.advance(limit);
        ///     time.sweep();
        /// }
        /// assert_eq!(stuck.try_recv(), Ok(42));
        /// ```
        #[must_use]
        pub fn clock_of<Q: Key>(mut self, leases: &Leases<Q>) -> Self {
            self.0.change().time = Time::of(leases.timebase().clone());
            self
        }
    };
}

pub(super) use settings;

macro_rules! size {
    () => {
        /// Returns the number of keys that are locked. This visits every guard and waiter, and is approximate while
        /// other threads use the lock.
        #[must_use]
        pub fn len(&self) -> usize {
            self.0.len()
        }

        /// Returns whether [`len`](Self::len) is zero, without visiting every guard.
        #[must_use]
        pub fn is_empty(&self) -> bool {
            self.0.is_empty()
        }

        /// Gives the memory that a burst of keys has left behind back to the OS, like [`Leases::shrink_to_fit`].
        ///
        /// Other threads can lock and unlock meanwhile. The call blocks its own thread, for up to half a second after
        /// a million keys, so keep it off an async executor. A lock that was never used stays unallocated.
        /// The allocator may keep the heap of freed keys: see the [manual](crate::docs::operations#after-a-burst).
        ///
        /// # Example
        ///
        /// ```
        /// let lock = leasehold::KeyedLock::<u64>::new();
        /// drop(lock.lock_all(0..20_000).wait());
        /// let before = lock.memory_bytes();
        /// lock.shrink_to_fit();
        /// println!("{before} bytes before, {} after", lock.memory_bytes());
        /// ```
        pub fn shrink_to_fit(&self) {
            self.0.shrink_to_fit();
        }

        /// Returns about how much memory the lock uses, in bytes, like [`Leases::memory_bytes`]. That is zero until its
        /// first request.
        #[must_use]
        pub fn memory_bytes(&self) -> usize {
            self.0.memory_bytes()
        }
    };
}

impl<K: Key> KeyedLock<K> {
    settings!();

    /// Returns a request for a key. Await it or [wait](Request::wait) for it to get the guard.
    ///
    /// Waiters are served in FIFO order. A thread that finds the key locked spins and sleeps briefly before it queues, and
    /// can be overtaken meanwhile. [`strict_fifo`](Request::strict_fifo) turns that off.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[track_caller]
    pub fn lock(&self, key: impl IntoKey<K>) -> Request<'_, Guard<K>> {
        one(&self.0, key)
    }

    /// Locks a key if it is free. This never waits, so a task may call it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use]
    #[track_caller]
    pub fn try_lock(&self, key: impl IntoKey<K>) -> Option<Guard<K>> {
        self.lock(key).now_or_never()
    }

    /// Returns a request for several keys. It yields one guard for each distinct key, in ascending order.
    ///
    /// It locks them in that order, and keeps those that it has while it waits. So such requests cannot deadlock with
    /// each other. If it fails or is dropped, it unlocks them all.
    ///
    /// # Example
    ///
    /// ```
    /// let accounts = leasehold::KeyedLock::<u64>::new();
    /// let guards = accounts.lock_all([7, 3, 7]).wait();
    /// assert!(guards.iter().map(|guard| *guard.key()).eq([3, 7]));
    /// ```
    #[track_caller]
    pub fn lock_all<Q: IntoKey<K>>(
        &self,
        keys: impl IntoIterator<Item = Q>,
    ) -> Request<'_, Vec<Guard<K>>>
    where
        K: Ord,
    {
        several(&self.0, keys)
    }

    /// Returns whether a key is locked. That may have changed by the time this returns.
    #[must_use]
    pub fn is_locked(&self, key: impl IntoKey<K>) -> bool {
        self.0.used_holder().is_some_and(|it| it.is_key_held(&Sited::here(key.into_key())))
    }

    size!();
}

impl<K: Key> KeyedRwLock<K> {
    settings!();

    /// Returns a request for shared access to a key. It waits while a writer has the key or is queued for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[track_caller]
    pub fn read(&self, key: impl IntoKey<K>) -> Request<'_, ReadGuard<K>> {
        one(&self.0, key)
    }

    /// Returns a request for exclusive access to a key. It waits for all earlier readers and writers.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[track_caller]
    pub fn write(&self, key: impl IntoKey<K>) -> Request<'_, WriteGuard<K>> {
        one(&self.0, key)
    }

    /// Locks a key for reading if no writer has it or is queued for it. This never waits.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use]
    #[track_caller]
    pub fn try_read(&self, key: impl IntoKey<K>) -> Option<ReadGuard<K>> {
        self.read(key).now_or_never()
    }

    /// Locks a key for writing if it is free. This never waits.
    #[cfg_attr(not(debug_assertions), inline(always))]
    #[must_use]
    #[track_caller]
    pub fn try_write(&self, key: impl IntoKey<K>) -> Option<WriteGuard<K>> {
        self.write(key).now_or_never()
    }

    /// Returns a request to read several keys, like [`KeyedLock::lock_all`]. To mix reads and writes without deadlock,
    /// lock the keys one by one in ascending order.
    #[track_caller]
    pub fn read_all<Q: IntoKey<K>>(
        &self,
        keys: impl IntoIterator<Item = Q>,
    ) -> Request<'_, Vec<ReadGuard<K>>>
    where
        K: Ord,
    {
        several(&self.0, keys)
    }

    /// Returns a request to write several keys, like [`KeyedLock::lock_all`].
    #[track_caller]
    pub fn write_all<Q: IntoKey<K>>(
        &self,
        keys: impl IntoIterator<Item = Q>,
    ) -> Request<'_, Vec<WriteGuard<K>>>
    where
        K: Ord,
    {
        several(&self.0, keys)
    }

    /// Returns whether a key has a reader or a writer. That may have changed by the time this returns.
    #[must_use]
    pub fn is_locked(&self, key: impl IntoKey<K>) -> bool {
        self.0.used_holder().is_some_and(|it| it.is_rw_locked(&Sited::here(key.into_key())))
    }

    size!();
}

macro_rules! traits {
    ($($name:ident),*) => {$(
        impl<K> Default for $name<K> {
            fn default() -> Self {
                Self(Inner::new())
            }
        }

        impl<K> fmt::Debug for $name<K> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut fields = f.debug_struct(stringify!($name));
                fields.field("len", &self.0.len());
                #[cfg(miri)]
                fields.field("leases", &self.0.leases());
                fields.finish_non_exhaustive()
            }
        }
    )*};
}

traits!(KeyedLock, KeyedRwLock);

#[cfg(leasehold_loom)]
impl<K: Key> KeyedRwLock<K> {
    /// Makes the index grow, for models.
    #[doc(hidden)]
    pub fn grow_index(&self) {
        self.0.holder().leases().grow_index();
    }

    /// Makes the index return to its first level, for models.
    #[doc(hidden)]
    pub fn return_index(&self) {
        self.0.holder().leases().return_index();
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle, leasehold_tiny))))]
mod tests {
    use super::{Inner, KeyedLock, KeyedRwLock};

    /// Locks have no sweeper, and their public API does not show the level.
    fn returns_after_a_burst<G>(lock: &Inner<u64>, try_lock: impl Fn(u64) -> Option<G>) {
        let state = || format!("{:?}", lock.holder().leases());
        let mut guards = Vec::from_iter((0..10_000).rev().map(|key| try_lock(key).unwrap()));
        assert!(state().contains("index_level: 1"), "{}", state());

        guards.drain(..10_000 - 20);
        (0..150_000).for_each(|n| drop(try_lock(20 + n % 100).unwrap()));
        assert!(state().contains("index_level: 0"), "{}", state());
        assert!((0..20).all(|key| try_lock(key).is_none()));
    }

    #[test]
    fn locks_return_to_the_first_level_of_their_index() {
        let lock = KeyedLock::<u64>::new();
        returns_after_a_burst(&lock.0, |key| lock.try_lock(key));
        let lock = KeyedRwLock::<u64>::new();
        returns_after_a_burst(&lock.0, |key| lock.try_write(key));
    }
}
