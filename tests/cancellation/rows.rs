//! One row for each kind of request.

use std::cell::RefCell;
use std::iter;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use leasehold::claims::{Claim, Claims, Worker};
use leasehold::clock::ManualClock;
use leasehold::flights::{Join, Turn};
use leasehold::leadership::Election;
use leasehold::reads::ReadLease;
use leasehold::registry::{Event, FoundOrRegistered, Registry};
use leasehold::shards::Shards;
use leasehold::{
    Cause, Flights, Holder, KeyedLock, KeyedRwLock, Lease, Leases, LockedMap, RwHolder, Sessions,
};
use tokio::sync::Mutex;

use super::scene::{Backend, OWNER, Request, Scene, Site, WAITERS, for_each_party};
use crate::support::{TERM, Task, Tier, World};

const NAMES: [&str; 3] = ["ann", "bob", "owner"];
/// The owner's term, which outlasts each schedule.
const LONG: Duration = Duration::from_secs(3600);

const ALL: &[Backend] = &[
    Backend::Local(Tier::Distant),
    Backend::Local(Tier::Shared),
    Backend::Remote,
    Backend::Delayed,
];
const INSTANT: &[Backend] = ALL.split_at(3).0;
const LOCAL: &[Backend] = ALL.split_at(2).0;
const DEFAULT: &[Backend] = ALL.split_at(1).0;

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) backends: &'static [Backend],
    pub(super) scene: fn(&mut Site) -> Scene,
    /// Where a loop must keep its request. The request's "Cancel safety" section says so.
    pub(super) spins_on: &'static [Backend],
    /// How long a party that no longer polls may delay the others.
    delay: Duration,
}

impl Row {
    const fn new(
        name: &'static str,
        backends: &'static [Backend],
        scene: fn(&mut Site) -> Scene,
    ) -> Self {
        Self { name, backends, scene, spins_on: &[], delay: Duration::ZERO }
    }

    /// Returns how long requests may take after the release. Without a delay, no expiry can rescue them.
    pub(super) fn patience(&self, backend: Backend) -> Duration {
        match backend {
            Backend::Local(_) => self.delay,
            Backend::Remote | Backend::Delayed => self.delay + TERM / 8,
        }
    }
}

pub(super) const ROWS: &[Row] = &[
    Row::new("acquire", ALL, acquire),
    Row::new("acquire with a timeout", LOCAL, acquire_with_timeout),
    // Each drop releases the free key, whose end completes the other branch.
    Row { spins_on: INSTANT, ..Row::new("acquire_all", ALL, acquire_all) },
    Row { spins_on: INSTANT, ..Row::new("acquire_array", DEFAULT, acquire_array) },
    Row { spins_on: INSTANT, ..Row::new("exclusive_all", LOCAL, exclusive_all) },
    Row::new("permit", ALL, permit),
    Row::new("shared", ALL, shared),
    Row::new("exclusive", ALL, exclusive),
    Row::new("renew_until", ALL, renew_until),
    Row::new("run", DEFAULT, run),
    Row::new("ended", LOCAL, ended),
    Row::new("close", LOCAL, close),
    Row::new("Ends::recv_async", LOCAL, recv_end),
    Row::new("Subscription::recv_async", DEFAULT, recv_table_end),
    Row::new("lock", DEFAULT, lock),
    Row::new("lock_all with a timeout", DEFAULT, lock_all),
    Row::new("read and write", DEFAULT, read_and_write),
    Row::new("LockedMap::lock", DEFAULT, lock_value),
    Row::new("Sessions::insert", DEFAULT, insert),
    Row::new("Expiries::recv_async", DEFAULT, recv_expiry),
    Row::new("campaign", ALL, campaign),
    Row::new("find_leader", ALL, find_leader),
    Row::new("Changes::recv_async", DEFAULT, recv_change),
    Row::new("register", ALL, register),
    Row::new("find", DEFAULT, find),
    Row::new("find_or_register", ALL, find_or_register),
    // A member keeps its requests between two calls, until its membership expires.
    Row { delay: TERM.saturating_mul(3), ..Row::new("Member::recv_async", ALL, recv_shard) },
    Row::new("next", LOCAL, next),
    Row::new("next_batch", DEFAULT, next_batch),
    Row::new("push_waiting", DEFAULT, push_waiting),
    Row::new("Claims::drain", DEFAULT, drain_jobs),
    Row::new("Flights::run", LOCAL, run_flight),
    Row::new("Follower", LOCAL, follow),
    Row::new("ReadLease::drain", DEFAULT, drain_reads),
];

