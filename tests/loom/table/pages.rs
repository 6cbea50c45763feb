//! Leases whose pages are replaced, thrown away and used again.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use leasehold::ShortcutModel;
use leasehold::clock::ManualClock;
use leasehold::table::{Grant, LeaseTable, Revoke, TryAcquireError};
use loom::sync::{Arc, Mutex};
use loom::thread;

use crate::owned::{Owning, OwningResource};
use crate::support::{
    Hooked, Identity, Racer, STAMP_BITS, TERM, Table, assert_full, explore, holder, keys, table,
    touch, twin_of,
};

fn take(table: &Table, key: u64, who: u64) {
    table.try_acquire(&key, holder(who), TERM).unwrap().into_grant();
}

/// Returns a table with one full page: 1 is held, by holder 9, and 2 was used and is free.
fn full(clock: &ManualClock) -> Table {
    let table = table(clock);
    take(&table, 1, 9);
    touch(&table, 2);
    assert_full(&table, [1, 2]);
    // The last use of 2 is no longer recent.
    clock.advance_ticks(8);
    table
}

#[test]
fn creators_and_page_replacement() {
    explore(1, &["first", "second"], |outcomes| {
        let table = full(&ManualClock::new());
        let held = table.inspect(&1).unwrap();
        let create = |who| {
            let table = table.clone();
            let create = move || match table.try_acquire(&3, holder(who), TERM) {
                Ok(lease) => {
                    lease.into_grant();
                    true
                }
                Err(TryAcquireError::Held(_)) => false,
                Err(other) => panic!("{other}"),
            };
            Box::new(create) as Racer<bool>
        };
        let [first, second] = outcomes.race([create(1), create(2)]);
        assert_ne!(first, second, "one of them is granted");
        assert_eq!(table.inspect(&1), Some(held), "the lease that was held is unchanged");
        assert_eq!(table.len(), 2);
        outcomes.reach(if first { "first" } else { "second" });
    });
}

#[test]
fn eviction_against_grant() {
    explore(1, &["created again", "kept"], |outcomes| {
        let table = full(&ManualClock::new());
        let other = table.clone();
        let thread = thread::spawn(move || take(&other, 3, 1));
        let lease = table.try_acquire(&2, holder(2), TERM).unwrap();
        assert!(lease.check().is_ok(), "granted, even if its page was replaced");
        thread.join().unwrap();
        assert_eq!(lease.check(), Ok(lease.token()), "a held resource is not evicted");
        assert_eq!(lease.key(), Some(2));
        assert_eq!(table.len(), 3);
        // 2 was the second key in the shard, so its first tokens have incarnation 2.
        let same = lease.token().get() >> STAMP_BITS == 2;
        outcomes.reach(if same { "kept" } else { "created again" });
        drop(lease);
    });
}

/// A lease is renewed while its page is replaced.
#[test]
fn renew_against_replacement() {
    explore(1, &["done"], |outcomes| {
        let clock = ManualClock::new();
        let table = full(&clock);
        let lease = table.try_acquire_owned(&2, holder(2), TERM).unwrap();
        let thread = thread::spawn(move || {
            lease.renew(TERM * 2).unwrap();
            lease
        });
        let old = table.place_of(&2).page;
        take(&table, 3, 1);
        assert_ne!(table.place_of(&2).page, old, "the page was replaced");
        let lease = thread.join().unwrap();
        clock.advance(TERM);
        clock.advance_ticks(1);
        assert_eq!(lease.check(), Ok(lease.token()), "the renewal was not lost with the page");
        assert!(table.try_acquire(&2, holder(3), TERM).is_err());
        lease.release().unwrap();
        outcomes.reach("done");
    });
}

/// A holder stores its id in a slot while the page is being replaced. The copy may not have the id, for a while.
#[test]
fn holder_id_against_replacement() {
    explore(1, &["stored"], |outcomes| {
        let table = full(&ManualClock::new());
        let other = table.clone();
        let thread = thread::spawn(move || other.try_acquire_owned(&2, holder(2), TERM).unwrap());
        take(&table, 3, 1);
        let lease = thread.join().unwrap();
        let seen = table.inspect(&2).unwrap().holder;
        assert!(seen.is_none() || seen == Some(holder(2)), "no other holder is named");
        assert!(lease.check().is_ok());
        assert_eq!(
            table.inspect(&2).unwrap().holder,
            Some(holder(2)),
            "a check stores the id again"
        );
        outcomes.reach("stored");
        drop(lease);
    });
}

