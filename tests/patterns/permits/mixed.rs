//! Several kinds of lease on one key, and the calls that reach all of them.

use std::sync::Arc;
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::permits::Mode;
use leasehold::{AcquireError, Cause, Fenced, Holder, Leases, Reply, RevokeError, Unreachable};

use super::{HELD, on_both};
use crate::support::{TERM, TICK, Task, World};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_later_grant_has_a_larger_token_whatever_its_kind() {
    let (world, mut random) = (World::shared(), fastrand::Rng::with_seed(1));
    for leases in [Leases::default(), world.leases] {
        let (me, values) = (leases.holder("ann", TERM), [0, 1, 2].map(Fenced::new));
        for _ in 0..300 {
            let key = random.u64(..3);
            let token = match random.u8(..4) {
                0 => me.acquire(key).wait().unwrap().token(),
                1 => me.as_rw().exclusive(key).wait().unwrap().token(),
                2 => me.as_rw().shared(key).wait().unwrap().as_lease().token(),
                _ => me.permit(key, 2).wait().unwrap().token().into_parts().1,
            };
            let value = &values[key as usize];
            assert!(Some(token) > value.highest());
            value.write(token, |_| ()).unwrap();
        }
    }
}

#[test]
fn a_writer_that_waited_is_ordered_with_plain_leases_too() {
    let me = World::shared().holder("ann");
    let (reader, mut writer) =
        (me.as_rw().shared(1).wait().unwrap(), Task::waiting(me.as_rw().exclusive(1)));
    let before = me.acquire(1).wait().unwrap().token();
    drop(reader);
    let token = writer.run().unwrap().unwrap().token();
    assert!(before < token && token < me.acquire(1).wait().unwrap().token());
}

/// Tokens are ordered per key, so a lease of another key can have the same one.
#[test]
fn an_expired_lease_is_not_mistaken_for_one_on_another_key() {
    for world in [World::new(), World::shared()] {
        let me = world.holder("ann");
        let take = |key: u64| me.as_rw().exclusive(key).if_free().wait().unwrap();
        let mut old = Vec::from_iter((0..200).map(take));
        world.jump(TERM * 2);
        let new = Vec::from_iter((200..400).map(take));
        assert!(old.iter_mut().all(|lease| lease.check().is_err() && lease.renew().is_err()));
        drop(old);
        assert!(new.iter().all(|lease| lease.check().is_ok()));
        assert_eq!(world.leases.stats().held, 200);
    }
}

#[test]
fn leases_of_one_table_exclude_and_revoke_each_other() {
    let world = World::shared();
    let [one, two] = [(); 2].map(|()| Leases::from(world.table.clone()));
    let (ann, bob) = (one.holder("ann", TERM), two.holder("bob", TERM));
    let _permit = ann.permit(2, 1).wait().unwrap();
    assert_eq!(bob.permit(2, 1).if_free().wait().unwrap_err(), HELD);
    let (mut writer, mut next) =
        (ann.as_rw().exclusive(1).wait().unwrap(), Task::waiting(bob.as_rw().exclusive(1)));
    let mut revoked = Task::waiting(two.as_rw().revoke(1, SECOND));
    assert_eq!(writer.renew().unwrap_err().cause, Cause::Revoked);
    world.jump(SECOND);
    assert_eq!(writer.check().unwrap_err().cause, Cause::Revoked);
    world.jump(TERM / 8 + TICK);
    assert!(next.run().unwrap().unwrap().token() > writer.token());
    assert_eq!(revoked.run(), Some(Ok(())));
}

type Owners = Vec<(Arc<str>, Mode)>;

/// Returns the names and modes in a reply of `owners`.
fn names(owners: Reply<Result<Owners, Unreachable>>) -> Vec<String> {
    Vec::from_iter(owners.wait().unwrap().iter().map(|(name, mode)| format!("{name} {mode:?}")))
}

