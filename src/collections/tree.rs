//! An ordered map that compiles to a fraction of the code of a `BTreeMap`, which takes 8,000 lines of LLVM IR per type.
//!
//! It is a B+ tree whose nodes are vectors of one type, so leaves and branches share their code. Each call takes
//! logarithmic time, and moves only a few nodes' entries.

use core::mem;

/// A node with this many entries is split in two.
const FULL: usize = 16;
/// A node with fewer entries is merged with a neighbour, unless it is the root.
const LEAST: usize = FULL / 4;

pub(crate) struct Tree<K, V> {
    root: Node<K, V>,
}

/// Entries in the order of their keys. Either all are values, or all are children.
type Node<K, V> = Vec<Entry<K, V>>;

struct Entry<K, V> {
    /// The key of the value, or the smallest key in the child.
    key: K,
    content: Content<K, V>,
}

enum Content<K, V> {
    Value(V),
    Child(Node<K, V>),
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Self { root: Vec::new() }
    }
}

impl<K: Copy + Ord, V> Tree<K, V> {
    /// Returns the smallest key.
    pub(crate) fn first(&self) -> Option<K> {
        Some(self.root.first()?.key)
    }

    /// Adds a value with a key that is not in the tree.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        insert(&mut self.root, Entry { key, content: Content::Value(value) });
        if self.root.len() >= FULL {
            // Add a level.
            let child = mem::take(&mut self.root);
            self.root.insert(0, Entry::of_child(child));
            split_if_full(&mut self.root, 0);
        }
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let value = remove(&mut self.root, key);
        if let [Entry { content: Content::Child(only), .. }] = &mut self.root[..] {
            // Remove a level.
            self.root = mem::take(only);
        }
        value
    }
}

impl<K: Copy, V> Entry<K, V> {
    fn of_child(child: Node<K, V>) -> Self {
        Self { key: child[0].key, content: Content::Child(child) }
    }

    fn child(&mut self) -> &mut Node<K, V> {
        match &mut self.content {
            Content::Child(child) => child,
            Content::Value(_) => unreachable!("a branch has only children"),
        }
    }
}

/// Returns the number of entries with keys up to and including `key`.
fn count_up_to<K: Ord, V>(node: &[Entry<K, V>], key: &K) -> usize {
    // Keys mostly arrive at the back.
    if node.last().is_none_or(|last| last.key <= *key) {
        return node.len();
    }
    let mut count = 0;
    while node[count].key <= *key {
        count += 1;
    }
    count
}

/// Adds a value below a node. The caller splits the node if that fills it.
fn insert<K: Copy + Ord, V>(node: &mut Node<K, V>, new: Entry<K, V>) {
    let count = count_up_to(node, &new.key);
    // A key that precedes all others goes to the first child.
    let at = count.saturating_sub(1);
    match node.get_mut(at) {
        Some(Entry { key, content: Content::Child(child) }) => {
            insert(child, new);
            *key = child[0].key;
            split_if_full(node, at);
        }
        _ => node.insert(count, new),
    }
}

/// Removes a value below a node. The caller merges the node if that leaves too few entries.
fn remove<K: Copy + Ord, V>(node: &mut Node<K, V>, key: K) -> Option<V> {
    let at = count_up_to(node, &key).checked_sub(1)?;
    let entry = &mut node[at];
    if let Content::Child(child) = &mut entry.content {
        let value = remove(child, key);
        entry.key = child[0].key;
        if child.len() < LEAST {
            merge(node, at.saturating_sub(1));
        }
        return value;
    }
    if entry.key != key {
        return None;
    }
    match node.remove(at).content {
        Content::Value(value) => Some(value),
        Content::Child(_) => unreachable!("the entry was a value"),
    }
}

/// Moves the upper half of the child at a position to a new one, if it is full.
fn split_if_full<K: Copy, V>(parent: &mut Node<K, V>, at: usize) {
    let child = parent[at].child();
    if child.len() >= FULL {
        let upper = child.split_off(child.len() / 2);
        parent.insert(at + 1, Entry::of_child(upper));
    }
}

/// Joins the child at a position with the next one. If they do not fit in one node, they share their entries evenly.
fn merge<K: Copy, V>(parent: &mut Node<K, V>, at: usize) {
    let mut next = parent.remove(at + 1);
    parent[at].child().append(next.child());
    split_if_full(parent, at);
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Checks the keys, sizes and depths of the nodes below one. Appends their values to `all`, and returns the height.
    fn check(node: &Node<u64, u64>, all: &mut Vec<(u64, u64)>) -> usize {
        assert!(node.len() < FULL && node.capacity() < 3 * FULL);
        let mut height = None;
        for entry in node {
            let below = match &entry.content {
                Content::Value(value) => {
                    all.push((entry.key, *value));
                    0
                }
                Content::Child(child) => {
                    assert!(node.len() > 1 && child.len() >= LEAST);
                    assert_eq!(entry.key, child[0].key);
                    check(child, all)
                }
            };
            assert_eq!(*height.get_or_insert(below), below);
        }
        height.unwrap_or(0) + 1
    }

    #[test]
    fn it_agrees_with_the_standard_map_and_stays_balanced() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut tree = Tree::default();
        let mut expected = BTreeMap::new();
        let mut greatest_height = 0;
        for step in 0..36_000 {
            // Phases that fill the tree upwards, downwards and at random, and drain it at random and from both ends.
            let phase = step / 2_000 % 6;
            let key = match phase {
                0 => 40_000 + step,
                1 => 40_000 - step,
                4 => 0,
                5 => expected.last_key_value().map_or(0, |(key, _)| *key),
                _ => random.u64(40_000 - step..=40_000 + step),
            };
            if phase >= 3 {
                let present = expected.range(key..).next().map_or(key, |(key, _)| *key);
                assert_eq!(tree.remove(present), expected.remove(&present));
            } else {
                // The key is mostly absent.
                assert_eq!(tree.remove(key), expected.remove(&key));
                tree.insert(key, step);
                expected.insert(key, step);
            }
            assert_eq!(tree.first(), expected.keys().next().copied());
            if step % 100 == 0 || expected.len() < 100 {
                let mut all = Vec::new();
                greatest_height = greatest_height.max(check(&tree.root, &mut all));
                assert!(all.into_iter().eq(expected.iter().map(|(key, value)| (*key, *value))));
            }
        }
        assert!(greatest_height >= 4);
        assert!(expected.len() < LEAST, "the last phases drain the tree");
    }
}
