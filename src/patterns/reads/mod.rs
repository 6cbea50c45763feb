//! Read leases: serving reads from memory while a lease is valid.
//!
//! A lease's holder publishes a value, such as a price list or an account's state. While the lease is valid, other
//! threads read that value directly, without a round trip to the holder. Otherwise they are redirected to the current
//! holder, or fall back to a function that fetches the authoritative value.
//!
//! ```
//! use leasehold::reads::ReadLease;
//! use leasehold::Leases;
//! use std::{collections::HashMap, time::Duration};
//!
//! let leases = Leases::new();
//! let prices = ReadLease::new();
//!
//! let lease = leases.holder("node 1", Duration::from_secs(10)).acquire("prices").wait()?;
//! prices.serve(&lease, HashMap::from([("tea", 3)]))?;
//!
//! let answer = prices.read(|prices| prices["tea"])?; // On any thread.
//! assert_eq!(answer.value, 3);
//!
//! drop(lease);
//! assert!(prices.read(|prices| prices["tea"]).is_err());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! See the [manual](crate::docs::reads).

mod drain;
mod owner;

use core::error::Error;
use core::fmt;
use core::future::poll_fn;
use core::ops::Deref;
use core::task::Waker;
use core::time::Duration;

use crossbeam_utils::CachePadded;

use self::drain::{Readers, Round, RoundId};
use self::owner::RemoteOwner;
use crate::grantor::OpenError;
use crate::id::Token;
use crate::key::Key;
use crate::leases::{Cause, Connection, Lease, Leases, Lost, Reply, Unreachable, Watch};
use crate::sync::Lock;
use crate::sync::lanes::Lanes;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicU16, Ordering};
use crate::threads::processors::processors;

/// A value that any thread can read while the lease of its holder is valid. Clones share the value.
/// [The module](crate::reads) has an example.
///
/// The holder [serves](Self::serve) the value under its lease. A read checks the lease and never extends it. Readers do
/// not contend, because each thread writes only to its own cache line.
///
/// Serve a `ReadLease` only under leases on one key, because it compares their tokens.
pub struct ReadLease<T, K: Key = String> {
    shared: Arc<Shared<T, K>>,
}

struct Shared<T, K: Key> {
    /// A thread that changes what is served locks this first, and then the stripes.
    latest: Lock<Latest<T, K>>,
    /// What is served, as the threads of each stripe have last seen it.
    stripes: Box<[Stripe<T, K>]>,
    readers: Arc<Readers>,
    /// The key and its holder in any process, if this was made by `on`.
    remote: Option<(K, Arc<RemoteOwner>)>,
}

struct Latest<T, K: Key> {
    served: Option<Arc<Served<T, K>>>,
    /// The last lease under which anything was served.
    watch: Option<Watch<K>>,
    /// All rounds until this one have begun or will never begin.
    last: Option<RoundId>,
}

/// Each stripe has an `Arc` of its own around the common one. Its readers count themselves there.
type Stripe<T, K> = CachePadded<Lock<Option<Inside<T, K>>>>;
type Inside<T, K> = Arc<CachePadded<Arc<Served<T, K>>>>;

/// What was taken out. It is dropped when no lock is held, as that may run the value's own code.
type Former<T, K> = (Vec<Option<Inside<T, K>>>, Option<Arc<Served<T, K>>>);

/// A value and the lease under which it is served. It lives as long as it is served, or readers are inside.
struct Served<T, K: Key> {
    value: T,
    watch: Watch<K>,
    /// The last field: it reports that the readers have left after the value was dropped.
    round: Round,
}

/// Returns the number of stripes: as many as threads that are likely to read at the same time.
fn stripes() -> usize {
    // Asking the system takes longer than all the rest. A `OnceLock` would hang a process that is forked meanwhile.
    static STRIPES: AtomicU16 = AtomicU16::new(0);
    // Each lock is a step of a model.
    if cfg!(leasehold_loom) {
        return 2;
    }
    // Relaxed, both: any thread's result will do.
    let mut stripes = STRIPES.load(Ordering::Relaxed);
    if stripes == 0 {
        stripes = (4 * processors()).min(64) as u16;
        STRIPES.store(stripes, Ordering::Relaxed);
    }
    stripes.into()
}

