//! Two threads at the same moment, thousands of times.
//!
//! - 6: a renewal races a takeover. Exactly one wins, and the loser's error is true.
//! - 14: several threads insert one key. It gets one slot, also while its page is being replaced.
//! - 3, 9: a guard is made from a grant whose lease ends meanwhile. It never gets hold of a later lease.
//! - 10: two threads of one holder.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use crate::support::table::*;
use crate::support::threads::spawn_in;
use leasehold::clock::ManualClock;
use leasehold::table::{Grant, LeaseGuard, Lost, RenewError, TryAcquireError};

type Owned = OwnedLease<u64, leasehold::table::DefaultHashBuilder, ManualClock>;

/// Lets threads begin a round together, so that they race. They spin, and also yield, in case they share a processor.
struct Start {
    arrived: AtomicU64,
    threads: u64,
}

impl Start {
    fn of(threads: u64) -> Self {
        Self { arrived: AtomicU64::new(0), threads }
    }

    /// Waits until all threads have called it in this round.
    fn wait(&self) {
        let before = self.arrived.fetch_add(1, SeqCst);
        let goal = (before / self.threads + 1) * self.threads;
        let (since, mut spins) = (Instant::now(), 0_u32);
        while self.arrived.load(SeqCst) < goal {
            spins += 1;
            if spins % 64 == 0 {
                std::thread::yield_now();
                assert!(since.elapsed() < Duration::from_secs(60), "another thread failed");
            } else {
                std::hint::spin_loop();
            }
        }
    }
}

/// Spins for a random time, so that neither of two threads is always the first.
fn dawdle(rng: &mut Rng) {
    if rng.one_in(20) {
        (0..rng.u64(..4)).for_each(|_| std::thread::yield_now());
    } else {
        (0..rng.u64(..300)).for_each(|_| std::hint::spin_loop());
    }
}

#[test]
fn inv_06_a_renewal_races_a_takeover_and_one_wins() {
    let rounds = 5_000;
    let (table, clock) = table();
    let (start, lease) = (Start::of(2), Mutex::new(None::<Owned>));
    let taken: Mutex<Option<Result<Owned, TryAcquireError>>> = Mutex::new(None);
    let wins = std::thread::scope(|s| {
        spawn_in(s, || {
            // For this thread the deadline has just passed.
            let _ahead = ManualClock::skew_this_thread(2);
            let mut rng = Rng::with_seed(1);
            for _ in 0..rounds {
                start.wait();
                dawdle(&mut rng);
                let outcome = table.try_acquire_owned(&0, holder(2), TERM);
                *taken.lock().unwrap() = Some(outcome);
                start.wait();
            }
        });
        let mut rng = Rng::with_seed(2);
        let mut wins = [0, 0];
        for round in 0..rounds {
            let mine = table.try_acquire_owned(&0, holder(1), TERM).unwrap();
            clock.advance(TERM - TICK);
            if round % 16 == 0 {
                churn(&table, 1000 * (round + 1), SLOTS / 2);
            }
            start.wait();
            dawdle(&mut rng);
            let renewed = mine.renew(TERM);
            start.wait();
            let taken = taken.lock().unwrap().take().expect("the other thread is done");
            wins[usize::from(renewed.is_ok())] += 1;
            judge(&mine, renewed, taken);
            *lease.lock().unwrap() = None;
            drop(mine);
        }
        wins
    });
    assert!(wins.iter().all(|&n| n > 0), "one outcome is missing: {wins:?}");
}

fn judge(mine: &Owned, renewed: Result<(), RenewError>, taken: Result<Owned, TryAcquireError>) {
    match (renewed, taken) {
        (Ok(()), Err(TryAcquireError::Held(held))) => {
            assert_eq!((held.token, held.holder), (mine.token(), Some(holder(1))));
            assert_eq!(mine.check(), Ok(mine.token()));
        }
        (Err(RenewError::Lost(lost)), Ok(theirs)) => {
            let is_last_stamp = mine.token().get() & STAMP_MAX == STAMP_MAX;
            match lost {
                Lost::GrantedAgain { token, .. } => {
                    assert!(token.is_none_or(|t| t == theirs.token()));
                }
                // The slot had no stamps left, and does not know the newer lease.
                Lost::Expired | Lost::Gone if cfg!(leasehold_tiny) || is_last_stamp => {}
                other => panic!("{other}"),
            }
            assert!(theirs.token() > mine.token());
            assert_eq!(theirs.check(), Ok(theirs.token()));
            assert!(mine.check().is_err());
        }
        (renewed, taken) => panic!("{renewed:?} and {taken:?}"),
    }
}

