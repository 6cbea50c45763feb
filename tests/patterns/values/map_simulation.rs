//! `LeasedMap` against a plain model. A closure hangs by running further steps of the simulation before it returns.

use std::time::Duration;

use fastrand::Rng;
use leasehold::map::{ReadError, UpdateError};
use leasehold::{Holder, Lease, LeasedMap};

use super::{crash, survive};
use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{RECLAIMED, TICK, World};

const KEYS: u64 = 3;

#[derive(Clone, Copy, Default)]
struct Entry {
    value: Option<u64>,
    is_poisoned: bool,
    /// The step whose closure has the value.
    busy_with: Option<u64>,
}

/// A lease and its holder. The lease is valid if it is the key's `current` one.
struct Worker(Holder<u64>, Lease<u64>);

struct Simulation<'a> {
    world: &'a World,
    map: &'a LeasedMap<u64, u64>,
    random: Rng,
    workers: Vec<Worker>,
    entries: [Entry; KEYS as usize],
    current: [Option<leasehold::Token>; KEYS as usize],
    steps: u64,
}

/// An error without the details of `Lost`.
#[derive(Debug, PartialEq)]
enum Failure {
    Lost,
    Other(UpdateError),
}

fn simplify<T>(result: Result<T, UpdateError>) -> Result<T, Failure> {
    result.map_err(|error| match error {
        UpdateError::Lost(_) => Failure::Lost,
        other => Failure::Other(other),
    })
}

fn index(lease: &Lease<u64>) -> usize {
    *lease.key() as usize
}

impl Simulation<'_> {
    fn is_valid(&self, lease: &Lease<u64>) -> bool {
        self.current[index(lease)] == Some(lease.token())
    }

    /// Returns the errors with which a write may fail for this lease.
    fn obstacle(&self, lease: &Lease<u64>) -> Option<Failure> {
        match self.entries[index(lease)] {
            _ if !self.is_valid(lease) => Some(Failure::Lost),
            Entry { busy_with: Some(_), .. } => Some(Failure::Other(UpdateError::Hung)),
            Entry { is_poisoned: true, .. } => Some(Failure::Other(UpdateError::Poisoned)),
            _ => None,
        }
    }

    fn take_worker(&mut self) -> Option<Worker> {
        // Mostly the newest, which is likely to be valid.
        let last = self.workers.len().checked_sub(1)?;
        let at = if self.random.bool() { last } else { self.random.usize(..=last) };
        Some(self.workers.remove(at))
    }

    fn step(&mut self) {
        self.steps += 1;
        let key = self.random.u64(..KEYS);
        match self.random.u8(..20) {
            0..5 => {
                let me = self.world.holder("worker");
                let lease = me.reacquire(key).if_free().wait().unwrap();
                self.current[key as usize] = Some(lease.token());
                self.workers.push(Worker(me, lease));
            }
            5 => {
                self.world.jump(RECLAIMED + TICK);
                self.current = Default::default();
            }
            6..8 => self.cancel_or_end(),
            8..11 => self.reset(),
            11..13 => self.read(key),
            _ => self.update(),
        }
        let is_listed = |entry: &Entry| entry.value.is_some() || entry.is_poisoned;
        let listed =
            Vec::from_iter((0..KEYS).filter(|key| is_listed(&self.entries[*key as usize])));
        let mut keys = self.map.keys();
        keys.sort_unstable();
        assert_eq!(
            (self.map.len(), self.map.contains_key(&key)),
            (listed.len(), listed.contains(&key))
        );
        assert_eq!(keys, listed);
    }

    fn cancel_or_end(&mut self) {
        let Some(worker) = self.take_worker() else { return };
        self.current[index(&worker.1)].take_if(|token| *token == worker.1.token());
        if self.random.bool() {
            worker.0.end();
            self.workers.push(worker);
        }
    }

    fn read(&mut self, key: u64) {
        let expected = match self.entries[key as usize] {
            Entry { busy_with: Some(_), .. } => Err(ReadError::Hung),
            Entry { is_poisoned: true, .. } => Err(ReadError::Poisoned),
            Entry { value, .. } => Ok(value),
        };
        // A reader's panic changes nothing.
        survive(|| self.map.read(&key, |_| crash()));
        assert_eq!(self.map.get(&key), expected);
    }

    fn reset(&mut self) {
        let Some(worker) = self.take_worker() else { return };
        let expected = if self.is_valid(&worker.1) {
            let entry = std::mem::take(&mut self.entries[index(&worker.1)]);
            Ok(entry.value.filter(|_| entry.busy_with.is_none()))
        } else {
            Err(Failure::Lost)
        };
        assert_eq!(simplify(self.map.reset(&worker.1)), expected);
        self.workers.push(worker);
    }

    /// Updates one key or two, with a closure that may hang and may panic.
    fn update(&mut self) {
        let Some(first) = self.take_worker() else { return };
        let second = self.random.one_in(3).then(|| self.take_worker()).flatten();
        let other = second.as_ref().map(|it| &it.1).filter(|it| it.key() != first.1.key());
        let leases: Vec<_> = [&first.1].into_iter().chain(other).collect();
        let obstacles: Vec<_> = leases.iter().filter_map(|lease| self.obstacle(lease)).collect();
        let (map, step, panics) = (self.map, self.steps, self.random.one_in(8));
        let new = (!self.random.one_in(4)).then_some(step);
        let mut change = |values: &mut [&mut Option<u64>]| {
            assert_eq!(obstacles, [], "the closure must not run");
            for (lease, value) in leases.iter().zip(values) {
                assert_eq!(std::mem::replace(*value, new), self.entries[index(lease)].value);
                self.entries[index(lease)].busy_with = Some(step);
            }
            if self.random.one_in(6) {
                (0..6).for_each(|_| self.step());
            }
            if panics {
                crash();
            }
        };
        let result = survive(|| match leases[..] {
            [lease] => simplify(map.update(lease, |value| change(&mut [value]))),
            _ => simplify(map.update_all(leases.iter().copied(), change)),
        });
        if obstacles.is_empty() {
            self.commit(&leases, step, new, result);
        } else {
            assert!(obstacles.contains(&result.unwrap().unwrap_err()));
        }
        self.workers.extend(second.into_iter().chain([first]));
    }

    /// Applies an update whose closure has run. `result` is `None` after a panic.
    fn commit(
        &mut self,
        leases: &[&Lease<u64>],
        step: u64,
        value: Option<u64>,
        result: Option<Result<(), Failure>>,
    ) {
        let (kept, reset): (Vec<&Lease<u64>>, Vec<_>) =
            leases.iter().partition(|lease| self.entries[index(lease)].busy_with == Some(step));
        match &result {
            Some(Err(failure)) => assert_eq!((failure, reset.is_empty()), (&Failure::Lost, false)),
            Some(Ok(())) => assert!(reset.is_empty()),
            None => {}
        }
        for lease in kept {
            let is_poisoned = result != Some(Ok(()));
            self.entries[index(lease)] = Entry { value, is_poisoned, busy_with: None };
        }
    }
}

#[test]
fn the_map_agrees_with_its_model() {
    for_seeds(if full() { 20_000 } else { 200 }, |seed| {
        let world = &World::for_seed(seed);
        let map = &LeasedMap::new(&world.leases).max_wait(Duration::ZERO);
        let (random, workers) = (Rng::with_seed(seed), Vec::new());
        let (entries, current) = Default::default();
        let mut simulation = Simulation { world, map, random, workers, entries, current, steps: 0 };
        while simulation.steps < 150 {
            simulation.step();
        }
    });
}