/// Returns a table that has replaced its page, so that the old page can begin another life, and the address of the old
/// page. 1 is held, 3 is known, and their page is full.
fn with_a_page_to_reuse(clock: &ManualClock) -> (Table, usize) {
    let table = full(clock);
    let old = table.place_of(&1).page;
    touch(&table, 3);
    assert_full(&table, [1, 3]);
    assert_ne!(table.place_of(&1).page, old);
    clock.advance_ticks(8);
    (table, old)
}

/// A look-up by key, while a replacement uses an old page for its draft.
#[test]
fn reader_against_reuse() {
    explore(1, &["seen"], |outcomes| {
        let (table, old) = with_a_page_to_reuse(&ManualClock::new());
        let other = table.clone();
        let thread = thread::spawn(move || {
            assert_eq!(other.inspect(&1).unwrap().holder, Some(holder(9)));
        });
        take(&table, 4, 1);
        assert_eq!(table.place_of(&1).page, old, "in its next life");
        take(&table, 5, 1);
        thread.join().unwrap();
        assert_eq!(table.len(), 3);
        outcomes.reach("seen");
    });
}

/// A resource that was resolved in the old page, and a lease from there, while replacements use that page for their
/// drafts. Neither of them may act on a copy that is thrown away.
#[test]
fn resource_against_reuse() {
    explore(1, &["granted"], |outcomes| {
        let clock = ManualClock::new();
        let table = table(&clock);
        let resource = table.resource(&1).unwrap();
        let lease = table.try_acquire_owned(&2, holder(9), TERM).unwrap();
        clock.advance_ticks(8);
        // Replaces the page with both keys. The old one can be used again.
        touch(&table, 3);
        let thread = thread::spawn(move || {
            let mine = resource.try_acquire_owned(holder(2), TERM).unwrap();
            lease.renew(TERM * 2).unwrap();
            assert!(mine.check().is_ok());
            (mine, lease)
        });
        take(&table, 4, 1);
        let (mine, lease) = thread.join().unwrap();
        assert_eq!(mine.check(), Ok(mine.token()));
        assert_eq!(lease.check(), Ok(lease.token()));
        assert_eq!(table.inspect(&1).unwrap().token, mine.token(), "the table agrees");
        clock.advance(TERM);
        assert_eq!(lease.check(), Ok(lease.token()), "the renewal was not made in a draft");
        assert_eq!(table.len(), 1, "the other terms are over");
        outcomes.reach("granted");
        core::mem::forget((mine, lease));
    });
}

/// A request is refused without a pin, while the page that it looks at begins another life. The refusal names the lease
/// that was there.
#[test]
fn refusal_against_reuse() {
    explore(1, &["refused"], |outcomes| {
        let clock = ManualClock::new();
        let table = full(&clock);
        let lease = table.inspect(&1).unwrap();
        let other = table.clone();
        let thread = thread::spawn(move || other.try_acquire(&1, holder(3), TERM).map(drop));
        // The first call replaces the page, the second one uses it for its draft.
        touch(&table, 3);
        clock.advance_ticks(8);
        touch(&table, 4);
        let Err(TryAcquireError::Held(held)) = thread.join().unwrap() else { panic!("granted") };
        assert_eq!(held.token, lease.token);
        assert!(held.holder.is_none() || held.holder == lease.holder, "{held:?}");
        outcomes.reach("refused");
    });
}

/// The same, but another key gets the slot. It has the tag of 1, so that a search for it compares it with the key in
/// the slot of 1.
#[test]
fn peeker_against_reuse() {
    let twin = twin_of(1);
    explore(1, &["refused", "granted"], move |outcomes| {
        let clock = ManualClock::new();
        let table = full(&clock);
        let before = table.place_of(&1);
        let (other, replaced) = (table.clone(), table.clone());
        let replace = move || {
            replaced.revoke(&1, Revoke::Now).unwrap();
            clock.advance_ticks(8);
            // Nothing of the page is kept. The new key gets the place of 1: in the next page, and then in the next life
            // of the first one.
            let mine = replaced.try_acquire(&twin, holder(2), TERM);
            let mine = mine.map(|lease| lease.into_grant().token());
            touch(&replaced, 4);
            clock.advance_ticks(8);
            touch(&replaced, 5);
            mine
        };
        let ask = move || {
            other.try_acquire(&twin, holder(3), TERM).map(|lease| lease.into_grant().token())
        };
        let [mine, theirs] = outcomes.race([Box::new(replace) as Racer<_>, Box::new(ask)]);
        // In some schedules the other thread takes a page and returns it, and then the key is elsewhere.
        let is_where_1_was = table.place_of(&twin) == before;
        match (mine, theirs) {
            (Ok(mine), Err(TryAcquireError::Held(held))) => {
                assert_eq!(held.token, mine, "refused because of another key's lease");
                if is_where_1_was {
                    outcomes.reach("refused");
                }
            }
            (_, Ok(_)) => outcomes.reach("granted"),
            other => panic!("{other:?}"),
        }
    });
}

