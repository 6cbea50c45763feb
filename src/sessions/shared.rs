//! What all clones of a `Sessions` share, and how their calls get at a value.

use core::borrow::Borrow;
use core::hint::cold_path;
use core::time::Duration;

use super::clock::SessionClock;
use super::error::SessionError;
use super::loan::{Borrowed, Loan};
use super::outbox::Outbox;
use super::token::{Issuer, SessionToken};
use super::values::Cell;
use super::waiters::{Queued, Waited};
use crate::clock::Clock;
use crate::id::Token;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::mem::prefetch::prefetch;
use crate::sync::convoy::{Backoff, Spin};
use crate::sync::panics::catch;
use crate::sync::pin::Pinned;
use crate::sync::std_arc::Arc;
use crate::sync::thread;
use crate::table::engine::find::{Known, Locate};
use crate::table::engine::sessions::fast_path::Found;
use crate::table::engine::sessions::{NotBound, Seen, SessionTable, Wanted};
use crate::table::store::hash::Hash;
use crate::table::store::word::Cause;
use crate::timers::Timebase;

pub(super) type Table<K> = SessionTable<K, DefaultHashBuilder, SessionClock>;

pub(super) struct Shared<K, V> {
    pub(super) table: Table<K>,
    /// The table's engine again, for timeouts.
    pub(super) time: Arc<dyn Timebase>,
    /// The table's sink and the receivers have it too.
    pub(super) outbox: Arc<Outbox<K, V>>,
    pub(super) issuer: Issuer,
    /// [`Self::close`], whose bounds `Drop` cannot have.
    close: fn(&Self),
}

impl<K, V> Drop for Shared<K, V> {
    fn drop(&mut self) {
        (self.close)(self);
    }
}

