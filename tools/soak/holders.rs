//! Threads and tasks that use `Leases`, as most programs do.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use fastrand::Rng;
use leasehold::{AcquireError, Holder, Lease, Leases, Token};

use crate::plan::Plan;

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

/// The state of one thread or task.
pub(crate) struct Worker<'a> {
    pub(crate) leases: &'a Leases<u64>,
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
            let ends = self.plan.reads_ends.then(|| self.leases.ends());
            if self.random.bool() {
                self.use_one_off_keys(&holder);
            }
            for _ in 0..self.random.u64(..20) {
                number += 1;
                let key = self.key();
                let before = self.tokens.of(key).load(Relaxed);
                let request = match self.random.u64(..4) {
                    0 => holder.acquire(key).if_free(),
                    1 => holder.reacquire(key).timeout(Duration::from_millis(1)),
                    _ => holder.acquire(key).timeout(Duration::from_millis(self.random.u64(..5))),
                };
                // A thread blocks, and a task is awaited. Both wait in one queue.
                let answer = if self.random.u32(..8) == 0 { request.wait() } else { request.await };
                match answer {
                    Ok(lease) => {
                        self.tokens.check(key, before, lease.token());
                        if self.random.bool() {
                            self.work(lease).await;
                        }
                    }
                    Err(AcquireError::Closed) => return,
                    Err(_) => {}
                }
            }
            if let Some(mut ends) = ends {
                while ends.try_recv().is_some() {}
            }
            if self.random.u32(..4) == 0 {
                holder.end();
            }
        }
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

    async fn work(&mut self, mut lease: Lease<u64>) {
        let (token, watch, ended) = (lease.token(), lease.watch(), lease.ended());
        for _ in 0..self.random.u64(..4) {
            let renewed = match self.random.u64(..3) {
                0 => lease.renew_for(Duration::from_millis(1)),
                _ => lease.renew(),
            };
            let Ok(renewed) = renewed else { break };
            assert_eq!(renewed, token);
        }
        match self.random.u64(..8) {
            0 => {
                let key = *lease.key();
                let _ =
                    self.leases.revoke(key, Duration::from_micros(self.random.u64(..1000))).await;
            }
            // It expires, as soon as the clock has moved far enough.
            1 => self.hung.push(lease),
            2 => drop(lease),
            _ => {
                let _ = lease.release();
                assert!(watch.check().is_err(), "it was released");
                let _ = ended.await;
            }
        }
    }
}
