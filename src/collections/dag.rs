//! A directed graph that rejects each edge that would close a cycle.
//!
//! A search from the target of every new edge would make chains and fans quadratic. So each vertex has a *level*, and
//! every edge leads to a higher one. A new edge that does so too closes no cycle, and needs no search. A vertex exists only
//! while it has edges, so its first edge can choose its level.
//!
//! For any other edge, either the target and its successors must move up, or the source and its predecessors must move
//! down. The two are tried in turn, with a budget of steps that doubles, so the cost is that of the smaller side. A search
//! that reaches the other end of the edge has found a cycle.
//!
//! The side moves further than necessary, by its budget. So after a long search, more paths between the same two sides
//! fit into the gap. Removing an edge changes no level.

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;

use core::hash::{BuildHasher, Hash};

use foldhash::fast::FixedState;

use super::key_index::KeyIndex;
use super::slots::Slots;

/// The number of steps that each side gets at first.
const FIRST_BUDGET: i64 = 8;

/// A directed acyclic multigraph. Its hasher has a fixed seed, so users must not be able to choose the names `N`.
pub(crate) struct Dag<N> {
    vertices: KeyIndex<Vertex<N>>,
    /// Each edge is in a list of its source and in one of its target. The index is the list's [`Direction`].
    edges: Slots<[Link; 2]>,
    /// The steps of all searches so far. A search is identified by its first step.
    steps: u64,
}

/// Identifies an edge until it is removed.
pub(crate) struct EdgeId(usize);

struct Vertex<N> {
    name: N,
    /// The range of levels grows only by a few per step or new vertex, so this cannot overflow.
    level: i64,
    /// The first edge in each [`Direction`].
    first: [Option<usize>; 2],
    /// The last search that has reached it.
    search: u64,
}

/// The place of an edge in a list of one of its vertices.
#[derive(Clone, Copy)]
struct Link {
    vertex: usize,
    previous: Option<usize>,
    next: Option<usize>,
}

#[derive(Clone, Copy)]
enum Direction {
    /// Along the edges.
    Up,
    /// Against the edges.
    Down,
}

/// The outcome of an attempt to move one side of a new edge.
enum Attempt {
    Moved,
    Cycle,
    OverBudget,
}

impl<N: Copy + Eq + Hash> Dag<N> {
    pub(crate) fn new() -> Self {
        Self { vertices: KeyIndex::new(), edges: Slots::default(), steps: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.edges.is_empty()
    }

    /// Adds an edge. Returns `None`, and changes nothing, if it would close a cycle.
    pub(crate) fn insert(&mut self, source: N, target: N) -> Option<EdgeId> {
        if source == target {
            return None;
        }
        let source = self.find_or_add(source);
        let target = self.find_or_add(target);
        if self.is_isolated(source) {
            self.vertices[source].level = self.vertices[target].level - 1;
        } else if self.is_isolated(target) {
            self.vertices[target].level = self.vertices[source].level + 1;
        } else if !self.order(source, target) {
            return None;
        }
        let edge = self.edges.next_position();
        let outgoing = self.link(edge, source, Direction::Up);
        let incoming = self.link(edge, target, Direction::Down);
        Some(EdgeId(self.edges.insert([outgoing, incoming])))
    }

    pub(crate) fn remove(&mut self, edge: EdgeId) {
        let [outgoing, incoming] = self.edges.remove(edge.0);
        self.unlink(outgoing, Direction::Up);
        self.unlink(incoming, Direction::Down);
    }

    fn find_or_add(&mut self, name: N) -> usize {
        let hash = FixedState::default().hash_one(name);
        match self.vertices.position_of(hash, |vertex| vertex.name == name) {
            Some(vertex) => vertex,
            None => {
                self.vertices.insert(hash, Vertex { name, level: 0, first: [None; 2], search: 0 })
            }
        }
    }

    fn is_isolated(&self, vertex: usize) -> bool {
        matches!(self.vertices[vertex].first, [None, None])
    }

    /// Makes an edge the first in a list, and returns the link that it must store.
    fn link(&mut self, edge: usize, vertex: usize, direction: Direction) -> Link {
        let list = direction as usize;
        let next = self.vertices[vertex].first[list].replace(edge);
        if let Some(next) = next {
            self.edges[next][list].previous = Some(edge);
        }
        Link { vertex, previous: None, next }
    }

    /// Takes an edge out of a list, and removes the vertex with its last edge.
    fn unlink(&mut self, Link { vertex, previous, next }: Link, direction: Direction) {
        let list = direction as usize;
        match previous {
            Some(previous) => self.edges[previous][list].next = next,
            None => self.vertices[vertex].first[list] = next,
        }
        if let Some(next) = next {
            self.edges[next][list].previous = previous;
        }
        if self.is_isolated(vertex) {
            self.vertices.remove(vertex);
        }
    }

    /// Puts `target` on a higher level than `source`. Returns `false` if it has a path to `source`.
    fn order(&mut self, source: usize, target: usize) -> bool {
        if self.vertices[source].level < self.vertices[target].level {
            return true;
        }
        let mut budget = FIRST_BUDGET;
        loop {
            let mut attempt = self.move_past(target, Direction::Up, source, budget);
            if let Attempt::OverBudget = attempt {
                attempt = self.move_past(source, Direction::Down, target, budget);
            }
            match attempt {
                Attempt::Moved => return true,
                Attempt::Cycle => return false,
                Attempt::OverBudget => budget *= 2,
            }
        }
    }

    /// Moves `start`, and all that it reaches in a direction, at least `budget` levels past `other`.
    fn move_past(
        &mut self,
        start: usize,
        direction: Direction,
        other: usize,
        budget: i64,
    ) -> Attempt {
        let list = direction as usize;
        let sign = match direction {
            Direction::Up => 1,
            Direction::Down => -1,
        };
        // There is room for the gap, and for one vertex per step.
        let furthest = self.vertices[other].level + sign * 2 * budget;

        // 1. Search depth first. A step follows one edge, so a vertex with many edges cannot exceed the budget.
        let search = self.steps + 1;
        let last_step = self.steps + budget.unsigned_abs();
        let mut path = vec![(start, self.vertices[start].first[list])];
        let mut finished = Vec::new();
        while let Some((current, next_edge)) = path.last_mut() {
            if self.steps == last_step {
                return Attempt::OverBudget;
            }
            self.steps += 1;
            let Some(edge) = *next_edge else {
                finished.push(*current);
                path.pop();
                continue;
            };
            *next_edge = self.edges[edge][list].next;
            let reached = self.edges[edge][1 - list].vertex;
            if reached == other {
                return Attempt::Cycle;
            }
            // A vertex beyond `furthest` need not move, and has no path back to `other`.
            let vertex = &mut self.vertices[reached];
            if vertex.search != search && sign * vertex.level <= sign * furthest {
                vertex.search = search;
                path.push((reached, vertex.first[list]));
            }
        }

        // 2. Assign the levels, furthest first. A vertex has finished after all that it reaches, so their order holds.
        let mut level = furthest;
        for vertex in finished {
            let vertex = &mut self.vertices[vertex];
            // None moves back, where it could pass a neighbour that the search has not seen.
            if sign * vertex.level < sign * level {
                vertex.level = level;
            }
            level -= sign;
        }
        Attempt::Moved
    }
}