impl<T, K: Key> ReadLease<T, K> {
    /// Creates a read lease that serves no value yet.
    #[must_use]
    pub fn new() -> Self {
        Self::with_remote(None)
    }

    fn with_remote(remote: Option<(K, Arc<RemoteOwner>)>) -> Self {
        let latest = Lock::new(Latest { served: None, watch: None, last: None });
        let stripes = (0..stripes()).map(|_| CachePadded::new(Lock::new(None))).collect();
        Self { shared: Arc::new(Shared { latest, stripes, readers: Readers::new(), remote }) }
    }

    /// Publishes a value under a lease, replacing the previous one. Call this after loading the value, and for each
    /// replacement. Changes through interior mutability need no further call.
    ///
    /// A read that begins after this returns gets the new value.
    ///
    /// A remote lease must be [pinned](crate::docs::reads#pinned-leases) first. Those of leaders and shards are, and so
    /// is one that was requested after [`on`](ReadLease::on). For any other, this sends the pin without blocking, and reads
    /// are redirected until it is stored. [`refresh`](Self::refresh) waits for that.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended. A later holder's value is left unchanged.
    ///
    /// # Panics
    ///
    /// Panics if the lease's key is not the one given to [`on`](ReadLease::on), or if its token reveals that it is for
    /// a different key than an earlier lease.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::ReadLease;
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let count = ReadLease::new();
    /// let mut lease = Leases::new().holder("node 1", Duration::from_secs(10)).acquire("count").wait()?;
    /// for number in 1..=3 {
    ///     lease.renew()?;
    ///     count.serve(&lease, number)?;
    /// }
    /// assert_eq!(count.read(|count| *count)?.value, 3);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn serve(&self, lease: &Lease<K>, value: T) -> Result<Token, Lost> {
        if let Some((key, _)) = &self.shared.remote {
            assert!(lease.key() == key, "this read lease was opened for a different key");
        }
        let token = lease.check()?;
        let round = Readers::begin(&self.shared.readers, token);
        let id = round.id;
        let served = Arc::new(Served { value, watch: lease.watch(), round });
        served.watch.pin();
        let mut latest = self.shared.latest.lock();
        if let Some((newest, _)) = latest.last.filter(|last| *last >= id) {
            drop(latest);
            // Another thread was faster: with a later value of the same lease, or this lease was revoked or is over.
            let checked = lease.check();
            let is_one_resource = checked.is_err() || newest == token;
            assert!(
                is_one_resource,
                "a read lease is for one resource, and this lease is on another"
            );
            return checked;
        }
        latest.last = Some(id);
        let former = self.shared.clear(&mut latest);
        let watch = latest.watch.replace(lease.watch());
        latest.served = Some(served);
        drop(latest);
        drop((former, watch));
        Ok(token)
    }

    /// Reads the value, and then checks the lease under which it is served.
    ///
    /// `read` may run even though the lease has ended. Its result is then discarded.
    ///
    /// # Errors
    ///
    /// [`Redirect`] if no valid lease serves the value here. It names the current holder, if known.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::{ReadLease, Source};
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let count = ReadLease::new();
    /// let lease = leases.holder("node 1", Duration::from_secs(10)).acquire("count").wait()?;
    /// count.serve(&lease, 7)?;
    /// let answer = count.read(|count| count + 1)?;
    /// assert_eq!((answer.value, answer.source), (8, Source::Lease(lease.token())));
    ///
    /// drop(lease);
    /// let _next = leases.holder("node 2", Duration::from_secs(10)).acquire("count").wait()?;
    /// assert_eq!(count.read(|count| count + 1).unwrap_err().to.as_deref(), Some("node 2"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> Result<Answer<R>, Redirect> {
        if let Some(inside) = self.shared.enter() {
            let value = read(&inside.value);
            if let Ok(token) = inside.watch.check() {
                return Ok(Answer { value, source: Source::Lease(token) });
            }
        }
        Err(self.redirect())
    }

    /// Reads the value if a valid lease serves it. Otherwise calls `confirm`, which should ask the holder or a
    /// database.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::{ReadLease, Source};
    ///
    /// let count = ReadLease::<u32>::new();
    /// let answer = count.read_or(|count| *count, |_| 5); // No holder serves the value.
    /// assert_eq!((answer.value, answer.source), (5, Source::Confirmed));
    /// ```
    pub fn read_or<R>(
        &self,
        read: impl FnOnce(&T) -> R,
        confirm: impl FnOnce(Redirect) -> R,
    ) -> Answer<R> {
        let confirmed = |to| Answer { value: confirm(to), source: Source::Confirmed };
        self.read(read).unwrap_or_else(confirmed)
    }

    /// Reads the value if a valid lease serves it, and otherwise awaits `confirm`, which asks the holder or a database.
    ///
    /// # Cancel safety
    ///
    /// If `confirm` is cancel safe, so is this.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::ReadLease;
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    /// # runtime.block_on(async {
    /// let count = ReadLease::<u32>::new();
    /// let answer = count.read_or_async(|count| *count, async |_| 5).await;
    /// assert_eq!(answer.value, 5);
    /// # });
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn read_or_async<R>(
        &self,
        read: impl FnOnce(&T) -> R,
        confirm: impl AsyncFnOnce(Redirect) -> R,
    ) -> Answer<R> {
        match self.read(read) {
            Ok(answer) => answer,
            Err(to) => Answer { value: confirm(to).await, source: Source::Confirmed },
        }
    }

    /// Returns a read guard, for reads that must not overlap with the next holder's work. [`revoke`](Self::revoke) and
    /// [`drain`](Self::drain) wait until the guard is dropped.
    ///
    /// The lease is valid when the guard is created, but can end while it is held: see [`Reading::check`].
    ///
    /// # Errors
    ///
    /// [`Redirect`]: no valid lease serves the value here.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::ReadLease;
    /// use leasehold::Leases;
    /// use std::{thread, time::Duration};
    ///
    /// let files = ReadLease::new();
    /// let lease = Leases::new().holder("node 1", Duration::from_secs(10)).acquire("files").wait()?;
    /// files.serve(&lease, vec!["a", "b"])?;
    ///
    /// let reading = files.enter()?;
    /// let revoked = files.revoke(Duration::ZERO);
    /// thread::spawn(move || {
    ///     println!("{} files", reading.len());
    ///     // The section ends here.
    /// });
    /// revoked.wait();
    /// // No thread reads the files any more.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn enter(&self) -> Result<Reading<T, K>, Redirect> {
        let entered = self.shared.enter().filter(|inside| inside.watch.check().is_ok());
        entered.map(|inside| Reading { inside }).ok_or_else(|| self.redirect())
    }

    /// Revokes the serving lease. The reply completes when all read guards from that lease and earlier ones have been
    /// dropped. The revocation proceeds even if you drop the reply.
    ///
    /// The holder has `grace` to finish, during which reads are still served. Readers have no time limit.
    pub fn revoke(&self, grace: Duration) -> Reply<()>
    where
        T: Send + Sync + 'static,
    {
        let Some(watch) = self.shared.latest.lock().watch.clone() else {
            return Reply::new(async {});
        };
        watch.revoke(grace);
        let shared = self.shared.clone();
        Reply::new(async move {
            let last = (watch.token(), u64::MAX);
            watch.key_free().await;
            shared.end_until(last);
            shared.readers.all_left(last).await;
        })
    }

    /// Waits until all read guards from leases before this one have been dropped. A new holder calls this before it
    /// changes external state that those readers may still use, such as a file.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::ReadLease;
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let files = ReadLease::new();
    /// let old = leases.holder("node 1", Duration::from_secs(10)).acquire("files").wait()?;
    /// files.serve(&old, vec!["a", "b"])?;
    /// drop(old);
    ///
    /// let new = leases.holder("node 2", Duration::from_secs(10)).acquire("files").wait()?;
    /// files.drain(&new).wait();
    /// // Now the files can be replaced.
    /// files.serve(&new, vec!["c"])?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn drain(&self, lease: &Lease<K>) -> Reply<()> {
        let last = (lease.token(), 0);
        self.shared.end_until(last);
        Reply::new(self.shared.readers.all_left(last))
    }

    /// Fetches the current state from the grantor. Once the reply is ready, redirects reflect
    /// every grant and release before this call, and a value that was [served](Self::serve) before it can be read while its
    /// lease is valid. In process, it is ready at once.
    ///
    /// # Errors
    ///
    /// [`Unreachable`]: the grantor did not respond.
    pub fn refresh(&self) -> Reply<Result<(), Unreachable>> {
        let owner = self.shared.remote.as_ref().map(|(_, owner)| owner.poller.refresh());
        let watch = self.shared.latest.lock().watch.clone();
        Reply::new(async {
            if let Some(owner) = owner {
                owner.await?;
            }
            let Some(watch) = watch.filter(|it| it.check().is_ok()) else { return Ok(()) };
            let pinned = poll_fn(|cx| watch.poll_pinned(cx.waker()));
            match watch.ended().unless_over(pinned).await {
                Err(lost) if lost.cause == Cause::Unreachable => Err(Unreachable),
                _ => Ok(()),
            }
        })
    }

    /// Returns the error that names the present holder.
    #[cold]
    fn redirect(&self) -> Redirect {
        let watch = self.shared.latest.lock().watch.clone();
        let local = watch.as_ref().and_then(Watch::present_owner);
        let remote = || self.shared.remote.as_ref()?.1.later_than(watch.map(|it| it.token()));
        Redirect { to: local.or_else(remote) }
    }
}

