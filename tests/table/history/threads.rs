//! Threads on a small grantor, which is correct or has one fault.

use std::collections::HashMap;
use std::time::Instant;

use fastrand::Rng;
use leasehold::Token;
use leasehold::table::HolderId;
use leasehold::testing::history::{Checker, Log, Outcome, Recorder, Summary, Violation};
use parking_lot::Mutex;

use super::story::{holder, token};
use crate::support::threads::spawn_in;

#[derive(Clone, Copy, Default)]
struct Faults {
    ignores_deadline_on_grant: bool,
    ignores_deadline_on_check: bool,
    ignores_token_on_release: bool,
    tokens_by_holder: bool,
}

struct Lease {
    token: Token,
    deadline: u64,
}

/// A grantor whose leases are under one lock.
struct Grantor {
    faults: Faults,
    start: Instant,
    leases: Mutex<(u64, HashMap<u64, Lease>)>,
}

impl Grantor {
    fn now(start: Instant) -> u64 {
        u64::try_from(start.elapsed().as_nanos()).unwrap()
    }

    fn acquire(&self, resource: u64, by: HolderId, term_ticks: u64) -> Outcome {
        let mut guard = self.leases.lock();
        let (last, leases) = &mut *guard;
        let now = Self::now(self.start);
        if let Some(lease) = leases.get(&resource)
            && now <= lease.deadline
            && !self.faults.ignores_deadline_on_grant
        {
            return Outcome::Refused { by: Some(lease.token) };
        }
        *last += 1;
        let skewed = self.faults.tokens_by_holder;
        let token = token(if skewed { by.get() * 1_000_000 + *last } else { *last });
        leases.insert(resource, Lease { token, deadline: now + term_ticks });
        Outcome::Granted { token, term_ticks }
    }

    fn check(&self, resource: u64, token: Token) -> Outcome {
        let guard = self.leases.lock();
        let now = Self::now(self.start);
        match guard.1.get(&resource) {
            Some(lease)
                if lease.token == token
                    && (now < lease.deadline || self.faults.ignores_deadline_on_check) =>
            {
                Outcome::Checked { token }
            }
            _ => Outcome::CheckLost { token },
        }
    }

    fn renew(&self, resource: u64, token: Token, term_ticks: u64) -> Outcome {
        let mut guard = self.leases.lock();
        let now = Self::now(self.start);
        match guard.1.get_mut(&resource) {
            Some(lease) if lease.token == token && now < lease.deadline => {
                lease.deadline = lease.deadline.max(now + term_ticks);
                Outcome::Renewed { token, term_ticks }
            }
            _ => Outcome::RenewLost { token },
        }
    }

    fn release(&self, resource: u64, token: Token) -> Outcome {
        let mut guard = self.leases.lock();
        let current = guard
            .1
            .get(&resource)
            .is_some_and(|lease| lease.token == token || self.faults.ignores_token_on_release);
        if current {
            guard.1.remove(&resource);
            Outcome::Released { token }
        } else {
            Outcome::ReleaseLost { token }
        }
    }
}

/// Runs one thread. It requests leases, and checks, renews and releases each one.
fn work(grantor: &Grantor, mut log: Log, number: u64, rounds: u64) {
    let (mut random, by) = (Rng::with_seed(number), holder(number));
    let mut record = |resource, act: &mut dyn FnMut() -> Outcome| {
        let call = log.begin(resource, by);
        let outcome = act();
        log.end(call, outcome);
        outcome
    };
    for _ in 0..rounds {
        let resource = random.u64(..2);
        let term = 1_000 + random.u64(..20_000);
        let outcome = record(resource, &mut || grantor.acquire(resource, by, term));
        let Outcome::Granted { token, .. } = outcome else { continue };
        for _ in 0..random.u64(..4) {
            record(resource, &mut || grantor.check(resource, token));
            for _ in 0..random.u64(..300) {
                core::hint::spin_loop();
            }
            record(resource, &mut || grantor.renew(resource, token, term));
        }
        record(resource, &mut || grantor.check(resource, token));
        if random.u64(..4) > 0 {
            record(resource, &mut || grantor.release(resource, token));
        }
    }
}

fn run(faults: Faults, rounds: u64) -> Result<Summary, Box<Violation>> {
    let start = Instant::now();
    let recorder = Recorder::new(move || Grantor::now(start));
    let grantor = Grantor { faults, start, leases: Mutex::default() };
    std::thread::scope(|threads| {
        for number in 1..=4 {
            let (grantor, log) = (&grantor, recorder.log());
            spawn_in(threads, move || work(grantor, log, number, rounds));
        }
    });
    Checker::new().check(&recorder.take())
}

/// Returns the lengths of 100 runs and a few short ones before them, which usually suffice.
fn lengths() -> impl Iterator<Item = u64> {
    [250, 500, 1_000].into_iter().chain([2_000; 100])
}

/// Runs with a fault until a violation shows.
fn fault(faults: Faults) -> Violation {
    let violation = lengths().find_map(|rounds| run(faults, rounds).err());
    *violation.expect("100 runs without a violation")
}

#[test]
fn a_correct_grantor_has_no_violation() {
    let all_reached = lengths().any(|rounds| {
        let summary =
            run(Faults::default(), rounds).unwrap_or_else(|violation| panic!("{violation}"));
        let reached = [
            summary.granted,
            summary.refused,
            summary.renewed,
            summary.renew_lost,
            summary.released,
            summary.release_lost,
            summary.checked,
            summary.check_lost,
        ];
        reached.iter().all(|count| *count > 10)
    });
    assert!(all_reached, "the threads hardly met");
}

#[test]
fn a_grant_too_early_is_found() {
    let violation = fault(Faults { ignores_deadline_on_grant: true, ..Faults::default() });
    assert!(matches!(violation, Violation::Overlap { .. }), "{violation}");
}

#[test]
fn a_check_that_reads_no_clock_is_found() {
    let violation = fault(Faults { ignores_deadline_on_check: true, ..Faults::default() });
    // A renewal that failed may have reported the end before the ticks show it.
    let found = matches!(violation, Violation::Outlived { .. } | Violation::Revived { .. });
    assert!(found, "{violation}");
}

#[test]
fn a_release_of_another_lease_is_found() {
    let violation = fault(Faults { ignores_token_on_release: true, ..Faults::default() });
    // If the next grant returns before that release does, the first sign is that it overlaps the lease that was ended.
    // Or the holder finds its lease lost before that.
    let found = matches!(
        violation,
        Violation::Taken { .. } | Violation::Overlap { .. } | Violation::LostEarly { .. }
    );
    assert!(found, "{violation}");
}

#[test]
fn tokens_that_are_not_of_one_sequence_are_found() {
    let violation = fault(Faults { tokens_by_holder: true, ..Faults::default() });
    // If the two grants overlapped, the first sign is that, or that the later token is used.
    let found = matches!(
        violation,
        Violation::TokenOrder { .. } | Violation::Taken { .. } | Violation::Overlap { .. }
    );
    assert!(found, "{violation}");
}
