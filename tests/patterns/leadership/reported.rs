//! Problems that users of other elections have reported, as tests that name the report.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use leasehold::{AcquireError, Cause};

use super::{Vote, seen};
use crate::support::{LIMIT, TERM, TICK, Task};

/// Candidates that had never led were notified that they had stopped leading.
#[test]
fn client_go_1187_a_campaign_that_is_given_up_ends_no_leadership() {
    let vote = Vote::new();
    let lead = vote.election.candidate("ann", TERM).campaign(1).wait().unwrap();
    let mut changes = vote.election.observe();
    let bob = vote.election.candidate("bob", TERM);
    drop(Task::waiting(bob.campaign(2)));
    let mut campaign = Task::waiting(bob.campaign(3));
    bob.end();
    assert_eq!(campaign.run().unwrap().unwrap_err(), AcquireError::HolderEnded);
    assert_eq!(seen(&mut changes), ["ann shows 1"]);
    drop(lead);
}

/// A leader could only step down by ending its process.
#[test]
fn kubernetes_62120_a_leader_steps_down_on_request_and_may_lead_again() {
    let vote = Vote::new();
    let ann = vote.election.candidate("ann", TERM);
    let mut lead = ann.campaign(1).wait().unwrap();
    let mut next = Task::waiting(vote.election.candidate("bob", TERM).campaign(2));
    let mut stepped_down = Task::waiting(vote.election.revoke(TERM));
    assert_eq!(lead.renew().unwrap_err().cause, Cause::Revoked);
    lead.resign().unwrap();
    let next = next.run().unwrap().unwrap();
    assert_eq!(stepped_down.run(), Some(Ok(())));
    let mut again = Task::waiting(ann.campaign(3));
    drop(next);
    assert_eq!(again.run().unwrap().unwrap().check().map(|_| ()), Ok(()));
}

/// In a roll-out the work stood still for more than twenty seconds, until the old leader's lease had expired.
#[test]
fn knative_pkg_1835_the_next_candidate_leads_at_once_when_the_leader_leaves() {
    let vote = Vote::new();
    let old = vote.election.candidate("old", TERM);
    let lead = old.campaign(1).wait().unwrap();
    let mut new = Task::waiting(vote.election.candidate("new", TERM).campaign(2));
    lead.resign().unwrap(); // No time passes.
    assert!(new.run().unwrap().is_ok());
}

/// After the leader's function had failed with an exception, its process went on as leader.
#[test]
fn kubernetes_client_python_2075_work_that_fails_leads_no_longer() {
    let vote = Vote::new();
    let lead = vote.election.candidate("ann", TERM).campaign(1).wait().unwrap();
    let mut next = Task::waiting(vote.election.candidate("bob", TERM).campaign(2));
    let work = move || {
        let _held = lead;
        resume_unwind(Box::new("the work fails"))
    };
    assert!(catch_unwind(AssertUnwindSafe(work)).is_err());
    assert!(next.run().unwrap().is_ok());
}

/// Observers were not notified when a leader was gone and there was no next one.
#[test]
fn cagriekin_charts_326_observers_learn_that_there_is_no_leader() {
    let vote = Vote::new();
    let mut changes = vote.election.observe();
    std::mem::forget(vote.election.candidate("ann", TERM).campaign(1).wait().unwrap());
    vote.pass(LIMIT + TICK * 32);
    assert_eq!(seen(&mut changes), ["no leader", "ann shows 1", "Expired"]);
    assert!(vote.election.leader().is_none());
}

/// Observing blocked without end if there had never been a leader.
#[test]
fn google_trillian_1387_an_observer_learns_at_once_that_no_candidate_leads() {
    assert_eq!(seen(&mut Vote::new().election.observe()), ["no leader"]);
}

/// If several campaigned while an observer was cut off, it reported the wrong one as leader.
#[test]
fn etcd_18163_an_observer_that_was_away_learns_who_leads_and_not_who_campaigned() {
    let vote = Vote::new();
    let mut changes = vote.election.observe().max_unread(0);
    let [ann, bob, carl] = ["ann", "bob", "carl"].map(|name| vote.election.candidate(name, TERM));
    let lead = ann.campaign(1).wait().unwrap();
    let mut second = Task::waiting(bob.campaign(2));
    let _third = Task::waiting(carl.campaign(3));
    assert_eq!(seen(&mut changes), ["ann shows 1"]);
    drop(lead);
    let _second = second.run().unwrap().unwrap();
    assert_eq!(seen(&mut changes), ["bob shows 2"]);
}

/// A campaign did not notice that its session was lost. It waited for twelve hours.
#[test]
fn etcd_22387_a_campaign_ends_with_its_candidate() {
    let vote = Vote::new();
    let _lead = vote.election.candidate("ann", TERM).campaign(1).wait().unwrap();
    let bob = vote.election.candidate("bob", TERM);
    let mut campaigns: Vec<_> = (0..3).map(|value| Task::waiting(bob.campaign(value))).collect();
    bob.end();
    for campaign in &mut campaigns {
        assert_eq!(campaign.run().unwrap().unwrap_err(), AcquireError::HolderEnded);
    }
}
