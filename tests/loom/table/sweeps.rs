//! Sweeps that the model starts, while other threads use the table.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::table::{EndCause, Grant, LeaseTable, Revoke};
use loom::thread;

use crate::support::{
    Hooked, Identity, TERM, Table, assert_full, explore, holder, keys, keys_at, table_with,
};

/// Returns a table with `capacity`, which never forgets idle resources.
fn lasting(clock: &ManualClock, capacity: usize) -> Table {
    let builder = LeaseTable::builder().shards(1).capacity(capacity).retention(TERM * 1000);
    builder.hasher(Identity).clock(clock.clone()).build().unwrap()
}

fn take(table: &Table, key: u64, who: u64, term: Duration) {
    table.try_acquire(&key, holder(who), term).unwrap().into_grant();
}

/// Sweeps until nothing is due, and returns how many leases ended.
fn sweep(table: &Table) -> u64 {
    let mut expired = 0;
    loop {
        let swept = table.sweep(4).unwrap();
        expired += swept.expired;
        if !swept.more {
            return expired;
        }
    }
}

/// Advances to the first tick at which all leases that end within that time have expired.
fn pass(clock: &ManualClock, time: Duration) {
    clock.advance(time);
    clock.advance_ticks(1);
}

/// Returns a table in which 1 is leased by the first holder, for a term from now. When that is over, the sweeper visits
/// only the slot of the lease if `alone` is set, and otherwise the whole page.
fn leased(clock: &ManualClock, alone: bool) -> (Table, Grant) {
    let table = lasting(clock, 1);
    let lease = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
    if alone {
        take(&table, 3, 9, TERM * 100);
        assert_eq!(sweep(&table), 0);
        table.renew(lease, TERM * 2).unwrap();
        pass(clock, TERM);
        table.renew(lease, TERM).unwrap();
    }
    assert_eq!(sweep(&table), 0);
    assert_eq!(table.lone_visits(), usize::from(alone), "slots that are visited alone");
    (table, lease)
}

/// A renewal in time keeps the lease, although the renewal does not file the page again. A later renewal fails, and the
/// lease ends once.
fn against_renew(alone: bool) {
    explore(3, &["renewed", "expired"], move |outcomes| {
        let clock = ManualClock::new();
        let (table, lease) = leased(&clock, alone);
        clock.advance(TERM / 2);
        let (other, later) = (table.clone(), clock.clone());
        let thread = thread::spawn(move || {
            pass(&later, TERM / 2);
            sweep(&other)
        });
        let renewed = table.renew(lease, TERM);
        let swept = thread.join().unwrap();
        if renewed.is_ok() {
            assert_eq!((swept, table.stats().expirations), (0, 0), "it is not over");
            assert_eq!(table.check(lease), Ok(lease.token()));
            clock.advance(TERM / 2);
            assert_eq!(sweep(&table), 1, "it ends at the later deadline");
        } else {
            assert_eq!(swept, 1, "the renewal failed, and the sweep ended the lease");
        }
        assert_eq!(sweep(&table), 0);
        assert!(table.check(lease).is_err());
        assert_eq!(table.stats().expirations, 1, "counted once");
        outcomes.reach(if renewed.is_ok() { "renewed" } else { "expired" });
    });
}

#[test]
fn sweep_against_renew() {
    against_renew(false);
}

#[test]
fn look_at_a_slot_against_renew() {
    against_renew(true);
}

fn against_takeover(alone: bool) {
    explore(3, &["swept first", "taken first"], move |outcomes| {
        let clock = ManualClock::new();
        let (table, old) = leased(&clock, alone);
        pass(&clock, TERM);
        let other = table.clone();
        let thread = thread::spawn(move || sweep(&other));
        let new = table.try_acquire(&1, holder(2), TERM).expect("an expired lease is no obstacle");
        let swept = thread.join().unwrap();
        assert!(new.token() > old.token());
        assert!(table.check(old).is_err() && new.check().is_ok(), "the old one is over");
        assert_eq!(table.inspect(&1).unwrap().token, new.token());
        assert_eq!(table.stats().expirations, 1, "one end, counted once");
        outcomes.reach(if swept == 1 { "swept first" } else { "taken first" });
        pass(&clock, TERM);
        assert_eq!(sweep(&table), 1, "the page was filed for the new lease");
    });
}

#[test]
fn sweep_against_takeover() {
    against_takeover(false);
}

#[test]
fn look_at_a_slot_against_takeover() {
    against_takeover(true);
}

fn against_release(alone: bool) {
    explore(3, &["swept first", "released first"], move |outcomes| {
        let clock = ManualClock::new();
        let (table, lease) = leased(&clock, alone);
        pass(&clock, TERM);
        let other = table.clone();
        let thread = thread::spawn(move || sweep(&other));
        let released = table.release(lease).is_ok();
        let swept = thread.join().unwrap();
        assert_eq!(swept, u64::from(!released), "one of them ended it");
        assert_eq!(table.stats().expirations, swept);
        outcomes.reach(if released { "released first" } else { "swept first" });
    });
}

