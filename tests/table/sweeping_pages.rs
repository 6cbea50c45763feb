//! The pages that a sweep visits: how many, in which order, and what it forgets.
//!
//! - 8: a sweep that stalls between its look and its compare-exchange ends no live lease.
//! - 15: the table never evicts a resource that is held.
//! - 23: if a sweep is suspended, ends are reported late, and nothing else happens.
//! - 27: pages are split or replaced between the time when they were filed and the visit.
//! - 38: a key that panics in one page does not hold up other pages.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use crate::support::channel::channel;
use crate::support::ends::{received, sweep_all};
use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::table::*;
use crate::support::threads::spawn_in;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, EndCause, Grant, Lost, Subscription, Sweeping};

fn expirations() -> Causes {
    Causes::of(EndCause::Expired)
}

fn table_with_ends(clock: &ManualClock, shards: usize) -> (AnyTable, Subscription<u64>) {
    let table =
        build_fixed(clock, |setup| setup.shards(shards).sweep_by_hand().events(expirations()));
    let ends = table.subscribe(3_000).unwrap();
    (table, ends)
}

/// Grants a lease and forgets its guard, so that it expires.
fn hold(table: &AnyTable, key: u64, ticks: u64) -> Grant {
    table.try_acquire(&key, holder(1), ticks as u32 * TICK).expect("it is free").into_grant()
}

#[test]
fn a_budget_bounds_each_call_and_the_oldest_comes_first() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 64);
    let mut rng = Rng::with_seed(1);
    for key in 0..500 {
        hold(&table, key, 1_000_000 + rng.u64(..1_000_000));
    }
    sweep_all(&table, 1000);
    clock.advance(5 * SEC);
    let (mut visits, mut latest) = (0, SEC);
    loop {
        let swept = table.sweep(1).unwrap();
        assert!(swept.pages <= 1);
        let lates: Vec<_> = received(&mut ends).into_iter().map(|ended| ended.late).collect();
        assert_eq!(lates.len() as u64, swept.expired, "a visit ends all that expired in a page");
        let oldest = lates.into_iter().max().map(|late| 5 * SEC - late);
        assert!(oldest.is_none_or(|deadline| deadline >= latest), "{oldest:?} after {latest:?}");
        latest = oldest.unwrap_or(latest);
        visits += 1;
        if !swept.more {
            break;
        }
    }
    assert_eq!(table.stats().expirations, 500);
    assert!((50..500).contains(&visits), "{visits}");
}

/// More pages were filed since the last sweep than a sweep files at once.
#[test]
fn the_oldest_comes_first_however_many_were_filed() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 256);
    for key in 0..200 {
        hold(&table, key, 1000 + key);
    }
    clock.advance(SEC);
    let _ = table.sweep(1).unwrap();
    let first = received(&mut ends).into_iter().next().expect("a page was visited");
    assert_eq!(first.key, 0, "the page that was due first");
}

#[test]
fn a_page_that_was_split_is_not_visited_beyond_the_budget() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 1);
    hold(&table, 0, 1000);
    sweep_all(&table, 10);
    for key in 1..20 * SLOTS {
        hold(&table, key, 2000);
    }
    clock.advance(SEC);
    loop {
        let swept = table.sweep(2).unwrap();
        assert!(swept.pages <= 2, "{} pages", swept.pages);
        if !swept.more {
            break;
        }
    }
    assert_eq!(received(&mut ends).len() as u64, 20 * SLOTS);
}

#[test]
fn a_page_that_is_always_due_starves_no_other() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 64);
    for key in 1..200 {
        hold(&table, key, 1000);
    }
    sweep_all(&table, 100);
    clock.advance(SEC);
    let mut calls = 0;
    let mut waiting = 199;
    while waiting > 0 {
        // This lease is over before the next sweep, each time.
        if table.inspect(&0).is_none() {
            hold(&table, 0, 1);
        }
        clock.advance(2 * TICK);
        let _ = table.sweep(1).unwrap();
        waiting -= received(&mut ends).into_iter().filter(|ended| ended.key != 0).count();
        calls += 1;
        assert!(calls < 1000, "{waiting} still wait");
    }
}

