//! The public types behind one interface, for the test of the [steady state](super::steady).

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::Poll;
use std::time::Duration;

use leasehold::claims::{Claims, PushOptions};
use leasehold::clock::ManualClock;
use leasehold::flights::Join;
use leasehold::grantor::{Grantor, Request, Timing};
use leasehold::leadership::Election;
use leasehold::reads::ReadLease;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::{
    Flights, Holder, Key, KeyedLock, KeyedRwLock, LeasedMap, Leases, LockedMap, Pool, Sessions,
    Token,
};

use crate::support::Task;
use crate::support::channel::channel;
use crate::support::table::{self, DAY, TERM_MAX, Table};

/// The longest term of a holder, whose margins take the other fifth, less a second to stay on the fast path.
const TTL: Duration = Duration::from_secs(TERM_MAX.as_secs() * 4 / 5 - 1);

pub(super) struct Row {
    pub(super) name: &'static str,
    /// The requests after which its pages, stripes and caches have most of their size.
    pub(super) requests: u64,
    pub(super) build: fn(&ManualClock) -> Subject,
    /// The bytes by which it may grow in ten times those requests, as random hashes can fill one more page or stripe.
    pub(super) slack: isize,
    pub(super) needs_time: bool,
}

impl Row {
    const fn new(name: &'static str, requests: u64, build: fn(&ManualClock) -> Subject) -> Self {
        Self { name, requests, build, slack: 24 << 10, needs_time: false }
    }

    /// Marks a row whose keys all enter a table with a set retention, which never ends on a stopped clock.
    const fn needs_time(self) -> Self {
        Self { needs_time: true, ..self }
    }
}

pub(super) const ROWS: &[Row] = &[
    Row::new("LeaseTable", 320, |clock| lease_table(new_table(clock))).needs_time(),
    // It grows by a quarter at a time.
    Row {
        slack: 192 << 10,
        ..Row::new("LeaseTable, retaining", 3_200, |clock| lease_table(retaining(clock)))
    },
    Row::new("Leases", 320, |clock| leases(on_fast_path(clock))),
    Row::new("Leases, in the table", 320, |clock| leases(in_table(clock))).needs_time(),
    Row::new("Leases, remote", 160, |clock| leases(remote(clock))),
    Row::new("AcquireAll", 320, several),
    Row::new("Ends, Recording", 320, observed),
    Row::new("Permit", 320, permits),
    Row::new("RwLeases", 320, rw_leases),
    Row::new("KeyedLock", 320, keyed_lock),
    Row::new("KeyedRwLock", 320, keyed_rw_lock),
    Row::new("LockedMap", 320, locked_map),
    Row::new("Sessions", 3_200, sessions),
    Row::new("LeasedMap", 320, |clock| leased_map(on_fast_path(clock))),
    Row::new("LeasedMap, in the table", 320, |clock| leased_map(in_table(clock))).needs_time(),
    Row::new("Flights", 320, flights),
    Row::new("Claims", 320, claims),
    Row::new("Runner", 320, runner),
    Row::new("Registry", 320, |clock| registry(on_fast_path(clock))),
    Row::new("Registry, in the table", 320, |clock| registry(in_table(clock))).needs_time(),
    Row::new("Election", 320, election),
    Row::new("ReadLease", 320, read_lease),
    Row::new("Shards", 160, shards),
    Row::new("Pool", 80, pool),
];

/// Ends a lease, and returns whether it was still valid.
type Release = Box<dyn FnOnce() -> bool>;

/// An instance of a type. An operation is `None` if the type does not have it.
pub(super) struct Subject {
    pub(super) keys_at_once: u64,
    /// Acquires a free key.
    pub(super) take: Box<dyn Fn(u64) -> Release>,
    /// Requests a held key without waiting.
    pub(super) is_rejected: Option<Box<dyn Fn(u64) -> bool>>,
    /// Queues a request for a held key, and drops it.
    pub(super) cancel: Option<Box<dyn Fn(u64)>>,
    /// Expires the leases that are due.
    pub(super) sweep: Option<Box<dyn Fn()>>,
}

/// Builds a [`Subject`] from functions of an instance.
struct Of<T>(Rc<T>, Subject);

