//! A thread stalls in a peek, while its page wears out, restarts, and has the same word again for another key.
//!
//! The models run for a first peek and for a repeated one, with an integer and with a key that needs a linked peek.
//! Every execution restarts the page: during the stall, or else once the hazard pointer that held it back has moved.
//! They also run with a shrinker in place of the wear, which purges the page and may leave it as zeros.

use std::borrow::Borrow;
use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::ptr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{Causes, LeaseGuard, LeaseTable, Revoke, TryAcquireError};
use leasehold::{IntoKey, Leases, Token, Zeroing};
use loom::thread;

use super::purges::{FLOOR_ONLY, SLOTS_ONLY, purge};
use crate::owned::Owning;
use crate::stalls::at_each_load;
use crate::support::{
    AnyKey, Identity, Name, Peek, TERM, Table, explore, holder, keys_at, table, table_of,
};

/// Every peek has reached its CAS or its second load within this many loads.
const LOADS_MAX: usize = 32;

/// The word that the stalled thread loads, and that the new key gets after the restart.
#[derive(Clone, Copy, PartialEq)]
enum Word {
    Released,
    Held,
    /// Held, but past its deadline. After the restart, the same word is a valid lease.
    Overdue,
}

/// What the thread has done with its hazard pointer before the peek that stalls.
#[derive(Clone, Copy, PartialEq)]
enum Before {
    Plain(Peek),
    /// A linked peek has confirmed the page, so a plain one has no fence.
    Linked,
    /// A linked peek has announced the page, and has failed to confirm it.
    FailedLink,
}

/// What becomes of the page during the stall.
#[derive(Clone, Copy)]
enum Fate {
    /// It wears out, restarts, and is used again.
    Worn,
    /// A shrinker purges it, and it is used again.
    Reused,
    /// A shrinker purges it, and these words become zeros.
    Zeroed(Zeroing),
}

impl Fate {
    /// Replaces the only page, which is `first`. Returns whether that has restarted.
    fn befall<K: AnyKey>(self, table: &Table<K>, key: K, first: usize) -> bool {
        let zeroing = match self {
            Self::Worn => return restart(table, key, first),
            Self::Reused => Zeroing::ALL,
            Self::Zeroed(zeroing) => zeroing,
        };
        table.evict_beside(&key);
        let is_purged = purge(table, first, zeroing);
        if is_purged && matches!(self, Self::Reused) {
            table.evict_beside(&key);
            assert_eq!(table.place_of(&key).page, first, "the lowest page comes back first");
        }
        is_purged
    }
}

/// A table whose first page has the key `old`.
struct Scene<'a, K: AnyKey> {
    table: &'a Table<K>,
    old: K,
    /// The lease of `old`, unless it was released.
    lease: Option<LeaseGuard<'a, K, Identity, ManualClock>>,
    /// Called right before the operation that stalls.
    start: &'a mut dyn FnMut(),
    /// Whether the page restarted during the stall; `None` before the stall.
    is_restarted: &'a Cell<Option<bool>>,
}

/// Wears out the only page and its successors, until the page `first` is in use again. Returns whether it is.
fn restart<K: AnyKey>(table: &Table<K>, key: K, first: usize) -> bool {
    (0..3).any(|_| {
        table.wear_out_beside(&key);
        table.evict_beside(&key);
        table.place_of(&key).page == first
    })
}

/// Asserts that only the calling thread's hazard pointer has kept a worn page from restarting.
fn assert_restarts_without_the_peek<K: AnyKey>(table: &Table<K>, key: K, page: usize) {
    table.forget_last_peek();
    restart(table, key, page);
    // SAFETY: all callers pass a page of this table.
    assert!(unsafe { table.has_restarted(page) }, "an unprotected page restarts");
}

/// Runs [`against_restart`] with both kinds of key.
macro_rules! each_key_against_restart {
    ($word:expr, $operation:expr) => {
        against_restart::<u64>($word, $operation);
        against_restart::<Name>($word, $operation);
    };
}

