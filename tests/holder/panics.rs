//! Any call of a key's `Hash`, `Eq`, `Clone` or `Drop` may panic. No key is then granted twice, no other lease is lost,
//! every waiter wakes, and every key can be leased again: see [`Driver::finish`].

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use fastrand::Rng;
use leasehold::{Cause, Lease, Leases};
use support::erased::on_clock;
use support::panics::for_each_panic;
use support::schedules::{Draw, for_seeds, rounds, sized};
use support::tiers::{Log, PrintOnFailure, Subject};
use support::{DISTANT_TIERS, RECLAIMED, TERM, TICK, TIERS, Tier};

use super::growth::Counting;
use super::script::Action::{self, *};
use super::script::Limit::{IfFree, MaxWaiters, Timeout, Unlimited};
use super::script::{self, AGE, Driver, Kind, Request};

const GRACE: Duration = Duration::from_secs(3);
/// Lets a lease with a short term expire. The sweeper then scans the index.
const SCAN: [Action; 3] = [Hoard(2, 1), Advance(Duration::from_secs(16)), Sweep];

#[derive(Clone, Copy, Debug)]
struct Setting {
    tier: Tier,
    /// Whether the keys have one hash.
    collide: bool,
    /// Whether the holders hang after the script.
    hang: bool,
}

/// Runs `before` without panics, and then `script` with each.
fn search(setting: Setting, before: &[Action], script: &[Action]) {
    for_each_panic(|trial| {
        let log = Log::default();
        let _print = PrintOnFailure(&log);
        log.step(setting);
        if setting.collide {
            trial.census.collide();
        }
        let key = |number| trial.key(number);
        let mut driver = Driver::new(Subject::new(setting.tier), &key, &log);
        driver.run(before);
        log.step("keys panic from here");
        driver.trial = Some(trial);
        driver.run(script);
        // Every script calls a key's method.
        trial.run(|| drop(key(0)));
        log.step("to here");
        driver.finish(setting.hang);
    });
}

/// Returns scripts that leave key 0 in each of its states. Holder 0 has it, unless it is free.
fn states(kind: Kind) -> Vec<Vec<Action>> {
    let ask = |holder, limit| Ask(Request(holder, 0, kind, limit));
    let held = match kind {
        Kind::Permit => vec![ask(0, Unlimited); 2],
        Kind::Exclusive => vec![Ask(Request(0, 0, Kind::Shared, Unlimited))],
        Kind::Shared => vec![Ask(Request(0, 0, Kind::Exclusive, Unlimited))],
        _ => vec![ask(0, Unlimited)],
    };
    let queue = [ask(1, Unlimited), ask(2, Timeout(GRACE)), ask(3, Unlimited)];
    let expire = Advance(RECLAIMED + TICK);
    let other = Ask(Request(1, 1, kind, Unlimited));
    let after_grant: [&[&[Action]]; 15] = [
        &[],
        &[&[other, Ask(Request(0, 1, kind, Unlimited)), ask(1, Unlimited)]], // A deadlock.
        &[&queue],
        &[&queue, &[Drop(0)]], // Handed over, and not collected.
        &[&queue, &[Drop(0), RunWoken]],
        &[&queue, &[Advance(GRACE + TICK)]], // A timeout is due.
        &[&[expire]],
        &[&queue, &[expire]],
        &[&queue, &[RevokeOwners(0, GRACE)]],
        &[&[Ends, Record, Watch(0), Ended(0)]],
        &[&[Ends, Watch(0), Run(0)], &queue],
        &[&[RenewFor(0, TERM * 2), Advance(TERM / 2)]],
        &[&queue, &[Close]],
        &[&[Renew(0)], &SCAN],
        &[&queue, &SCAN],
    ];
    let states = after_grant.iter().map(|rest| [held.clone(), rest.concat()].concat());
    [Vec::new()].into_iter().chain(states).collect()
}

/// Returns each operation, some with the calls that complete them.
fn operations(kind: Kind) -> Vec<Vec<Action>> {
    let request = |limit| Request(1, 0, kind, limit);
    vec![
        vec![Ask(request(Unlimited)), Drop(0), RunWoken],
        vec![Ask(request(Timeout(GRACE))), Advance(GRACE + TICK), Sweep, RunWoken],
        vec![Ask(request(MaxWaiters(1))), Prepare(request(Unlimited)), Cancel(1), Cancel(0)],
        vec![Block(request(IfFree)), EndHolder(0), Drop(0), Restart(0)],
        vec![Block(request(Unlimited)), Block(request(Timeout(Duration::ZERO)))],
        vec![Ask(Request(0, 0, Kind::Reacquire, Unlimited)), Check(0), Release(0)],
        vec![AskAll(Request(1, 0b11, kind, Unlimited)), Drop(0), RunWoken],
        vec![Migrate(0), Poll(1), Cancel(0), RunWoken],
        vec![Check(0), Renew(0), Release(0), RunWoken],
        vec![Drop(0), Cancel(0), Restart(0)],
        vec![RenewFor(0, TERM), Advance(TERM / 2), Sweep],
        vec![RenewUntil(0), Advance(TERM / 2), Sweep, Complete(11), RunWoken],
        vec![Run(0), Advance(RECLAIMED + TICK), Sweep, RunWoken],
        vec![Watch(0), AwaitWatch(0), CheckWatch(0), Drop(0), DropWatch(0), RunWoken],
        [&SCAN[..], &[Renew(0), Drop(0), RunWoken]].concat(),
        // With one hash, these use the table.
        [1, 2, 2, 2, 2, 2].map(|key| Block(Request(1, key, kind, IfFree))).into(),
        vec![EndHolder(1), EndHolder(0), RunWoken],
        vec![
            Revoke(0, GRACE),
            RevokeOwners(0, Duration::ZERO),
            Advance(GRACE * 2),
            Sweep,
            RunWoken,
        ],
        vec![RevokeAll(GRACE), Close, RunWoken],
        vec![Owner(0), Owners(0), Holdings, Deadlocks, Stats],
        vec![Ends, Record, Drop(0), Ends, Record, DropEnds],
    ]
}