impl<T: Send + Sync + 'static> ReadLease<T> {
    /// Creates a read lease for `key` whose [`Redirect`] also names holders in other processes. The reply is ready when
    /// the current holder is known. This works with every grantor.
    ///
    /// Acquire `key` from the same `leases` as usual. While the read lease exists, that
    /// [pins](crate::docs::reads#pinned-leases) the lease. The value stays in the holder's process: see [across
    /// processes](crate::docs::reads#across-processes).
    ///
    /// # Errors
    ///
    /// [`OpenError`]: the leases have no grantor, or it does not respond.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::ReadLease;
    /// use std::time::Duration;
    ///
    /// # use leasehold::{Leases, grantor::Timing, testing::store::Store};
    /// # let (store, timing) = (Store::new(), Timing::new(Duration::from_secs(60))?);
    /// # let [here, there] = [(); 2].map(|()| Leases::on(store.connect(timing)));
    /// let price = ReadLease::on(&here, "price").wait()?;
    /// let follower = ReadLease::<u32>::on(&there, "price").wait()?; // In another process.
    ///
    /// let lease = here.holder("node 1", Duration::from_secs(30)).acquire("price").wait()?;
    /// price.serve(&lease, 3)?;
    /// follower.refresh().wait()?;
    /// assert_eq!(follower.read(|price| *price).unwrap_err().to.as_deref(), Some("node 1"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use = "the reply contains the read lease"]
    pub fn on(leases: &Leases, key: &str) -> Reply<Result<Self, OpenError>> {
        let (connection, key) = (Connection::of(leases), key.to_owned());
        Reply::new(async {
            let owner = RemoteOwner::new(connection.ok_or(OpenError::InProcess)?, key.clone());
            owner.poller.refresh().await?;
            Ok(Self::with_remote(Some((key, owner))))
        })
    }
}

