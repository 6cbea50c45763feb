//! Members that join, leave, hang and come back.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::Context;
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::shards::Shards;
use leasehold::{Cause, Lease, RecvTimeoutError};

use super::group::{DRAIN, Group, Mine, asked, receive};
use crate::support::erased::{AnyHash, mix, on_clock};
use crate::support::hazards::OnDrop;
use crate::support::{RECLAIMED, TERM, TICK, Task};

#[test]
fn an_owner_is_asked_before_a_shard_moves_and_may_finish() {
    let group = Group::new(10);
    let (mut members, mut mine) = group.members(1);
    let (mut joined, mut new) = (group.member(1), Mine::new());
    assert_eq!(receive(&mut joined, &mut new), 0);
    assert_eq!(asked(&mut mine[0]), 5);

    // The worker writes its last results, and lets go. Only then the next owner begins.
    let is_asked = |(number, shard): (&u64, &mut Lease<u64>)| shard.renew().err().map(|_| *number);
    let moving = mine[0].iter_mut().find_map(is_asked).unwrap();
    let old = mine[0].remove(&moving).unwrap();
    assert!(old.check().is_ok() && receive(&mut joined, &mut new) == 0);
    let token = old.token();
    drop(old);
    assert_eq!(receive(&mut joined, &mut new), 1);
    assert!(new[&moving].token() > token);
    assert_eq!(receive(&mut members[0], &mut mine[0]), 0);
}

#[test]
fn a_worker_that_does_not_let_go_loses_its_shard_at_the_limit() {
    let group = Group::new(2);
    let (_members, mut mine) = group.members(1);
    let (mut joined, mut new) = (group.member(1), Mine::new());
    receive(&mut joined, &mut new);
    assert_eq!(asked(&mut mine[0]), 1);
    group.world.jump(DRAIN - TICK);
    assert!(mine[0].values().all(|shard| shard.check().is_ok()));
    group.world.jump(TICK);
    let lost = mine[0].values().filter_map(|shard| shard.check().err());
    assert!(lost.map(|lost| lost.cause).eq([Cause::Revoked]));
    group.world.jump(TERM / 8 + TICK);
    assert_eq!(receive(&mut joined, &mut new), 1);
}

#[test]
fn a_member_that_hangs_loses_its_shards_and_only_these_move() {
    let group = Group::new(100);
    let (mut members, mut mine) = group.members(10);
    let tokens: Vec<Vec<_>> =
        mine.iter().map(|mine| mine.values().map(|it| it.token()).collect()).collect();
    let (hung, its) = (members.remove(3), mine.remove(3));
    for _ in 0..8 {
        group.world.jump(RECLAIMED / 6);
        for (member, mine) in members.iter_mut().zip(&mut mine) {
            receive(member, mine);
            assert_eq!(asked(mine), 0);
        }
    }
    assert!(its.values().all(|shard| shard.check().is_err()));
    group.settle(&mut members, &mut mine);
    let former = tokens.iter().enumerate().filter(|(number, _)| *number != 3);
    for ((_, tokens), mine) in former.zip(&mine) {
        let kept = tokens.iter().filter(|token| mine.values().any(|it| it.token() == **token));
        assert_eq!(kept.count(), tokens.len());
    }
    drop(hung);
}

#[test]
fn a_shard_whose_worker_hangs_comes_again() {
    let group = Group::new(2);
    let (mut members, mut mine) = group.members(1);
    let hung = mine[0].remove(&0).unwrap();
    for _ in 0..6 {
        assert_eq!(receive(&mut members[0], &mut mine[0]), 0);
        assert_eq!(asked(&mut mine[0]), 0);
        group.world.jump(RECLAIMED / 6);
    }
    group.world.jump(TICK);
    assert_eq!(receive(&mut members[0], &mut mine[0]), 1);
    assert!(mine[0][&0].token() > hung.token());
}