#[test]
fn owners_and_revoke_owners_reach_the_plain_lease_and_the_permits() {
    on_both(&|backend| {
        let mut permit = backend.holder("ann").permit("key", 1).wait().unwrap();
        let mut plain = backend.holder("bob").acquire("key").wait().unwrap();
        let mut reader = backend.rw_holder("cy").shared("key").wait().unwrap();
        assert_eq!(names(backend.leases.owners("key")), ["bob Plain", "ann Permit { slot: 0 }"]);

        let mut revoked = Task::waiting(backend.leases.revoke_owners("key", TERM));
        backend.pass(SECOND * 5);
        let lost = [permit.renew().err(), plain.renew().err()];
        assert_eq!(lost.map(|lost| lost.unwrap().cause), [Cause::Revoked; 2]);
        assert!(reader.renew().is_ok());
        drop(plain);
        backend.pass(SECOND * 5);
        assert_eq!(revoked.poll(), None);
        drop(permit);
        backend.pass(SECOND * 5);
        assert_eq!(
            (revoked.run(), names(backend.leases.owners("key"))),
            (Some(Ok(())), Vec::new())
        );
        assert_eq!(backend.leases.revoke_owners("key", TERM).wait(), Err(RevokeError::NotHeld));
    });
}

#[test]
fn rw_leases_report_and_revoke_their_readers_and_writers() {
    on_both(&|backend| {
        let mut permit = backend.holder("ann").permit("key", 1).wait().unwrap();
        let mut plain = backend.holder("ann").acquire("key").wait().unwrap();
        let [mut first, mut second] =
            [(); 2].map(|()| backend.rw_holder("bob").shared("key").wait().unwrap());
        let mut writer = backend.rw_holder("cy").exclusive("other").wait().unwrap();
        assert_eq!(names(backend.rw.owners("key")), ["bob Shared"; 2]);
        assert_eq!(names(backend.rw.owners("other")), ["cy Exclusive"]);

        let mut revoked = Task::waiting(backend.rw.revoke("key", TERM));
        backend.pass(SECOND * 5);
        let lost = [first.renew().err(), second.renew().err()];
        assert_eq!(lost.map(|lost| lost.unwrap().cause), [Cause::Revoked; 2]);
        assert!(permit.renew().is_ok() && plain.renew().is_ok() && writer.renew().is_ok());
        drop(first);
        backend.pass(SECOND * 5);
        assert_eq!(revoked.poll(), None);
        drop(second);
        backend.pass(SECOND * 5);
        assert_eq!((revoked.run(), names(backend.rw.owners("key"))), (Some(Ok(())), Vec::new()));
        assert_eq!(backend.rw.revoke("key", TERM).wait(), Err(RevokeError::NotHeld));
    });
}

#[test]
fn exclusive_all_takes_keys_in_order_and_keeps_them_while_it_waits() {
    on_both(&|backend| {
        let [ann, bob, cy] = ["ann", "bob", "cy"].map(|name| backend.rw_holder(name));
        let mut reader = ann.shared("b").wait().unwrap();
        let single = bob.exclusive_all(["b", "a"]).timeout(Duration::ZERO).wait();
        assert_eq!(single.unwrap_err(), AcquireError::TimedOut);
        let mut first = Task::waiting(bob.exclusive_all(["b", "a"]));
        let mut second = Task::waiting(cy.exclusive_all(["a", "b"]));
        for _ in 0..2 * TERM.as_secs() {
            backend.pass(SECOND);
            assert!(reader.renew().is_ok() && first.run().is_none() && second.run().is_none());
        }
        drop(reader);
        backend.pass(SECOND);
        let both = first.run().unwrap().unwrap();
        assert_eq!([both[0].key(), both[1].key()], ["b", "a"]);
        assert!(second.run().is_none());
        drop(both);
        backend.pass(SECOND);
        assert_eq!(second.run().unwrap().unwrap().len(), 2);
    });
}

fn holders(world: &World) -> [Holder<u64>; 3] {
    ["ann", "bob", "cy"].map(|name| world.holder(name))
}

/// Returns each deadlock as its sorted waits.
fn deadlocks(world: &World) -> Vec<String> {
    let text = |mut waits: Vec<(Arc<str>, u64)>| {
        waits.sort();
        Vec::from_iter(waits.iter().map(|(name, key)| format!("{name} {key}"))).join(", ")
    };
    world.leases.deadlocks().into_iter().map(|deadlock| text(deadlock.waits)).collect()
}

