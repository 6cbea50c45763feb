//! Every operation of `Leases`, `Holder` and `Lease`, beside each kind of load.

use std::any::Any;
use std::future::pending;
use std::time::{Duration, Instant};

use leasehold::metrics::Format;
use leasehold::{Holder, Lease, Leases};

use crate::{Run, TERM, leases, mean, queued};

/// Keys that no load uses.
const FREE: u64 = u64::MAX;
const HELD: u64 = u64::MAX - 1;

struct Scene {
    leases: Leases<u64>,
    /// The holder that bears the load, unless that consists of holders.
    me: Holder<u64>,
    pass: Box<dyn Fn(Duration)>,
    /// A lease of `me` on `HELD`.
    held: Lease<u64>,
    load: Vec<Box<dyn Any>>,
}

/// Adds the part of a load that has this number.
type Load = fn(&Scene, u64) -> Box<dyn Any>;

const LOADS: &[(&str, Load)] = &[
    ("leases", |it, key| Box::new(it.me.acquire(key).wait().unwrap())),
    ("holders", |it, key| Box::new(it.other().acquire(key).wait().unwrap())),
    ("own waiters", |it, _| Box::new(queued(it.me.acquire(HELD)))),
    ("waiting holders", |it, key| {
        let other = it.other();
        let request = other.acquire(HELD).timeout(TERM);
        Box::new((other.acquire(key).wait().unwrap(), queued(request)))
    }),
    ("holders in a chain", |it, key| {
        let (other, previous) = (it.other(), key.checked_sub(1).unwrap_or(HELD));
        Box::new((other.acquire(key).wait().unwrap(), queued(other.acquire(previous))))
    }),
    ("watched leases", |it, key| {
        let mut lease = it.me.acquire(key).wait().unwrap();
        lease.renew_for(TERM).unwrap();
        Box::new((queued(lease.ended()), lease))
    }),
    ("reported leases", |it, key| {
        let reports = (key == 0).then(|| (it.leases.ends_bounded(100), it.leases.record(100)));
        Box::new((it.me.acquire(key).wait().unwrap(), reports))
    }),
    ("permits", |it, key| Box::new(it.me.permit(key, 2).wait().unwrap())),
    ("readers of a key", |it, _| Box::new(it.me.as_rw().shared(0).wait().unwrap())),
    ("writers of a key", |it, number| match number {
        0 => Box::new(it.other().as_rw().exclusive(0).wait().unwrap()),
        _ => Box::new(queued(it.other().as_rw().exclusive(0))),
    }),
];

type Operation = fn(&mut Scene);

/// These must not depend on the load.
const SINGLE: &[(&str, Operation)] = &[
    ("acquire", |it| drop(it.me.acquire(FREE).wait().unwrap())),
    ("a new holder and end", |it| {
        let other = it.other();
        let _lease = other.acquire(FREE).wait().unwrap();
        other.end();
    }),
    ("if_free", |it| drop(it.me.acquire(HELD).if_free().wait().unwrap_err())),
    ("queue and cancel", |it| drop(queued(it.me.acquire(HELD).timeout(TERM)))),
    ("max_waiters", |it| {
        drop(queued(it.me.acquire(HELD).max_waiters(1 << 20)));
        let _reader = it.me.as_rw().shared(0).if_free().wait();
        drop(queued(it.me.as_rw().exclusive(0).max_waiters(1 << 20)));
    }),
    ("hand over", |it| {
        let lease = it.other().acquire(FREE).wait().unwrap();
        let request = queued(it.me.acquire(FREE));
        drop(lease);
        drop(request.wait().unwrap());
    }),
    ("reacquire", |it| it.held = it.me.reacquire(HELD).wait().unwrap()),
    ("acquire_all", |it| drop(it.me.acquire_all([FREE, FREE - 2]).wait().unwrap())),
    ("exclusive_all", |it| drop(it.me.as_rw().exclusive_all([FREE, FREE - 2]).wait().unwrap())),
    ("run, renew_until and release", |it| {
        let mut lease = it.me.acquire(FREE).wait().unwrap();
        drop(queued(Box::pin(lease.run(async |lease| lease.renew_until(pending::<()>()).await))));
        lease.release().unwrap();
    }),
    ("renew, check and watch", |it| {
        (it.pass)(Duration::from_micros(1));
        it.held.renew_for(TERM).and(it.held.renew()).and(it.held.watch().check()).unwrap();
        drop(queued(it.held.ended()));
    }),
    ("permit", |it| drop(it.me.permit(0, 2).wait().unwrap())),
    ("shared and exclusive", |it| {
        let _reader = it.me.as_rw().shared(FREE).wait().unwrap();
        drop((it.me.as_rw().shared(0).if_free().wait(), queued(it.me.as_rw().exclusive(FREE))));
    }),
    ("owner", |it| drop(it.leases.owner(HELD).wait().unwrap().unwrap())),
    ("owners and revoke_owners", |it| {
        let _permit = it.me.permit(FREE, 1).wait().unwrap();
        drop((it.leases.owners(FREE).wait(), it.leases.revoke_owners(FREE, TERM)));
    }),
    ("revoke", |it| {
        let _lease = it.me.acquire(FREE).wait().unwrap();
        drop(it.leases.revoke(FREE, TERM));
    }),
];