#[test]
fn inv_27_pages_that_were_split_or_replaced_since_they_were_filed() {
    for (seed, shards) in [(0, 1), (1, 1), (2, 4), (3, 16)] {
        let clock = ManualClock::new();
        let (table, mut ends) = table_with_ends(&clock, shards);
        let mut rng = Rng::with_seed(seed);
        let mut deadlines = BTreeMap::new();
        let mut fresh = 1_000_000;
        for round in 0..40 {
            for key in round * 20..(round + 1) * 20 {
                let ticks = rng.of_bits(27);
                hold(&table, key, ticks);
                deadlines.insert(key, elapsed(&clock) + ticks);
            }
            sweep_all(&table, 3);
            churn(&table, fresh, rng.u64(..3 * SLOTS));
            fresh += 1000;
            let next_in = sweep_all(&table, 3).next_in.expect("resources are known");
            clock.advance(next_in.min(SEC));
            check_received(&mut ends, &mut deadlines, &clock);
        }
        while let Some(next_in) = sweep_all(&table, 3).next_in {
            check_received(&mut ends, &mut deadlines, &clock);
            clock.advance(next_in);
        }
        check_received(&mut ends, &mut deadlines, &clock);
        assert!(deadlines.is_empty(), "{} were forgotten", deadlines.len());
        assert_eq!(table.resource_count(), 0, "all idle, for long");
    }
}

fn check_received(ends: &mut Subscription<u64>, all: &mut BTreeMap<u64, u64>, clock: &ManualClock) {
    for ended in received(ends) {
        let deadline = all.remove(&ended.key).expect("it expires once");
        assert!(deadline < elapsed(clock), "{ended:?}");
        assert!(ended.late <= TICK, "{ended:?}");
    }
}

/// The sweep itself replaces the page, to forget idle resources. The new page contains a lease that will expire.
#[test]
fn a_sweep_that_replaced_a_page_says_when_to_come_back() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 1);
    hold(&table, 0, 60_000_000);
    // One more key would split the page.
    churn(&table, 1, SLOTS / 2 - 1);
    assert_eq!(
        sweep_all(&table, 10).next_in,
        Some(10 * SEC + TICK),
        "the deadline of the released leases"
    );
    let mut replaced = 0;
    for _ in 0..10 {
        let swept = sweep_all(&table, 10);
        replaced += swept.replaced;
        let next_in = swept.next_in.expect("a lease is held, whose page was replaced");
        clock.advance(next_in);
        if elapsed(&clock) > 60_000_000 {
            break;
        }
    }
    assert_eq!((replaced, table.resource_count()), (1, 1));
    assert_eq!(sweep_all(&table, 10).expired, 1);
    assert_eq!(received(&mut ends).pop().map(|ended| (ended.key, ended.late)), Some((0, TICK)));
}

#[test]
fn inv_15_idle_resources_go_after_one_to_two_retentions_and_held_ones_stay() {
    crate::support::own_process!();
    for seed in 0..5 {
        let clock = ManualClock::new();
        let (table, _ends) = table_with_ends(&clock, 1 << seed);
        let mut rng = Rng::with_seed(seed);
        let held: Vec<_> =
            (0..20).map(|key| table.try_acquire(&key, holder(1), DAY).unwrap()).collect();
        let mut used: Vec<(u64, Grant)> = Vec::new();
        for key in 1000..2000 {
            // The second use earns the default retention.
            churn(&table, key, 1);
            let grant = hold(&table, key, 1 + rng.u64(..1000));
            table.release(grant).unwrap();
            used.push((elapsed(&clock), grant));
            clock.advance_ticks(rng.u64(..100_000));
            sweep_all(&table, 3);
            if key % 50 != 0 {
                continue;
            }
            let now = elapsed(&clock);
            for &(at, grant) in &used {
                let idle = (now - at) as u32 * TICK;
                match table.check(grant) {
                    Err(Lost::Gone) => assert!(idle > 10 * SEC, "forgotten after {idle:?}"),
                    other => {
                        assert_eq!(other, Err(Lost::Released));
                        assert!(idle <= 20 * SEC + 8 * TICK, "known after {idle:?}");
                    }
                }
            }
            assert!(held.iter().all(|lease| lease.check().is_ok()));
        }
        assert!(table.stats().evictions > 100);
        clock.advance(30 * SEC);
        sweep_all(&table, 3);
        assert_eq!(table.resource_count(), 20);
        let bytes = table.memory_bytes();
        // Each of these keys has fitted beside the held ones, so it fills no page alone, whatever the table's seed.
        for key in 1000..1300 {
            churn(&table, key, 1);
            clock.advance(30 * SEC);
            assert_eq!(sweep_all(&table, 3).replaced, 1);
        }
        // The total includes the capacity of a hash map, which varies with its tombstones by a few entries of 20 bytes.
        let change = table.memory_bytes().abs_diff(bytes);
        assert!(change < 512, "freed pages are used again: {change} bytes");
    }
}