impl<T, K: Key> Shared<T, K> {
    /// Returns what is served, for a reader that is inside as long as it keeps the result.
    #[inline]
    fn enter(&self) -> Option<Inside<T, K>> {
        let stripe = &self.stripes[Lanes::ReadLeases.current(self.stripes.len())];
        let locked = stripe.try_lock().unwrap_or_else(|| {
            // Another thread uses this stripe, so later reads go to another one.
            Lanes::ReadLeases.leave(self.stripes.len());
            stripe.lock()
        });
        let inside = locked.clone();
        drop(locked);
        inside.or_else(|| self.enter_first(stripe))
    }

    /// Puts what is served into a stripe, for its first reader since then, and returns it.
    #[cold]
    fn enter_first(&self, stripe: &Stripe<T, K>) -> Option<Inside<T, K>> {
        let latest = self.latest.lock();
        let served = latest.served.as_ref()?;
        // Until the lease is pinned, a successor can take it over unnoticed. It stays pinned, so later reads need not ask.
        if served.watch.poll_pinned(Waker::noop()).is_pending() {
            return None;
        }
        let inside = Arc::new(CachePadded::new(served.clone()));
        // Under both locks, so that a value that is no longer served does not come back. The stripe is empty, or
        // another of its threads has just put the same value there.
        let former = stripe.lock().replace(inside.clone());
        drop(latest);
        drop(former);
        Some(inside)
    }