fn against_restart<K: AnyKey>(word: Word, operation: fn(Scene<'_, K>)) {
    for peek in Peek::BOTH {
        stall_at_each_load(word, Before::Plain(peek), operation);
        stall_for_fate(Fate::Reused, word, Before::Plain(peek), operation);
    }
    for zeroing in [FLOOR_ONLY, SLOTS_ONLY] {
        stall_for_fate(Fate::Zeroed(zeroing), word, Before::Plain(Peek::First), operation);
    }
}

/// Stalls `operation` after each of its loads in turn, and checks that it leaves the new key alone.
fn stall_at_each_load<K: AnyKey>(word: Word, before: Before, operation: fn(Scene<'_, K>)) {
    stall_for_fate(Fate::Worn, word, before, operation);
}

fn stall_for_fate<K: AnyKey>(fate: Fate, word: Word, before: Before, operation: fn(Scene<'_, K>)) {
    leasehold::fence_hazard_pointers();
    let has_restarted = Arc::new(AtomicBool::new(false));
    for loads in 0..LOADS_MAX {
        let has_restarted = has_restarted.clone();
        explore(0, &["unharmed"], move |outcomes| {
            has_restarted.fetch_or(stall_once(fate, word, before, operation, loads), Relaxed);
            outcomes.reach("unharmed");
        });
    }
    let is_unprotected_at_first = matches!(before, Before::Plain(Peek::First) | Before::FailedLink);
    assert_eq!(has_restarted.load(Relaxed), is_unprotected_at_first, "a restart in a stall");
}

/// Runs one execution. Returns whether the page restarted during the stall.
fn stall_once<K: AnyKey>(
    fate: Fate,
    word: Word,
    before: Before,
    operation: fn(Scene<'_, K>),
    loads: usize,
) -> bool {
    let [old, new] = keys_at("", 0).map(K::from);
    let clock = ManualClock::new();
    let table: Table<K> = table_of(Identity, &clock);
    let lease = table.try_acquire(&old, holder(1), TERM).unwrap();
    let lease = (word != Word::Released).then_some(lease);
    if word == Word::Overdue {
        clock.advance(2 * TERM);
    }
    let is_restarted = Rc::new(Cell::new(None));
    let page = table.place_of(&old).page;
    let mut start = || {
        match before {
            // SAFETY: it is a page of this table.
            Before::Plain(peek) => unsafe { peek.prepare(&table, page) },
            Before::Linked | Before::FailedLink => table.forget_last_peek(),
        }
        // Spawned before the peek, so that its scans may miss the hazard pointer. It runs only when it is joined.
        let other = table.clone();
        let restarter = thread::spawn(move || {
            if word == Word::Held {
                _ = other.revoke(&old, Revoke::Now);
            }
            let is_restarted = fate.befall(&other, new, page);
            let lease = other.try_acquire(&new, holder(2), TERM).unwrap();
            if word != Word::Released {
                lease.into_grant();
            }
            is_restarted
        });
        match before {
            Before::Plain(_) => {}
            // The key is absent, so only the next peek needs the protection.
            Before::Linked => {
                _ = table.renew_by_key(&new, Token::new(1).unwrap(), TERM).unwrap_err();
            }
            Before::FailedLink => table.fail_to_link(page),
        }
        let is_restarted = is_restarted.clone();
        let wait = move || is_restarted.set(Some(restarter.join().unwrap()));
        leasehold::stall_after_loads(loads, Box::new(wait));
    };
    operation(Scene { table: &table, old, lease, start: &mut start, is_restarted: &is_restarted });
    // The operation may have had fewer loads.
    while is_restarted.get().is_none() {
        _ = table.filed_pages();
    }
    let remaining = table.inspect(&new).map(|lease| lease.remaining);
    assert_eq!(remaining, (word != Word::Released).then_some(TERM), "the new key's lease");
    if is_restarted.get() == Some(false) && matches!(fate, Fate::Worn) {
        assert_restarts_without_the_peek(&table, new, page);
    }
    is_restarted.get() == Some(true)
}

#[test]
fn grant_by_key_against_restart() {
    each_key_against_restart!(Word::Released, |Scene { table, old, start, .. }| {
        start();
        table.try_acquire(&old, holder(3), TERM).unwrap().into_grant();
    });
}

#[test]
fn grant_by_resource_against_restart() {
    each_key_against_restart!(Word::Released, |Scene { table, old, start, .. }| {
        let resource = table.resource(&old).unwrap();
        start();
        resource.try_acquire(holder(3), TERM).unwrap().into_grant();
    });
}

#[test]
fn grant_to_a_holder_against_restart() {
    // A holder pins the page of any other key.
    against_restart::<u64>(Word::Released, |Scene { table, old, start, .. }| {
        let ann = Leases::from(table.clone()).holder("ann", TERM);
        start();
        let _lease = ann.acquire(old).if_free().wait().unwrap();
        assert!(table.inspect(&old).is_some(), "the lease is on the requested key");
    });
}

#[test]
fn takeover_by_key_against_restart() {
    each_key_against_restart!(Word::Overdue, |Scene { table, old, lease, start, .. }| {
        lease.unwrap().into_grant();
        start();
        let token = table.try_acquire(&old, holder(3), TERM).unwrap().into_grant().token();
        assert_eq!(table.inspect(&old).map(|lease| lease.token), Some(token));
    });
}

#[test]
fn takeover_by_resource_against_restart() {
    each_key_against_restart!(Word::Overdue, |Scene { table, old, lease, start, .. }| {
        lease.unwrap().into_grant();
        let resource = table.resource(&old).unwrap();
        start();
        let token = resource.try_acquire(holder(3), TERM).unwrap().into_grant().token();
        assert_eq!(table.inspect(&old).map(|lease| lease.token), Some(token));
    });
}

#[test]
fn rejection_by_key_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { table, old, lease, start, .. }| {
        let token = lease.unwrap().into_grant().token();
        start();
        if let Err(TryAcquireError::Held(held)) = table.try_acquire(&old, holder(3), TERM) {
            assert_eq!((held.token, held.holder), (token, Some(holder(1))));
        }
    });
}

#[test]
fn rejection_by_resource_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { table, old, lease, start, .. }| {
        let token = lease.unwrap().into_grant().token();
        let resource = table.resource(&old).unwrap();
        start();
        if let Err(TryAcquireError::Held(held)) = resource.try_acquire(holder(3), TERM) {
            assert_eq!((held.token, held.holder), (token, Some(holder(1))));
        }
    });
}

