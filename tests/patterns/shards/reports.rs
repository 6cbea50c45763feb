//! Problems that users of other systems have reported, as tests that name the report.

use leasehold::{Cause, Fenced};

use super::group::{DRAIN, Group, Mine, asked, receive};
use crate::support::{RECLAIMED, TERM, TICK, Task};

/// awslabs/amazon-kinesis-client#265: records were handled twice, as a lease was stolen before its owner had stored how
/// far it had come.
#[test]
fn kinesis_265_the_next_owner_begins_where_the_former_one_has_finished() {
    let group = Group::new(1);
    let mut old = group.member(0).recv().unwrap();
    // The member is gone, and its worker is in the middle of a record.
    let position = Fenced::new(7);
    let mut joined = group.member(1);
    let mut next = Task::waiting(joined.recv_async());
    assert_eq!(old.renew().unwrap_err().cause, Cause::Revoked);
    assert!(next.run().is_none());
    position.write(old.check().unwrap(), |position| *position += 1).unwrap();
    drop(old);
    assert!(next.run().unwrap().is_some_and(|shard| shard.check().is_ok()));
    assert_eq!(position.into_inner(), 8);
}

/// awslabs/amazon-kinesis-client#845 and #1005: after a shutdown, other workers waited until the leases expired.
#[test]
fn kinesis_845_after_a_shutdown_others_go_on_at_once() {
    let group = Group::new(10);
    let (mut members, mut mine) = group.members(2);
    drop((members.remove(1), mine.remove(1)));
    // No time has passed.
    assert_eq!(receive(&mut members[0], &mut mine[0]), 5);
}

/// awslabs/amazon-kinesis-client#708: a new worker took one lease at a time, and took minutes to get its share.
#[test]
fn kinesis_708_a_new_member_gets_its_share_from_all_others_at_once() {
    let group = Group::new(100);
    let (_members, mut mine) = group.members(4);
    let (mut joined, mut new) = (group.member(4), Mine::new());
    receive(&mut joined, &mut new);
    assert!(mine.iter_mut().all(|mine| asked(mine) >= 3));
    mine.iter_mut().for_each(|mine| mine.retain(|_, shard| shard.renew().is_ok()));
    assert!((18..=21).contains(&receive(&mut joined, &mut new)));
}

/// akkadotnet/akka.net#8147: a shard that waited for a lease that it could not get could not be moved away.
#[test]
fn akka_net_8147_a_shard_moves_on_although_its_owner_still_waits_for_it() {
    let group = Group::new(8);
    let (mut members, mut mine) = group.members(1);
    // The second member waits for shards whose workers do not let go, and hangs. Then a third one joins.
    let mut second = group.member(1);
    receive(&mut second, &mut Mine::new());
    let (mut third, mut its) = (group.member(2), Mine::new());
    receive(&mut third, &mut its);
    mine[0].retain(|_, shard| shard.renew().is_ok());
    assert!(receive(&mut third, &mut its) >= 2);
    drop((second, members.remove(0)));
}

/// akka/akka-core#31715: a shard's lease was not released when the shard moved, and so it could not move back.
#[test]
fn akka_31715_a_shard_can_move_back() {
    let group = Group::new(10);
    let (mut members, mut mine) = group.members(1);
    for _ in 0..3 {
        members.push(group.member(1));
        mine.push(Mine::new());
        group.settle(&mut members, &mut mine);
        assert_eq!(mine[0].len(), 5);
        members.truncate(1);
        mine.truncate(1);
        group.settle(&mut members, &mut mine);
    }
}

/// akkadotnet/akka.net#7500: if a worker stopped only after the time limit of the hand-off, the shard was lost.
#[test]
fn akka_net_7500_a_worker_that_stops_after_the_limit_does_no_harm() {
    let group = Group::new(1);
    let mut old = group.member(0).recv().unwrap();
    let (mut joined, mut new) = (group.member(1), Mine::new());
    receive(&mut joined, &mut new);
    group.world.jump(DRAIN + TERM / 8 + TICK);
    assert_eq!(receive(&mut joined, &mut new), 1);
    assert!(old.renew().is_err());
    drop(old);
    assert!(new[&0].check().is_ok());
}

/// dotnet/orleans#9074: one of three nodes was lost, and two thirds of all activations with it.
#[test]
fn orleans_9074_one_of_three_members_takes_only_its_own_shards_along() {
    let group = Group::new(300);
    let (mut members, mut mine) = group.members(3);
    let lost = (members.remove(0), mine.remove(0));
    let share = lost.1.len();
    assert!((95..=105).contains(&share));
    for _ in 0..5 {
        group.world.jump(RECLAIMED / 4);
        let moved: usize = members
            .iter_mut()
            .zip(&mut mine)
            .map(|(member, mine)| {
                let moved = receive(member, mine);
                assert_eq!(asked(mine), 0);
                moved
            })
            .sum();
        assert!(moved == 0 || moved == share);
    }
    group.settle(&mut members, &mut mine);
}

/// awslabs/amazon-kinesis-client#900: a worker that was shut down before it had a lease went on in a broken state.
#[test]
fn kinesis_900_a_member_that_still_waits_for_its_first_shard_can_be_shut_down() {
    let group = Group::new(1);
    let (_members, _mine) = group.members(1);
    let mut joined = group.member(1);
    let mut waiting = Task::waiting(joined.recv_async());
    let closed = group.shards.close();
    assert!(waiting.run().unwrap().is_none());
    drop(closed);
}
