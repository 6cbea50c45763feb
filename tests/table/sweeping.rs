//! Sweeps that the test starts, on a clock that the test moves.
//!
//! - 18: the clock steps back, for all threads or for the sweeping one.
//! - 19: the clock jumps by a year. Each lease expires once, and the cost depends on the expired leases only.
//! - 20: the clock is frozen. There is nothing to do.
//! - 22: if sweeps come when they are due, an expiration is reported one tick after the deadline.
//! - 24: a start near a boundary of the wheel, or of the deadline field, makes no difference.
//! - 25: a very long lease does not delay short ones.
//! - 27: at odd intervals, or after one huge jump, a sweep misses nothing.
//! - 28: a shorter term after a longer one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::ends::{received, sweep_all};
use crate::support::table::*;
use leasehold::clock::ManualClock;
use leasehold::table::{Causes, EndCause, Revoke, Subscription};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

fn micros(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

/// Returns a table that reports expirations, and a subscription.
fn table_with_ends(clock: &ManualClock, shards: usize) -> (AnyTable, Subscription<u64>) {
    let expirations = Causes::of(EndCause::Expired);
    let table = build_fixed(clock, |setup| {
        setup.shards(shards).sweep_by_hand().events(expirations).retention(HOUR)
    });
    let ends = table.subscribe(3_000).unwrap();
    (table, ends)
}

fn hold(table: &AnyTable, key: u64, term: Duration) {
    std::mem::forget(table.try_acquire(&key, holder(1), term).expect("it is free"));
}

/// Grants at random, sleeps as long as each sweep allows, and compares the ends with a plain list of deadlines.
fn drive_by_next_in(seed: u64, shards: usize) {
    let mut rng = Rng::with_seed(seed);
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, shards);
    let mut deadlines = BTreeMap::new();
    let mut next_key = 0;
    while next_key < 600 || !deadlines.is_empty() {
        for _ in 0..rng.u64(..30).min(600 - next_key) {
            let ticks = rng.of_bits(30);
            hold(&table, next_key, micros(ticks));
            deadlines.insert(next_key, elapsed(&clock) + ticks);
            next_key += 1;
        }
        let swept = sweep_all(&table, 1 + rng.u64(..5) as usize);
        for ended in received(&mut ends) {
            let deadline = deadlines.remove(&ended.key).expect("it expires once");
            assert_eq!(elapsed(&clock), deadline + 1, "{ended:?}");
            assert_eq!((ended.late, ended.cause), (TICK, EndCause::Expired));
        }
        let Some(next_in) = swept.next_in else {
            assert!(deadlines.is_empty(), "forgotten: {deadlines:?}");
            continue;
        };
        assert!(next_in > Duration::ZERO, "there was no more to do");
        clock.advance(next_in);
    }
    assert_eq!(table.stats().expirations, 600);
}

/// The sweeper does not track the next expirations in pages whose leases are renewed. If some of these leases then
/// expire, one by one, beside others that are still renewed, it must not miss them.
#[test]
fn inv_22_leases_that_are_no_longer_renewed_are_reported_a_tick_late() {
    let (keys, third) = (SLOTS * 2, SLOTS * 20);
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 1);
    let term = micros(3 * third);
    let grants: Vec<_> = (0..keys)
        .map(|key| table.try_acquire(&key, holder(1), term).unwrap().into_grant())
        .collect();
    let mut deadlines = vec![elapsed(&clock) + 3 * third; keys as usize];
    // Every other key is renewed for four terms, and the others for two.
    for tick in 0..16 * third {
        clock.advance_ticks(1);
        sweep_all(&table, 1000);
        let (now, key) = (elapsed(&clock), tick % third);
        let due: Vec<_> = (0..keys).filter(|&key| deadlines[key as usize] + 1 == now).collect();
        let mut ended: Vec<_> = received(&mut ends).iter().map(|event| event.key).collect();
        ended.sort_unstable();
        assert_eq!(ended, due, "at {now}");
        if key < keys && tick < if key % 2 == 0 { 12 } else { 6 } * third {
            table.renew(grants[key as usize], term).unwrap();
            deadlines[key as usize] = now + 3 * third;
        }
    }
    assert_eq!(table.stats().expirations, keys);
}

#[test]
fn inv_22_sweeps_that_come_when_they_are_due_are_a_tick_late() {
    for_seeds(rounds(12, 2000), |seed| {
        drive_by_next_in(seed, 1);
        drive_by_next_in(seed, 16);
    });
}

