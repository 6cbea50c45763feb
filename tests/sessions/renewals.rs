//! The [stalls](super::stall) of the search, applied to the renewals of `LeaseTable` and `Leases`.
//!
//! A renewal that succeeds protects its lease for a term from the start of its call, however old another call's reading of
//! the clock is. A lease that its holder has seen lost, or that a rival has taken, stays lost.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::table::{HolderId, LeaseGuard};

use super::stall::{Stalling, place, stall};
use crate::support::erased::{AnyHash, AnyTable, mix, on_clock};
use crate::support::schedules::for_seeds;

/// In seconds.
const TERM_SECS: u64 = 8;
const TERM: Duration = Duration::from_secs(TERM_SECS);

/// A lease, what can be done to it, and what has been seen of it.
struct Scene {
    clock: ManualClock,
    table: AnyTable,
    /// Each of these returns whether it succeeded. Only a table's lease can be renewed by two calls at once.
    renew_again: Option<Box<dyn Fn() -> bool>>,
    check: Box<dyn Fn() -> bool>,
    take_over: Box<dyn Fn() -> bool>,
    now: Cell<u64>,
    valid_until: Cell<u64>,
    lost_at: Cell<Option<u64>>,
}

impl Scene {
    fn renew(&self, call: &mut dyn FnMut() -> bool) {
        let began = self.now.get();
        let was_lost = self.lost_at.get().is_some();
        if call() {
            assert!(!was_lost, "a lost lease was renewed");
            self.valid_until.set(self.valid_until.get().max(began + TERM_SECS));
            let lost_at = self.lost_at.get();
            assert!(lost_at.is_none_or(|at| at >= began + TERM_SECS), "lost at {lost_at:?}");
        } else {
            self.lose();
        }
    }

    fn lose(&self) {
        assert!(self.now.get() >= self.valid_until.get(), "the lease was lost early");
        self.lost_at.set(self.lost_at.get().or(Some(self.now.get())));
    }

    fn check(&self) {
        if (self.check)() {
            assert_eq!(self.lost_at.get(), None, "a lost lease is valid again");
        } else {
            self.lose();
        }
    }

    fn pass(&self, seconds: u64) {
        self.clock.advance(Duration::from_secs(seconds));
        self.now.set(self.now.get() + seconds);
    }

    fn run_others(&self, rng: &mut Rng) {
        for _ in 0..rng.u8(1..4) {
            self.pass(rng.u64(..6));
            match (rng.u8(..4), &self.renew_again) {
                (0, Some(renew)) => self.renew(&mut || renew()),
                (1, _) if (self.take_over)() => self.lose(),
                (2, _) => _ = self.table.sweep(usize::MAX),
                _ => self.check(),
            }
        }
        self.pass(rng.u64(..6));
    }
}

/// Makes a lease of a table, and returns its scene with the renewal that is to stall.
type SetUp = dyn Fn(Scene) -> (Scene, Box<dyn FnMut() -> bool>);

fn search(set_up: &SetUp) {
    let stall_once = |seed, nth| {
        let clock = ManualClock::new();
        let hasher = AnyHash::new(|key| (place(), mix(key)).1);
        let table = on_clock(Stalling(clock.clone())).hasher(hasher).shards(1).sweep_by_hand();
        let (scene, mut renew) = set_up(Scene {
            clock,
            table: table.build().unwrap(),
            renew_again: None,
            check: Box::new(|| true),
            take_over: Box::new(|| false),
            now: Cell::new(0),
            valid_until: Cell::new(TERM_SECS),
            lost_at: Cell::new(None),
        });
        let scene = Rc::new(scene);
        let mut rng = Rng::with_seed(seed);
        scene.pass(rng.u64(..TERM_SECS));
        let others = scene.clone();
        let meanwhile = move || others.run_others(&mut rng);
        let ((), has_stalled) = stall(nth, meanwhile, || scene.renew(&mut renew));
        for _ in 0..TERM_SECS + 2 {
            scene.check();
            scene.pass(1);
        }
        assert!(!(scene.check)(), "the lease has outlasted its term");
        has_stalled
    };
    for_seeds(300, |seed| assert!((1..).take_while(|&nth| stall_once(seed, nth)).count() > 0));
}

#[test]
fn stalled_renewals_of_a_table() {
    for way in ["guard", "grant", "key", "term"] {
        search(&move |scene| {
            let acquire = |table: &AnyTable| {
                table.try_acquire(&1, HolderId::mint(), TERM).map(|lease| lease.into_grant())
            };
            let grant = acquire(&scene.table).unwrap();
            let token = scene.table.check(grant).unwrap();
            let [first, second, third, rival] = [(); 4].map(|()| scene.table.clone());
            let renew = move || match way {
                "guard" => LeaseGuard::from_grant(&first, grant).is_ok_and(|lease| {
                    let is_renewed = lease.renew(TERM).is_ok();
                    _ = lease.into_grant();
                    is_renewed
                }),
                "grant" => first.renew(grant, TERM).is_ok(),
                "key" => first.renew_by_key(&1, token, TERM).is_ok(),
                _ => first.set_term(&1, token, TERM).is_ok(),
            };
            let scene = Scene {
                renew_again: Some(Box::new(move || second.renew(grant, TERM).is_ok())),
                check: Box::new(move || third.check(grant).is_ok()),
                take_over: Box::new(move || acquire(&rival).is_ok()),
                ..scene
            };
            (scene, Box::new(renew))
        });
    }
}

#[test]
fn stalled_renewals_of_leases() {
    for has_fast_path in [false, true] {
        search(&move |scene| {
            let leases = match has_fast_path {
                true => Leases::with_private_table(&scene.table),
                false => scene.table.clone().into(),
            };
            let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
            let watch = lease.watch();
            let rival = leases.holder("bob", TERM);
            let scene = Scene {
                check: Box::new(move || watch.check().is_ok()),
                take_over: Box::new(move || rival.acquire(1).if_free().wait().is_ok()),
                ..scene
            };
            (scene, Box::new(move || lease.renew().is_ok()))
        });
    }
}