impl<K: Key, V: Send + 'static> Shared<K, V> {
    pub(super) fn new(table: Table<K>, outbox: Arc<Outbox<K, V>>, issuer: Issuer) -> Self {
        Self { time: table.engine.clone(), table, outbox, issuer, close: Self::close }
    }

    /// Publishes the sessions that have expired, and drops the values of the others. The sweeper may be the last to let
    /// go of the table, so neither waits for that.
    fn close(&self) {
        // 1. A sweep publishes in the order of the deadlines.
        catch(|| self.table.catch_up(&|| false));
        // 2. Find the live sessions. If the clock panics, all count as live.
        let now = catch(|| self.table.engine.clock.now()).unwrap_or(0);
        let mut live = Vec::new();
        catch(|| self.table.scan_by(&|| now, &mut |session| live.extend(session.value_id())));
        // 3. Take their values before any destructor runs, as the sweeper would let the others expire meanwhile.
        // SAFETY: the ids are from the table, and this is the drop of the last `Sessions`.
        let live = Vec::from_iter(live.into_iter().map(|id| unsafe { self.outbox.seize(id) }));
        // 4. A cell that is still idle has a lease that another thread has just ended. Then the stream ends with the table.
        if !self.outbox.values.has_idle() {
            self.outbox.close();
        }
        for value in live {
            catch(|| drop(value));
        }
    }

    #[inline(always)]
    pub(super) fn wanted(&self, token: SessionToken) -> Wanted {
        Wanted::Token(if token.issuer == self.issuer { token.fence.get() } else { 0 })
    }

    #[inline(always)]
    pub(super) fn token(&self, fence: Token) -> SessionToken {
        SessionToken { issuer: self.issuer, fence }
    }

    #[inline(always)]
    pub(super) fn ticks(&self, ttl: Duration) -> u64 {
        self.table.engine.rate.ticks_floor(ttl)
    }

    pub(super) fn duration(&self, ticks: u64) -> Duration {
        if ticks == u64::MAX { Duration::MAX } else { self.table.engine.rate.duration_floor(ticks) }
    }

    #[cold]
    pub(super) fn error(&self, why: NotBound) -> SessionError {
        match why {
            NotBound::Absent | NotBound::Reserved(_) => SessionError::NotFound,
            NotBound::Expired => SessionError::Expired,
            NotBound::Other(left) => SessionError::NotOwner { remaining: self.duration(left) },
        }
    }

    /// Starts the sweeper unless it runs. Returns `false` if the system has no thread for it.
    #[inline(always)]
    pub(super) fn ensure_sweeper(&self) -> bool {
        let engine = &self.table.engine;
        engine.time.sweeper.is_started() || engine.ensure_sweeper().is_ok()
    }

    /// Borrows the value of a session, and waits if a closure has it. The loan's value is `Some`.
    ///
    /// `step` then acts on the slot that was found. If it returns `false`, the lookup is repeated.
    #[inline(never)]
    pub(super) fn borrow(
        &self,
        at: impl Locate<K>,
        wanted: Wanted,
        step: impl Fn(&Seen<'_, K>, &Loan<'_, K, V>, &Pinned) -> bool,
    ) -> Result<Loan<'_, K, V>, NotBound> {
        let mut spin = None;
        let mut queued = None;
        // A turn that outlasts a lookup, so that neither other closures nor renewals can starve this call.
        let mut kept: Option<Loan<'_, K, V>> = None;
        loop {
            // 1. Find the lease.
            let pinned = self.table.engine.pin();
            let seen = self.table.find(at, wanted, &pinned)?;
            let lease = seen.lease();
            // 2. Borrow its cell, or wait for that without a pin.
            let mut loan = match kept.take() {
                Some(loan) if loan.terms().lease.token == lease.token => loan,
                // That session has expired, and dropping its loan publishes it.
                Some(_) => continue,
                None => {
                    let Some(id) = seen.value_id() else { continue };
                    // SAFETY: the table has only ids of these values.
                    let cell = unsafe { self.outbox.values.cell(id) };
                    let Some(borrowed) = Borrowed::try_new(cell, lease) else {
                        drop(pinned);
                        kept = self.wait_for(cell, lease, &mut spin, &mut queued);
                        continue;
                    };
                    Loan::new(&self.outbox, borrowed)
                }
            };
            // 3. Act on the slot.
            if !seen.is_session() || loan.value().is_none() {
                // An `upsert` is done with the cell. It has settled the lease since the lookup, unless that panicked.
                self.settle(loan, None);
            } else if step(&seen, &loan, &pinned) {
                return Ok(loan);
            } else {
                kept = Some(loan);
            }
        }
    }

    /// Makes the first attempt of [`borrow`](Self::borrow), and does not wait. Returns `None` if the caller must use that.
    ///
    /// `step` acts on the slot that was found, and runs no code of the user's.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn borrow_fast<Q>(
        &self,
        at: (Hash, &Q),
        wanted: Wanted,
        step: impl FnOnce(&Found<'_, K>) -> bool,
    ) -> Option<(Borrowed<'_, V>, Found<'_, K>)>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let mut cell = None;
        let found = self.table.find_fast(at, wanted, |id| {
            // SAFETY: the table has only ids of these values.
            cell = id.map(|id| unsafe { self.outbox.values.cell(id) });
            cell.inspect(|cell| prefetch(cell.state()));
        })?;
        let borrowed = Borrowed::try_new(cell?, found.seen().lease())?;
        if borrowed.has_value() && step(&found) {
            return Some((borrowed, found));
        }
        cold_path();
        drop(Loan::new(&self.outbox, borrowed));
        None
    }

    /// Waits until it is worth trying again to borrow a cell, or returns its loan if it is handed over.
    #[cold]
    #[inline(never)]
    fn wait_for<'a>(
        &'a self,
        cell: Cell<'a, V>,
        lease: Known,
        spin: &mut Option<Spin>,
        queued: &mut Option<Queued<'a>>,
    ) -> Option<Loan<'a, K, V>> {
        if spin.get_or_insert_with(|| Spin::new(Backoff::Always, None)).pause(&|| None) {
            return None;
        }
        if !cell.state().load().is_borrowed() {
            thread::yield_now();
            return None;
        }
        // A place in the queue lasts as long as its session.
        queued.take_if(|it| it.token != lease.token);
        let queued =
            queued.get_or_insert_with(|| self.outbox.values.waiters().join(cell.id, lease.token));
        let is_current = || self.table.ticks_left(lease, Wanted::Value).is_ok();
        match queued.wait(cell.state(), &is_current) {
            Waited::Retry => None,
            Waited::HandedOver => {
                // SAFETY: the last borrower of this lease's cell has made this thread the next.
                Some(Loan::new(&self.outbox, unsafe { Borrowed::new_unchecked(cell, lease) }))
            }
        }
    }

    /// Like [`settle_loan`](Self::settle_loan), and gives the cell back.
    #[cold]
    #[inline(never)]
    fn settle(&self, mut loan: Loan<'_, K, V>, far: Option<u64>) {
        self.settle_loan(&mut loan, far);
    }

    /// Makes a lease agree with what an `upsert` has left in its cell: a value is a session, and nothing is none. Returns
    /// whether this ended the lease.
    pub(super) fn settle_loan(&self, loan: &mut Loan<'_, K, V>, far: Option<u64>) -> bool {
        let (value, terms) = loan.split();
        if value.is_some() {
            self.table.complete(terms.lease, far);
            return false;
        }
        self.table.end(terms.lease, Cause::Released, &|| terms.set_removed())
    }

    /// Ends a session, and returns its value.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn remove<Q>(
        &self,
        at: (Hash, &Q),
        wanted: Wanted,
        cause: Cause,
    ) -> Result<V, NotBound>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let mut loan = match self.borrow_fast(at, wanted, |found| self.table.end_fast(found, cause))
        {
            Some((borrowed, _)) => Loan::of_removed(&self.outbox, borrowed),
            None => self.borrow(at, wanted, |seen, loan, pinned| {
                self.table.try_end(seen, cause, pinned, &|| loan.terms().set_removed())
            })?,
        };
        Ok(loan.value().take().expect("a session has a value"))
    }
}
