//! A request that waits for a lease, while other threads end or change that lease.

use std::task::Poll;

use leasehold::clock::ManualClock;
use leasehold::table::{Revoke, TryAcquireError};
use loom::thread;

use super::waiters::{
    Owned, Waiter, assert_free, block_on, held, pass_term, patient, sweep, try_acquire,
};
use crate::support::{Racer, TERM, explore, holder};

/// A request finds the resource released, or the lease is handed to it.
#[test]
fn first_waiter_against_release() {
    explore(3, &["released first", "handed over"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let old = lease.token();
        let other = table.clone();
        let thread = thread::spawn(move || {
            let lease = block_on(other.queued(&1, holder(2), TERM)).unwrap();
            assert!(lease.check().is_ok());
            lease.into_grant()
        });
        lease.release().unwrap();
        let grant = thread.join().unwrap();
        assert!(grant.token() > old, "tokens rise");
        assert_eq!(table.inspect(&1).unwrap().holder, Some(holder(2)));
        let stats = table.stats();
        assert_eq!(stats.waits, stats.hand_overs);
        outcomes.reach(if stats.waits == 1 { "handed over" } else { "released first" });
        table.release(grant).unwrap();
        assert_free(&table);
    });
}

/// The next holder sees what the last one wrote, after a hand-over as after a grant.
#[test]
fn hand_over_hands_over() {
    explore(3, &["handed over", "released first"], |outcomes| {
        let table = patient(&ManualClock::new());
        let data = loom::sync::Arc::new(loom::cell::UnsafeCell::new(0));
        let lease = held(&table);
        let (other, theirs) = (table.clone(), data.clone());
        let thread = thread::spawn(move || {
            let lease = block_on(other.queued(&1, holder(2), TERM)).unwrap();
            // SAFETY: under the lease, which does not expire in this model.
            theirs.with_mut(|data| unsafe { *data += 1 });
            lease.release().unwrap();
        });
        // SAFETY: as above.
        data.with_mut(|data| unsafe { *data += 1 });
        lease.release().unwrap();
        thread.join().unwrap();
        let waited = table.stats().hand_overs == 1;
        outcomes.reach(if waited { "handed over" } else { "released first" });
    });
}

/// A lease expires while a request comes to wait for it. The sweep hands the lease over, or the request finds it
/// expired.
#[test]
fn first_waiter_against_expiration() {
    explore(3, &["swept", "found expired"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let lease = held(&table);
        assert_eq!(sweep(&table), 0);
        let mut waiter = Waiter::new(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || {
            pass_term(&clock);
            sweep(&other)
        });
        let at_once = waiter.ask();
        let swept = thread.join().unwrap();
        outcomes.reach(if at_once.is_some() { "found expired" } else { "swept" });
        let new = at_once.unwrap_or_else(|| waiter.granted());
        assert!(lease.check().is_err() && new.token() > lease.token());
        assert!(swept <= 1 && table.stats().expirations == 1, "one end");
        new.release().unwrap();
        assert_free(&table);
    });
}

/// A third holder takes over an expired lease. It comes before the waiter only if it was first.
#[test]
fn first_waiter_against_takeover() {
    explore(3, &["waiter first", "third first"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let old = held(&table);
        let mut waiter = Waiter::new(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || {
            pass_term(&clock);
            try_acquire(&other, 3).ok()
        });
        let at_once = waiter.ask();
        let third = thread.join().unwrap();
        assert!(old.check().is_err() && table.stats().expirations == 1);
        outcomes.reach(if third.is_some() { "third first" } else { "waiter first" });
        if let Some(third) = third {
            assert!(at_once.is_none() && waiter.look().is_none(), "only one holder at a time");
            third.release().unwrap();
        }
        at_once.unwrap_or_else(|| waiter.granted()).release().unwrap();
        assert_free(&table);
    });
}