impl<T: 'static> Of<T> {
    fn new<G: 'static>(instance: T, take: fn(&T, u64) -> G, release: fn(&T, G) -> bool) -> Self {
        let instance = Rc::new(instance);
        let shared = instance.clone();
        let take = Box::new(move |key| {
            let guard = take(&shared, key);
            let shared = shared.clone();
            Box::new(move || release(&shared, guard)) as Release
        });
        Self(
            instance,
            Subject { keys_at_once: 16, take, is_rejected: None, cancel: None, sweep: None },
        )
    }

    fn one_at_a_time(mut self) -> Self {
        self.1.keys_at_once = 1;
        self
    }

    fn rejects(mut self, is_rejected: fn(&T, u64) -> bool) -> Self {
        let instance = self.0.clone();
        self.1.is_rejected = Some(Box::new(move |key| is_rejected(&instance, key)));
        self
    }

    fn cancels(mut self, cancel: fn(&T, u64)) -> Self {
        let instance = self.0.clone();
        self.1.cancel = Some(Box::new(move |key| cancel(&instance, key)));
        self
    }

    fn sweeps(self, sweep: impl Fn(&T) + 'static) -> Subject {
        Subject { sweep: Some(Box::new(move || sweep(&self.0))), ..self.1 }
    }

    fn never_expires(self) -> Subject {
        self.1
    }
}

/// Returns a table that retains idle keys for one tick, and so reaches its size after a few requests.
fn new_table<K: Key>(clock: &ManualClock) -> Table<K> {
    table::build(clock, |setup| setup.shards(1).retention(Duration::ZERO).sweep_by_hand())
}

/// Returns a table with the default retention, which keeps a few thousand one-off keys.
fn retaining(clock: &ManualClock) -> Table {
    table::build(clock, |setup| setup.shards(1).sweep_by_hand())
}

fn on_fast_path<K: Key>(clock: &ManualClock) -> Leases<K> {
    Leases::with_private_table(&new_table(clock))
}

/// Returns leases that keep every key in the table, as others do when their index is full.
fn in_table(clock: &ManualClock) -> Leases<u64> {
    // A table with a second handle gets no fast path.
    new_table(clock).clone().into()
}

/// Grants the requests of every holder but a [`rival`], and remembers nothing.
struct Stateless;

impl Grantor<u64> for Stateless {
    fn submit(&self, request: Request<u64>) {
        match request {
            Request::Ask(ask) if ask.holder() != "rival" => {
                ask.granted(Token::new(1).unwrap(), self.timing().keeps());
            }
            Request::Ask(ask) if ask.queues() => ask.queued(),
            Request::Ask(ask) => ask.held(None),
            Request::Release(release) => release.released(),
            _ => {}
        }
    }

    fn timing(&self) -> Timing {
        Timing::new(DAY).unwrap()
    }
}

fn remote(clock: &ManualClock) -> Leases<u64> {
    Leases::with_table(Stateless, new_table(clock))
}

fn owner(leases: &Leases<u64>, key: u64) -> Holder<u64> {
    leases.holder(key.to_string(), TTL)
}

fn rival(leases: &Leases<u64>) -> Holder<u64> {
    leases.holder("rival", TTL)
}

fn cancel(request: impl Future) {
    drop(Task::waiting(request));
}

fn sweep<K: Key>(leases: &Leases<K>) {
    while leases.sweep() == Some(Duration::ZERO) {}
}

fn lease_table(table: Table) -> Subject {
    Of::new(
        table,
        |it, key| it.try_acquire(&key, table::holder(key + 2), TERM_MAX).unwrap().into_grant(),
        |it, grant| it.release(grant).is_ok(),
    )
    .rejects(|it, key| it.try_acquire(&key, table::holder(1), TERM_MAX).is_err())
    .cancels(|it, key| cancel(it.queued(&key, table::holder(1), TERM_MAX)))
    .sweeps(|it| while it.sweep(1_000).unwrap().more {})
}

