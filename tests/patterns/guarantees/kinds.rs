//! One resource of each kind of lease, behind one interface.

use std::cell::Cell;
use std::fmt::Debug;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::grantor::Timing;
use leasehold::leadership::Election;
use leasehold::permits::Mode;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::table::{Sweeper, Sweeping, Swept};
use leasehold::testing::store::Store;
use leasehold::{Cause, Key, KeyedLock, KeyedRwLock, Lease, Leases, Token};

use super::held::{Guard, Held, Locked};
use crate::support::erased::{AnyTable, on_clock};
use crate::support::keys::{Census, Odd};
use crate::support::{TERM, Task, Tier, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    /// With a limit of one.
    Permit,
    /// Workers read and write in turn, so that each excludes the next.
    Shared,
    Exclusive,
    Claim,
    /// From `Claims::from(leases)`.
    ClaimOnLeases,
    Leadership,
    Registration,
    /// All workers belong to one member, as a second member would rebalance.
    Shard,
    Lock,
    /// Workers read and write in turn, as for `Shared`.
    RwLock,
}

impl Kind {
    /// The kinds that never expire, and cannot be revoked, closed or watched.
    pub(super) const LOCKS: [Self; 2] = [Self::Lock, Self::RwLock];
    pub(super) const LEASES: [Self; 9] = [
        Self::Plain,
        Self::Permit,
        Self::Shared,
        Self::Exclusive,
        Self::Claim,
        Self::ClaimOnLeases,
        Self::Leadership,
        Self::Registration,
        Self::Shard,
    ];

    pub(super) fn is_lock(self) -> bool {
        Self::LOCKS.contains(&self)
    }

    /// Returns the mode of the first worker's lease.
    pub(super) fn mode(self) -> Mode {
        match self {
            Self::Permit => Mode::Permit { slot: 0 },
            Self::Shared => Mode::Shared,
            Self::Exclusive => Mode::Exclusive,
            _ => Mode::Plain,
        }
    }
}

/// Yields `None` if the request fails.
pub(super) type Request = Task<'static, Option<Box<dyn Held>>>;

fn request<T: 'static, E, H: Held + 'static>(
    request: impl Future<Output = Result<T, E>> + 'static,
    wrap: fn(T) -> H,
) -> Request {
    Task::new(async move { request.await.ok().map(|it| Box::new(wrap(it)) as _) })
}

fn lease<K: Key>(lease: Lease<K>) -> Guard<Box<Lease<K>>> {
    Guard(Box::new(lease))
}

fn locked<G: 'static>(guard: G, token: fn(&G) -> Token) -> Box<dyn Held> {
    Box::new(Locked::new(token(&guard), guard))
}

/// What `Leases` reports about the resource.
pub(super) struct Report {
    /// The holder, token, mode and waiters of each holding.
    pub(super) holdings: Vec<(String, Token, Mode, Vec<String>)>,
    pub(super) ends: Vec<(Token, Cause)>,
    pub(super) trace: String,
}

/// The table and the `Leases` below a subject, without their key type.
pub(super) trait Base {
    /// Returns the time until the next sweep is due.
    fn sweep(&self) -> Option<Duration>;
    fn close_table(&self);
    fn revoke_all(&self, grace: Duration);
    fn stats(&self) -> leasehold::metrics::Stats;
    /// Starts to read ends and to record. Each call of the result reports the present holdings and the new ends.
    fn watch(&self) -> Box<dyn FnMut() -> Report>;
}

struct Parts<K: Key> {
    world: World<K>,
    is_ours: fn(&K) -> bool,
    /// What a sweep runs besides the world's sweeper.
    background: Option<Box<dyn Fn() -> Option<Duration>>>,
}

impl<K: Key> Parts<K> {
    fn new(tier: Tier, is_ours: fn(&K) -> bool) -> Self {
        Self { world: World::of(tier), is_ours, background: None }
    }
}

/// Sweeps until nothing is due, and returns the time until more is. A sweep fails while another thread makes one.
fn sweep_all(sweep: impl Fn() -> Result<Swept, Sweeping>) -> Option<Duration> {
    std::iter::repeat_with(sweep).flatten().find(|swept| !swept.more)?.next_in
}

/// A manual clock that the library takes for a real one.
struct Disguised(ManualClock);