/// These may visit the present load, but not a past one.
const REPORTS: &[(&str, Operation)] = &[
    ("stats", |it| drop(it.leases.stats().to_text(Format::Prometheus))),
    ("holdings", |it| drop(it.leases.holdings())),
    ("owners of a key", |it| drop(it.leases.owners(0).wait())),
    ("readers of a key", |it| drop(it.leases.as_rw().owners(0).wait())),
    ("deadlocks", |it| drop(it.leases.deadlocks())),
    ("ends", |it| drop(it.leases.ends())),
    ("record", |it| drop(it.leases.record(100))),
];

/// These end the load, so they run once.
const FINAL: &[(&str, Operation)] = &[
    ("drop", |it| it.load.clear()),
    ("expire", |it| (it.pass)(TERM * 4)),
    ("end", |it| it.me.end()),
    ("revoke_owners", |it| drop(it.leases.revoke_owners(0, TERM))),
    ("revoke readers", |it| drop(it.leases.as_rw().revoke(0, TERM))),
    ("revoke_all", |it| drop(it.leases.revoke_all(TERM))),
    ("close", |it| drop(it.leases.close())),
];

impl Scene {
    fn new(load: Load, size: u32) -> Self {
        let (leases, pass) = leases();
        let me = leases.holder("me", TERM);
        let held = me.acquire(HELD).wait().unwrap();
        let mut scene = Self { leases, me, pass: Box::new(pass), held, load: Vec::new() };
        scene.load = (0..size.into()).map(|number| load(&scene, number)).collect();
        scene
    }

    fn after(load: Load, size: u32) -> Self {
        Self { load: Vec::new(), ..Self::new(load, size) }
    }

    fn other(&self) -> Holder<u64> {
        self.leases.holder("other", TERM)
    }

    /// Repeats an operation for a millisecond. The first call is not timed, as it may clean up after the load.
    fn time(mut self, operation: Operation) -> Duration {
        operation(&mut self);
        let (start, mut count) = (Instant::now(), 0);
        while count == 0 || start.elapsed().as_millis() < 1 {
            operation(&mut self);
            count += 1;
        }
        start.elapsed() / count
    }
}

pub(crate) fn measure(run: &mut Run) {
    for &(what, load) in LOADS {
        run.measure(&format!("adding each of n {what}"), |n| mean(1, |_| Scene::new(load, n)) / n);
        for &(name, operation) in SINGLE {
            run.measure(&format!("{name}, beside n {what}"), |n| {
                Scene::new(load, n).time(operation)
            });
        }
        for &(name, operation) in REPORTS {
            let time = |n| Scene::new(load, n).time(operation) * 1_000 / n;
            run.measure(&format!("{name}, per 1,000 of n {what}"), time);
        }
        for &(name, operation) in FINAL {
            run.measure(&format!("{name}, per 1,000 of n {what}"), |n| {
                let mut scene = Scene::new(load, n);
                mean(1, |_| operation(&mut scene)) * 1_000 / n
            });
        }
        for &(name, operation) in SINGLE.iter().chain(REPORTS) {
            run.measure(&format!("{name}, after n {what}"), |n| {
                Scene::after(load, n).time(operation)
            });
        }
    }
}
