//! Detects fills that wait for themselves or for each other, across all `Flights` of the process.
//!
//! A thread knows whose fills it is polling. A follower that is polled inside them adds an edge from each of their flights
//! to its own, until it is woken or leaves. Calls outside fills never touch this graph.

use core::cell::RefCell;
use core::task::Waker;
use std::collections::{BTreeMap, BTreeSet};
use std::task::Wake;

use super::shared::FlightId;
use crate::sync::std_arc::Arc;
use crate::sync::{Mutex, locals};

/// A flight, with the address of its `Flights`.
pub(super) type Node = (usize, FlightId);

locals! {
    /// The flights whose fills this thread is polling, one inside the other.
    static FILLING: RefCell<Vec<Node>> = RefCell::new(Vec::new());
}

/// The target of each edge, by its source and the address of its [`Edges`].
static GRAPH: Mutex<BTreeMap<(Node, usize), Node>> = Mutex::new(BTreeMap::new());

/// Calls `poll`, which polls a fill of `flight`.
pub(super) fn filling<R>(flight: Node, poll: impl FnOnce() -> R) -> R {
    struct Exit;
    impl Drop for Exit {
        fn drop(&mut self) {
            _ = FILLING.try_with(|filling| filling.borrow_mut().pop());
        }
    }
    _ = FILLING.try_with(|filling| filling.borrow_mut().push(flight));
    let _exit = Exit;
    poll()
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
    /// Locked before the graph.
    has_ended: Mutex<bool>,
}

impl NestedWait {
    /// Returns `None` if this thread is not inside a fill.
    pub(super) fn new(waker: &Waker) -> Option<Self> {
        let sources = FILLING.try_with(|filling| filling.borrow().clone()).ok()?;
        (!sources.is_empty()).then(|| {
            Self(Arc::new(Edges { sources, waker: waker.clone(), has_ended: Mutex::new(false) }))
        })
    }

    /// Returns a waker that ends the wait and then wakes the follower. So a follower that has its result, but was not
    /// polled yet, is part of no cycle.
    pub(super) fn waker(&self) -> Waker {
        self.0.clone().into()
    }

    /// Adds the edges to `target`, unless they would close a cycle. Returns whether they would.
    pub(super) fn closes_cycle(&self, target: Node) -> bool {
        let has_ended = self.0.has_ended.lock();
        if *has_ended {
            return false;
        }
        let mut graph = GRAPH.lock();
        let (mut reached, mut unvisited) = (BTreeSet::new(), vec![target]);
        while let Some(node) = unvisited.pop() {
            if self.0.sources.contains(&node) {
                return true;
            }
            let next = graph.range((node, 0)..=(node, usize::MAX)).map(|(_, next)| *next);
            unvisited.extend(next.filter(|next| reached.insert(*next)));
        }
        graph.extend(self.0.keys().map(|key| (key, target)));
        false
    }
}

impl Drop for NestedWait {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Edges {
    fn keys(&self) -> impl Iterator<Item = (Node, usize)> {
        self.sources.iter().map(|source| (*source, core::ptr::from_ref(self).addr()))
    }

    fn end(&self) {
        let mut has_ended = self.has_ended.lock();
        if !core::mem::replace(&mut *has_ended, true) {
            let mut graph = GRAPH.lock();
            self.keys().for_each(|key| _ = graph.remove(&key));
        }
    }
}

impl Wake for Edges {
    fn wake(self: Arc<Self>) {
        self.end();
        self.waker.wake_by_ref();
    }
}
