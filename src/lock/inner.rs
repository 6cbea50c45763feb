//! What both forms of the lock consist of: settings, and leases that are created on first use.

use core::time::Duration;
use core::{mem, ptr};
use std::collections::HashSet;

use super::monitor::Monitor;
use super::report::Callbacks;
use super::time::{StoppedClock, Time};
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::key::sited::Sited;
use crate::leases::{Holder, Leases};
use crate::sync::Mutex;
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;
use crate::table::builder::Builder;
use crate::table::lease_table::LeaseTable;

/// Any term will do, as the clock is stopped.
const TERM: Duration = Duration::from_millis(1);

type StartMonitor<K> = fn(&Inner<K>, Duration) -> Arc<dyn Send + Sync>;

/// The state of a lock. No field needs `K: Key`, so users' types that contain a lock do not either.
#[allow(missing_debug_implementations, reason = "only a sealed trait names it")]
pub struct Inner<K> {
    /// Always a `Live<K>`.
    live: OnceLock<Box<dyn AnyLive>>,
    /// Set once the monitor follows the settings. A `const fn` can neither start nor drop one, so the next request does.
    applied: OnceLock<()>,
    /// The function is a pointer, so that a program without reports does not compile them. It also makes `K` invariant.
    warn_after: Option<(Duration, StartMonitor<K>)>,
    pub(super) callbacks: Callbacks<K>,
    pub(super) time: Time,
}

/// Every request reads it, so it shares its cache line with nothing.
#[repr(align(64))]
struct Live<K: Key> {
    holder: Holder<Sited<K>>,
    monitor: Mutex<Option<Arc<dyn Send + Sync>>>,
}

/// A [`Live`] with any key type.
trait AnyLive: Send + Sync {
    /// Counts the keys that have a guard or a request. One with only a request has been handed to that.
    fn len(&self) -> usize;

    fn is_empty(&self) -> bool;

    #[cfg(miri)]
    fn leases(&self) -> String;
}

impl<K: Key> AnyLive for Live<K> {
    fn len(&self) -> usize {
        let requests = self.holder.leases().requests();
        requests.iter().map(|(request, _)| request.key()).collect::<HashSet<_>>().len()
    }

    fn is_empty(&self) -> bool {
        !self.holder.leases().has_request()
    }

    #[cfg(miri)]
    fn leases(&self) -> String {
        format!("{:?}", self.holder.leases())
    }
}

impl<K> Inner<K> {
    pub(super) const fn new() -> Self {
        let callbacks = Callbacks { function: None, closure: None, key_text: None };
        Self {
            live: OnceLock::new(),
            applied: OnceLock::new(),
            warn_after: None,
            callbacks,
            time: Time::new(),
        }
    }

    /// Returns the settings for a change, which the next request applies.
    pub(super) const fn change(&mut self) -> &mut Self {
        // It owns no memory.
        mem::forget(mem::replace(&mut self.applied, OnceLock::new()));
        self
    }

    pub(super) fn len(&self) -> usize {
        self.live.get().map_or(0, |live| live.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.live.get().is_none_or(|live| live.is_empty())
    }

    /// Describes the leases, so that `tests/miri` can see the index grow and return.
    #[cfg(miri)]
    pub(super) fn leases(&self) -> Option<String> {
        self.live.get().map(|live| live.leases())
    }
}

impl<K: Key> Inner<K> {
    pub(super) const fn warn_after(&mut self, limit: Duration) {
        self.warn_after = Some((limit, |lock, limit| {
            let holder = lock.used_holder().expect("a request starts the monitor");
            Monitor::start(&holder.leases(), &lock.time, &lock.callbacks, limit)
        }));
    }

    /// # Safety
    ///
    /// `live` is from [`start`](Self::start), with the same key type.
    #[inline(always)]
    unsafe fn typed(live: &dyn AnyLive) -> &Live<K> {
        // SAFETY: by the contract.
        unsafe { &*ptr::from_ref(live).cast() }
    }

    #[inline(always)]
    pub(super) fn holder(&self) -> &Holder<Sited<K>> {
        match (self.applied.get(), self.used_holder()) {
            (Some(()), Some(holder)) => holder,
            _ => self.apply_settings(),
        }
    }

    #[cold]
    fn apply_settings(&self) -> &Holder<Sited<K>> {
        // SAFETY: only this line sets the field, and the lock is invariant in `K`.
        let live = unsafe { Self::typed(&**self.live.get_or_init(Self::start)) };
        let mut outdated = None;
        self.applied.get_or_init(|| {
            let monitor = self.warn_after.map(|(limit, start)| start(self, limit));
            outdated = mem::replace(&mut *live.monitor.lock(), monitor);
        });
        // It may own a callback, whose destructor must not hold up other requests.
        drop(outdated);
        &live.holder
    }

    fn start() -> Box<dyn AnyLive> {
        let leases = Leases::from(table().build().expect("the settings are valid"));
        Box::new(Live::<K> { holder: leases.holder("keyed lock", TERM), monitor: Mutex::new(None) })
    }

    pub(super) fn shrink_to_fit(&self) {
        if let Some(holder) = self.used_holder() {
            holder.shrink_lock();
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.used_holder().map_or(0, Holder::lock_bytes)
    }

    /// Returns the holder, unless the lock was never used.
    pub(super) fn used_holder(&self) -> Option<&Holder<Sited<K>>> {
        // SAFETY: as in `apply_settings`.
        Some(&unsafe { Self::typed(&**self.live.get()?) }.holder)
    }
}

fn table<K: Key>() -> Builder<K, DefaultHashBuilder, StoppedClock> {
    // Sweeping by hand starts no thread, and nothing ever becomes due.
    LeaseTable::builder().clock(StoppedClock).sweep_by_hand().evict_idle_keys()
}
