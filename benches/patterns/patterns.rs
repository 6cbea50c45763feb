//! The operations of registries, elections, shards, read leases, job queues, runners, maps, flights and reports.

use std::future::pending;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use leasehold::claims::{Claims, PushOptions};
use leasehold::leadership::Election;
use leasehold::reads::ReadLease;
use leasehold::registry::{Registration, Registry};
use leasehold::shards::Shards;
use leasehold::{Fence, Flights, LeasedMap, Recording};

use crate::{TERM, leases, mean, queued};

const STEP: Duration = Duration::from_micros(100);

/// Returns the time of one operation at a size.
pub(crate) type Case = fn(u32) -> Duration;

pub(crate) const CASES: &[(&str, Case)] = &[
    ("register and remove, n entries", registering),
    ("set, after n watchers left", set_after_watchers_left),
    ("entries, after n entries left", snapshot_after_entries_left),
    ("one of n entries expires", expiring_in_turn),
    ("get, n entries", getting),
    ("entries, for each of n", snapshot_per_entry),
    ("find, revoke and close, each of n entries", finding_and_closing),
    ("one of n queued requests registers and leaves", registering_in_turn),
    ("a change, for each of n watchers", change_per_watcher),
    ("one of n changes is received", receiving_changes),
    ("one of n candidates leads", leading_in_turn),
    ("one of n shards moves", moving_a_shard),
    ("owner and close, each of n shards", closing_shards),
    ("serve, after n drains left", serve_after_drains_left),
    ("one of n reads", reading),
    ("enter and revoke, each of n readers", revoking_readers),
    ("push, claim and finish, n jobs", |size| one_job(&backlog(size))),
    ("push and remove, n jobs", push_and_remove),
    ("one of n jobs with priorities", |size| working_off(size, |key, it| it.priority(key as u8))),
    ("one of n delayed jobs", |size| working_off(size, |key, it| it.delay(STEP * key))),
    ("one of n jobs in one group", |size| working_off(size, |_, it| it.group(0))),
    ("one of n jobs in n groups", |size| working_off(size, |key, it| it.group(key))),
    ("one of n producers gets room", producers_in_turn),
    ("retry and drain, each of n jobs", retrying_and_draining),
    ("a runner finishes one of n jobs", running_a_backlog),
    ("a runner stops one of n handlers", stopping_handlers),
    ("queue metrics, n jobs", |size| queue_metrics(&backlog(size))),
    ("queue metrics, after n jobs left", queue_metrics_after_a_burst),
    ("one of n claims expires", claims_expiring_in_turn),
    ("one of n idle workers gets a job", workers_in_turn),
    ("bury, list and unbury, each of n", burying),
    ("insert, get and remove, n values", |size| one_value(size, size)),
    ("insert, get and remove, after n values left", |size| one_value(size, 1)),
    ("keys, update_all and retain, each of n values", all_values),
    ("a flight beside n others", |size| flying(size, u64::from)),
    ("a flight beside one with n callers", |size| flying(size, |_| 0)),
    ("an end, for each of n readers", end_per_reader),
    ("one of n ends is received", receiving_ends),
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

fn finding_and_closing(size: u32) -> Duration {
    let (start, registry) = (Instant::now(), Registry::from(leases().0));
    let finds: Vec<_> = (0..size).map(|key| queued(registry.find(u64::from(key)))).collect();
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    finds.into_iter().for_each(|find| drop(find.wait().unwrap()));
    (0..size).for_each(|key| drop(registry.revoke(u64::from(key), TERM)));
    drop(registry.close());
    start.elapsed() / size
}

fn registering_in_turn(size: u32) -> Duration {
    let leases = leases().0;
    let node = Registry::from(leases.clone()).provider("node", TERM);
    let without_entry = leases.holder("slow", TERM).acquire(0).wait().unwrap();
    let mut requests = Vec::from_iter((0..size).map(|_| queued(node.find_or_register(0, 0))));
    requests.reverse();
    drop(without_entry);
    mean(size, |_| requests.pop().unwrap().wait().unwrap())
}

fn change_per_watcher(size: u32) -> Duration {
    let (start, registry) = (Instant::now(), Registry::from(leases().0));
    let watchers: Vec<_> = (0..size).map(|_| registry.watch()).collect();
    let _entry = register(&registry, 0);
    assert!(watchers.into_iter().all(|mut changes| changes.try_recv().is_some()));
    start.elapsed() / size
}

fn receiving_changes(size: u32) -> Duration {
    let registry = Registry::from(leases().0);
    let mut changes = registry.watch().max_unread(usize::MAX);
    let _held: Vec<_> = (0..size).map(|key| register(&registry, key)).collect();
    mean(size, |_| changes.try_recv().unwrap())
}

fn closing_shards(size: u32) -> Duration {
    let shards = Shards::with_leases(size.into(), leases().0);
    let mut member = shards.member("node", TERM);
    let _held: Vec<_> = member.iter().take(size as usize).collect();
    mean(size, |shard| shards.owner(shard.into()).wait().unwrap().unwrap())
        + mean(1, |_| shards.close()) / size
}

fn revoking_readers(size: u32) -> Duration {
    let lease = leases::<u64>().0.holder("node", TERM).acquire(0).wait().unwrap();
    let (start, value) = (Instant::now(), ReadLease::new());
    value.serve(&lease, 7).unwrap();
    let readings: Vec<_> = (0..size).map(|_| value.enter().unwrap()).collect();
    drop((value.revoke(TERM), readings));
    start.elapsed() / size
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

fn working_off(size: u32, options: fn(u32, PushOptions) -> PushOptions) -> Duration {
    let (leases, pass) = leases::<u64>();
    let jobs = Claims::from(leases);
    let worker = jobs.worker("node", TERM);
    let push = |key| jobs.push_with(u64::from(key), (), options(key, PushOptions::new())).unwrap();
    mean(size, push) + mean(size, |_| (pass(STEP), worker.next().wait().unwrap().finish().unwrap()))
}

fn producers_in_turn(size: u32) -> Duration {
    let (start, jobs) = (Instant::now(), backlog(1).max_capacity(1));
    let worker = jobs.worker("node", TERM);
    for push in Vec::from_iter((1..size).map(|key| queued(jobs.push_waiting(u64::from(key), ())))) {
        worker.next().wait().unwrap().finish().unwrap();
        push.wait().unwrap();
    }
    start.elapsed() / size
}

fn retrying_and_draining(size: u32) -> Duration {
    let jobs = backlog(size);
    let worker = jobs.worker("node", TERM);
    mean(size, |_| worker.next().wait().unwrap().retry_in(TERM, "busy").unwrap())
        + mean(1, |_| assert_eq!(jobs.drain().wait().len(), size as usize)) / size
}

fn running_a_backlog(size: u32) -> Duration {
    let runner = backlog(size).runner("node", TERM).until_empty();
    let start = Instant::now();
    let summary = runner.spawn_threads(|job| job.renew().map(|_| job.on_finish(|| ())));
    assert_eq!(summary.unwrap().wait().unwrap().finished, size.into());
    start.elapsed() / size
}

fn stopping_handlers(size: u32) -> Duration {
    let (jobs, start) = (backlog(size), Instant::now());
    let runner = jobs.runner("node", TERM).concurrency(size as usize);
    let summary = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        let running = runner.spawn_tasks(tokio::spawn, |job| async move {
            job.renew_until(job.stopping()).await.map(|()| job.give_back())
        });
        while jobs.stats().ready > 0 {
            tokio::task::yield_now().await;
        }
        running.unwrap().shutdown(TERM).await.unwrap()
    });
    assert_eq!(summary.returned, size.into());
    start.elapsed() / size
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
    let jobs = backlog(size).max_capacity(usize::MAX);
    let worker = jobs.worker("node", TERM);
    mean(size, |_| worker.next().wait().unwrap().bury("invalid").unwrap())
        + mean(1, |_| jobs.buried()) / size
        + mean(1, |_| {
            let next = |page: &Vec<_>| Some(jobs.buried_page(Some(page.last()?), 10));
            std::iter::successors(Some(jobs.buried_page(None, 10)), next).count()
        }) / size
        + mean(size, |key| assert!(jobs.unbury(u64::from(key))))
}