#[track_caller]
fn assert_whole_term(remaining: Duration) {
    assert!(remaining >= TERM, "the lease has only {remaining:?} left");
}

// ---- leases --------------------------------------------------------------------------------------

/// Returns a scene in which the owner holds what `take` returns, and `request` returns the time left of its lease.
fn behind<G: 'static>(
    site: &mut Site,
    take: impl FnOnce(&Holder) -> G,
    request: impl AsyncFn(Holder) -> Duration + 'static,
) -> Scene {
    let leases = site.leases();
    let held = take(&leases[OWNER].holder("owner", LONG));
    let holders = [0, 1].map(|waiter| leases[waiter].holder(NAMES[waiter], TERM));
    let request =
        async move |waiter: usize| assert_whole_term(request(holders[waiter].clone()).await);
    with_ends(Scene::new(|| drop(held), request), leases)
}

/// Adds the stream of ends, and checks that no lease is left.
fn with_ends(scene: Scene, leases: [Leases; 3]) -> Scene {
    let audited = leases.clone();
    let scene = scene.audit(move || assert!(audited.iter().all(|it| it.holdings().is_empty())));
    scene.stream(move |party| leases[party].ends())
}

fn take_key(owner: &Holder) -> Lease {
    owner.acquire("key").wait().unwrap()
}

/// Like [`behind`], for readers and writers.
fn behind_rw<G: 'static>(
    site: &mut Site,
    take: fn(&RwHolder) -> G,
    request: impl AsyncFn(RwHolder) -> Duration + 'static,
) -> Scene {
    behind(site, |owner| take(&owner.as_rw()), async move |me| request(me.as_rw()).await)
}

fn take_exclusive(owner: &RwHolder) -> Lease {
    owner.exclusive("key").wait().unwrap()
}

fn acquire(site: &mut Site) -> Scene {
    behind(site, take_key, async |me| me.acquire("key").await.unwrap().remaining())
}

fn acquire_with_timeout(site: &mut Site) -> Scene {
    behind(site, take_key, async |me| me.acquire("key").timeout(LONG).await.unwrap().remaining())
}

fn shortest(leases: &[Lease]) -> Duration {
    leases[0].remaining().min(leases[1].remaining())
}

fn acquire_all(site: &mut Site) -> Scene {
    behind(site, take_key, async |me| shortest(&me.acquire_all(["free", "key"]).await.unwrap()))
}

fn acquire_array(site: &mut Site) -> Scene {
    behind(site, take_key, async |me| shortest(&me.acquire_array(["free", "key"]).await.unwrap()))
}

fn exclusive_all(site: &mut Site) -> Scene {
    behind_rw(site, take_exclusive, async |me| {
        shortest(&me.exclusive_all(["free", "key"]).await.unwrap())
    })
}

fn permit(site: &mut Site) -> Scene {
    let take = |owner: &Holder| owner.permit("key", 1).wait().unwrap();
    behind(site, take, async |me| me.permit("key", 1).await.unwrap().remaining())
}

fn shared(site: &mut Site) -> Scene {
    behind_rw(site, take_exclusive, async |me| me.shared("key").await.unwrap().remaining())
}

fn exclusive(site: &mut Site) -> Scene {
    let take = |owner: &RwHolder| owner.shared("key").wait().unwrap();
    behind_rw(site, take, async |me| me.exclusive("key").await.unwrap().remaining())
}

