//! `LeaseTable`: its pages, wait queues, sweeps and events, and the clocks.

use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::pin::pin;
use std::sync::{Barrier, mpsc};
use std::thread;
use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::{BootClock, Clock, CoarseClock, ManualClock, QuantaClock, StdClock};
use leasehold::table::{Causes, EndCause, HolderId, LeaseTable};

use crate::{TERM, assert_pending, on_two_threads};

/// A small table begins with one page of 48 slots. Its leases move while the other thread uses them.
#[test]
fn leases_survive_the_replacement_of_their_page() {
    let table = LeaseTable::<String>::builder().small().events(Causes::ALL).build().unwrap();
    let held = on_two_threads(|number| {
        let holder = HolderId::mint();
        let acquire = |key| table.try_acquire(&format!("{number}/{key}"), holder, TERM).unwrap();
        let first = acquire(0);
        let rest: Vec<_> = (1..26).map(acquire).collect();
        first.renew(TERM).unwrap();
        assert_eq!(first.key(), Some(format!("{number}/0")));
        (first.into_grant(), rest)
    });
    assert_eq!(table.iter().count(), 52);
    for (grant, _rest) in held {
        table.release(grant).unwrap();
    }
    assert!(table.is_empty());
}

/// One thread keeps its stale handles in use, while the other merges their pages, zeroes them, and grows into them again.
#[test]
fn leases_survive_the_shrinking_of_their_table() {
    fn race<K: leasehold::Key>(key: fn(u64) -> K) {
        let table = LeaseTable::<K>::builder().small().events(Causes::ALL).build().unwrap();
        let holder = HolderId::mint();
        let acquire = |number| table.try_acquire(&key(number), holder, TERM).unwrap();
        let lease = acquire(0);
        let resource = table.resource(&key(1)).unwrap();
        drop(Vec::from_iter((2..52).map(acquire)));
        on_two_threads(|number| {
            if number == 0 {
                table.shrink_to_fit();
                drop(Vec::from_iter((2..52).map(acquire)));
                return table.shrink_to_fit();
            }
            for round in 0..20 {
                lease.renew(TERM).unwrap();
                drop(resource.try_acquire(holder, TERM).unwrap());
                drop(acquire(100 + round));
            }
        });
        table.shrink_to_fit();
        assert_eq!((table.len(), lease.check()), (1, Ok(lease.token())));
    }
    race(|number| number);
    race(|number| number.to_string());
}

/// A slot that has run out of stamps gets its page replaced. After a few rounds, the retired pages are reused.
#[test]
fn tokens_rise_while_pages_are_reused() {
    let table = LeaseTable::<String>::builder().small().build().unwrap();
    on_two_threads(|number| {
        let key = number.to_string();
        let resource = table.resource(&key).unwrap();
        let mut last = None;
        for _ in 0..12 {
            let token = resource.try_acquire(HolderId::mint(), TERM).unwrap().token();
            assert!(last.replace(token) < Some(token));
            // This fails if the other thread is replacing the page, which serves as well.
            let _ = table.skip_stamps(&key, 1);
        }
    });
}

/// One thread compares a string in linked peeks. The other replaces its page, whose reuse frees the old copies.
#[test]
fn string_keys_race_with_replacements_of_their_page() {
    const ROUNDS: u64 = 24;
    let table = LeaseTable::<String>::builder().small().build().unwrap();
    let worn = String::from("worn");
    let round = Barrier::new(2);
    let holder = HolderId::mint();
    let compare = || {
        let lease = table.try_acquire("report", holder, TERM).unwrap();
        assert!(table.try_acquire("report", holder, TERM).is_err());
        assert_eq!(table.inspect("report").unwrap().token, lease.token());
        table.renew_by_key("report", lease.token(), 2 * TERM).unwrap();
        table.release_by_key("report", lease.token()).unwrap();
    };
    // The second grant finds the slot dead, and replaces the page.
    let replace = || {
        drop(table.try_acquire(&worn, holder, TERM).unwrap());
        drop(table.try_acquire(&worn, holder, TERM).unwrap());
        assert!(table.skip_stamps(&worn, 1));
    };
    replace();
    on_two_threads(|number| {
        for _ in 0..ROUNDS {
            round.wait();
            if number == 0 { compare() } else { replace() }
        }
    });
    assert!(table.stats().evictions >= ROUNDS, "each replacement evicts the dead slot");
}

/// A key whose next comparison can wait while another thread takes a turn.
#[derive(Clone, Eq)]
struct Stalling(String);

thread_local!(static STALLS: Cell<bool> = const { Cell::new(false) });
static TURN: Barrier = Barrier::new(2);

impl PartialEq for Stalling {
    fn eq(&self, other: &Self) -> bool {
        // Borrowed before the stall, so that a memory checker also notices if the text is freed.
        let text = self.0.as_str();
        if STALLS.take() {
            TURN.wait();
            TURN.wait();
        }
        text == other.0
    }
}

