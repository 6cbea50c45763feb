//! Whether the calling thread runs in the listener of a table.
//!
//! A listener runs on the thread that sweeps the table. That thread hands expired leases over, so it must not wait for
//! a lease of the same table.

use core::cell::Cell;

use crate::sync::locals;
use crate::threads::fork;

/// The number of a table's hub, and the [generation](fork::generation) of the process. If a listener forks, the child
/// has another thread that sweeps, and the listener can wait there.
type Call = (usize, u64);

locals! {
    /// More than one, if a listener sweeps another table.
    static CALLS: Cell<Vec<Call>> = Cell::new(Vec::new());
}

/// The thread is in a listener until this is dropped.
pub(crate) struct Calling(());

impl Calling {
    /// Notes that the thread calls the listener of a hub.
    pub(crate) fn begin(hub: usize) -> Self {
        change(|calls| calls.push((hub, fork::generation())));
        Self(())
    }
}

impl Drop for Calling {
    fn drop(&mut self) {
        change(|calls| _ = calls.pop());
    }
}

/// Returns whether the thread is in the listener of a hub.
pub(crate) fn is_calling(hub: usize) -> bool {
    change(|calls| calls.contains(&(hub, fork::generation()))).unwrap_or(false)
}

/// Returns `None` if the thread is ending, and its list is gone.
fn change<R>(with: impl FnOnce(&mut Vec<Call>) -> R) -> Option<R> {
    let changed = CALLS.try_with(|calls| {
        let mut list = calls.take();
        let result = with(&mut list);
        calls.set(list);
        result
    });
    changed.ok()
}