/// Returns a scene in which each waiter has a lease of its own, under which it requests the owner's key.
fn under_a_lease(
    site: &mut Site,
    request: impl AsyncFn(&mut Lease, Holder) -> Duration + 'static,
) -> Scene {
    let leases = site.leases();
    let held = take_key(&leases[OWNER].holder("owner", LONG));
    let own = [0, 1].map(|waiter| {
        Mutex::new(leases[waiter].holder("own", LONG).acquire(NAMES[waiter]).wait().unwrap())
    });
    let streams = leases.clone();
    let request = async move |waiter: usize| {
        let mut own = own[waiter].try_lock().unwrap();
        assert_whole_term(request(&mut own, leases[waiter].holder(NAMES[waiter], TERM)).await);
    };
    Scene::new(|| drop(held), request).stream(move |party| streams[party].ends())
}

fn renew_until(site: &mut Site) -> Scene {
    under_a_lease(site, async |own, me| {
        own.renew_until(me.acquire("key")).await.unwrap().unwrap().remaining()
    })
}

fn run(site: &mut Site) -> Scene {
    under_a_lease(site, async |own, me| {
        own.run(async |_| me.acquire("key").await).await.unwrap().unwrap().remaining()
    })
}

fn ended(site: &mut Site) -> Scene {
    let leases = site.leases();
    let held = take_key(&leases[OWNER].holder("owner", LONG));
    let watch = held.watch();
    let request = async move |_| assert_eq!(watch.ended().await, Cause::Released);
    with_ends(Scene::new(|| drop(held), request), leases)
}

fn close(site: &mut Site) -> Scene {
    let leases = site.leases();
    let closed = leases[OWNER].clone();
    let held = take_key(&closed.holder("owner", LONG));
    with_ends(Scene::new(|| drop(held), async move |_| closed.close().await.unwrap()), leases)
}

/// Returns a scene in which each waiter receives one event from a stream of its own.
fn receiving<S: 'static>(
    streams: [S; WAITERS],
    send: impl FnOnce() + 'static,
    receive: impl AsyncFn(&mut S) -> bool + 'static,
) -> Scene {
    let streams = streams.map(Mutex::new);
    Scene::new(send, async move |waiter| {
        assert!(receive(&mut streams[waiter].try_lock().unwrap()).await);
    })
}

fn recv_end(site: &mut Site) -> Scene {
    let leases = site.leases();
    let streams = [leases[0].ends(), leases[1].ends()];
    let held = take_key(&leases[OWNER].holder("owner", LONG));
    let scene = receiving(streams, || drop(held), async |ends| ends.recv_async().await.is_some());
    with_ends(scene, leases)
}

fn recv_table_end(_: &mut Site) -> Scene {
    let world = World::shared();
    let streams = [(); WAITERS].map(|()| world.table.subscribe(8).unwrap());
    let held = world.acquire("owner", 1);
    receiving(streams, || drop(held), async |ends| ends.recv_async().await.is_some())
        .stream(move |_| world.table.subscribe(8).unwrap())
}

// ---- locks ---------------------------------------------------------------------------------------

fn lock(_: &mut Site) -> Scene {
    let locks = Rc::new(KeyedLock::<u64>::new());
    let held = locks.lock(1).wait();
    let audited = locks.clone();
    Scene::new(|| drop(held), async move |_| drop(locks.lock(1).await))
        .audit(move || assert!(audited.is_empty()))
}

fn lock_all(site: &mut Site) -> Scene {
    let locks = Rc::new(KeyedLock::<u64>::new().clock_of(&site.local::<u64>()));
    let held = locks.lock(1).wait();
    let audited = locks.clone();
    let request = async move |_| drop(locks.lock_all([0, 1]).timeout(LONG).await.unwrap());
    Scene::new(|| drop(held), request).audit(move || assert!(audited.is_empty()))
}

fn read_and_write(_: &mut Site) -> Scene {
    let locks = Rc::new(KeyedRwLock::<u64>::new());
    let held = locks.write(1).wait();
    let audited = locks.clone();
    let request = async move |_| {
        drop(locks.read(1).await);
        drop(locks.write(1).await);
    };
    Scene::new(|| drop(held), request).audit(move || assert!(audited.is_empty()))
}

fn lock_value(_: &mut Site) -> Scene {
    let counts = Rc::new(LockedMap::<u64, u64>::new());
    let held = counts.lock(1).wait();
    let audited = counts.clone();
    Scene::new(|| drop(held), async move |_| *counts.lock(1).await.get_or_insert(0) += 1)
        .audit(move || assert_eq!(*audited.try_lock(1).unwrap(), Some(2)))
}