#[test]
fn a_member_that_was_away_for_too_long_joins_again() {
    let group = Group::new(6);
    let (mut members, mut mine) = group.members(2);
    // Its workers go on, and it does not receive.
    for _ in 0..4 {
        group.world.jump(TERM / 3);
        receive(&mut members[1], &mut mine[1]);
        for shard in mine.iter_mut().flat_map(|mine| mine.values_mut()) {
            // Some fail, as the other member asks for them.
            let _ = shard.renew();
        }
    }
    assert_eq!(asked(&mut mine[0]), 3, "the other member has asked for its shards");
    group.settle(&mut members, &mut mine);
    assert_eq!(mine.iter().map(Mine::len).collect::<Vec<_>>(), [3, 3]);
}

#[test]
fn a_member_that_comes_back_does_not_disturb_its_own_workers() {
    let group = Group::new(6);
    let (mut members, mut mine) = group.members(1);
    for _ in 0..4 {
        group.world.jump(TERM / 3);
        assert_eq!(asked(&mut mine[0]), 0);
    }
    assert_eq!(receive(&mut members[0], &mut mine[0]) + asked(&mut mine[0]), 0);
    drop(mine[0].remove(&3));
    assert_eq!(receive(&mut members[0], &mut mine[0]), 1);
}

#[test]
fn a_member_keeps_its_membership_while_it_waits() {
    let group = Group::new(4);
    let (mut members, mut mine) = group.members(2);
    let (waits, other) = members.split_at_mut(1);
    let mut waiting = Task::waiting(waits[0].recv_async());
    for _ in 0..12 {
        group.world.pass(TERM / 3);
        assert!(waiting.run().is_none());
        assert_eq!(receive(&mut other[0], &mut mine[1]), 0);
        assert_eq!(asked(&mut mine[0]) + asked(&mut mine[1]), 0);
    }
}

#[test]
fn a_member_that_is_dropped_ends_no_lease_and_its_shards_move_when_released() {
    let group = Group::new(6);
    let (mut members, mut mine) = group.members(2);
    drop(members.remove(1));
    assert_eq!(receive(&mut members[0], &mut mine[0]), 0);
    assert!(mine[1].values().all(|shard| shard.check().is_ok()));
    assert_eq!([asked(&mut mine[0]), asked(&mut mine[1])], [0, 3]);
    drop(mine.remove(1));
    assert_eq!(receive(&mut members[0], &mut mine[0]), 3);
}

#[test]
fn the_workers_of_the_last_members_drain_within_their_limit() {
    for (shards, count) in [(8, 1), (3_000, 1), (3_000, 5)] {
        let group = Group::new(shards as u64);
        let (members, mut mine) = group.members(count);
        drop(members);
        assert_eq!(mine.iter_mut().map(asked).sum::<usize>(), shards);
        group.world.jump(DRAIN - TICK);
        assert!(mine.iter().flat_map(Mine::values).all(|shard| shard.check().is_ok()));
        group.world.jump(TICK);
        assert!(mine.iter().flat_map(Mine::values).all(|shard| shard.check().is_err()));

        // The group stays open.
        drop(mine);
        assert_eq!(receive(&mut group.member(count), &mut Mine::new()), shards);
    }
}

#[test]
fn a_dropped_members_workers_drain_although_the_next_owner_never_asks() {
    let group = Group::new(6);
    let (mut members, mut mine) = group.members(2);
    drop(members.remove(1));
    members[0].end();
    assert_eq!(asked(&mut mine[1]), 3);
}

#[test]
fn a_member_that_is_being_dropped_revokes_no_shard_of_its_successor() {
    let group = Group::new(6);
    let (mut members, mut mine) = group.members(2);
    let (leaving, old) = (members.remove(1), mine.remove(1));
    let mut first_revoked = old.values().min_by_key(|shard| *shard.key()).unwrap().ended();
    let successor = Arc::new(Mutex::new((members.remove(0), mine.remove(0))));

    // The dropping thread stalls after its first revocation. Meanwhile all its shards move.
    let stalled = successor.clone();
    let stall = OnDrop::new(move || {
        drop(old);
        let (member, mine) = &mut *stalled.lock().unwrap();
        receive(member, mine);
    });
    let waker = stall.into_waker();
    assert!(Pin::new(&mut first_revoked).poll(&mut Context::from_waker(&waker)).is_pending());
    drop(leaving);

    let (_, mine) = &mut *successor.lock().unwrap();
    assert_eq!((mine.len(), asked(mine)), (6, 0));
}