#[test]
fn check_against_restart() {
    each_key_against_restart!(Word::Overdue, |Scene { lease, start, .. }| {
        let lease = lease.unwrap();
        start();
        assert!(lease.check().is_err(), "it had expired before the check");
        lease.into_grant();
    });
}

#[test]
fn confirmation_of_a_token_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { lease, start, is_restarted, .. }| {
        let lease = lease.unwrap();
        start();
        if lease.is_unchanged() {
            assert_ne!(is_restarted.get(), Some(true), "it may have read another key's word");
        }
        lease.into_grant();
    });
}

#[test]
fn renewal_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { lease, start, .. }| {
        let lease = lease.unwrap();
        start();
        _ = lease.renew(2 * TERM);
        lease.into_grant();
    });
}

#[test]
fn release_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { lease, start, .. }| {
        start();
        drop(lease);
    });
}

#[test]
fn check_by_grant_against_restart() {
    each_key_against_restart!(Word::Overdue, |Scene { table, lease, start, .. }| {
        let grant = lease.unwrap().into_grant();
        start();
        assert!(table.check(grant).is_err(), "it had expired before the check");
    });
}

#[test]
fn renewal_by_grant_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { table, lease, start, .. }| {
        let grant = lease.unwrap().into_grant();
        start();
        _ = table.renew(grant, 2 * TERM);
    });
}

#[test]
fn release_by_grant_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { table, lease, start, .. }| {
        let grant = lease.unwrap().into_grant();
        start();
        _ = table.release(grant);
    });
}

#[test]
fn renewal_by_key_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { table, old, lease, start, .. }| {
        let token = lease.unwrap().into_grant().token();
        start();
        _ = table.renew_by_key(&old, token, 2 * TERM);
    });
}

#[test]
fn release_by_key_against_restart() {
    each_key_against_restart!(Word::Held, |Scene { table, old, lease, start, .. }| {
        let token = lease.unwrap().into_grant().token();
        start();
        _ = table.release_by_key(&old, token);
    });
}

