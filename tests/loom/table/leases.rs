//! Two threads use one lease: which one wins, and what the other one's call returns.

use leasehold::clock::ManualClock;
use leasehold::table::{HolderId, LeaseGuard, Lost, RenewError, Revoke, TryAcquireError};
use loom::thread;

use crate::support::{Racer, TERM, Table, explore, holder, stamps_left, table};

/// Returns a table that knows the resource 1, which is free.
fn known(clock: &ManualClock) -> Table {
    let table = table(clock);
    table.try_acquire(&1, holder(9), TERM).unwrap().release().unwrap();
    table
}

fn granted(table: &Table, key: u64, who: HolderId) -> bool {
    match table.try_acquire(&key, who, TERM) {
        Ok(lease) => {
            assert!(lease.check().is_ok());
            lease.into_grant();
            true
        }
        Err(TryAcquireError::Held(_)) => false,
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn two_creators_of_one_key() {
    explore(2, &["first", "second"], |outcomes| {
        let table = table(&ManualClock::new());
        let ask = |who| {
            let table = table.clone();
            Box::new(move || granted(&table, 1, holder(who))) as Racer<bool>
        };
        let [first, second] = outcomes.race([ask(1), ask(2)]);
        assert_ne!(first, second, "one of them is granted");
        assert_eq!(table.resource_count(), 1, "in one slot");
        let winner = if first { 1 } else { 2 };
        assert_eq!(table.inspect(&1).unwrap().holder, Some(holder(winner)));
        outcomes.reach(if first { "first" } else { "second" });
    });
}

#[test]
fn grant_against_grant() {
    explore(3, &["first", "second"], |outcomes| {
        let table = known(&ManualClock::new());
        let other = table.clone();
        let thread = thread::spawn(move || granted(&other, 1, holder(2)));
        let first = granted(&table, 1, holder(1));
        let second = thread.join().unwrap();
        assert_ne!(first, second, "one of them is granted");
        outcomes.reach(if first { "first" } else { "second" });
    });
}

/// A holder sees what the last one wrote under its lease, because a lease is a lock, too.
#[test]
fn release_hands_over() {
    explore(3, &["refused", "took over"], |outcomes| {
        let table = known(&ManualClock::new());
        let data = loom::sync::Arc::new(loom::cell::UnsafeCell::new(0));
        let (other, theirs) = (table.clone(), data.clone());
        let thread = thread::spawn(move || {
            let lease = other.try_acquire(&1, holder(2), TERM).ok()?;
            // SAFETY: under the lease, which does not expire in this model.
            theirs.with_mut(|data| unsafe { *data += 1 });
            lease.release().unwrap();
            Some(())
        });
        if let Ok(lease) = table.try_acquire(&1, holder(1), TERM) {
            // SAFETY: as above.
            data.with_mut(|data| unsafe { *data += 1 });
            lease.release().unwrap();
        }
        let done = thread.join().unwrap().is_some();
        // SAFETY: the other thread has ended.
        let both = done && data.with(|data| unsafe { *data }) == 2;
        outcomes.reach(if both { "took over" } else { "refused" });
    });
}

#[test]
fn renew_against_takeover() {
    explore(3, &["renewed", "taken"], |outcomes| {
        let clock = ManualClock::new();
        let table = known(&clock);
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        clock.advance(TERM / 2);
        let (other, later) = (table.clone(), clock.clone());
        let thread = thread::spawn(move || {
            // After the deadline, but before the one that a renewal sets.
            later.advance(TERM / 2);
            later.advance_ticks(1);
            granted(&other, 1, holder(2))
        });
        let renewed = lease.renew(TERM);
        let taken = thread.join().unwrap();
        match (renewed, taken) {
            (Ok(()), false) => {
                assert_eq!(table.inspect(&1).unwrap().token, lease.token());
                outcomes.reach("renewed");
            }
            (Ok(()), true) => panic!("both have it"),
            (Err(RenewError::Lost(_)), true) => {
                // The slot has no stamps left. So it knows how the lease ended, and nothing about later ones.
                assert_eq!(lease.check(), Err(Lost::Expired));
                outcomes.reach("taken");
            }
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn release_against_takeover() {
    explore(3, &["released first", "taken first"], |outcomes| {
        let clock = ManualClock::new();
        let table = known(&clock);
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let token = lease.token();
        clock.advance(TERM);
        clock.advance_ticks(1);
        let other = table.clone();
        let thread = thread::spawn(move || granted(&other, 1, holder(2)));
        let released = lease.release();
        assert!(thread.join().unwrap(), "an expired lease is no obstacle");
        let now = table.inspect(&1).unwrap();
        assert!(now.token > token && now.holder == Some(holder(2)), "the release did not end it");
        outcomes.reach(if released.is_ok() { "released first" } else { "taken first" });
        let stats = table.stats();
        assert_eq!(stats.expirations, u64::from(released.is_err()), "one end, counted once");
    });
}

#[test]
fn revoke_against_renew() {
    explore(3, &["renewed first", "revoked first"], |outcomes| {
        let table = known(&ManualClock::new());
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        let other = table.clone();
        let thread = thread::spawn(move || other.revoke(&1, Revoke::Now).unwrap());
        let renewed = lease.renew(TERM * 2);
        thread.join().unwrap();
        assert_eq!(lease.check(), Err(Lost::Revoked), "no renewal undoes it");
        outcomes.reach(match renewed {
            Ok(()) => "renewed first",
            Err(RenewError::Lost(Lost::Revoked)) => "revoked first",
            Err(other) => panic!("{other}"),
        });
    });
}

/// The slot has one stamp left when the model starts. The grants use it up, and the resource moves to another slot.
#[test]
fn stamp_exhaustion() {
    explore(2, &["both", "first", "second"], |outcomes| {
        let table = table(&ManualClock::new());
        let other = table.clone();
        let cycle = |table: &Table, who| {
            let lease = table.try_acquire(&1, holder(who), TERM).ok()?;
            let token = lease.token();
            lease.release().unwrap();
            Some(token)
        };
        let last = cycle(&table, 1).unwrap();
        assert_eq!(stamps_left(last), 1);
        let thread = thread::spawn(move || cycle(&other, 2));
        let first = cycle(&table, 1);
        let second = thread.join().unwrap();
        assert!(first.is_none_or(|token| token > last), "tokens rise over a slot's end");
        assert!(second.is_none_or(|token| token > last));
        assert_ne!(first, second);
        assert!(table.resource_count() <= 1, "slots without stamps do not count");
        outcomes.reach(match (first, second) {
            (Some(_), Some(_)) => "both",
            (Some(_), None) => "first",
            (None, _) => "second",
        });
    });
}

/// A key is inserted while another thread looks it up, and compares it.
#[test]
fn creation_against_look_up() {
    explore(2, &["absent", "vacant", "held"], |outcomes| {
        let table = table(&ManualClock::new());
        let other = table.clone();
        let thread = thread::spawn(move || match other.inspect(&1) {
            Some(info) => {
                assert!(info.holder.is_none_or(|who| who == holder(1)));
                "held"
            }
            None if other.resource_count() == 0 => "absent",
            None => "vacant",
        });
        granted(&table, 1, holder(1));
        outcomes.reach(thread.join().unwrap());
    });
}

/// Two threads insert one key, which gets one slot.
#[test]
fn two_resolvers_of_one_key() {
    explore(2, &["one slot"], |outcomes| {
        let table = table(&ManualClock::new());
        let other = table.clone();
        let thread = thread::spawn(move || other.resource(&1).unwrap());
        let mine = table.resource(&1).unwrap();
        let theirs = thread.join().unwrap();
        assert_eq!(table.resource_count(), 1);
        mine.try_acquire(holder(1), TERM).unwrap().into_grant();
        assert!(theirs.try_acquire(holder(2), TERM).is_err());
        outcomes.reach("one slot");
    });
}

/// An insertion draws an incarnation, and then comes too late. It must not use that incarnation, because the key may
/// have been inserted since, and have used up its slot.
#[test]
fn tokens_rise_over_a_late_creation() {
    explore(1, &["before", "after", "refused"], |outcomes| {
        let table = table(&ManualClock::new());
        let other = table.clone();
        let cycles = move || {
            let cycle = || {
                let lease = other.try_acquire(&1, holder(2), TERM).ok()?;
                let token = lease.token();
                lease.release().unwrap();
                Some(token)
            };
            // Two grants use up a slot.
            cycle().max(cycle())
        };
        let once = move || {
            table.try_acquire(&1, holder(1), TERM).ok().map(|lease| lease.into_grant().token())
        };
        let [mine, theirs] = outcomes.race([Box::new(once) as Racer<_>, Box::new(cycles)]);
        // This thread keeps its lease, so the grants of the other thread came before.
        assert!(mine.is_none() || theirs < mine, "tokens rise");
        outcomes.reach(match (mine, theirs) {
            (None, _) => "refused",
            (_, None) => "before",
            _ => "after",
        });
    });
}

/// A lease ends before its holder has stored its id, and the slot is granted again.
#[test]
fn late_holder_id_against_takeover() {
    explore(2, &["not granted yet", "revoked"], |outcomes| {
        let table = table(&ManualClock::new());
        table.resource(&1).unwrap();
        let other = table.clone();
        let thread = thread::spawn(move || {
            let revoked = other.revoke(&1, Revoke::Now).is_ok();
            revoked.then(|| granted(&other, 1, holder(1)))
        });
        let lease = table.try_acquire(&1, holder(2), TERM).unwrap();
        let now = match thread.join().unwrap() {
            Some(granted) => {
                assert!(granted, "the revoked lease is no obstacle");
                outcomes.reach("revoked");
                holder(1)
            }
            None => {
                outcomes.reach("not granted yet");
                holder(2)
            }
        };
        let info = table.inspect(&1).unwrap();
        assert_eq!(info.holder, Some(now), "the newest holder's id was stored last");
        assert_eq!(info.token == lease.token(), now == holder(2));
        lease.into_grant();
    });
}

/// A guard is made from a grant while its lease ends and another begins in its slot.
#[test]
fn grant_taken_up_against_takeover() {
    explore(2, &["taken up", "lost"], |outcomes| {
        let table = table(&ManualClock::new());
        table.resource(&1).unwrap();
        let grant = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
        let other = table.clone();
        let thread = thread::spawn(move || {
            other.revoke(&1, Revoke::Now).unwrap();
            assert!(granted(&other, 1, holder(2)));
        });
        let lease = LeaseGuard::from_grant(&table, grant);
        thread.join().unwrap();
        outcomes.reach(match lease {
            Ok(lease) => {
                assert!(lease.release().is_err(), "it is not the other's lease");
                "taken up"
            }
            Err(_) => "lost",
        });
        assert_eq!(table.inspect(&1).unwrap().holder, Some(holder(2)));
    });
}
