//! What both forms of the lock consist of: settings, and leases that are created on first use.

use core::time::Duration;
use std::collections::HashSet;

use super::monitor::Monitor;
use super::report::Callbacks;
use super::sited::Sited;
use super::time::{StoppedClock, Time};
use crate::holder::{Holder, Leases};
use crate::store::key::Key;
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;
use crate::table::lease_table::LeaseTable;

/// Any valid term would do.
const TERM: Duration = Duration::from_secs(3600);

type StartMonitor<K> = fn(&Leases<Sited<K>>, &Time, &Callbacks<K>, Duration) -> Arc<Monitor<K>>;

pub(super) struct Inner<K: Key> {
    live: OnceLock<Live<K>>,
    /// The function is a pointer, so that a program without reports does not compile them.
    warn_after: Option<(Duration, StartMonitor<K>)>,
    pub(super) callbacks: Callbacks<K>,
    pub(super) time: Time,
}

struct Live<K: Key> {
    holder: Holder<Sited<K>>,
    _monitor: Option<Arc<Monitor<K>>>,
}

impl<K: Key> Inner<K> {
    pub(super) const fn new() -> Self {
        let callbacks = Callbacks { function: None, closure: None, key_text: None };
        Self { live: OnceLock::new(), warn_after: None, callbacks, time: Time::new() }
    }

    pub(super) const fn warn_after(&mut self, limit: Duration) {
        self.warn_after = Some((limit, Monitor::start));
    }

    #[inline(always)]
    pub(super) fn holder(&self) -> &Holder<Sited<K>> {
        &self.live.get_or_init(|| self.start()).holder
    }

    #[cold]
    fn start(&self) -> Live<K> {
        // Sweeping by hand starts no thread, and nothing ever becomes due.
        let table = LeaseTable::builder().clock(StoppedClock).sweep_by_hand().evict_idle_keys();
        let leases = Leases::from(table.build().expect("the settings are valid"));
        let monitor = self
            .warn_after
            .map(|(limit, start)| start(&leases, &self.time, &self.callbacks, limit));
        Live { holder: leases.holder("keyed lock", TERM), _monitor: monitor }
    }

    /// Returns the leases, unless the lock was never used.
    pub(super) fn leases(&self) -> Option<Leases<Sited<K>>> {
        self.live.get().map(|live| live.holder.leases())
    }

    /// Counts the keys that have a guard or a request. One with only a request has been handed to that.
    pub(super) fn len(&self) -> usize {
        let requests = self.leases().map_or_else(Vec::new, |leases| leases.requests());
        requests.iter().map(|(request, _)| request.key()).collect::<HashSet<_>>().len()
    }
}
