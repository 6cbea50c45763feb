//! The random operations in a table that is swept, with random budgets and long pauses. Each end that the table reports
//! is compared with the model.
//!
//! - 18, 19, 27: the clock jumps and steps back between sweeps.
//! - 45: each lease has one end, with the right cause, holder and times.

use leasehold::table::{Causes, EndCause, EndEvent, Lost, Subscription};

use super::{FRESH, Newest, Simulation, Stand, micros};
use crate::support::ends::{received, sweep_all};
use crate::support::table::*;

struct Followed {
    all: Simulation,
    ends: Subscription<u64>,
    reported: u64,
    /// The number of steps until the next sweep.
    suspended: u64,
}

impl Followed {
    fn new(seed: u64) -> Self {
        let all = Simulation::with(seed, |setup| setup.sweep_by_hand().events(Causes::ALL));
        let ends = all.table.subscribe(1 << 12).unwrap();
        Self { all, ends, reported: 0, suspended: 0 }
    }

    fn step(&mut self) {
        self.all.step();
        self.follow();
        if self.suspended > 0 {
            self.suspended -= 1;
        } else if self.all.rng.one_in(100) {
            self.suspended = self.all.rng.u64(..200);
        } else if self.all.rng.one_in(4) {
            self.sweep();
        }
    }

    fn sweep(&mut self) {
        let budget = self.all.rng.u64(..5) as usize;
        let swept = self.all.table.sweep(budget).unwrap();
        assert!(swept.pages <= budget.max(1) && swept.panics == 0, "{swept:?}");
        assert!(swept.more || swept.next_in != Some(std::time::Duration::ZERO), "{swept:?}");
        let before = self.all.counts.expirations;
        self.follow();
        assert!(
            self.all.counts.expirations - before >= swept.expired,
            "it ended {}",
            swept.expired
        );
    }

    /// Compares the ends that were reported since the last step with the model.
    fn follow(&mut self) {
        let list = received(&mut self.ends);
        self.reported += list.len() as u64;
        for ended in &list {
            if ended.key >= FRESH {
                assert_eq!((ended.cause, ended.holder), (EndCause::Released, Some(holder(9999))));
            } else {
                self.judge(ended);
            }
        }
        // Every lease that ended was reported.
        if let Some((key, lease)) = self.all.replaced.take() {
            assert!(lease.reported, "the end of {lease:?} on {key}");
        }
        for (key, lease) in &self.all.model {
            let is_over = matches!(lease.stand, Stand::Ended(_));
            assert_eq!(lease.reported, is_over, "the end of {lease:?} on {key}");
        }
        assert_eq!(self.ends.lost(), 0);
    }

    fn judge(&mut self, ended: &EndEvent<u64>) {
        let now = self.all.now();
        let is_it = |lease: &Newest| lease.token == ended.token;
        let replaced = self.all.replaced.as_mut();
        let replaced = replaced.filter(|(key, lease)| *key == ended.key && is_it(lease));
        let (lease, expected) = match replaced {
            Some((_, lease)) if lease.is_valid(now) => (lease, EndCause::Taken),
            Some((_, lease)) => (lease, EndCause::Expired),
            None => {
                let lease = self.all.model.get_mut(&ended.key).expect("it was granted");
                assert!(is_it(lease), "{ended:?} is of the past: {lease:?}");
                let expected = match lease.stand {
                    Stand::Ended(Lost::Released) => EndCause::Released,
                    Stand::Ended(Lost::Revoked) => EndCause::Revoked,
                    Stand::Ended(_) => EndCause::Expired,
                    // No operation ended it, but a sweep or the replacement of its page.
                    _ => {
                        assert!(now > lease.deadline, "{ended:?} at {now}: {lease:?}");
                        lease.stand = Stand::Ended(Lost::Expired);
                        self.all.counts.expirations += 1;
                        EndCause::Expired
                    }
                };
                (lease, expected)
            }
        };
        assert!(!std::mem::replace(&mut lease.reported, true), "{ended:?} was reported before");
        assert_eq!((ended.cause, ended.holder), (expected, Some(lease.holder)));
        let expired = expected == EndCause::Expired;
        let end = if expired { lease.deadline } else { now };
        assert_eq!(
            ended.held_for,
            Some(micros(end.saturating_sub(lease.granted))),
            "{lease:?} at {now}"
        );
        assert_eq!(ended.late, micros(now.saturating_sub(end)), "{lease:?} at {now}");
    }

    fn finish(mut self) {
        self.all.clock.advance(2 * TERM_MAX + DAY);
        sweep_all(&self.all.table, 3);
        self.follow();
        let open = self.all.model.values().filter(|lease| !lease.reported).count();
        let stats = self.all.table.stats();
        assert_eq!((open, self.reported), (0, stats.grants), "one end for each grant");
        self.all.latest = self.all.latest.max(self.all.now());
        self.all.finish();
    }
}

#[test]
fn inv_45_each_lease_has_the_end_that_the_model_says() {
    for_seeds(if full() { 20_000 } else { 48 }, |seed| {
        let mut simulation = Followed::new(seed);
        for _ in 0..600 {
            simulation.step();
        }
        simulation.finish();
    });
}

#[test]
#[should_panic(expected = "it was granted")]
fn inv_45_the_end_of_a_lease_that_the_model_does_not_know_is_noticed() {
    let mut simulation = Followed::new(1);
    drop(simulation.all.table.try_acquire(&7777, holder(1), TERM).unwrap());
    simulation.follow();
}
