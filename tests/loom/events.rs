//! Loom models of reports and timers: the real code, under every schedule that loom explores within its bound on
//! preemptions. Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.
//!
//! A model has no time. So a reader that is not woken, or a timer that the sweeper misses, is a deadlock, which loom
//! reports.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::{Causes, EndCause, EndEvent, LeaseTable, Revoke, Subscription};
use leasehold::{Cause, Holder, Leases};
use loom::thread::{self, ThreadId};

use crate::support::{Identity, TERM, explore, holder};

type Table = LeaseTable<u64, Identity, ManualClock>;

fn table() -> Table {
    let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
    builder.sweep_by_hand().build().unwrap()
}

fn ann(table: &Table) -> (Leases<u64>, Holder<u64>) {
    let leases = Leases::from(table.clone());
    let ann = leases.holder("ann", TERM);
    (leases, ann)
}

/// Looks for a report without being woken later: loom takes a wake-up of a thread that joins another one for its end.
fn look(ends: &mut Subscription<u64>) -> Poll<Option<EndEvent<u64>>> {
    pin!(ends.recv_async()).poll(&mut Context::from_waker(Waker::noop()))
}

// ---- subscriptions ---------------------------------------------------------------------------------

/// A lease ends while the reader is about to wait: the reader receives the report.
#[test]
fn end_against_a_reader_that_begins_to_wait() {
    explore(3, &["there", "waited for"], |outcomes| {
        let table = table();
        let mut ends = table.subscribe(1).unwrap();
        let reader = thread::spawn(move || {
            let early = ends.try_recv();
            let was_there = early.is_some();
            let end = early.or_else(|| ends.recv()).unwrap();
            assert_eq!((end.key, end.cause), (1, EndCause::Released));
            was_there
        });
        drop(table.try_acquire(&1, holder(1), TERM).unwrap());
        outcomes.reach(if reader.join().unwrap() { "there" } else { "waited for" });
    });
}

/// The table is dropped after its last lease: the reader receives the report before it finds that there are no more.
#[test]
fn drop_of_the_table_against_a_reader() {
    explore(3, &["received"], |outcomes| {
        let table = table();
        let mut ends = table.subscribe(1).unwrap();
        let reader = thread::spawn(move || {
            assert_eq!(ends.recv().map(|end| end.key), Some(1));
            assert!(ends.recv().is_none());
        });
        drop(table.try_acquire(&1, holder(1), TERM).unwrap());
        drop(table);
        reader.join().unwrap();
        outcomes.reach("received");
    });
}

/// The same for a reader that is not woken, but looks again and again.
#[test]
fn drop_of_the_table_against_a_reader_that_polls() {
    explore(2, &["received"], |outcomes| {
        let table = table();
        let mut ends = table.subscribe(1).unwrap();
        let reader = thread::spawn(move || {
            let mut received = 0;
            loop {
                match look(&mut ends) {
                    Poll::Ready(Some(_)) => received += 1,
                    Poll::Ready(None) => return received,
                    Poll::Pending => thread::yield_now(),
                }
            }
        });
        drop(table.try_acquire(&1, holder(1), TERM).unwrap());
        drop(table);
        assert_eq!(reader.join().unwrap(), 1);
        outcomes.reach("received");
    });
}

/// A lease is granted while the first subscription begins. Its release comes later, and is reported.
#[test]
fn grant_against_the_first_subscription() {
    explore(2, &["reported"], |outcomes| {
        let table = table();
        let (_leases, ann) = ann(&table);
        let granting = thread::spawn(move || ann.acquire(1).wait().unwrap());
        let mut ends = table.subscribe(1).unwrap();
        drop(granting.join().unwrap());
        assert_eq!(ends.try_recv().map(|end| end.key), Some(1));
        outcomes.reach("reported");
    });
}

/// A holder takes over its own lease, which another request waits for, while the first subscription begins.
#[test]
fn reacquisition_against_the_first_subscription() {
    explore(2, &["before", "after", "late"], |outcomes| {
        let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
        let table: Table = builder.sweep_by_hand().events(Causes::ALL).build().unwrap();
        let former = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
        let (_leases, ann) = ann(&table);
        let (mut next, mut cx) = (ann.acquire(1).into_future(), Context::from_waker(Waker::noop()));
        assert!(pin!(&mut next).poll(&mut cx).is_pending());
        let other = table.clone();
        let taking =
            thread::spawn(move || other.reacquire(&1, holder(1), TERM).unwrap().into_grant());
        let mut ends = table.subscribe(2).unwrap();
        let is_held = table.inspect(&1).unwrap().token == former.token();
        taking.join().unwrap();
        let end = ends.try_recv();
        assert!(!is_held || end.is_some(), "the lease ended later");
        // Only the late report does not know when the lease was granted.
        let is_late = end.is_some_and(|end| end.held_for.is_none());
        outcomes.reach(match (is_late, is_held) {
            (true, _) => "late",
            (_, true) => "after",
            _ => "before",
        });
    });
}

