//! The guarantees for candidates, leaders and observers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::leadership::{
    Campaign, Candidate, Change, Changes, Election, FindError, FindLeader, Leader, Leadership,
};
use leasehold::{AcquireError, Cause, Fenced, Token};

use super::{Vote, seen};
use crate::support::threads::spawn_in;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task};

#[test]
fn handles_go_to_other_threads() {
    fn goes<T: Send + Sync + Unpin + 'static>() {}
    goes::<(Election, Candidate, Campaign, Leadership, Leader, FindLeader, Changes<Change>)>();
}

#[test]
fn observers_see_each_leader_and_each_end_in_order() {
    let vote = Vote::new();
    let mut changes = vote.election.observe();
    let [ann, bob] = ["ann", "bob"].map(|name| vote.election.candidate(name, TERM));
    let lead = ann.campaign(1).wait().unwrap();
    lead.proclaim(2).unwrap();
    let mut next = Task::waiting(bob.campaign(3));
    lead.resign().unwrap();
    let next = next.run().unwrap().unwrap();
    std::mem::forget(next); // It hangs.
    vote.pass(RECLAIMED + TICK * 32);
    drop(ann.campaign(4).if_free().wait().unwrap());
    let expected = [
        "no leader",
        "ann shows 1",
        "ann shows 2",
        "Released",
        "bob shows 3",
        "Expired",
        "ann shows 4",
        "Released",
    ];
    assert_eq!(seen(&mut changes), expected);
    // An observer that comes later begins with the present.
    let _lead = ann.campaign(5).wait().unwrap();
    assert_eq!(seen(&mut vote.election.observe()), ["ann shows 5"]);
}

#[test]
fn inv_61_a_slow_observer_learns_who_leads_and_how_much_it_missed() {
    let vote = Vote::new();
    let mut changes = vote.election.observe().max_unread(4);
    assert_eq!(changes.recv().unwrap().number, 0);
    let ann = vote.election.candidate("ann", TERM);
    for value in 0..10 {
        drop(ann.campaign(value).wait().unwrap());
    }
    let _lead = ann.campaign(10).wait().unwrap();
    let change = changes.recv().unwrap();
    assert_eq!((change.number, change.missed), (21, 21));
    assert_eq!(change.leader.unwrap().value(), &10);
    assert!(changes.try_recv().is_none());
}

#[test]
fn inv_62_a_leader_that_was_replaced_can_neither_proclaim_nor_write() {
    let vote = Vote::new();
    let state = Fenced::new(0);
    let paused = vote.election.candidate("paused", TERM).campaign(1).wait().unwrap();
    let token = paused.check().unwrap();
    // It is suspended between the check and the write.
    vote.jump(RECLAIMED + TICK);
    let mut lead = vote.election.candidate("next", TERM).campaign(2).wait().unwrap();
    state.write(lead.renew().unwrap(), |state| *state = 2).unwrap();
    assert!(state.write(token, |state| *state = 1).is_err());
    assert_eq!(paused.proclaim(1).unwrap_err().cause, Cause::Expired);
    drop(paused);
    let leader = vote.election.leader().unwrap();
    assert_eq!((leader.name(), leader.value(), leader.token()), ("next", &2, lead.token()));
    assert_eq!(state.into_inner(), 2);
}

#[test]
fn inv_60_a_leader_that_does_not_step_down_in_time_is_replaced() {
    let vote = Vote::new();
    let mut lead = vote.election.candidate("ann", TERM).campaign(1).wait().unwrap();
    let mut next = Task::waiting(vote.election.candidate("bob", TERM).campaign(2));
    let mut wait = Task::waiting(lead.renew_until(std::future::pending::<()>()));
    let mut revoked = Task::new(vote.election.revoke(TERM));
    let lost = wait.run().unwrap().unwrap_err();
    assert_eq!((lost.cause, lost.left()), (Cause::Revoked, TERM));
    drop(wait);
    vote.jump(TERM - TICK);
    assert!(lead.check().is_ok() && next.run().is_none() && revoked.poll().is_none());
    vote.jump(TERM / 8 + TICK * 2);
    assert!(lead.check().is_err());
    assert!(next.run().unwrap().is_ok() && revoked.poll() == Some(Ok(())));
}

