//! The table with clocks that jump, step back, stand still, or start anywhere.
//!
//! - 18: the clock steps back, for all threads or for one. Nothing panics, a lease that was reported lost stays lost,
//!   and no lease ends early.
//! - 19: the clock jumps by a year. Each lease expires once, and the cost depends on the number of leases only.
//! - 20: the clock is frozen. Nothing spins.
//! - 24: a table behaves in the same way for every start of the clock, and every age of a page; see also
//!   `page_lives.rs`.

use std::cell::Cell;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Barrier};
use std::task::{Context, Waker};
use std::time::Duration;

use crate::support::ends::sweep_all;
use crate::support::table::*;
use crate::support::threads::spawn_in;
use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::{Lost, NotHeld, RenewError, Revoke, TryAcquireError};

const BACK: i64 = -2_000_000;

#[test]
fn inv_18_a_lease_that_was_reported_lost_stays_lost_for_a_thread_that_is_behind() {
    let (table, clock) = table();
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    clock.advance(TERM);
    assert_eq!(lease.check(), Err(Lost::Expired));
    std::thread::scope(|s| {
        spawn_in(s, || {
            let _skew = ManualClock::skew_this_thread(BACK);
            assert_eq!(lease.check(), Err(Lost::Expired));
            assert_eq!(lease.renew(TERM), Err(RenewError::Lost(Lost::Expired)));
            assert_eq!(lease.remaining(), Duration::ZERO);
            assert_eq!(table.inspect(&1), None);
            assert_eq!(table.revoke(&1, Revoke::Now), Err(NotHeld));
            assert_eq!(table.len(), 0);
            // By this thread's clock, the lease is not over yet.
            let held = refusal(table.try_acquire(&1, holder(2), TERM));
            assert_eq!(held.retry_after, 2 * SEC + TICK);
        });
    });
    clock.advance_ticks(1);
    assert!(table.try_acquire(&1, holder(2), TERM).is_ok());
    assert!(
        matches!(lease.check(), Err(Lost::GrantedAgain { token: Some(t), .. }) if t > lease.token())
    );
}

#[test]
fn inv_18_a_renewal_refused_stays_refused_when_the_clock_steps_back() {
    let (table, clock) = table();
    let expired = table.try_acquire(&1, holder(1), TERM).unwrap();
    let grant = table.try_acquire(&2, holder(1), TERM).unwrap().into_grant();
    clock.advance(TERM + SEC);
    assert_eq!(expired.renew(TERM), Err(RenewError::Lost(Lost::Expired)));
    assert_eq!(table.check(grant), Err(Lost::Expired));
    clock.step_back(2 * SEC);
    assert_eq!(expired.check(), Err(Lost::Expired));
    assert_eq!(expired.renew(TERM), Err(RenewError::Lost(Lost::Expired)));
    assert_eq!(expired.release(), Err(Lost::Expired));
    assert_eq!(table.renew(grant, TERM), Err(RenewError::Lost(Lost::Expired)));
    assert_eq!(table.release(grant), Err(Lost::Expired));
    // Both leases were released, so the resources are free, although the clock has stepped back.
    for key in [1, 2] {
        assert!(table.try_acquire(&key, holder(2), TERM).is_ok());
    }
    assert_eq!((table.stats().expirations, table.stats().releases), (2, 2));
}

#[test]
fn inv_18_also_when_the_page_is_replaced_in_between() {
    let (table, clock) = table();
    let expired = table.try_acquire(&0, holder(1), TERM).unwrap();
    clock.advance(TERM);
    assert_eq!(expired.check(), Err(Lost::Expired));
    clock.step_back(2 * SEC);
    churn(&table, 1_000_000, 4 * SLOTS);
    assert_eq!(expired.check(), Err(Lost::Expired));
    assert_eq!(table.inspect(&0), None);
    let held = refusal(table.try_acquire(&0, holder(2), TERM));
    assert_eq!((held.token, held.retry_after), (expired.token(), 2 * SEC + TICK));
    // The lease was reported expired to its holder, which need not wait.
    let new = table.reacquire(&0, holder(1), TERM).unwrap();
    assert!(new.token() > expired.token() && new.check().is_ok());
    assert!(expired.check().is_err());
}

#[test]
fn inv_18_a_step_back_ends_no_lease_early() {
    let clock = ManualClock::new();
    let table = build(&clock, |s| s.shards(1).max_term(HOUR).retention(Duration::ZERO));
    clock.advance(100 * SEC);
    let long = table.try_acquire(&1_000_000, holder(1), HOUR).unwrap();
    for back in 1..60 {
        clock.step_back(SEC);
        let lease = table.try_acquire(&back, holder(1), TERM).unwrap();
        // Replaces pages that contain a lease whose deadline is further away than the longest term.
        churn(&table, 1_000 * back, 2 * SLOTS);
        // More than the term, if the page in which it was granted did not know the new time yet.
        assert!(lease.remaining() >= TERM, "{back} s back");
        assert!(long.remaining() >= HOUR);
        assert_eq!(lease.release(), Ok(()));
    }
}