// ---- sessions ------------------------------------------------------------------------------------

/// Returns sessions, and a function that lets their time pass.
fn sessions() -> (Sessions<u64, u64>, impl Fn(Duration)) {
    let clock = ManualClock::new();
    let sessions = Sessions::builder().clock(clock.clone()).sweep_by_hand().build();
    let swept = sessions.clone();
    let jump = move |time| {
        clock.advance(time);
        swept.sweep();
    };
    (sessions, jump)
}

fn insert(site: &mut Site) -> Scene {
    let (sessions, jump) = sessions();
    site.jump = Box::new(jump);
    let held = sessions.try_insert(1, 0, LONG).unwrap();
    let [owner, watched, audited] = for_each_party(sessions.clone());
    let request = async move |_| {
        let token = sessions.insert(1, 7, TERM).await.unwrap();
        assert_whole_term(sessions.check(&1, token).unwrap());
        assert_eq!(sessions.remove(&1, token), Ok(7));
    };
    Scene::new(move || assert_eq!(owner.remove(&1, held), Ok(0)), request)
        .stream(move |_| watched.expired())
        .audit(move || assert!(audited.is_empty()))
}

/// The receivers share the expiries, so there is one for each, and no observer.
fn recv_expiry(_: &mut Site) -> Scene {
    let (sessions, jump) = sessions();
    let streams = [0, 1].map(|key| {
        sessions.try_insert(key, 0, TERM).unwrap();
        sessions.expired()
    });
    receiving(streams, move || jump(2 * TERM), async |it| it.recv_async().await.is_some())
        .audit(move || assert!(sessions.is_empty()))
}

// ---- elections, registries and shards ------------------------------------------------------------

fn elections(site: &mut Site) -> [Election<u64>; 3] {
    if site.is_local() {
        return for_each_party(site.local().into());
    }
    site.leases().map(|leases| Election::on(&leases, "boss").wait().unwrap())
}

/// Checks that only the parties' own wins were announced. A grantor announces a grant before its request is polled.
fn with_announcements(site: &Site, scene: Scene, count: impl FnOnce() -> usize + 'static) -> Scene {
    if site.is_local() {
        scene.audit(|| assert_eq!(count(), WAITERS + 1, "announced"))
    } else {
        scene
    }
}

fn campaign(site: &mut Site) -> Scene {
    let elections = elections(site);
    let mut changes = elections[OWNER].observe();
    let held = elections[OWNER].candidate("owner", LONG).campaign(0).wait().unwrap();
    let candidates = [0, 1].map(|waiter| elections[waiter].candidate(NAMES[waiter], TERM));
    let request = async move |waiter: usize| {
        assert_whole_term(candidates[waiter].campaign(1).await.unwrap().remaining());
    };
    let scene = Scene::new(|| drop(held), request).stream(move |party| elections[party].observe());
    with_announcements(site, scene, move || {
        iter::from_fn(|| changes.try_recv()).filter(|change| change.leader.is_some()).count()
    })
}

/// Returns a function that polls a request once, and the place that keeps the request or its result.
fn start_later<F: Future + 'static>(request: F) -> (impl FnOnce(), impl Sized) {
    let kept = Rc::new(RefCell::new(Task::new(async {
        let _result = request.await;
        std::future::pending::<()>().await;
    })));
    let started = kept.clone();
    (move || _ = started.borrow_mut().poll(), kept)
}

fn find_leader(site: &mut Site) -> Scene {
    let elections = elections(site);
    let (elect, leader) = start_later(elections[OWNER].candidate("owner", LONG).campaign(7));
    let watched = elections.clone();
    let request = async move |waiter: usize| {
        assert_eq!(elections[waiter].find_leader().await.unwrap().value(), &7);
    };
    Scene::new(elect, request).stream(move |party| watched[party].observe()).audit(|| drop(leader))
}