/// The waiter comes first, whether a sweep or the request of a third holder finds that the lease has expired.
#[test]
fn takeover_against_sweep_of_a_lease_with_a_waiter() {
    explore(3, &["swept", "asked for"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let old = held(&table);
        assert_eq!(sweep(&table), 0);
        let mut waiter = Waiter::queued(&table, 2);
        pass_term(&clock);
        let other = table.clone();
        let thread = thread::spawn(move || sweep(&other));
        let third = try_acquire(&table, 3).map(drop).expect_err("it does not come first");
        assert_eq!(third.waiters, 0, "by then no request waits any more");
        let swept = thread.join().unwrap();
        assert_eq!(table.stats().expirations, 1, "one end");
        outcomes.reach(if swept == 1 { "swept" } else { "asked for" });
        let new = waiter.granted();
        assert!(old.check().is_err() && new.check().is_ok());
        new.release().unwrap();
        assert_free(&table);
    });
}

/// The renewal does not remove the waiter's mark, and the mark does not undo the renewal.
#[test]
fn first_waiter_against_renewal() {
    explore(3, &["waits"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let lease = held(&table);
        let mut waiter = Waiter::new(&table, 2);
        let thread = thread::spawn(move || {
            assert!(waiter.ask().is_none(), "it is held");
            waiter
        });
        lease.renew(TERM * 2).unwrap();
        let mut waiter = thread.join().unwrap();
        pass_term(&clock);
        assert_eq!((sweep(&table), lease.check()), (0, Ok(lease.token())), "it was renewed");
        assert!(waiter.look().is_none());
        lease.release().unwrap();
        waiter.granted().release().unwrap();
        assert_free(&table);
        outcomes.reach("waits");
    });
}

/// A renewal in time, while a sweep would hand the lease over.
#[test]
fn renewal_against_hand_over() {
    explore(3, &["renewed", "passed on"], |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let lease = held(&table);
        assert_eq!(sweep(&table), 0);
        let mut waiter = Waiter::queued(&table, 2);
        let (other, later) = (table.clone(), clock.clone());
        let thread = thread::spawn(move || {
            pass_term(&later);
            sweep(&other)
        });
        let renewed = lease.renew(TERM * 2);
        let swept = thread.join().unwrap();
        assert_eq!(swept, u64::from(renewed.is_err()));
        outcomes.reach(if renewed.is_ok() { "renewed" } else { "passed on" });
        if renewed.is_ok() {
            assert!(waiter.look().is_none());
            lease.release().unwrap();
        }
        waiter.granted().release().unwrap();
        assert_free(&table);
    });
}

/// Two requests come to wait while the lease is released. Both are granted, one after the other.
#[test]
fn two_waiters_and_one_release() {
    explore(2, &["second waits", "third waits", "second first", "third first"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let ask = |who| {
            let mut waiter = Waiter::new(&table, who);
            let ask = move || {
                let got = waiter.ask();
                Some((waiter, got))
            };
            Box::new(ask) as Racer<Option<(Waiter, Option<Owned>)>>
        };
        let release = move || {
            lease.release().unwrap();
            None
        };
        let [second, third, _] = outcomes.race([ask(2), ask(3), Box::new(release)]);
        let mut both = [second, third].map(|waiter| waiter.expect("it asked"));
        let pending = [both[0].1.is_none(), both[1].1.is_none()];
        for (waiter, got) in &mut both {
            if got.is_none() {
                *got = waiter.look().transpose().unwrap();
            }
        }
        let has = [both[0].1.is_some(), both[1].1.is_some()];
        assert_ne!(has[0], has[1], "one of them is granted");
        outcomes.reach(match (pending, has[0]) {
            ([true, true], true) => "second first",
            ([true, true], false) => "third first",
            ([true, false], _) => "second waits",
            ([false, true], _) => "third waits",
            ([false, false], _) => panic!("both were granted at once"),
        });
        let [first, last] = if has[0] { [0, 1] } else { [1, 0] };
        both[first].1.take().unwrap().release().unwrap();
        both[last].0.granted().release().unwrap();
        assert_free(&table);
    });
}