#[test]
fn inv_18_a_clock_that_starts_again_from_zero_panics_nowhere() {
    for uptime in [DAY, 26 * DAY, 60 * DAY, 400 * DAY] {
        let (table, clock) = table();
        clock.advance(uptime);
        let held = table.try_acquire(&1_000_000, holder(1), TERM_MAX).unwrap();
        churn(&table, 0, SLOTS - 1);
        let vacant: Table = build(&clock, |setup| setup.shards(1));
        churn(&vacant, 0, SLOTS);
        clock.set(0);
        churn(&table, 1_000, 4 * SLOTS);
        churn(&vacant, 1_000, 4 * SLOTS);
        assert!(held.check().is_ok());
        let other = vacant.try_acquire(&5, holder(2), TERM).unwrap();
        clock.advance(TERM);
        // It may last longer, up to the earlier time of the clock.
        let _ = other.check();
        clock.advance(uptime + HOUR + TERM_MAX);
        assert_eq!(other.check(), Err(Lost::Expired));
        assert!(vacant.try_acquire(&5, holder(3), TERM).is_ok());
    }
}

#[test]
fn inv_18_a_clock_at_its_end_panics_nowhere() {
    let (table, clock) = table();
    let lease = table.try_acquire(&1, holder(1), TERM_MAX).unwrap();
    for end in [1 << 63, u64::MAX - 1, u64::MAX] {
        clock.set(end);
        churn(&table, end / 2, 4 * SLOTS);
        let other = table.try_acquire(&end, holder(2), TERM_MAX).unwrap();
        let _ = (lease.check(), other.renew(TERM_MAX), table.len(), table.inspect(&end));
        assert_eq!(other.release(), Ok(()));
    }
}

/// A resource with waiters is kept when its page is replaced, however far away the deadline is. The new page must still
/// be able to hold the present tick, or the table would replace it again and again.
#[test]
fn inv_18_a_clock_that_falls_by_half_its_range_leaves_room_for_new_keys() {
    let half = 1_u64 << 63;
    let falls = [half - (1 << 43), half - 1, half, half + 1, half + (1 << 43), u64::MAX - 2000];
    for (fall, others) in falls.into_iter().flat_map(|fall| [(fall, 2), (fall, 2 * SLOTS)]) {
        let clock = ManualClock::starting_at(1000 + fall);
        let table: Table = build(&clock, |setup| setup.shards(1).sweep_by_hand());
        let _lease = table.try_acquire(&0, holder(1), TERM).unwrap();
        let mut waiting = Box::pin(table.queued(&0, holder(2), TERM));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(waiting.as_mut().poll(&mut cx).is_pending());
        clock.set(1000);
        for key in 1..=others {
            let lease = table.try_acquire(&key, holder(3), TERM).unwrap();
            assert!(lease.check().is_ok());
        }
        sweep_all(&table, 100);
    }
}

/// Under a clock that jumps both ways, by microseconds to weeks, tokens rise and no lost lease comes back.
#[test]
fn inv_18_a_clock_that_jumps_at_random_revives_nothing() {
    for_seeds(rounds(50, 5_000), |seed| {
        let mut rng = Rng::with_seed(seed);
        let (table, clock) = table();
        let mut newest = [0; 8];
        let mut leases = Vec::new();
        for step in 0..200 {
            let jump = 1 << rng.u64(..42);
            if rng.one_in(2) {
                clock.advance_ticks(jump);
            } else {
                clock.step_back_ticks(jump);
            }
            let key = rng.u64(..8) as usize;
            let term = Duration::from_micros(1 + rng.u64(..1 << 40));
            if let Ok(lease) =
                table.try_acquire_owned(&(key as u64), holder(1 + rng.u64(..3)), term)
            {
                assert!(lease.token().get() > newest[key], "seed {seed}");
                newest[key] = lease.token().get();
                leases.push((key, false, lease));
            }
            if rng.one_in(10) {
                churn(&table, 1000 * (step + 1), SLOTS);
            }
            for (key, lost, lease) in &mut leases {
                let is_lost = lease.check().is_err();
                assert!(is_lost || !*lost, "seed {seed}: a lost lease came back");
                assert!(is_lost || lease.token().get() == newest[*key], "seed {seed}: two leases");
                *lost = is_lost;
            }
        }
    });
}

/// A manual clock that counts how often it is read.
#[derive(Clone)]
struct Counting(ManualClock, Arc<AtomicU64>);

