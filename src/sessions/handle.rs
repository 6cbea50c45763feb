//! The sessions as programs use them.

use core::borrow::Borrow;
use core::fmt;
use core::hash::Hash;
use core::time::Duration;

use super::error::{SessionError, TryInsertError};
use super::expiries::Expiries;
use super::insert::Insert;
use super::loan::Loan;
use super::session::Session;
use super::shared::Shared;
use super::start::{self, Upsert};
use super::token::SessionToken;
use crate::counters::stripes::Counter;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::monitor::stats::Stats;
use crate::sync::std_arc::Arc;
use crate::table::engine::sessions::Wanted;
use crate::table::engine::sessions::fast_path::Found;
use crate::table::store::word::Cause;

/// A concurrent map of leases for clients that come back with a key and a token. Each has a value, and expires exactly
/// one TTL after its insert or its last renewal. Clones are the same map.
///
/// At its deadline a session is gone for every call, and its key is free. Each value comes out exactly once: from
/// [`remove`](Self::remove), from [`revoke`](Self::revoke), or as an [expiry](Self::expired).
/// Dropping the last clone drops the values of the live sessions. Any TTL is valid:
/// [`Duration::ZERO`] expires at once, and [`Duration::MAX`] never. The [manual](crate::docs::sessions) has the other
/// guarantees, and the pitfalls.
///
/// # Closures
///
/// Calls that use a session's value take turns, as with a mutex per key. So `remove`, `revoke` and `list` wait for a
/// running closure, until it returns or its session expires. Renewals and other keys do not. After a panic the session goes
/// on, with the value as the closure left it.
///
/// A call that has waited briefly is handed the value, in FIFO order, so a busy thread cannot starve it.
///
/// A closure may use other keys. If it uses its own value through the `Sessions`, that call panics instead of
/// deadlocking. Two closures that use each other's keys deadlock until one of the sessions expires.
///
/// # Limits
///
/// - A TTL counts from a moment during the call, so a client should count from when it sent its request. If the thread is
///   preempted, that moment may be before the pause. It is not before another call that has moved the deadline, unless
///   further calls have put that back to the same microsecond.
/// - TTLs are rounded down to about a microsecond. Above 13 days the deadline is rounded up to about a millisecond, and
///   beyond 38 years it may be rounded up to about a second.
/// - A call that finds a session expired ends it, under the lock of the expiries.
/// - The hasher is fast and randomly seeded, but not cryptographic. Keys are cloned when the table grows, so prefer
///   `Arc<str>` to long `String`s.
/// - A few thousand keys of ended sessions can stay until others need their room. The rest are dropped
///   within six minutes.
/// - Forked children that inherit a `Sessions` issue equal tokens from it. Create it after the fork. Likewise, two
///   clones of a process's snapshot issue the same tokens, unless each creates its `Sessions` after the restore.
///
/// # Example
///
/// ```
/// use leasehold::Sessions;
/// use leasehold::clock::ManualClock;
/// use leasehold::sessions::SessionError;
/// use std::time::Duration;
///
/// let clock = ManualClock::new(); // In production: `Sessions::new()`
/// let workers = Sessions::<String, Vec<u32>>::with_clock(clock.clone());
/// let expired = workers.expired();
/// let ttl = Duration::from_secs(5);
///
/// let token = workers.try_insert("ann", vec![], ttl)?;
/// workers.renew("ann", token, ttl)?; // The heartbeat.
/// workers.update("ann", token, |jobs| jobs.push(7))?;
///
/// clock.advance(ttl); // Ann has vanished.
/// assert_eq!(workers.renew("ann", token, ttl), Err(SessionError::Expired));
/// assert_eq!(expired.try_recv().unwrap().value, [7]); // Queue her jobs again.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias("session store", "lease server", "ttl map", "heartbeat"))]
pub struct Sessions<K, V>(pub(super) Arc<Shared<K, V>>);

