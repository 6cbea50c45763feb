//! `Election::leader`, which does not read the registry's stripe.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;

use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::leadership::{Election, Leadership};
use leasehold::table::LeaseTable;

use super::Vote;
use crate::support::hazards::OnDrop;
use crate::support::pausing::{Pausing, has_paused, pause_at};
use crate::support::threads::spawn_in;
use crate::support::{RECLAIMED, TERM, TICK, Task, Tier, World};

/// Returns the leader's value as this thread and another one see it, twice each.
fn value<V: Clone + PartialEq + Send + Sync>(election: &Election<V>) -> Option<V> {
    let look_up = || [(); 2].map(|()| election.leader().map(|leader| leader.value().clone()));
    let [first, second] = look_up();
    let others = thread::scope(|scope| spawn_in(scope, look_up).join().unwrap());
    assert!(first == second && others.iter().all(|other| *other == first));
    first
}

#[test]
fn lookups_follow_proclamations_expiries_and_successors() {
    let vote = Vote::new();
    let campaign = |value| vote.election.candidate("a node", TERM).campaign(value).wait().unwrap();
    let hung = campaign(1);
    assert_eq!(value(&vote.election), Some(1));
    let kept = vote.election.leader().unwrap();
    hung.proclaim(2).unwrap();
    assert_eq!((value(&vote.election), kept.value()), (Some(2), &1));
    hung.try_proclaim(3).unwrap();
    assert_eq!(value(&vote.election), Some(3));

    // No sweep has removed the entry yet.
    vote.clock.advance(RECLAIMED + TICK);
    assert_eq!(value(&vote.election), None);
    let next = campaign(4);
    assert!(hung.proclaim(5).is_err());
    assert_eq!(value(&vote.election), Some(4));
    drop(next);
    assert_eq!(value(&vote.election), None);
}

#[test]
fn lookups_keep_no_value_alive() {
    type End = fn(&World<()>, &mut Option<Leadership<Arc<()>>>);
    let ends: [End; 4] = [
        |_, lead| drop(lead.take()),
        |_, lead| lead.take().unwrap().resign().unwrap(),
        |_, lead| lead.as_ref().unwrap().proclaim(Arc::new(())).unwrap(),
        |world, _| world.jump(RECLAIMED + TICK),
    ];
    let world = World::<()>::of(Tier::Fast);
    let election = Election::from(world.leases.clone());
    for end in ends {
        let address = Arc::new(());
        let candidate = election.candidate("a node", TERM);
        let mut lead = Some(candidate.campaign(address.clone()).wait().unwrap());
        assert!(value(&election).is_some());
        end(&world, &mut lead);
        assert_eq!(Arc::strong_count(&address), 1);
    }
}

#[test]
fn a_leader_keeps_its_value_beyond_its_thread_and_the_election() {
    let election = Election::new();
    let address = Arc::new(7);
    let lead = election.candidate("a node", TERM).campaign(address.clone()).wait().unwrap();
    // More than a thread can have without counting them.
    let look_up = || Vec::from_iter((0..20).map(|_| election.leader().unwrap()));
    let mut kept = thread::scope(|scope| spawn_in(scope, look_up).join().unwrap());
    drop((lead, election));
    while let Some(leader) = kept.pop() {
        assert_eq!((**leader.value(), Arc::strong_count(&address)), (7, 2));
    }
    assert_eq!(Arc::strong_count(&address), 1);
}

#[test]
fn an_observer_that_a_proclamation_wakes_looks_up_the_new_value() {
    let table = LeaseTable::builder().shards(1).clock(Pausing(ManualClock::new())).sweep_by_hand();
    let election = Election::<u64>::from(Leases::from(table.build().unwrap()));
    let lead = election.candidate("a node", TERM).campaign(1).wait().unwrap();
    let mut changes = election.observe();
    assert!(changes.try_recv().is_some());

    let found = Arc::new(AtomicU64::new(0));
    let (same, result) = (election.clone(), found.clone());
    let look_up = OnDrop::new(move || result.store(*same.leader().unwrap().value(), SeqCst));
    let mut observer = Task::new(changes.recv_async());
    assert!(observer.poll_with(&look_up.into_waker()).is_none());

    // Neither an earlier lookup nor one during the proclamation may keep the old value current.
    assert_eq!(value(&election), Some(1));
    pause_at(0, move || assert_eq!(value(&election), Some(1)));
    lead.proclaim(2).unwrap();
    assert!(has_paused());
    assert_eq!(found.load(SeqCst), 2);
}

#[test]
fn no_lookup_is_older_than_a_proclamation_that_any_thread_has_seen() {
    const LAST: u64 = 5_000;
    let vote = Vote::new();
    let lead = vote.election.candidate("a node", TERM).campaign(0).wait().unwrap();
    let newest = AtomicU64::new(0);
    let look_up = || loop {
        let least = newest.load(SeqCst);
        let found = *vote.election.leader().unwrap().value();
        assert!(found >= least, "{found} after {least}");
        newest.fetch_max(found, SeqCst);
        if least == LAST {
            break;
        }
    };
    thread::scope(|scope| {
        let _readers = [(); 2].map(|()| spawn_in(scope, look_up));
        for value in 1..=LAST {
            lead.proclaim(value).unwrap();
            newest.fetch_max(value, SeqCst);
        }
    });
}
