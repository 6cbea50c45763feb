//! Callers that pile up behind a hung fill, fills that await each other, and listings after a burst.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use leasehold::registry::Registry;
use leasehold::{Flights, LeasedMap};

use crate::patterns::Case;
use crate::{TERM, leases, mean, queued};

/// No lease on the system clock expires during a case.
const HOUR: Duration = Duration::from_secs(3_600);
/// How many entries outlive a burst.
const SURVIVORS: usize = 10;

pub(crate) const CASES: &[(&str, Case)] = &[
    ("overload: one of n callers gives up, oldest first", |size| giving_up(size, keep)),
    ("overload: one of n callers gives up, youngest first", |size| giving_up(size, <[_]>::reverse)),
    ("overload: one of n callers gives up, at random", |size| giving_up(size, shuffle)),
    ("overload: a takeover behind n stalled callers", behind_stalled_callers),
    ("overload: one of n fills in a chain, from its head", |size| chain(size, keep)),
    ("overload: one of n fills in a chain, from its tail", |size| chain(size, <[_]>::reverse)),
    ("overload: one of n fills in a chain, at random", |size| chain(size, shuffle)),
    ("overload: one of n fills awaits one that awaits n", |size| fan(size, keep)),
    ("overload: a fill that n await awaits one of n", |size| fan(size, <[_]>::reverse)),
    ("overload: entries, the newest 10 of n", newest_entries),
    ("overload: keys, the newest 10 of 10 n", |size| newest_keys(10 * size)),
];

type Order = fn(&mut [u64]);
type Call<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

fn keep(_: &mut [u64]) {}

fn shuffle(numbers: &mut [u64]) {
    fastrand::Rng::with_seed(1).shuffle(numbers);
}

fn numbers(count: u32, order: Order) -> Vec<u64> {
    let mut numbers = Vec::from_iter(0..u64::from(count));
    order(&mut numbers);
    numbers
}

/// Starts a call whose fill hangs.
fn hung(flights: &Flights<u64, ()>, key: u64) -> Call<'_> {
    queued(Box::pin(async move { flights.run_future(key, pending()).await.unwrap() }))
}

/// Polls each caller once more and drops it, as a timeout does.
fn giving_up(size: u32, order: Order) -> Duration {
    let flights = Flights::with_term(HOUR);
    let mut calls = Vec::from_iter((0..size).map(|_| Some(hung(&flights, 0))));
    let order = numbers(size, order);
    mean(size, |turn| calls[order[turn as usize] as usize].take().map(queued))
}

fn behind_stalled_callers(size: u32) -> Duration {
    let (leases, pass) = leases();
    let flights = Flights::new(&leases, "node", TERM);
    let _stalled = Vec::from_iter((0..size).map(|_| hung(&flights, 0)));
    pass(2 * TERM);
    mean(size, |_| hung(&flights, 0))
}

/// Starts the fills of so many keys, and times the waits between them. A wait is a fill's key and the key that it awaits.
fn nesting(keys: u32, waits: &[(u64, u64)]) -> Duration {
    let flights = &Flights::new(&leases().0, "node", TERM);
    let awaited = &Cell::new(None);
    let start_fill = |key| {
        let mut nested = Vec::new();
        let fill = poll_fn(move |_| {
            nested.extend(awaited.take().map(|key| hung(flights, key)));
            Poll::Pending
        });
        queued(Box::pin(flights.run_future(key, fill)))
    };
    let mut fills = Vec::from_iter((0..u64::from(keys)).map(start_fill));
    let start = Instant::now();
    for &(fill, key) in waits {
        awaited.set(Some(key));
        queued(&mut fills[fill as usize]);
    }
    start.elapsed() / waits.len() as u32
}

fn chain(size: u32, order: Order) -> Duration {
    nesting(size + 1, &Vec::from_iter(numbers(size, order).into_iter().map(|key| (key, key + 1))))
}

fn fan(size: u32, order: Order) -> Duration {
    let hub = u64::from(2 * size);
    let wait = |key| if key < u64::from(size) { (hub, key) } else { (key, hub) };
    nesting(2 * size + 1, &Vec::from_iter(numbers(2 * size, order).into_iter().map(wait)))
}

fn newest_entries(size: u32) -> Duration {
    let registry = Registry::<u64, u32>::from(leases().0);
    let node = registry.provider("node", TERM);
    let register = |key| node.register(u64::from(key), key).wait().unwrap();
    let mut held = Vec::from_iter((0..size).map(register));
    held.drain(..held.len() - SURVIVORS);
    mean(1_000, |_| registry.entries())
}

fn newest_keys(size: u32) -> Duration {
    let leases = leases::<u64>().0;
    let map = LeasedMap::new(&leases);
    let holder = leases.holder("node", TERM);
    let lease = |key| holder.acquire(u64::from(key)).wait().unwrap();
    (0..size).for_each(|key| _ = map.insert(&lease(key), key).unwrap());
    (0..size - SURVIVORS as u32).for_each(|key| _ = map.remove(&lease(key)).unwrap());
    mean(1_000, |_| map.keys())
}
