//! The guarantees of `docs/guide.md`, each checked for every kind of lease, with distant deadlines and with timers.
//!
//! A test skips a kind only for a difference that the guide lists in its table "Differences between kinds".

mod held;
mod keys;
mod kinds;
mod model;
mod races;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use leasehold::Cause;

use self::held::Held;
use self::kinds::{Kind, Request, Subject};
use crate::support::{ALL_TIERS, RECLAIMED, TERM, TICK, Tier};

const SECOND: Duration = Duration::from_secs(1);

/// Runs a scenario for each kind, and names all kinds for which it fails.
fn for_all_but(skipped: &[Kind], scenario: &dyn Fn((Kind, Tier))) {
    let leases = ALL_TIERS.map(|tier| Kind::LEASES.map(|kind| (kind, tier)));
    let kinds = leases.into_iter().flatten().chain(Kind::LOCKS.map(|kind| (kind, Tier::Distant)));
    let kinds = kinds.filter(|(kind, _)| !skipped.contains(kind));
    let failed: Vec<_> =
        kinds.filter(|&kind| catch_unwind(AssertUnwindSafe(|| scenario(kind))).is_err()).collect();
    assert!(failed.is_empty(), "failed for {failed:?}");
}

fn check_with_locks(skipped: &[Kind], scenario: &dyn Fn(&Subject)) {
    for_all_but(skipped, &|kind| scenario(&Subject::new(kind)));
}

/// Runs a scenario that needs a term, a revocation, a shutdown or a report of `Leases`, none of which a lock has.
fn check_all_but(skipped: &[Kind], scenario: &dyn Fn(&Subject)) {
    check_with_locks(&[skipped, &Kind::LOCKS].concat(), scenario);
}

fn check_all(scenario: &dyn Fn(&Subject)) {
    check_all_but(&[], scenario);
}

impl Subject {
    fn acquire(&self, name: &str) -> Box<dyn Held> {
        self.start(name).0.poll().flatten().expect("the resource is free")
    }

    fn queue(&self, name: &str) -> Request {
        let mut request = self.start(name).0;
        assert!(request.poll().is_none(), "the resource is held");
        request
    }

    fn jump(&self, time: Duration) {
        self.clock.advance(time);
        self.base.sweep();
    }

    fn pass(&self, time: Duration) {
        (0..time.as_secs()).for_each(|_| self.jump(SECOND));
    }
}

#[track_caller]
fn granted(request: &mut Request) -> Box<dyn Held> {
    request.run().expect("the request was woken and is ready").expect("it succeeds")
}

