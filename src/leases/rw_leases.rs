//! `RwLeases`: private `Leases`, whose holders make only the requests of readers and writers.

use core::fmt;
use core::hash::BuildHasher;
use core::time::Duration;

use crate::clock::Clock;
#[cfg(feature = "distributed")]
use crate::grantor::Grantor;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::api::builder::LeasesBuilder;
use crate::leases::api::leases::Leases;
use crate::leases::common::ends::Ends;
use crate::leases::common::error::{RevokeError, Unreachable};
use crate::leases::common::reply::Reply;
use crate::leases::common::role::Group;
use crate::leases::permits::owners::all_ended;
use crate::leases::permits::request::RwHolder;
use crate::leases::report::deadlock::Deadlock;
use crate::leases::report::holdings::Holding;
use crate::leases::state::seam::Owners;
use crate::monitor::recording::Recording;
use crate::monitor::stats::Stats;
use crate::sync::std_arc::Arc;

/// A set of keyed read-write locks with a TTL. Each key has many readers or one writer, and each of them expires on its own.
///
/// Create one at startup and clone it. Clones share their leases. Separate instances in one process do not exclude each
/// other, and no instance excludes [`Leases`], even on the same backend. So take every lease on a resource from the same
/// type. The [manual](crate::docs::permits) covers fencing, fairness and limits.
///
/// | For | Use |
/// |---|---|
/// | string keys | `RwLeases::new()` |
/// | other keys | `RwLeases::<u64>::default()` |
/// | a custom clock, or manual sweeps | [`Leases::builder`], and then [`build_rw`](LeasesBuilder::build_rw) |
/// | tokio's paused clock | `RwLeases::on_tokio()`, with the feature `tokio` |
/// | leases shared between processes | [`RwLeases::on`], or `leasehold_postgres::connect(url).rw_leases()` |
/// | a simulated cluster | [`Cluster::rw_process`](crate::testing::cluster::Cluster::rw_process) |
///
/// # Example
///
/// ```
/// use leasehold::{Fenced, RwLeases};
/// use std::time::Duration;
///
/// let price = Fenced::new(10);
/// let me = RwLeases::new().holder("shop", Duration::from_secs(30));
/// let mut reader = me.shared("price").wait()?; // In async code: `.await?`
/// let token = reader.renew()?;
/// assert_eq!(price.read_shared(token, |price| *price)?, 10);
/// drop(reader); // Or it hangs, and expires.
///
/// let mut writer = me.exclusive("price").wait()?;
/// price.write(writer.renew()?, |price| *price = 12)?;
/// assert!(price.read_shared(token, |price| *price).is_err()); // A later writer has fenced this reader out.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # The types do not mix
///
/// A plain lease would exclude neither readers nor writers, so each type of holder has only its own requests:
///
/// ```
/// fn request(plain: leasehold::Holder, rw: leasehold::RwHolder) {
///     let _ = (plain.acquire("a"), rw.shared("b"), rw.exclusive("b"), rw.exclusive_all(["b"]));
/// }
/// ```
///
/// ```compile_fail,E0599
/// fn request(rw: leasehold::RwHolder) {
///     let _ = rw.acquire("a");
/// }
/// ```
///
/// ```compile_fail,E0599
/// fn request(plain: leasehold::Holder) {
///     let _ = plain.exclusive("a");
/// }
/// ```
///
/// ```compile_fail,E0599
/// # fn request(plain: leasehold::Holder) {
/// let _ = plain.shared("a");
/// # }
/// ```
///
/// ```compile_fail,E0599
/// # fn request(plain: leasehold::Holder) {
/// let _ = plain.exclusive_all(["a"]);
/// # }
/// ```
///
/// Nor does one type convert to the other:
///
/// ```compile_fail,E0277
/// fn convert(leases: leasehold::Leases) -> leasehold::RwLeases {
///     leases.into()
/// }
/// ```
#[doc(alias("RwLock", "read-write lock"))]
pub struct RwLeases<K: Key = String>(Leases<K>);

impl RwLeases {
    /// Creates in-process leases with `String` keys, like [`Leases::new`]. For other key types, use
    /// [`default`](Self::default).
    #[must_use]
    #[inline] // Not generic, so the library would compile it for every program.
    pub fn new() -> Self {
        Self(Leases::new())
    }
}

impl<K: Key> Default for RwLeases<K> {
    fn default() -> Self {
        Self(Leases::default())
    }
}

impl<K: Key, S: BuildHasher + Send + Sync + 'static, C: Clock> LeasesBuilder<K, S, C> {
    /// Creates [`RwLeases`], for readers and writers. They do not use the [`hasher`](Self::hasher).
    #[must_use]
    pub fn build_rw(self) -> RwLeases<K> {
        RwLeases(self.build())
    }
}

impl<K: Key> RwLeases<K> {
    /// Creates distributed leases, like [`Leases::on`]. They own the grantor: give other types their own connection.
    ///
    /// The [module](crate::permits#remote-backends) lists their stored keys.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{RwLeases, grantor::Timing, testing::store::Store};
    /// use std::time::Duration;
    ///
    /// let (store, timing) = (Store::new(), Timing::new(Duration::from_secs(60))?);
    /// let [here, there] = [(); 2].map(|()| RwLeases::<String>::on(store.connect(timing)));
    /// let _reader = here.holder("node 1", Duration::from_secs(30)).shared("price").wait()?;
    /// assert!(there.holder("node 2", Duration::from_secs(30)).exclusive("price").if_free().wait().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg(feature = "distributed")]
    pub fn on(grantor: impl Grantor<K>) -> Self {
        Self(Leases::on(grantor))
    }