fn leases(leases: Leases<u64>) -> Subject {
    Of::new(
        leases,
        |it, key| owner(it, key).acquire(key).wait().unwrap(),
        |_, lease| lease.release().is_ok(),
    )
    .rejects(|it, key| rival(it).acquire(key).if_free().wait().is_err())
    .cancels(|it, key| cancel(rival(it).acquire(key).timeout(TTL)))
    .sweeps(sweep)
}

/// One holder makes all requests. Its rival gets the first key, and fails at the second.
fn several(clock: &ManualClock) -> Subject {
    Of::new(
        owner(&on_fast_path(clock), 0),
        |me, key| me.acquire_all([3 * key + 1, 3 * key + 2]).wait().unwrap(),
        |_, leases| leases.into_iter().all(|lease| lease.release().is_ok()),
    )
    .rejects(|me, key| {
        rival(&me.leases())
            .acquire_all([3 * key, 3 * key + 1])
            .timeout(Duration::ZERO)
            .wait()
            .is_err()
    })
    .cancels(|me, key| cancel(rival(&me.leases()).acquire_all([3 * key, 3 * key + 1]).timeout(TTL)))
    .sweeps(|me| sweep(&me.leases()))
}

/// Each lease is recorded, awaited and renewed in the background, and nobody reads its end.
fn observed(clock: &ManualClock) -> Subject {
    let leases = on_fast_path(clock);
    Of::new(
        (leases.clone(), leases.ends_bounded(64), leases.record(64)),
        |(leases, ..), key| {
            let mut lease = owner(leases, key).acquire(key).wait().unwrap();
            lease.renew_for(TTL + DAY).unwrap();
            cancel(lease.ended());
            lease
        },
        |_, lease| lease.release().is_ok(),
    )
    .rejects(|(leases, ..), key| rival(leases).acquire(key).if_free().wait().is_err())
    .cancels(|(leases, ..), key| {
        cancel(rival(leases).acquire(key));
        cancel(leases.ends().recv_async());
    })
    .sweeps(|(leases, ..)| sweep(leases))
}

/// boinkor-net/governor#171: a keyed limiter kept every key that it had seen.
fn permits(clock: &ManualClock) -> Subject {
    Of::new(
        on_fast_path(clock),
        |it, key| owner(it, key).permit(key, 1).wait().unwrap(),
        |_, permit| permit.release().is_ok(),
    )
    .rejects(|it, key| rival(it).permit(key, 1).if_free().wait().is_err())
    .cancels(|it, key| cancel(rival(it).permit(key, 1).timeout(TTL)))
    .sweeps(sweep)
}

fn rw_leases(clock: &ManualClock) -> Subject {
    Of::new(
        on_fast_path::<u64>(clock).as_rw(),
        |it, key| it.holder(key.to_string(), TTL).shared(key).wait().unwrap(),
        |_, lease| lease.release().is_ok(),
    )
    .rejects(|it, key| it.holder("rival", TTL).exclusive(key).if_free().wait().is_err())
    .cancels(|it, key| cancel(it.holder("rival", TTL).exclusive(key).timeout(TTL)))
    .sweeps(|it| while it.sweep() == Some(Duration::ZERO) {})
}

fn keyed_lock(clock: &ManualClock) -> Subject {
    let lock = KeyedLock::<u64>::new().clock_of(&in_table(clock));
    Of::new(lock, |it, key| it.lock(key).wait(), |_, _guard| true)
        .rejects(|it, key| it.try_lock(key).is_none())
        .cancels(|it, key| cancel(it.lock(key).timeout(TTL)))
        .never_expires()
}

fn keyed_rw_lock(clock: &ManualClock) -> Subject {
    let lock = KeyedRwLock::<u64>::new().clock_of(&in_table(clock));
    Of::new(lock, |it, key| it.read(key).wait(), |_, _guard| true)
        .rejects(|it, key| it.try_write(key).is_none())
        .cancels(|it, key| cancel(it.write(key).timeout(TTL)))
        .never_expires()
}

fn locked_map(clock: &ManualClock) -> Subject {
    Of::new(
        LockedMap::<u64, u64>::new().clock_of(&in_table(clock)),
        |it, key| {
            *it.lock(key).wait() = Some(key);
            it.lock(key).wait()
        },
        |_, mut value| value.take().is_some(),
    )
    .rejects(|it, key| it.try_lock(key).is_none())
    .cancels(|it, key| cancel(it.lock(key).timeout(TTL)))
    .never_expires()
}