    /// Takes out what is served. Readers that enter later do not find it.
    fn clear(&self, latest: &mut Latest<T, K>) -> Former<T, K> {
        let insides: Vec<_> = self.stripes.iter().map(|stripe| stripe.lock().take()).collect();
        (insides, latest.served.take())
    }

    /// Ends all rounds up to `last`: what they serve is taken out, and none of them can begin from now on.
    fn end_until(&self, last: RoundId) {
        let mut latest = self.latest.lock();
        latest.last = latest.last.max(Some(last));
        if latest.served.as_ref().is_some_and(|served| served.round.id <= last) {
            let former = self.clear(&mut latest);
            drop(latest);
            drop(former);
        }
    }
}

impl<T, K: Key> Clone for ReadLease<T, K> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<T, K: Key> Default for ReadLease<T, K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T, K: Key> fmt::Debug for ReadLease<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let watch = self.shared.latest.lock().watch.clone();
        f.debug_struct("ReadLease").field("lease", &watch).finish_non_exhaustive()
    }
}

/// A read guard. Created by [`ReadLease::enter`].
///
/// It dereferences to the value that was served when it was created. A [revocation](ReadLease::revoke) waits for it, so
/// hold it as briefly as a lock.
#[must_use = "the section ends when this is dropped"]
pub struct Reading<T, K: Key = String> {
    inside: Inside<T, K>,
}

impl<T, K: Key> Reading<T, K> {
    /// Returns the lease's token if it is still valid. Call this after reading: if it succeeds, the value was read
    /// under the lease.
    ///
    /// # Errors
    ///
    /// [`Lost`] if the lease has ended.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::reads::ReadLease;
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let count = ReadLease::new();
    /// let lease = Leases::new().holder("node 1", Duration::from_secs(10)).acquire("count").wait()?;
    /// count.serve(&lease, 7)?;
    /// let reading = count.enter()?;
    /// assert_eq!((*reading, reading.check()?), (7, lease.token()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn check(&self) -> Result<Token, Lost> {
        self.inside.watch.check()
    }
}

impl<T, K: Key> Deref for Reading<T, K> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.inside.value
    }
}

impl<T: fmt::Debug, K: Key> fmt::Debug for Reading<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reading").field(&self.inside.value).finish()
    }
}

/// The result of a read, and its source. Returned by [`ReadLease::read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer<R> {
    /// The return value of `read` or `confirm`.
    pub value: R,
    /// Where it was served from.
    pub source: Source,
}

/// The source of a read's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// It was read from memory, and the lease with this token was valid afterwards.
    Lease(Token),
    /// No valid lease served the value, and the caller's `confirm` returned the result.
    Confirmed,
}

/// The error of a read when no valid lease serves the value here.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redirect {
    /// The name of the current holder, to which to send the read. `None` if the key is free or this process does not
    /// know its holder. Without [`ReadLease::on`], only local holders are known, and only once a value has been served.
    pub to: Option<Arc<str>>,
}

impl fmt::Display for Redirect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to {
            Some(holder) => write!(f, "the value is not served here: ask {holder}"),
            None => f.write_str(
                "the value is not served, as no holder has it: try again, or acquire its lease",
            ),
        }
    }
}

impl Error for Redirect {}