    /// Creates in-process leases that follow the clock of the current tokio runtime, like [`Leases::on_tokio`].
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, or if its timers are disabled.
    #[must_use]
    #[cfg(feature = "tokio")]
    #[cfg_attr(docsrs, doc(cfg(feature = "tokio")))]
    pub fn on_tokio() -> Self {
        Self(Leases::on_tokio())
    }

    /// Takes over new leases, to which the caller keeps no other handle.
    #[cfg(feature = "testing")]
    pub(crate) fn wrap(leases: Leases<K>) -> Self {
        Self(leases)
    }

    /// Creates a holder whose leases have a TTL of `term`, like [`Leases::holder`].
    #[must_use]
    #[inline]
    pub fn holder(&self, name: impl Into<Arc<str>>, term: Duration) -> RwHolder<K> {
        RwHolder(self.0.holder(name, term))
    }

    /// Returns the name and mode of a key's readers, or of its writer. The result may be stale by the time you read it.
    ///
    /// A remote backend is asked about each of the key's 65 possible leases.
    pub fn owners(&self, key: impl IntoKey<K>) -> Reply<Result<Owners, Unreachable>> {
        self.0.owners_in(Group::ReadersAndWriter, &key.into_key())
    }

    /// Revokes the leases of a key's readers or writer, each like [`Leases::revoke`]. The reply is ready when the last of
    /// them has ended. Waiters are not affected.
    ///
    /// # Errors
    ///
    /// The reply is [`RevokeError::NotHeld`] if the key has no valid lease, and [`RevokeError::Unreachable`] if a remote
    /// backend did not respond.
    pub fn revoke(&self, key: impl IntoKey<K>, grace: Duration) -> Reply<Result<(), RevokeError>> {
        all_ended(self.0.revoke_in(Group::ReadersAndWriter, &key.into_key(), grace))
    }

    /// Revokes the leases of all holders, like [`Leases::revoke_all`].
    pub fn revoke_all(&self, grace: Duration) -> Reply<Result<(), Unreachable>> {
        self.0.revoke_all(grace)
    }

    /// Stops granting leases, like [`Leases::close`]. The reply completes when the last lease has ended.
    pub fn close(&self) -> Reply<Result<(), Unreachable>> {
        self.0.close()
    }

    /// Returns all held leases, oldest first, like [`Leases::holdings`].
    #[must_use]
    pub fn holdings(&self) -> Vec<Holding<K>> {
        self.0.holdings()
    }

    /// Returns wait-for cycles among holders, like [`Leases::deadlocks`].
    ///
    /// They include two readers that each want to write, and a reader that wants to read again behind a queued writer.
    #[must_use]
    pub fn deadlocks(&self) -> Vec<Deadlock<K>> {
        self.0.deadlocks()
    }

    /// Subscribes to an event for each lease that ends from now on, like [`Leases::ends`].
    #[must_use]
    pub fn ends(&self) -> Ends<K> {
        self.0.ends()
    }

    /// Subscribes with a buffer of the newest `capacity` events, like [`Leases::ends_bounded`].
    #[must_use]
    pub fn ends_bounded(&self, capacity: usize) -> Ends<K> {
        self.0.ends_bounded(capacity)
    }

    /// Starts recording grants, waits and ends of leases, like [`Leases::record`].
    #[must_use = "the recording ends when it is dropped"]
    pub fn record(&self, capacity: usize) -> Recording<K> {
        self.0.record(capacity)
    }

    /// Returns the metrics, like [`Leases::stats`]. They include the counts of [overruns](Stats::overruns) and of
    /// [unanswered](Stats::unanswered) requests.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.stats()
    }

    /// Runs the background work that is due, like [`Leases::sweep`]. Returns the time until the next sweep is due.
    pub fn sweep(&self) -> Option<Duration> {
        self.0.sweep()
    }

    /// Gives the memory that a burst has left behind back to the OS, like [`Leases::shrink_to_fit`].
    pub fn shrink_to_fit(&self) {
        self.0.shrink_to_fit();
    }

    /// Returns about how much memory these leases use in this process, in bytes, like [`Leases::memory_bytes`].
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }
}

impl<K: Key> Clone for RwLeases<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K: Key> fmt::Debug for RwLeases<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RwLeases").field(&self.0).finish()
    }
}

impl<K: Key> RwHolder<K> {
    /// Returns the leases that created this holder.
    #[must_use]
    pub fn leases(&self) -> RwLeases<K> {
        RwLeases(self.0.leases())
    }
}

#[cfg(any(test, feature = "_test_hooks"))]
mod test_hooks {
    //! Views that users do not have, so that one test harness drives every kind of lease.

    use super::{Key, Leases, RwHolder, RwLeases};
    use crate::leases::api::holder::Holder;

    #[doc(hidden)]
    impl<K: Key> Leases<K> {
        /// Returns the same leases, for readers and writers.
        #[must_use]
        pub fn as_rw(&self) -> RwLeases<K> {
            RwLeases(self.clone())
        }
    }

    #[doc(hidden)]
    impl<K: Key> Holder<K> {
        /// Returns the same holder, as a reader and writer.
        #[must_use]
        pub fn as_rw(&self) -> RwHolder<K> {
            RwHolder(self.clone())
        }
    }
}
