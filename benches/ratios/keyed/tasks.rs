//! Async keyed locks, and 256 tokio tasks that send requests through one.

use std::sync::Arc;
use std::time::Duration;

use bench_support::cpus::pinned_workers;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use leasehold::{Ends, Holder, KeyedLock, Leases};
use lockable::LockPool;
use tokio::runtime::Runtime;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::waits::{Backlog, Sample, now, spin};

pub(super) const TASKS: usize = 256;
/// The term, and the limit of every timeout.
pub(super) const TERM: Duration = Duration::from_secs(30);

/// What protects a request from a hang. All but `None` bound its wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guard {
    None,
    Timeout,
    /// A peer has a second timeout for this and the next, around the work.
    Run,
    RenewFor,
}

/// What a task does while it holds its key.
#[derive(Clone, Copy)]
pub(super) enum Work {
    Yield,
    Spin(u32),
}

impl Work {
    pub(super) async fn run(self) {
        match self {
            Self::Yield => yield_now().await,
            Self::Spin(nanos) => spin(nanos),
        }
    }
}

pub(super) trait AsyncLock: Send + Sync + 'static {
    /// Locks a key, works, and unlocks it. Returns the [time](now) of the grant.
    fn request(&self, key: u64, guard: Guard, work: Work) -> impl Future<Output = u64> + Send;
}

/// One holder for all tasks.
pub(super) struct Ours {
    holder: Holder<u64>,
    _ends: Option<Ends<u64>>,
}

impl Ours {
    pub(super) fn new(reads_ends: bool) -> Self {
        let leases = Leases::default();
        let _ends = reads_ends.then(|| leases.ends_bounded(1024));
        Self { holder: leases.holder("all", TERM), _ends }
    }
}

impl AsyncLock for Ours {
    async fn request(&self, key: u64, guard: Guard, work: Work) -> u64 {
        let request = self.holder.acquire(key);
        let request = if guard == Guard::None { request } else { request.timeout(TERM) };
        let mut lease = request.await.expect("no request waits that long");
        let granted = now();
        match guard {
            Guard::None | Guard::Timeout => work.run().await,
            Guard::Run => lease.run(async move |_| work.run().await).await.expect("it is held"),
            Guard::RenewFor => {
                lease.renew_for(10 * TERM).expect("it is held");
                work.run().await;
            }
        }
        granted
    }
}

/// Bounds only the wait, as nothing expires.
impl AsyncLock for KeyedLock<u64> {
    async fn request(&self, key: u64, guard: Guard, work: Work) -> u64 {
        let _held = match guard {
            Guard::None => self.lock(key).await,
            _ => self.lock(key).timeout(TERM).await.expect("no request waits that long"),
        };
        let granted = now();
        work.run().await;
        granted
    }
}

/// Does for a peer what a lease does by itself, except that a timeout cannot stop work that blocks its thread.
pub(super) async fn with_timeouts(lock: impl Future, guard: Guard, work: Work) -> u64 {
    let _held = match guard {
        Guard::None => lock.await,
        _ => timeout(TERM, lock).await.expect("no request waits that long"),
    };
    let granted = now();
    match guard {
        Guard::None | Guard::Timeout => work.run().await,
        _ => timeout(TERM, work.run()).await.expect("the work is short"),
    }
    granted
}

impl AsyncLock for LockPool<u64> {
    fn request(&self, key: u64, guard: Guard, work: Work) -> impl Future<Output = u64> + Send {
        with_timeouts(self.async_lock(key), guard, work)
    }
}

/// A `DashMap` of tokio mutexes.
pub(super) struct Mutexes {
    map: DashMap<u64, Arc<tokio::sync::Mutex<()>>, RandomState>,
    removes_idle: bool,
}

impl Mutexes {
    pub(super) fn new(removes_idle: bool) -> Self {
        Self { map: DashMap::default(), removes_idle }
    }

    #[inline(always)]
    pub(super) fn of(&self, key: u64) -> Arc<tokio::sync::Mutex<()>> {
        self.map.entry(key).or_default().clone()
    }

    #[inline(always)]
    pub(super) fn remove_if_idle(&self, key: u64) {
        self.map.remove_if(&key, |_, mutex| Arc::strong_count(mutex) == 1);
    }
}

impl AsyncLock for Mutexes {
    async fn request(&self, key: u64, guard: Guard, work: Work) -> u64 {
        let granted = with_timeouts(self.of(key).lock_owned(), guard, work).await;
        if self.removes_idle {
            self.remove_if_idle(key);
        }
        granted
    }
}

pub(super) fn runtime(threads: usize) -> Runtime {
    pinned_workers(threads).enable_time().build().expect("threads")
}

/// Times the tasks while they work off a backlog.
pub(super) fn run(
    runtime: &Runtime,
    backlog: Backlog,
    lock: impl AsyncLock,
    (guard, work): (Guard, Work),
) -> Sample {
    let shared = Arc::new((backlog, lock));
    let spawn = |_| {
        let shared = shared.clone();
        runtime.spawn(async move {
            let ((backlog, lock), mut waits) = (&*shared, Vec::new());
            while let Some(batch) = backlog.take() {
                for &key in batch {
                    let asked = now();
                    waits.push(lock.request(key, guard, work).await.saturating_sub(asked));
                }
            }
            waits
        })
    };
    Sample::of(|| {
        let tasks: Vec<_> = (0..TASKS).map(spawn).collect();
        tasks.into_iter().map(|task| runtime.block_on(task).expect("a measured task")).collect()
    })
}