impl Clock for Disguised {
    fn now(&self) -> u64 {
        self.0.now()
    }
    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

impl Parts<u64> {
    /// Also returns a table on which a queue's own leases have distant deadlines. Its sweeper sleeps, so the test does the sweeps.
    fn as_in_production() -> (Self, AnyTable) {
        let mut parts = Self::new(Tier::Distant, |_| true);
        let sleepy = Sweeper::new().interval(Duration::from_secs(3_600));
        let builder = on_clock(Disguised(parts.world.clock.clone())).shards(1);
        let table = builder.sweeper(sleepy).build().unwrap();
        let own = table.clone();
        parts.background = Some(Box::new(move || sweep_all(|| own.sweep(1_000))));
        (parts, table)
    }
}

impl<K: Key + Debug> Base for Parts<K> {
    fn sweep(&self) -> Option<Duration> {
        let other = self.background.as_ref().and_then(|run| run());
        let own = sweep_all(|| self.world.table.sweep(1_000));
        own.into_iter().chain(other).min()
    }
    fn close_table(&self) {
        self.world.table.close();
    }
    fn revoke_all(&self, grace: Duration) {
        drop(self.world.leases.revoke_all(grace));
    }
    fn stats(&self) -> leasehold::metrics::Stats {
        self.world.leases.stats()
    }
    fn watch(&self) -> Box<dyn FnMut() -> Report> {
        let (leases, is_ours) = (self.world.leases.clone(), self.is_ours);
        let (mut ends, recording) = (leases.ends(), leases.record(100));
        Box::new(move || {
            let holdings = leases.holdings().into_iter().filter(|it| is_ours(&it.key)).map(|it| {
                let waiting = it.waiting.iter().map(ToString::to_string).collect();
                (it.holder.to_string(), it.token, it.mode, waiting)
            });
            let holdings = holdings.collect();
            let ends = std::iter::from_fn(|| ends.try_recv()).filter(|it| is_ours(&it.key));
            let ends = ends.map(|it| (it.token, it.cause)).collect();
            Report { holdings, ends, trace: recording.to_trace() }
        })
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Worker,
    /// Excludes any holder, so it never reads. A shard's rival has no timeout.
    Rival {
        timeout: Option<Duration>,
    },
}

/// Gives a request the timeout of its role.
macro_rules! timed {
    ($request:expr, $role:expr) => {
        match $role {
            Role::Rival { timeout: Some(limit) } => $request.timeout(limit),
            _ => $request,
        }
    };
}

/// Makes a worker of this name, and returns its request and a function that ends the worker.
type Start = Box<dyn Fn(&str, Role) -> (Request, Box<dyn Fn()>)>;

pub(super) struct Subject {
    pub(super) kind: Kind,
    pub(super) clock: ManualClock,
    /// Has the hook of the keys, for the kinds whose key type the user chooses.
    pub(super) census: Arc<Census>,
    pub(super) base: Box<dyn Base>,
    pub(super) start_as: Start,
    /// Revokes the resource's lease by the means that the kind offers.
    pub(super) revoke: Box<dyn Fn(Duration) -> Task<'static, bool>>,
    /// Stops further grants.
    pub(super) close: Arc<dyn Fn() + Send + Sync>,
    /// Calls the kind's own reports, as a key's methods might.
    pub(super) observe: Arc<dyn Fn() + Send + Sync>,
}

impl Subject {
    pub(super) fn new((kind, tier): (Kind, Tier)) -> Self {
        let census = Census::new();
        let parts = Parts::<Odd>::new(tier, |_| true);
        let World { table, leases, .. } = parts.world.clone();
        let key = with(&census, |census| move || Odd::new(1, &census));
        let plain = Self { census, ..Self::of_holders(kind, parts, key.clone()) };
        match kind {
            Kind::Plain | Kind::Permit | Kind::Shared | Kind::Exclusive => plain,
            Kind::Claim => plain.with_claims(table.into(), key(), value()),
            Kind::ClaimOnLeases => plain.with_claims(leases.into(), key(), value()),
            Kind::Registration => plain.with_registry(leases.into(), key),
            Kind::Leadership => plain.with_election(tier),
            Kind::Shard => plain.with_shard(tier),
            Kind::Lock | Kind::RwLock => plain.with_lock(&leases, key),
        }
    }

