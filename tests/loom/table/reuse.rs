//! Operations without a pin, while the page that they look at begins another life.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::{LeaseTable, Revoke, TryAcquireError};
use loom::thread;

use crate::stalls::at_each_load;
use crate::support::{
    AnyKey, Collide, Hooked, Identity, Name, Peek, STAMP_BITS, TERM, Table, assert_full, explore,
    holder, keys_at, table, table_of, table_with, touch,
};

/// The ticks after which the last use of a resource is no longer recent.
const STALE: u64 = 8;

fn take<K: AnyKey>(table: &Table<K>, key: u64, who: u64) {
    table.try_acquire(&K::from(key), holder(who), TERM).unwrap().into_grant();
}

/// Returns a table with a full page, in which 1 is held. The page before it can begin another life.
fn held<K: AnyKey>(clock: &ManualClock) -> Table<K> {
    let table: Table<K> = table_of(Identity, clock);
    take(&table, 1, 9);
    touch(&table, 2);
    assert_full(&table, [1, 2]);
    clock.advance_ticks(STALE);
    touch(&table, 3);
    assert_full(&table, [1, 3]);
    clock.advance_ticks(STALE);
    table
}

/// A refusal without a pin names the lease that was in the way, and not a later one in the same slot.
#[test]
fn refusal_against_reuse() {
    refusal::<u64>();
}

#[test]
fn linked_refusal_against_reuse() {
    refusal::<Name>();
}

fn refusal<K: AnyKey>() {
    explore(1, &["refused"], |outcomes| {
        let clock = ManualClock::new();
        let table = held::<K>(&clock);
        let token = table.inspect(&K::from(1)).unwrap().token;
        let other = table.clone();
        let thread = thread::spawn(move || {
            touch(&other, 5);
            clock.advance_ticks(STALE);
            touch(&other, 6);
        });
        match table.try_acquire(&K::from(1), holder(2), TERM) {
            Err(TryAcquireError::Held(held)) => {
                assert_eq!(held.token, token, "the token of that lease");
                assert_eq!(held.holder, Some(holder(9)), "and its holder");
            }
            other => panic!("{:?}", other.map(drop)),
        }
        thread.join().unwrap();
        outcomes.reach("refused");
    });
}

/// A grant without a pin, while replacements try to use its page before the holder has stored its id.
#[test]
fn grant_against_reuse() {
    grant::<u64>();
}

#[test]
fn linked_grant_against_reuse() {
    grant::<Name>();
}

fn grant<K: AnyKey>() {
    // The two keys have the same home slot, so the second one gets the other slot. Its copies are in the home slot, so
    // that the last key gets the slot in which the grant was made.
    let [first, granted] = keys_at("", 0);
    let [one, two, next, last] = keys_at("", 1);
    explore(1, &["kept", "created again"], move |outcomes| {
        let clock = ManualClock::new();
        let table: Table<K> = table_of(Identity, &clock);
        touch(&table, one);
        touch(&table, two);
        clock.advance_ticks(STALE);
        touch(&table, first);
        let before = table.try_acquire(&K::from(granted), holder(9), TERM).unwrap();
        let incarnation = before.token().get() >> STAMP_BITS;
        before.release().unwrap();
        assert_full(&table, [first, granted]);
        assert_eq!(table.place_of(&K::from(granted)).slot, Some(1));
        clock.advance_ticks(STALE);
        let other = table.clone();
        let thread = thread::spawn(move || {
            touch(&other, next);
            clock.advance_ticks(STALE);
            // Twice, so that its lease has the stamp of the lease that is granted.
            touch(&other, last);
            take(&other, last, 1);
        });
        let lease = table.try_acquire(&K::from(granted), holder(2), TERM).unwrap();
        thread.join().unwrap();
        let stored = table.inspect(&K::from(last)).unwrap().holder;
        assert!(stored.is_none() || stored == Some(holder(1)), "no other holder is named");
        assert_eq!(lease.check(), Ok(lease.token()));
        let seen = table.inspect(&K::from(granted)).unwrap();
        assert_eq!(seen.token, lease.token());
        assert!(seen.holder.is_none() || seen.holder == Some(holder(2)));
        let is_kept = lease.token().get() >> STAMP_BITS == incarnation;
        assert!(
            !is_kept || table.place_of(&K::from(last)).slot == Some(1),
            "where the grant was made"
        );
        outcomes.reach(if is_kept { "kept" } else { "created again" });
        lease.into_grant();
    });
}

/// A repeated peek has no fence, so only its CAS shows a scan that the hazard pointer is active (invariant P3). The
/// grant stalls after each of its loads, while another key is to get its slot and its stamp in the page's next life.
#[test]
fn repeated_peek_against_reuse() {
    repeated_peek::<u64>();
}

