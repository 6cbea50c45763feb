//! Compares a table with a plain map, under random operations, clock jumps and steps back.
//!
//! - 45: the result of every operation, and in the end every count, is that of the model. A failure prints its seed,
//!   and `LEASEHOLD_SEED` replays it. `LEASEHOLD_FULL=1` tries many more.
//!
//! There is one thread, and hashes are the same in every run, so the seed determines everything. The clock steps back
//! by less than the retention, so that every page knows its exact time. `expiry` adds sweeps and reported ends.

mod expiry;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::table::*;
use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::{
    Grant, HolderId, LeaseGuard, LeaseInfo, Lost, NotHeld, RenewError, Resource, Revoke,
    TryAcquireError,
};

type Owned = OwnedLease<u64, AnyHash, AnyClock>;

const RETENTION: Duration = HOUR;
/// Resources from here on are granted and released at once.
const FRESH: u64 = 1_000_000;

/// The state of the newest lease of a resource.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Stand {
    Held,
    Closing,
    /// It was reported as expired.
    Expired,
    Ended(Lost),
}

#[derive(Clone, Copy, Debug)]
struct Newest {
    token: Token,
    holder: HolderId,
    granted: u64,
    deadline: u64,
    stand: Stand,
    /// Whether its end was reported.
    reported: bool,
}

impl Newest {
    fn is_valid(&self, now: u64) -> bool {
        matches!(self.stand, Stand::Held | Stand::Closing) && now < self.deadline
    }
}

#[derive(Default)]
struct Counts {
    grants: u64,
    refusals: u64,
    renewals: u64,
    releases: u64,
    expirations: u64,
    revocations: u64,
    takeovers: u64,
    stale: u64,
}

/// A lease as its holder has it.
enum Handle {
    Guard(Owned),
    Value(Grant),
}

struct Simulation {
    rng: Rng,
    clock: ManualClock,
    table: AnyTable,
    resources: Vec<Option<Resource<u64, AnyHash, AnyClock>>>,
    model: BTreeMap<u64, Newest>,
    counts: Counts,
    handles: Vec<(u64, Token, Handle)>,
    latest: u64,
    keys: u64,
    /// The lease that the last grant replaced, with its key.
    replaced: Option<(u64, Newest)>,
}

