//! Finds cycles in a directed graph, in time linear in the size of the graph and of the result.
//!
//! Kosaraju's algorithm splits the graph into strongly connected components. Two breadth-first searches from the root
//! of a component give each node a shortest path to the root and one from it. A cycle through the node follows both
//! until they meet.

/// An edge `(from, to)`. Nodes are small numbers.
pub(crate) type Edge = (usize, usize);

/// Returns simple cycles, as indices of `edges`, such that every node that is on a cycle is on a returned one. Each
/// cycle begins at its lowest node, and they are sorted by that.
#[inline]
pub(crate) fn cycles(edges: &[Edge]) -> Vec<Vec<usize>> {
    let nodes = edges.iter().map(|&(from, to)| from.max(to) + 1).max().unwrap_or(0);
    let mut forward = Search::new(nodes, edges.iter().copied());
    let mut backward = Search::new(nodes, edges.iter().map(|&(from, to)| (to, from)));
    let own_loop = |node: usize| forward.steps[node].iter().find(|step| step.node == node);
    let mut found: Vec<_> = (0..nodes).filter_map(own_loop).map(|step| vec![step.edge]).collect();
    let mut is_covered = vec![false; nodes];
    for root in forward.postorder().into_iter().rev() {
        // In this order, the nodes that reach the root and belong to no earlier component are its component.
        backward.run(root, |_| true);
        // The first of these is a child of the root, so its cycle covers the root.
        for node in forward.run(root, |node| backward.is_reached[node]) {
            if !is_covered[node] {
                let mut cycle = cycle_through(node, &mut backward, &mut forward);
                cycle.iter().for_each(|&edge| is_covered[edges[edge].0] = true);
                let lowest = (0..cycle.len()).min_by_key(|&at| edges[cycle[at]].0);
                cycle.rotate_left(lowest.unwrap_or(0));
                found.push(cycle);
            }
        }
    }
    found.sort_by_key(|cycle| edges[cycle[0]].0);
    found
}

/// Climbs both search trees from `start` in turns, so that the cost follows the length of the cycle.
#[inline]
fn cycle_through(start: usize, backward: &mut Search, forward: &mut Search) -> Vec<usize> {
    let (mut out, mut back) = (Vec::new(), Vec::new());
    let meeting = loop {
        if let Some(node) = backward.climb(start, &mut out, forward) {
            break node;
        }
        if let Some(node) = forward.climb(start, &mut back, backward) {
            break node;
        }
    };
    for path in [&mut out, &mut back] {
        while path.last().is_some_and(|step| step.node != meeting) {
            path.pop();
        }
    }
    out.iter().chain(back.iter().rev()).map(|step| step.edge).collect()
}

/// An edge, and the node at its other end.
#[derive(Clone, Copy)]
struct Step {
    edge: usize,
    node: usize,
}

/// The graph in one direction, and the trees of the searches so far. All vectors are indexed by node.
struct Search {
    steps: Vec<Vec<Step>>,
    is_reached: Vec<bool>,
    parent: Vec<Option<Step>>,
    /// The start of the last climb that came here.
    climbed_from: Vec<Option<usize>>,
}

impl Search {
    fn new(nodes: usize, edges: impl Iterator<Item = Edge>) -> Self {
        let mut steps = vec![Vec::new(); nodes];
        edges.enumerate().for_each(|(edge, (from, node))| steps[from].push(Step { edge, node }));
        let (parent, climbed_from) = (vec![None; nodes], vec![None; nodes]);
        Self { steps, is_reached: vec![false; nodes], parent, climbed_from }
    }

    /// Returns all nodes in the order in which a depth-first search leaves them. A long chain must not overflow the
    /// stack, so this does not recurse.
    #[inline]
    fn postorder(&self) -> Vec<usize> {
        let mut unexplored: Vec<_> = self.steps.iter().map(|steps| Some(steps.iter())).collect();
        let (mut order, mut path) = (Vec::new(), Vec::new());
        for start in 0..self.steps.len() {
            path.extend(unexplored[start].take().map(|steps| (start, steps)));
            while let Some((node, steps)) = path.last_mut() {
                if let Some(&Step { node, .. }) = steps.next() {
                    path.extend(unexplored[node].take().map(|steps| (node, steps)));
                } else {
                    order.push(*node);
                    path.pop();
                }
            }
        }
        order
    }

    /// Searches breadth-first among the allowed nodes that no earlier search has reached. Returns them in order,
    /// without the root.
    fn run(&mut self, root: usize, is_allowed: impl Fn(usize) -> bool) -> Vec<usize> {
        let mut reached = Vec::new();
        let mut next = (!self.is_reached[root]).then_some(root);
        self.is_reached[root] = true;
        let mut explored = 0;
        while let Some(parent) = next {
            for &Step { edge, node } in &self.steps[parent] {
                if !self.is_reached[node] && is_allowed(node) {
                    self.is_reached[node] = true;
                    self.parent[node] = Some(Step { edge, node: parent });
                    reached.push(node);
                }
            }
            next = reached.get(explored).copied();
            explored += 1;
        }
        reached
    }

    /// Extends the path from `start` towards the root by one step. Returns the new node if the `other` climb was there.
    fn climb(&mut self, start: usize, path: &mut Vec<Step>, other: &Self) -> Option<usize> {
        let step = self.parent[path.last().map_or(start, |step| step.node)]?;
        path.push(step);
        self.climbed_from[step.node] = Some(start);
        (other.climbed_from[step.node] == Some(start)).then_some(step.node)
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn is_on_a_cycle(node: usize, edges: &[Edge]) -> bool {
        let mut reached = BTreeSet::new();
        for _ in edges {
            for &(from, to) in edges {
                if from == node || reached.contains(&from) {
                    reached.insert(to);
                }
            }
        }
        reached.contains(&node)
    }

    #[test]
    fn simple_cycles_cover_exactly_the_nodes_that_are_on_one() {
        for seed in 0..1_000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let edges =
                Vec::from_iter((0..seed % 20).map(|_| (random.usize(..9), random.usize(..9))));
            let mut covered = BTreeSet::new();
            for cycle in cycles(&edges) {
                let (from, mut to): (Vec<_>, Vec<_>) = cycle.iter().map(|&it| edges[it]).unzip();
                to.rotate_right(1);
                assert_eq!(from, to, "{edges:?}");
                assert_eq!(BTreeSet::from_iter(&from).len(), from.len(), "{edges:?}");
                covered.extend(from);
            }
            assert_eq!(covered, (0..9).filter(|&it| is_on_a_cycle(it, &edges)).collect());
        }
    }

    #[test]
    fn large_chains_rings_and_stars_have_short_results() {
        const N: usize = 30_000;
        let total = |edges: Vec<Edge>| cycles(&edges).iter().map(Vec::len).sum::<usize>();
        assert_eq!(total((0..N).map(|it| (it, it + 1)).collect()), 0);
        assert_eq!(total((0..N).map(|it| (it, (it + 1) % N)).collect()), N);
        assert_eq!(total((1..=N).flat_map(|it| [(0, it), (it, 0)]).collect()), 2 * N);
        assert_eq!(total((0..N).flat_map(|it| [(it, it + 1), (it + 1, it)]).collect()), 2 * N);
    }
}