#[test]
fn inv_27_at_odd_intervals_nothing_is_missed() {
    let mut rng = Rng::with_seed(27);
    for shards in [1, 8] {
        let clock = ManualClock::new();
        let (table, mut ends) = table_with_ends(&clock, shards);
        let mut deadlines = BTreeMap::new();
        for key in 0..3000_u64 {
            let ticks = rng.of_bits(32);
            hold(&table, key, micros(ticks));
            deadlines.insert(key, elapsed(&clock) + ticks);
            if rng.one_in(5) {
                clock.advance_ticks(rng.of_bits(28));
                sweep_all(&table, 3);
                let now = elapsed(&clock);
                for ended in received(&mut ends) {
                    let deadline = deadlines.remove(&ended.key).expect("it expires once");
                    assert_eq!(ended.late, micros(now - deadline));
                }
                let missed = deadlines.values().filter(|&&deadline| deadline < now).count();
                assert_eq!(missed, 0);
            }
        }
        clock.advance(DAY);
        assert_eq!(sweep_all(&table, 7).expired as usize, deadlines.len());
    }
}

#[test]
fn inv_19_the_cost_of_a_jump_depends_on_the_expired_leases() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 4);
    for key in 0..1000 {
        hold(&table, key, micros(1 + key * 1000));
    }
    let pages = sweep_all(&table, 10_000).pages;
    clock.advance(YEAR);
    let swept = sweep_all(&table, 10_000);
    assert_eq!((swept.expired, table.stats().expirations), (1000, 1000));
    assert!(swept.pages < 1000 && pages < 1000, "{} pages, for a thousand leases", swept.pages);
    let mut keys: Vec<u64> = received(&mut ends).into_iter().map(|ended| ended.key).collect();
    keys.sort_unstable();
    assert!(keys.into_iter().eq(0..1000), "each once");
    clock.advance(YEAR);
    assert_eq!(sweep_all(&table, 10_000).expired, 0);
}

#[test]
fn inv_20_a_frozen_clock_gives_nothing_to_do() {
    let clock = ManualClock::new();
    let (table, _ends) = table_with_ends(&clock, 4);
    for key in 0..100 {
        hold(&table, key, SEC);
    }
    sweep_all(&table, 100);
    for _ in 0..1000 {
        let swept = table.sweep(100).unwrap();
        assert_eq!((swept.pages, swept.expired, swept.more), (0, 0, false));
        assert_eq!(swept.next_in, Some(SEC + TICK));
    }
}

#[test]
fn inv_18_a_clock_that_steps_back_ends_nothing_early_and_nothing_late() {
    for back in [2 * SEC, DAY] {
        let clock = ManualClock::new();
        clock.advance(2 * DAY);
        let (table, mut ends) = table_with_ends(&clock, 1);
        hold(&table, 0, 10 * SEC);
        clock.advance(SEC);
        sweep_all(&table, 10);
        clock.step_back(back);
        sweep_all(&table, 10);
        assert!(table.inspect(&0).is_some());
        // Granted by the clock as it is now. After its term the lease is over, and its end is reported.
        hold(&table, 1, SEC);
        let left = table.inspect(&1).unwrap().remaining;
        sweep_all(&table, 10);
        clock.advance(left + TICK);
        if back < HOUR {
            assert_eq!(left, SEC);
            assert_eq!(sweep_all(&table, 10).expired, 1);
            assert_eq!(received(&mut ends)[0].late, TICK);
        }
        clock.advance(2 * DAY);
        sweep_all(&table, 10);
        assert_eq!(table.stats().expirations, 2);
    }
}

/// The clock steps back by less than the sweeper's interval, while more is due than one sweep visits.
#[test]
fn inv_18_a_small_step_back_does_not_stop_the_sweep() {
    let clock = ManualClock::new();
    let (table, _ends) = table_with_ends(&clock, 64);
    (0..500).for_each(|key| hold(&table, key, SEC));
    sweep_all(&table, 1000);
    clock.advance(SEC + 100 * TICK);
    assert!(table.sweep(1).unwrap().more);
    // To the very tick at which the leases were due.
    clock.step_back_ticks(99);
    sweep_all(&table, 10);
    assert_eq!(table.stats().expirations, 500);
}