#[test]
fn repeated_linked_peek_against_reuse() {
    repeated_peek::<Name>();
}

fn repeated_peek<K: AnyKey>() {
    const LOADS_MAX: usize = 32;
    leasehold::fence_hazard_pointers();
    let [old, new] = keys_at("", 0);
    let was_reused = Arc::new(Mutex::new(Vec::new()));
    for loads in 0..LOADS_MAX {
        let was_reused = was_reused.clone();
        explore(0, &["unharmed"], move |outcomes| {
            let table: Table<K> = table_of(Identity, &ManualClock::new());
            // Known, but never granted, so that both leases have the first stamp.
            drop(table.resource(&K::from(old)).unwrap());
            let page = table.place_of(&K::from(old)).page;
            // SAFETY: it is a page of this table.
            unsafe { Peek::Repeated.prepare(&table, page) };
            let other = table.clone();
            // It runs only when it is joined.
            let rival = thread::spawn(move || {
                _ = other.revoke(&K::from(old), Revoke::Now);
                other.evict_beside(&K::from(new));
                other.evict_beside(&K::from(new));
                take(&other, new, 2);
                other.place_of(&K::from(new)).page == page
            });
            let is_reused = Rc::new(Cell::new(None));
            let result = is_reused.clone();
            let wait = move || result.set(Some(rival.join().unwrap()));
            leasehold::stall_after_loads(loads, Box::new(wait));
            take(&table, old, 1);
            // The grant may have had fewer loads.
            while is_reused.get().is_none() {
                _ = table.filed_pages();
            }
            assert_eq!(table.inspect(&K::from(new)).unwrap().holder, Some(holder(2)));
            was_reused.lock().unwrap().extend(is_reused.get());
            outcomes.reach("unharmed");
        });
    }
    let was_reused = was_reused.lock().unwrap();
    assert!(was_reused[0], "an idle hazard pointer holds back only a worn page");
    assert!(was_reused.contains(&false), "an active one holds back any page");
}

/// Stalls a call by key, while the key is evicted and returns to its slot in the page's next life. The new lease has the
/// old one's stamp, so only an identity that is loaded after the word tells their tokens apart (invariant P4).
fn old_token_against_reuse<K: AnyKey>(call: fn(&Table<K>, K, Token)) {
    leasehold::fence_hazard_pointers();
    at_each_load(move |stall| {
        let key = K::from(1);
        let table: Table<K> = table_of(Identity, &ManualClock::new());
        let old = table.try_acquire(&key, holder(1), TERM).unwrap().into_grant().token();
        // SAFETY: it is a page of this table.
        unsafe { Peek::Repeated.prepare(&table, table.place_of(&key).page) };
        let other = table.clone();
        let rival = stall.spawn(move || {
            _ = other.revoke(&key, Revoke::Now);
            other.evict_beside(&key);
            other.evict_beside(&key);
            take(&other, 1, 2);
            other.inspect(&key)
        });
        call(&table, key, old);
        let new = rival.join();
        assert_eq!(table.inspect(&key), new, "the new lease is unchanged");
    });
}

#[test]
fn renewal_by_key_against_reuse() {
    old_token_against_reuse::<u64>(|table, key, old| _ = table.renew_by_key(&key, old, 2 * TERM));
    old_token_against_reuse::<Name>(|table, key, old| _ = table.renew_by_key(&key, old, 2 * TERM));
}

#[test]
fn release_by_key_against_reuse() {
    old_token_against_reuse::<u64>(|table, key, old| _ = table.release_by_key(&key, old));
    old_token_against_reuse::<Name>(|table, key, old| _ = table.release_by_key(&key, old));
}