#[test]
fn the_last_members_workers_outlast_its_membership_until_it_is_dropped() {
    for rejoins in [false, true] {
        let group = Group::new(6);
        let (mut members, mut mine) = group.members(1);
        for _ in 0..6 {
            group.world.jump(TERM / 3);
            assert_eq!(asked(&mut mine[0]), 0);
        }
        if rejoins {
            assert_eq!(receive(&mut members[0], &mut mine[0]) + asked(&mut mine[0]), 0);
        }
        drop(members);
        assert_eq!(asked(&mut mine[0]), 6);
    }
}

#[test]
fn a_hung_member_delays_no_next_owner() {
    let group = Group::new(60);
    let (mut members, mut mine) = group.members(1);
    let (mut hung, mut next, mut its) = (group.member(1), group.member(2), Mine::new());
    assert_eq!(receive(&mut hung, &mut Mine::new()) + receive(&mut next, &mut its), 0);
    mine[0].retain(|_, shard| shard.renew().is_ok());
    assert_eq!(receive(&mut members[0], &mut mine[0]), 0);
    assert_eq!(receive(&mut next, &mut its), Group::new(60).members(3).1[2].len());
}

#[test]
fn a_member_has_the_name_under_which_it_owns_shards() {
    let group = Group::new(1);
    let (members, _mine) = group.members(1);
    assert_eq!(members[0].name(), "node 0");
    assert_eq!(group.shards.owner(0).wait().unwrap().as_deref(), Some("node 0"));
}

#[test]
fn the_owner_of_a_shard_follows_moves_releases_and_expiries() {
    let group = Group::new(2_000);
    let owner = |shard| group.shards.owner(shard).wait().unwrap();
    let (mut members, mut mine) = group.members(1);
    members.push(group.member(1));
    mine.push(Mine::new());
    group.settle(&mut members, &mut mine);
    for (member, mine) in members.iter().zip(&mut mine) {
        assert!(mine.values_mut().all(|it| owner(*it.key()).as_deref() == Some(member.name())));
    }
    let released = *mine[0].values_mut().next().unwrap().key();
    drop(mine[0].remove(&released));
    assert_eq!(owner(released), None);
    // No sweep has ended these leases yet.
    group.world.clock.advance(RECLAIMED + TICK);
    assert!((0..=2_000).all(|shard| owner(shard).is_none()));
}

/// A lookup that misses the group's own table is still correct, but allocates a name.
#[test]
fn repeated_lookups_of_an_owner_share_one_name() {
    let group = Group::new(1);
    let _held = group.members(1);
    let [first, second] = [(); 2].map(|()| group.shards.owner(0).wait().unwrap().unwrap());
    assert!(Arc::ptr_eq(&first, &second));
}

#[test]
fn each_of_many_members_is_named_as_the_owner_of_its_shards() {
    let group = Group::new(200);
    let (members, mut mine) = group.members(100);
    for (member, mine) in members.iter().zip(&mut mine) {
        for shard in mine.values_mut() {
            let owner = group.shards.owner(*shard.key()).wait().unwrap();
            assert_eq!(owner.as_deref(), Some(member.name()));
        }
    }
}

#[test]
fn a_member_that_is_ended_loses_all_at_once() {
    let group = Group::new(6);
    let (mut members, mut mine) = group.members(2);
    members[1].end();
    assert!(mine[1].values().all(|it| it.check().unwrap_err().cause == Cause::HolderEnded));
    assert_eq!(members[1].recv_timeout(TERM).unwrap_err(), RecvTimeoutError::Closed);
    assert_eq!(receive(&mut members[0], &mut mine[0]), 3);
}

