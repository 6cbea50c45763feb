//! `Leases`, where a program begins: it makes holders, revokes leases, and closes. The data is in `state`.

use core::fmt;
use core::hash::BuildHasher;
use core::time::Duration;

use super::ended::Over;
use super::error::{AcquireError, Cause, RevokeError, Unreachable};
use super::holder::Holder;
use super::name::Name;
use super::remote;
use super::reply::Reply;
use super::report::ends::Ends;
use super::shutdown::Listener;
use super::state::backend::Source;
use super::state::{HolderState, LeasesState};
use super::time::base::Timebase;
use super::time::sleep::Sleep;
use super::unshared::Unshared;
use crate::clock::{BootClock, Clock, TickRate};
use crate::grantor::Grantor;
use crate::monitor::recording::Recording;
use crate::monitor::recording::log::Log;
use crate::store::into_key::IntoKey;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::Ordering;
use crate::table::lease_table::LeaseTable;

/// Grants leases on resources, each to one holder at a time. Clones grant the same leases.
///
/// | to have | write |
/// |---|---|
/// | text keys | `Leases::new()` |
/// | other keys | `Leases::<u64>::default()`, as for a `HashMap` with another hasher. `Leases::<u64>::new()` does not compile |
/// | settings, a hasher or a clock of your own | `Leases::from(table)`, with a [`LeaseTable`] |
///
/// # Example
///
/// ```
/// use leasehold::Leases;
/// use std::time::Duration;
///
/// let leases = Leases::new();
/// let me = leases.holder("worker 7", Duration::from_secs(30));
/// let lease = me.acquire("report").wait()?;
/// # drop(lease);
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
#[doc(alias("keyed lock", "named lock"))]
pub struct Leases<K: Key = String> {
    state: Arc<LeasesState<K>>,
}

impl<K: Key> Clone for Leases<K> {
    fn clone(&self) -> Self {
        Self { state: self.state.clone() }
    }
}

impl Leases {
    /// Returns leases of this process, with text keys. For other keys, use [`default`](Self::default).
    ///
    /// The first call in a process calibrates the clock, which takes up to 200 ms.
    ///
    /// # Example
    ///
    /// See [`Leases`].
    #[must_use]
    // An optimised build compiles the table for `String` only if the program calls this. A debug build shares the
    // library's copy among all crates.
    #[cfg_attr(not(debug_assertions), inline)]
    pub fn new() -> Self {
        Self::default()
    }
}

impl<K: Key> Default for Leases<K> {
    fn default() -> Self {
        LeaseTable::<K>::new().into()
    }
}

/// Grants the leases of a table. What the table grants to its own callers excludes these leases, and they exclude it.
///
/// Make this once for a table, and clone it: each has names and figures of its own. If the table is swept by hand, its
/// sweeps also make the renewals in the background, and notice when leases expire.
///
/// Pass the table's only handle if you can. If the program keeps another one, or the table has events, a maximum capacity
/// or is `small`, every lease must be in the table, which takes two to three times as long.
///
/// # Example
///
/// Tests move the time by hand:
///
/// ```
/// use leasehold::Leases;
/// use leasehold::clock::ManualClock;
/// use leasehold::table::LeaseTable;
/// use std::time::Duration;
///
/// let clock = ManualClock::new();
/// let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand().build()?;
/// let leases = Leases::from(table.clone());
/// let mut lease = leases.holder("ann", Duration::from_secs(8)).acquire(1).wait()?;
/// clock.advance(Duration::from_secs(8));
/// lease.renew()?;
/// clock.advance(Duration::from_secs(9));
/// table.sweep(100)?; // Ends what has expired.
/// assert!(lease.renew().is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
impl<K: Key, S, C> From<LeaseTable<K, S, C>> for Leases<K>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn from(table: LeaseTable<K, S, C>) -> Self {
        Self { state: table.engine().leases(table.engine().is_private()) }
    }
}

