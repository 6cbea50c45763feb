//! The methods of [`LeasesState`] and [`HolderState`]: finding the holder of an id, and ending all leases of a holder.
//!
//! No lock is held while the table is used, or while code of the user's runs: wakers, and what keys do.

use core::time::Duration;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::roster::Roster;
use super::{HolderState, Ids, LeasesState, Tenure, Terms};
use crate::holder::backend::AnyTable;
use crate::holder::error::{AcquireError, Cause};
use crate::holder::report::ends::Readers;
use crate::holder::report::recordings::Recordings;
use crate::id::HolderId;
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::atomic::Ordering;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::{AtomicBool, AtomicU64 as Count};

impl<K: Key> LeasesState<K> {
    /// Returns the state of new `Leases`, which are granted by a table.
    pub(crate) fn new(table: Arc<dyn AnyTable<K>>) -> Arc<Self> {
        let (ids, readers, overruns) = (Lock::new(Ids::new()), Readers::new(), Count::new(0));
        let (is_closed, recordings) = (AtomicBool::new(false), Recordings::default());
        let leases = Self { table, ids, readers, overruns, is_closed, recordings };
        let leases = Arc::new(leases);
        #[cfg(feature = "tracing")]
        if !leases.table.is_unshared() {
            leases.trace_expirations();
        }
        leases
    }

    /// Returns the holder that uses an id, and the index of the request for which it does.
    pub(crate) fn holder(&self, id: HolderId) -> Option<(Arc<HolderState<K>>, usize)> {
        let found = self.ids.lock().get(&id).cloned();
        // It may be the last reference, so it is made and dropped under no lock.
        found.and_then(|(holder, index)| Some((holder.upgrade()?, index)))
    }

    /// Returns one id for all ids of a holder: that of its first request.
    pub(crate) fn main_id(&self, id: HolderId) -> HolderId {
        let holder = self.holder(id);
        holder.map_or(id, |(holder, _)| holder.roster.lock().ids()[0])
    }

    /// Returns the name of the holder that has a resource.
    pub(crate) fn owner(&self, key: &K) -> Option<Arc<str>> {
        let (holder, _) = self.holder(self.table.base().inspect(key)?.holder?)?;
        Some(holder.name.clone())
    }

    /// Returns the request or the lease that has an id.
    pub(crate) fn tenure(&self, id: HolderId) -> Option<Arc<Tenure<K>>> {
        let (holder, index) = self.holder(id)?;
        let roster = holder.roster.lock();
        let tenure = roster.get(index).cloned();
        drop(roster);
        tenure
    }

    /// Starts the thread that ends expired leases and hands them over, unless it runs or the table is swept by hand.
    #[inline]
    pub(crate) fn start_sweeper(&self) -> Result<(), AcquireError> {
        if self.table.base().is_swept() { Ok(()) } else { self.start_sweeper_now() }
    }

    #[cold]
    fn start_sweeper_now(&self) -> Result<(), AcquireError> {
        self.table.clone().start_sweeper().map_err(|error| {
            let reason = format!("the thread that looks after leases did not start: {error}");
            AcquireError::Failed(reason.into())
        })
    }

    /// Returns the requests and leases of all holders.
    pub(crate) fn tenures(&self) -> Vec<Arc<Tenure<K>>> {
        let firsts: Vec<_> = {
            let ids = self.ids.lock();
            let firsts = ids.values().filter(|(_, index)| *index == 0);
            firsts.map(|(holder, _)| holder.clone()).collect()
        };
        let holders = firsts.iter().filter_map(Weak::upgrade);
        holders.flat_map(|holder| holder.tenures()).collect()
    }

    /// Closes the table, which grants no more leases. Returns the leases that are held, and the requests that are being
    /// refused at this moment.
    pub(crate) fn close(&self) -> Vec<Arc<Tenure<K>>> {
        self.table.close();
        // Relaxed: a request that queues finds this, or `leave_queue` finds where it queues, by the same lock.
        let is_first = !self.is_closed.swap(true, Ordering::Relaxed);
        // What is granted from now on was asked for before, and is among them.
        let mut tenures = self.tenures();
        // The future of a request that waits may never be polled again.
        tenures.retain(|tenure| !tenure.leave_queue());
        tenures.iter().for_each(|tenure| tenure.mark_awaited());
        // Only the first call subtracts what stands for leases that are not closed.
        if is_first {
            drop(self.readers.take_pending());
        }
        tenures
    }
}

impl<K: Key> HolderState<K> {
    /// Returns the state of a new holder.
    pub(crate) fn new(leases: Arc<LeasesState<K>>, name: Arc<str>, term: Duration) -> Arc<Self> {
        let rate = leases.table.base().rate();
        let margin = rate.ticks_floor(term / 8);
        let terms = Terms {
            granted: term.saturating_add(term / 4),
            margin,
            margin_time: term / 8,
            enough: rate.ticks_floor(term).saturating_add(margin),
            third: rate.ticks_floor(term / 3).max(1),
        };
        Arc::new(Self {
            table: leases.table.clone(),
            leases,
            name,
            terms,
            roster: Lock::new(Roster::new()),
        })
    }

    /// Returns the holder's requests and leases.
    pub(crate) fn tenures(&self) -> Vec<Arc<Tenure<K>>> {
        self.roster.lock().iter().cloned().collect()
    }

    /// Refuses the requests that wait, and changes neither leases nor later requests.
    pub(crate) fn refuse_waiting(&self) {
        for tenure in self.tenures().iter().filter(|tenure| tenure.is_asking()) {
            // If it was granted or has failed meanwhile, that is as well.
            let _ = tenure.end_if_asking(Cause::HolderEnded);
        }
    }

    /// Refuses all requests from now on, then those that wait, and then ends all leases.
    pub(crate) fn end(&self) {
        self.roster.lock().close();
        self.refuse_waiting();
        let mut panic = None;
        for tenure in &self.tenures() {
            // Readers of ends are sent a clone of the key, whose code may panic. The other leases must end all the
            // same.
            let ended = catch_unwind(AssertUnwindSafe(|| tenure.end_for_holder()));
            panic = panic.or(ended.err());
        }
        if let Some(panic) = panic {
            resume_unwind(panic);
        }
    }
}

impl<K: Key> Drop for HolderState<K> {
    fn drop(&mut self) {
        let mut ids = self.leases.ids.lock();
        let own = self.roster.get_mut().ids().iter().map(|id| ids.remove(id));
        let gone: Vec<_> = own.collect();
        drop(ids);
        drop(gone);
    }
}
