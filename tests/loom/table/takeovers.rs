//! Takeovers and calls by key in a peek, against other calls on the same lease.
//!
//! Each model runs for an integer, for a key that needs a linked peek, and for a `Resource`. Those against a restart of
//! the page are in `restarts`.

use std::time::Duration;

use leasehold::Token;
use leasehold::clock::ManualClock;
use leasehold::table::{EndCause, Grant, LeaseTable, Lost, RenewError, Resource, Revoke};

use super::stalling::pins;
use super::waiters::pass_term;
use crate::owned::Owning;
use crate::stalls::at_each_load;
use crate::support::{AnyKey, Identity, Name, TERM, Table, explore, holder};

/// A term that outlasts every model.
const LONG: Duration = Duration::from_secs(1);

/// How a request finds its slot.
#[derive(Clone, Copy)]
enum By {
    Key,
    Resource,
}

/// Runs a model for each kind of request.
macro_rules! for_each_request {
    ($model:ident $(, $argument:expr)*) => {
        $model::<u64>(By::Key $(, $argument)*);
        $model::<Name>(By::Key $(, $argument)*);
        $model::<u64>(By::Resource $(, $argument)*);
    };
}

/// A table that knows one key. Its slot has stamps for two leases.
#[derive(Clone)]
struct Scene<K: AnyKey> {
    table: Table<K>,
    clock: ManualClock,
    key: K,
    resource: Resource<K, Identity, ManualClock>,
    by: By,
}

impl<K: AnyKey> Scene<K> {
    fn new(by: By) -> Self {
        let clock = ManualClock::new();
        let builder = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let table: Table<K> = builder.retention(LONG).sweep_by_hand().build().unwrap();
        let key = K::from(1);
        let resource = table.resource(&key).unwrap();
        Self { table, clock, key, resource, by }
    }

    /// Requests the key, and keeps its lease.
    fn request(&self, who: u64, term: Duration) -> Option<Grant> {
        let lease = match self.by {
            By::Key => self.table.try_acquire(&self.key, holder(who), term),
            By::Resource => self.resource.try_acquire(holder(who), term),
        };
        lease.ok().map(|lease| lease.into_grant())
    }

    /// Grants the key to holder 1, and lets that lease expire.
    fn expired_lease(&self) -> Token {
        let token = self.request(1, TERM).unwrap().token();
        pass_term(&self.clock);
        token
    }

    /// Returns a request of holder 2 that begins when the first lease has expired.
    fn late_request(&self) -> impl FnOnce() -> Option<Grant> + use<K> {
        let scene = self.clone();
        move || {
            pass_term(&scene.clock);
            scene.request(2, LONG)
        }
    }

    #[track_caller]
    fn assert_held_by(&self, who: u64, token: Token) {
        let info = self.table.inspect(&self.key).expect("it is held");
        assert_eq!((info.holder, info.token), (Some(holder(who)), token));
    }

    /// Returns the numbers of grants, releases and expirations.
    fn counts(&self) -> [u64; 3] {
        let stats = self.table.stats();
        [stats.grants, stats.releases, stats.expirations]
    }
}

/// The other models would also pass under a pin, so this checks that their scene leads to a peek.
#[test]
fn a_takeover_and_the_calls_by_key_need_no_pin() {
    fn model<K: AnyKey>(by: By) {
        explore(0, &["peeked"], move |outcomes| {
            let scene = Scene::<K>::new(by);
            scene.expired_lease();
            let racer = move || {
                let Scene { table, key, .. } = &scene;
                assert!(!pins(table, || _ = scene.request(2, TERM).unwrap()));
                let token = table.inspect(key).unwrap().token;
                for term in [LONG, TERM] {
                    assert!(!pins(table, || table.renew_by_key(key, token, term).unwrap()));
                }
                assert!(!pins(table, || table.release_by_key(key, token).unwrap()));
                assert!(pins(table, || _ = table.revoke(key, Revoke::Now)), "a pin is detected");
            };
            outcomes.race([Box::new(racer)]);
            outcomes.reach("peeked");
        });
    }
    for_each_request!(model);
}