fn micros(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

impl Simulation {
    fn new(seed: u64) -> Self {
        Self::with(seed, |setup| setup)
    }

    fn with(seed: u64, set: impl FnOnce(AnySetup) -> AnySetup) -> Self {
        let mut rng = Rng::with_seed(seed);
        let clock = ManualClock::starting_at((rng.u64(..3) << 42) + ManualClock::START);
        let shards = 1 << rng.u64(..3);
        let table = build_fixed(&clock, |setup| set(setup.shards(shards).retention(RETENTION)));
        let resources = vec![None; 2 * SLOTS as usize];
        let keys = *rng.pick(&[1, 5, 2 * SLOTS]);
        let (model, counts, handles) = (BTreeMap::new(), Counts::default(), Vec::new());
        let latest = elapsed_of(&clock);
        let replaced = None;
        Self { rng, clock, table, resources, model, counts, handles, latest, keys, replaced }
    }

    fn now(&self) -> u64 {
        elapsed_of(&self.clock)
    }

    fn key(&mut self) -> u64 {
        self.rng.u64(..self.keys)
    }

    /// Returns a term between one tick and the longest. All magnitudes are equally likely.
    fn term(&mut self) -> u64 {
        let magnitude = self.rng.u64(..41);
        1 + self.rng.u64(..1 << magnitude)
    }

    fn step(&mut self) {
        match self.rng.u64(..20) {
            0..=6 => self.acquire(),
            7..=9 => self.renew(),
            10 | 11 => self.check(),
            12 | 13 => self.release(),
            14 => self.revoke(),
            15 => self.convert(),
            16 => self.look(),
            17 | 18 => self.move_clock(),
            _ => self.disturb(),
        }
    }

    fn acquire(&mut self) {
        let (key, ticks, now) = (self.key(), self.term(), self.now());
        let owner = holder(1 + self.rng.u64(..3));
        let (table, way) = (&self.table, self.rng.u64(..4));
        let known =
            self.resources[key as usize].get_or_insert_with(|| table.resource(&key).unwrap());
        let outcome = match way {
            0 => table.try_acquire_owned(&key, owner, micros(ticks)),
            1 => known.try_acquire_owned(owner, micros(ticks)),
            2 => table.reacquire(&key, owner, micros(ticks)).map(|lease| owned(table, lease)),
            _ => known.reacquire(owner, micros(ticks)).map(|lease| owned(table, lease)),
        };
        let reacquires = way >= 2;
        let newest = self.model.get(&key).copied();
        let in_the_way = newest.filter(|newest| match newest.stand {
            Stand::Ended(_) => false,
            stand if reacquires && newest.holder == owner => {
                stand == Stand::Closing && now < newest.deadline
            }
            _ => now <= newest.deadline,
        });
        if let Some(other) = in_the_way {
            let held = refusal(outcome);
            assert_eq!((held.holder, held.token), (Some(other.holder), other.token));
            assert_eq!(held.retry_after, micros(other.deadline + 1 - now));
            self.counts.refusals += 1;
            return;
        }
        let lease = outcome.expect("no lease is in the way");
        self.count_end_of(newest, now);
        self.counts.grants += 1;
        let (token, deadline) = (lease.token(), now + ticks);
        assert!(newest.is_none_or(|newest| token > newest.token), "tokens rise");
        assert_eq!((lease.remaining(), lease.key()), (micros(ticks), Some(key)));
        self.replaced = newest.map(|newest| (key, newest));
        let (granted, stand, reported) = (now, Stand::Held, false);
        let newest = Newest { token, holder: owner, granted, deadline, stand, reported };
        self.model.insert(key, newest);
        self.keep(key, token, Handle::Guard(lease));
    }

    fn count_end_of(&mut self, newest: Option<Newest>, now: u64) {
        match newest {
            Some(Newest { stand: Stand::Ended(_), .. }) | None => {}
            Some(newest) if newest.is_valid(now) => self.counts.takeovers += 1,
            Some(_) => self.counts.expirations += 1,
        }
    }

    fn keep(&mut self, key: u64, token: Token, handle: Handle) {
        if self.handles.len() < 40 {
            self.handles.push((key, token, handle));
        } else {
            // The lease is forgotten, and expires.
            std::mem::forget(handle);
        }
    }

    fn a_handle(&mut self) -> Option<usize> {
        let n = self.handles.len() as u64;
        (n > 0).then(|| self.rng.u64(..n) as usize)
    }

    /// Returns what an operation on a lease must return now. If `reports` is set, the operation reports that an expired
    /// lease is over, and the model stores that.
    fn verdict(&mut self, key: u64, token: Token, reports: bool) -> Result<Newest, Option<Lost>> {
        let now = self.now();
        let newest = self.model.get_mut(&key).expect("it was granted");
        if newest.token != token {
            return Err(None);
        }
        match newest.stand {
            Stand::Ended(why) => Err(Some(why)),
            Stand::Expired => Err(Some(Lost::Expired)),
            Stand::Held | Stand::Closing if now < newest.deadline => Ok(*newest),
            Stand::Held | Stand::Closing => {
                if reports {
                    newest.stand = Stand::Expired;
                }
                Err(Some(Lost::Expired))
            }
        }
    }

    /// Checks the reason that the table returned for a lost lease. The table may forget an ended lease at any time, and
    /// its reason with it. A lease that was granted again may be in a slot whose stamps are used up.
    fn assert_reason(&self, (key, token): (u64, Token), expected: Option<Lost>, lost: Lost) {
        let newest = self.model[&key];
        match (expected, lost) {
            (_, Lost::Gone) => {}
            (Some(expected), lost) => assert_eq!(lost, expected),
            (None, Lost::GrantedAgain { token: Some(other), .. }) => {
                assert!(token < other && other <= newest.token);
            }
            // Its slot has no stamps left, and does not know the newest lease.
            (None, Lost::GrantedAgain { token: None, .. }) => {}
            // Its slot was left behind, and the newest lease is in another one.
            (None, _) => assert!(token.get() >> 18 < newest.token.get() >> 18),
        }
    }

    fn check(&mut self) {
        let Some(n) = self.a_handle() else { return };
        let (key, token) = (self.handles[n].0, self.handles[n].1);
        let result = match &self.handles[n].2 {
            Handle::Guard(lease) => lease.check(),
            Handle::Value(grant) => self.table.check(*grant),
        };
        match (self.verdict(key, token, true), result) {
            (Ok(_), result) => assert_eq!(result, Ok(token)),
            (Err(expected), Err(lost)) => self.assert_reason((key, token), expected, lost),
            (Err(expected), Ok(_)) => panic!("valid, but {expected:?}"),
        }
        if let Handle::Guard(lease) = &self.handles[n].2 {
            let left = self.model[&key];
            let valid = left.token == token && left.is_valid(self.now());
            let expected = if valid { left.deadline - self.now() } else { 0 };
            assert_eq!(lease.remaining(), micros(expected));
        }
    }

    fn renew(&mut self) {
        let Some(n) = self.a_handle() else { return };
        let (key, token, ticks) = (self.handles[n].0, self.handles[n].1, self.term());
        let result = match &self.handles[n].2 {
            Handle::Guard(lease) => lease.renew(micros(ticks)),
            Handle::Value(grant) => self.table.renew(*grant, micros(ticks)),
        };
        let now = self.now();
        match (self.verdict(key, token, true), result) {
            (Ok(lease), Err(RenewError::Closing { remaining })) => {
                assert_eq!(lease.stand, Stand::Closing);
                assert_eq!(remaining, micros(lease.deadline - now));
            }
            (Ok(lease), result) => {
                assert_eq!((result, lease.stand), (Ok(()), Stand::Held));
                self.counts.renewals += 1;
                let lease = self.model.get_mut(&key).expect("it was granted");
                lease.deadline = lease.deadline.max(now + ticks);
            }
            (Err(expected), Err(RenewError::Lost(lost))) => {
                self.counts.stale += 1;
                self.assert_reason((key, token), expected, lost);
            }
            (Err(expected), result) => panic!("{result:?}, but {expected:?}"),
        }
    }

    fn release(&mut self) {
        let Some(n) = self.a_handle() else { return };
        let (key, token, handle) = self.handles.swap_remove(n);
        let result = match handle {
            Handle::Guard(lease) => lease.release(),
            Handle::Value(grant) => self.table.release(grant),
        };
        let newest = self.model.get_mut(&key).expect("it was granted");
        let mine = newest.token == token;
        match (newest.stand, result) {
            // Also after the deadline, because no other holder was granted the resource. The table may have forgotten
            // it by then.
            (Stand::Held | Stand::Closing, Ok(())) if mine => {
                self.counts.releases += 1;
                newest.stand = Stand::Ended(Lost::Released);
            }
            (Stand::Held | Stand::Closing, Err(Lost::Gone)) if mine => {
                self.counts.stale += 1;
                assert!(self.latest > newest.deadline + RETENTION.as_micros() as u64);
            }
            (Stand::Expired, Err(Lost::Expired)) if mine => {
                self.counts.stale += 1;
                self.counts.expirations += 1;
                newest.stand = Stand::Ended(Lost::Expired);
            }
            (_, Err(lost)) => {
                self.counts.stale += 1;
                let expected = self.verdict(key, token, false).expect_err("it was refused");
                self.assert_reason((key, token), expected, lost);
            }
            (stand, Ok(())) => panic!("released, but {stand:?}"),
        }
    }

    fn revoke(&mut self) {
        let (key, grace, now) = (self.key(), self.term() - 1, self.now());
        let at_once = self.rng.one_in(2);
        let how = if at_once { Revoke::Now } else { Revoke::After(micros(grace)) };
        let result = self.table.revoke(&key, how);
        let Some(newest) = self.model.get_mut(&key).filter(|newest| newest.is_valid(now)) else {
            assert_eq!(result, Err(NotHeld));
            return;
        };
        let info = result.expect("it is held");
        assert_eq!((info.holder, info.token), (Some(newest.holder), newest.token));
        if at_once {
            self.counts.revocations += 1;
            let was_closing = newest.stand == Stand::Closing;
            assert_eq!(
                (info.remaining, info.closing),
                (micros(newest.deadline - now), was_closing)
            );
            newest.stand = Stand::Ended(Lost::Revoked);
        } else {
            newest.deadline = newest.deadline.min(now + grace);
            newest.stand = Stand::Closing;
            assert_eq!((info.remaining, info.closing), (micros(newest.deadline - now), true));
        }
    }

    /// Turns a guard into a grant, or back.
    fn convert(&mut self) {
        let Some(n) = self.a_handle() else { return };
        let (key, token, handle) = self.handles.swap_remove(n);
        let grant = match handle {
            Handle::Guard(lease) => lease.into_grant(),
            Handle::Value(grant) => grant,
        };
        if self.rng.one_in(2) {
            return self.keep(key, token, Handle::Value(grant));
        }
        let made = OwnedLease::from_grant(&self.table, grant);
        match (self.verdict(key, token, true), made) {
            (Ok(_), made) => self.keep(key, token, Handle::Guard(made.expect("it is valid"))),
            (Err(why), Err(lost)) => self.assert_reason((key, token), why, lost),
            (Err(why), Ok(_)) => panic!("a guard of a lease that is over: {why:?}"),
        }
    }

    fn look(&mut self) {
        let now = self.now();
        let info = |newest: &Newest| {
            let closing = newest.stand == Stand::Closing;
            (Some(newest.holder), newest.token, micros(newest.deadline - now), closing)
        };
        let shown = |i: LeaseInfo| (i.holder, i.token, i.remaining, i.closing);
        let valid = self.model.iter().filter(|(_, newest)| newest.is_valid(now));
        let expected: Vec<_> = valid.map(|(key, newest)| (*key, info(newest))).collect();
        let found: Vec<_> = self.table.iter().map(|(key, info)| (key, shown(info))).collect();
        let is_same = found.len() == expected.len() && expected.iter().all(|it| found.contains(it));
        assert!(is_same, "{found:?} instead of {expected:?}");
        assert_eq!((self.table.len(), self.table.is_empty()), (found.len(), found.is_empty()));
        let key = self.key();
        let expected = self.model.get(&key).filter(|newest| newest.is_valid(now)).map(info);
        assert_eq!(self.table.inspect(&key).map(shown), expected);
        assert!(self.table.resource_count() >= found.len());
    }

    fn move_clock(&mut self) {
        let ticks = self.term();
        let earliest = self.latest.saturating_sub(RETENTION.as_micros() as u64 - 4);
        match self.rng.u64(..6) {
            0 => self.clock.step_back_ticks(ticks.min(self.now() - earliest)),
            1 => self.clock.advance_ticks(10 * ticks),
            // To the deadline of a lease, or one tick beside it.
            2 | 3 => {
                let n = self.rng.u64(..1 + self.model.len() as u64) as usize;
                if let Some(newest) = self.model.values().nth(n) {
                    let to = newest.deadline + self.rng.u64(..3) - 1;
                    self.clock.advance_ticks(to.saturating_sub(self.now()));
                }
            }
            _ => self.clock.advance_ticks(ticks),
        }
        self.latest = self.latest.max(self.now());
    }

    /// Acquires new resources, so that pages are replaced and split.
    fn disturb(&mut self) {
        let n = self.rng.u64(..2 * SLOTS);
        let first = FRESH + self.counts.grants * 1_000;
        churn(&self.table, first, n);
        self.counts.grants += n;
        self.counts.releases += n;
    }

    fn finish(mut self) {
        self.look();
        let (now, stats) = (self.now(), self.table.stats());
        let counted = [stats.grants, stats.refusals, stats.renewals, stats.releases];
        let expected = &self.counts;
        assert_eq!(
            counted,
            [expected.grants, expected.refusals, expected.renewals, expected.releases]
        );
        let counted = [stats.revocations, stats.takeovers, stats.stale];
        assert_eq!(counted, [expected.revocations, expected.takeovers, expected.stale]);
        // The table may have found expired leases that no operation has touched.
        let open = |newest: &&Newest| !matches!(newest.stand, Stand::Ended(_));
        let expired = |newest: &&Newest| newest.deadline < now.max(self.latest);
        let untouched = self.model.values().filter(open).filter(expired).count() as u64;
        let found = expected.expirations..=expected.expirations + untouched;
        assert!(
            found.contains(&stats.expirations),
            "{} expirations, not {found:?}",
            stats.expirations
        );
    }
}

/// A guard that keeps the table.
fn owned(table: &AnyTable, lease: LeaseGuard<'_, u64, AnyHash, AnyClock>) -> Owned {
    OwnedLease::from_grant(table, lease.into_grant()).expect("it was just granted")
}

fn elapsed_of(clock: &ManualClock) -> u64 {
    leasehold::clock::Clock::now(clock)
}

#[test]
fn inv_45_random_operations_do_what_a_plain_map_does() {
    for_seeds(if full() { 20_000 } else { 64 }, |seed| {
        let mut simulation = Simulation::new(seed);
        for _ in 0..600 {
            simulation.step();
        }
        simulation.finish();
    });
}

/// Checks that the model notices an operation that it does not know.
#[test]
#[should_panic(expected = "no lease is in the way")]
fn inv_45_the_model_notices_an_operation_that_it_does_not_know() {
    let mut simulation = Simulation::new(1);
    let lease: LeaseGuard<'_, _, _, _> =
        simulation.table.try_acquire(&0, holder(1), TERM_MAX).expect("it is free");
    std::mem::forget(lease);
    for _ in 0..600 {
        simulation.step();
    }
    simulation.finish();
}

#[test]
fn acquiring_with_a_bad_term_is_no_operation() {
    let simulation = Simulation::new(2);
    let refused = simulation.table.try_acquire(&0, holder(1), Duration::ZERO);
    assert_eq!(refused.err(), Some(TryAcquireError::TermZero));
    simulation.finish();
}
