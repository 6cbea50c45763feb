//! One resource of each kind of lease, behind one interface.

use std::cell::Cell;
use std::fmt::Debug;
use std::future::Future;
use std::ops::DerefMut;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::leadership::Election;
use leasehold::permits::{Mode, Permit, SharedLease};
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::table::{DefaultHashBuilder, LeaseTable};
use leasehold::{Cause, Key, KeyedLock, KeyedRwLock, Lease, Leases, Lost, Token};

use crate::support::keys::{Census, Odd};
use crate::support::{TERM, Task};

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

/// Whether short plain leases stay out of the table.
#[derive(Clone, Copy, Debug)]
pub(super) enum Path {
    Fast,
    SharedTable,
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

pub(super) trait Held {
    fn token(&self) -> Token;
    fn check(&self) -> Result<(), Cause>;
    fn renew(&mut self) -> Result<(), Cause>;
    fn renew_for(&mut self, limit: Duration) -> Result<(), Cause>;
    fn ended(&self) -> Task<'static, Cause>;
}

fn cause<T>(result: Result<T, Lost>) -> Result<(), Cause> {
    result.map(drop).map_err(|lost| lost.cause)
}

/// Anything that dereferences to a `Lease`.
struct Guard<T>(T);

impl<K: Key, T: DerefMut<Target = Lease<K>>> Held for Guard<T> {
    fn token(&self) -> Token {
        self.0.token()
    }
    fn check(&self) -> Result<(), Cause> {
        cause(self.0.check())
    }
    fn renew(&mut self) -> Result<(), Cause> {
        cause(self.0.renew())
    }
    fn renew_for(&mut self, limit: Duration) -> Result<(), Cause> {
        cause(self.0.renew_for(limit))
    }
    fn ended(&self) -> Task<'static, Cause> {
        Task::new(self.0.ended())
    }
}

macro_rules! held {
    ($($kind:ident),*) => {$(
        impl Held for $kind<Odd> {
            fn token(&self) -> Token {
                self.as_lease().token()
            }
            fn check(&self) -> Result<(), Cause> {
                cause(self.check())
            }
            fn renew(&mut self) -> Result<(), Cause> {
                cause(self.renew())
            }
            fn renew_for(&mut self, limit: Duration) -> Result<(), Cause> {
                cause(self.renew_for(limit))
            }
            fn ended(&self) -> Task<'static, Cause> {
                Task::new(self.ended())
            }
        }
    )*};
}

held!(Permit, SharedLease);

/// The guard of a lock, with its token.
struct Locked<G> {
    token: Token,
    _guard: G,
}

impl<G> Held for Locked<G> {
    fn token(&self) -> Token {
        self.token
    }
    fn check(&self) -> Result<(), Cause> {
        Ok(())
    }
    fn renew(&mut self) -> Result<(), Cause> {
        unreachable!("a lock has no term")
    }
    fn renew_for(&mut self, _: Duration) -> Result<(), Cause> {
        unreachable!("a lock has no term")
    }
    fn ended(&self) -> Task<'static, Cause> {
        unreachable!("a lock cannot be watched")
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
    Box::new(Locked { token: token(&guard), _guard: guard })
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
    fn sweep(&self);
    fn close_table(&self);
    fn revoke_all(&self, grace: Duration);
    fn stats(&self) -> leasehold::metrics::Stats;
    /// Starts to read ends and to record. Each call of the result reports the present holdings and the new ends.
    fn watch(&self) -> Box<dyn FnMut() -> Report>;
}

struct Parts<K: Key> {
    table: LeaseTable<K, DefaultHashBuilder, ManualClock>,
    leases: Leases<K>,
    is_ours: fn(&K) -> bool,
}

impl<K: Key> Parts<K> {
    fn new(clock: &ManualClock, path: Path, is_ours: fn(&K) -> bool) -> Self {
        let builder = LeaseTable::builder().shards(1).clock(clock.clone());
        let table = builder.sweep_by_hand().build().unwrap();
        let leases = match path {
            Path::Fast => Leases::with_private_table(&table),
            Path::SharedTable => table.clone().into(),
        };
        Self { leases, table, is_ours }
    }
}

