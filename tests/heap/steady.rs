//! Memory depends on the peak of leases, and never on uptime or the TTL.
//!
//! The [rows](super::rows) of the table are the public types, and its columns are how a request ends. Every request has
//! a new key, if the type has keys, and the longest TTL. `LEASEHOLD_FULL=1` makes twenty times as many.

use leasehold::clock::ManualClock;
use leasehold::{LeasedMap, Leases};

use super::heap;
use super::rows::{ROWS, Row, Subject};
use crate::support::channel::channel;
use crate::support::mappings::bytes_with_flag;
use crate::support::own_process;
use crate::support::table::{DAY, SEC, TERM_MAX, full};
use crate::support::threads::spawn;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Released,
    Expired,
    Rejected,
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Time {
    Running,
    Stopped,
}

const COLUMNS: [(Ending, Time); 7] = [
    (Ending::Released, Time::Running),
    (Ending::Released, Time::Stopped),
    (Ending::Expired, Time::Running),
    (Ending::Rejected, Time::Running),
    (Ending::Rejected, Time::Stopped),
    (Ending::Cancelled, Time::Running),
    (Ending::Cancelled, Time::Stopped),
];

/// Takes the keys from `first` on, and ends one request for each. Returns `None` if the type has no such ending.
fn round(subject: &Subject, clock: &ManualClock, first: u64, ending: Ending) -> Option<()> {
    let mut keys = first..first + subject.keys_at_once;
    let releases = Vec::from_iter(keys.clone().map(&subject.take));
    match ending {
        Ending::Released => {}
        Ending::Expired => {
            clock.advance(TERM_MAX + DAY);
            subject.sweep.as_ref()?();
        }
        Ending::Rejected => assert!(keys.all(subject.is_rejected.as_ref()?)),
        Ending::Cancelled => keys.for_each(subject.cancel.as_ref()?),
    }
    for release in releases {
        assert_eq!(release(), ending != Ending::Expired, "whether the lease was valid");
    }
    Some(())
}

/// Returns once the log has freed the lines that wait for its thread, such as those of buried jobs.
fn wait_for_log() {
    let waiter = spawn(|| {
        leasehold::__log::never_block();
        // The first entry's batch is freed before the second runs.
        for _ in 0..2 {
            let (send, written) = channel();
            leasehold::__log::emit(Box::new(move || send.send(()).unwrap()));
            // A full log drops the entry.
            _ = written.recv();
        }
    });
    waiter.join().unwrap();
}

/// Returns the bytes of the heap, and of the chunks that large tables map themselves. Only those ask for huge pages.
fn memory() -> isize {
    wait_for_log();
    heap() + bytes_with_flag("hg").unwrap_or(0) as isize
}

/// Returns by how many bytes the [`memory`] is larger after ten times the requests.
fn growth(row: &Row, requests: u64, ending: Ending, time: Time) -> Option<isize> {
    if row.needs_time && time == Time::Stopped {
        return None;
    }
    let clock = ManualClock::new();
    let subject = (row.build)(&clock);
    // One lease stays, so that memory cannot return merely because the instance is empty.
    let _standing = (subject.keys_at_once > 1).then(|| (subject.take)(0));
    let rounds = requests / subject.keys_at_once;
    let mut early = 0;
    for number in 1..=10 * rounds {
        round(&subject, &clock, number * subject.keys_at_once, ending)?;
        if time == Time::Running {
            clock.advance(SEC);
        }
        if let Some(sweep) = &subject.sweep {
            sweep();
        }
        if number == rounds {
            early = memory();
        }
    }
    Some(memory() - early)
}

#[test]
fn inv_42_the_heap_is_no_larger_after_ten_times_the_requests() {
    own_process!();
    let mut leaks = Vec::new();
    for row in ROWS {
        print!("{:26}", row.name);
        let requests = row.requests * if full() { 20 } else { 1 };
        for (ending, time) in COLUMNS {
            let mut bytes = None;
            // An arena reaches its size in steps, whose times depend on hashes. A leak is proportional to
            // the requests, so it exceeds the slack at every scale. Those steps have a bounded sum, and do not.
            let is_leak = [1, 2, 8].into_iter().all(|scale| {
                bytes = growth(row, scale * requests, ending, time);
                bytes > Some(scale as isize * row.slack)
            });
            print!("{:>9}", bytes.map_or("-".to_owned(), |bytes| bytes.to_string()));
            if is_leak {
                leaks.push((row.name, ending, time));
            }
        }
        println!();
    }
    assert!(leaks.is_empty(), "{leaks:?}");
}

/// A map within a fifth of the size at which it doubles may double early, as the loads of its stripes fluctuate.
#[test]
fn turnover_of_keys_adds_at_most_a_quarter_to_a_leased_map() {
    own_process!();
    for entries in [10_000, 17_000] {
        let leases = Leases::<u64>::builder().clock(ManualClock::new()).sweep_by_hand().build();
        let holder = leases.holder("ann", SEC);
        let lease = |key| holder.acquire(key).wait().unwrap();
        drop(lease(0));
        let empty = heap();
        let map = LeasedMap::<u64, u64>::new(&leases);
        (0..entries).for_each(|key| _ = map.insert(&lease(key), key));
        let filled = heap() - empty;
        for key in 0..10 * entries {
            assert_eq!(map.remove(&lease(key)), Ok(Some(key)));
            map.insert(&lease(key + entries), key + entries).unwrap();
        }
        let aged = heap() - empty;
        assert!(aged <= filled + filled / 4, "{entries} entries: {filled} bytes, then {aged}");
    }
}
