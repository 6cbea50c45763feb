//! The operations of registries, elections, shards, read leases, job queues and recordings.

use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use leasehold::claims::Claims;
use leasehold::leadership::Election;
use leasehold::reads::ReadLease;
use leasehold::registry::{Registration, Registry};
use leasehold::shards::Shards;
use leasehold::{Fence, Recording};

use crate::{TERM, leases, mean, queued};

const STEP: Duration = Duration::from_micros(100);

/// Returns the time of one operation at a size.
type Case = fn(u32) -> Duration;

pub(crate) const CASES: &[(&str, Case)] = &[
    ("register and remove, n entries", registering),
    ("set, after n watchers left", set_after_watchers_left),
    ("entries, after n entries left", snapshot_after_entries_left),
    ("one of n entries expires", expiring_in_turn),
    ("get, n entries", getting),
    ("entries, for each of n", snapshot_per_entry),
    ("one of n candidates leads", leading_in_turn),
    ("one of n shards moves", moving_a_shard),
    ("serve, after n drains left", serve_after_drains_left),
    ("one of n reads", reading),
    ("push, claim and finish, n jobs", |size| one_job(&backlog(size))),
    ("push and remove, n jobs", push_and_remove),
    ("queue metrics, n jobs", |size| queue_metrics(&backlog(size))),
    ("queue metrics, after n jobs left", queue_metrics_after_a_burst),
    ("one of n claims expires", claims_expiring_in_turn),
    ("one of n idle workers gets a job", workers_in_turn),
    ("bury, list and unbury, each of n", burying),
    ("a lease in a recording of n", recorded_lease),
    ("to_trace, for each of n entries", |size| exporting(size, Recording::to_trace)),
    ("to_svg, for each of n entries", |size| exporting(size, Recording::to_svg)),
];

fn register(registry: &Registry<u64, u32>, key: u32) -> Registration<u64, u32> {
    registry.provider("node", TERM).register(u64::from(key), key).wait().unwrap()
}

fn registering(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    mean(1_000, |_| register(&registry, size))
}

fn set_after_watchers_left(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _last = (0..size).map(|_| registry.watch()).collect::<Vec<_>>().pop();
    let entry = register(&registry, 0);
    mean(1_000, |value| entry.set(value))
}

fn snapshot_after_entries_left(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _last = (0..size).map(|key| register(&registry, key)).collect::<Vec<_>>().pop();
    mean(1_000, |_| registry.entries())
}

fn expiring_in_turn(size: u32) -> Duration {
    let (leases, pass) = leases();
    let registry = Registry::from(leases);
    let held: Vec<_> =
        (0..size).inspect(|_| pass(STEP)).map(|key| register(&registry, key)).collect();
    pass(held[0].remaining() - STEP);
    let each = mean(size, |_| pass(STEP));
    assert!(held.iter().all(|entry| entry.check().is_err()));
    each
}

fn moving_a_shard(size: u32) -> Duration {
    let shards = Shards::with_leases(size.into(), leases().0).even();
    let [mut old, mut new] = ["old", "new"].map(|name| shards.member(name, TERM));
    let mut held: Vec<_> = old.iter().take(size as usize).collect();
    let start = Instant::now();
    assert!(new.recv_timeout(Duration::ZERO).is_err());
    held.retain_mut(|shard| shard.renew().is_ok());
    held.extend(new.iter().take(size as usize / 2));
    start.elapsed() / (size / 2)
}

fn serve_after_drains_left(size: u32) -> Duration {
    let (value, holder) = (ReadLease::new(), leases::<u64>().0.holder("node", TERM));
    let former = holder.acquire(0).wait().unwrap();
    value.serve(&former, 0).unwrap();
    let reading = value.enter().unwrap();
    drop(former);
    let lease = holder.acquire(0).wait().unwrap();
    let mut drains: Vec<_> = (0..size).map(|_| Box::pin(value.drain(&lease))).collect();
    let mut cx = Context::from_waker(Waker::noop());
    assert!(drains.iter_mut().all(|drain| drain.as_mut().poll(&mut cx).is_pending()));
    drop((drains, reading));
    mean(1_000, |number| value.serve(&lease, number))
}

fn getting(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    mean(size, |key| registry.get(&u64::from(key)).unwrap())
}

fn snapshot_per_entry(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    mean(10, |_| registry.entries()) / size
}