impl<K: Key> Leases<K> {
    /// Like `from`, with the fast path of [`default`](Self::default), for tests that keep a handle to sweep by hand. The table
    /// must be used for nothing else: its own leases would not exclude these.
    #[doc(hidden)]
    pub fn with_private_table<S: BuildHasher + Send + Sync + 'static, C: Clock>(
        table: &LeaseTable<K, S, C>,
    ) -> Self {
        Self { state: table.engine().leases(true) }
    }

    /// Returns leases that a grantor elsewhere grants, such as a database, so that several processes share them.
    ///
    /// [Where the grantor lives](crate::docs::places) says what is different for holders.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use leasehold::grantor::Timing;
    /// use leasehold::testing::store::Store;
    /// use std::time::Duration;
    ///
    /// let store = Store::new(); // In place of a database.
    /// let timing = Timing::new(Duration::from_secs(10))?;
    /// let here = Leases::<String>::on(store.connect(timing)); // One process,
    /// let there = Leases::<String>::on(store.connect(timing)); // and another one.
    ///
    /// let lease = here.holder("node 1", Duration::from_secs(5)).acquire("report").wait()?;
    /// assert_eq!(there.owner("report").wait()?.as_deref(), Some("node 1"));
    /// # drop(lease);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[expect(clippy::missing_panics_doc, reason = "the default settings are valid")]
    #[doc(alias = "distributed lock")]
    pub fn on(grantor: impl Grantor<K>) -> Self {
        let table = LeaseTable::builder().clock(BootClock::new()).build();
        Self::with_table(grantor, table.expect("the default settings are valid"))
    }

    /// Returns leases that a grantor elsewhere grants, as [`on`](Self::on) does, with a table of your own for the
    /// leases of this process. This is for tests that move the time by hand. Use the table for nothing else.
    ///
    /// Outside tests, give the table a [`BootClock`], as `on` does. The other clocks can stop while the machine is
    /// suspended, and a holder would then resume with a lease that the grantor has given to another process.
    ///
    /// # Example
    ///
    /// See [`testing`](crate::testing).
    pub fn with_table<S, C>(grantor: impl Grantor<K>, table: LeaseTable<K, S, C>) -> Self
    where
        S: BuildHasher + Send + Sync + 'static,
        C: Clock,
    {
        Self { state: remote::leases_state(&table, Box::new(grantor)) }
    }

    /// Returns a new holder, whose leases last for one `term` after the work last renewed them. If your work makes one
    /// call that may take longer than `term`, use [`renew_for`](crate::Lease::renew_for). Otherwise another holder
    /// starts the same work.
    ///
    /// The name is for people: it identifies the holder in logs and errors. See [`Holder::reacquire`] for the one
    /// exception.
    ///
    /// This succeeds with any term. If the term is zero, or longer than four fifths of the table's
    /// [`max_term`](crate::table::Builder::max_term) (10.4 days by default), each request of the holder fails, and says
    /// so. In particular, `Duration::MAX` does not mean "never expires". For that, choose an ordinary term and call
    /// [`renew_for(Duration::MAX)`](crate::Lease::renew_for) on each lease.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let worker = leases.holder(format!("worker {}", 7), Duration::from_secs(30));
    /// assert_eq!(worker.name(), "worker 7");
    /// ```
    #[must_use]
    #[doc(alias = "ttl")]
    pub fn holder(&self, name: impl Into<Arc<str>>, term: Duration) -> Holder<K> {
        Holder::new(HolderState::new(self.state.clone(), Name::new(name), term))
    }

    /// Returns the name of the holder that has a resource at the moment, and does not ask for the resource. By the time
    /// of the answer it may be over.
    ///
    /// The name is `None` if the resource is free, or was acquired from the [table](crate::table) directly. This sees
    /// only plain leases; [`owners`](Self::owners) sees every kind.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let lead = leases.holder("node 1", Duration::from_secs(5)).acquire("leader").wait()?;
    /// assert_eq!(leases.owner("leader").wait()?.as_deref(), Some("node 1"));
    /// drop(lead);
    /// assert_eq!(leases.owner("leader").wait()?, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn owner(&self, key: impl IntoKey<K>) -> Reply<Result<Option<Arc<str>>, Unreachable>> {
        self.state.control.owner(&self.state, key.into_key())
    }

    /// Takes a lease from its holder, which has the time of `grace` to finish. The request is sent when this returns.
    ///
    /// From now on the holder cannot renew the lease, and a [`renew_until`](crate::Lease::renew_until) that waits
    /// returns. Checks still succeed, so that the holder can write its last results. The lease ends when the holder
    /// releases it, or when the grace is over; then the reply is ready. A second revocation can shorten the grace, and
    /// not lengthen it.
    ///
    /// The grace replaces the rest of the term, also if it is longer. If the holder hangs, the next request is granted an
    /// eighth of the holder's term after the grace. The reply can be as late if the lease was handed to a request that
    /// is not being polled.
    ///
    /// This reaches only the plain lease; [`revoke_owners`](Self::revoke_owners) reaches every kind.
    ///
    /// # Errors
    ///
    /// The reply is [`RevokeError::NotHeld`] if there is no valid lease on the resource.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let mut lease = leases.holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
    /// let revoked = leases.revoke("report", Duration::from_secs(60));
    /// assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
    /// lease.release()?;
    /// assert_eq!(revoked.wait(), Ok(()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn revoke(&self, key: impl IntoKey<K>, grace: Duration) -> Reply<Result<(), RevokeError>> {
        self.state.control.revoke(&self.state, key.into_key(), grace)
    }

    /// [Revokes](Self::revoke) the leases of all holders, each with the same grace. The reply is ready when the last of
    /// them is over.
    ///
    /// With [`close`](Self::close) before it, this shuts a program down. Otherwise the next requests are granted.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::{thread, time::Duration};
    ///
    /// let leases = Leases::new();
    /// let mut lead = leases.holder("node 1", Duration::from_secs(5)).acquire("leader").wait()?;
    /// let leader = thread::spawn(move || {
    ///     while lead.renew().is_ok() { // A leader has no end of its own.
    ///         thread::sleep(Duration::from_millis(1));
    ///     }
    /// });
    ///
    /// let mut closed = leases.close(); // No new work.
    /// if closed.wait_timeout(Duration::from_millis(20)).is_none() { // Time for what runs.
    ///     // From now on `renew` fails, and there are two seconds to stop.
    ///     leases.revoke_all(Duration::from_secs(2)).wait()?;
    /// }
    /// # leader.join().unwrap();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn revoke_all(&self, grace: Duration) -> Reply<Result<(), Unreachable>> {
        self.state.shutdown.revoke_all(self.now().saturating_add(self.rate().ticks_floor(grace)));
        let revoked = self.state.control.revoke_all(&self.state, grace);
        Reply::new(async {
            for revoked in revoked {
                if revoked.await == Err(RevokeError::Unreachable) {
                    return Err(Unreachable);
                }
            }
            Ok(())
        })
    }

    /// Returns the ends of all leases from now on, with their causes: one place at which a thread or a task learns of
    /// them. An end is reported also if the worker hangs.
    ///
    /// While there is a reader, each lease also sets a timer, under a lock that all leases share, and clones its key.
    /// Ends that are not read are kept without limit: use [`ends_bounded`](Self::ends_bounded) if the reader may stall.
    ///
    /// # Example
    ///
    /// A supervisor gives the work of a worker that hangs to another one:
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::<u32>::default();
    /// let mut ends = leases.ends();
    /// let [ann, bob] = ["ann", "bob"].map(|name| leases.holder(name, Duration::from_millis(200)));
    /// let [_one, mut two] = [ann.acquire(1).wait()?, bob.acquire(2).wait()?];
    /// two.renew_for(Duration::MAX).unwrap(); // Only the first worker hangs.
    /// let end = ends.recv().unwrap();
    /// assert_eq!((end.key, &*end.holder, end.cause), (1, "ann", Cause::Expired));
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn ends(&self) -> Ends<K> {
        self.ends_bounded(usize::MAX)
    }

    /// Returns a reader as [`ends`](Self::ends) does, which keeps only the newest `capacity` unread ends.
    /// [`Ends::missed`] counts the others. With a capacity of 0, it only counts.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let mut ends = leases.ends_bounded(1);
    /// let me = leases.holder("worker", Duration::from_secs(30));
    /// drop(me.acquire("first").wait()?);
    /// drop(me.acquire("second").wait()?);
    /// assert_eq!(ends.try_recv().unwrap().key, "second");
    /// assert_eq!(ends.missed(), 1);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn ends_bounded(&self, capacity: usize) -> Ends<K> {
        let ends = self.state.readers.add(capacity);
        self.state.tenures().iter().for_each(|tenure| tenure.report_end());
        ends
    }

    /// Begins to record who holds what, who waits, and how leases end. The recording keeps the newest `capacity`
    /// entries, of some 200 bytes each, and as many of leases and requests that go on.
    ///
    /// While it lasts, each lease takes about two microseconds longer, and a lock that all leases share. Leases that were acquired from the
    /// [table](crate::table) directly are not recorded.
    ///
    /// # Example
    ///
    /// See [`Recording`].
    #[must_use = "the recording ends when it is dropped"]
    pub fn record(&self, capacity: usize) -> Recording<K> {
        let leases = self.state();
        let time = leases.time.clone();
        let log = Log::new(capacity, Box::new(move || time.rate().duration_floor(time.now())));
        let log = Arc::new(log);
        leases.recordings.add(log.clone(), &leases.readers);
        for tenure in leases.tenures() {
            tenure.report_end();
            if tenure.granted().is_none() {
                tenure.record_wait();
            }
            tenure.record_grant();
        }
        Recording::new(log)
    }

    /// Closes the leases: no more are granted. Requests that wait fail with [`AcquireError::Closed`], and so do all
    /// later ones. Holders finish their work, and can renew. The reply is ready when the last lease is over; then the
    /// [ends](Self::ends) are over, too.
    ///
    /// This is permanent. It closes the table, too, and so all other `Leases` that were made from it. Workers of a job
    /// queue on these leases stop, and a registry, an election or a group of shards on them is closed.
    ///
    /// Work without an end of its own, such as that of a leader or of an idle actor, goes on.
    /// [`revoke_all`](Self::revoke_all) stops it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let mut lease = leases.holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
    /// let closed = leases.close();
    /// std::thread::spawn(move || {
    ///     lease.renew().unwrap(); // The last step.
    /// });
    /// assert_eq!(closed.wait(), Ok(()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn close(&self) -> Reply<Result<(), Unreachable>> {
        let tenures = self.state.close();
        self.state.shutdown.close();
        let control = self.state.control.clone();
        Reply::new(async move {
            for tenure in tenures {
                Over::new(tenure).await;
            }
            control.settled().await
        })
    }

    /// Returns a listener for [`close`](Self::close), and for [`revoke_all`](Self::revoke_all) after that.
    pub(crate) fn shutdown(&self) -> Listener {
        self.state.shutdown.listen()
    }

    /// Starts the thread that wakes a [`Sleep`]. A pattern calls this before it waits for one, as there may be no lease
    /// yet.
    pub(crate) fn start_sweeper(&self) -> Result<(), AcquireError> {
        self.state.start_sweeper()
    }

    /// Returns how many messages to a [grantor elsewhere](Self::on) were not answered in time. Have it watched: if it
    /// rises, leases are in danger. It is zero for leases of this process.
    ///
    /// # Example
    ///
    /// ```
    /// assert_eq!(leasehold::Leases::new().unanswered(), 0);
    /// ```
    #[must_use]
    pub fn unanswered(&self) -> u64 {
        self.state.control.unanswered()
    }

    /// Returns leases on resources that nothing else can want, with the clock and the thread of a table. Use no other
    /// request of their holders than [`Holder::claim`].
    pub(crate) fn unshared<S, C>(table: &LeaseTable<K, S, C>) -> Self
    where
        S: BuildHasher + Send + Sync + 'static,
        C: Clock,
    {
        Self { state: table.engine().unshared_leases() }
    }

    /// Returns [unshared](Self::unshared) leases on the table of these.
    pub(crate) fn to_unshared(&self) -> Self {
        let LeasesState { time, control, plain, .. } = &*self.state;
        let unshared = Unshared::new(time.clone(), Cause::Expired);
        let plain = Source::new(plain.backend.clone(), unshared.clone());
        let mut state = LeasesState::new(time.clone(), control.clone(), plain);
        state.unshared = Some(unshared);
        Self { state: Arc::new(state) }
    }

    pub(super) fn from_state(state: Arc<LeasesState<K>>) -> Self {
        Self { state }
    }

    /// Returns the state that all clones share.
    pub(super) fn state(&self) -> &Arc<LeasesState<K>> {
        &self.state
    }

    /// Returns a future that is ready when some time has passed on the clock by which these leases expire.
    pub(crate) fn sleep(&self, after: Duration) -> Sleep {
        Sleep::new(self.state.time.clone(), after)
    }

    /// Returns that clock, with its timers.
    pub(crate) fn timebase(&self) -> &Arc<dyn Timebase> {
        &self.state.time
    }

    /// Returns the present tick of that clock.
    #[inline]
    pub(crate) fn now(&self) -> u64 {
        self.state.time.now()
    }

    /// Returns whether that clock is tokio's and is paused.
    pub(crate) fn is_clock_paused(&self) -> bool {
        self.state.time.is_paused()
    }

    pub(crate) fn rate(&self) -> TickRate {
        self.state.rate
    }

    /// Checks that a holder with this term could be granted leases. The table's term is a quarter longer.
    pub(crate) fn check_term(&self, term: Duration) -> Result<(), AcquireError> {
        match self.state.time.term_ticks(term.saturating_add(term / 4)) {
            Ok(_) | Err(AcquireError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Panics if a grantor elsewhere grants these leases. A pattern calls this if other processes could change what it
    /// keeps in this one.
    pub(crate) fn assert_of_this_process(&self) {
        assert!(
            self.state.control.connection().is_none(),
            "this constructor needs leases of this process; with remote ones, use `Election::on`, `Registry::on` or \
             `Shards::on`, and for a job queue `leasehold_postgres::connect(url).claims()`"
        );
    }

    /// Returns whether these leases are [unshared](Self::unshared).
    pub(crate) fn is_unshared(&self) -> bool {
        self.state.unshared.is_some()
    }

    /// Returns the present time of that clock, counted from an arbitrary moment.
    pub(crate) fn time(&self) -> Duration {
        self.rate().duration_floor(self.now())
    }

    /// Returns how many leases had expired before their holders released or dropped them. Each is work that may have
    /// run twice: the term is too short, or a long call has no [`renew_for`](crate::Lease::renew_for) before it. Have
    /// it watched. A worker that never comes back is not counted; the [`ends`](Self::ends) report it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::{thread, time::Duration};
    ///
    /// let leases = Leases::new();
    /// let lease = leases.holder("ann", Duration::from_millis(10)).acquire("report").wait()?;
    /// thread::sleep(Duration::from_millis(50)); // One call of five terms.
    /// drop(lease);
    /// assert_eq!(leases.overruns(), 1);
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    #[must_use]
    pub fn overruns(&self) -> u64 {
        // Relaxed: a figure, on which nothing rests.
        self.state.overruns.load(Ordering::Relaxed)
    }
}

impl<K: Key> fmt::Debug for Leases<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases").field("overruns", &self.overruns()).finish_non_exhaustive()
    }
}