fn recv_change(site: &mut Site) -> Scene {
    let [election, ..] = elections(site);
    let held = election.candidate("owner", LONG).campaign(0).wait().unwrap();
    let mut streams = [election.observe(), election.observe()];
    for changes in &mut streams {
        changes.try_recv().expect("the snapshot comes first");
    }
    receiving(streams, || drop(held), async |it| it.recv_async().await.unwrap().ended.is_some())
        .stream(move |_| election.observe())
}

fn registries(site: &mut Site) -> [Registry<u64, u64>; 3] {
    if site.is_local() {
        return for_each_party(site.local().into());
    }
    site.leases().map(|leases| Registry::on(&leases, "services").wait().unwrap())
}

fn register(site: &mut Site) -> Scene {
    let registries = registries(site);
    let mut changes = registries[OWNER].watch();
    let held = registries[OWNER].provider("owner", LONG).register(1, 0).wait().unwrap();
    let providers = [0, 1].map(|waiter| registries[waiter].provider(NAMES[waiter], TERM));
    let request = async move |waiter: usize| {
        assert_whole_term(providers[waiter].register(1, 1).await.unwrap().remaining());
    };
    let scene = Scene::new(|| drop(held), request).stream(move |party| registries[party].watch());
    with_announcements(site, scene, move || {
        iter::from_fn(|| changes.try_recv()).filter(|it| matches!(it.event, Event::Set(_))).count()
    })
}

fn find(site: &mut Site) -> Scene {
    let [registry, watched, owner] = registries(site);
    let (register, entry) = start_later(owner.provider("owner", LONG).register(1, 7));
    Scene::new(register, async move |_| assert_eq!(registry.find(1).await.unwrap().value(), &7))
        .stream(move |_| watched.watch())
        .audit(|| drop(entry))
}

/// The key is held without an entry. In another process, its value does not decode.
fn find_or_register(site: &mut Site) -> Scene {
    let leases = site.leases();
    let (registries, held): ([Registry<String, u64>; 3], Box<dyn Send>) = if site.is_local() {
        let held = leases[OWNER].holder("owner", LONG).acquire("mail").wait().unwrap();
        (for_each_party(leases[OWNER].clone().into()), Box::new(held))
    } else {
        let open = |leases| Registry::on(leases, "services").wait().unwrap();
        let texts = Registry::<String, String>::on(&leases[OWNER], "services").wait().unwrap();
        let held = texts.provider("owner", LONG).register("mail", "text".into()).wait().unwrap();
        (leases.each_ref().map(open), Box::new(held))
    };
    let providers = [0, 1].map(|waiter| registries[waiter].provider(NAMES[waiter], TERM));
    let request = async move |waiter: usize| match providers[waiter]
        .find_or_register("mail", 1)
        .await
        .unwrap()
    {
        FoundOrRegistered::Found(entry) => assert_eq!(entry.value(), &1),
        FoundOrRegistered::Registered(owned) => assert_whole_term(owned.remaining()),
    };
    Scene::new(|| drop(held), request).stream(move |party| registries[party].watch())
}

/// The owner stays a member. So a newcomer can get a free shard in the poll that wakes another member.
fn recv_shard(site: &mut Site) -> Scene {
    const SHARDS: usize = 8;
    let groups = if site.is_local() {
        for_each_party(Shards::with_leases(SHARDS as u64, site.local()).even())
    } else {
        site.leases().map(|it| Shards::on(&it, "orders", SHARDS as u64).wait().unwrap().even())
    };
    let mut owner = groups[OWNER].member("owner", LONG);
    let held = Vec::from_iter(owner.iter().take(SHARDS));
    let members = [0, 1].map(|waiter| Mutex::new(Some(groups[waiter].member(NAMES[waiter], TERM))));
    let request = async move |waiter: usize| {
        let mut member = members[waiter].try_lock().unwrap();
        assert_whole_term(member.as_mut().unwrap().recv_async().await.unwrap().remaining());
        *member = None;
    };
    Scene::new(|| drop(held), request)
        .stream(move |party| Bystander::new(&groups[party]))
        .audit(|| drop(owner))
}

/// A member that each change of the plan wakes. It keeps its shards until they expire, and reports nothing.
struct Bystander(Request);