impl<K: Key, V: Send + 'static> Sessions<K, V> {
    /// Starts a session that expires after `ttl`, and returns its token. It never overtakes a waiting
    /// [`insert`](Self::insert).
    ///
    /// # Errors
    ///
    /// [`TryInsertError`], with the value: the key has a session, or there is no room.
    ///
    /// # Example
    ///
    /// ```
    /// # use std::time::Duration;
    /// let locks = leasehold::Sessions::<String, &str>::new();
    /// locks.try_insert("report.pdf", "ann", Duration::from_secs(30))?;
    /// let held = locks.try_insert("report.pdf", "bob", Duration::from_secs(30)).unwrap_err();
    /// assert!(held.remaining() <= Some(Duration::from_secs(30)));
    /// assert_eq!((held.into_value(), locks.get("report.pdf")), ("bob", Some("ann")));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[allow(clippy::missing_panics_doc, reason = "only a session that starts takes the value")]
    pub fn try_insert(
        &self,
        key: impl IntoKey<K>,
        value: V,
        ttl: Duration,
    ) -> Result<SessionToken, TryInsertError<V>> {
        let shared = &*self.0;
        let key = key.into_key();
        let hash = shared.table.engine.locate_new(&key);
        // Without a sweeper, calls still find expired sessions. The next insert tries to start it again.
        shared.ensure_sweeper();
        let mut value = Some(value);
        let started = start::try_start(shared, hash, &key, &mut value, shared.ticks(ttl));
        // Before the error has the value: a return value leaks if a local's destructor panics.
        drop(key);
        match started {
            Ok(token) => Ok(shared.token(token)),
            Err(why) => {
                Err(start::reject(shared, why, value.expect("a failed insert has its value")))
            }
        }
    }

    /// Renews a key's session or starts one, and passes its value to a [closure](Self#closures). It needs no token.
    ///
    /// This waits for its turn with the value, and the session can expire meanwhile. Only then does it set the deadline to
    /// `ttl` from now, and run `act`: exactly once, even if `ttl` is zero. `act` gets `None`
    /// if the key has no session. Only then is the key cloned. What `act` leaves decides the rest, also if it panics:
    ///
    /// | `act` leaves | The key had a session | It had none |
    /// |---|---|---|
    /// | `Some` | the session continues, with its token | a session starts |
    /// | `None` | the session is removed, without an expiry | nothing starts |
    ///
    /// Calls for one key take turns, so only one creates the value. Meanwhile the key is reserved and counts towards the
    /// capacity: calls that need the value wait, `contains_key` returns `false`, and `try_insert` fails.
    ///
    /// If `act` outlasts the TTL, it loses the key, and the value that it leaves arrives as an [expiry](Self::expired).
    /// So it does if it takes more than 13 days to create a value, or the clock jumps that far meanwhile.
    ///
    /// # Errors
    ///
    /// [`TryInsertError`], only if the key has no session: there is no room, or a waiting [`insert`](Self::insert) has
    /// reserved the key. The closure has not run.
    ///
    /// # Example
    ///
    /// ```
    /// # use std::time::Duration;
    /// let visits = leasehold::Sessions::<String, u32>::new();
    /// let idle = Duration::from_secs(30);
    /// for _ in 0..3 {
    ///     visits.upsert("ann", idle, |count| *count.get_or_insert(0) += 1)?;
    /// }
    /// assert_eq!(visits.upsert("ann", idle, Option::take)?, Some(3));
    /// assert!(visits.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias("entry", "get_or_insert", "compute", "touch"))]
    pub fn upsert<Q, R>(
        &self,
        key: &Q,
        ttl: Duration,
        act: impl FnOnce(&mut Option<V>) -> R,
    ) -> Result<R, TryInsertError<()>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
        for<'k> &'k Q: IntoKey<K>,
    {
        let shared = &*self.0;
        let at = shared.table.engine.locate(key);
        let ticks = shared.ticks(ttl);
        let extend = |found: &Found<'_, K>| shared.table.extend_fast(found, ticks);
        // The page is not protected while the closure runs.
        let borrowed =
            shared.borrow_fast(at, Wanted::Session, extend).map(|(borrowed, _)| borrowed);
        let mut upsert = match borrowed {
            Some(borrowed) => Upsert::of_session(shared, borrowed),
            None => {
                Upsert::begin(shared, at, ticks).map_err(|why| start::reject(shared, why, ()))?
            }
        };
        Ok(act(upsert.loan.value()))
    }

    /// Starts a session once its key is free. Await the result, or call [`wait`](Insert::wait).
    ///
    /// Inserts of one key are served in FIFO order, from their first poll. The TTL counts from when the token is
    /// returned. Until then the key is reserved: it has no session, but `try_insert` fails. An insert that is not polled
    /// within its TTL or 10 s after its turn has come goes to the back of the queue. The other inserts are woken then, and have
    /// nine tenths of that time to keep their places. A waiting insert reserves no room, so it can fail with `Full` when its
    /// turn comes.
    ///
    /// # Example
    ///
    /// ```
    /// # use std::time::Duration;
    /// let locks = leasehold::Sessions::<u64, &str>::new();
    /// let first = locks.try_insert(7, "ann", Duration::from_millis(10))?;
    /// let insert = locks.insert(7, "bob", Duration::from_secs(30)).timeout(Duration::from_secs(60));
    /// assert!(insert.wait()? > first); // In async code: `.await?`
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn insert(&self, key: impl IntoKey<K>, value: V, ttl: Duration) -> Insert<'_, K, V> {
        Insert::new(&self.0, key.into_key(), value, ttl)
    }

    /// Sets a session's deadline to `ttl` from now, which may be earlier than before. On a live session this is one CAS,
    /// and takes no lock unless it must wake the sweeper.
    ///
    /// # Errors
    ///
    /// [`SessionError`]: the session has ended, or the token is not its token.
    #[inline]
    pub fn renew<Q>(&self, key: &Q, token: SessionToken, ttl: Duration) -> Result<(), SessionError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let shared = &*self.0;
        let at = shared.table.engine.locate(key);
        let wanted = shared.wanted(token);
        let ticks = shared.ticks(ttl);
        let found = shared.table.find_fast(at, wanted, |_| ());
        if found.is_some_and(|found| shared.table.extend_fast(&found, ticks)) {
            return Ok(());
        }
        shared.table.renew(at, wanted, ticks).map_err(|why| shared.error(why))
    }

    /// Checks a token, and returns the time until its session expires. On a live session this takes no lock.
    ///
    /// # Errors
    ///
    /// [`SessionError`]: the session has ended, or the token is not its token.
    pub fn check<Q>(&self, key: &Q, token: SessionToken) -> Result<Duration, SessionError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let left = self.0.table.ticks_left(self.0.table.engine.locate(key), self.0.wanted(token));
        left.map(|left| self.0.duration(left)).map_err(|why| self.0.error(why))
    }

    /// Changes a session's value, and returns the [closure](Self#closures)'s result. The deadline stays.
    ///
    /// # Errors
    ///
    /// [`SessionError`]: the session has ended, or the token is not its token. The closure has not run.
    pub fn update<Q, R>(
        &self,
        key: &Q,
        token: SessionToken,
        change: impl FnOnce(&mut V) -> R,
    ) -> Result<R, SessionError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.visit(key, self.0.wanted(token), |mut session| change(&mut session))
    }

    /// Ends a session, and returns its value.
    ///
    /// # Errors
    ///
    /// [`SessionError`]: the session has ended, or the token is not its token.
    pub fn remove<Q>(&self, key: &Q, token: SessionToken) -> Result<V, SessionError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let shared = &*self.0;
        let at = shared.table.engine.locate(key);
        shared.remove(at, shared.wanted(token), Cause::Released).map_err(|why| {
            shared.table.engine.stripes.add(Counter::Stale, 1);
            shared.error(why)
        })
    }

    /// Ends a key's session without its token, and returns its value. Returns `None` if the key has no session.
    pub fn revoke<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.0.remove(self.0.table.engine.locate(key), Wanted::Value, Cause::Revoked).ok()
    }

    /// Passes a key's session to a [closure](Self#closures), which can check the value and then change, renew or remove
    /// it in the same step. Use this if clients identify themselves by something other than a token.
    ///
    /// # Errors
    ///
    /// [`SessionError::NotFound`] or [`SessionError::Expired`] if the key has no session. The closure has not run.
    ///
    /// # Example
    ///
    /// ```
    /// # use std::time::Duration;
    /// let (locks, ttl) = (leasehold::Sessions::<u64, &str>::new(), Duration::from_secs(30));
    /// locks.try_insert(7, "ann", ttl)?;
    /// let unlock = |owner| locks.with(&7, |lock| *lock == owner && lock.remove().is_ok());
    /// assert_eq!((unlock("bob"), unlock("ann")), (Ok(false), Ok(true)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn with<Q, R>(
        &self,
        key: &Q,
        act: impl FnOnce(Session<'_, K, V>) -> R,
    ) -> Result<R, SessionError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.visit(key, Wanted::Value, act)
    }

    /// Passes a session's value to a [closure](Self#closures). Returns `None` if the key has no session.
    #[inline]
    pub fn read<Q, R>(&self, key: &Q, read: impl FnOnce(&V) -> R) -> Option<R>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.with(key, |session| read(&session)).ok()
    }

    /// Returns a clone of a session's value, or `None` if the key has no session.
    #[must_use]
    pub fn get<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
        V: Clone,
    {
        self.read(key, V::clone)
    }

    /// Returns the time until a key's session expires, which is [`Duration::MAX`] for never. Returns `None` if the key
    /// has no session.
    #[must_use]
    pub fn remaining<Q>(&self, key: &Q) -> Option<Duration>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let left = self.0.table.ticks_left(self.0.table.engine.locate(key), Wanted::Session);
        left.ok().map(|left| self.0.duration(left))
    }

    /// Returns whether a key has a session.
    #[must_use]
    pub fn contains_key<Q>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.remaining(key).is_some()
    }

    /// Returns a receiver of expired sessions. Create it before the first insert: while there is no
    /// receiver, expired values are dropped, on a background thread. The [limits](crate::docs::limits) say what a
    /// destructor that blocks delays.
    pub fn expired(&self) -> Expiries<K, V> {
        Expiries::new(self.0.outbox.clone(), &self.0.table)
    }

    /// Passes each session to a [closure](Self#closures), in no particular order, and collects the results.
    ///
    /// This is not an atomic snapshot. It includes every session that exists throughout the call exactly once.
    ///
    /// # Example
    ///
    /// ```
    /// # use std::time::Duration;
    /// let servers = leasehold::Sessions::<u64, &str>::new();
    /// servers.try_insert(7, "10.0.0.7", Duration::MAX)?;
    /// let listed = servers.list(|id, server| (id, *server, server.remaining()));
    /// assert_eq!(listed, [(7, "10.0.0.7", Duration::MAX)]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn list<R>(&self, mut each: impl FnMut(K, Session<'_, K, V>) -> R) -> Vec<R> {
        let visit = |key: K| self.with(&key.clone(), |session| each(key, session)).ok();
        self.keys().into_iter().filter_map(visit).collect()
    }

    /// Returns the keys that have a session, as [`list`](Self::list) does, but without waiting for any closure.
    #[must_use]
    pub fn keys(&self) -> Vec<K> {
        let mut keys = Vec::new();
        self.0.table.scan(&mut |session| keys.push(session.key()));
        keys
    }

    /// Returns the number of sessions. This is not an atomic snapshot. `stats().held` is a cheap estimate.
    ///
    /// Like [`keys`](Self::keys) and [`list`](Self::list), it scans the table at its peak size, or at its size after a
    /// [`shrink_to_fit`](Self::shrink_to_fit).
    #[must_use]
    pub fn len(&self) -> usize {
        let mut count = 0;
        self.0.table.scan(&mut |_| count += 1);
        count
    }

    /// Returns whether there are no sessions. This scans the table up to the first one.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.table.is_empty()
    }

    /// Returns the [metrics](crate::docs::metrics), which count the calls on sessions as follows.
    ///
    /// | Metric | Counts |
    /// |---|---|
    /// | `leasehold_grants_total` | sessions that started |
    /// | `leasehold_ends_total` | removals as `released` (the field `releases`), and sessions that `expired` or were `revoked` |
    /// | `leasehold_renewals_total` | every successful renewal, also that of an `upsert` |
    /// | `leasehold_refusals_total` | rejected inserts, which count as nothing else |
    /// | `leasehold_held` | sessions that have started and not ended |
    ///
    /// An `upsert` that outlasts its TTL on a new key counts as a grant and an expiry, even if it leaves no value. An
    /// `insert` that times out counts as a wait, and not as a refusal.
    ///
    /// Sessions count no overruns, do not measure the age of the oldest one, and emit no `tracing` events.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.table.engine.read_stats()
    }

    /// Ends the sessions that have expired by now: queues their values, and wakes the inserts that wait for their keys.
    /// A background sweeper does this already, unless you [turn it off](super::SessionsBuilder::sweep_by_hand).
    pub fn sweep(&self) {
        self.0.table.catch_up(&|| false);
        crate::threads::shared_crews::staff();
    }

    #[inline]
    fn visit<Q, R>(
        &self,
        key: &Q,
        wanted: Wanted,
        act: impl FnOnce(Session<'_, K, V>) -> R,
    ) -> Result<R, SessionError>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let shared = &*self.0;
        let at = shared.table.engine.locate(key);
        // Since the lookup, another closure may have had the value and brought the deadline forward.
        let fast = shared.borrow_fast(at, wanted, |found| found.seen().is_current());
        // The page stays protected while the closure runs, so that a renewal needs no second lookup.
        let (borrowed, found) = fast.unzip();
        let mut loan = match borrowed {
            Some(borrowed) => Loan::new(&shared.outbox, borrowed),
            None => {
                let loan = shared.borrow(at, wanted, |seen, _, _| seen.is_current());
                loan.map_err(|why| shared.error(why))?
            }
        };
        Ok(act(Session::new(shared, &mut loan, found.as_ref().map(Found::place))))
    }
}

impl<K, V> Clone for Sessions<K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> fmt::Debug for Sessions<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let held = Stats::read(&self.0.table.engine.stripes, self.0.table.engine.rate).held;
        f.debug_struct("Sessions").field("held", &held).finish_non_exhaustive()
    }
}
