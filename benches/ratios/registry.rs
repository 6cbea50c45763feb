//! A `Registry` against a `DashMap` of `Arc`s, which is how actor frameworks keep their names. That has no leases.

use std::hint::black_box;
use std::sync::Arc;

use bench_support::leases::{Keys, TERM};
use bench_support::threads::together;
use bench_support::workload::BenchKey;
use dashmap::DashMap;
use leasehold::registry::{Provider, Registration, Registry};
use leasehold::table::DefaultHashBuilder;

use crate::measure::{Pace, Round, Side, compare, order};
use crate::report::Report;
use crate::tail::{self, Priority};

const ENTRIES: usize = 10_000;
/// The peer has as many locks as a registry.
const STRIPES: usize = 64;

pub(crate) fn registry(report: &Report, pace: Pace) {
    with_keys::<u64>(report, pace, "u64");
    with_keys::<String>(report, pace, "string");
}

fn with_keys<K: BenchKey>(report: &Report, pace: Pace, kind: &str) {
    let keys = K::first(ENTRIES);
    let registry = Registry::<K, u64>::default();
    let node = registry.provider("node", TERM);
    let _registrations = Vec::from_iter(keys.iter().map(|key| register(&node, key.clone())));
    let mut map = DashMap::with_hasher_and_shard_amount(DefaultHashBuilder::default(), STRIPES);
    map.extend(keys.iter().map(|key| (key.clone(), Arc::new(0_u64))));

    let get = |index: usize| {
        let entry = registry.get(&keys[index]).expect("it is registered");
        black_box(*entry.value());
    };
    let their_get = |index: usize| {
        let value = map.get(&keys[index]).expect("it was inserted").clone();
        black_box(*value);
    };
    let cycle = |number: u64| drop(register(&node, K::from_number(number)));
    let their_cycle = |number: u64| {
        let key = K::from_number(number);
        map.insert(key.clone(), Arc::new(0));
        map.remove(&key).expect("it was inserted");
    };

    for threads in [1, 2] {
        let run = |operation: &str, sides: [Side<'_>; 2]| {
            let name = format!("registry_{operation}_{kind}_t{threads}/dashmap");
            if report.wants(&name) {
                report.times(&name, compare(sides.into(), pace)[0].1);
            }
        };
        run("get", [lookups("ours", threads, get), lookups("dashmap", threads, their_get)]);
        run(
            "register",
            [changes("ours", threads, cycle), changes("dashmap", threads, their_cycle)],
        );
    }
    let ours = Contender { name: "ours", get: &get, cycle: &cycle };
    let peer = Contender { name: "dashmap", get: &their_get, cycle: &their_cycle };
    stalls(report, pace, kind, [ours, peer]);
}

#[inline(always)]
fn register<K: BenchKey>(node: &Provider<K, u64>, key: K) -> Registration<K, u64> {
    node.register(key, 0).wait().expect("the key is free")
}

/// Returns a side whose threads look up random entries.
fn lookups<'a>(name: &'static str, threads: usize, get: impl Fn(usize) + Sync + 'a) -> Side<'a> {
    Side::new(name, move |Round { number, operations }| {
        let get = &get;
        together(threads, operations, |thread| {
            let mut random = Keys::new(0..ENTRIES, number, thread);
            move || get(random.draw_index())
        })
    })
}

/// Returns a side whose threads add and remove an entry with a new key.
fn changes<'a>(name: &'static str, threads: usize, cycle: impl Fn(u64) + Sync + 'a) -> Side<'a> {
    Side::new(name, move |Round { operations, .. }| {
        let cycle = &cycle;
        together(threads, operations, |_| {
            let mut random = fastrand::Rng::new();
            move || cycle(random.u64(..))
        })
    })
}

/// The two operations of one side.
struct Contender<'a> {
    name: &'static str,
    get: &'a (dyn Fn(usize) + Sync),
    cycle: &'a (dyn Fn(u64) + Sync),
}

/// Times single lookups on busy CPUs, as [`tail`] does, while a neighbour adds and removes other entries.
fn stalls(report: &Report, pace: Pace, kind: &str, sides: [Contender<'_>; 2]) {
    let cells = sides.each_ref().map(|side| format!("registry_stalls_{kind}_{}", side.name));
    if !cells.iter().any(|cell| report.wants(cell)) {
        return;
    }
    let mut samples = [Vec::new(), Vec::new()];
    for number in 0..pace.repetitions * 2 / 3 {
        for side in order(sides.len(), number as u64) {
            let Contender { get, cycle, .. } = sides[side];
            let lookup = |random: u64| get(random as usize % ENTRIES);
            tail::round(&lookup, cycle, Priority::Equal, &mut samples[side]);
        }
    }
    for (cell, nanos) in cells.iter().zip(&mut samples) {
        tail::report_latencies(report, cell, nanos);
    }
}