/// A look-up, without a pin and with one, while the directory grows.
#[test]
fn look_up_against_doubling() {
    let ([sought, third], [second]) = (keys("1"), keys("0"));
    explore(1, &["found"], move |outcomes| {
        let table = table(&ManualClock::new());
        take(&table, sought, 9);
        take(&table, second, 9);
        assert_full(&table, [sought, second]);
        let other = table.clone();
        let thread = thread::spawn(move || {
            let refused = other.try_acquire(&sought, holder(2), TERM);
            let Err(TryAcquireError::Held(held)) = refused else { panic!("9 has it") };
            assert_eq!(held.holder, Some(holder(9)));
            assert_eq!(other.inspect(&sought).unwrap().token, held.token);
        });
        // Splits the page.
        take(&table, third, 1);
        thread.join().unwrap();
        assert_ne!(table.place_of(&sought).page, table.place_of(&second).page);
        outcomes.reach("found");
    });
}

/// A page is replaced while the directory is copied to one of twice the size, because of another page. The copied entry
/// still leads to the right page, and never to a page that was freed.
#[test]
fn replacement_against_doubling() {
    let ([first, second], [third], [fourth]) = (keys("100"), keys("11"), keys("101"));
    let [held, idle, new] = keys("0");
    explore(1, &["found"], move |outcomes| {
        let clock = ManualClock::new();
        let table = table(&clock);
        take(&table, first, 9);
        take(&table, held, 9);
        // Splits the page.
        take(&table, third, 9);
        touch(&table, idle);
        assert_full(&table, [first, third]);
        assert_full(&table, [held, idle]);
        clock.advance_ticks(8);
        let other = table.clone();
        // Replaces the page of the lower half. The new page does not contain the idle key.
        let thread = thread::spawn(move || take(&other, new, 2));
        // Splits the page of the upper half, and doubles the directory.
        take(&table, second, 1);
        assert_full(&table, [first, second]);
        // Splits that page again, and uses a freed page for it.
        take(&table, fourth, 1);
        assert_eq!(table.inspect(&held).unwrap().holder, Some(holder(9)));
        thread.join().unwrap();
        assert_full(&table, [held, new]);
        assert_eq!(table.len(), 6);
        outcomes.reach("found");
    });
}

/// The same with a page that was never used before. The thread that follows the copied entry must see its contents,
/// too.
#[test]
fn fresh_page_against_doubling() {
    let ([first, second], [third], [held, idle, new]) = (keys("10"), keys("11"), keys("0"));
    explore(1, &["found"], move |outcomes| {
        let clock = ManualClock::new();
        // One page for each half.
        let builder = LeaseTable::builder().shards(1).capacity(2).retention(Duration::ZERO);
        let table = builder.hasher(Identity).clock(clock.clone()).build().unwrap();
        take(&table, first, 9);
        take(&table, third, 9);
        take(&table, held, 9);
        touch(&table, idle);
        assert_full(&table, [first, third]);
        assert_full(&table, [held, idle]);
        clock.advance_ticks(8);
        let other = table.clone();
        let thread = thread::spawn(move || take(&other, new, 2));
        take(&table, second, 1);
        assert_full(&table, [first, second]);
        assert_eq!(table.inspect(&held).unwrap().holder, Some(holder(9)));
        thread.join().unwrap();
        assert_full(&table, [held, new]);
        outcomes.reach("found");
    });
}

/// A key is inserted into the last slot of a page while another thread replaces the page. Either the key is announced
/// before the page is frozen, and is copied; or the claim is given up, and the key gets into another page.
#[test]
fn insertion_against_replacement() {
    // At most two of the three fit into a half. So the page is split once.
    let ([first, third], [second]) = (keys("1"), keys("0"));
    explore(1, &["announced", "given up"], move |outcomes| {
        let table = table(&ManualClock::new());
        take(&table, first, 9);
        let other = table.clone();
        let thread = thread::spawn(move || other.resource(&third).unwrap());
        let second = table.resource(&second).unwrap();
        let third = thread.join().unwrap();
        assert_eq!(table.resource_count(), 3, "none was left behind in the old page");
        // The first key has the first incarnation. The thread that got the last slot drew one, and the other drew two:
        // for the full page, and for the next one. If there are more, a claim was given up.
        let incarnations = [second, third].map(|resource| {
            let grant = resource.try_acquire(holder(1), TERM).unwrap().into_grant();
            grant.token().get() >> STAMP_BITS
        });
        let given_up = incarnations.into_iter().max() > Some(4);
        outcomes.reach(if given_up { "given up" } else { "announced" });
    });
}

