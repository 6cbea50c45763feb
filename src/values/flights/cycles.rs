//! Detects fills that wait for themselves or for each other, across all `Flights` of the process.
//!
//! A thread knows whose fills it is polling. A follower that is polled inside them adds an edge from each of their flights
//! to its own, until it is woken or leaves. Calls outside fills never touch this graph.
//!
//! A fill that waits under a timeout gets no edge: it will go on by itself, which ends any cycle through it.

use core::cell::{Cell, RefCell};
use core::mem::DropGuard;
use core::task::Waker;
use core::time::Duration;
use std::task::Wake;

use super::stripe::FlightId;
use crate::collections::dag::{Dag, EdgeId};
use crate::sync::std_arc::Arc;
use crate::sync::{Mutex, locals};

/// A flight, with the address of its `Flights`.
pub(super) type Node = (usize, FlightId);

locals! {
    /// The flights whose fills this thread is polling, one inside the other.
    static FILLING: RefCell<Vec<Node>> = RefCell::new(Vec::new());
    /// How many of those fills, from the outermost, wait under a timeout for the call that is being polled.
    static TIMED: Cell<usize> = Cell::new(0);
}

/// A longer timeout stands for none.
const TIMEOUT_MAX: Duration = Duration::from_hours(100 * 365 * 24);

/// `None` while it has no edges, so that it keeps no memory.
static GRAPH: Mutex<Option<Dag<Node>>> = Mutex::new(None);

/// Calls `poll`, which polls a fill of `flight`.
pub(super) fn filling<R>(flight: Node, poll: impl FnOnce() -> R) -> R {
    _ = FILLING.try_with(|filling| filling.borrow_mut().push(flight));
    let _exit = DropGuard::new((), |()| _ = FILLING.try_with(|filling| filling.borrow_mut().pop()));
    poll()
}

/// Tells the followers that are polled during its lifetime which timeouts can end their wait.
pub(super) struct TimeoutScope {
    outer: usize,
}

impl TimeoutScope {
    /// For the poll of a call. Without a timeout of its own, those of the enclosing calls apply.
    #[inline]
    pub(super) fn polling(limit: Option<Duration>) -> Option<Self> {
        limit
            .is_some_and(|limit| limit <= TIMEOUT_MAX)
            .then(|| Self::enter(FILLING.try_with(|filling| filling.borrow().len()).unwrap_or(0)))
    }

    /// For a call that blocks the thread, so that no enclosing call can time out.
    #[inline]
    pub(super) fn blocking(limit: Option<Duration>) -> Self {
        Self::polling(limit).unwrap_or_else(|| Self::enter(0))
    }

    #[inline]
    fn enter(timed: usize) -> Self {
        Self { outer: TIMED.with(|it| it.replace(timed)) }
    }
}

impl Drop for TimeoutScope {
    #[inline]
    fn drop(&mut self) {
        TIMED.with(|it| it.set(self.outer));
    }
}

/// Returns whether this thread is inside a fill of `flight`.
pub(super) fn is_filling(flight: Node) -> bool {
    FILLING.try_with(|filling| filling.borrow().contains(&flight)).unwrap_or(false)
}

/// The wait of a follower inside fills. Dropping it removes its edges.
pub(super) struct NestedWait(Arc<Edges>);

struct Edges {
    sources: Vec<Node>,
    waker: Waker,
    /// `None` once the wait has ended. Locked before the graph.
    added: Mutex<Option<Vec<EdgeId>>>,
}

impl NestedWait {
    /// Returns `None` if this thread is not inside a fill that waits without a timeout.
    pub(super) fn new(waker: &Waker) -> Option<Self> {
        let sources = FILLING
            .try_with(|filling| {
                Vec::from_iter(filling.borrow().iter().skip(TIMED.with(Cell::get)).copied())
            })
            .ok()?;
        (!sources.is_empty()).then(|| {
            let added = Mutex::new(Some(Vec::new()));
            Self(Arc::new(Edges { sources, waker: waker.clone(), added }))
        })
    }

    /// Returns a waker that ends the wait and then wakes the follower. So a follower that has its result, but was not
    /// polled yet, is part of no cycle.
    #[inline]
    pub(super) fn waker(&self) -> Waker {
        self.0.clone().into()
    }

    /// Adds the edges to `target`, unless they would close a cycle. Returns whether they would.
    #[inline]
    pub(super) fn closes_cycle(&self, target: Node) -> bool {
        let mut added = self.0.added.lock();
        let Some(added) = &mut *added else { return false };
        let mut graph = GRAPH.lock();
        for &source in &self.0.sources {
            let Some(edge) = graph.get_or_insert_with(Dag::new).insert(source, target) else {
                // Before unlocking, so that a wait that has failed makes no other fail.
                remove(&mut graph, added);
                return true;
            };
            added.push(edge);
        }
        false
    }
}

impl Drop for NestedWait {
    #[inline]
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Edges {
    #[inline]
    fn end(&self) {
        let mut added = self.added.lock();
        if let Some(mut edges) = added.take() {
            remove(&mut GRAPH.lock(), &mut edges);
        }
    }
}

impl Wake for Edges {
    #[inline]
    fn wake(self: Arc<Self>) {
        self.end();
        self.waker.wake_by_ref();
    }
}

/// Removes edges, and frees the graph if it has no others.
#[inline]
fn remove(graph: &mut Option<Dag<Node>>, edges: &mut Vec<EdgeId>) {
    let Some(dag) = graph else { return };
    while let Some(edge) = edges.pop() {
        dag.remove(edge);
    }
    if dag.is_empty() {
        *graph = None;
    }
}