/// How a holder names its lease.
#[derive(Clone, Copy)]
enum With {
    Guard,
    Token,
}

fn against_a_renewal<K: AnyKey>(by: By, with: With) {
    explore(2, &["renewed", "taken over"], move |outcomes| {
        let scene = Scene::<K>::new(by);
        let Scene { table, key, .. } = scene.clone();
        let lease = table.try_acquire_owned(&key, holder(1), TERM).unwrap();
        let token = lease.token();
        let renew = move || {
            let renewed = match with {
                With::Guard => lease.renew(LONG),
                With::Token => table.renew_by_key(&key, token, LONG),
            };
            lease.into_grant();
            renewed
        };
        match outcomes.race_two(renew, scene.late_request()) {
            (Ok(()), None) => {
                scene.assert_held_by(1, token);
                assert_eq!(scene.counts(), [1, 0, 0]);
                outcomes.reach("renewed");
            }
            (Err(RenewError::Lost(_)), Some(next)) => {
                scene.assert_held_by(2, next.token());
                assert_eq!(scene.counts(), [2, 0, 1]);
                outcomes.reach("taken over");
            }
            both => panic!("exactly one must succeed: {both:?}"),
        }
    });
}

#[test]
fn takeover_against_a_renewal() {
    for_each_request!(against_a_renewal, With::Guard);
}

#[test]
fn takeover_against_a_renewal_by_key() {
    for_each_request!(against_a_renewal, With::Token);
}

/// The request is granted either way, and the first lease ends exactly once.
fn against_a_release<K: AnyKey>(by: By, with: With) {
    explore(2, &["released", "taken over"], move |outcomes| {
        let scene = Scene::<K>::new(by);
        let Scene { table, key, .. } = scene.clone();
        let lease = table.try_acquire_owned(&key, holder(1), TERM).unwrap();
        let release = move || match with {
            With::Guard => lease.release(),
            With::Token => table.release_by_key(&key, lease.into_grant().token()),
        };
        let (released, next) = outcomes.race_two(release, scene.late_request());
        scene.assert_held_by(2, next.unwrap().token());
        let (counts, outcome) = match released {
            Ok(()) => ([2, 1, 0], "released"),
            Err(Lost::GrantedAgain { .. }) => ([2, 0, 1], "taken over"),
            Err(other) => panic!("{other:?}"),
        };
        assert_eq!(scene.counts(), counts);
        outcomes.reach(outcome);
    });
}

#[test]
fn takeover_against_a_release() {
    for_each_request!(against_a_release, With::Guard);
}

#[test]
fn takeover_against_a_release_by_key() {
    for_each_request!(against_a_release, With::Token);
}

#[test]
fn takeover_against_a_takeover() {
    fn model<K: AnyKey>(by: By) {
        explore(2, &["2", "3"], move |outcomes| {
            let scene = Scene::<K>::new(by);
            let expired = scene.expired_lease();
            let [one, other] = [2, 3].map(|who| {
                let scene = scene.clone();
                move || scene.request(who, TERM).map(|grant| (who, grant.token()))
            });
            let (one, other) = outcomes.race_two(one, other);
            let (who, token) = one.xor(other).expect("exactly one is granted");
            assert!(token > expired);
            scene.assert_held_by(who, token);
            assert_eq!((scene.counts(), scene.table.stats().refusals), ([2, 0, 1], 1));
            outcomes.reach(who);
        });
    }
    for_each_request!(model);
}