/// Searches each operation in each state. A quick run takes one case in `one_in`; `LEASEHOLD_SEEDS=n` limits a long
/// one to n times as many.
fn search_operations(kind: Kind, one_in: u64) {
    let surroundings: [(&[Action], &[Action]); 4] = [
        (&[], &[]),
        // A page must be replaced at the next grant.
        (&[Advance(AGE), Hoard(0, 20)], &[]),
        (&[Churn(1), Advance(AGE)], &[]),
        (&[], &[Advance(AGE)]),
    ];
    let one_in = one_in * sized(4, 1);
    let random = &mut Rng::with_seed(kind as u64);
    for state in states(kind) {
        for operation in operations(kind) {
            for (tier, (first, last)) in [TIERS, DISTANT_TIERS]
                .concat()
                .into_iter()
                .flat_map(|tier| surroundings.map(|it| (tier, it)))
            {
                let setting = Setting { tier, collide: random.one_in(4), hang: random.one_in(4) };
                if random.one_in((2 * one_in).div_ceil(rounds(1, 2 * one_in))) {
                    search(setting, &[first, &state, last].concat(), &operation);
                }
            }
        }
    }
}

#[test]
fn in_each_operation_on_a_plain_lease() {
    search_operations(Kind::Plain, 64);
}

/// Another key with its hash has the cell.
#[test]
fn in_each_operation_on_a_lease_that_has_no_cell() {
    let setting = Setting { tier: Tier::Fast, collide: true, hang: false };
    for operation in operations(Kind::Plain) {
        search(setting, &[Hoard(0, 1), Ask(Request(0, 0, Kind::Plain, Unlimited))], &operation);
    }
}

#[test]
fn in_each_operation_on_a_permit() {
    search_operations(Kind::Permit, 320);
}

#[test]
fn in_each_operation_on_a_shared_or_exclusive_lease() {
    search_operations(Kind::Shared, 640);
    search_operations(Kind::Exclusive, 640);
}

/// The keys have one hash, so the lease is in the table, whose page must be replaced.
#[test]
fn in_the_table_for_a_holder_with_many_leases() {
    let request = |holder, limit| Request(holder, 0, Kind::Plain, limit);
    for tier in TIERS {
        search(
            Setting { tier, collide: true, hang: false },
            &[Advance(AGE), Hoard(0, 20), Ask(request(0, Unlimited))],
            &[Block(request(1, IfFree)), EndHolder(0), Drop(0), DropHoard, Restart(0)],
        );
        search(
            Setting { tier, collide: true, hang: false },
            &[Advance(AGE), Hoard(0, 20), Ask(request(0, Unlimited)), Ask(request(1, Unlimited))],
            &[&SCAN[..], &[EndHolder(0), Drop(0), DropHoard, Restart(0)]].concat(),
        );
    }
}

#[test]
fn in_random_scripts() {
    for_seeds(rounds(12, 4_000), |seed| {
        let random = &mut Rng::with_seed(seed);
        let setting = Setting {
            tier: *random.pick(&[Tier::Fast, Tier::Shared, Tier::Distant, Tier::DistantInTable]),
            collide: random.one_in(4),
            hang: random.bool(),
        };
        let mut script = script::random(random, 30);
        // These make hundreds of calls, all alike.
        let mut risky = script.split_off(20);
        risky.retain(|action| !matches!(action, Hoard(..) | Churn(_)));
        if random.bool() {
            script.insert(random.usize(..20), Advance(AGE));
        }
        search(setting, &script, &risky);
    });
}

/// The key passes on although the deadline is still to come, so that alone must not decide a check.
#[test]
fn a_lease_is_not_valid_beside_its_successor_after_the_clock_has_panicked_in_its_release() {
    let releases: [fn(Lease<u64>); 2] = [drop, |lease| drop(lease.release())];
    for release in releases {
        let clock = Counting::default();
        let table = on_clock(clock.clone()).sweep_by_hand().build().unwrap();
        let leases = Leases::with_private_table(&table);
        let holder = leases.holder("ann", TERM);
        let lease = holder.acquire(1).wait().unwrap();
        let watch = lease.watch();

        clock.panic_at_reading(1);
        catch_unwind(AssertUnwindSafe(|| release(lease))).unwrap_err();

        let _successor = holder.acquire(1).if_free().wait().unwrap();
        assert_eq!(watch.check().unwrap_err().cause, Cause::Released);
        assert_eq!(leases.stats().releases, 1);
    }
}

#[test]
fn a_call_of_release_frees_the_key_and_reports_the_end_although_the_clock_panics() {
    for has_reader in [false, true] {
        let clock = Counting::default();
        let table = on_clock(clock.clone()).sweep_by_hand().build().unwrap();
        let leases = Leases::from(table.clone());
        let ends = has_reader.then(|| leases.ends());
        let holder = leases.holder("ann", TERM);
        let lease = holder.acquire(1).wait().unwrap();

        clock.panic_at_reading(1);
        catch_unwind(AssertUnwindSafe(|| lease.release())).unwrap_err();

        let _successor = holder.acquire(1).if_free().wait().unwrap();
        if let Some(mut ends) = ends {
            assert_eq!(ends.try_recv().unwrap().cause, Cause::Released);
        }
    }
}
