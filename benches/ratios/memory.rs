//! Measures memory: the growth of the heap, and the peak of the process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::fs;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

#[global_allocator]
pub(crate) static HEAP: CountingHeap =
    CountingHeap { counting: AtomicBool::new(false), bytes: AtomicI64::new(0) };

/// The system's allocator, with a counter that can be switched on. Switched off, it costs one load of a flag that does
/// not change, also for the other maps, which allocate through it, too.
pub(crate) struct CountingHeap {
    counting: AtomicBool,
    bytes: AtomicI64,
}

impl CountingHeap {
    /// Runs the action, and returns the bytes that it took from the heap and has not freed. They include what the library
    /// maps itself.
    pub(crate) fn taken_by<R>(&self, action: impl FnOnce() -> R) -> (R, i64) {
        let mapped_before = mapped();
        // Relaxed, all: the counter is a statistic, and publishes nothing.
        self.bytes.store(0, Ordering::Relaxed);
        self.counting.store(true, Ordering::Relaxed);
        let result = action();
        self.counting.store(false, Ordering::Relaxed);
        (result, self.bytes.load(Ordering::Relaxed) + mapped() - mapped_before)
    }

    fn count(&self, taken: usize, given_back: usize) {
        // Relaxed, all: see `taken_by`.
        if self.counting.load(Ordering::Relaxed) {
            self.bytes.fetch_add(taken as i64 - given_back as i64, Ordering::Relaxed);
        }
    }
}

// SAFETY: every call is passed on unchanged to `System`, which fulfils the contract. Counting neither allocates nor
// unwinds.
unsafe impl GlobalAlloc for CountingHeap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size(), 0);
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        self.count(layout.size(), 0);
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        self.count(new_size, layout.size());
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.realloc(ptr, layout, new_size) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        self.count(0, layout.size());
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.dealloc(ptr, layout) }
    }
}

/// Returns the size of the library's own mappings.
fn mapped() -> i64 {
    // Relaxed: a statistic.
    mapped_by_tables() + leasehold::__MAPPED_BYTES.load(Ordering::Relaxed) as i64
}

/// Returns the size of the mappings that ask for huge pages. With the allocator's default settings, only tables do.
///
/// A kernel without transparent huge pages marks none, so there the chunks beyond a table's first 8 MiB are missed.
fn mapped_by_tables() -> i64 {
    // Other systems than Linux have no such file, and their tables map nothing.
    let smaps = fs::read_to_string("/proc/self/smaps").unwrap_or_default();
    let mut size_kib = 0;
    let mut total_kib = 0;
    for line in smaps.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("Size:") => size_kib = words.next().unwrap().parse().unwrap(),
            Some("VmFlags:") if words.any(|flag| flag == "hg") => total_kib += size_kib,
            _ => {}
        }
    }
    total_kib * 1024
}

/// Returns the peak resident memory of this process. Only Linux reports it.
pub(crate) fn peak_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}
