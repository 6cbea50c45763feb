//! The methods of `Leases` that only the patterns need.
#![cfg_attr(
    not(all(feature = "jobs", feature = "patterns")),
    allow(dead_code, reason = "the job queue and the patterns use the rest")
)]

use core::time::Duration;

use super::holder::Holder;
use super::lease::Lease;
use super::leases::Leases;
use super::watch::Watch;
use crate::clock::TickRate;
use crate::id::HolderId;
use crate::key::Key;
use crate::leases::common::error::AcquireError;
use crate::leases::common::role::Role;
use crate::leases::common::shutdown::Listener;
use crate::leases::fast_path::rw_lock;
use crate::sync::std_arc::Arc;
use crate::timers::{Sleep, Timebase};

// ---- the clock --------------------------------------------------------------------------------------

impl<K: Key> Leases<K> {
    /// Returns the clock by which these leases expire, with its timers.
    pub(crate) fn timebase(&self) -> &Arc<dyn Timebase> {
        &self.state().time
    }

    /// Returns the present tick of that clock.
    #[inline]
    pub(crate) fn now(&self) -> u64 {
        self.state().time.now()
    }

    /// Returns the present time of that clock, counted from an arbitrary moment.
    pub(crate) fn time(&self) -> Duration {
        self.rate().duration_floor(self.now())
    }

    pub(crate) fn rate(&self) -> TickRate {
        self.state().rate
    }

    /// Returns a future that is ready when some time has passed on that clock.
    pub(crate) fn sleep(&self, after: Duration) -> Sleep {
        Sleep::new(self.state().time.clone(), after)
    }

    /// Starts the thread that wakes a [`Sleep`]. A pattern calls this before it waits for one, as there may be no lease
    /// yet.
    pub(crate) fn start_sweeper(&self) -> Result<(), AcquireError> {
        self.state().start_sweeper()
    }

    /// Checks that a holder with this term could be granted leases. The table's term is a quarter longer.
    pub(crate) fn check_term(&self, term: Duration) -> Result<(), AcquireError> {
        match self.state().time.term_ticks(term.saturating_add(term / 4)) {
            Ok(_) | Err(AcquireError::Closed) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl<K: Key> Lease<K> {
    /// Returns the tick of the grant without reading the clock, if the lease is in the index.
    #[inline]
    pub(crate) fn began_in_index(&self) -> Option<u64> {
        let tenure = self.tenure();
        let first_deadline = tenure.indexed_in(tenure.state())?.first_deadline();
        Some(first_deadline.saturating_sub(tenure.holder.terms.granted_ticks))
    }
}

// ---- keyed locks ------------------------------------------------------------------------------------

impl<K: Key> Holder<K> {
    /// Returns whether any holder has a plain lease on a key.
    pub(crate) fn is_key_held(&self, key: &K) -> bool {
        self.state().leases.has_owner(key)
    }

    /// Returns whether a key has a reader or a writer.
    pub(crate) fn is_rw_locked(&self, key: &K) -> bool {
        rw_lock::is_locked(&self.state().leases, key)
    }
}

// ---- the kind of leases, their requests, and shutdown -----------------------------------------------

impl<K: Key> Leases<K> {
    /// Panics if the leases are remote. A pattern calls this if other processes could change its local state.
    pub(crate) fn assert_of_this_process(&self) {
        assert!(
            !self.is_remote(),
            "this constructor needs leases of this process; with remote ones, use `Election::on`, `Registry::on` or \
             `Shards::on`, and for a job queue `leasehold_postgres::connect(url).claims()`"
        );
    }

    /// Returns the leases and the waiting requests of all holders, each with whether it is held. Only those that are
    /// have a token. Runs no code of a key, except that it may drop one.
    pub(crate) fn requests(&self) -> Vec<(Watch<K>, bool)> {
        let tenures = self.state().tenures().into_iter();
        // In this order, so that a request which is granted in between is not missed.
        let live = tenures.filter(|it| it.is_asking() || it.held().is_some());
        live.map(|it| (it.granted().is_some(), it)).map(|(is, it)| (Watch::new(it), is)).collect()
    }

    /// Returns whether there are any [`requests`](Self::requests), without listing them all.
    pub(crate) fn has_request(&self) -> bool {
        self.state().has_request()
    }

    /// Returns the [ids](Watch::id) of the requests that wait in a queue.
    pub(crate) fn waiter_ids(&self) -> Vec<HolderId> {
        let (mut queues, mut ids) = (self.state().plain_queues(), Vec::new());
        queues.append(&mut self.state().permit_queues());
        for queue in &mut queues {
            ids.append(&mut queue.waiters);
        }
        ids
    }

    /// Returns a listener for [`close`](Self::close), and for [`revoke_all`](Self::revoke_all) after that.
    pub(crate) fn shutdown(&self) -> Listener {
        self.state().shutdown.listen()
    }

    /// Returns whether other processes share the leases. Constructors of in-process patterns reject such leases.
    pub(crate) fn is_remote(&self) -> bool {
        self.state().remote().is_some()
    }

    pub(crate) fn has_holder(&self, holder: &Holder<K>) -> bool {
        Arc::ptr_eq(&holder.state().leases, self.state())
    }

    /// Returns whether these leases granted `lease`, and not as a permit or a shared or exclusive lease.
    #[inline]
    pub(crate) fn has_plain_lease(&self, lease: &Lease<K>) -> bool {
        let tenure = lease.tenure();
        Arc::ptr_eq(&tenure.holder.leases, self.state()) && tenure.role() == Role::Plain
    }
}
