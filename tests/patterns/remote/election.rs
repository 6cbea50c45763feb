//! Leader election across processes.

use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Cause};

use super::*;

#[test]
fn an_observer_follows_a_hand_over_without_waiting_for_a_poll() {
    let (cluster, [one, two, three]) = cluster(0);
    // The observer outlives its election.
    let mut changes = election(&three).observe();
    let mut seen = || {
        cluster.pass(MOMENT);
        let changes = iter::from_fn(|| changes.try_recv());
        Vec::from_iter(changes.map(|it| it.leader.map(|it| *it.value()).ok_or(it.ended)))
    };
    let lead = now(election(&one).candidate("ann", LONG).campaign(1)).unwrap();
    let mut next = Task::waiting(election(&two).candidate("bob", LONG).campaign(2));
    assert_eq!(seen(), [Err(None), Ok(1)]);
    lead.proclaim(3).unwrap();
    assert_eq!(seen(), [Ok(3)]);
    cluster.pass(PROMISE * 3);
    assert_eq!(seen(), []);
    lead.resign().unwrap();
    let _lead = next.run().unwrap().unwrap();
    assert_eq!(seen(), [Err(Some(Cause::Gone)), Ok(2)]);
}

#[test]
fn being_named_as_leader_gives_no_authority() {
    let (cluster, [one, two, three]) = cluster(0);
    let lead = now(election(&one).candidate("ann", LONG).campaign(1)).unwrap();
    // A restarted process sees its own name, but does not take over.
    let restarted = election(&two);
    let refused = now(restarted.candidate("ann", LONG).campaign(3).if_free());
    assert_eq!(refused.unwrap_err(), AcquireError::Held { by: Some("ann".into()) });
    two.faults().set(Trouble::blocked());
    drop(lead);
    let next = now(election(&three).candidate("bob", LONG).campaign(2)).unwrap();
    cluster.pass(KEEPS - MOMENT);
    let stale = restarted.leader().unwrap();
    assert!(stale.name() == "ann" && stale.token() < next.token());
    // The view ends by the clock alone, as after a pause.
    cluster.clock().advance(MOMENT);
    assert!(restarted.leader().is_none());
    assert_eq!(now(stale.lease().ended()), Cause::Unreachable);
}

#[test]
fn a_crashed_leader_is_replaced_after_one_promise() {
    let (cluster, [one, two]) = cluster(0);
    let mut lead = now(election(&one).candidate("ann", LONG).campaign(1)).unwrap();
    let mut next = Task::waiting(election(&two).candidate("bob", LONG).campaign(2));
    one.pause();
    cluster.pass(PROMISE - MOMENT);
    assert!(next.run().is_none());
    cluster.pass(MOMENT);
    assert!(next.run().unwrap().unwrap().token() > lead.token());
    assert_eq!(lead.renew().unwrap_err().cause, Cause::Unreachable);
}

#[test]
fn standbys_that_have_crashed_do_not_delay_the_next_leader() {
    let crashes: [fn(&Process); 3] = [
        Process::pause,
        |process| process.faults().set(Trouble::blocked()),
        |process| process.faults().set(Trouble::none().lose_requests(100)),
    ];
    for crash in crashes {
        let (cluster, [first, standbys @ .., last]) = cluster::<7>(0);
        let campaign = |process| election(process).candidate("node", LONG).campaign(1);
        let lead = now(campaign(&first)).unwrap();
        let _crashed = standbys.each_ref().map(|it| Task::waiting(campaign(it)));
        let mut next = Task::waiting(campaign(&last));
        standbys.iter().for_each(crash);
        cluster.pass(PROMISE + PROMISE / 10);
        lead.resign().unwrap();
        assert!(next.run().is_some_and(|lead| lead.is_ok()));
    }
}

#[test]
fn a_standby_keeps_its_place_unless_it_has_been_silent_for_a_promise_at_its_turn() {
    for (pauses, keeps_place) in [
        (&[PROMISE * 9 / 10][..], true),
        (&[PROMISE * 3, Duration::ZERO], true),
        (&[PROMISE * 3, PROMISE / 2], true),
        (&[PROMISE * 11 / 10], false),
    ] {
        let (cluster, [one, two, three]) = cluster(0);
        let campaign = |process| election(process).candidate("node", LONG).campaign(1);
        let lead = now(campaign(&one)).unwrap();
        let (mut paused, mut later) =
            (Task::waiting(campaign(&two)), Task::waiting(campaign(&three)));
        for &pause in pauses {
            two.resume();
            cluster.run();
            two.pause();
            cluster.pass(pause);
        }
        lead.resign().unwrap();
        // If this one leads, it resigns at once.
        assert_eq!(later.run().is_none(), keeps_place, "{pauses:?}");
        two.resume();
        cluster.pass(PROMISE / 10);
        assert!(paused.run().is_some_and(|lead| lead.is_ok()), "{pauses:?}");
    }
}

#[test]
fn a_leader_revoked_by_another_process_wakes_and_can_still_proclaim() {
    let (cluster, [one, two]) = cluster(0);
    let mut lead = now(election(&one).candidate("ann", LONG).campaign(1)).unwrap();
    let (other, mut idle) =
        (election(&two), Task::waiting(lead.renew_until(std::future::pending::<()>())));
    let mut revoked = Task::waiting(other.revoke(LONG));
    assert_eq!(idle.run().unwrap().unwrap_err().cause, Cause::Revoked);
    drop(idle);
    one.faults().set(Trouble::none().lose_requests(100));
    lead.proclaim(3).unwrap();
    let mut published = Task::waiting(lead.published());
    one.faults().set(Trouble::none());
    cluster.pass(PROMISE / 2);
    assert_eq!(published.run(), Some(Ok(())));
    assert_eq!(*other.leader().unwrap().value(), 3);
    drop(lead);
    assert_eq!(revoked.run(), Some(Ok(())));
}

#[test]
fn a_process_does_not_mistake_its_unconfirmed_release_for_a_leader() {
    let (_cluster, [here]) = cluster(0);
    let (boss, second) = (election(&here), election(&here));
    let lead = now(boss.candidate("ann", LONG).campaign(1)).unwrap();
    here.faults().set_for("ann", Some(Trouble::blocked()));
    drop(lead);
    assert_eq!([now(boss.refresh()), now(second.refresh())], [Ok(()); 2]);
    assert!(boss.leader().is_none() && second.leader().is_some());
}
