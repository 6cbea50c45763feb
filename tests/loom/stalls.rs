//! Models in which an operation stalls after each of its loads in turn, while a rival thread runs to its end.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use leasehold::stall_after_loads;
use loom::thread::{self, JoinHandle};

use crate::support::explore;

/// Explores a model with ever later stalls, until its operation ends before the stall.
pub(crate) fn at_each_load(model: impl Fn(Stall) + Copy + Send + Sync + 'static) {
    for loads in 0.. {
        let is_reached = Arc::new(AtomicBool::new(false));
        let stall = Stall { loads, is_reached: is_reached.clone() };
        explore(0, &["done"], move |outcomes| {
            model(stall.clone());
            outcomes.reach("done");
        });
        if !is_reached.load(Relaxed) {
            assert!(loads > 0, "the operation never stalled");
            return;
        }
    }
}

/// The place at which an operation stalls.
#[derive(Clone)]
pub(crate) struct Stall {
    loads: usize,
    /// Whether any execution has stalled there.
    is_reached: Arc<AtomicBool>,
}

impl Stall {
    /// Spawns a thread that runs during the stall. The caller begins its operation next.
    ///
    /// Nothing orders that operation before the rival, so the rival may miss its stores.
    pub(crate) fn spawn<T: 'static>(self, run: impl FnOnce() -> T + 'static) -> Rc<Rival<T>> {
        // Without preemptions, a thread runs only when it is joined.
        let thread = Cell::new(Some(thread::spawn(run)));
        let rival = Rc::new(Rival { thread, result: Cell::new(None) });
        let awaited = rival.clone();
        let wait = move || {
            self.is_reached.store(true, Relaxed);
            awaited.result.set(Some(awaited.join()));
        };
        stall_after_loads(self.loads, Box::new(wait));
        rival
    }

    /// Like [`spawn`](Self::spawn), but the rival sees all that the operation has stored. That leaves one execution for
    /// each stall, which suits long operations.
    pub(crate) fn interrupt<T: 'static>(
        self,
        run: impl FnOnce() -> T + 'static,
    ) -> impl FnOnce() -> T {
        let pending = Rc::new(Cell::new(Some(run)));
        let result = Rc::new(Cell::new(None));
        let stored = result.clone();
        let finish = move || pending.take().map(|run| thread::spawn(run).join().unwrap());
        let during_stall = finish.clone();
        let wait = move || {
            self.is_reached.store(true, Relaxed);
            stored.set(during_stall());
        };
        stall_after_loads(self.loads, Box::new(wait));
        move || {
            stall_after_loads(usize::MAX, Box::new(|| ()));
            finish().or(result.take()).unwrap()
        }
    }
}

/// The thread that runs during a stall.
pub(crate) struct Rival<T> {
    thread: Cell<Option<JoinHandle<T>>>,
    result: Cell<Option<T>>,
}

impl<T> Rival<T> {
    /// Returns the thread's result. If the operation has ended before its stall, the thread runs now.
    pub(crate) fn join(&self) -> T {
        // Cancel a stall that was not reached.
        stall_after_loads(usize::MAX, Box::new(|| ()));
        match self.thread.take() {
            Some(thread) => thread.join().unwrap(),
            None => self.result.take().unwrap(),
        }
    }
}