impl Clock for Counting {
    fn now(&self) -> u64 {
        self.1.fetch_add(1, Relaxed);
        self.0.now()
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

/// A manual clock that can stall a thread after its reading, between two waits at a barrier.
#[derive(Clone)]
struct Stalling(ManualClock, Arc<Barrier>);

thread_local! {
    static STALLS_ONCE: Cell<bool> = const { Cell::new(false) };
}

impl Clock for Stalling {
    fn now(&self) -> u64 {
        let now = self.0.now();
        if STALLS_ONCE.take() {
            self.1.wait();
            self.1.wait();
        }
        now
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn a_renewal_during_a_fast_check_leaves_no_more_than_a_term() {
    let clock = Stalling(ManualClock::new(), Arc::new(Barrier::new(2)));
    let table = on_clock(clock.clone()).build().unwrap();
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    std::thread::scope(|scope| {
        let remaining = spawn_in(scope, || {
            // A thread's first call takes the slow path.
            drop(table.try_acquire(&2, holder(2), TERM));
            STALLS_ONCE.set(true);
            lease.remaining()
        });
        clock.1.wait();
        clock.0.advance(TERM / 2);
        let renewed = lease.renew(TERM);
        clock.1.wait();
        assert_eq!((renewed, remaining.join().unwrap()), (Ok(()), TERM));
    });
}

/// Takes over `n` expired leases after a pause, and returns how often the clock was read for it.
fn readings_to_take_over(n: u64, pause: Duration) -> u64 {
    let clock = Counting(ManualClock::new(), Arc::default());
    let table = on_clock(clock.clone()).build().unwrap();
    for key in 0..n {
        std::mem::forget(table.try_acquire(&key, holder(1), TERM).unwrap());
    }
    clock.0.advance(pause);
    assert_eq!(table.len(), 0);
    let before = clock.1.load(Relaxed);
    for key in 0..n {
        std::mem::forget(table.try_acquire(&key, holder(2), TERM).unwrap());
    }
    let stats = table.stats();
    assert_eq!((stats.expirations, stats.grants, table.len() as u64), (n, 2 * n, n));
    clock.1.load(Relaxed) - before
}

#[test]
fn inv_19_after_a_year_each_lease_expires_once_at_no_extra_cost() {
    let n = 5_000;
    let soon = readings_to_take_over(n, TERM + TICK);
    let after_a_year = readings_to_take_over(n, 365 * DAY);
    // In the tiny build, stamps are used up all the time, and each time the clock is read once more.
    let (most, most_then) =
        if cfg!(leasehold_tiny) { (3 * n, 6 * n) } else { (n + n / 100, 4 * n) };
    assert!((n..most).contains(&soon), "{soon} readings: one a grant, and more for a split");
    // By then the pages are too old, and have forgotten their resources: at most two more readings for each.
    assert!(after_a_year <= most_then, "{after_a_year} readings");
}

#[test]
fn inv_19_a_holder_learns_once_and_for_all() {
    let (table, clock) = table();
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
    clock.advance(365 * DAY);
    assert_eq!(lease.check(), Err(Lost::Expired));
    // The renewal finds that the page is too old and replaces it. The new page forgets leases that ended a year ago.
    assert!(matches!(lease.renew(TERM), Err(RenewError::Lost(Lost::Expired | Lost::Gone))));
    assert!(matches!(lease.release(), Err(Lost::Expired | Lost::Gone)));
    assert_eq!(table.stats().expirations, 1);
    churn(&table, 100, 4 * SLOTS);
    assert_eq!(table.stats().expirations, 1);
}

#[test]
fn inv_20_a_frozen_clock_stops_nothing() {
    let clock = ManualClock::starting_at(0);
    let table: Table = build(&clock, |setup| setup.shards(1).max_capacity(3 * SLOTS as usize));
    let mut newest = None;
    for round in 0..3 * STAMP_MAX.min(1_000) {
        let lease = table.try_acquire(&0, holder(1), TERM).unwrap();
        assert!(Some(lease.token()) > newest);
        newest = Some(lease.token());
        assert!(refusal(table.try_acquire(&0, holder(2), TERM)).retry_after > TERM);
        lease.renew(2 * TERM).unwrap();
        lease.renew(TERM).unwrap();
        lease.release().unwrap();
        table.try_acquire(&(1 + round), holder(1), TERM).unwrap().release().unwrap();
    }
    for key in 0..3 * SLOTS {
        std::mem::forget(table.try_acquire(&(key + 1_000_000), holder(1), TERM).unwrap());
    }
    let full = TryAcquireError::Full { max_capacity: 3 * SLOTS as usize };
    assert_eq!(table.try_acquire(&9, holder(1), TERM).err(), Some(full));
    assert_eq!(table.len() as u64, 3 * SLOTS);
    assert_eq!(clock.now(), 0);
}
