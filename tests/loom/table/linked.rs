//! Linked peeks against the reuse of their page. Loom reports a key that is written while another thread reads it.

use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, LeaseTable, TryAcquireError};

use crate::stalls::at_each_load;
use crate::support::{Identity, Name, Peek, TERM, Table, explore, holder, keys, table_of};

const KEY: Name = Name(1);

/// A table in which `KEY` is held.
struct Scene {
    table: Table<Name>,
    clock: ManualClock,
    token: Token,
}

/// Races `operation` with two replacements. The second reuses the first page, unless that is protected.
///
/// The hazard pointer starts idle on that page. A plain peek would skip its fence there, but a linked one must not.
fn against_reuse(operation: fn(Scene)) {
    leasehold::fence_hazard_pointers();
    explore(1, &["reused", "held back"], move |outcomes| {
        let clock = ManualClock::new();
        let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        // With a listener, a takeover clones the key.
        let builder = builder.sweep_by_hand().events(Causes::ALL).listener(|_| ());
        let table: Table<Name> = builder.build().unwrap();
        let token = table.try_acquire(&KEY, holder(1), TERM).unwrap().into_grant().token();
        let first = table.place_of(&KEY).page;
        let scene = Scene { table: table.clone(), clock, token };
        let replacer = table.clone();
        outcomes.race_two(
            move || {
                // SAFETY: it is a page of this table.
                unsafe { Peek::Repeated.prepare(&scene.table, first) };
                operation(scene);
            },
            move || {
                replacer.evict_beside(&KEY);
                replacer.evict_beside(&KEY);
            },
        );
        assert!(table.inspect(&KEY).is_some());
        outcomes.reach(if table.place_of(&KEY).page == first { "reused" } else { "held back" });
    });
}

#[test]
fn rejection_against_reuse() {
    against_reuse(|Scene { table, token, .. }| {
        let rejected = table.try_acquire(&KEY, holder(2), TERM);
        assert!(matches!(rejected, Err(TryAcquireError::Held(held)) if held.token == token));
    });
}

#[test]
fn renewal_against_reuse() {
    against_reuse(|Scene { table, token, .. }| {
        table.renew_by_key(&KEY, token, 2 * TERM).unwrap();
        assert_eq!(table.inspect(&KEY).unwrap().remaining, 2 * TERM);
    });
}

#[test]
fn release_against_reuse() {
    against_reuse(|Scene { table, token, .. }| {
        table.release_by_key(&KEY, token).unwrap();
        table.try_acquire(&KEY, holder(2), TERM).unwrap().into_grant();
    });
}

#[test]
fn takeover_against_reuse() {
    against_reuse(|Scene { table, clock, token }| {
        clock.advance(2 * TERM);
        assert!(table.try_acquire(&KEY, holder(2), TERM).unwrap().into_grant().token() > token);
    });
}

#[test]
fn new_key_against_reuse() {
    against_reuse(|Scene { table, .. }| {
        table.try_acquire(&Name(2), holder(2), TERM).unwrap().release().unwrap();
    });
}

/// Stalls `operation` on a held key, while its page is reused for other hashes. Only the confirmation tells the
/// operation that a miss there means nothing.
fn against_another_range(operation: fn(&Table<Name>, Name, Token)) {
    leasehold::fence_hazard_pointers();
    let [low] = keys("0").map(Name);
    let [high] = keys("1").map(Name);
    at_each_load(move |stall| {
        let table: Table<Name> = table_of(Identity, &ManualClock::new());
        let token = table.try_acquire(&high, holder(1), TERM).unwrap().into_grant().token();
        let other = table.clone();
        let splitter = stall.spawn(move || {
            other.evict_beside(&high);
            other.try_acquire(&low, holder(9), TERM).unwrap().into_grant();
            // The lower half takes the first page, unless that is protected.
            other.evict_beside(&high);
        });
        operation(&table, high, token);
        splitter.join();
    });
}

#[test]
fn rejection_against_another_range() {
    against_another_range(|table, key, _| {
        assert!(table.try_acquire(&key, holder(2), TERM).is_err(), "it is held");
    });
}

#[test]
fn renewal_against_another_range() {
    against_another_range(|table, key, token| table.renew_by_key(&key, token, 2 * TERM).unwrap());
}

#[test]
fn release_against_another_range() {
    against_another_range(|table, key, token| table.release_by_key(&key, token).unwrap());
}

#[test]
fn inspection_against_another_range() {
    against_another_range(|table, key, token| {
        assert_eq!(table.inspect(&key).unwrap().token, token);
    });
}
