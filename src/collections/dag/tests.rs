//! The graph against a plain search, and the steps that large graphs take.

use fastrand::Rng;

use super::*;

type Edge = (usize, usize);

fn reaches(edges: &[(Edge, EdgeId)], start: usize, goal: usize) -> bool {
    let mut reached = 1_u64 << start;
    loop {
        let before = reached;
        for ((source, target), _) in edges {
            reached |= (reached >> source & 1) << target;
        }
        if reached == before {
            return reached >> goal & 1 == 1;
        }
    }
}

#[test]
fn it_rejects_exactly_the_edges_that_close_a_cycle() {
    for seed in 0..60 {
        let mut random = Rng::with_seed(seed);
        let vertices = random.usize(2..64);
        let most_edges = random.usize(1..3 * vertices);
        let mut dag = Dag::new();
        let mut edges = Vec::new();
        for _ in 0..400 {
            let source = random.usize(..vertices);
            let target = random.usize(..vertices);
            let inserted = dag.insert(source, target);
            assert_eq!(inserted.is_none(), reaches(&edges, target, source), "seed {seed}");
            edges.extend(inserted.map(|id| ((source, target), id)));
            if edges.len() > most_edges {
                dag.remove(edges.swap_remove(random.usize(..edges.len())).1);
            }
            for (_, [source, target]) in dag.edges.iter() {
                assert!(dag.vertices[source.vertex].level < dag.vertices[target.vertex].level);
            }
        }
        edges.into_iter().for_each(|(_, id)| dag.remove(id));
        assert!(dag.is_empty() && dag.vertices.len() == 0);
    }
}

/// Adds the edges forwards, backwards and shuffled, and bounds the steps per edge. Adding them again must take none.
#[track_caller]
fn assert_steps(most_per_edge: u64, edges: impl Iterator<Item = Edge>) {
    let mut edges = Vec::from_iter(edges);
    let orders: [fn(&mut [Edge]); 3] =
        [|_| (), <[_]>::reverse, |edges| Rng::with_seed(1).shuffle(edges)];
    for reorder in orders {
        reorder(&mut edges);
        let mut dag = Dag::new();
        let ids = Vec::from_iter(edges.iter().map(|&(source, target)| dag.insert(source, target)));
        let steps = dag.steps;
        assert!(steps <= most_per_edge * edges.len() as u64, "{steps} steps");
        for (id, &(source, target)) in ids.into_iter().zip(&edges) {
            dag.remove(id.unwrap());
            dag.insert(source, target).unwrap();
        }
        assert_eq!(dag.steps, steps);
    }
}

const SIZE: usize = 5_000;
const HUB: usize = usize::MAX;
const OTHER_HUB: usize = usize::MAX - 1;

#[test]
fn a_chain_takes_few_steps() {
    assert_steps(40, (0..SIZE).map(|at| (at, at + 1)));
    // Pairs first, so that no later edge has a new vertex.
    let starts = (0..SIZE).step_by(2).chain((1..SIZE).step_by(2));
    assert_steps(40, starts.map(|at| (at, at + 1)));
}

#[test]
fn fans_take_few_steps() {
    let fan_in = (0..SIZE).map(|at| (at, HUB));
    let fan_out = |hub| (SIZE..2 * SIZE).map(move |at| (hub, at));
    assert_steps(0, fan_out(HUB).chain(fan_in.clone()));
    // Each path between the hubs has a large graph on either side.
    let paths = (2 * SIZE..3 * SIZE).flat_map(|at| [(at, at + SIZE), (HUB, at), (at, OTHER_HUB)]);
    assert_steps(10, fan_in.chain(fan_out(OTHER_HUB)).chain(paths));
}

#[test]
#[ignore = "slow: it needs its full size"]
fn a_graph_of_dependencies_takes_few_steps() {
    let mut random = Rng::with_seed(1);
    for reach in [10, 100, SIZE] {
        let sources = (1..SIZE).flat_map(|at| [at; 3]);
        assert_steps(100, sources.map(|at| (at, random.usize(at.saturating_sub(reach)..at))));
    }
}
