//! Records the calls of threads, and checks their histories: no two valid leases on a resource at any tick, tokens that
//! increase, and no successful check after the end (invariants 1, 2, 3, 4 and 17).
//!
//! The clock is real, so that threads meet at deadlines. The rules hold for any timing. A run without races would show
//! nothing, so the test also checks that each kind of event occurred.

use std::time::{Duration, Instant};

use crate::support::table::{OwnedLease, Owning, OwningResource, for_seeds, full};
use crate::support::threads::spawn_in;
use leasehold::clock::{Clock, QuantaClock};
use leasehold::table::{HolderId, LeaseTable, RenewError, Resource, Revoke, TryAcquireError};
use leasehold::testing::history::{Checker, Log, Outcome, Recorder, Summary};

type Table = LeaseTable<u64>;

const THREADS: u64 = 4;
const KEYS: u64 = 3;
const TERM: Duration = Duration::from_micros(60);
const GRACE: Duration = Duration::from_micros(20);
/// Readings of the counter on two cores may differ by a tick or two.
const SLACK: u64 = 4;

struct Worker<'a> {
    table: &'a Table,
    resources: &'a [Resource<u64>],
    log: Log,
    me: HolderId,
    term_ticks: u64,
    grace_ticks: u64,
    rng: fastrand::Rng,
}

impl Worker<'_> {
    fn draw(&mut self, below: u64) -> u64 {
        self.rng.u64(..below)
    }

    fn acquire(&mut self, key: u64) -> Option<OwnedLease<u64>> {
        let by_key = self.draw(2) == 0;
        let call = self.log.begin(key, self.me);
        let answer = if by_key {
            self.table.try_acquire_owned(&key, self.me, TERM)
        } else {
            self.resources[key as usize].try_acquire_owned(self.me, TERM)
        };
        let outcome = match &answer {
            Ok(lease) => Outcome::Granted { token: lease.token(), term_ticks: self.term_ticks },
            Err(TryAcquireError::Held(held)) => Outcome::Refused { by: Some(held.token) },
            Err(other) => panic!("{other}"),
        };
        self.log.end(call, outcome);
        answer.ok()
    }

    fn use_it(&mut self, key: u64, lease: &OwnedLease<u64>) {
        let token = lease.token();
        for _ in 0..self.draw(4) {
            let call = self.log.begin(key, self.me);
            let ok = lease.check().is_ok();
            let outcome =
                if ok { Outcome::Checked { token } } else { Outcome::CheckLost { token } };
            self.log.end(call, outcome);
        }
        for _ in 0..self.draw(3) {
            let call = self.log.begin(key, self.me);
            let outcome = match lease.renew(TERM) {
                Ok(()) => Outcome::Renewed { token, term_ticks: self.term_ticks },
                Err(RenewError::Lost(_)) => Outcome::RenewLost { token },
                Err(_) => Outcome::RenewRefused { token },
            };
            self.log.end(call, outcome);
        }
    }

    fn end(&mut self, key: u64, lease: OwnedLease<u64>) {
        let token = lease.token();
        match self.draw(4) {
            // The lease expires. There is no call, so nothing is recorded.
            0 => {
                core::mem::forget(lease);
                if cfg!(leasehold_tiny) {
                    self.me = HolderId::mint();
                }
            }
            1 => {
                let call = self.log.begin(key, self.me);
                drop(lease);
                self.log.end(call, Outcome::Dropped { token });
            }
            _ => {
                let call = self.log.begin(key, self.me);
                let outcome = match lease.release() {
                    Ok(()) => Outcome::Released { token },
                    Err(_) => Outcome::ReleaseLost { token },
                };
                self.log.end(call, outcome);
            }
        }
    }

    fn revoke(&mut self, key: u64) {
        let now = self.draw(2) == 0;
        let call = self.log.begin(key, self.me);
        let how = if now { Revoke::Now } else { Revoke::After(GRACE) };
        let Ok(info) = self.table.revoke(&key, how) else { return };
        let token = info.token;
        let grace_ticks = self.grace_ticks;
        let closing = Outcome::Closing { token, grace_ticks };
        self.log.end(call, if now { Outcome::Revoked { token } } else { closing });
    }

    fn round(&mut self) {
        let key = self.draw(KEYS);
        if let Some(lease) = self.acquire(key) {
            self.use_it(key, &lease);
            self.end(key, lease);
        }
        if self.draw(16) == 0 {
            self.revoke(key);
        }
    }
}

fn record(seed: u64, run: Duration) -> Summary {
    // Other resources share the pages. They come and go, so that the pages are replaced all the time.
    let table: Table = LeaseTable::builder().shards(1).retention(Duration::ZERO).build().unwrap();
    let resources: Vec<_> = (0..KEYS).map(|key| table.resource(&key).unwrap()).collect();
    let rate = table.clock().rate();
    let clock = table.clone();
    let recorder = Recorder::new(move || clock.clock().now());
    std::thread::scope(|s| {
        for n in 1..=THREADS {
            let mut worker = Worker {
                table: &table,
                resources: &resources,
                log: recorder.log(),
                me: HolderId::new(n).unwrap(),
                term_ticks: rate.ticks_floor(TERM),
                grace_ticks: rate.ticks_floor(GRACE),
                rng: fastrand::Rng::with_seed(seed * THREADS + n),
            };
            spawn_in(s, move || {
                let until = Instant::now() + run;
                let mut filler = n << 32;
                // The machine may stall until then.
                while Instant::now() < until || filler < (n << 32) + 2000 {
                    worker.round();
                    filler += 1;
                    drop(worker.table.try_acquire(&filler, worker.me, TERM));
                }
            });
        }
    });
    assert!(table.stats().evictions > 0, "pages were replaced");
    let events = recorder.take();
    Checker::new().slack(SLACK).check(&events).unwrap_or_else(|violation| panic!("{violation}"))
}

#[test]
fn inv_01_recorded_histories_are_explained_by_one_lease_at_a_time() {
    for_seeds(if full() { 60 } else { 3 }, |seed| {
        let summary = record(seed, Duration::from_millis(200));
        println!("{summary}");
        assert!(summary.granted > 1_000 && summary.refused > 0, "{summary}");
        assert!(summary.check_lost + summary.renew_lost > 0, "some were lost: {summary}");
    });
}

/// Checks that the checker notices a fault in the events of a table.
#[test]
fn a_recorder_whose_time_stands_still_finds_an_overlap() {
    let clock = QuantaClock::new();
    let start = clock.now();
    // For this recorder time stands still, so that every takeover looks like an overlap.
    let recorder: Recorder = Recorder::new(move || start);
    let table: Table = LeaseTable::new();
    let mut log = recorder.log();
    for n in 1..=2 {
        let me = HolderId::new(n).unwrap();
        let call = log.begin(1, me);
        // A few ticks of any clock.
        let lease = table.try_acquire(&1, me, Duration::from_micros(10)).unwrap();
        log.end(call, Outcome::Granted { token: lease.token(), term_ticks: 1_000 });
        core::mem::forget(lease);
        std::thread::sleep(Duration::from_millis(1));
    }
    log.finish();
    assert!(Checker::new().check(&recorder.take()).is_err());
}