fn reading(count: u32) -> Duration {
    let lease = leases::<u64>().0.holder("node", TERM).acquire(0).wait().unwrap();
    let value = ReadLease::new();
    value.serve(&lease, 7).unwrap();
    mean(count, |_| value.read(|number| *number).unwrap())
}

fn leading_in_turn(size: u32) -> Duration {
    let election = Election::<()>::from(leases().0);
    let campaign = || election.candidate("node", TERM).campaign(());
    let (start, first) = (Instant::now(), campaign().wait().unwrap());
    let campaigns: Vec<_> = (0..size).map(|_| queued(campaign())).collect();
    drop(first);
    for campaign in campaigns {
        let _leading = campaign.wait().unwrap();
        assert!(election.leader().is_some());
    }
    start.elapsed() / size
}

fn backlog(size: u32) -> Claims<u64, ()> {
    let jobs = Claims::from(leases().0);
    (0..size).for_each(|key| jobs.push(u64::from(key), ()).unwrap());
    jobs
}

fn one_job(jobs: &Claims<u64, ()>) -> Duration {
    let worker = jobs.worker("node", TERM);
    mean(1_000, |number| {
        jobs.push(u64::MAX - u64::from(number), ()).unwrap();
        worker.next().wait().unwrap().finish().unwrap();
    })
}

fn push_and_remove(size: u32) -> Duration {
    let jobs = backlog(size);
    mean(size, |key| (jobs.remove(u64::from(key)).unwrap(), jobs.push(u64::from(key), ()).unwrap()))
}

fn queue_metrics(jobs: &Claims<u64, ()>) -> Duration {
    mean(100, |_| (jobs.metrics(), jobs.buried()))
}

fn queue_metrics_after_a_burst(size: u32) -> Duration {
    let jobs = backlog(size);
    let claims = jobs.worker("node", TERM).next_batch(size as usize).wait().unwrap();
    claims.into_iter().for_each(|claim| claim.finish().unwrap());
    queue_metrics(&jobs)
}

fn claims_expiring_in_turn(size: u32) -> Duration {
    let (leases, pass) = leases::<u64>();
    let jobs = Claims::from(leases);
    let worker = jobs.worker("node", TERM);
    let claim = |key| {
        pass(STEP);
        jobs.push(u64::from(key), ()).unwrap();
        worker.next().wait().unwrap()
    };
    let held: Vec<_> = (0..size).map(claim).collect();
    pass(held[0].remaining() + TERM / 8);
    mean(size, |_| pass(STEP))
}

fn workers_in_turn(size: u32) -> Duration {
    let (start, jobs) = (Instant::now(), backlog(0));
    let idle: Vec<_> = (0..size).map(|_| queued(jobs.worker("node", TERM).next())).collect();
    for next in idle {
        jobs.push(0, ()).unwrap();
        next.wait().unwrap().finish().unwrap();
    }
    start.elapsed() / size
}

fn burying(size: u32) -> Duration {
    let jobs = backlog(size);
    let worker = jobs.worker("node", TERM);
    mean(size, |_| worker.next().wait().unwrap().bury("invalid").unwrap())
        + mean(1, |_| jobs.buried()) / size
        + mean(size, |key| assert!(jobs.unbury(u64::from(key))))
}

fn recorded_lease(size: u32) -> Duration {
    let leases = leases::<u64>().0;
    let (holder, _recording) = (leases.holder("node", TERM), leases.record(size as usize));
    mean(size, |_| holder.acquire(0).wait().unwrap())
}

/// Exports a recording in which n holders wait for one key together, hold it in turn, and have a write rejected.
fn exporting(size: u32, export: fn(&Recording<u64>) -> String) -> Duration {
    let ((leases, pass), size) = (leases::<u64>(), size / 3);
    let (recording, fence) = (leases.record(4 * size as usize), Fence::new());
    let request = |number: u32| leases.holder(number.to_string(), TERM).acquire(0);
    let mut lease = request(0).wait().unwrap();
    for next in Vec::from_iter((1..size).map(|number| queued(request(number)))) {
        let late = lease.token();
        pass(STEP);
        drop(lease);
        lease = next.wait().unwrap();
        fence.admit(lease.token()).unwrap();
        recording.refused(0, &fence.admit(late).unwrap_err());
    }
    mean(1, |_| export(&recording)) / (3 * size)
}