#[test]
fn inv_38_a_key_that_panics_in_one_page_does_not_hold_up_others() {
    let clock = ManualClock::new();
    let census = Census::new();
    let table: Table<Odd> =
        build(&clock, |setup| setup.shards(64).sweep_by_hand().events(expirations()));
    let mut ends = table.subscribe(10_000).unwrap();
    for id in 0..400 {
        let lease = table.try_acquire(&Odd::new(id, &census), holder(1), SEC).unwrap();
        std::mem::forget(lease);
    }
    sweep_all(&table, 1000);
    clock.advance(2 * SEC);
    census.plan(|op, id| {
        if op == Op::Clone && id == 7 {
            planned_panic();
        }
    });
    let swept = sweep_all(&table, 3);
    assert_eq!(swept.panics, 1);
    assert_eq!(table.stats().expirations, 399, "all others");
    assert_eq!(swept.next_in, Some(SEC + TICK), "it is tried again, and not at once");
    census.unplan();
    clock.advance(2 * SEC);
    sweep_all(&table, 3);
    let mut ids: Vec<u64> = received(&mut ends).iter().map(|ended| ended.key.id).collect();
    ids.sort_unstable();
    assert!(ids.into_iter().eq(0..400), "each once");
    drop((table, ends));
    census.assert_all_gone();
}

/// The sweep drops the keys of the ends that it has reported.
#[test]
fn inv_38_a_key_that_panics_when_its_report_is_dropped_is_counted() {
    let clock = ManualClock::new();
    let census = Census::new();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let listens = seen.clone();
    let listener =
        move |ended: &leasehold::table::EndEvent<Odd>| listens.lock().unwrap().push(ended.key.id);
    let table: Table<Odd> =
        build(&clock, |setup| setup.shards(1).sweep_by_hand().listener(listener));
    for id in 0..SLOTS / 2 {
        let lease = table.try_acquire(&Odd::new(id, &census), holder(1), SEC).unwrap();
        if id % 2 == 0 { drop(lease) } else { std::mem::forget(lease) }
    }
    clock.advance(2 * SEC);
    census.plan(|op, id| {
        if op == Op::Drop && (id == 1 || id == 0) {
            planned_panic();
        }
    });
    let swept = sweep_all(&table, 3);
    census.unplan();
    assert_eq!(swept.panics, 2);
    let mut ids = seen.lock().unwrap().clone();
    ids.sort_unstable();
    assert!(ids.into_iter().eq(0..SLOTS / 2), "each once");
    drop(table);
    census.assert_all_gone();
}

thread_local! {
    static NESTED: Cell<bool> = const { Cell::new(false) };
}

