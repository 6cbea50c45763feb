//! Threads and tasks that use `Leases`, as most programs do.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use leasehold::{AcquireError, Cause, Holder, Lease, Leases, Token};

use crate::plan::{Plan, Table};

/// The keys of these leases begin here. The threads of a history use smaller ones.
const FIRST_KEY: u64 = 1_000_000;

/// The last token that was granted on each resource. Tokens rise, as seen by requests that come one after the other.
#[derive(Debug)]
pub(crate) struct Tokens(Vec<AtomicU64>);

impl Tokens {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self((0..plan.keys).map(|_| AtomicU64::new(0)).collect())
    }

    fn of(&self, key: u64) -> &AtomicU64 {
        &self.0[(key - FIRST_KEY) as usize]
    }

    fn check(&self, key: u64, before: u64, token: Token) {
        assert!(token.get() > before, "token {token} of {key} came after {before}");
        self.of(key).fetch_max(token.get(), Relaxed);
    }
}

/// Counts what has happened to leases that were not in the table.
#[derive(Debug, Default)]
pub(crate) struct FastPath {
    /// Grants for which a request has queued.
    pub(crate) hand_overs: AtomicU64,
    /// Hangs in `run` that were stopped by the lease's expiry.
    pub(crate) hangs: AtomicU64,
}

/// The state of one thread or task.
pub(crate) struct Worker<'a> {
    pub(crate) leases: &'a Leases<u64>,
    pub(crate) table: &'a Table,
    pub(crate) fast_path: &'a FastPath,
    pub(crate) plan: &'a Plan,
    pub(crate) tokens: &'a Tokens,
    pub(crate) random: Rng,
    /// Leases whose work hangs until the end.
    pub(crate) hung: Vec<Lease<u64>>,
}

impl Worker<'_> {
    fn key(&mut self) -> u64 {
        FIRST_KEY + self.random.u64(..self.plan.keys)
    }

    pub(crate) async fn run(mut self) {
        let mut number = 0;
        while number < self.plan.steps / 10 {
            // The margins of a holder's term need some ticks.
            let term = Duration::from_micros(1000 + self.random.u64(..self.plan.term_max));
            let holder = self.leases.holder(["ann", "bob", "cid"][number as usize % 3], term);
            // Most tables have no reader, which would keep releases off their fastest path.
            let ends = (self.plan.seed.is_multiple_of(3) && self.random.bool())
                .then(|| self.leases.ends());
            if self.random.bool() {
                self.use_one_off_keys(&holder);
            }
            let mut released = Vec::new();
            for _ in 0..self.random.u64(..20) {
                number += 1;
                let key = self.key();
                let before = self.tokens.of(key).load(Relaxed);
                match self.request(&holder, key).await {
                    Ok(lease) => {
                        self.tokens.check(key, before, lease.token());
                        released.extend(self.work(lease).await.map(|token| (key, token)));
                    }
                    Err(AcquireError::Closed) => return,
                    Err(_) => {}
                }
            }
            if let Some(mut ends) = ends {
                let all: Vec<_> = std::iter::from_fn(|| ends.try_recv()).collect();
                for lease in released {
                    let causes =
                        all.iter().filter(|it| (it.key, it.token) == lease).map(|it| it.cause);
                    assert_eq!(Vec::from_iter(causes), [Cause::Released], "the ends of {lease:?}");
                }
            }
            if self.random.u32(..4) == 0 {
                holder.end();
            }
        }
    }

    async fn request(
        &mut self,
        holder: &Holder<u64>,
        key: u64,
    ) -> Result<Lease<u64>, AcquireError> {
        let limit = Duration::from_millis(self.random.u64(..5));
        let mut request = match self.random.u64(..8) {
            0 => holder.acquire(key).if_free(),
            1 => holder.reacquire(key).timeout(limit),
            // A thread blocks, and a task is awaited. Both wait in one queue.
            2 => return holder.acquire(key).timeout(limit).wait(),
            3 => holder.acquire(key).max_waiters(self.random.usize(..3)),
            4 | 5 => holder.acquire(key),
            _ => holder.acquire(key).timeout(limit),
        };
        if let Poll::Ready(answer) =
            poll_fn(|cx| Poll::Ready(Pin::new(&mut request).poll(cx))).await
        {
            return answer;
        }
        if self.random.u32(..8) == 0 {
            // Cancels the request, perhaps during its hand-over.
            pause().await;
            return Err(AcquireError::TimedOut);
        }
        let lease = request.await?;
        self.fast_path.hand_overs.fetch_add(self.is_short(&lease).into(), Relaxed);
        Ok(lease)
    }

    /// Returns whether a lease is valid although the table does not have it.
    fn is_short(&self, lease: &Lease<u64>) -> bool {
        self.table.inspect(lease.key()).is_none() && lease.check().is_ok()
    }

    /// Acquires new keys, and then the first of them again. It may have been evicted meanwhile.
    fn use_one_off_keys(&mut self, holder: &Holder<u64>) {
        let first = self.random.u64(1 << 32..1 << 63);
        let token_of = |key| holder.acquire(key).if_free().wait().map(|lease| lease.token());
        let before = token_of(first);
        (1..self.random.u64(..200)).for_each(|step| drop(token_of(first + step)));
        if let (Ok(before), Ok(after)) = (before, token_of(first)) {
            assert!(after > before, "token {after} of {first} came after {before}");
        }
    }

    /// Returns the token if the lease was released while it was valid.
    async fn work(&mut self, mut lease: Lease<u64>) -> Option<Token> {
        let token = lease.token();
        let watched = (self.random.u32(..4) == 0).then(|| (lease.watch(), lease.ended()));
        for _ in 0..self.random.u64(..4) {
            let result = match self.random.u64(..5) {
                0 => lease.renew_for(Duration::from_millis(1)),
                1 => lease.run(async |_| pause().await).await.map(|()| token),
                2 => lease.renew_until(pause()).await.map(|()| token),
                3 => lease.renew(),
                _ => {
                    pause().await;
                    lease.check()
                }
            };
            let Ok(checked) = result else { break };
            assert_eq!(checked, token);
        }
        match self.random.u64(..32) {
            0 => {
                let grace = Duration::from_micros(self.random.u64(..1000));
                _ = self.leases.revoke(*lease.key(), grace).await;
            }
            // These two expire, as soon as the clock has moved far enough.
            1 => self.hung.push(lease),
            2 => {
                let is_short = self.is_short(&lease);
                let lost =
                    lease.run(async |_| std::future::pending::<()>().await).await.unwrap_err();
                self.fast_path
                    .hangs
                    .fetch_add((is_short && lost.cause == Cause::Expired).into(), Relaxed);
            }
            3..16 => drop(lease),
            _ => {
                let released = lease.release();
                if let Some((watch, ended)) = watched {
                    assert!(watch.check().is_err(), "it was released");
                    ended.await;
                }
                return released.ok().map(|()| token);
            }
        }
        None
    }
}

/// Lets other tasks run.
async fn pause() {
    let mut has_paused = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_paused, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
