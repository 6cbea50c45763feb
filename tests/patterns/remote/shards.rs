//! Shards across processes.

use std::collections::HashSet;

use leasehold::shards::MemberError;
use leasehold::testing::faults::Trouble;
use leasehold::{Cause, OpenError};

use super::*;
use crate::support::schedules::sized;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn shards_are_shared_evenly_and_taken_over_after_a_crash() {
    let (cluster, processes) = cluster(0);
    let [mut a, mut b, mut c] =
        processes.each_ref().map(|it| Worker::new(&shards(it, 16).even(), "node"));
    assert_eq!(work(&cluster, [&mut a, &mut b, &mut c], SECOND), [6, 5, 5]);
    let before = a.valid();
    processes[1].pause();
    assert_eq!(work(&cluster, [&mut a, &mut c], PROMISE + KEEPS / 3 + SECOND), [8, 8]);
    processes[1].resume();
    assert_eq!(work(&cluster, [&mut a, &mut b, &mut c], SECOND), [6, 5, 5]);
    assert_eq!(a.valid(), before, "its own shards never moved");
}

#[test]
fn a_member_waits_out_an_outage() {
    let (cluster, [here]) = cluster(0);
    let mut worker = Worker::new(&shards(&here, 4), "ann");
    for _ in 0..2 {
        here.faults().set(Trouble::blocked());
        assert_eq!(work(&cluster, [&mut worker], PROMISE * 3), [0]);
        here.faults().set(Trouble::none());
        assert_eq!(work(&cluster, [&mut worker], PROMISE), [4]);
    }
}

#[test]
fn a_shard_is_handed_over_even_if_only_its_lease_is_left() {
    let (cluster, [here, there]) = cluster(0);
    let mut shard = now(shards(&here, 1).member("ann", LONG).recv_async()).unwrap();
    let mut next = Worker::new(&shards(&there, 1), "bob");
    assert_eq!(work(&cluster, [&mut next], SECOND), [0]);
    assert!(shard.renew().unwrap_err().cause == Cause::Revoked && shard.check().is_ok());
    drop(shard);
    assert_eq!(work(&cluster, [&mut next], MOMENT), [1]);
}

/// Returns how many of the shards are revoked, and still valid.
fn draining(shards: &mut [Lease<u64>]) -> usize {
    let is_draining = |shard: &mut Lease<u64>| {
        shard.renew().is_err_and(|lost| lost.cause == Cause::Revoked) && shard.check().is_ok()
    };
    shards.iter_mut().map(is_draining).filter(|it| *it).count()
}

#[test]
fn the_workers_of_the_last_member_drain() {
    for count in [8, 2_000] {
        let (cluster, [here]) = cluster(0);
        let mut worker = Worker::new(&shards(&here, count as u64), "ann");
        assert_eq!(work(&cluster, [&mut worker], MOMENT), [count]);
        drop(worker.member);
        cluster.pass(MOMENT);
        assert_eq!(draining(&mut worker.held), count);
    }
}

#[test]
fn the_workers_of_members_that_are_dropped_together_drain() {
    let (cluster, [here, there]) = cluster(0);
    let group = shards(&here, 12);
    let [mut a, mut b, mut c] =
        [&group, &group, &shards(&there, 12)].map(|it| Worker::new(it, "node"));
    assert_eq!(work(&cluster, [&mut a, &mut b, &mut c], SECOND), [4, 4, 4]);
    drop(c.member);
    // The others know that they are the last ones.
    cluster.pass(MOMENT);
    drop((a.member, b.member));
    cluster.pass(MOMENT);
    assert_eq!([a.held, b.held, c.held].map(|mut held| draining(&mut held)), [4, 4, 4]);
}

#[test]
fn the_workers_of_a_member_that_is_dropped_in_an_outage_drain_after_it() {
    let (cluster, [here]) = cluster(0);
    let mut worker = Worker::new(&shards(&here, 4), "ann");
    assert_eq!(work(&cluster, [&mut worker], MOMENT), [4]);
    here.faults().set(Trouble::blocked());
    drop(worker.member);
    let mut causes = Vec::new();
    for second in 0..30 {
        if second == 4 {
            here.faults().set(Trouble::none());
        }
        cluster.pass(SECOND);
        worker.held.retain_mut(|shard| shard.renew().map_err(|it| causes.push(it.cause)).is_ok());
    }
    assert_eq!(causes, [Cause::Revoked; 4]);
}

#[test]
fn another_count_is_rejected_until_the_last_old_shard_is_released() {
    let (cluster, [here, there]) = cluster(0);
    let (mut old, new) = (Worker::new(&shards(&here, 4), "ann"), shards(&there, 8));
    old.step();
    let assert_rejected = || {
        let opened = now(Shards::on(there.leases(), "orders", 8));
        assert!(matches!(opened, Err(OpenError::ShardCount { ours: 8, theirs: 4, .. })));
        let mut member = new.member("bob", LONG);
        assert!(now(member.recv_async()).is_none());
        assert!(member.error().unwrap().to_string().contains("has 8 shards, but ann has 4"));
    };
    assert_rejected();
    drop(old.member);
    assert_rejected();
    drop(old.held);
    assert_eq!(work(&cluster, [&mut Worker::new(&new, "bob")], MOMENT), [8]);
}

/// Lets a member get its seat, but not list yet.
fn take_seat_only(process: &Process, worker: &mut Worker) {
    let seats = || now(process.leases().list("shards/orders/member/")).unwrap().len();
    let before = seats();
    // Each round tries one place.
    let is_seated = (0..=before).any(|_| {
        process.faults().set_for(worker.member.name(), Some(Trouble::blocked()));
        worker.step();
        process.faults().set_for(worker.member.name(), None);
        seats() > before
    });
    assert!(is_seated);
}