fn sessions(clock: &ManualClock) -> Subject {
    Of::new(
        Sessions::<u64, u64>::builder().clock(clock.clone()).sweep_by_hand().build(),
        |it, key| (key, it.try_insert(key, key, TERM_MAX).unwrap()),
        |it, (key, token)| it.remove(&key, token).is_ok(),
    )
    .rejects(|it, key| it.try_insert(key, key, TERM_MAX).is_err())
    .cancels(|it, key| cancel(it.insert(key, key, TERM_MAX).timeout(TTL)))
    .sweeps(Sessions::sweep)
}

fn leased_map(leases: Leases<u64>) -> Subject {
    Of::new(
        LeasedMap::<u64, u64>::new(&leases),
        |map, key| {
            let lease = owner(map.leases(), key).acquire(key).wait().unwrap();
            map.insert(&lease, key).unwrap();
            lease
        },
        |map, lease| {
            let was_valid = map.remove(&lease).is_ok();
            if !was_valid {
                // A value outlives its lease.
                map.remove(&rival(map.leases()).acquire(lease.key()).wait().unwrap()).unwrap();
            }
            was_valid
        },
    )
    .rejects(|map, key| {
        map.insert(rival(map.leases()).permit(!key, 1).wait().unwrap().as_lease(), 0).is_err()
    })
    .sweeps(|map| sweep(map.leases()))
}

fn flights(clock: &ManualClock) -> Subject {
    Of::new(
        Flights::<u64, bool>::new(&on_fast_path(clock), "fetcher", TTL).max_waiters(1),
        |it, key| match it.join(key).unwrap() {
            Join::Leader(leader) => leader,
            Join::Follower(_) => panic!("the key is new"),
        },
        |_, leader| {
            let was_valid = leader.lease().check().is_ok();
            leader.finish(was_valid)
        },
    )
    .rejects(|it, key| it.join(key).is_ok_and(|_follower| it.join(key).is_err()))
    .cancels(|it, key| cancel(it.run_future(key, async { true }).timeout(TTL)))
    .sweeps(|it| sweep(it.leases()))
}

fn claims(clock: &ManualClock) -> Subject {
    let leases = on_fast_path(clock);
    Of::new(
        Claims::<u64, ()>::from(leases.clone()).max_attempts(1),
        |jobs, key| {
            jobs.push_with(key, (), PushOptions::new().group(key)).unwrap();
            (key, jobs.worker(key.to_string(), TTL).next().wait().unwrap())
        },
        |jobs, (key, claim)| {
            let is_finished = claim.finish().is_ok();
            // An item whose claim has expired is a dead letter.
            assert_ne!(jobs.remove(key).is_some(), is_finished);
            is_finished
        },
    )
    .rejects(|jobs, key| jobs.push(key, ()).is_err())
    .cancels(|jobs, key| {
        jobs.push_with(!key, (), PushOptions::new().group(!key).delay(TTL)).unwrap();
        cancel(jobs.worker("rival", TTL).next().timeout(TTL));
        jobs.remove(!key).unwrap();
    })
    .sweeps(move |_| sweep(&leases))
}

/// A job is a flag, and its handler returns once that is set.
fn runner(clock: &ManualClock) -> Subject {
    let leases = on_fast_path(clock);
    let jobs = Claims::<u64, Arc<AtomicBool>>::from(leases.clone()).max_attempts(1);
    let (spawn, spawned) = channel();
    let runner = jobs.runner("runner", TTL).concurrency(1).on_failure(|_| ());
    let running = runner.spawn_tasks(
        move |task| _ = spawn.send(task),
        |job| {
            poll_fn(move |_| {
                if job.item().load(SeqCst) {
                    Poll::Ready(Ok::<_, String>(()))
                } else {
                    Poll::Pending
                }
            })
        },
    );
    let tasks = RefCell::new(Vec::new());
    let settle = move || {
        let mut tasks = tasks.borrow_mut();
        for _ in 0..3 {
            tasks.extend(spawned.try_iter().map(Task::new));
            tasks.retain_mut(|task| task.poll().is_none());
        }
    };
    Of::new(
        (jobs, settle, running.unwrap()),
        |(jobs, settle, _), key| {
            let is_done = Arc::new(AtomicBool::new(false));
            jobs.push(key, is_done.clone()).unwrap();
            settle();
            (key, is_done)
        },
        |(jobs, settle, _), (key, is_done)| {
            is_done.store(true, SeqCst);
            settle();
            jobs.remove(key).is_none()
        },
    )
    .one_at_a_time()
    .sweeps(move |_| sweep(&leases))
}

