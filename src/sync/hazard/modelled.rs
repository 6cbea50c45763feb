//! The order between a hazard pointer and a scan, for loom.
//!
//! Loom needs a fence to order a sequentially consistent store before a load, and its fence also orders the thread with
//! every other that has made one. A fence in each lookup would hide the faults of all other orderings. So only the
//! models of the hazard pointers themselves have it. The others get the guarantee that those check:
//! either a reader sees what was unlinked before a scan, or that scan sees the reader's hazard pointer.
//! As a side effect, a pin or linked peek acquires what another reader did before its last release fence.
//!
//! In the other models, `StickyHazard::try_begin` gets no guarantee at all, as modelling it multiplies the schedules of every
//! peek. So a model that restarts a worn page must call [`fence_hazard_pointers`].

use core::cell::Cell;

use loom::sync::atomic::{AtomicU64, Ordering};

use crate::sync::weakened::seq_cst_at_next_load;

#[derive(Default)]
struct Order {
    protections: AtomicU64,
    scans: AtomicU64,
}

loom::lazy_static! {
    static ref ORDER: Order = Order::default();
}

std::thread_local! {
    /// Not loom's thread-locals: all threads of a model share these.
    static IS_FENCED: Cell<bool> = const { Cell::new(false) };
    static SCAN_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Makes the models of the calling test rely on the real orderings of hazard pointers.
pub fn fence_hazard_pointers() {
    IS_FENCED.set(true);
}

pub(super) fn is_fenced() -> bool {
    IS_FENCED.get()
}

pub(super) fn after_protect() {
    if is_fenced() {
        // A fence right here would make up for a missing confirming load.
        return seq_cst_at_next_load();
    }
    // Release, Acquire: each pairs with `before_scan`. Read-modify-writes read the latest value.
    ORDER.protections.fetch_add(1, Ordering::Release);
    ORDER.scans.fetch_add(0, Ordering::Acquire);
}

/// Returns how many scans the models of the calling test have begun.
pub(crate) fn scan_count() -> u64 {
    SCAN_COUNT.get()
}

pub(super) fn before_scan() {
    SCAN_COUNT.set(SCAN_COUNT.get() + 1);
    if !is_fenced() {
        // Release, Acquire: each pairs with `after_protect`.
        ORDER.scans.fetch_add(1, Ordering::Release);
        ORDER.protections.fetch_add(0, Ordering::Acquire);
    }
}
