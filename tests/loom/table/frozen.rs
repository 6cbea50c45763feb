//! Calls by key while the directory still leads to a frozen page, whose successor already has a newer lease.
//!
//! A replacer opens the successor before it moves the directory's entries. In between, a thread with a pointer from that
//! page's earlier life can be granted a lease there. The frozen page then misses the key, or has an outdated word for it.

use std::cell::Cell;
use std::rc::Rc;

use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{Token, stall_after_loads};
use loom::thread;

use super::stalling::{cancel_stall, pins, results_of};
use crate::support::{AnyKey, Identity, Name, TERM, Table, holder, keys, touch};

/// A call that must find the valid lease with this key and token.
type Call<K> = fn(&Table<K>, K, Token);

/// Grants a lease through a stale pointer, unless that is not possible yet.
type StaleGrant = Box<dyn FnOnce() -> Option<Token>>;

/// Prepares the page of a key. Returns the grant, and the replacement that it overtakes.
type Setup<K> = fn(&Table<K>, K) -> (StaleGrant, Box<dyn FnOnce()>);

fn calls<K: AnyKey>() -> [Call<K>; 4] {
    [
        |table, key, token| assert_eq!(table.inspect(&key).map(|info| info.token), Some(token)),
        |table, key, token| assert_eq!(table.renew_by_key(&key, token, 2 * TERM), Ok(())),
        |table, key, token| assert_eq!(table.set_term(&key, token, TERM / 2), Ok(())),
        |table, key, token| assert_eq!(table.release_by_key(&key, token), Ok(())),
    ]
}

/// Returns a table, and a key in the second of its page's two directory entries. The replacer loads that entry after it
/// has opened the successor, so it can stall there.
fn page_with_two_entries<K: AnyKey>() -> (Table<K>, K) {
    let [[key], [left], [right]] = ["01", "10", "11"].map(|prefix| keys(prefix).map(K::from));
    let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
    let table: Table<K> = builder.retention(TERM).sweep_by_hand().build().unwrap();
    for other in [left, right] {
        table.try_acquire(&other, holder(9), TERM).unwrap().into_grant();
    }
    // The upper half is split once more than the lower one.
    table.evict_beside(&left);
    table.evict_beside(&left);
    (table, key)
}

/// Stalls a replacement after `loads` loads, while another thread makes the grant and the call. Returns `None` if the
/// replacement has fewer loads, and otherwise whether the grant was ahead of the directory.
///
/// That thread is spawned in the stall, and so sees all earlier stores. This leaves loom few executions to explore.
fn stall_once<K: AnyKey>(setup: Setup<K>, call: Call<K>, loads: usize) -> Option<bool> {
    let (table, key) = page_with_two_entries();
    let (grant, replace) = setup(&table, key);
    let frozen = table.place_of(&key).page;
    let other = table.clone();
    let overtake = move || {
        let mut token = None;
        // Under a pin, the grant would have found its page through the directory.
        let is_stale = !pins(&other, || token = grant());
        let Some(token) = token else { return false };
        let is_ahead = is_stale && other.place_of(&key).page == frozen;
        call(&other, key, token);
        is_ahead
    };
    let is_ahead = Rc::new(Cell::new(None));
    let result = is_ahead.clone();
    stall_after_loads(loads, Box::new(move || result.set(thread::spawn(overtake).join().ok())));
    replace();
    cancel_stall();
    is_ahead.get()
}

fn ahead_of_the_directory<K: AnyKey>(setup: Setup<K>) {
    for call in calls() {
        let mut was_ahead = false;
        for loads in 0.. {
            let results = results_of(move || stall_once(setup, call, loads));
            if results.is_empty() {
                break;
            }
            was_ahead |= results.contains(&true);
        }
        assert!(was_ahead, "no grant was ahead of the directory");
    }
}

#[test]
fn a_miss_in_a_frozen_page_does_not_count() {
    ahead_of_the_directory::<u64>(|table, key| {
        // The second replacement reuses the first page.
        let first = table.place_of(&key).page;
        table.evict_beside(&key);
        table.refill_spare_pages();
        let [user, replacer] = [(); 2].map(|()| table.clone());
        // SAFETY: it is a page of this table.
        let insert = move || unsafe { user.grant_new_in(first, &key, holder(1), TERM) };
        (Box::new(move || Some(insert()?.token())), Box::new(move || replacer.evict_beside(&key)))
    });
}

fn frozen_word<K: AnyKey>() {
    ahead_of_the_directory::<K>(|table, key| {
        let [filler] = keys("00");
        let resource = table.resource(&key).unwrap();
        let lease = resource.try_acquire(holder(1), TERM).unwrap().into_grant();
        table.evict_beside(&key);
        table.release(lease).unwrap();
        // The key is now idle in the second page, beside a dead slot. The next insertion moves it back to the first.
        touch(table, filler);
        touch(table, filler);
        table.refill_spare_pages();
        let replacer = table.clone();
        (
            Box::new(move || {
                Some(resource.try_acquire(holder(2), TERM).ok()?.into_grant().token())
            }),
            Box::new(move || drop(replacer.resource(&K::from(filler)))),
        )
    });
}

#[test]
fn a_frozen_word_does_not_count() {
    frozen_word::<u64>();
}

#[test]
fn a_frozen_word_does_not_count_in_a_linked_peek() {
    frozen_word::<Name>();
}