impl Hash for Stalling {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

/// Only the hazard pointer of the linked peek keeps the compared key from being freed.
#[test]
fn a_comparison_stalls_while_its_page_is_replaced() {
    /// Enough for the retired pages to be reused.
    const REPLACEMENTS: usize = 16;
    let table = LeaseTable::<Stalling>::builder().small().build().unwrap();
    let [report, worn] = ["report", "worn"].map(|name| Stalling(name.into()));
    let touch = |key| drop(table.try_acquire(key, HolderId::mint(), TERM).unwrap());
    on_two_threads(|number| {
        if number == 0 {
            // A thread's first call pins, so only the second one relies on the peek.
            touch(&report);
            STALLS.set(true);
            touch(&report);
        } else {
            TURN.wait();
            for _ in 0..REPLACEMENTS {
                // The second grant finds the slot dead, and replaces the page.
                touch(&worn);
                touch(&worn);
                assert!(table.skip_stamps(&worn, 1));
            }
            TURN.wait();
        }
    });
}

/// Integer keys are compared without a pin.
#[test]
fn threads_race_for_integer_keys() {
    let table = LeaseTable::<u64>::new();
    let held = on_two_threads(|_| {
        let holder = HolderId::mint();
        let try_key = |key| {
            drop(table.try_acquire(&key, holder, TERM));
            table.try_acquire(&key, holder, TERM).ok()
        };
        (0..4).filter_map(try_key).collect::<Vec<_>>()
    });
    assert_eq!(held.iter().flatten().filter(|lease| lease.check().is_ok()).count(), 4);
}

/// Both threads peek at the only page, and wear it out.
#[test]
fn grants_race_with_restarts_of_their_page() {
    const LONGEST_TERM: Duration = Duration::from_secs(13 * 86_400);
    const ROUNDS: usize = 80;
    /// The ticks of a page cover 51 days.
    const TERMS_PER_PAGE: usize = 3;
    const PAGE_BYTES: usize = 64 + 48 * 32;
    let clock = ManualClock::new();
    let table = LeaseTable::<u64>::builder().small().clock(clock.clone()).build().unwrap();
    let round = Barrier::new(2);
    let tokens = on_two_threads(|_| {
        let holder = HolderId::mint();
        let race = |_| {
            if round.wait().is_leader() {
                clock.advance(2 * LONGEST_TERM);
            }
            round.wait();
            let lease = table.try_acquire(&0, holder, LONGEST_TERM).ok()?;
            table.check(lease.into_grant()).ok()
        };
        Vec::from_iter((0..ROUNDS).map(race))
    });
    let mut last = None;
    for (one, other) in tokens[0].iter().zip(&tokens[1]) {
        let winner = one.xor(*other);
        assert!(winner > last, "{one:?} and {other:?}, after {last:?}");
        last = winner;
    }
    // No two of these terms have a tick in common, so without restarts they would not fit into the pages.
    let pages = table.memory_bytes() / PAGE_BYTES;
    assert!(pages * TERMS_PER_PAGE < ROUNDS, "{pages} pages, of which none may have restarted");
}

#[test]
fn a_sweep_reports_an_expiry_to_a_subscriber() {
    let clock = ManualClock::new();
    let builder = LeaseTable::<String>::builder().clock(clock.clone());
    let table = builder.sweep_by_hand().build().unwrap();
    let mut ends = table.subscribe(8).unwrap();
    drop(table.subscribe(8).unwrap());
    let hung = table.try_acquire("report", HolderId::mint(), TERM).unwrap();
    let mut next_end = pin!(ends.recv_async());
    assert_pending(&mut next_end);
    clock.advance(2 * TERM);
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(table.sweep(8).unwrap().expired, 1));
        let end = pollster::block_on(next_end).unwrap();
        assert_eq!((end.token, end.cause), (hung.token(), EndCause::Expired));
    });
}

#[test]
fn a_release_hands_the_key_to_a_waiter_in_the_table() {
    let (sender, ends) = mpsc::channel();
    let builder = LeaseTable::<String>::builder();
    let table = builder.listener(move |end| drop(sender.send(end.key.clone()))).build().unwrap();
    let lease = table.try_acquire("report", HolderId::mint(), TERM).unwrap();
    let token = lease.token();
    let mut next = Leases::from(table.clone()).holder("bob", TERM).acquire("report");
    assert_pending(&mut next);
    assert_eq!(table.waiting()[0].key, "report");
    thread::scope(|scope| {
        scope.spawn(|| lease.release().unwrap());
        assert!(next.wait().unwrap().token() > token);
    });
    assert_eq!(ends.recv().unwrap(), "report");
}

#[test]
fn every_real_clock_advances() {
    let coarse = CoarseClock::with_period(Duration::from_millis(50)).unwrap();
    let clocks: [&dyn Clock; 4] =
        [&QuantaClock::new(), &BootClock::new(), &StdClock::new(), &coarse];
    for clock in clocks {
        let start = clock.now();
        while clock.now() == start {
            thread::sleep(clock.rate().duration_ceil(1));
        }
        assert!(clock.now() > start);
    }
}