#[test]
fn a_misconfigured_newcomer_does_not_get_a_correct_one_rejected() {
    let (cluster, [here]) = cluster(0);
    let [mut a, mut wrong, mut c] =
        [4, 8, 4].map(|count| Worker::new(&shards(&here, count).even(), "node"));
    a.step();
    take_seat_only(&here, &mut wrong);
    assert_eq!(work(&cluster, [&mut c, &mut wrong, &mut a], SECOND), [2, 0, 2]);
}

#[test]
fn of_two_that_join_together_with_different_plans_one_stays() {
    let (cluster, [here, there]) = cluster(0);
    let (mut a, mut b) =
        (Worker::new(&shards(&here, 4), "ann"), Worker::new(&shards(&there, 4).even(), "bob"));
    take_seat_only(&here, &mut a);
    take_seat_only(&there, &mut b);
    assert_eq!(work(&cluster, [&mut a, &mut b], SECOND), [4, 0]);
    assert!(
        matches!(b.member.error(), Some(MemberError::Plan { member, .. }) if &*member == "ann")
    );
}

#[test]
fn a_shard_granted_after_the_seat_has_lapsed_is_not_delivered() {
    let (cluster, set_filter) = filtered();
    let (here, clock) = (cluster.process(), cluster.clock().clone());
    let mut member = shards(&here, 1).member("ann", SECOND);
    // The thread is paused just before its first request for the shard.
    let mut pause = Some(SECOND * 2);
    set_filter(Box::new(move |request| {
        clock.advance(pause.take_if(|_| request.key().ends_with("0-of-1")).unwrap_or_default());
        Some(request)
    }));
    let shard = now(member.recv_async()).unwrap();
    cluster.run();
    let seats = now(here.leases().list("shards/orders/member/")).unwrap();
    assert!(matches!(&seats[..], [seat] if seat.token < shard.token()), "{seats:?}");
}

#[test]
fn a_member_that_cannot_be_granted_leases_says_why() {
    let (_cluster, [here]) = cluster(0);
    let mut member = shards(&here, 1).member("ann", Duration::ZERO);
    assert!(now(member.recv_async()).is_none());
    assert!(
        matches!(member.error(), Some(MemberError::Failed(why)) if why.contains("term is zero"))
    );
}

#[test]
fn closing_hands_the_shards_over_even_if_the_member_is_never_polled_again() {
    for closes_connection in [false, true] {
        let (cluster, [here, there]) = cluster(0);
        let group = shards(&here, 4).even();
        let mut idle = Worker { member: group.member("ann", LONG), held: Vec::new() };
        let mut next = Worker::new(&shards(&there, 4).even(), "bob");
        assert_eq!(work(&cluster, [&mut idle, &mut next], SECOND), [2, 2]);
        if closes_connection {
            drop(here.leases().close());
        } else {
            drop(group.close());
        }
        idle.held.clear();
        assert_eq!(work(&cluster, [&mut next], SECOND), [4]);
        assert!(now(idle.member.recv_async()).is_none() && idle.member.error().is_none());
    }
}

/// Adds a member every second, while workers keep a revoked shard for `drain`. Returns the number of requests, without
/// their retries.
fn requests_while_growing(count: u64, members: usize, drain: Duration) -> usize {
    let step = if drain.is_zero() { Worker::step } else { Worker::step_until_lost };
    let (cluster, set_filter) = filtered();
    let ids = Arc::new(Mutex::new(HashSet::new()));
    let seen = ids.clone();
    set_filter(Box::new(move |request| {
        if let Request::Ask(ask) = &request {
            seen.lock().unwrap().insert(ask.id());
        }
        Some(request)
    }));
    let processes = Vec::from_iter((0..members).map(|_| cluster.process()));
    let mut workers = Vec::new();
    for second in 0..members + drain.as_secs() as usize + 10 {
        if let Some(process) = processes.get(second) {
            let member =
                shards(process, count).member("node", PROMISE).drain_limit(drain.max(SECOND));
            workers.push(Worker { member, held: Vec::new() });
        }
        for _ in 0..4 {
            workers.iter_mut().for_each(step);
            cluster.pass(SECOND / 4);
        }
    }
    let held: usize = workers.iter().map(|worker| worker.valid().len()).sum();
    assert_eq!(held as u64, count);
    ids.lock().unwrap().len()
}

#[test]
fn a_group_that_grows_during_a_drain_does_not_repeat_its_requests() {
    let without = requests_while_growing(sized(50, 200), 16, Duration::ZERO);
    let with_drain = requests_while_growing(sized(50, 200), 16, SECOND * 20);
    assert!(with_drain <= without, "{with_drain} requests, and {without} without a drain");
}

#[test]
fn a_hung_member_delays_no_next_owner() {
    let (cluster, processes) = cluster(0);
    let [mut first, mut hung, mut next] = processes
        .each_ref()
        .map(|it| Worker { member: shards(it, 12).even().member("node", LONG), held: Vec::new() });
    first.step();
    // It queues for six shards, and two of these then go to the next member.
    hung.step();
    assert_eq!(work(&cluster, [&mut next], SECOND), [0]);
    assert_eq!(work(&cluster, [&mut first, &mut next], SECOND), [4, 4]);
    assert_eq!(work(&cluster, [&mut hung], MOMENT), [4]);
}