#[test]
fn a_deadlock_may_mix_kinds() {
    let world = World::new();
    let [ann, bob, cy] = holders(&world);
    let _held = (ann.acquire(1).wait(), bob.as_rw().shared(2).wait(), cy.permit(3, 1).wait());
    let _waiting = (Task::waiting(ann.as_rw().exclusive(2)), Task::waiting(bob.permit(3, 1)));
    assert_eq!(deadlocks(&world), [""; 0]);
    let _last = Task::waiting(cy.acquire(1));
    assert_eq!(deadlocks(&world), ["ann 2, bob 3, cy 1"]);
}

#[test]
fn a_wait_for_a_permit_is_a_deadlock_only_if_no_holder_can_run() {
    let world = World::new();
    let [ann, bob, cy] = holders(&world);
    let _held = (ann.acquire(1).wait(), bob.permit(2, 2).wait(), cy.permit(2, 2).wait());
    let _waiting = (Task::waiting(ann.permit(2, 2)), Task::waiting(bob.acquire(1)));
    assert_eq!(deadlocks(&world), [""; 0]);
    let _last = Task::waiting(cy.acquire(1));
    let mut found = deadlocks(&world);
    found.sort();
    assert_eq!(found, ["ann 2, bob 1", "ann 2, cy 1"]);
}

#[test]
fn readers_deadlock_when_two_of_them_want_to_write() {
    let world = World::new();
    let [ann, bob, cy] = holders(&world);
    let _readers = [&ann, &bob, &cy].map(|holder| holder.as_rw().shared(1).wait());
    let _first = Task::waiting(ann.as_rw().exclusive(1));
    assert_eq!(deadlocks(&world), [""; 0]);
    let _second = Task::waiting(bob.as_rw().exclusive(1));
    assert_eq!(deadlocks(&world), ["ann 1, bob 1"]);
}

#[test]
fn jobs_that_each_want_a_second_permit_deadlock() {
    let world = World::new();
    let [ann, bob, _] = holders(&world);
    let _held = [&ann, &bob].map(|holder| holder.permit(1, 2).wait());
    let _waiting = [&ann, &bob].map(|holder| Task::waiting(holder.permit(1, 2)));
    assert_eq!(deadlocks(&world), ["ann 1, bob 1"]);
}

#[test]
fn a_reader_that_reads_again_behind_a_writer_deadlocks_with_it() {
    let leases = Leases::<u64>::builder().clock(ManualClock::new()).sweep_by_hand().build_rw();
    let [ann, bob, cy] = ["ann", "bob", "cy"].map(|name| leases.holder(name, TERM));
    let _reader = ann.shared(1).wait();
    let writer = Task::waiting(bob.exclusive(1));
    let _bystander = Task::waiting(cy.shared(1));
    assert_eq!(leases.deadlocks(), []);

    let _again = Task::waiting(ann.shared(1));
    let found = Vec::from_iter(leases.deadlocks().into_iter().map(|deadlock| deadlock.waits));
    assert_eq!(found, [[("ann".into(), 1), ("bob".into(), 1)]]);
    drop(writer);
    assert_eq!(leases.deadlocks(), []);
}

#[test]
fn a_recording_shows_leases_that_overlap_at_their_full_length() {
    let world = World::new();
    let (recording, me) = (world.leases.record(100), world.holder("ann"));
    let first = (me.as_rw().shared(1).wait(), me.permit(1, 2).wait(), me.acquire(1).wait());
    world.jump(SECOND);
    let second = (me.as_rw().shared(1).wait(), me.permit(1, 2).wait());
    world.jump(SECOND * 2);
    drop((first, second));
    let trace = recording.to_trace();
    let count = |seconds| trace.matches(&format!(r#""dur":{seconds}000000,"#)).count();
    assert_eq!((count(3), count(2)), (3, 2), "{trace}");
    assert_eq!(trace.matches("thread_name").count(), 5, "each has a row");
}
