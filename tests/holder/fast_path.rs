//! The fast path and a shared table agree on random scripts. `support::tiers` lists how they may differ.

use std::time::Duration;

use fastrand::Rng;
use support::growth::grow;
use support::keys::{Census, Odd};
use support::schedules::{Draw, for_seeds, rounds};
use support::table::{build, holder};
use support::tiers::{Log, PrintOnFailure, Subject, assert_agree};
use support::{DISTANT_TIERS, TERM, TICK, Tier, World};

use super::script::{self, Action, Driver, KEYS, Kind, Limit, Request};

/// Calls `test` with a script, and with whether its holders hang at the end.
fn for_scripts(count: u64, test: impl Fn(&[Action], bool, u64)) {
    for_seeds(rounds(count, 100 * count), |seed| {
        let random = &mut Rng::with_seed(seed);
        let length = *random.pick(&[20, 60, 60, 150]);
        test(&script::random(random, length), random.bool(), seed);
    });
}

fn assert_agree_on(script: &[Action], hang: bool) {
    assert_agree(script, |tier, script, log| {
        let mut driver = Driver::new(Subject::new(tier), &|key| key, log);
        driver.run(script);
        driver.finish(hang);
    });
}

/// Returns a request of a holder for the plain lease on key 1.
fn ask(holder: usize) -> Action {
    Action::Ask(Request(holder, 1, Kind::Plain, Limit::Unlimited))
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn the_tiers_agree() {
    for_scripts(400, |script, hang, _| assert_agree_on(script, hang));
}

/// In every third script the keys have one hash, so that leases of one `Leases` are in both tiers.
#[test]
fn distant_deadlines_keep_the_guarantees() {
    for_scripts(400, |script, hang, seed| {
        for tier in DISTANT_TIERS {
            let census = Census::new();
            if seed % 3 == 0 {
                census.collide();
            }
            let log = Log::default();
            let _print = PrintOnFailure(&log);
            let key = |key| Odd::new(key, &census);
            let mut driver = Driver::new(Subject::new(tier), &key, &log);
            driver.run(script);
            driver.finish(hang);
            census.assert_none_dropped_twice();
        }
    });
}

#[test]
fn the_tiers_agree_if_a_revoked_heir_gets_another_lease_that_is_revoked_too() {
    use script::Action::{Pass, RevokeOwners, RunWoken};
    let revoke = |grace| RevokeOwners(1, grace);
    let script = [
        ask(2),
        ask(3),
        Pass(secs(27) + TICK),
        revoke(secs(0)),
        RunWoken,
        revoke(secs(19)),
        Pass(secs(3)),
    ];
    assert_agree_on(&script, false);
}

#[test]
fn the_tiers_count_a_lapsed_offer_as_stale_when_the_leases_close() {
    use script::Action::{Close, Drop, Pass};
    assert_agree_on(&[ask(0), ask(2), Drop(0), Pass(secs(27)), Close], false);
}

#[test]
fn asking_for_the_owner_makes_no_expiry_final() {
    use script::Action::{Advance, Check, Owner, StepBack};
    assert_agree_on(&[ask(2), Advance(secs(11)), Owner(1), StepBack(secs(8)), Check(0)], false);
}

#[test]
fn the_timer_of_a_former_watcher_ends_no_lease_in_its_margin() {
    use script::Action::{Cancel, Ended, Owner, Pass, RenewFor, Stats};
    let script =
        [ask(2), RenewFor(0, secs(0)), Ended(0), Cancel(0), Pass(secs(9)), Stats, Owner(1)];
    assert_agree_on(&script, false);
}

#[test]
fn a_revoked_heir_that_loses_its_turn_wakes_the_revoker() {
    use script::Action::{Drop, Poll, Revoke};
    assert_agree_on(&[ask(2), ask(1), Drop(0), Revoke(1, secs(0)), Poll(0), Poll(0)], false);
}

#[test]
fn a_step_back_may_postpone_the_wake_up_for_an_expiry() {
    use script::Action::{Advance, Poll, RenewUntil, StepBack, Sweep};
    let script =
        [ask(2), RenewUntil(0), Advance(secs(11)), ask(3), StepBack(secs(10)), Sweep, Poll(0)];
    assert_agree_on(&script, false);
}

#[test]
fn the_tiers_agree_on_keys_with_one_hash() {
    for_scripts(100, |script, hang, _| {
        assert_agree(script, |tier, script, log| {
            let census = Census::new();
            census.collide();
            let key = |key| Odd::new(key, &census);
            let mut driver = Driver::new(Subject::new(tier), &key, log);
            driver.run(script);
            driver.finish(hang);
            census.assert_none_dropped_twice();
        });
    });
}

/// In every other script the keys have one hash, so that all but one of them still use the table.
#[test]
fn the_tiers_agree_once_the_index_has_grown() {
    let ask_for = |key| Action::Ask(Request(0, key, Kind::Plain, Limit::Unlimited));
    for_scripts(if cfg!(leasehold_tiny) { 200 } else { 6 }, |script, hang, seed| {
        assert_agree(script, |tier, script, log| {
            let census = Census::new();
            let key = |key| Odd::new(key, &census);
            let world = World::of(tier);
            grow(&world.leases, &key);
            let table = world.table.clone();
            let mut driver = Driver::new(Subject::of(world), &key, log);
            if seed % 2 == 0 {
                census.collide();
                driver.run(&[ask_for(0), ask_for(1)]);
                let in_table = [0, 1].map(|number| table.inspect(&key(number)).is_some());
                assert_eq!(in_table, [tier == Tier::Shared, true]);
            }
            driver.run(script);
            driver.finish(hang);
            census.assert_none_dropped_twice();
        });
    });
}

#[test]
fn the_tiers_agree_on_a_table_that_was_used_before() {
    for_scripts(16, |script, hang, seed| {
        assert_agree(script, |tier, script, log| {
            let (random, clock) = (&mut Rng::with_seed(seed), leasehold::clock::ManualClock::new());
            let table = build(&clock, |setup| setup.shards(1).sweep_by_hand());
            let mut history = Vec::new();
            for key in (0..KEYS).filter(|key| seed >> key & 1 == 1) {
                let lease = table.try_acquire(&key, holder(1 << 40), TERM * 5 / 4).unwrap();
                let is_held = random.bool();
                history.push((key, lease.token(), is_held));
                if is_held {
                    _ = lease.into_grant();
                }
            }
            let mut driver = Driver::new(Subject::from_table(tier, table, clock), &|key| key, log);
            history
                .into_iter()
                .for_each(|(key, token, is_held)| driver.inherit(key, token, is_held));
            driver.run(script);
            driver.finish(hang);
        });
    });
}