/// Leases that are due after the end of the clock never expire. A sweep must not visit them again and again.
#[test]
fn inv_20_at_the_end_of_the_clock_a_sweep_comes_to_its_end() {
    for before_end in [400, 1, 0] {
        let clock = ManualClock::starting_at(u64::MAX - before_end);
        let (table, _ends) = table_with_ends(&clock, 1);
        for key in 0..20 {
            hold(&table, key, micros(1 + key * 50));
        }
        for now in [u64::MAX - before_end / 2, u64::MAX - 1, u64::MAX] {
            clock.set(now);
            let expired: Vec<_> = (0..50).map(|_| table.sweep(1).unwrap()).collect();
            assert!(
                !expired[49].more,
                "{before_end} before the end, at {now:#x}: {:?}",
                expired[49]
            );
        }
        let expected = (0..20).filter(|key| 1 + key * 50 < before_end).count() as u64;
        assert_eq!(table.stats().expirations, expected);
    }
}

/// The sweeper's clock was ahead for one sweep, by seconds or by days, and was then set right.
#[test]
fn inv_18_one_wrong_reading_does_not_stop_the_sweep() {
    for ahead in [2 * SEC, 10 * DAY] {
        let clock = ManualClock::new();
        let (table, mut ends) = table_with_ends(&clock, 4);
        hold(&table, 1000, TERM_MAX);
        {
            let _skew = ManualClock::skew_this_thread(ahead.as_micros() as i64);
            sweep_all(&table, 10);
        }
        for key in 0..20 {
            hold(&table, key, SEC + key as u32 * TICK);
        }
        let mut expired = 0;
        for _ in 0..30 {
            let next_in = sweep_all(&table, 10).next_in.expect("leases are held");
            expired += received(&mut ends).iter().filter(|ended| ended.late == TICK).count();
            if next_in > HOUR {
                break;
            }
            clock.advance(next_in);
        }
        assert_eq!(expired, 20, "after a reading that was {ahead:?} ahead");
    }
}

#[test]
fn inv_25_terms_of_a_tick_beside_the_longest() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 1);
    for key in 0..SLOTS / 2 {
        hold(&table, 1_000_000 + key, TERM_MAX);
    }
    for round in 0..500 {
        hold(&table, round % 2, TICK);
        assert_eq!(sweep_all(&table, 10).next_in, Some(2 * TICK));
        clock.advance(2 * TICK);
        assert_eq!(sweep_all(&table, 10).expired, 1);
        assert_eq!(received(&mut ends)[0].late, TICK);
    }
    let next_in = sweep_all(&table, 10).next_in.unwrap();
    assert!(next_in <= TERM_MAX + TICK, "{next_in:?}");
    clock.advance(TERM_MAX + TICK);
    assert_eq!(sweep_all(&table, 10).expired, SLOTS / 2);
}

#[test]
fn inv_28_a_shorter_term_after_a_longer_one_comes_first() {
    for shards in [1, 16] {
        let clock = ManualClock::new();
        let (table, mut ends) = table_with_ends(&clock, shards);
        for (key, term) in (0..).zip([TERM_MAX, DAY, HOUR, 60 * SEC, SEC, TICK]) {
            hold(&table, key, term);
            // After two retentions the resource might be idle, and the sweep comes back for that.
            let due = (term + TICK).min(2 * HOUR + TICK);
            assert_eq!(sweep_all(&table, 10).next_in, Some(due), "{term:?}");
        }
        for key in (0..6).rev() {
            clock.advance(sweep_all(&table, 10).next_in.unwrap());
            while sweep_all(&table, 10).expired == 0 {
                clock.advance(table.sweep(10).unwrap().next_in.unwrap());
            }
            let ended = received(&mut ends);
            assert_eq!((ended.len(), ended[0].key, ended[0].late), (1, key, TICK));
        }
    }
}

#[test]
fn renewed_leases_never_expire_and_cost_a_visit_a_term() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 1);
    let leases: Vec<_> =
        (0..SLOTS / 2).map(|key| table.try_acquire(&key, holder(1), SEC).unwrap()).collect();
    let mut pages = 0;
    for _ in 0..1000 {
        clock.advance(SEC / 10);
        leases.iter().for_each(|lease| lease.renew(SEC).unwrap());
        pages += sweep_all(&table, 10).pages;
    }
    assert_eq!((received(&mut ends).len(), table.stats().expirations), (0, 0));
    assert!((90..=150).contains(&pages), "{pages} visits in a hundred terms");
    std::mem::forget(leases);
    clock.advance(SEC + TICK);
    assert_eq!(sweep_all(&table, 10).expired, SLOTS / 2);
}