/// The release has no fence, and relies on that of the linked peek.
#[test]
fn release_after_a_linked_peek_against_restart() {
    stall_at_each_load::<Name>(Word::Held, Before::Linked, |Scene { lease, start, .. }| {
        start();
        drop(lease);
    });
}

/// The release must fence, as the address that its thread announced last was never confirmed.
#[test]
fn release_after_a_failed_link_against_restart() {
    stall_at_each_load::<Name>(Word::Held, Before::FailedLink, |Scene { lease, start, .. }| {
        start();
        drop(lease);
    });
}

/// After a restart, a draft can have a lease's very word in the slot that its handle remembers. A reported release must
/// not end that copy, which may be thrown away (invariant P7).
#[test]
fn reported_release_against_a_draft_after_a_restart() {
    leasehold::fence_hazard_pointers();
    at_each_load(|stall| {
        let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
        let builder = builder.retention(Duration::ZERO).sweep_by_hand();
        let table: Table = builder.events(Causes::ALL).listener(|_| ()).build().unwrap();
        let lease = table.try_acquire_owned(&1, holder(1), TERM).unwrap();
        let first = table.place_of(&1).page;
        table.wear_out_beside(&1);
        table.evict_beside(&1);
        table.forget_last_peek();
        table.refill_spare_pages();
        // SAFETY: it is a page of this table.
        assert!(unsafe { table.has_restarted(first) });
        let other = table.clone();
        let releaser = stall.spawn(move || (lease.release(), other.inspect(&1)));
        // The draft of this replacement is the first page.
        table.evict_beside(&1);
        assert_eq!(releaser.join(), (Ok(()), None));
        assert_eq!(table.inspect(&1), None);
    });
}

thread_local! {
    /// Runs when a [`Hooked`] key is next compared.
    static HOOK: Cell<Option<Box<dyn FnOnce()>>> = const { Cell::new(None) };
}

/// A borrowed form of `u64`, whose comparison is the only user code that a peek runs.
#[repr(transparent)]
struct Hooked(u64);

impl Borrow<Hooked> for u64 {
    fn borrow(&self) -> &Hooked {
        // SAFETY: the type is transparent.
        unsafe { &*ptr::from_ref(self).cast() }
    }
}

impl IntoKey<u64> for &Hooked {
    fn into_key(self) -> u64 {
        self.0
    }
}

impl Hash for Hooked {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl PartialEq for Hooked {
    fn eq(&self, other: &Self) -> bool {
        if let Some(hook) = HOOK.take() {
            hook();
        }
        self.0 == other.0
    }
}

impl Eq for Hooked {}

/// A grant compares the key after it has loaded the word. A nested peek must not end the grant's protection.
#[test]
fn a_key_that_calls_the_table_against_restart() {
    let [old, new] = keys_at("", 0);
    leasehold::fence_hazard_pointers();
    for peek in Peek::BOTH {
        explore(0, &["unharmed"], move |outcomes| {
            let table = table(&ManualClock::new());
            let ended = table.try_acquire(&old, holder(1), TERM).unwrap().into_grant();
            table.release(ended).unwrap();
            let page = table.place_of(&old).page;
            // SAFETY: it is a page of this table.
            unsafe { peek.prepare(&table, page) };
            let nested = table.clone();
            HOOK.set(Some(Box::new(move || {
                assert!(nested.check(ended).is_err());
                // A peek at the successor would move the hazard pointer there.
                nested.wear_out_beside(&new);
                nested.evict_beside(&new);
                assert!(nested.check(ended).is_err());
                assert!(nested.renew_by_key(&old, ended.token(), TERM).is_err());
                restart(&nested, new, page);
                drop(nested.try_acquire(&new, holder(2), TERM).unwrap());
            })));
            let grant = table.try_acquire(&Hooked(old), holder(3), TERM).unwrap().into_grant();
            assert!(HOOK.take().is_none(), "the key was compared");
            assert!(table.inspect(&new).is_none(), "the new key is free");
            assert!(table.check(grant).is_ok());
            assert_restarts_without_the_peek(&table, new, page);
            outcomes.reach("unharmed");
        });
    }
}