/// A lease is handed over while the first subscription begins. All ends that come later are reported.
#[test]
fn hand_over_against_the_first_subscription() {
    explore(2, &["both", "the next one"], |outcomes| {
        let table = table();
        let (_leases, ann) = ann(&table);
        let first = ann.acquire(1).wait().unwrap();
        let (mut next, mut cx) = (ann.acquire(1), Context::from_waker(Waker::noop()));
        assert!(pin!(&mut next).poll(&mut cx).is_pending());
        let releasing = thread::spawn(move || drop(first));
        let mut ends = table.subscribe(2).unwrap();
        let held = table.inspect(&1).expect("one of them has it").token;
        releasing.join().unwrap();
        let next = next.wait().unwrap();
        let last = next.token();
        drop(next);
        let ended: Vec<_> = std::iter::from_fn(|| ends.try_recv()).map(|end| end.token).collect();
        assert!(
            [held, last].iter().all(|token| ended.contains(token)),
            "{held}, {last}: {ended:?}"
        );
        outcomes.reach(if held == last { "the next one" } else { "both" });
    });
}

/// The same for a lease that is revoked, in a table that does not report releases.
#[test]
fn revocation_against_the_first_subscription() {
    explore(2, &["before", "after"], |outcomes| {
        let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(ManualClock::new());
        let builder = builder.sweep_by_hand().events(Causes::of(EndCause::Revoked));
        let table: Table = builder.build().unwrap();
        table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
        let other = table.clone();
        let revoking = thread::spawn(move || other.revoke(&1, Revoke::Now).map(drop).unwrap());
        let mut ends = table.subscribe(2).unwrap();
        let is_held = table.inspect(&1).is_some();
        revoking.join().unwrap();
        assert!(!is_held || ends.try_recv().is_some(), "the lease ended later");
        outcomes.reach(if is_held { "after" } else { "before" });
    });
}

/// A table is closed while its last lease is released: the end of the lease comes before the end of the subscription.
#[test]
fn release_against_closing() {
    explore(2, &["received", "not over"], |outcomes| {
        let table = table();
        let mut ends = table.subscribe(1).unwrap();
        let (_leases, ann) = ann(&table);
        let lease = ann.acquire(1).wait().unwrap();
        let releasing = thread::spawn(move || drop(lease));
        table.close();
        for _ in 0..2 {
            let _swept = table.sweep(1).unwrap();
        }
        outcomes.reach(match look(&mut ends) {
            Poll::Ready(Some(_)) => "received",
            Poll::Ready(None) => "lost",
            Poll::Pending => "not over",
        });
        releasing.join().unwrap();
    });
}

/// A table is closed while a lease is granted: no lease is left when the subscription ends.
#[test]
fn grant_against_closing() {
    explore(2, &["refused", "lasts", "undone"], |outcomes| {
        let table = table();
        let ends = &mut table.subscribe(1).unwrap();
        let granting = thread::spawn({
            let table = table.clone();
            move || table.try_acquire(&1, holder(1), TERM).map(|lease| lease.into_grant())
        });
        table.close();
        // The first sweep finds that no lease is left, and the next one that all ends were reported.
        for _ in 0..2 {
            let _swept = table.sweep(1).unwrap();
        }
        let is_over = matches!(look(ends), Poll::Ready(None));
        match granting.join().unwrap() {
            Err(_) => outcomes.reach("refused"),
            Ok(grant) if is_over => {
                assert!(table.check(grant).is_err(), "the subscription has ended before");
                outcomes.reach("undone");
            }
            Ok(_) => outcomes.reach("lasts"),
        }
    });
}

// ---- timers ----------------------------------------------------------------------------------------

/// A clock that stands still for the model's thread, and is ahead for the sweeper's.
#[derive(Clone)]
struct Ahead {
    behind: ThreadId,
    by: Duration,
}

impl Clock for Ahead {
    fn now(&self) -> u64 {
        let is_behind = thread::current().id() == self.behind;
        if is_behind { 0 } else { self.rate().ticks_floor(self.by) }
    }

    fn rate(&self) -> TickRate {
        ManualClock::new().rate()
    }
}

/// A task sets a timer while the sweeper falls asleep: the timer is due before the sweeper would wake.
#[test]
fn timer_against_falling_asleep() {
    explore(2, &["awake", "asleep"], |outcomes| {
        // The lease is over for its holder an eighth of the term before it is in the table, at ten eighths.
        let clock = Ahead { behind: thread::current().id(), by: TERM + TERM / 5 };
        let builder = LeaseTable::<u64>::builder().shards(1).retention(TERM * 1000);
        let table = builder.hasher(Identity).clock(clock).build().unwrap();
        let leases = Leases::from(table.clone());
        let lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
        outcomes.reach(if table.sweeper_sleeps() { "asleep" } else { "awake" });
        assert_eq!(lease.ended().wait(), Cause::Expired);
    });
}

/// The same for the standing timer, with which a lease in the index asks for a scan.
#[test]
fn standing_timer_against_falling_asleep() {
    explore(2, &["awake", "asleep"], |outcomes| {
        let clock = Ahead { behind: thread::current().id(), by: TERM + TERM / 5 };
        let table = LeaseTable::<u64>::builder().shards(1).hasher(Identity).clock(clock);
        let table = table.build().unwrap();
        let ann = Leases::with_private_table(&table).holder("ann", TERM);
        let lease = ann.acquire(1).wait().unwrap();
        outcomes.reach(if table.sweeper_sleeps() { "asleep" } else { "awake" });
        assert_eq!(lease.ended().wait(), Cause::Expired);
    });
}