/// A thread grants without a pin, and stores its holder id. Then its page begins another life, with another lease in the
/// same slot and of the same stamp. The later holder id comes after the earlier one only because the thread that takes
/// the page finds the announcement withdrawn.
///
/// A third thread looks at the page before it is opened: opening it is followed by a fence of the model, which would
/// order the two by itself.
#[test]
fn earlier_holder_against_reuse() {
    explore(1, &["used again", "held up"], |outcomes| {
        let clock = ManualClock::new();
        // 1 and 101 have one hash, and so the same slot.
        let table: LeaseTable<u64, Collide, _> = table_with(Collide, &clock);
        let take = |key| table.try_acquire(&key, holder(9), TERM).unwrap().into_grant();
        // Known, but never granted, so that all leases here have the first stamp.
        drop(table.resource(&1).unwrap());
        let (granter, done) = (table.clone(), Arc::new(AtomicBool::new(false)));
        let is_done = done.clone();
        let granting = thread::spawn(move || {
            granter.try_acquire(&1, holder(2), TERM).unwrap().into_grant();
            is_done.store(true, Relaxed);
        });
        // Loom does not see this flag, so it orders nothing.
        while !done.load(Relaxed) {
            thread::yield_now();
        }
        // 1 and 2 have expired when 101 needs room, and are left behind with the first page.
        take(2);
        clock.advance(2 * TERM);
        take(101);
        table.try_acquire(&3, holder(9), TERM).unwrap().release().unwrap();
        clock.advance_ticks(STALE);
        let (reader, before) = (table.clone(), table.memory_bytes());
        let reading = thread::spawn(move || reader.inspect(&101).unwrap().holder);
        // 101 goes on in the first page, or in a third one.
        take(4);
        outcomes.reach(if table.memory_bytes() == before { "used again" } else { "held up" });
        assert_eq!(reading.join().unwrap(), Some(holder(9)), "the later holder");
        granting.join().unwrap();
    });
}

/// A resource was resolved in a page that is now a draft, with a copy of the resource in the same slot. If the resource
/// were granted there, the lease would be lost, because the draft is thrown away. A hook in the hasher does the other
/// thread's operations while the draft is being filled, so one execution is enough.
fn acquire_in_a_draft(is_held: bool) {
    let clock = ManualClock::new();
    let hooked = Hooked::default();
    let table: LeaseTable<u64, Hooked, _> = table_with(hooked.clone(), &clock);
    let take = |key| table.try_acquire(&key, holder(9), TERM).unwrap().into_grant();
    // The lower half takes the page that can begin another life, and the copy has the slot of the original.
    let [one] = keys_at("0", 0);
    let [two, three, four, five] = keys_at("", 1);
    let resource = table.resource(&one).unwrap();
    let first = table.place_of(&one);
    let before = take(one);
    table.try_acquire(&two, holder(9), TERM).unwrap().release().unwrap();
    clock.advance_ticks(STALE);
    // The key moves to another page, and its old page can be used again.
    take(three);
    clock.advance_ticks(STALE);
    assert_full(&table, [one, three]);
    let second = table.place_of(&one);
    assert!(second.page != first.page && [first.slot, second.slot] == [Some(0); 2]);
    if !is_held {
        table.release(before).unwrap();
    }
    let asked = Arc::new(Mutex::new(None));
    let (answer, other) = (asked.clone(), table.clone());
    // Both keys are kept, so the page is split, and the first one is copied before the other one is hashed.
    hooked.when(three, move || {
        let asked = resource.try_acquire(holder(2), TERM).map(|lease| lease.into_grant());
        *answer.lock().unwrap() = Some(asked);
        other.try_acquire(&five, holder(9), TERM).unwrap().into_grant();
    });
    take(four);
    let lease = match asked.lock().unwrap().take().expect("the key was hashed") {
        Ok(granted) if !is_held => granted,
        Err(TryAcquireError::Held(held)) if is_held && held.token == before.token() => before,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        table.check(lease),
        Ok(lease.token()),
        "the lease is not in the draft that was thrown away"
    );
    assert_eq!(table.inspect(&one).unwrap().token, lease.token(), "the table agrees");
    // No thread replaced the draft, so its page is freed once, and no page is used twice at a time.
    let more: [u64; 8] = std::array::from_fn(|index| 1000 + index as u64);
    for key in more {
        take(key);
    }
    assert_eq!(table.len(), 12);
    assert!(more.iter().chain([&three, &four, &five]).all(|key| table.inspect(key).is_some()));
    assert_eq!(table.check(lease), Ok(lease.token()));
}

#[test]
fn vacant_resource_in_a_draft() {
    explore(0, &["granted"], |outcomes| {
        acquire_in_a_draft(false);
        outcomes.reach("granted");
    });
}

/// The same with a lease, which another holder requests.
#[test]
fn held_resource_in_a_draft() {
    explore(0, &["refused"], |outcomes| {
        acquire_in_a_draft(true);
        outcomes.reach("refused");
    });
}