#[test]
fn sweep_against_release() {
    against_release(false);
}

#[test]
fn look_at_a_slot_against_release() {
    against_release(true);
}

/// Returns a table with a page that is due, although no lease in it is, because the one that was due was renewed.
fn due_for_nothing(clock: &ManualClock, vacant: u64, held: u64) -> Table {
    let table = lasting(clock, 1);
    table.resource(&vacant).unwrap();
    let lease = table.try_acquire(&held, holder(9), TERM).unwrap();
    assert_eq!(sweep(&table), 0);
    lease.renew(TERM * 100).unwrap();
    lease.into_grant();
    pass(clock, TERM);
    assert_full(&table, [vacant, held]);
    table
}

/// While a page is visited, `change` makes a lease in it end before all others. The visit finds that lease, or the page
/// is filed again (P12).
fn against_visit(change: impl Fn(&Table) + Send + Sync + Copy + 'static) {
    explore(3, &["found or taken", "filed"], move |outcomes| {
        let clock = ManualClock::new();
        let table = due_for_nothing(&clock, 1, 3);
        let other = table.clone();
        let thread = thread::spawn(move || change(&other));
        assert_eq!(sweep(&table), 0);
        thread.join().unwrap();
        outcomes.reach(if table.filed_pages() == 0 { "found or taken" } else { "filed" });
        pass(&clock, TERM);
        assert_eq!(sweep(&table), 1, "the sweep comes when it is over");
    });
}

#[test]
fn visit_against_an_earlier_deadline() {
    against_visit(|table| take(table, 1, 1, TERM));
}

#[test]
fn visit_against_superseding_for_less() {
    against_visit(|table| {
        table.reacquire(&3, holder(9), TERM).unwrap().into_grant();
    });
}

#[test]
fn visit_against_closing() {
    against_visit(|table| {
        table.revoke(&3, Revoke::After(TERM)).unwrap();
    });
}

/// The same with a lease that takes over one that the visit would end.
#[test]
fn visit_against_an_earlier_takeover() {
    explore(2, &["found or taken", "filed"], |outcomes| {
        let clock = ManualClock::new();
        let table = lasting(&clock, 1);
        take(&table, 1, 9, TERM);
        take(&table, 3, 9, TERM * 100);
        assert_eq!(sweep(&table), 0);
        pass(&clock, TERM);
        let other = table.clone();
        let thread = thread::spawn(move || take(&other, 1, 1, TERM));
        let swept = sweep(&table);
        thread.join().unwrap();
        outcomes.reach(if table.filed_pages() == 0 { "found or taken" } else { "filed" });
        assert!(swept <= 1 && table.stats().expirations == 1);
        pass(&clock, TERM);
        assert_eq!(sweep(&table), 1, "the sweep comes when it is over");
    });
}

/// Two threads file one page at once, while the sweeper takes the filed pages.
#[test]
fn two_filers_against_taking() {
    explore(2, &["taken", "on the stack"], |outcomes| {
        let clock = ManualClock::new();
        let table = lasting(&clock, 1);
        table.resource(&1).unwrap();
        table.resource(&3).unwrap();
        assert_eq!(sweep(&table), 0);
        let (first, second) = (table.clone(), table.clone());
        let first = thread::spawn(move || take(&first, 1, 1, TERM));
        let second = thread::spawn(move || take(&second, 3, 2, TERM / 2));
        assert_eq!(sweep(&table), 0);
        first.join().unwrap();
        second.join().unwrap();
        let filed = table.filed_pages();
        assert!(filed <= 1, "the page was filed once");
        outcomes.reach(if filed == 0 { "taken" } else { "on the stack" });
        pass(&clock, TERM / 2);
        assert_eq!(sweep(&table), 1, "the first");
        clock.advance(TERM / 2);
        assert_eq!(sweep(&table), 1, "and the second");
    });
}

/// A page is filed again as soon as it was taken, while another page was taken with it.
#[test]
fn filing_against_taking_two_pages() {
    let ([first, second], [other]) = (keys("1"), keys("0"));
    explore(3, &["taken", "on the stack"], move |outcomes| {
        let clock = ManualClock::new();
        // One page for each half.
        let table = lasting(&clock, 2);
        for key in [first, second, other] {
            table.resource(&key).unwrap();
        }
        assert_full(&table, [first, second]);
        assert_eq!(sweep(&table), 0);
        take(&table, other, 9, TERM);
        take(&table, first, 9, TERM);
        assert_eq!(table.filed_pages(), 2);
        let filer = table.clone();
        let thread = thread::spawn(move || take(&filer, second, 1, TERM / 2));
        assert_eq!(sweep(&table), 0);
        thread.join().unwrap();
        let filed = table.filed_pages();
        assert!(filed <= 1, "the other page was not filed again");
        outcomes.reach(if filed == 0 { "taken" } else { "on the stack" });
        pass(&clock, TERM / 2);
        assert_eq!(sweep(&table), 1, "the lease that was filed late");
        clock.advance(TERM / 2);
        assert_eq!(sweep(&table), 2, "the leases that were filed early, in both pages");
    });
}