/// A revocation ends the lease, and hands it to the waiter if there is one already.
#[test]
fn first_waiter_against_revocation() {
    explore(3, &["revoked first", "handed over"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let mut waiter = Waiter::new(&table, 2);
        let thread = thread::spawn(move || {
            let at_once = waiter.ask();
            (waiter, at_once)
        });
        let info = table.revoke(&1, Revoke::Now).unwrap();
        assert_eq!(info.token, lease.token(), "no other lease was there yet");
        let (mut waiter, at_once) = thread.join().unwrap();
        assert!(lease.check().is_err() && table.stats().revocations == 1);
        outcomes.reach(if at_once.is_some() { "revoked first" } else { "handed over" });
        at_once.unwrap_or_else(|| waiter.granted()).release().unwrap();
        assert_free(&table);
    });
}

/// A revocation with a grace and a request that comes to wait do not overwrite each other's bit. The lease ends when
/// its holder releases it, or when the grace is over.
fn against_grace(released: bool) {
    explore(3, &["waits"], move |outcomes| {
        let clock = ManualClock::new();
        let table = patient(&clock);
        let lease = held(&table);
        assert_eq!(sweep(&table), 0);
        let mut waiter = Waiter::new(&table, 2);
        let thread = thread::spawn(move || {
            assert!(waiter.ask().is_none(), "it is held until the grace is over");
            waiter
        });
        let info = table.revoke(&1, Revoke::After(TERM / 2)).unwrap();
        assert!(info.closing && info.token == lease.token());
        let mut waiter = thread.join().unwrap();
        assert!(lease.renew(TERM).is_err(), "it is closing");
        assert!(waiter.look().is_none());
        if released {
            lease.release().unwrap();
        } else {
            clock.advance(TERM / 2);
            clock.advance_ticks(1);
            assert_eq!(sweep(&table), 1);
        }
        waiter.granted().release().unwrap();
        assert_free(&table);
        outcomes.reach("waits");
    });
}

#[test]
fn first_waiter_against_closing_that_is_released() {
    against_grace(true);
}

#[test]
fn first_waiter_against_closing_that_expires() {
    against_grace(false);
}

/// Its own holder takes a lease over, and a request that comes to wait keeps its place.
#[test]
fn first_waiter_against_reacquisition() {
    explore(3, &["waits"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let mut waiter = Waiter::new(&table, 2);
        let thread = thread::spawn(move || {
            assert!(waiter.ask().is_none(), "it is held");
            waiter
        });
        let new = table.reacquire(&1, holder(1), TERM).unwrap();
        let mut waiter = thread.join().unwrap();
        assert!(new.token() > lease.token() && lease.check().is_err());
        assert!(waiter.look().is_none());
        new.release().unwrap();
        waiter.granted().release().unwrap();
        assert_free(&table);
        outcomes.reach("waits");
    });
}

/// A holder acquires its resource again while another thread releases the lease. Either way, the waiter is granted
/// next.
#[test]
fn reacquisition_against_release() {
    explore(2, &["taken over", "refused"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let mut waiter = Waiter::queued(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || match other.reacquire(&1, holder(1), TERM) {
            Ok(new) => new.release().is_ok(),
            Err(_) => false,
        });
        let released = lease.release().is_ok();
        let taken = thread.join().unwrap();
        assert_ne!(released, taken, "one of the two ends the lease");
        outcomes.reach(if taken { "taken over" } else { "refused" });
        waiter.granted().release().unwrap();
        assert_free(&table);
    });
}

/// The table is closed while a request comes to wait. The request returns the error.
#[test]
fn close_against_first_waiter() {
    explore(3, &["closed first", "sent away"], |outcomes| {
        let table = patient(&ManualClock::new());
        let lease = held(&table);
        let mut waiter = Waiter::new(&table, 2);
        let other = table.clone();
        let thread = thread::spawn(move || other.close());
        let at_once = waiter.poll();
        thread.join().unwrap();
        outcomes.reach(if at_once.is_ready() { "closed first" } else { "sent away" });
        let done = match at_once {
            Poll::Ready(done) => done,
            Poll::Pending => waiter.look().expect("the request has a result"),
        };
        assert_eq!(done.map(drop), Err(TryAcquireError::Closed));
        assert!(table.waiting().is_empty());
        lease.renew(TERM * 2).unwrap();
        lease.release().unwrap();
        assert!(table.inspect(&1).is_none(), "and is not handed over");
    });
}