    /// Returns a remote resource of a kind that a `Holder` requests.
    pub(super) fn remote(kind: Kind) -> Self {
        let mut parts = Parts::new(Tier::Shared, |_| true);
        let store = Store::<String>::by_hand(parts.world.clock.clone());
        let grantor = store.connect(Timing::new(TERM * 4).unwrap());
        parts.world.leases = Leases::with_table(grantor, parts.world.table.clone());
        parts.background = Some(Box::new(move || {
            store.run();
            None
        }));
        Self::of_holders(kind, parts, || "key".to_owned())
    }

    /// Returns such a resource in a table that has other users. Timers renew it, and every wait is probed.
    pub(super) fn with_probed_timers(kind: Kind) -> Self {
        let mut parts = Parts::new(Tier::DistantInTable, |_| true);
        // Only the first `Leases` of a table can have distant deadlines.
        parts.world.leases = Leases::with_distant_deadlines(&parts.world.table, false);
        Self::of_holders(kind, parts, || 1_u64)
    }

    /// Returns a job and its queue, whose leases have this tier. Without a tier, they are those of `Claims::new()`.
    pub(super) fn in_queue(tier: Option<Tier>) -> (Self, Claims<u64, u64>) {
        let (kind, jobs, parts) = if let Some(tier) = tier {
            let parts = Parts::new(tier, |_| true);
            (Kind::ClaimOnLeases, Claims::from(parts.world.leases.clone()), parts)
        } else {
            let (parts, table) = Parts::as_in_production();
            (Kind::Claim, Claims::from(table), parts)
        };
        (Self::of_holders(kind, parts, || 1).with_claims(jobs.clone(), 1, 1), jobs)
    }

    pub(super) fn start(&self, name: &str) -> (Request, Box<dyn Fn()>) {
        (self.start_as)(name, Role::Worker)
    }

    fn of_holders<K: Key + Debug>(
        kind: Kind,
        parts: Parts<K>,
        key: impl Fn() -> K + Clone + Send + Sync + 'static,
    ) -> Self {
        let World { clock, leases, .. } = parts.world.clone();
        Self {
            kind,
            base: Box::new(parts),
            start_as: holders(kind, leases.clone(), key.clone()),
            revoke: with(&(leases.clone(), key.clone()), |(leases, key)| {
                Box::new(move |grace| match kind.mode() {
                    Mode::Plain => succeeds(leases.revoke(key(), grace)),
                    Mode::Permit { .. } => succeeds(leases.revoke_owners(key(), grace)),
                    _ => succeeds(leases.as_rw().revoke(key(), grace)),
                })
            }),
            close: with(&leases, |leases| Arc::new(move || drop(leases.close()))),
            observe: with(&(leases.clone(), key.clone()), |(leases, key)| {
                Arc::new(move || {
                    drop((
                        leases.stats(),
                        leases.holdings(),
                        leases.owners(key()),
                        leases.as_rw().owners(key()),
                        leases.deadlocks(),
                    ));
                })
            }),
            clock,
            census: Census::new(),
        }
    }

    /// The locks report their guards, so that scans meet the keys too.
    fn with_lock(
        self,
        time: &Leases<Odd>,
        key: impl Fn() -> Odd + Clone + Send + Sync + 'static,
    ) -> Self {
        let mutex = KeyedLock::new().warn_after(TERM).on_report(|_| ()).clock_of(time);
        let rw_lock = KeyedRwLock::new().warn_after(TERM).on_report(|_| ()).clock_of(time);
        let (locks, kind, reads_next) = (Arc::new((mutex, rw_lock)), self.kind, Cell::new(true));
        Self {
            observe: with(&(locks.clone(), key.clone()), |(locks, key)| {
                Arc::new(move || {
                    _ = (locks.0.len(), locks.0.is_locked(key()));
                    _ = (locks.1.len(), locks.1.is_locked(key()));
                })
            }),
            start_as: Box::new(move |_, _| {
                let (locks, key, reads) =
                    (locks.clone(), key(), reads_next.replace(!reads_next.get()));
                let request = Task::new(async move {
                    Some(if kind == Kind::Lock {
                        locked(locks.0.lock(key).await, |it| it.token())
                    } else if reads {
                        locked(locks.1.read(key).await, |it| it.token().into_inner())
                    } else {
                        locked(locks.1.write(key).await, |it| it.token())
                    })
                });
                (request, Box::new(|| unreachable!("a lock has no workers")))
            }),
            ..self
        }
    }

