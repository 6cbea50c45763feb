//! The memory of tables and subscriptions is freed as soon as they are dropped. Each test has a process of its own,
//! because it measures the memory of the whole process.
//!
//! The allocator does not see the memory that large instances map themselves. `process::mapped_chunks` checks that.
#![cfg(not(leasehold_loom))]

extern crate support;

mod heap;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use crate::support::own_process;
use crate::support::table::*;
use leasehold::clock::ManualClock;
use leasehold::table::Causes;

const MIB: usize = 1 << 20;

/// The number of allocated bytes. The system's figure cannot be used, because the allocator keeps freed memory.
static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

struct Counting;

// SAFETY: the system's allocator does all the work.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(layout.size(), SeqCst);
        // SAFETY: by the caller's contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(layout.size(), SeqCst);
        // SAFETY: by the caller's contract.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// Makes a value of at least 1 MiB and drops it, a few times, and checks each time that its memory is freed.
#[track_caller]
fn assert_freed<T>(mut make: impl FnMut() -> T) {
    for round in 0..3 {
        let before = ALLOCATED.load(SeqCst);
        let made = make();
        let with = ALLOCATED.load(SeqCst) - before;
        assert!(with > MIB, "{with} bytes are too few to show anything");
        drop(made);
        let left = ALLOCATED.load(SeqCst).saturating_sub(before);
        assert!(left < MIB / 16, "round {round}: {left} of {with} bytes are left");
    }
}

/// The collector gets a call for each page that is replaced.
#[test]
fn a_table_with_one_replaced_page_is_freed_when_it_is_dropped() {
    own_process!();
    assert_freed(|| {
        let clock = ManualClock::new();
        let table: Table = build(&clock, |setup| setup.capacity(100_000).huge_pages(false));
        drop(table.try_acquire(&1, holder(1), SEC).unwrap());
        clock.advance(60 * SEC);
        assert_eq!(table.sweep(usize::MAX).unwrap().replaced, 1);
        table
    });
}

#[test]
fn a_table_that_grew_is_freed_when_it_is_dropped() {
    own_process!();
    assert_freed(|| {
        let table: Table = build(&ManualClock::new(), |setup| setup.retention(10 * SEC));
        churn(&table, 0, 25_000);
        table
    });
}

/// Small parts of a table, such as its directories, add up over many tables.
#[test]
fn tables_that_grew_leave_nothing_behind() {
    own_process!();
    let mut left = Vec::new();
    for round in 0..25 {
        let before = ALLOCATED.load(SeqCst);
        let table: Table = build(&ManualClock::new(), |setup| setup.shards(2).retention(10 * SEC));
        churn(&table, 0, 4_000);
        drop(table);
        // The collector keeps some memory of the first tables.
        if round >= 5 {
            left.push(ALLOCATED.load(SeqCst) as isize - before as isize);
        }
    }
    let left: isize = left.into_iter().sum();
    assert!(left < 4 * 1024, "{left} bytes of 20 tables are left");
}

#[test]
fn a_subscription_is_freed_when_it_is_dropped() {
    own_process!();
    let table: Table =
        build(&ManualClock::new(), |setup| setup.sweep_by_hand().events(Causes::ALL));
    assert_freed(|| table.subscribe(100_000).unwrap());
}

/// A table that lives for long keeps nothing of the subscriptions and the pages that it had.
#[test]
fn what_comes_and_goes_leaves_nothing_in_its_table() {
    own_process!();
    let clock = ManualClock::new();
    let table: Table = build(&clock, |setup| setup.shards(16).sweep_by_hand());
    let subscribe = || drop(table.subscribe(1).unwrap());
    // The resources are idle for so long that the sweep replaces their pages.
    let replace = || {
        (0..64).for_each(|key| drop(table.try_acquire(&key, holder(1), SEC).unwrap()));
        clock.advance(60 * SEC);
        while table.sweep(100).unwrap().more {}
    };
    let rounds: [(&str, &dyn Fn()); 2] = [("subscriptions", &subscribe), ("pages", &replace)];
    for (what, round) in rounds {
        (0..100).for_each(|_| round());
        let before = ALLOCATED.load(SeqCst);
        (0..1000).for_each(|_| round());
        let left = ALLOCATED.load(SeqCst).saturating_sub(before);
        assert!(left < MIB / 4, "{what}: {left} bytes are left");
    }
}
