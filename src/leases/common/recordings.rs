//! The list of recordings to which leases report.

use super::flags::Flags;
use crate::monitor::recording::log::Record;
use crate::sync::Lock;
use crate::sync::std_arc::{Arc, Weak};

/// The recordings of some leases. The program owns their logs, and a recording ends when it drops the log.
pub(crate) struct Recordings<K>(Lock<Vec<Weak<dyn Record<K>>>>);

impl<K> Default for Recordings<K> {
    fn default() -> Self {
        Self(Lock::new(Vec::new()))
    }
}

impl<K> Recordings<K> {
    /// Adds the log of a new recording. From now on new leases are marked, so that they report to it.
    pub(in crate::leases) fn add(&self, log: Arc<dyn Record<K>>, flags: &Flags) {
        let mut logs = self.0.lock();
        // A weak reference keeps the allocation of its log, and idle leases never call `logs`.
        logs.retain(|log| log.strong_count() > 0);
        logs.push(Arc::downgrade(&log));
        // Under the lock, as in `logs`: so the last one to change the list decides.
        flags.set_recorded(true);
    }

    /// Returns the logs that the program still has. If there are none, leases need not be marked any more.
    pub(in crate::leases) fn logs(&self, flags: &Flags) -> Vec<Arc<dyn Record<K>>> {
        let mut logs = self.0.lock();
        let mut live = Vec::new();
        for log in &*logs {
            if let Some(log) = log.upgrade() {
                live.push(log);
            }
        }
        if live.len() < logs.len() {
            logs.retain(|log| log.strong_count() > 0);
            flags.set_recorded(!logs.is_empty());
        }
        live
    }
}