impl Bystander {
    fn new(group: &Shards) -> Self {
        let mut member = group.member("bystander", TERM);
        Self(Box::pin(async move {
            let mut held = Vec::new();
            loop {
                held.push(member.recv_async().await.unwrap());
            }
        }))
    }
}

impl Stream for Bystander {
    type Item = ();

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<()>> {
        self.0.as_mut().poll(cx).map(Some)
    }
}

// ---- job queues ----------------------------------------------------------------------------------

/// Returns a scene with one job, which each waiter claims and gives back.
fn claiming(
    site: &mut Site,
    claim: impl AsyncFn(Worker<u64, u64>) -> Claim<u64, u64> + 'static,
) -> Scene {
    let leases = site.local();
    let [jobs, producer, audited] = for_each_party(Claims::from(leases.clone()).max_attempts(1));
    let request = async move |waiter: usize| {
        let job = claim(jobs.worker(NAMES[waiter], TERM)).await;
        assert_whole_term(job.remaining());
        assert_eq!(job.attempt(), 1);
    };
    Scene::new(move || producer.push(1, 0).unwrap(), request)
        .stream(move |_| leases.ends())
        .audit(move || assert_eq!(audited.stats().ready, 1))
}

fn next(site: &mut Site) -> Scene {
    claiming(site, async |me| me.next().await.unwrap())
}

fn next_batch(site: &mut Site) -> Scene {
    claiming(site, async |me| me.next_batch(2).await.unwrap().remove(0))
}

fn push_waiting(site: &mut Site) -> Scene {
    let jobs = Claims::<u64, u64>::from(site.local::<u64>()).max_capacity(1);
    let [jobs, owner, audited] = for_each_party(jobs);
    jobs.push(0, 0).unwrap();
    let request = async move |_| {
        jobs.push_waiting(1, 0).await.unwrap();
        jobs.remove(1).unwrap();
    };
    Scene::new(move || drop(owner.remove(0)), request).audit(move || audited.push(1, 0).unwrap())
}

fn drain_jobs(site: &mut Site) -> Scene {
    let jobs = Claims::<u64, u64>::from(site.local::<u64>());
    jobs.push(1, 0).unwrap();
    let held = jobs.worker("owner", LONG).next().wait().unwrap();
    let saved = Rc::new(RefCell::new(Vec::new()));
    let audited = saved.clone();
    let request = async move |_| {
        let rest = jobs.drain().await;
        saved.borrow_mut().extend(rest);
    };
    Scene::new(|| drop(held), request).audit(move || assert_eq!(audited.borrow().len(), 1))
}

// ---- flights and read leases ---------------------------------------------------------------------

/// Returns a scene in which the leader of a flight gives up.
fn taking_over(site: &mut Site, request: impl AsyncFn(&Flights<u64, u64>) + 'static) -> Scene {
    let leases = site.local();
    let flights = Rc::new(Flights::new(&leases, "fetcher", TERM));
    let Ok(Join::Leader(mut held)) = flights.join(1) else { panic!("the key is free") };
    held.lease_mut().renew_for(LONG).unwrap();
    let audited = flights.clone();
    Scene::new(|| drop(held), async move |_| request(&flights).await)
        .stream(move |_| leases.ends())
        .audit(move || assert!(audited.is_empty()))
}

fn run_flight(site: &mut Site) -> Scene {
    taking_over(site, async |flights| {
        let run = flights.run(1, async |lease| {
            assert_whole_term(lease.remaining());
            7
        });
        assert_eq!(run.await, Ok(7));
    })
}

fn follow(site: &mut Site) -> Scene {
    taking_over(site, async |flights| {
        if let Join::Follower(follower) = flights.join(1).unwrap() {
            let Ok(Turn::Leader(leader)) = follower.await else { panic!("no leader finishes") };
            assert_whole_term(leader.lease().remaining());
        }
    })
}

fn drain_reads(site: &mut Site) -> Scene {
    let owner = site.local().holder("owner", LONG);
    let value = ReadLease::<u64>::new();
    let former = take_key(&owner);
    value.serve(&former, 0).unwrap();
    let held = value.enter().unwrap();
    drop(former);
    let lease = take_key(&owner);
    Scene::new(|| drop(held), async move |_| value.drain(&lease).await)
}