/// The same as a race. A thread whose resource is in another thread's draft finds it through the directory, replaces
/// the page itself, and does not touch the draft.
#[test]
fn resource_against_a_lost_draft() {
    explore(1, &["one draft", "two drafts"], |outcomes| {
        let clock = ManualClock::new();
        let hooked = Hooked::default();
        let table: LeaseTable<u64, Hooked, _> = table_with(hooked.clone(), &clock);
        let take = |key| table.try_acquire(&key, holder(9), TERM).unwrap().into_grant();
        let touch = |key| table.try_acquire(&key, holder(9), TERM).unwrap().release().unwrap();
        let resource = table.resource(&1).unwrap();
        let lease = take(1);
        touch(2);
        clock.advance_ticks(STALE);
        // The key moves to another page, and its old page can be used again.
        touch(3);
        clock.advance_ticks(STALE);
        // The key is hashed once for each draft.
        let (again, twice) = (hooked.clone(), Arc::new(Mutex::new(false)));
        let mark = twice.clone();
        hooked.when(1, move || again.when(1, move || *mark.lock().unwrap() = true));
        let thread = thread::spawn(move || resource.try_acquire(holder(2), TERM).map(drop));
        take(4);
        let refused = thread.join().unwrap();
        assert!(matches!(refused, Err(TryAcquireError::Held(held)) if held.token == lease.token()));
        outcomes.reach(if *twice.lock().unwrap() { "two drafts" } else { "one draft" });
        assert_eq!(
            table.check(lease),
            Ok(lease.token()),
            "the lease is not in the draft that was thrown away"
        );
        assert_eq!(table.len(), 2);
        // 2 and 3 were left behind. If a draft had been replaced, 1 would have been left behind, too, because the
        // draft's time is after the deadline.
        let stats = table.stats();
        assert_eq!((stats.evictions, stats.expirations), (2, 0), "no thread replaces a draft");
    });
}

/// Two keys with one hash. A request looks at the slot of the first key, which then becomes the slot of the other.
#[test]
fn refusal_of_an_equal_hash() {
    explore(1, &["refused"], |outcomes| {
        let clock = ManualClock::new();
        let table: LeaseTable<u64, Collide, _> = table_with(Collide, &clock);
        let take = |key| table.try_acquire(&key, holder(9), TERM).unwrap().into_grant().token();
        take(7);
        take(2);
        table.revoke(&7, Revoke::Now).unwrap();
        table.revoke(&2, Revoke::Now).unwrap();
        clock.advance_ticks(STALE);
        take(1);
        let token = take(101);
        let other = table.clone();
        let thread = thread::spawn(move || {
            let touch = |key| other.try_acquire(&key, holder(9), TERM).unwrap().release().unwrap();
            other.revoke(&1, Revoke::Now).unwrap();
            clock.advance_ticks(STALE);
            touch(3);
            clock.advance_ticks(STALE);
            // 101 is in the first slot of its page, then of the one that it was in before, where 1 was.
            touch(6);
        });
        let Err(TryAcquireError::Held(held)) = table.try_acquire(&101, holder(2), TERM) else {
            panic!("9 has it")
        };
        assert_eq!(held.token, token, "the other key's lease does not refuse");
        thread.join().unwrap();
        outcomes.reach("refused");
    });
}

/// Two threads share a resource, whose page is replaced. If one finds the new page, the other sees its contents
/// initialised.
#[test]
fn shared_resource_moves() {
    explore(1, &["refused"], |outcomes| {
        let table = table(&ManualClock::new());
        let resource = Arc::new(table.resource(&1).unwrap());
        take(&table, 1, 9);
        take(&table, 2, 9);
        let shared = resource.clone();
        let thread = thread::spawn(move || {
            let refused = shared.try_acquire(holder(2), TERM);
            assert!(matches!(refused, Err(TryAcquireError::Held(_))));
        });
        // Replaces the page by one that was never used before.
        take(&table, 3, 1);
        assert!(resource.try_acquire(holder(9), TERM).is_err(), "it is held, also for its holder");
        thread.join().unwrap();
        outcomes.reach("refused");
    });
}

/// A renewal loads the word of an expired lease, the base of the page's next life, and the floor of the old one. The
/// page's time is then that floor, so the lease seems valid and long enough. Only the second load of the word rejects it.
#[test]
fn unchanged_renewal_against_reuse() {
    leasehold::fence_hazard_pointers();
    explore(1, &["lost"], |outcomes| {
        let clock = ManualClock::new();
        let table = table(&clock);
        let token = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant().token();
        clock.advance(2 * TERM);
        // SAFETY: it is a page of this table.
        unsafe { Peek::Repeated.prepare(&table, table.place_of(&1).page) };
        let other = table.clone();
        let rival = thread::spawn(move || {
            // The next life's base is later than the old one only if this exceeds the step of `top`.
            clock.advance(Duration::from_secs(2));
            other.evict_beside(&1);
            other.evict_beside(&1);
        });
        assert!(table.renew_by_key(&1, token, TERM / 2).is_err(), "it had expired before the call");
        rival.join().unwrap();
        outcomes.reach("lost");
    });
}