#[test]
fn a_release_hands_over_with_a_larger_token() {
    check_with_locks(&[], &|it| {
        let (first, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        let (token, ended) = (first.token(), (!it.kind.is_lock()).then(|| first.ended()));
        drop(first);
        assert!(granted(&mut waiter).token() > token);
        assert!(ended.is_none_or(|mut ended| ended.poll() == Some(Cause::Released)));
    });
}

#[test]
fn each_renewal_keeps_the_lease_for_a_term() {
    check_all(&|it| {
        let (mut lease, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        for step in [TERM / 8, TERM - SECOND, SECOND, TERM - SECOND, TERM - SECOND] {
            it.pass(step);
            assert_eq!(lease.renew(), Ok(()));
            assert!(waiter.run().is_none());
        }
    });
}

#[test]
fn a_hung_holder_loses_its_lease_before_the_waiter_gets_it() {
    check_all(&|it| {
        let (mut hung, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        let mut ended = hung.ended();
        assert_eq!(ended.poll(), None);
        it.pass(RECLAIMED - SECOND);
        assert_eq!(ended.run(), Some(Cause::Expired));
        assert!(waiter.run().is_none());
        it.jump(SECOND + TICK);
        let next = granted(&mut waiter);
        assert!(next.token() > hung.token());
        assert_eq!(hung.renew(), Err(Cause::Expired));
        drop(hung);
        assert_eq!(next.check(), Ok(()));
    });
}

#[test]
fn a_leaked_lease_is_taken_over_within_a_term_and_a_quarter() {
    check_all(&|it| {
        std::mem::forget(it.acquire("ann"));
        let mut waiter = it.queue("bob");
        it.pass(RECLAIMED);
        it.jump(TICK);
        assert_eq!(granted(&mut waiter).check(), Ok(()));
    });
}

#[test]
fn background_renewals_end_at_their_limit() {
    check_all(&|it| {
        let (mut lease, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        lease.renew_for(TERM * 3).unwrap();
        it.pass(TERM * 3);
        assert!(lease.check().is_ok() && waiter.run().is_none());
        it.pass(RECLAIMED + SECOND);
        assert_eq!((granted(&mut waiter).check(), lease.check()), (Ok(()), Err(Cause::Expired)));
    });
}

#[test]
fn waiters_are_served_in_order_and_a_cancelled_one_passes_its_turn_on() {
    check_with_locks(&[Kind::Shard], &|it| {
        let mut lease = it.acquire("ann");
        let mut waiters = Vec::from(["bob", "cy", "di", "ed", "flo"].map(|name| it.queue(name)));
        for _ in 0..3 {
            drop(lease);
            assert!(waiters[1..].iter_mut().all(|later| later.run().is_none()));
            lease = granted(&mut waiters.remove(0));
        }
        drop(lease);
        // A job is delayed after its fourth drop.
        it.pass(SECOND);
        assert_eq!(waiters.remove(0).cancel(), 0);
        assert_eq!(granted(&mut waiters[0]).check(), Ok(()));
    });
}

#[test]
fn a_replaced_lease_stays_lost_when_the_clock_steps_back() {
    for back in [SECOND, SECOND * 4, SECOND * 10, RECLAIMED] {
        check_all(&|it| {
            // The holder does not look at its lease before the step.
            let (mut old, mut waiter) = (it.acquire("ann"), it.queue("bob"));
            it.pass(RECLAIMED + SECOND);
            let mut new = granted(&mut waiter);
            it.clock.step_back(back);
            assert_eq!((old.check(), old.renew()), (Err(Cause::Expired), Err(Cause::Expired)));
            assert_eq!((new.check(), new.renew()), (Ok(()), Ok(())));
        });
    }
}

#[test]
fn a_reported_loss_is_final_when_the_clock_steps_back() {
    check_all(&|it| {
        let mut lease = it.acquire("ann");
        it.clock.advance(RECLAIMED - SECOND);
        assert_eq!(lease.check(), Err(Cause::Expired));
        it.clock.step_back(TERM);
        assert_eq!((lease.check(), lease.renew()), (Err(Cause::Expired), Err(Cause::Expired)));
    });
}

/// Checks a lease that was just revoked with this grace.
fn runs_out(it: &Subject, mut lease: Box<dyn Held>, mut waiter: Request, grace: Duration) {
    assert_eq!(lease.renew(), Err(Cause::Revoked));
    it.pass(grace - SECOND);
    assert!(lease.check().is_ok() && waiter.run().is_none());
    it.pass(SECOND);
    assert_eq!(lease.check(), Err(Cause::Revoked));
    it.pass(TERM / 8);
    it.jump(TICK);
    assert!(granted(&mut waiter).token() > lease.token());
}

#[test]
fn a_revoked_holder_has_exactly_its_grace() {
    for grace in [SECOND * 5, TERM * 2] {
        // A revoked job returns to its queue no sooner than its term would have ended.
        let is_short = grace < TERM;
        let skipped = [Kind::Claim, if is_short { Kind::ClaimOnLeases } else { Kind::Claim }];
        check_all_but(&skipped, &|it| {
            let (lease, waiter) = (it.acquire("ann"), it.queue("bob"));
            let mut reply = (it.revoke)(grace);
            assert_eq!(reply.poll(), None);
            runs_out(it, lease, waiter, grace);
            assert_eq!(reply.run(), Some(true));
        });
    }
}

#[test]
fn revoke_all_reaches_the_lease_and_a_second_grace_only_shortens() {
    check_all_but(&[Kind::Claim], &|it| {
        let mut lease = it.acquire("ann");
        [TERM, SECOND * 2, TERM].into_iter().for_each(|grace| it.base.revoke_all(grace));
        it.pass(SECOND);
        assert_eq!((lease.check(), lease.renew()), (Ok(()), Err(Cause::Revoked)));
        it.pass(SECOND);
        assert_eq!(lease.check(), Err(Cause::Revoked));
    });
}

#[test]
fn a_long_grace_that_is_cut_short_frees_the_resource_within_a_term_and_a_quarter() {
    check_all_but(&[Kind::Claim], &|it| {
        let (_hung, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        it.base.revoke_all(TERM * 100);
        it.pass(TERM * 2);
        assert!(waiter.run().is_none());
        it.base.revoke_all(Duration::ZERO);
        it.pass(RECLAIMED + SECOND);
        assert_eq!(granted(&mut waiter).check(), Ok(()));
    });
}

/// Workers of these kinds get their lease when they are polled, not before.
const GRANTED_ON_POLL: [Kind; 3] = [Kind::Claim, Kind::ClaimOnLeases, Kind::Shard];

#[test]
fn a_lease_that_was_handed_over_can_be_revoked_before_it_is_collected() {
    let revocations: [fn(&Subject, Duration); 2] =
        [|it, grace| drop((it.revoke)(grace)), |it, grace| it.base.revoke_all(grace)];
    for (revoke, grace) in revocations.into_iter().flat_map(|it| [(it, SECOND * 5), (it, TERM * 2)])
    {
        check_all_but(&GRANTED_ON_POLL, &|it| {
            let (first, mut second, third) = (it.acquire("ann"), it.queue("bob"), it.queue("cy"));
            drop(first);
            revoke(it, grace);
            runs_out(it, granted(&mut second), third, grace);
        });
    }
}

#[test]
fn the_reply_to_such_a_revocation_is_ready_at_the_release() {
    for is_collected in [false, true] {
        check_all_but(&GRANTED_ON_POLL, &|it| {
            let (first, mut second) = (it.acquire("ann"), it.queue("bob"));
            drop(first);
            let mut reply = (it.revoke)(TERM);
            assert_eq!(reply.poll(), None);
            let lease = is_collected.then(|| granted(&mut second));
            assert_eq!(reply.run(), None);
            drop((lease, second));
            assert_eq!(reply.run(), Some(true));
        });
    }
}

#[test]
fn the_reply_to_such_a_revocation_follows_a_shorter_grace() {
    let revocations: [fn(&Subject); 2] =
        [|it| drop((it.revoke)(SECOND)), |it| it.base.revoke_all(SECOND)];
    for revoke_again in revocations {
        check_all_but(&GRANTED_ON_POLL, &|it| {
            let (first, _never_polled) = (it.acquire("ann"), it.queue("bob"));
            drop(first);
            let mut reply = (it.revoke)(TERM * 100);
            assert_eq!(reply.poll(), None);
            revoke_again(it);
            assert_eq!(reply.run(), None);
            it.pass(TERM);
            assert_eq!(reply.run(), Some(true));
        });
    }
}

#[test]
fn closing_fails_requests_and_lets_the_holder_finish() {
    // Closing a group also revokes its shards.
    check_all_but(&[Kind::Shard], &|it| {
        let (mut lease, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        (it.close)();
        assert!(matches!(waiter.run(), Some(None)));
        it.pass(TERM / 2);
        assert_eq!(lease.renew(), Ok(()));
        drop(lease);
        assert!(matches!(it.start("cy").0.poll(), Some(None)));
    });
    let shard = Subject::new((Kind::Shard, Tier::Distant));
    let (mut lease, mut waiter) = (shard.acquire("ann"), shard.queue("ann"));
    (shard.close)();
    assert!(matches!(waiter.run(), Some(None)));
    assert_eq!((lease.check(), lease.renew()), (Ok(()), Err(Cause::Revoked)));
}

#[test]
fn closing_the_table_fails_waiters_at_once() {
    check_all(&|it| {
        let (lease, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        it.base.close_table();
        assert!(matches!(waiter.run(), Some(None)));
        assert_eq!(lease.check(), Ok(()));
    });
}

#[test]
fn ending_a_worker_ends_its_lease_and_its_request() {
    check_all(&|it| {
        let (mut request, end) = it.start("ann");
        let lease = request.poll().flatten().unwrap();
        end();
        assert_eq!(lease.check(), Err(Cause::HolderEnded));
    });
    check_all_but(&[Kind::Shard], &|it| {
        let mut workers = ["ann", "bob", "cy", "di"].map(|name| it.start(name));
        let _leases = workers.each_mut().map(|(request, _)| request.poll());
        (workers[2].1)();
        assert!(matches!(workers[2].0.run(), Some(None)));
        (workers[0].1)();
        assert_eq!(granted(&mut workers[1].0).check(), Ok(()));
    });
}

#[test]
fn reports_show_the_holder_its_waiters_and_each_end() {
    check_all_but(&[Kind::Claim], &|it| {
        let mut report = it.base.watch();
        let (hung, mut waiter) = (it.acquire("ann"), it.queue("bob"));
        let waiting = (!GRANTED_ON_POLL.contains(&it.kind)).then(|| "bob".to_owned());
        let holding = ("ann".to_owned(), hung.token(), it.kind.mode(), Vec::from_iter(waiting));
        assert_eq!(report().holdings, [holding]);
        it.pass(RECLAIMED + SECOND);
        let token = granted(&mut waiter).token();
        let report = report();
        assert_eq!(report.ends, [(hung.token(), Cause::Expired), (token, Cause::Released)]);
        for (token, end) in [(hung.token(), "expired"), (token, "released")] {
            let token = format!(r#""token":"{token}""#);
            let is_it = |span: &str| span.contains(&token) && span.contains(end);
            assert!(report.trace.lines().any(is_it), "{}", report.trace);
        }
    });
}

#[test]
fn reports_leave_out_a_lease_that_expired_unnoticed() {
    // A renewal stores the time of the grant, which then outlives the lease.
    for renews in [false, true] {
        check_all_but(&[Kind::Claim], &|it| {
            let mut hung = it.acquire("ann");
            it.pass(TERM / 2);
            assert!(!renews || hung.renew().is_ok());
            let stats = it.base.stats();
            assert!(stats.held >= 1 && stats.longest_held == Some(TERM / 2), "{stats:?}");
            it.jump(TERM * 100);
            let stats = it.base.stats();
            assert!(stats.expirations >= 1, "{stats:?}");
            assert_eq!((stats.held, stats.longest_held), (0, None));
            assert_eq!(it.base.watch()().holdings, []);
        });
    }
}