/// A winner that stalls before it stores its id must not overwrite the next winner's (invariant P8).
#[test]
fn takeover_before_the_last_holder_is_stored() {
    fn model<K: AnyKey>(by: By, end: fn(&Scene<K>)) {
        at_each_load(move |stall| {
            let scene = Scene::<K>::new(by);
            let other = scene.clone();
            let rival = stall.spawn(move || {
                other.table.inspect(&other.key)?;
                end(&other);
                Some(other.request(2, LONG).unwrap().token())
            });
            scene.request(1, TERM).unwrap();
            if let Some(token) = rival.join() {
                scene.assert_held_by(2, token);
            }
        });
    }
    for_each_request!(model, |scene| pass_term(&scene.clock));
    for_each_request!(model, |scene| _ = scene.table.revoke(&scene.key, Revoke::Now).unwrap());
}

/// A lease that is still in its slot when `subscribe` returns has its expiry reported.
#[test]
fn takeover_against_the_first_subscription() {
    fn model<K: AnyKey>(by: By) {
        explore(2, &["reported", "too early"], move |outcomes| {
            let scene = Scene::<K>::new(by);
            let expired = scene.expired_lease();
            let (taker, Scene { table, key, .. }) = (scene.clone(), scene.clone());
            let (next, (mut ends, was_taken)) = outcomes.race_two(
                move || taker.request(2, TERM).unwrap(),
                move || (table.subscribe(2).unwrap(), table.inspect(&key).is_some()),
            );
            let end = ends.try_recv().map(|end| (end.token, end.cause));
            assert!(end == Some((expired, EndCause::Expired)) || end.is_none() && was_taken);
            outcomes.reach(if end.is_some() { "reported" } else { "too early" });
            scene.table.release_by_key(&scene.key, next.token()).unwrap();
            assert_eq!(ends.try_recv().map(|end| end.token), Some(next.token()));
        });
    }
    for_each_request!(model);
}

/// A lease that is granted after the subscription has no waited bit. So a request must load what is reported after the
/// word, and not before.
#[test]
fn takeover_of_a_lease_that_follows_the_first_subscription() {
    // Only this request reads the clock after its search, and so can find the new lease expired.
    at_each_load(|stall| {
        let scene = Scene::<Name>::new(By::Key);
        let other = scene.clone();
        let rival = stall.spawn(move || {
            let ends = other.table.subscribe(2).unwrap();
            let first = other.request(1, TERM);
            pass_term(&other.clock);
            (ends, first)
        });
        let next = scene.request(2, LONG);
        if let ((mut ends, Some(first)), Some(_)) = (rival.join(), next) {
            assert_eq!(ends.try_recv().map(|end| end.token), Some(first.token()));
        }
    });
}

#[test]
fn release_by_key_against_the_first_subscription() {
    fn model<K: AnyKey>() {
        at_each_load(|stall| {
            let scene = Scene::<K>::new(By::Key);
            let token = scene.request(1, TERM).unwrap().token();
            let Scene { table, key, .. } = scene.clone();
            let rival = stall.spawn(move || (table.subscribe(1).unwrap(), table.inspect(&key)));
            scene.table.release_by_key(&key, token).unwrap();
            let (mut ends, held) = rival.join();
            assert_eq!(ends.try_recv().map(|end| end.token), held.map(|info| info.token));
        });
    }
    model::<u64>();
    model::<Name>();
}

/// `set_term` stalls between its CAS and its schedule. The page is then due at the old deadline, so a takeover of the
/// shortened lease must schedule its own expiry.
#[test]
fn takeover_behind_a_stalled_set_term() {
    at_each_load(|stall| {
        let scene = Scene::<u64>::new(By::Key);
        let token = scene.request(1, 100 * TERM).unwrap().token();
        let other = scene.clone();
        let rival = stall.spawn(move || {
            // This also gives the thread a stripe, which a peek needs.
            _ = other.table.sweep(100).unwrap();
            other.clock.advance(2 * TERM);
            if other.request(2, TERM).is_some() {
                other.clock.advance(2 * TERM);
                assert_eq!(other.table.sweep(100).unwrap().expired, 1);
            }
        });
        _ = scene.table.set_term(&scene.key, token, TERM);
        rival.join();
    });
}
