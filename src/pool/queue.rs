//! The closures that wait for a thread or for their key, and the limits on them. This is plain data under the pool's lock.
//!
//! One FIFO list holds the closures that are ready. Of each key, only the first is there or running; the others are in
//! a list of that key. The lists are linked through one slab, so cancelling takes constant time and a key allocates nothing.
//!
//! A key goes to the end of the list only after one of its closures has run. If that is cancelled, the next takes its
//! place. Otherwise a key whose calls time out in turn would never reach a thread.

use slab::Slab;

use super::error::PoolError;
use super::task::TaskRef;
use crate::collections::id_map::IdMap;
use crate::sync::std_arc::Arc;

/// An empty queue keeps room for this many closures.
const KEPT_CAPACITY: usize = 4_096;

pub(super) struct Queue {
    /// One block, unlike the chunks of the job queue, so that the allocator returns a burst's memory to the system.
    nodes: Slab<Node>,
    ready: List,
    /// By the hash of the key.
    keys: IdMap<Key>,
    /// The closures that were popped and not released.
    running: usize,
    limits: Limits,
}

#[derive(Debug)]
pub(super) struct Limits {
    pub(super) capacity: usize,
    pub(super) key_capacity: usize,
    pub(super) key_hung_threads: usize,
}

struct Node {
    task: TaskRef,
    is_ready: bool,
    previous: Option<usize>,
    next: Option<usize>,
}

#[derive(Default)]
struct List {
    first: Option<usize>,
    last: Option<usize>,
    len: usize,
}

#[derive(Default)]
struct Key {
    /// One of its closures is ready or running.
    is_taken: bool,
    blocked: List,
    hung: usize,
}

impl List {
    /// Inserts a node before `next`, or at the end.
    #[inline]
    fn insert(&mut self, nodes: &mut Slab<Node>, index: usize, next: Option<usize>) {
        let previous = match next {
            Some(next) => nodes[next].previous.replace(index),
            None => self.last.replace(index),
        };
        (nodes[index].previous, nodes[index].next) = (previous, next);
        *previous.map_or(&mut self.first, |it| &mut nodes[it].next) = Some(index);
        self.len += 1;
    }

    #[inline]
    fn unlink(&mut self, nodes: &mut Slab<Node>, index: usize) {
        let Node { previous, next, .. } = nodes[index];
        *previous.map_or(&mut self.first, |it| &mut nodes[it].next) = next;
        *next.map_or(&mut self.last, |it| &mut nodes[it].previous) = previous;
        self.len -= 1;
    }
}

