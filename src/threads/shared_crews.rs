//! The crews that the whole process shares. Each has its own queue, so that a blocked log stops no destructor.

use core::time::Duration;

use super::crew::{Crew, Policy};
use super::fork::PerProcess;
use crate::sync::spawn_os_thread;
use crate::sync::std_arc::Arc;

/// A task writes a batch of entries. One thread keeps them in order.
const LOG: Policy = Policy {
    name: "leasehold-log",
    patience: Duration::from_millis(50),
    backlog_threads: 1,
    max_threads: 1,
    keeps_standby: false,
    keep_alive: Duration::from_secs(1),
};

/// A task is a turn of one `Sessions`, which limits the threads that its destructors can block. Sessions that are swept
/// manually have no thread that could watch.
const DESTRUCTORS: Policy = Policy {
    name: "leasehold-drop",
    patience: Duration::from_millis(10),
    backlog_threads: 128,
    max_threads: usize::MAX,
    keeps_standby: true,
    keep_alive: Duration::from_millis(500),
};

/// A task is a scan, of which a lock has one at a time. One that runs a callback lets another thread join at once. An idle
/// thread stays, as scans recur at any period.
const REPORTS: Policy = Policy {
    name: "leasehold-reports",
    patience: Duration::from_millis(50),
    backlog_threads: usize::MAX,
    max_threads: usize::MAX,
    keeps_standby: false,
    keep_alive: Duration::MAX,
};

pub(crate) struct SharedCrews {
    pub(super) log: Arc<Crew>,
    pub(super) destructors: Arc<Crew>,
    pub(crate) reports: Arc<Crew>,
}

static CREWS: PerProcess<SharedCrews> = PerProcess::new();

pub(crate) fn get() -> &'static SharedCrews {
    let crew =
        |policy| Crew::new(policy, Box::new(|name, run| spawn_os_thread(name, run).map(drop)));
    CREWS.get_or_init(|| SharedCrews {
        log: crew(&LOG),
        destructors: crew(&DESTRUCTORS),
        reports: crew(&REPORTS),
    })
}

/// Returns the crews, unless this process has not needed one.
pub(super) fn if_used() -> Option<&'static SharedCrews> {
    CREWS.get()
}

/// Starts the threads that are missing. Returns how long the caller may sleep before it calls this again.
///
/// A crew without a thread cannot retry by itself. So sweepers, the renewal thread and supervisors call this.
pub(crate) fn staff() -> Duration {
    let Some(SharedCrews { log, destructors, reports }) = if_used() else { return Duration::MAX };
    let staff = |crew| Crew::staff(crew).recheck_after();
    staff(log).min(staff(destructors)).min(staff(reports))
}
