//! What all clones of a `Sessions` share, and the steps that their calls are made of.

use core::mem;
use core::time::Duration;

use crossbeam_utils::Backoff;

use super::clock::SessionClock;
use super::error::SessionError;
use super::token::{Issuer, SessionToken};
use super::values::{Loan, NotLent, Values};
use crate::engine::bound::{NotBound, Wanted};
use crate::engine::by_key::{Known, Locate};
use crate::engine::state::Engine;
use crate::id::HolderId;
use crate::store::capacity::Capacity;
use crate::store::hasher::DefaultHashBuilder;
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::{panics, thread, time};
use crate::time::Timebase;

pub(super) type Table<K> = Engine<K, DefaultHashBuilder, SessionClock>;

/// A model has no time to wait or spin in.
const IS_MODEL: bool = cfg!(any(leasehold_loom, leasehold_shuttle));
/// The pages that a caller sweeps at a time: about 2,000 sessions.
pub(super) const SWEEP_BUDGET: usize = 64;

pub(super) struct Shared<K, V> {
    pub(super) table: Arc<Table<K>>,
    /// The same table, for timeouts and for code without bounds on the key.
    pub(super) time: Arc<dyn Timebase>,
    /// The table's sink has these two as well.
    pub(super) values: Arc<Values<K, V>>,
    pub(super) capacity: Arc<Capacity>,
    pub(super) issuer: Issuer,
}

impl<K, V> Drop for Shared<K, V> {
    /// The sweeper may be the last to let go of the table, so the values do not wait for that.
    fn drop(&mut self) {
        panics::catch(|| self.time.sweep_due());
        self.values.close();
    }
}

/// Ends the sessions that have expired by now, or stops early once `is_done`.
///
/// If another thread is sweeping, it may have read the clock earlier, so this waits for it. The wait is bounded, because
/// that sweep may be blocked in a key's code, or may be the one whose waker is calling.
pub(super) fn catch_up<K: Key>(table: &Table<K>, is_done: &dyn Fn() -> bool) {
    let mut give_up_at = None;
    while !is_done() {
        match table.sweep(SWEEP_BUDGET) {
            Ok(swept) if swept.more => give_up_at = None,
            Ok(_) => return,
            Err(_) => {
                let now = time::now();
                if IS_MODEL || now >= *give_up_at.get_or_insert(now + Duration::from_secs(1)) {
                    return;
                }
                std::thread::yield_now();
            }
        }
    }
}

/// Why a lease did not become a session. The lease has ended, and the caller has its value back.
pub(super) enum NotOpened {
    Full,
    /// The inserter was so slow that another thread ended the lease.
    Overtaken,
}

impl<K: Key, V: Send + 'static> Shared<K, V> {
    #[inline(always)]
    pub(super) fn wanted(&self, token: SessionToken) -> Wanted {
        Wanted::Token(if token.issuer == self.issuer { token.fence.get() } else { 0 })
    }

    pub(super) fn token(&self, lease: Known) -> SessionToken {
        SessionToken { issuer: self.issuer, fence: lease.token }
    }

    #[inline(always)]
    pub(super) fn ticks(&self, ttl: Duration) -> u64 {
        self.table.rate.ticks_floor(ttl)
    }

    pub(super) fn duration(&self, ticks: u64) -> Duration {
        if ticks == u64::MAX { Duration::MAX } else { self.table.rate.duration_floor(ticks) }
    }

    #[cold]
    pub(super) fn error(&self, why: NotBound) -> SessionError {
        match why {
            NotBound::Absent | NotBound::Opening(_) => SessionError::NotFound,
            NotBound::Expired => SessionError::Expired,
            NotBound::Other(left) => SessionError::NotOwner { remaining: self.duration(left) },
        }
    }

    /// Returns the ticks until a session expires.
    pub(super) fn ticks_left(&self, at: impl Locate<K>, wanted: Wanted) -> Result<u64, NotBound> {
        self.table.find_bound(at, wanted, &self.table.pin()).map(|live| live.left)
    }

    /// Returns the term of the lease that precedes a session of `ticks`. It bounds how long an inserter that hangs before
    /// [`open`](Self::open) blocks its key. The minimum keeps inserts with tiny TTLs from overtaking each other forever.
    #[inline]
    pub(super) fn opening_ticks(&self, ticks: u64) -> u64 {
        ticks.max(self.table.time.interval_ticks).min(self.table.limits.max_term)
    }

    /// Starts the sweeper unless it runs. Returns `false` if the system has no thread for it.
    #[inline]
    pub(super) fn ensure_sweeper(&self) -> bool {
        self.table.time.sweeper.is_started() || self.table.ensure_sweeper().is_ok()
    }

    /// Turns a lease that was just granted into a session of `ticks`, which takes the value.
    #[inline]
    pub(super) fn open(
        &self,
        lease: Known,
        value: &mut Option<V>,
        ticks: u64,
    ) -> Result<SessionToken, NotOpened> {
        let mut opening = Opening { shared: self, lease, value, id: None };
        let room = self.capacity.reserve().or_else(|| {
            // Sessions that have expired count until a thread ends them.
            catch_up(&self.table, &|| self.capacity.has_room());
            self.capacity.reserve()
        });
        let room = room.ok_or(NotOpened::Full)?;
        let id =
            self.values.put(lease.hash, opening.value.take().expect("an insert has its value"));
        opening.id = Some(id);
        if !self.table.bind(lease, id, ticks) {
            return Err(NotOpened::Overtaken);
        }
        room.keep();
        mem::forget(opening);
        Ok(self.token(lease))
    }

    /// Borrows the value of a session, and waits if another closure has it.
    #[inline]
    pub(super) fn borrow_value(
        &self,
        at: impl Locate<K>,
        wanted: Wanted,
    ) -> Result<(Known, Loan<'_, K, V>), NotBound> {
        let backoff = Backoff::new();
        loop {
            let will_park = IS_MODEL || backoff.is_completed();
            let pinned = self.table.pin();
            let live = self.table.find_bound(at, wanted, &pinned)?;
            let lease = Known { hash: at.hash(), token: live.token() };
            let Some(id) = live.value_id() else { continue };
            let lent = self.values.lend(id, || live.is_current(), will_park);
            drop(pinned);
            match lent {
                Ok(loan) => return Ok((lease, loan)),
                Err(NotLent::Changed) => {}
                Err(NotLent::Busy) if will_park => thread::park(),
                Err(NotLent::Busy) => backoff.snooze(),
                Err(NotLent::Reentrant) => {
                    panic!(
                        "a closure used the value of its own session through `Sessions`: use its argument"
                    )
                }
            }
        }
    }
}

/// Undoes an insert that fails or panics between its grant and the binding.
struct Opening<'a, K: Key, V> {
    shared: &'a Shared<K, V>,
    lease: Known,
    value: &'a mut Option<V>,
    id: Option<HolderId>,
}

impl<K: Key, V> Drop for Opening<'_, K, V> {
    #[cold]
    fn drop(&mut self) {
        if let Some(id) = self.id {
            *self.value = self.shared.values.take_back(id);
        }
        panics::in_drop(|| self.shared.table.end_opening(self.lease));
    }
}