#[test]
fn closing_asks_all_workers_and_waits_for_them() {
    let group = Group::new(6);
    let (mut members, mut mine) = group.members(2);
    let mut closed = Task::waiting(group.shards.close());
    assert!(members.iter_mut().all(|member| member.recv().is_none()));
    assert_eq!(asked(&mut mine[0]) + asked(&mut mine[1]), 6);
    drop(mine.remove(0));
    assert!(closed.run().is_none());
    // The others hang.
    group.world.jump(DRAIN);
    assert!(closed.run().is_some());
    assert!(group.member(7).recv().is_none());
}

#[test]
fn inv_60_an_owner_that_vanishes_while_it_drains_blocks_no_other() {
    let group = Group::new(4);
    let (mut members, mut mine) = group.members(1);
    let (mut joined, mut new) = (group.member(1), Mine::new());
    receive(&mut joined, &mut new);
    assert_eq!(asked(&mut mine[0]), 2);
    // The former owner forgets what it drains. The next one is granted the shards, and hangs before it receives them.
    std::mem::forget(std::mem::take(&mut mine[0]));
    std::mem::forget(members.remove(0));
    group.world.jump(DRAIN + TERM / 8 + TICK);
    std::mem::forget(joined);
    let (mut third, mut its) = (group.member(2), Mine::new());
    for _ in 0..5 {
        receive(&mut third, &mut its);
        assert!(its.values_mut().all(|shard| shard.renew().is_ok()));
        group.world.jump(TERM / 3);
    }
    assert_eq!(receive(&mut third, &mut its) + its.len(), 4 + its.len().saturating_sub(4));
    assert_eq!(its.len(), 4);
}

#[test]
fn inv_62_a_former_owner_changes_nothing_for_the_present_one() {
    let group = Group::new(4);
    let (mut members, mut mine) = group.members(1);
    group.world.jump(RECLAIMED + TICK);
    let (mut next, mut its) = (group.member(1), Mine::new());
    assert_eq!(receive(&mut next, &mut its), 4, "also the place of the former member is free");
    // Late, it looks for shards, releases what it had, and leaves.
    assert!(mine[0].values_mut().all(|shard| shard.renew().is_err()));
    drop(mine.remove(0));
    drop(members.remove(0));
    assert_eq!(asked(&mut its), 0);
    assert!(its.values_mut().all(|shard| shard.renew().is_ok()));
    assert_eq!(receive(&mut next, &mut its), 0);
    assert_eq!(group.shards.owner(0).wait().unwrap().as_deref(), Some("node 1"));
    drop(its.remove(&0));
    assert_eq!(receive(&mut next, &mut its), 1, "it still owns all shards");
}

#[test]
fn a_receive_that_is_cancelled_loses_no_shard_and_leaves_no_waker() {
    let group = Group::new(4);
    let (_members, mut mine) = group.members(1);
    let mut joined = group.member(1);
    for _ in 0..3 {
        assert_eq!(Task::waiting(joined.recv_async()).cancel(), 0);
    }
    assert_eq!(asked(&mut mine[0]), 2);
    mine[0].retain(|_, shard| shard.renew().is_ok());
    drop(Task::new(joined.recv_async()));
    let mut new = Mine::new();
    assert_eq!(receive(&mut joined, &mut new), 2);
}

#[test]
#[ignore = "slow: it needs its full size"]
fn thousands_of_shards_and_hundreds_of_members() {
    let group = Group::new(3_000);
    let (mut members, mut mine) = group.members(100);
    let most = mine.iter().map(Mine::len).max().unwrap();
    assert!(most <= 40, "{most} of 30");
    members.truncate(50);
    mine.truncate(50);
    group.settle(&mut members, &mut mine);
}