/// A page is split while it is visited because of its expired leases. Each lease ends once, in the old page or in its
/// half.
#[test]
fn visit_of_expired_leases_against_a_split() {
    let ([first, third], [second]) = (keys("1"), keys("0"));
    explore(1, &["none", "one", "both"], move |outcomes| {
        let clock = ManualClock::new();
        let table = lasting(&clock, 1);
        take(&table, first, 9, TERM);
        take(&table, second, 9, TERM);
        assert_full(&table, [first, second]);
        assert_eq!(sweep(&table), 0);
        pass(&clock, TERM);
        let other = table.clone();
        let thread = thread::spawn(move || take(&other, third, 1, TERM));
        let at_once = table.sweep(1).unwrap().expired;
        thread.join().unwrap();
        assert_ne!(table.place_of(&first).page, table.place_of(&second).page, "it was split");
        assert_eq!(at_once + sweep(&table), 2, "each once");
        pass(&clock, TERM);
        assert_eq!(sweep(&table), 1, "the lease that was granted in a half");
        assert_eq!(table.stats().expirations, 3);
        outcomes.reach(["none", "one", "both"][at_once as usize]);
    });
}

/// The same for a page in which no lease is due. The copies must be filed for the ends of their leases.
#[test]
fn visit_against_a_split() {
    let ([first, last], [new]) = (keys("1"), keys("0"));
    explore(1, &["taken", "on the stack"], move |outcomes| {
        let clock = ManualClock::new();
        let table = due_for_nothing(&clock, first, last);
        take(&table, first, 9, TERM * 3);
        let before = table.place_of(&first).page;
        let other = table.clone();
        let thread = thread::spawn(move || take(&other, new, 1, TERM));
        assert_eq!(sweep(&table), 0);
        thread.join().unwrap();
        let pages = [first, last, new].map(|key| table.place_of(&key).page);
        assert!(pages[0] == pages[1] && !pages[2..].contains(&pages[0]) && pages[0] != before);
        outcomes.reach(if table.filed_pages() == 0 { "taken" } else { "on the stack" });
        pass(&clock, TERM);
        assert_eq!(sweep(&table), 1, "the new lease");
        clock.advance(TERM * 2);
        assert_eq!(sweep(&table), 1, "the first of the copies");
        clock.advance(TERM * 100);
        assert_eq!(sweep(&table), 1, "the last one");
    });
}

/// The ticks after which the last use of a resource is no longer recent, in a table with no retention.
const STALE: u64 = 8;

/// A filed page begins new lives while it is on the stack, and while the sweeper takes it off.
#[test]
fn taking_against_another_life() {
    explore(1, &["taken", "on the stack"], |outcomes| {
        let clock = ManualClock::new();
        let table = crate::support::table(&clock);
        let touch = |table: &Table, key: u64| {
            table.try_acquire(&key, holder(9), TERM).unwrap().release().unwrap();
        };
        take(&table, 1, 9, TERM);
        touch(&table, 2);
        clock.advance_ticks(STALE);
        touch(&table, 3);
        clock.advance_ticks(STALE);
        // 1 is in the second page, and the first is ready for another life, and filed.
        assert_eq!(table.filed_pages(), 2);
        let (other, later) = (table.clone(), clock.clone());
        let thread = thread::spawn(move || {
            touch(&other, 5);
            later.advance_ticks(STALE);
            touch(&other, 6);
        });
        let swept = table.sweep(1).unwrap();
        thread.join().unwrap();
        assert!(table.filed_pages() <= 2, "there are two pages");
        outcomes.reach(if table.filed_pages() == 0 { "taken" } else { "on the stack" });
        let at_once = swept.expired + sweep(&table);
        assert_eq!(at_once, 0);
        pass(&clock, TERM);
        assert_eq!(sweep(&table), 1, "in whichever life its page is");
        assert_eq!(table.stats().expirations, 1);
    });
}