/// It has a watcher that reads nothing.
fn registry(leases: Leases<u64>) -> Subject {
    let registry = Registry::<u64, ()>::from(leases.clone());
    Of::new(
        (registry.watch().max_unread(64), registry),
        |(_, it), key| it.provider(key.to_string(), TTL).register(key, ()).wait().unwrap(),
        |_, entry| entry.release().is_ok(),
    )
    .rejects(|(_, it), key| it.provider("rival", TTL).register(key, ()).if_free().wait().is_err())
    .cancels(|(_, it), key| {
        cancel(it.provider("rival", TTL).register(key, ()).timeout(TTL));
        cancel(it.find(!key).timeout(TTL));
    })
    .sweeps(move |_| sweep(&leases))
}

fn election(clock: &ManualClock) -> Subject {
    let leases = on_fast_path(clock);
    Of::new(
        Election::<()>::from(leases.clone()),
        |it, key| it.candidate(key.to_string(), TTL).campaign(()).wait().unwrap(),
        |_, leadership| leadership.resign().is_ok(),
    )
    .one_at_a_time()
    .rejects(|it, _| it.candidate("rival", TTL).campaign(()).if_free().wait().is_err())
    .cancels(|it, _| cancel(it.candidate("rival", TTL).campaign(()).timeout(TTL)))
    .sweeps(move |_| sweep(&leases))
}

fn read_lease(clock: &ManualClock) -> Subject {
    Of::new(
        (on_fast_path(clock), ReadLease::<u64, u64>::new()),
        |(leases, reads), value| {
            let lease = owner(leases, value).acquire(0).wait().unwrap();
            reads.serve(&lease, value).unwrap();
            (lease, reads.enter().unwrap())
        },
        |_, (_lease, reading)| reading.check().is_ok(),
    )
    .one_at_a_time()
    .cancels(|(_, reads), _| cancel(reads.revoke(DAY)))
    .sweeps(|(leases, _)| sweep(leases))
}

/// Members come and go, beside one that is too busy to receive.
fn shards(clock: &ManualClock) -> Subject {
    let leases = on_fast_path(clock);
    let shards = Shards::with_leases(8, leases.clone()).even();
    let mut busy = shards.member("busy", TTL);
    drop(busy.recv());
    Of::new(
        (shards, busy),
        |(shards, _), key| {
            let mut member = shards.member(key.to_string(), TTL);
            (member.recv_timeout(Duration::ZERO).unwrap(), member)
        },
        |_, (shard, _member)| shard.release().is_ok(),
    )
    .one_at_a_time()
    .sweeps(move |_| sweep(&leases))
}

fn pool(clock: &ManualClock) -> Subject {
    let leases = in_table(clock);
    Of::new(
        Pool::builder(1, TTL).max_key_capacity(1).clock_of(&leases).build().unwrap(),
        |pool, key| {
            let (start, started) = channel();
            let (open, opened) = channel::<()>();
            let run = pool.run_keyed(key, move |_| _ = (start.send(()), opened.recv()));
            started.recv().unwrap();
            (run, open)
        },
        |pool, (run, open)| {
            drop(open);
            let has_returned = run.wait().is_ok();
            while pool.stats() != Default::default() {
                std::thread::yield_now();
            }
            has_returned
        },
    )
    .one_at_a_time()
    .rejects(|pool, key| pool.run_keyed(key, |_| ()).detach().is_err())
    .cancels(|pool, key| cancel(pool.run_keyed(!key, |_| ()).timeout(TTL)))
    .sweeps(move |_| sweep(&leases))
}