/// The sweep stalls in the clone of the key, which it makes between its look and its compare-exchange.
#[test]
fn inv_08_a_sweep_that_stalls_ends_no_live_lease() {
    let clock = ManualClock::new();
    let census = Census::new();
    let table: Table<Odd> =
        build(&clock, |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let mut ends = table.subscribe(100).unwrap();
    let key = Odd::new(1, &census);
    let first = table.try_acquire_owned(&key, holder(1), SEC).unwrap();
    sweep_all(&table, 10);
    clock.advance(2 * SEC);
    let (sender, tokens) = channel();
    let (other, other_clock, births) = (table.clone(), clock.clone(), census.clone());
    census.plan(move |op, _| {
        if op == Op::Clone && !NESTED.replace(true) {
            other_clock.advance(HOUR);
            let lease = other.try_acquire(&Odd::new(1, &births), holder(2), SEC).unwrap();
            sender.send(lease.token()).unwrap();
            std::mem::forget(lease);
        }
    });
    assert_eq!(table.sweep(10).unwrap().expired, 0, "another request had ended the first lease");
    census.unplan();
    let second = tokens.recv().unwrap();
    assert_eq!(table.inspect(&key).map(|info| info.token), Some(second));
    let ended: Vec<_> = received(&mut ends).iter().map(|e| (e.token, e.cause)).collect();
    assert_eq!(ended, [(first.token(), EndCause::Expired)]);
    clock.advance(2 * SEC);
    assert_eq!(sweep_all(&table, 10).expired, 1);
}

#[test]
fn a_sweep_from_the_listener_is_refused() {
    let clock = ManualClock::new();
    let handle: Arc<Mutex<Option<Table>>> = Arc::default();
    let refusals = Arc::new(Mutex::new(Vec::new()));
    let (mine, results) = (handle.clone(), refusals.clone());
    let table = build(&clock, |setup| {
        setup.sweep_by_hand().listener(move |_| {
            let table = mine.lock().unwrap().clone().unwrap();
            results.lock().unwrap().push(table.sweep(10));
        })
    });
    *handle.lock().unwrap() = Some(table.clone());
    std::mem::forget(table.try_acquire(&1, holder(1), SEC).unwrap());
    drop(table.try_acquire(&2, holder(1), SEC).unwrap());
    clock.advance(2 * SEC);
    sweep_all(&table, 10);
    assert_eq!(*refusals.lock().unwrap(), [Err(Sweeping); 2]);
    // The next sweep works again.
    assert!(table.sweep(10).is_ok());
    *handle.lock().unwrap() = None;
}

#[test]
fn inv_23_a_suspended_sweep_costs_only_lateness() {
    let clock = ManualClock::new();
    let (entered, is_suspended) = channel();
    let (resume, goes_on) = channel::<()>();
    let (entered, goes_on) = (Mutex::new(entered), Mutex::new(goes_on));
    let count = Arc::new(Mutex::new(0_u64));
    let counts = count.clone();
    let table: Table = build(&clock, |setup| {
        setup.shards(4).sweep_by_hand().listener(move |_| {
            *counts.lock().unwrap() += 1;
            if *counts.lock().unwrap() == 1 {
                entered.lock().unwrap().send(()).unwrap();
                goes_on.lock().unwrap().recv().unwrap();
            }
        })
    });
    (0..50).for_each(|key| std::mem::forget(table.try_acquire(&key, holder(1), SEC).unwrap()));
    clock.advance(2 * SEC);
    std::thread::scope(|s| {
        // Moved here, so that it is dropped if this closure panics, and the sweep does not wait for ever.
        let resume = resume;
        spawn_in(s, || sweep_all(&table, 10));
        is_suspended.recv().unwrap();
        for round in 0..100 {
            assert_eq!(table.sweep(10), Err(Sweeping));
            for key in 0..50 {
                // An expired lease does not stop a grant, whether or not a sweep has ended it.
                let lease = table.try_acquire(&key, holder(2 + round), SEC).unwrap();
                lease.renew(2 * SEC).unwrap();
                if key % 3 == 0 { lease.release().unwrap() } else { std::mem::forget(lease) }
            }
            clock.advance(3 * SEC);
        }
        resume.send(()).unwrap();
    });
    sweep_all(&table, 10);
    assert_eq!((*count.lock().unwrap(), table.stats().grants), (5050, 5050));
}

/// Its lease is ended by a visit to its slot alone. The next scan of the page would be due in a day.
#[test]
fn an_idle_resource_beside_a_long_lease_is_evicted_in_time() {
    let clock = ManualClock::new();
    let (table, _ends) = table_with_ends(&clock, 1);
    let long = hold(&table, 0, 1_000_000);
    hold(&table, 1, 2_000_000);
    table.renew(long, DAY).unwrap();
    // The page is scanned because of the lease that was renewed.
    clock.advance(SEC + TICK);
    assert_eq!(sweep_all(&table, 10).expired, 0);
    clock.advance(SEC);
    assert_eq!(sweep_all(&table, 10).expired, 1);
    clock.advance(20 * SEC + 4 * TICK);
    assert_eq!((sweep_all(&table, 10).replaced, table.resource_count()), (1, 1));
}