/// The same, but the new life has half of the hashes. The sweeper finds the new life in the directory, or the half is
/// filed again.
#[test]
fn taking_against_a_life_as_a_half() {
    // The lower half takes the page that is ready for another life.
    let ([first, third], [second, idle]) = (keys("1"), keys("0"));
    explore(1, &["taken", "on the stack"], move |outcomes| {
        let clock = ManualClock::new();
        let table = crate::support::table(&clock);
        take(&table, first, 9, TERM);
        table.try_acquire(&idle, holder(9), TERM).unwrap().release().unwrap();
        clock.advance_ticks(STALE);
        let page = table.place_of(&first).page;
        // The first page is ready for another life, and filed.
        take(&table, second, 9, TERM);
        assert_full(&table, [first, second]);
        assert_eq!(table.filed_pages(), 2);
        let other = table.clone();
        let thread = thread::spawn(move || take(&other, third, 1, TERM));
        assert_eq!(table.sweep(1).unwrap().expired, 0);
        thread.join().unwrap();
        assert_full(&table, [first, third]);
        assert_eq!(table.place_of(&second).page, page);
        outcomes.reach(if table.filed_pages() == 0 { "taken" } else { "on the stack" });
        pass(&clock, TERM);
        assert_eq!(sweep(&table), 3, "in both halves");
    });
}

/// One half of a page is filled in memory that is still on the stack. Then it is thrown away, because another thread
/// publishes a whole page first. The sweeper finds the half, and has nothing to do for it.
#[test]
fn taking_a_half_that_was_never_published() {
    // The lower half takes the page that is ready for another life, and the first key is copied first.
    let [first] = keys_at("0", 0);
    let [idle, second, third, new] = keys_at("", 1);
    explore(0, &["swept"], move |outcomes| {
        let (clock, hooked) = (ManualClock::new(), Hooked::default());
        let table = table_with(hooked.clone(), &clock);
        let take = |key| table.try_acquire(&key, holder(9), TERM).unwrap().into_grant();
        take(first);
        table.try_acquire(&idle, holder(9), TERM).unwrap().release().unwrap();
        clock.advance_ticks(STALE);
        // The first page is ready for another life, and filed.
        take(second);
        assert_full(&table, [first, second]);
        assert_eq!(table.filed_pages(), 2);
        // Both keys are kept, so the page is split. When one was copied, both expire, and another thread keeps neither.
        let (other, later) = (table.clone(), clock.clone());
        hooked.when(second, move || {
            pass(&later, TERM);
            other.try_acquire(&third, holder(9), TERM).unwrap().release().unwrap();
        });
        take(new);
        assert_full(&table, [third, new]);
        assert_eq!(table.filed_pages(), 3, "the page, its predecessor, and the half");
        // From here on a page that replaces this one has only one key, and is not split.
        clock.advance_ticks(STALE);
        assert_eq!(table.sweep(4).unwrap().expired, 0);
        pass(&clock, TERM);
        while table.sweep(4).unwrap().more {}
        assert_eq!(table.stats().expirations, 3);
        outcomes.reach("swept");
    });
}

/// Three threads try to end one expired lease. One of them does, and the end is reported once.
#[test]
fn three_ends_of_one_lease() {
    explore(2, &["released", "expired", "revoked"], |outcomes| {
        let clock = ManualClock::new();
        let counts = Arc::new([const { AtomicU64::new(0) }; 3]);
        let reported = counts.clone();
        let table = LeaseTable::<u64>::builder()
            .shards(1)
            .retention(TERM * 1000)
            .hasher(Identity)
            .clock(clock.clone())
            .sweep_by_hand()
            .listener(move |ended| {
                let cause = match ended.cause {
                    EndCause::Released => 0,
                    EndCause::Expired => 1,
                    _ => 2,
                };
                reported[cause].fetch_add(1, Ordering::Relaxed);
            })
            .build()
            .unwrap();
        let grant = table.try_acquire(&1, holder(1), TERM).unwrap().into_grant();
        sweep(&table);
        let (releaser, sweeper) = (table.clone(), table.clone());
        let releaser = thread::spawn(move || releaser.release(grant).is_ok());
        let sweeper = thread::spawn(move || {
            pass(&clock, TERM);
            sweep(&sweeper) == 1
        });
        // A revocation that finds the lease expired does not revoke it.
        let revoked = table.revoke(&1, Revoke::Now).is_ok();
        let (released, expired) = (releaser.join().unwrap(), sweeper.join().unwrap());
        // This sweep reports the ends that the other threads queued.
        sweep(&table);
        let reported = [0, 1, 2].map(|cause| counts[cause].load(Ordering::Relaxed));
        assert_eq!(reported.iter().sum::<u64>(), 1, "one end is reported once");
        let stats = table.stats();
        assert_eq!(stats.expirations, reported[1]);
        assert!(!released || reported == [1, 0, 0]);
        assert!(!expired || reported == [0, 1, 0]);
        assert!(!revoked || reported == [0, 0, 1]);
        outcomes.reach(match reported {
            [1, ..] => "released",
            [_, 1, _] => "expired",
            _ => "revoked",
        });
    });
}