/// In every round, all threads insert the same keys. `fill` new keys make the pages full before: a small
/// table's at `SLOTS`, and another's at half of that.
fn create_together(threads: u64, rounds: u64, fill: u64) {
    let clock = ManualClock::new();
    let is_small = fill > SLOTS / 2;
    let table: Table =
        build(&clock, |setup| if is_small { setup.small() } else { setup.shards(1) });
    let (start, granted) = (Start::of(threads), Mutex::new(Vec::new()));
    std::thread::scope(|s| {
        for number in 0..threads {
            let (table, clock, start, granted) = (&table, &clock, &start, &granted);
            spawn_in(s, move || {
                for round in 0..rounds {
                    if number == 0 {
                        clock.advance(11 * SEC);
                        churn(table, 1_000_000 * (round + 1), fill);
                    }
                    start.wait();
                    for key in 10 * round..10 * round + 4 {
                        match table.try_acquire(&key, holder(1 + number), HOUR) {
                            Ok(lease) => granted.lock().unwrap().push((key, lease.into_grant())),
                            Err(TryAcquireError::Held(_)) => {}
                            Err(other) => panic!("{other}"),
                        }
                    }
                    start.wait();
                }
            });
        }
    });
    let granted = granted.into_inner().unwrap();
    let keys: std::collections::HashSet<u64> = granted.iter().map(|(key, _)| *key).collect();
    assert_eq!((granted.len(), keys.len() as u64), (keys.len(), 4 * rounds), "one winner a key");
    let live: Vec<_> = granted.iter().filter(|(_, grant)| table.check(*grant).is_ok()).collect();
    // A round takes eleven seconds, and a lease an hour.
    assert!(live.len() as u64 >= 4 * rounds.min(3600 / 11 - 1));
    for (key, grant) in live {
        let info = table.inspect(key).expect("it is live");
        assert_eq!((info.token, info.holder), (grant.token(), Some(grant.holder())));
    }
}

#[test]
fn inv_14_creators_of_one_key_end_in_one_slot() {
    create_together(2, 1000, 0);
    create_together(4, 300, 0);
}

#[test]
fn inv_14_also_while_the_page_is_replaced() {
    for almost_full in [SLOTS / 2 - 1, SLOTS / 2, SLOTS - 2, SLOTS - 1, SLOTS, SLOTS + 1] {
        create_together(3, repeats(150), almost_full);
    }
}

/// One thread ends a lease and grants the next one, while the other makes guards from the last grant that it saw.
#[test]
fn inv_03_a_guard_of_an_ended_grant_takes_up_nothing_later() {
    let (table, _clock) = table();
    let first: Grant = table.try_acquire(&0, holder(1), TERM).unwrap().into_grant();
    let (last, newest, done) = (Mutex::new(first), AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|s| {
        spawn_in(s, || {
            for n in 0..repeats(100_000) {
                let old = *last.lock().unwrap();
                // The other thread may have released it already.
                let _ = table.release(old);
                let next = table.try_acquire(&0, holder(2 + n % 2), TERM).unwrap().into_grant();
                newest.store(next.token().get(), SeqCst);
                *last.lock().unwrap() = next;
            }
            done.store(true, SeqCst);
        });
        let mut made = 0;
        while !done.load(SeqCst) {
            let grant = *last.lock().unwrap();
            let Ok(lease) = LeaseGuard::from_grant(&table, grant) else { continue };
            let before = newest.load(SeqCst);
            let valid = lease.check().is_ok();
            assert!(!valid || before <= grant.token().get(), "{grant:?} found {before} valid");
            made += 1;
            if made % 2 == 0 {
                let before = newest.load(SeqCst);
                let released = lease.release().is_ok();
                assert!(!released || before <= grant.token().get(), "{grant:?} released {before}");
            } else {
                let _ = lease.into_grant();
            }
        }
    });
    let stats = table.stats();
    assert_eq!(stats.grants, stats.releases + stats.takeovers + table.len() as u64, "{stats:?}");
}

#[test]
fn inv_10_two_threads_of_one_holder_have_one_lease() {
    let (table, _clock) = table();
    let rounds = repeats(20_000);
    let start = Start::of(2);
    let granted = Mutex::new(Vec::new());
    std::thread::scope(|s| {
        for _ in 0..2 {
            spawn_in(s, || {
                start.wait();
                let since = Instant::now();
                for _ in 0..rounds {
                    let grant = loop {
                        match table.reacquire(&0, holder(1), TERM) {
                            Ok(lease) => break lease.into_grant(),
                            // The other thread was granted the lease, and has not stored its holder id yet. If it is
                            // suspended there, this thread has to wait.
                            Err(TryAcquireError::Held(_)) => std::thread::yield_now(),
                            Err(other) => panic!("{other}"),
                        }
                        assert!(
                            since.elapsed() < Duration::from_secs(60),
                            "refused by its own lease"
                        );
                    };
                    granted.lock().unwrap().push(grant);
                }
            });
        }
    });
    let granted = granted.into_inner().unwrap();
    let live: Vec<_> = granted.iter().filter(|grant| table.check(**grant).is_ok()).collect();
    let newest = granted.iter().map(|grant| grant.token()).max();
    assert_eq!(live.iter().map(|grant| Some(grant.token())).collect::<Vec<_>>(), [newest]);
    assert_eq!(table.stats().takeovers, granted.len() as u64 - 1);
}