    fn with_claims<K: Key>(self, jobs: Claims<K, K>, key: K, item: K) -> Self {
        let jobs = jobs.max_attempts(u32::MAX);
        assert!(jobs.push(key, item).is_ok());
        Self {
            close: with(&jobs, |jobs| Arc::new(move || drop(jobs.drain()))),
            observe: with(&(jobs.clone(), self.observe), |(jobs, observe)| {
                Arc::new(move || drop((jobs.metrics(), jobs.buried(), observe())))
            }),
            start_as: Box::new(move |name, role| {
                let worker = jobs.worker(name, TERM);
                (request(timed!(worker.next(), role), Guard), Box::new(move || worker.end()))
            }),
            ..self
        }
    }

    fn with_registry(
        self,
        registry: Registry<Odd, Odd>,
        key: impl Fn() -> Odd + Clone + Send + Sync + 'static,
    ) -> Self {
        let both = (registry.clone(), key.clone());
        Self {
            revoke: with(&both, |(registry, key)| {
                Box::new(move |grace| succeeds(registry.revoke(key(), grace)))
            }),
            close: with(&registry, |registry| Arc::new(move || drop(registry.close()))),
            observe: with(&(both, self.observe), |((registry, key), observe)| {
                Arc::new(move || drop((registry.entries(), registry.get(&key()), observe())))
            }),
            start_as: Box::new(move |name, role| {
                let provider = registry.provider(name, TERM);
                (
                    request(timed!(provider.register(key(), value()), role), Guard),
                    Box::new(move || provider.end()),
                )
            }),
            ..self
        }
    }

    fn with_election(self, tier: Tier) -> Self {
        let parts = Parts::<()>::new(tier, |()| true);
        let election = Election::<u64>::from(parts.world.leases.clone());
        Self {
            clock: parts.world.clock.clone(),
            base: Box::new(parts),
            revoke: with(&election, |it| Box::new(move |grace| succeeds(it.revoke(grace)))),
            close: with(&election, |it| Arc::new(move || drop(it.close()))),
            start_as: Box::new(move |name, role| {
                let candidate = election.candidate(name, TERM);
                (
                    request(timed!(candidate.campaign(0), role), Guard),
                    Box::new(move || candidate.end()),
                )
            }),
            ..self
        }
    }

    fn with_shard(self, tier: Tier) -> Self {
        let parts = Parts::<u64>::new(tier, |&key| key == 0);
        let shards = Shards::with_leases(1, parts.world.leases.clone());
        let member = Rc::new(Cell::new(Some(shards.member("ann", TERM))));
        Self {
            clock: parts.world.clock.clone(),
            revoke: with(&parts.world.leases, |it| {
                Box::new(move |grace| succeeds(it.revoke(0, grace)))
            }),
            base: Box::new(parts),
            close: Arc::new(move || drop(shards.close())),
            start_as: Box::new(move |_, _| {
                let receive = with(&member, async |idle| {
                    let mut member = idle.take().expect("a member has one request at a time");
                    let shard = member.recv_async().await;
                    idle.set(Some(member));
                    shard.ok_or(())
                });
                let end = with(&member, |idle| move || idle.take().expect("it is idle").end());
                (request(receive, lease), Box::new(end))
            }),
            ..self
        }
    }
}

fn holders<K: Key>(kind: Kind, leases: Leases<K>, key: impl Fn() -> K + 'static) -> Start {
    let reads_next = Cell::new(true);
    Box::new(move |name, role| {
        let holder = leases.holder(name, TERM);
        let request = match kind {
            Kind::Permit => request(timed!(holder.permit(key(), 1), role), |it| it),
            Kind::Shared if role == Role::Worker && reads_next.replace(!reads_next.get()) => {
                request(holder.as_rw().shared(key()), |it| it)
            }
            Kind::Shared | Kind::Exclusive => {
                request(timed!(holder.as_rw().exclusive(key()), role), lease)
            }
            _ => request(timed!(holder.acquire(key()), role), lease),
        };
        (request, Box::new(move || holder.end()))
    })
}

/// Returns a value without a hook.
fn value() -> Odd {
    Odd::new(0, &Census::new())
}

/// Passes a clone to `make`, for a closure that must own it.
fn with<T: Clone, R>(value: &T, make: impl FnOnce(T) -> R) -> R {
    make(value.clone())
}

fn succeeds<E>(reply: impl Future<Output = Result<(), E>> + 'static) -> Task<'static, bool> {
    Task::new(async { reply.await.is_ok() })
}
