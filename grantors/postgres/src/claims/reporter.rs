//! Reports the burials that no handler has caused.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use leasehold::runner::backend::Report;
use log::Level;

use crate::logging::log_at;

/// Reports the items that are buried instead of delivered to a worker: in the log, and to its runner if it has one.
#[derive(Clone, Default)]
pub(crate) struct Reporter(Arc<OnceLock<AssertUnwindSafe<Report<String>>>>);

impl Reporter {
    pub(crate) fn attach(&self, report: Report<String>) {
        self.0.get_or_init(|| AssertUnwindSafe(report));
    }

    pub(crate) fn burial(&self, space: &str, key: &str, attempt: u32, reason: &str) {
        log_at!(Level::Warn, "queue {space:?} buries job {key:?}: {reason}");
        if let Some(AssertUnwindSafe(report)) = self.0.get() {
            report(key.into(), attempt, reason.into());
        }
    }
}