#[test]
fn a_scope_ends_the_work_before_the_next_leader_begins() {
    let vote = Vote::new();
    let ann = vote.election.candidate("ann", TERM);
    let mut lead = ann.campaign(1).wait().unwrap();
    let mut next = Task::waiting(vote.election.candidate("bob", TERM).campaign(2));
    let at_work = Fenced::new(false);
    struct Work<'a>(&'a Fenced<bool>, leasehold::Token);
    impl Drop for Work<'_> {
        fn drop(&mut self) {
            self.0.write(self.1, |at_work| *at_work = false).unwrap();
        }
    }
    let mut scope = Task::waiting(lead.run(async |lead| {
        at_work.write(lead.token(), |at_work| *at_work = true).unwrap();
        let _work = Work(&at_work, lead.token());
        std::future::pending::<()>().await;
    }));
    assert!(at_work.read(|at_work| *at_work) && next.run().is_none());
    ann.end();
    assert_eq!(scope.run().unwrap().unwrap_err().cause, Cause::HolderEnded);
    assert!(!at_work.read(|at_work| *at_work));
    assert!(next.run().unwrap().is_ok());
}

#[test]
fn a_search_returns_the_leader_as_soon_as_there_is_one() {
    let vote = Vote::new();
    let mut found = Task::waiting(vote.election.find_leader());
    let mut late = Task::waiting(vote.election.find_leader().timeout(TERM));
    vote.jump(TERM + TICK);
    assert_eq!(late.run().unwrap().unwrap_err(), FindError::TimedOut);
    let lead = vote.election.candidate("ann", TERM).campaign(7).wait().unwrap();
    assert_eq!(found.run().unwrap().unwrap().value(), &7);
    drop((lead, vote.election.close()));
    assert_eq!(vote.election.find_leader().wait().unwrap_err(), FindError::Closed);
}

#[test]
fn an_election_that_is_dropped_goes_on_with_its_candidates() {
    let vote = Vote::new();
    let mut changes = vote.election.observe();
    let [ann, bob] = ["ann", "bob"].map(|name| vote.election.candidate(name, TERM));
    drop(vote.election);
    let lead = ann.campaign(1).wait().unwrap();
    let mut next = Task::waiting(bob.campaign(2));
    drop((lead, ann, bob));
    drop(next.run().unwrap().unwrap());
    drop(next);
    assert_eq!(changes.iter().count(), 5);
}

#[test]
fn thousands_of_candidates_lead_in_their_order() {
    let vote = Vote::new();
    let mut changes = vote.election.observe().max_unread(usize::MAX);
    let campaigns = (0..5_000).map(|number| {
        let candidate = vote.election.candidate(format!("node {number}"), TERM);
        Task::new(candidate.campaign(number))
    });
    let mut campaigns: Vec<_> = campaigns.collect();
    let mut lead = campaigns[0].poll().unwrap().unwrap();
    for campaign in &mut campaigns[1..] {
        assert!(campaign.poll().is_none());
    }
    for campaign in &mut campaigns[1..] {
        lead.resign().unwrap();
        lead = campaign.run().unwrap().unwrap();
    }
    let leaders = std::iter::from_fn(|| changes.try_recv()).filter_map(|change| change.leader);
    assert!(leaders.map(|leader| *leader.value()).eq(0..5_000));
}

/// Some threads are suspended for several terms just before they write.
#[test]
fn threads_that_pause_never_write_after_the_next_leader() {
    let election = Election::new();
    let (log, late) = (Fenced::new(Vec::new()), AtomicU64::new(0));
    let until = Instant::now() + Duration::from_millis(600);
    thread::scope(|scope| {
        for number in 0..4_u64 {
            let me = election.candidate(format!("thread {number}"), Duration::from_millis(8));
            let (log, late) = (&log, &late);
            spawn_in(scope, move || {
                for round in number.. {
                    let campaign = me.campaign(number).timeout(Duration::from_secs(60));
                    let mut lead = campaign.wait().unwrap();
                    for _step in 0..3 {
                        let Ok(token) = lead.renew() else { break };
                        if round % 3 == 0 {
                            thread::sleep(Duration::from_millis(30));
                        }
                        let written =
                            log.write(token, |log: &mut Vec<_>| log.push((token, number)));
                        late.fetch_add(u64::from(written.is_err()), Ordering::Relaxed);
                    }
                    if Instant::now() > until {
                        break;
                    }
                }
            });
        }
    });
    let log = log.into_inner();
    assert!(log.is_sorted_by_key(|(token, _)| *token), "no leader wrote after a later one");
    let is_one = |two: &[(Token, u64)]| two[0].0 != two[1].0 || two[0].1 == two[1].1;
    assert!(log.windows(2).all(is_one), "one token, one leader");
    println!("{} writes, {} refused", log.len(), late.into_inner());
}

#[test]
fn only_one_campaign_may_ask_without_waiting() {
    let vote = Vote::new();
    let _lead = vote.election.candidate("ann", TERM).campaign(1).if_free().wait().unwrap();
    let refused = vote.election.candidate("bob", TERM).campaign(2).if_free().wait().unwrap_err();
    assert_eq!(refused, AcquireError::Held { by: Some("ann".into()) });
    vote.jump(LIMIT);
    assert!(vote.election.leader().is_none());
}