impl<K: Key + Debug> Base for Parts<K> {
    fn sweep(&self) {
        while self.table.sweep(1_000).unwrap().more {}
    }
    fn close_table(&self) {
        self.table.close();
    }
    fn revoke_all(&self, grace: Duration) {
        drop(self.leases.revoke_all(grace));
    }
    fn stats(&self) -> leasehold::metrics::Stats {
        self.leases.stats()
    }
    fn watch(&self) -> Box<dyn FnMut() -> Report> {
        let (leases, is_ours) = (self.leases.clone(), self.is_ours);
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

/// Makes a worker of this name, and returns its request and a function that ends the worker.
type Start = Box<dyn Fn(&str) -> (Request, Box<dyn Fn()>)>;

pub(super) struct Subject {
    pub(super) kind: Kind,
    pub(super) clock: ManualClock,
    /// Has the hook of the keys, for the kinds whose key type the user chooses.
    pub(super) census: Arc<Census>,
    pub(super) base: Box<dyn Base>,
    pub(super) start: Start,
    /// Revokes the resource's lease by the means that the kind offers.
    pub(super) revoke: Box<dyn Fn(Duration) -> Task<'static, bool>>,
    /// Stops further grants.
    pub(super) close: Arc<dyn Fn() + Send + Sync>,
    /// Calls the kind's own reports, as a key's methods might.
    pub(super) observe: Arc<dyn Fn() + Send + Sync>,
}

impl Subject {
    pub(super) fn new((kind, path): (Kind, Path)) -> Self {
        let (clock, census) = (ManualClock::new(), Census::new());
        let parts = Parts::<Odd>::new(&clock, path, |_| true);
        let (table, leases) = (parts.table.clone(), parts.leases.clone());
        let key = with(&census, |census| move || Odd::new(1, &census));
        let plain = Self {
            kind,
            base: Box::new(parts),
            start: holders(kind, leases.clone(), key.clone()),
            revoke: with(&(leases.clone(), key.clone()), |(leases, key)| {
                Box::new(move |grace| match kind.mode() {
                    Mode::Plain => succeeds(leases.revoke(key(), grace)),
                    _ => succeeds(leases.revoke_owners(key(), grace)),
                })
            }),
            close: with(&leases, |leases| Arc::new(move || drop(leases.close()))),
            observe: with(&(leases.clone(), key.clone()), |(leases, key)| {
                Arc::new(move || {
                    drop((
                        leases.stats(),
                        leases.holdings(),
                        leases.owners(key()),
                        leases.all_deadlocks(),
                    ));
                })
            }),
            clock,
            census,
        };
        match kind {
            Kind::Plain | Kind::Permit | Kind::Shared | Kind::Exclusive => plain,
            Kind::Claim => plain.with_claims(table.into(), key()),
            Kind::ClaimOnLeases => plain.with_claims(leases.into(), key()),
            Kind::Registration => plain.with_registry(leases.into(), key),
            Kind::Leadership => plain.with_election(path),
            Kind::Shard => plain.with_shard(path),
            Kind::Lock | Kind::RwLock => plain.with_lock(&leases, key),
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
            start: Box::new(move |_| {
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

    fn with_claims(self, jobs: Claims<Odd, Odd>, key: Odd) -> Self {
        let jobs = jobs.max_attempts(u32::MAX);
        assert!(jobs.push(key, value()).is_ok());
        Self {
            close: with(&jobs, |jobs| Arc::new(move || drop(jobs.drain()))),
            observe: with(&(jobs.clone(), self.observe), |(jobs, observe)| {
                Arc::new(move || drop((jobs.metrics(), jobs.buried(), observe())))
            }),
            start: Box::new(move |name| {
                let worker = jobs.worker(name, TERM);
                (request(worker.next(), Guard), Box::new(move || worker.end()))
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
            start: Box::new(move |name| {
                let provider = registry.provider(name, TERM);
                (
                    request(provider.register(key(), value()), Guard),
                    Box::new(move || provider.end()),
                )
            }),
            ..self
        }
    }

    fn with_election(self, path: Path) -> Self {
        let parts = Parts::<()>::new(&self.clock, path, |()| true);
        let election = Election::<u64>::from(parts.leases.clone());
        Self {
            base: Box::new(parts),
            revoke: with(&election, |it| Box::new(move |grace| succeeds(it.revoke(grace)))),
            close: with(&election, |it| Arc::new(move || drop(it.close()))),
            start: Box::new(move |name| {
                let candidate = election.candidate(name, TERM);
                (request(candidate.campaign(0), Guard), Box::new(move || candidate.end()))
            }),
            ..self
        }
    }

    fn with_shard(self, path: Path) -> Self {
        let parts = Parts::<u64>::new(&self.clock, path, |&key| key == 0);
        let shards = Shards::with_leases(1, parts.leases.clone());
        let member = Rc::new(Cell::new(Some(shards.member("ann", TERM))));
        Self {
            revoke: with(&parts.leases, |it| Box::new(move |grace| succeeds(it.revoke(0, grace)))),
            base: Box::new(parts),
            close: Arc::new(move || drop(shards.close())),
            start: Box::new(move |_| {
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

fn holders(kind: Kind, leases: Leases<Odd>, key: impl Fn() -> Odd + 'static) -> Start {
    let reads_next = Cell::new(true);
    Box::new(move |name| {
        let holder = leases.holder(name, TERM);
        let request = match kind {
            Kind::Permit => request(holder.permit(key(), 1), |it| it),
            Kind::Shared if reads_next.replace(!reads_next.get()) => {
                request(holder.shared(key()), |it| it)
            }
            Kind::Shared | Kind::Exclusive => request(holder.exclusive(key()), lease),
            _ => request(holder.acquire(key()), lease),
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