#[test]
fn a_lease_that_is_revoked_with_a_grace_ends_in_time() {
    let clock = ManualClock::new();
    let (table, mut ends) = table_with_ends(&clock, 4);
    for key in 0..20 {
        hold(&table, key, DAY);
    }
    sweep_all(&table, 100);
    for key in 0..20 {
        table.revoke(&key, Revoke::After(SEC + key as u32 * SEC)).unwrap();
    }
    table.revoke(&19, Revoke::After(Duration::ZERO)).unwrap();
    let mut keys = Vec::new();
    while let Some(next_in) = sweep_all(&table, 100).next_in.filter(|next| *next < HOUR) {
        clock.advance(next_in);
        sweep_all(&table, 100);
        keys.extend(received(&mut ends).into_iter().map(|ended| (ended.key, ended.late)));
    }
    let expected = [19].into_iter().chain(0..19).map(|key| (key, TICK));
    assert!(keys.iter().copied().eq(expected), "{keys:?}");
}

/// Grants at random, sleeps as long as each sweep allows, and returns when each lease ended.
fn story(start: u64, shards: usize) -> Vec<(u64, u64, Option<Duration>, Duration)> {
    let clock = ManualClock::starting_at(start);
    let mut rng = Rng::with_seed(24);
    let expirations = Causes::of(EndCause::Expired);
    let table: AnyTable = build_fixed(&clock, |setup| {
        setup.shards(shards).sweep_by_hand().events(expirations).retention(SEC)
    });
    let mut ends = table.subscribe(1000).unwrap();
    let mut ended = Vec::new();
    for key in 0..300 {
        hold(&table, key % 200, micros(rng.of_bits(25)));
        // Advances until the next key is free. The number of sweeps on the way depends on the table's layout.
        let next_lease = table.inspect(&((key + 1) % 200));
        let mut left = next_lease.map_or(Duration::ZERO, |lease| lease.remaining + TICK);
        loop {
            let swept = sweep_all(&table, 2);
            let now = leasehold::clock::Clock::now(&clock) - start;
            ended.extend(received(&mut ends).into_iter().map(|e| (now, e.key, e.held_for, e.late)));
            if left.is_zero() {
                break;
            }
            let nap = swept.next_in.expect("a lease is held").min(left);
            clock.advance(nap);
            left -= nap;
        }
        clock.advance_ticks(u64::from(rng.one_in(2)));
    }
    clock.advance(DAY);
    sweep_all(&table, 2);
    ended.extend(received(&mut ends).into_iter().map(|e| (0, e.key, e.held_for, e.late)));
    // Leases with the same deadline are reported in any order.
    // So are those of the last sweep, which goes page by page.
    ended.chunk_by_mut(|a, b| a.0 == b.0).for_each(<[_]>::sort_unstable);
    ended
}

#[test]
fn inv_24_where_the_clock_starts_makes_no_difference() {
    let expected = story(ManualClock::START, 2);
    assert!(expected.len() > 100, "{}", expected.len());
    let boundaries = [6, 12, 18, 24, 30, 36, 41, 42, 43, 48, 60].map(|bits| 1_u64 << bits);
    let starts =
        boundaries.into_iter().flat_map(|at| [at - 20_000_000.min(at), at - 1, at, at + 1]);
    for start in [0, 1, 2, 3, 4, 5].into_iter().chain(starts) {
        let found = story(start, 2);
        let differs = expected.iter().zip(&found).find(|(expected, found)| expected != found);
        assert_eq!((differs, found.len()), (None, expected.len()), "starting at {start}");
    }
}

/// A scan finds them in the order of their slots.
#[test]
fn leases_that_end_in_one_sweep_are_reported_in_the_order_of_their_deadlines() {
    let clock = ManualClock::new();
    // A small table fills its first page.
    let table = build_fixed(&clock, |setup| setup.small().sweep_by_hand());
    let mut ends = table.subscribe(SLOTS as usize).unwrap();
    (0..SLOTS - 1).for_each(|key| hold(&table, key, micros(1 + key)));
    clock.advance(SEC);
    assert_eq!(table.sweep(1).unwrap().expired, SLOTS - 1);
    assert!(received(&mut ends).iter().map(|ended| ended.key).eq(0..SLOTS - 1));
}
