//! Memory: the bytes of a resource, and the allocations of an operation.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bench_support::leases::{Leases, TERM, holder, key};
use leasehold::table::LeaseTable;

use crate::report::Report;

#[global_allocator]
pub(crate) static HEAP: CountingHeap = CountingHeap {
    counting: AtomicBool::new(false),
    allocations: AtomicU64::new(0),
    bytes: AtomicI64::new(0),
};

/// The system's allocator, with counters that can be switched on. Switched off, it costs one load of a flag that does
/// not change, also for the other maps, which allocate through it, too.
pub(crate) struct CountingHeap {
    counting: AtomicBool,
    allocations: AtomicU64,
    bytes: AtomicI64,
}

/// The memory that was taken from the heap.
pub(crate) struct Taken {
    pub(crate) allocations: u64,
    /// Without the bytes that were freed again.
    pub(crate) bytes: i64,
}

impl CountingHeap {
    /// Runs the action, and returns the memory that it took from the heap and has not freed.
    pub(crate) fn taken_by<R>(&self, action: impl FnOnce() -> R) -> (R, Taken) {
        // Relaxed, all: the counters are statistics, and publish nothing.
        self.allocations.store(0, Ordering::Relaxed);
        self.bytes.store(0, Ordering::Relaxed);
        self.counting.store(true, Ordering::Relaxed);
        let result = action();
        self.counting.store(false, Ordering::Relaxed);
        let allocations = self.allocations.load(Ordering::Relaxed);
        (result, Taken { allocations, bytes: self.bytes.load(Ordering::Relaxed) })
    }

    fn count(&self, allocations: u64, taken: usize, given_back: usize) {
        // Relaxed, all: see `taken_by`.
        if self.counting.load(Ordering::Relaxed) {
            self.allocations.fetch_add(allocations, Ordering::Relaxed);
            self.bytes.fetch_add(taken as i64 - given_back as i64, Ordering::Relaxed);
        }
    }
}

// SAFETY: every call is passed on unchanged to `System`, which fulfils the contract. Counting neither allocates nor
// unwinds.
unsafe impl GlobalAlloc for CountingHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.count(1, layout.size(), 0);
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        self.count(1, layout.size(), 0);
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        self.count(1, new_size, layout.size());
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.realloc(ptr, layout, new_size) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        self.count(0, 0, layout.size());
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.dealloc(ptr, layout) }
    }
}

/// Measures both cells.
pub(crate) fn memory(report: &Report) {
    let name = "bytes_per_resource";
    if report.wants(name) {
        let grown = bytes_per_resource(LeaseTable::empty);
        let prepared = bytes_per_resource(|| LeaseTable::with_room(RESOURCES));
        report.amount(name, "bytes", grown.max(prepared));
    }
    let name = "allocs_per_op";
    if report.wants(name) {
        report.amount(name, "allocs", allocations_per_operation());
    }
}

const RESOURCES: usize = 1_000_000;

/// Returns the bytes of each resource in a table of a million, as the table or the heap counts them, whichever is more.
fn bytes_per_resource(table: impl FnOnce() -> LeaseTable<u64>) -> f64 {
    let (table, taken) = HEAP.taken_by(|| {
        let table = table();
        table.hold(RESOURCES, holder(0));
        table
    });
    let bytes = (table.memory_bytes() as f64).max(taken.bytes as f64);
    bytes / RESOURCES as f64
}

/// Counts the allocations of grants, renewals, checks and releases of known resources, by key and resolved.
fn allocations_per_operation() -> f64 {
    let (keys, cycles) = (16, 10_000);
    let table = LeaseTable::<u64>::with_room(keys);
    let resources: Vec<_> =
        (0..keys).map(|index| table.resource(&key(index)).expect("a new table")).collect();
    let use_all = || {
        for (index, resource) in resources.iter().enumerate() {
            let by_key = table.try_acquire(&key(index), holder(0), TERM);
            exercise(&by_key.expect("it is free"));
            exercise(&resource.try_acquire(holder(0), TERM).expect("it is free"));
        }
    };
    // Runs once before, because threads and tables allocate at their first use.
    use_all();
    let ((), taken) = HEAP.taken_by(|| (0..cycles).for_each(|_| use_all()));
    // Four operations, each by key and resolved.
    let operations = 4 * 2 * keys * cycles;
    taken.allocations as f64 / operations as f64
}

/// Renews and checks a lease. The caller drops it, which releases it.
fn exercise(lease: &leasehold::table::LeaseGuard<'_, u64>) {
    lease.renew(TERM + Duration::from_secs(1)).expect("it is held");
    lease.check().expect("it is held");
}