#[test]
fn keys_are_spread_over_all_shards() {
    let group = Group::new(16);
    let mut counts = [0; 16];
    (0..16_000_u32).for_each(|key| counts[group.shards.shard_of(&key) as usize] += 1);
    assert!(counts.iter().all(|count| (800..1_200).contains(count)), "{counts:?}");
    assert_eq!(group.shards.shard_of("ab"), group.shards.shard_of(&String::from("ab")));
    assert_ne!(group.shards.shard_of(&("a", "b", 1)), group.shards.shard_of(&("a", "b", 2)));
    assert_eq!(group.shards.owner(1 << 40).wait(), Ok(None));
}

#[test]
#[should_panic(expected = "a group has 1 to 1048576 shards, and not 0")]
fn a_group_without_shards_is_refused() {
    drop(Group::new(0));
}

#[test]
#[should_panic(expected = "cannot be a member")]
fn a_term_that_no_lease_can_have_is_reported() {
    let _shard = Group::new(1).shards.member("ann", Duration::ZERO).recv();
}

type Pause = Box<dyn FnOnce() + Send>;

#[test]
fn a_place_that_another_member_has_just_lost_can_be_taken() {
    let (clock, pause) = (ManualClock::new(), Arc::new(Mutex::new(None::<Pause>)));
    let at_next_hash = pause.clone();
    let table = on_clock(clock.clone()).shards(1).hasher(AnyHash::new(move |key| {
        let pause = at_next_hash.lock().unwrap().take();
        pause.into_iter().for_each(|pause| pause());
        mix(key)
    }));
    // A second handle turns off the fast path, which does not use the table's hasher.
    let table = table.sweep_by_hand().build().unwrap();
    let shards = Shards::with_leases(1, table.clone().into());
    let (mut hangs, mut late) = (shards.member("hangs", TERM), shards.member("late", TERM));
    // The late member has found the first place free, and is suspended before it asks for the lease.
    *pause.lock().unwrap() = Some(Box::new(move || {
        std::mem::forget(hangs.recv().unwrap());
        std::mem::forget(hangs);
        clock.advance(RECLAIMED + TICK);
    }));
    assert!(late.recv_timeout(Duration::ZERO).is_ok());
    assert!(pause.lock().unwrap().is_none(), "it did not pause");
}

#[test]
fn a_shard_that_fails_at_once_does_not_starve_other_tasks() {
    let mut member = Group::new(1).member(0);
    let mut task = Task::waiting(async {
        for _ in 0..30 {
            drop(member.recv_async().await.unwrap());
        }
    });
    assert_eq!(task.run(), Some(()));
}

#[test]
fn a_member_that_loses_a_shard_while_it_requests_it_still_gets_the_others() {
    let pause = Arc::new(Mutex::new(None::<Pause>));
    let at_last_shard = pause.clone();
    let table = on_clock(ManualClock::new()).shards(1).hasher(AnyHash::new(move |key| {
        let pause = at_last_shard.lock().unwrap().take_if(|_| key == 5);
        pause.into_iter().for_each(|pause| pause());
        mix(key)
    }));
    let table = table.sweep_by_hand().build().unwrap();
    let shards = Shards::with_leases(6, table.clone().into()).even();
    let [mut first, mut late, mut next] =
        ["first", "late", "next"].map(|it| shards.member(it, TERM));
    let [mut all, mut of_late, mut of_next] = [(); 3].map(|()| Mine::new());
    assert_eq!(receive(&mut first, &mut all), 6);
    // The late member has queued for shards 3 and 4. As it requests shard 5, that moves on to the next member.
    let (has_joined, joined) = std::sync::mpsc::channel();
    *pause.lock().unwrap() = Some(Box::new(move || {
        assert_eq!(receive(&mut next, &mut Mine::new()), 0);
        has_joined.send(next).unwrap();
    }));
    assert_eq!(receive(&mut late, &mut of_late), 0);
    let mut next = joined.try_recv().expect("it has paused");
    all.retain(|_, shard| shard.renew().is_ok());
    assert_eq!(receive(&mut next, &mut of_next), 2);
    assert_eq!(receive(&mut late, &mut of_late), 2);
    assert!(of_next.contains_key(&5));
}