impl Queue {
    #[inline]
    pub(super) fn new(limits: Limits) -> Self {
        let (nodes, ready, keys) = Default::default();
        Self { nodes, ready, keys, running: 0, limits }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    #[inline]
    pub(super) fn ready(&self) -> usize {
        self.ready.len
    }

    #[inline]
    pub(super) fn running(&self) -> usize {
        self.running
    }

    /// Queues a task, and returns its index for [`cancel`](Self::cancel). `is_exhausted`: the pool has no thread left.
    #[inline]
    pub(super) fn push(&mut self, task: &TaskRef, is_exhausted: bool) -> Result<usize, PoolError> {
        let key = task.key.and_then(|key| self.keys.get(key));
        let of_key = key.map_or(0, |key| usize::from(key.is_taken) + key.blocked.len);
        if self.len() + self.running >= self.limits.capacity || of_key >= self.limits.key_capacity {
            return Err(PoolError::Full);
        }
        if is_exhausted || key.is_some_and(|key| key.hung >= self.limits.key_hung_threads) {
            return Err(PoolError::Exhausted);
        }
        let is_ready = of_key == 0;
        let index =
            self.nodes.insert(Node { task: task.clone(), is_ready, previous: None, next: None });
        let list = match task.key.map(|key| self.keys.get_or_insert(key, Key::default())) {
            Some(key) if key.is_taken => &mut key.blocked,
            key => {
                key.into_iter().for_each(|key| key.is_taken = true);
                &mut self.ready
            }
        };
        list.insert(&mut self.nodes, index, None);
        Ok(index)
    }

    /// Takes the first task that is ready. It keeps its key and its capacity until it is [released](Self::release).
    #[inline]
    pub(super) fn pop(&mut self) -> Option<TaskRef> {
        let index = self.ready.first?;
        self.ready.unlink(&mut self.nodes, index);
        self.running += 1;
        Some(self.nodes.remove(index).task)
    }

    /// Frees the key and the capacity of a popped task. If it has not run, its key stays at the front.
    #[inline]
    pub(super) fn release(&mut self, key: Option<u64>, has_run: bool) {
        self.running -= 1;
        if let Some(key) = key {
            self.pass_on(key, if has_run { None } else { self.ready.first });
        }
    }

    /// Makes the next closure of a key ready, before `next` or at the end.
    #[inline]
    fn pass_on(&mut self, hash: u64, next: Option<usize>) {
        let key = self.keys.get_mut(hash).expect("a key that is taken has an entry");
        if let Some(index) = key.blocked.first {
            key.blocked.unlink(&mut self.nodes, index);
            self.nodes[index].is_ready = true;
            self.ready.insert(&mut self.nodes, index, next);
        } else if key.hung > 0 {
            key.is_taken = false;
        } else {
            self.keys.remove(hash);
        }
    }

    /// Removes a task, or returns `false` if it has left the queue. Its index may belong to another by then.
    #[inline]
    pub(super) fn cancel(&mut self, index: usize, task: &TaskRef) -> bool {
        let is_queued = self.nodes.get(index).is_some_and(|node| Arc::ptr_eq(&node.task, task));
        if is_queued {
            self.remove(index);
        }
        is_queued
    }

    #[inline]
    fn remove(&mut self, index: usize) -> TaskRef {
        let (key, is_ready) = (self.nodes[index].task.key, self.nodes[index].is_ready);
        if is_ready {
            self.ready.unlink(&mut self.nodes, index);
            if let Some(key) = key {
                self.pass_on(key, self.nodes[index].next);
            }
        } else if let Some(key) = key.and_then(|key| self.keys.get_mut(key)) {
            key.blocked.unlink(&mut self.nodes, index);
        }
        self.nodes.remove(index).task
    }

    #[inline]
    pub(super) fn take_all(&mut self) -> Vec<TaskRef> {
        let indices = Vec::from_iter(self.nodes.iter().map(|(index, _)| index));
        let tasks = indices.into_iter().map(|index| self.remove(index)).collect();
        self.shrink();
        tasks
    }

    /// Counts a running closure of a key as hung. If that reaches the key's limit, returns its queued closures.
    #[inline]
    pub(super) fn add_hung(&mut self, hash: u64) -> Vec<TaskRef> {
        let key = self.keys.get_mut(hash).expect("a key that is taken has an entry");
        key.hung += 1;
        let mut tasks = Vec::new();
        while let Some(index) =
            key.blocked.first.filter(|_| key.hung >= self.limits.key_hung_threads)
        {
            key.blocked.unlink(&mut self.nodes, index);
            tasks.push(self.nodes.remove(index).task);
        }
        tasks
    }

    #[inline]
    pub(super) fn remove_hung(&mut self, hash: u64) {
        let key = self.keys.get_mut(hash).expect("a key with a hung closure has an entry");
        key.hung -= 1;
        if key.hung == 0 && !key.is_taken {
            self.keys.remove(hash);
        }
    }

    /// Frees the memory of a burst. Callers know the indices of their nodes, so these go only once the queue is empty.
    #[inline]
    pub(super) fn shrink(&mut self) {
        if self.nodes.is_empty() && self.nodes.capacity() > KEPT_CAPACITY {
            self.nodes = Slab::new();
        }
    }
}
