//! What other calls may do while a linked peek compares a key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use leasehold::Token;
use leasehold::clock::ManualClock;

use crate::support::channel::channel;
use crate::support::keys::{Census, Odd, Op, has_acted, meanwhile};
use crate::support::table::*;
use crate::support::threads::spawn;

/// Requests a key, keeps its lease, and returns whether it was granted.
fn take(table: &Table<Odd>, key: &Odd) -> bool {
    table.try_acquire(key, holder(1), TERM).map(|lease| lease.into_grant()).is_ok()
}

/// A search passes a claimed slot, which is then given back and filled with the same key. The request notices that only
/// because it has loaded the page's insertion word before its search.
///
/// This takes three slots, and a model's pages have two.
#[test]
fn a_key_that_is_inserted_behind_a_search_gets_no_second_holder() {
    let census = Census::new();
    census.collide();
    let [key, twin] = [0, 1].map(|id| Odd::new(id, &census));
    // The claim depends on the hash of `other`, and is in the key's way in about one round of 30.
    for id in 100..700 {
        let table: Table<Odd> = build(&ManualClock::new(), |setup| setup.small().sweep_by_hand());
        let other = Odd::new(id, &census);
        let (claimed, has_claimed) = channel();
        let (resume, is_resumed) = channel();
        let outer = table.clone();
        // This thread loses the insertion of `other` to a nested call, and stalls before it gives its claim back.
        let loser = spawn(move || {
            let (nested, same) = (outer.clone(), other.clone());
            meanwhile(Op::Clone, move || {
                assert!(take(&nested, &same));
                meanwhile(Op::Eq, move || {
                    claimed.send(()).unwrap();
                    is_resumed.recv().unwrap();
                });
            });
            assert!(!take(&outer, &other));
        });
        has_claimed.recv().unwrap();
        assert!(take(&table, &twin));

        // The request passes the claim, and stalls in its comparison with the twin.
        let (rival, same) = (table.clone(), key.clone());
        meanwhile(Op::Eq, move || {
            resume.send(()).unwrap();
            loser.join().unwrap();
            assert!(take(&rival, &same));
        });
        assert!(!take(&table, &key), "the key has two holders");
    }
}

/// Fills the pages with new keys and lets these age, until retired pages have been reused many times.
fn reuse_pages(table: &Table<Odd>, clock: &ManualClock, census: &Arc<Census>) {
    let first = elapsed(clock) + 100;
    for id in first..first + 100 * SLOTS {
        clock.advance(11 * SEC);
        drop(table.try_acquire(&Odd::new(id, census), holder(2), TERM).unwrap());
    }
}

#[test]
fn a_key_is_not_dropped_while_it_is_compared() {
    let calls: [fn(&Table<Odd>, &Odd, Token); 4] = [
        |table, key, _| drop(table.try_acquire(key, holder(1), TERM)),
        |table, key, token| _ = table.renew_by_key(key, token, TERM),
        |table, key, token| _ = table.release_by_key(key, token),
        |table, key, _| _ = table.inspect(key),
    ];
    for call in calls {
        let clock = ManualClock::new();
        let census = Census::new();
        let table: Table<Odd> = build(&clock, |setup| setup.small().sweep_by_hand());
        let key = Odd::new(1, &census);
        // A thread's first call pins, so only the second one relies on the peek.
        let token = table.try_acquire(&key, holder(1), TERM).unwrap().token();
        // The first replacement evicts the key, so the table never has another copy of it.
        let drops = Arc::new(AtomicU64::new(0));
        let counted = drops.clone();
        census.plan(move |op, id| {
            counted.fetch_add(u64::from((op, id) == (Op::Drop, 1)), SeqCst);
        });
        let reuse = {
            let (table, census) = (table.clone(), census.clone());
            move || {
                reuse_pages(&table, &clock, &census);
                drops.load(SeqCst)
            }
        };

        let during = reuse.clone();
        meanwhile(Op::Eq, move || assert_eq!(during(), 0, "the key was dropped"));
        call(&table, &key, token);
        assert!(has_acted());
        assert!(reuse() > 0, "only the call has kept the key alive");
    }
}
