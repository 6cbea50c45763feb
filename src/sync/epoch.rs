//! Grace periods for models: a small replacement for `crossbeam-epoch`, with the same promises and fewer steps.
//!
//! A plain registry has the pinned threads. The model does not see it: a model runs one thread at a time, and does not
//! switch threads while the registry is in use. What the real collector orders, two atomics of the model order here,
//! and no more, so that the models still test the table's own orderings:
//!
//! - a thread that pins itself sees what was unlinked before an earlier `defer`;
//! - a deferred call sees everything that unpinned threads did.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::sync::atomic::{AtomicU64, Ordering};

type Deferred = Box<dyn FnOnce()>;

#[derive(Default)]
struct Registry {
    /// Numbers the pins and the deferred calls.
    ticks: u64,
    pinned: BTreeSet<u64>,
    /// Deferred calls, each with its number.
    garbage: Vec<(u64, Deferred)>,
}

struct Collector {
    registry: Mutex<Registry>,
    deferred: AtomicU64,
    unpinned: AtomicU64,
}

// SAFETY: by the contract of `defer` any thread may run a deferred call.
unsafe impl Send for Collector {}
// SAFETY: the registry is behind a mutex, and any thread may run a deferred call.
unsafe impl Sync for Collector {}

crate::sync::model::lazy_static! {
    static ref COLLECTOR: Collector = Collector {
        registry: Mutex::default(),
        deferred: AtomicU64::new(0),
        unpinned: AtomicU64::new(0),
    };
}

impl Registry {
    fn tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    /// Takes out the deferred calls that are older than every pin.
    fn ripe(&mut self) -> Vec<Deferred> {
        let oldest = self.pinned.first().copied().unwrap_or(u64::MAX);
        let (ripe, rest) = self.garbage.drain(..).partition(|(since, _)| *since < oldest);
        self.garbage = rest;
        let ripe: Vec<(u64, Deferred)> = ripe;
        ripe.into_iter().map(|(_, call)| call).collect()
    }
}

pub(crate) struct Guard(u64);

pub(crate) fn pin() -> Guard {
    let ticket = {
        let mut registry = COLLECTOR.registry.lock().unwrap();
        let ticket = registry.tick();
        registry.pinned.insert(ticket);
        ticket
    };
    // Acquire: pairs with the Release in `defer`. It is a read-modify-write, so that it reads the newest value.
    COLLECTOR.deferred.fetch_add(0, Ordering::Acquire);
    Guard(ticket)
}

impl Drop for Guard {
    fn drop(&mut self) {
        // Release: pairs with the Acquire below, by the thread that runs the deferred calls.
        COLLECTOR.unpinned.fetch_add(1, Ordering::Release);
        let ripe = {
            let mut registry = COLLECTOR.registry.lock().unwrap();
            registry.pinned.remove(&self.0);
            registry.ripe()
        };
        if !ripe.is_empty() {
            COLLECTOR.unpinned.fetch_add(0, Ordering::Acquire);
            ripe.into_iter().for_each(|call| call());
        }
    }
}

/// Does nothing: every unpin runs all calls that can run.
pub(crate) fn collect() {}

/// Runs `f` after every thread that is pinned now has unpinned.
///
/// # Safety
///
/// `f` may run on any thread, at any later time, or never: what it captures must allow that.
pub(crate) unsafe fn defer<'a, F: FnOnce() + 'a>(_guard: &Guard, f: F) {
    // Release: pairs with the Acquire in `pin`.
    COLLECTOR.deferred.fetch_add(1, Ordering::Release);
    let call: Box<dyn FnOnce() + 'a> = Box::new(f);
    // SAFETY: by the contract `f` may run at any later time.
    let call = unsafe { core::mem::transmute::<Box<dyn FnOnce() + 'a>, Deferred>(call) };
    let mut registry = COLLECTOR.registry.lock().unwrap();
    let since = registry.tick();
    registry.garbage.push((since, call));
}
