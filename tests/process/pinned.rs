//! A thread that never leaves its epoch pin. It has its own process, because the pin affects all threads.
//!
//! - 41: everything stays correct, and only the replacement of pages holds back memory: one page for each, and two for
//!   a split. With new `u64` keys, 1600 bytes are held back for about 32 keys, the part of a page that is not kept: 50
//!   bytes for each new key. Grants of known resources hold back nothing. All of it is freed when the pin ends.

use crate::support::channel::channel;
use crate::support::own_process;
use crate::support::table::*;
use crate::support::threads::spawn;
use leasehold::clock::ManualClock;

/// The size of a page with `u64` keys, in bytes.
const PAGE: u64 = 64 + 32 * SLOTS;
/// How many pages the new keys of each phase fill.
const PAGES: u64 = if cfg!(leasehold_tiny) { 1000 } else { 250 };

fn memory_after(table: &AnyTable, clock: &ManualClock, first: u64, keys: u64) -> u64 {
    for key in first..first + keys {
        table.try_acquire(&key, holder(1), TERM).unwrap().release().unwrap();
        if key % 100 == 0 {
            clock.advance(SEC);
        }
    }
    table.memory_bytes() as u64
}

#[test]
fn inv_41_a_pin_for_ever_costs_a_page_for_each_replacement() {
    own_process!();
    let keys = PAGES * SLOTS;
    let clock = ManualClock::new();
    let table = build_fixed(&clock, |setup| setup.shards(1));
    let lasting = table.try_acquire(&u64::MAX, holder(1), TERM_MAX).unwrap();
    let flat = memory_after(&table, &clock, 0, keys);
    assert!(memory_after(&table, &clock, keys, keys) <= flat + flat / 4 + PAGES / 10 * PAGE);

    let (entered, pinned) = channel();
    let (release, released) = channel::<()>();
    let other = table.clone();
    let thread = spawn(move || {
        // For the table, this thread is in the middle of an operation.
        let guard = crossbeam_epoch::pin();
        let lease = other.try_acquire_owned(&(u64::MAX - 1), holder(2), TERM_MAX).unwrap();
        entered.send(()).unwrap();
        let _ = released.recv();
        assert_eq!(lease.check(), Ok(lease.token()));
        drop(guard);
    });
    pinned.recv().unwrap();
    let before = table.memory_bytes() as u64;
    let after = memory_after(&table, &clock, 10 * keys, keys);
    let held_back = after - before;
    println!("held back: {held_back} bytes, {} for each new key", held_back / keys);
    assert!(held_back > PAGES / 2 * PAGE, "the pin held back nothing: {held_back}");
    // One page for each replacement. There is at most one replacement for a quarter of a page of new keys.
    assert!(held_back < 4 * PAGES * PAGE + PAGES / 10 * PAGE, "{held_back} bytes");

    known_resources_hold_back_nothing(&table);
    assert_eq!(lasting.check(), Ok(lasting.token()));
    assert_eq!(refusal(table.try_acquire(&u64::MAX, holder(3), TERM)).token, lasting.token());
    drop(release);
    thread.join().unwrap();
    // The table uses the freed pages before it allocates new ones. Some are still in the threads' bags of garbage.
    let after = table.memory_bytes() as u64;
    memory_after(&table, &clock, 20 * keys, SLOTS);
    let late = memory_after(&table, &clock, 30 * keys, keys / 2);
    // Tiny pages split unevenly, so the directory goes on growing for long.
    let slack = if cfg!(leasehold_tiny) { after } else { PAGES / 10 * PAGE };
    assert!(late <= after + slack, "{after} bytes, then {late}");
}

fn known_resources_hold_back_nothing(table: &AnyTable) {
    let n = if cfg!(leasehold_tiny) { 1 } else { 5_000 };
    churn(table, 7, 1);
    let before = table.memory_bytes();
    for _ in 0..n {
        let lease = table.try_acquire(&7, holder(1), TERM).unwrap();
        lease.renew(2 * TERM).unwrap();
        assert!(table.try_acquire(&7, holder(2), TERM).is_err());
        lease.release().unwrap();
    }
    assert_eq!(table.memory_bytes(), before);
}