/// Two threads replace one page. The loser goes on in the winner's page.
#[test]
fn replacement_against_replacement() {
    explore(1, &["done"], |outcomes| {
        let table = full(&ManualClock::new());
        let other = table.clone();
        let thread = thread::spawn(move || drop(other.resource(&3).unwrap()));
        table.resource(&4).unwrap();
        thread.join().unwrap();
        assert_eq!(table.stats().evictions, 1, "2 was left behind with its page");
        assert_eq!(table.inspect(&1).unwrap().holder, Some(holder(9)));
        outcomes.reach("done");
    });
}

/// Two threads replace a page and the page after it. In the end the entry in the shortcut leads to the last one.
#[test]
fn shortcut_against_replacements() {
    // The shortcut has an entry for each half.
    let ([first, third], [second, fourth]) = (keys("1"), keys("0"));
    explore(1, &["leads"], move |outcomes| {
        let clock = ManualClock::new();
        let table = table(&clock);
        take(&table, first, 9);
        touch(&table, second);
        assert_full(&table, [first, second]);
        clock.advance_ticks(8);
        let other = table.clone();
        let thread = thread::spawn(move || take(&other, third, 1));
        take(&table, fourth, 2);
        thread.join().unwrap();
        assert_full(&table, [first, third]);
        let leads = [first, third, fourth].map(|key| table.shortcut_leads(&key));
        assert_eq!(leads, [Some(true); 3]);
        outcomes.reach("leads");
    });
}

/// The same with nothing but the shortcut, and more switches between threads.
#[test]
fn shortcut_against_two_replacements() {
    explore(3, &["leads"], |outcomes| {
        let shortcut = Arc::new(ShortcutModel::new());
        let other = shortcut.clone();
        let thread = thread::spawn(move || {
            other.replace(0);
            other.replace(1);
        });
        shortcut.replace(0);
        thread.join().unwrap();
        assert!(shortcut.leads());
        outcomes.reach("leads");
    });
}

/// A full table, in which only a page that is just being replaced has leases that are over. Its replacer may be suspended
/// for long, so the request finishes the replacement. A hook in the hasher makes the request in the middle of it.
#[test]
fn full_table_against_a_replacement() {
    explore(0, &["granted"], |outcomes| {
        let clock = ManualClock::new();
        let hooked = Hooked::default();
        let builder = LeaseTable::builder().shards(1).hasher(hooked.clone()).clock(clock.clone());
        let table = builder.max_capacity(4).build().unwrap();
        let [first, second, third] = keys("0");
        let [fourth, fifth, sixth] = keys("1");
        for key in [first, second, fourth] {
            table.try_acquire(&key, holder(1), TERM).unwrap().into_grant();
            // A waiter that has left. Such a lease does not end by being left behind.
            let mut waiting = pin!(table.queued(&key, holder(2), TERM));
            assert!(waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
        clock.advance(2 * TERM);
        table.try_acquire(&fourth, holder(1), TERM).unwrap().into_grant();
        let (other, answer) = (table.clone(), Arc::new(Mutex::new(None)));
        let asked = answer.clone();
        hooked.when(second, move || {
            let take = |key| other.try_acquire(&key, holder(1), TERM).map(drop);
            other.try_acquire(&fifth, holder(1), TERM).unwrap().into_grant();
            *asked.lock().unwrap() = Some(take(sixth));
        });
        let _ = table.try_acquire(&third, holder(1), TERM);
        let answer = answer.lock().unwrap().take().expect("a page was replaced");
        assert!(answer.is_ok(), "{answer:?}");
        outcomes.reach("granted");
    });
}

/// With the default retention, a full page evicts a key on probation while another thread reuses that key.
#[test]
fn probation_against_reuse() {
    explore(1, &["evicted", "retained"], |outcomes| {
        let builder = LeaseTable::builder().shards(1).hasher(Identity);
        let table = builder.clock(ManualClock::new()).build().unwrap();
        let first = table.try_acquire(&1, holder(1), TERM).unwrap().token();
        touch(&table, 2);
        assert_full(&table, [1, 2]);
        let acquire = |key| {
            let table = table.clone();
            let acquire = move || table.try_acquire(&key, holder(key), TERM).unwrap().into_grant();
            Box::new(acquire) as Racer<Grant>
        };
        let [reused, new] = outcomes.race([acquire(1), acquire(3)]);
        assert!(reused.token() > first);
        assert!(table.check(reused).is_ok() && table.check(new).is_ok(), "a lease was evicted");
        assert_eq!(table.resource_count(), 2, "the one-off key is gone");
        let is_same_slot = reused.token().get() == first.get() + 1;
        outcomes.reach(if is_same_slot { "retained" } else { "evicted" });
    });
}