/// Times one key of a map that has had `size` values, of which `kept` remain.
fn one_value(size: u32, kept: u32) -> Duration {
    let leases = leases::<u64>().0;
    let (map, holder) = (LeasedMap::new(&leases), leases.holder("node", TERM));
    let lease = |key| holder.acquire(u64::from(key)).wait().unwrap();
    (0..size).for_each(|key| _ = map.insert(&lease(key), key).unwrap());
    (kept..size).for_each(|key| _ = map.remove(&lease(key)).unwrap());
    let lease = lease(size);
    mean(1_000, |value| {
        let found = (map.insert(&lease, value), map.get(lease.key()), map.len());
        (found, map.reset(&lease), map.remove(&lease), (kept == 1).then(|| map.keys()))
    })
}

fn all_values(size: u32) -> Duration {
    let (start, leases) = (Instant::now(), leases::<u64>().0);
    let (map, holder) = (LeasedMap::new(&leases), leases.holder("node", TERM));
    let all = holder.acquire_all(0..u64::from(size)).wait().unwrap();
    map.update_all(&all, |values| values.iter_mut().for_each(|it| **it = Some(()))).unwrap();
    assert_eq!(map.keys().len(), all.len());
    drop(all);
    map.retain(&holder, |_, ()| false).unwrap();
    start.elapsed() / size
}

/// Starts n calls that hang, runs as many on another key, and cancels the first ones.
fn flying(size: u32, key: fn(u32) -> u64) -> Duration {
    let (start, flights) = (Instant::now(), Flights::new(&leases::<u64>().0, "node", TERM));
    let hang = |number| queued(Box::pin(flights.run(key(number), async |_| pending().await)));
    let calls: Vec<_> = (0..size).map(hang).collect();
    for _ in 0..size {
        flights.run(u64::MAX, async |_| flights.len()).wait().unwrap();
        flights.forget(&u64::MAX);
    }
    drop(calls);
    start.elapsed() / size
}

/// Sends one end to n readers, and another one after they have left.
fn end_per_reader(size: u32) -> Duration {
    let (start, leases) = (Instant::now(), leases::<u64>().0);
    let readers: Vec<_> = (0..size).map(|_| leases.ends()).collect();
    let end = || drop(leases.holder("node", TERM).acquire(0).wait().unwrap());
    end();
    assert!(readers.into_iter().all(|mut ends| ends.try_recv().is_some()));
    end();
    start.elapsed() / size
}

fn receiving_ends(size: u32) -> Duration {
    let leases = leases::<u64>().0;
    let (holder, mut ends) = (leases.holder("node", TERM), leases.ends());
    mean(size, |_| holder.acquire(0).wait().unwrap()) + mean(size, |_| ends.try_recv().unwrap())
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
