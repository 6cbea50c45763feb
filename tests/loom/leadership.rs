//! Loom models of leadership: the real code, under every schedule that loom explores within its bound on preemptions.
//! Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::leadership::{Change, Changes, Election};
use leasehold::table::LeaseTable;
use leasehold::{Cause, Fence, Leases};
use loom::sync::Arc;
use loom::thread;

use crate::support::{Outcomes, explore};

const TERM: Duration = Duration::from_millis(8);
const RECLAIMED: Duration = Duration::from_micros(10_001);

fn election() -> (ManualClock, Election<u64>) {
    let clock = ManualClock::new();
    let table = LeaseTable::builder().shards(1).clock(clock.clone()).sweep_by_hand();
    (clock, Leases::from(table.build().unwrap()).into())
}

/// Reads all changes up to the last: the values of the leaders, and `None` where there is none.
fn all(mut changes: Changes<Change<u64>>) -> Vec<Option<u64>> {
    let changes = changes.iter().enumerate().map(|(number, change)| {
        assert_eq!((change.number, change.missed), (number as u64, 0));
        change.leader.map(|leader| *leader.value())
    });
    changes.collect()
}

/// Two candidates race for the leadership, while an observer looks on: it sees one leader after the other.
#[test]
fn two_candidates_race_while_an_observer_looks_on() {
    explore(1, &["one, two", "two, one"], |outcomes| {
        let (_clock, election) = election();
        let changes = election.observe();
        let race = |value| {
            let candidate = election.candidate("a node", TERM);
            thread::spawn(move || candidate.campaign(value).wait().unwrap().resign().unwrap())
        };
        let (one, two) = (race(1), race(2));
        drop(election);
        let seen = all(changes);
        one.join().unwrap();
        two.join().unwrap();
        let is_first = seen[1] == Some(1);
        let (first, second) = if is_first { (1, 2) } else { (2, 1) };
        assert_eq!(seen, [None, Some(first), None, Some(second), None]);
        outcomes.reach(if is_first { "one, two" } else { "two, one" });
    });
}

/// A leader is paused between the check of its lease and its write, until the next one leads: the fence refuses one of
/// them only if the later leader was there before.
#[test]
fn a_leader_that_pauses_before_its_write_against_the_next_leader() {
    explore(3, &["written before", "refused"], |outcomes| {
        let (clock, election) = election();
        let fence = Arc::new(Fence::new());
        let mut paused = election.candidate("paused", TERM).campaign(1).wait().unwrap();
        let token = paused.renew().unwrap();
        clock.advance(RECLAIMED);
        let write = thread::spawn({
            let fence = fence.clone();
            move || {
                let written = fence.admit(token).is_ok();
                assert_eq!(paused.resign().unwrap_err().cause, Cause::Expired);
                written
            }
        });
        let mut lead = election.candidate("next", TERM).campaign(2).if_free().wait().unwrap();
        fence.admit(lead.renew().unwrap()).unwrap();
        let before = write.join().unwrap();
        assert_eq!(election.leader().unwrap().value(), &2);
        assert!(fence.admit(token).is_err());
        outcomes.reach(if before { "written before" } else { "refused" });
    });
}

/// A leader is asked to step down while it resigns: the request is answered, and the next candidate can lead.
#[test]
fn a_request_to_step_down_against_the_resignation() {
    explore(1, &["stepped down", "resigned before"], |outcomes| {
        let (_clock, election) = election();
        let mut changes = election.observe();
        let lead = election.candidate("one", TERM).campaign(1).wait().unwrap();
        let same = election.clone();
        let (asked, ()) = outcomes.race_two(move || same.revoke(TERM), || lead.resign().unwrap());
        outcomes.reach(if asked.wait().is_ok() { "stepped down" } else { "resigned before" });
        drop(election.candidate("two", TERM).campaign(2).if_free().wait().unwrap());
        drop(election);
        let seen = changes.iter().map(|change| change.leader.map(|leader| *leader.value()));
        assert!(seen.eq([None, Some(1), None, Some(2), None]));
    });
}

/// Explores a model twice. In one run it calls `leader` before its race, as an election's first lookup takes another path.
fn explore_lookups(expected: &[&'static str], model: fn(&Outcomes, bool)) {
    for looks_up_before in [false, true] {
        explore(2, expected, move |outcomes| model(outcomes, looks_up_before));
    }
}

/// A thread looks the leader up while that proclaims. After it has found the new value, no lookup returns the old one.
#[test]
fn lookups_against_a_proclamation() {
    explore_lookups(&["old", "new"], |outcomes, looks_up_before| {
        let (_clock, election) = election();
        let lead = election.candidate("one", TERM).campaign(1).wait().unwrap();
        assert!(!looks_up_before || election.leader().is_some());
        let same = election.clone();
        let look_up = move || {
            let first = *same.leader().unwrap().value();
            let found = *same.find_leader().wait().unwrap().value();
            assert!(first <= found && found <= *same.leader().unwrap().value());
            first
        };
        let (first, _lead) = outcomes.race_two(look_up, move || {
            lead.proclaim(2).unwrap();
            lead
        });
        assert_eq!(election.leader().unwrap().value(), &2);
        outcomes.reach(if first == 1 { "old" } else { "new" });
    });
}

/// A lookup races with the resignation, and leaves no reference that keeps the value alive.
#[test]
fn a_lookup_against_the_resignation() {
    explore_lookups(&["found", "none"], |outcomes, looks_up_before| {
        let table = LeaseTable::builder().shards(1).clock(ManualClock::new()).sweep_by_hand();
        let election = Election::from(Leases::from(table.build().unwrap()));
        let value = std::sync::Arc::new(());
        let lead = election.candidate("one", TERM).campaign(value.clone()).wait().unwrap();
        assert!(!looks_up_before || election.leader().is_some());
        let same = election.clone();
        let (is_found, ()) =
            outcomes.race_two(move || same.leader().is_some(), || lead.resign().unwrap());
        assert_eq!(std::sync::Arc::strong_count(&value), 1);
        outcomes.reach(if is_found { "found" } else { "none" });
    });
}

/// A lookup races with the first campaign. Whichever comes first, later lookups find the leader.
#[test]
fn a_lookup_against_the_campaign() {
    explore_lookups(&["found", "none"], |outcomes, looks_up_before| {
        let (_clock, election) = election();
        let candidate = election.candidate("one", TERM);
        assert!(!looks_up_before || election.leader().is_none());
        let same = election.clone();
        let campaign = move || candidate.campaign(1).wait().unwrap();
        let (is_found, _lead) = outcomes.race_two(move || same.leader().is_some(), campaign);
        assert_eq!(election.leader().unwrap().value(), &1);
        outcomes.reach(if is_found { "found" } else { "none" });
    });
}
