//! The hash chains of a [`KeyIndex`](super::KeyIndex). They know neither keys nor values, so they are compiled once.

use core::{iter, mem};

/// Ends a chain, and the free list.
const NONE: usize = usize::MAX;
/// The serial of a vacant node.
const VACANT: u64 = 0;
const BUCKETS_MIN: usize = 8;

/// Identifies an entry. Unlike a position, it is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) hash: u64,
    /// Later entries have larger serials.
    pub(crate) serial: u64,
}

struct Node {
    id: EntryId,
    /// The next newer node of the bucket. For a vacant node, the next vacant one.
    next: usize,
}

pub(super) struct Chains {
    nodes: Vec<Node>,
    /// The oldest node of each chain. The length is a power of two.
    buckets: Vec<usize>,
    /// The node that was vacated last.
    free: usize,
    len: usize,
    last_serial: u64,
}

impl Chains {
    pub(super) fn new() -> Self {
        let buckets = vec![NONE; BUCKETS_MIN];
        Self { nodes: Vec::new(), buckets, free: NONE, len: 0, last_serial: VACANT }
    }

    #[inline(always)]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    fn bucket(&self, hash: u64) -> usize {
        hash as usize & (self.buckets.len() - 1)
    }

    /// Returns the nodes with a hash, from `first` to the end of its chain.
    #[inline(always)]
    fn walk(&self, mut first: usize, hash: u64) -> impl Iterator<Item = usize> {
        iter::from_fn(move || {
            loop {
                let node = self.nodes.get(first)?;
                let at = mem::replace(&mut first, node.next);
                if node.id.hash == hash {
                    return Some(at);
                }
            }
        })
    }

    #[inline(always)]
    pub(super) fn with_hash(&self, hash: u64) -> impl Iterator<Item = usize> {
        self.walk(self.buckets[self.bucket(hash)], hash)
    }

    pub(super) fn id(&self, at: usize) -> EntryId {
        self.nodes[at].id
    }

    pub(super) fn position(&self, id: EntryId) -> Option<usize> {
        self.with_hash(id.hash).find(|at| self.id(*at) == id)
    }

    /// Returns the oldest entry that has the hash of `id` and is newer. `at` is where `id` was last seen.
    pub(super) fn after(&self, (id, at): (EntryId, usize)) -> Option<(EntryId, usize)> {
        let first = match self.nodes.get(at) {
            Some(node) if node.id == id => node.next,
            // The search has just begun, or its entry was removed or moved.
            _ => self.buckets[self.bucket(id.hash)],
        };
        self.walk(first, id.hash).map(|at| (self.id(at), at)).find(|(other, _)| *other > id)
    }

    pub(super) fn next_id(&mut self, hash: u64) -> EntryId {
        self.last_serial += 1;
        EntryId { hash, serial: self.last_serial }
    }

    /// Adds an entry, and returns its position: a vacant one, or the first that was never used.
    pub(super) fn insert(&mut self, hash: u64) -> usize {
        let node = Node { id: self.next_id(hash), next: NONE };
        let at = self.free.min(self.nodes.len());
        match self.nodes.get_mut(at) {
            Some(vacant) => self.free = mem::replace(vacant, node).next,
            None => self.nodes.push(node),
        }
        self.len += 1;
        if self.len > self.buckets.len() {
            self.rehash();
        } else {
            self.link(at);
        }
        at
    }

    /// Removes the entry at a position, which must not be vacant.
    #[inline]
    pub(super) fn remove(&mut self, at: usize) {
        let Node { id, next } = self.nodes[at];
        debug_assert_ne!(id.serial, VACANT);
        *self.link_to(id) = next;
        let node = &mut self.nodes[at];
        (node.id.serial, node.next) = (VACANT, mem::replace(&mut self.free, at));
        self.len -= 1;
    }

    /// Drops the vacant nodes, and keeps the others in order.
    pub(super) fn compact(&mut self) {
        self.nodes.retain(|node| node.id.serial != VACANT);
        self.nodes.shrink_to_fit();
        self.free = NONE;
        self.rehash();
    }

    /// Returns the link that leads to the entry `id`, or would if that were in its chain.
    #[inline(always)]
    fn link_to(&mut self, id: EntryId) -> &mut usize {
        let bucket = self.bucket(id.hash);
        let (mut before, mut at) = (NONE, self.buckets[bucket]);
        while let Some(older) = self.nodes.get(at).filter(|node| node.id.serial < id.serial) {
            (before, at) = (at, older.next);
        }
        self.nodes.get_mut(before).map_or(&mut self.buckets[bucket], |node| &mut node.next)
    }

    fn link(&mut self, at: usize) {
        self.nodes[at].next = mem::replace(self.link_to(self.id(at)), at);
    }

    /// Sizes the buckets for the entries. No node is vacant: the table has just reached a new peak, or was compacted.
    #[cold]
    fn rehash(&mut self) {
        debug_assert_eq!(self.len, self.nodes.len());
        self.buckets = vec![NONE; self.len.next_power_of_two().max(BUCKETS_MIN)];
        (0..self.len).for_each(|at| self.link(at));
    }
}
