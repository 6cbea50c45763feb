//! The mapping of keys and the plans. Processes of different versions and platforms must agree on these numbers.

use super::group::{Group, Mine};

fn owners(mine: &[Mine]) -> [usize; 8] {
    std::array::from_fn(|shard| {
        mine.iter().position(|it| it.contains_key(&(shard as u64))).unwrap()
    })
}

fn even(count: u64) -> Group {
    let Group { world, shards } = Group::new(count);
    Group { world, shards: shards.even() }
}

#[test]
fn keys_map_to_fixed_shards() {
    let shards = Group::new(1000).shards;
    assert_eq!(
        ["", "a", "account 7", "5 €"].map(|key| shards.shard_of_bytes(key)),
        [0, 373, 734, 613]
    );
    assert_eq!(
        [shards.shard_of(&7_u32), shards.shard_of(&7_usize), shards.shard_of(&-7_isize)],
        [976, 976, 594]
    );
}

#[test]
fn both_plans_assign_fixed_owners() {
    assert_eq!(owners(&Group::new(8).members(3).1), [0, 1, 0, 1, 1, 2, 2, 0]);
    let group = even(8);
    let (mut members, mut mine) = group.members(3);
    assert_eq!(owners(&mine), [0, 0, 0, 2, 1, 1, 1, 2]);
    members[1].end();
    drop((members.remove(1), mine.remove(1)));
    group.settle(&mut members, &mut mine);
    assert_eq!(owners(&mine), [0, 0, 0, 1, 0, 1, 1, 1]);
}

#[test]
fn the_even_plan_leaves_no_member_idle() {
    assert!(even(8).members(8).1.iter().all(|mine| mine.len() == 1));
}

#[test]
#[should_panic(expected = "call `even` before creating members")]
fn the_plan_cannot_change_under_a_member() {
    let group = Group::new(8);
    let _ = (group.member(0), group.shards.even());
}
