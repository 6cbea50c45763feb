//! What tables cost: memory on large machines, and no clock that is not needed.

use core::cell::Cell;
use core::task::Waker;
use core::time::Duration;
use std::alloc::{GlobalAlloc, Layout, System};

use crate::clock::{ManualClock, QuantaClock};
use crate::id::HolderId;
use crate::key::hasher::DefaultHashBuilder;
use crate::table::builder::{Builder, ClockSetting};
use crate::table::engine::wait::GrantedOrQueued;
use crate::table::events::ended::Causes;
use crate::table::lease_table::LeaseTable;
use crate::table::store::hash::Hash;
use crate::wait_queue::MaxWaiters;

const TERM: Duration = Duration::from_secs(60);
/// Bytes of a page whose leases are reported, with the header of its chunk.
const PAGE: usize = 64 + 40 * 48 + 64;

thread_local! {
    /// Bytes that this thread has allocated, less those that it has freed.
    static ALLOCATED: Cell<usize> = const { Cell::new(0) };
}

struct Counting;

// SAFETY: the system's allocator does it all.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get().wrapping_add(layout.size()));
        // SAFETY: by the caller's contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        ALLOCATED.set(ALLOCATED.get().wrapping_sub(layout.size()));
        // SAFETY: by the caller's contract.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

type Setup = Builder<u64, DefaultHashBuilder, ManualClock>;

fn new() -> Setup {
    LeaseTable::builder().clock(ManualClock::new())
}

/// Makes a table as on a machine with so many processors, and returns it with a count of the bytes that it takes.
fn build(
    builder: &Setup,
    processors: usize,
) -> (LeaseTable<u64, DefaultHashBuilder, ManualClock>, impl Fn() -> usize) {
    // The first table of a thread also allocates what the thread keeps.
    for _ in 0..2 {
        drop(builder.clone().build_for(processors, |hub| hub).unwrap());
    }
    let before = ALLOCATED.get();
    let table = builder.clone().build_for(processors, |hub| hub).unwrap();
    (table, move || ALLOCATED.get().wrapping_sub(before))
}

#[test]
fn a_small_table_takes_at_most_8_kb_with_all_that_it_needs() {
    let plain = new().small().sweep_by_hand();
    let reports = plain.clone().events(Causes::ALL);
    for (builder, processors) in [(&plain, 1), (&plain, 64), (&plain, 1024), (&reports, 64)] {
        let (table, bytes) = build(builder, processors);
        let mut taken = vec![bytes()];
        let me = HolderId::mint();
        for key in 0..20 {
            std::mem::forget(table.try_acquire(&key, me, TERM).unwrap());
        }
        let engine = table.engine();
        let (key, hash) = (1, Hash::of(&engine.hasher, &1_u64));
        let queued = engine.grant_or_queue(
            hash,
            (HolderId::mint(), 1000),
            &key,
            MaxWaiters::UNBOUNDED,
            Waker::noop(),
        );
        assert!(matches!(queued, Ok(GrantedOrQueued::Queued(_))));
        taken.push(bytes());
        while table.sweep(100).unwrap().more {}
        taken.push(bytes());
        println!("{processors} processors: {taken:?} bytes: new, with a waiter, swept");
        // Room is left for the page by which the first one is replaced when its resources have been idle for long.
        assert!(taken.iter().all(|&bytes| bytes + PAGE <= 8192), "{taken:?}");
    }
}

#[test]
fn a_table_knows_what_it_takes() {
    for builder in [new(), new().small(), new().histograms()] {
        for processors in [1, 64] {
            let (table, bytes) = build(&builder, processors);
            let (said, taken) = (table.memory_bytes(), bytes());
            println!("{processors} processors: {taken} bytes, of which it knows {said}");
            assert!(said.abs_diff(taken) <= 512 + taken / 10, "{said} of {taken} bytes");
        }
    }
}

/// The default clock takes up to 200 ms to make.
#[test]
fn a_table_with_another_clock_makes_no_default_clock() {
    let mut builder = LeaseTable::<u64>::builder();
    assert!(matches!(builder.clock, ClockSetting::New(_)), "a builder makes no clock");
    builder.clock = ClockSetting::New(|| -> QuantaClock { panic!("nothing needs this clock") });
    assert!(builder.clock(ManualClock::new()).build().is_ok());
}
