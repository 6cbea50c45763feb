//! Leases on job ids: every key is new, and many are held at a time.
//!
//! A request grants a new key, checks one lease and releases another. Both are chosen at random among those that its
//! thread holds.

use std::time::Duration;

use parking_lot::Mutex;

use crate::stores::Store;
use crate::threads::together;

/// How often each lease is replaced before the timing starts. A store that was only just filled is faster than one in
/// its steady state.
const REPLACEMENTS: usize = 32;

#[derive(Clone, Copy)]
pub struct Load {
    /// The number of held keys, over all threads.
    pub count: usize,
    pub threads: usize,
    /// The most requests before the timing starts, over all threads.
    pub max_warm_up: usize,
}

impl Load {
    /// Fills a store and warms it up. Returns a function that times so many requests by each thread.
    pub fn start<S: Store<u64>>(self, store: &S) -> impl Fn(u64) -> Duration {
        let Self { count, threads, max_warm_up } = self;
        let worker = |thread| Mutex::new(Worker::new(store, count / threads, thread));
        let workers = Vec::from_iter((0..threads).map(worker));
        let time = move |requests| {
            together(threads, requests, |thread| {
                let mut worker = workers[thread].lock();
                move || worker.request()
            })
        };
        let warm_up = (REPLACEMENTS * count.max(1_000)).min(max_warm_up);
        time((warm_up / threads) as u64);
        time
    }
}

/// The leases of one thread. Aligned, so that two threads write to no common cache line.
#[repr(align(128))]
struct Worker<'a, S: Store<u64>> {
    store: &'a S,
    held: Vec<S::Held<'a>>,
    random: fastrand::Rng,
}

impl<'a, S: Store<u64>> Worker<'a, S> {
    fn new(store: &'a S, count: usize, thread: usize) -> Self {
        let mut random = fastrand::Rng::with_seed(thread as u64);
        let held = (0..count).map(|_| store.grant(random.u64(..))).collect();
        Self { store, held, random }
    }

    #[inline(always)]
    fn request(&mut self) {
        let checked = self.random.usize(..self.held.len());
        self.store.check(&self.held[checked]);

        let granted = self.store.grant(self.random.u64(..));
        let released = self.random.usize(..self.held.len());
        self.store.release(std::mem::replace(&mut self.held[released], granted));
    }
}
