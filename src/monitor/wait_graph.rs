//! Finds deadlocks among numbered holders.
//!
//! A waiter for a plain, shared or exclusive lease needs all present holders to leave, and a waiter for a permit any one
//! of them. So this first discards every wait that ends if the holders that can run do so, and then looks for cycles.

use super::cycles::cycles;

/// A queue. Its holders and its waiters are each sorted, and have no duplicates.
pub(crate) struct Resource<K> {
    pub(crate) key: K,
    /// Whether a waiter needs any one holder to leave, rather than all of them.
    pub(crate) needs_one: bool,
    pub(crate) holders: Vec<usize>,
    pub(crate) waiters: Vec<usize>,
}

/// Returns cycles among the holders below `holders`: each holder with the key that it waits for. A cycle begins at its
/// lowest holder, and they are sorted by that.
pub(crate) fn deadlocks<K>(holders: usize, resources: &[Resource<K>]) -> Vec<Vec<(usize, &K)>> {
    let (edges, keys) = edges(resources, &blocked(holders, resources));
    let wait = |edge: usize| (edges[edge].0 < holders).then(|| (edges[edge].0, keys[edge]));
    cycles(&edges).into_iter().map(|cycle| cycle.into_iter().filter_map(wait).collect()).collect()
}

/// Returns, for each holder and then for each resource, whether it stays blocked when all others have run.
fn blocked<K>(holders: usize, resources: &[Resource<K>]) -> Vec<bool> {
    // How many of the nodes that a node waits for must still become free, and which nodes wait for it.
    let mut missing = vec![0; holders + resources.len()];
    let mut dependants = vec![Vec::new(); missing.len()];
    for (resource, node) in resources.iter().zip(holders..) {
        missing[node] = if resource.needs_one { 1 } else { resource.holders.len() };
        resource.holders.iter().for_each(|&holder| dependants[holder].push(node));
        resource.waiters.iter().for_each(|&waiter| missing[waiter] += 1);
        dependants[node].clone_from(&resource.waiters);
    }
    let mut free = Vec::from_iter((0..holders).filter(|&holder| missing[holder] == 0));
    while let Some(node) = free.pop() {
        for &dependant in &dependants[node] {
            free.extend((missing[dependant] == 1).then_some(dependant));
            missing[dependant] = missing[dependant].saturating_sub(1);
        }
    }
    missing.into_iter().map(|missing| missing > 0).collect()
}

/// Returns the edges of the blocked resources, and the key of each.
///
/// Edges pass through extra nodes, so that their number is the sum of waiters and holders, not the product. No path may
/// lead a waiter to itself that way: those that also hold the resource form a ring, and reach only the other holders.
fn edges<'r, K>(
    resources: &'r [Resource<K>],
    blocked: &[bool],
) -> (Vec<(usize, usize)>, Vec<&'r K>) {
    let (mut edges, mut keys) = (Vec::new(), Vec::new());
    let nodes = resources.iter().zip(blocked.len() - resources.len()..);
    for (resource, to_all) in nodes.filter(|&(_, node)| blocked[node]) {
        let to_others = to_all + resources.len();
        let (both, only_wait): (Vec<usize>, Vec<usize>) =
            resource.waiters.iter().partition(|it| resource.holders.binary_search(it).is_ok());
        let only_hold = resource.holders.iter().filter(|it| both.binary_search(it).is_err());
        edges.extend(only_wait.iter().map(|&waiter| (waiter, to_all)));
        edges.extend(resource.holders.iter().map(|&holder| (to_all, holder)));
        edges.extend(both.iter().map(|&waiter| (waiter, to_others)));
        edges.extend(only_hold.map(|&holder| (to_others, holder)));
        let ring = both.iter().copied().zip(both.iter().copied().cycle().skip(1));
        edges.extend(ring.filter(|(from, to)| from != to));
        keys.resize(edges.len(), &resource.key);
    }
    (edges, keys)
}
