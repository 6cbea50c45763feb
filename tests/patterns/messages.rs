//! The patterns share the errors of `Leases`, whose messages must fit a user who has made no holder.

use std::time::Duration;

use leasehold::Flights;
use leasehold::claims::Claims;
use leasehold::leadership::Election;
use leasehold::registry::Registry;

use crate::support::{TERM, Task, Tier, World};

fn election() -> Election<u64> {
    World::<()>::of(Tier::Distant).leases.into()
}

fn registry() -> Registry<u64, u64> {
    World::new().leases.into()
}

#[track_caller]
fn assert_says<T>(result: Result<T, impl ToString>, words: &str) -> String {
    let message = result.err().expect("the call fails").to_string();
    assert!(message.contains(words), "{message}");
    message
}

#[test]
fn an_invalid_term_blames_no_holder() {
    let flights = Flights::<u64, u64>::with_term(Duration::ZERO);
    let mut messages = vec![assert_says(flights.join(1), "term is zero")];
    for (term, words) in [(Duration::ZERO, "term is zero"), (Duration::MAX, "term is longer")] {
        let jobs = Claims::<u64, u64>::from(World::new().leases);
        jobs.push(1, 1).unwrap();
        messages.extend([
            assert_says(jobs.worker("ann", term).next().wait(), words),
            assert_says(election().candidate("ann", term).campaign(1).wait(), words),
            assert_says(registry().provider("ann", term).register(1, 1).wait(), words),
        ]);
    }
    assert!(!messages.concat().contains("holder"), "{messages:#?}");
}

#[test]
fn the_timeout_of_a_slow_fill_names_the_fill() {
    let world = World::new();
    let flights = Flights::<u64, u64>::new(&world.leases, "fetcher", TERM);
    let mut call = Task::waiting(flights.run_future(1, std::future::pending()).timeout(TERM / 4));
    world.jump(TERM / 2);
    assert_says(call.run().unwrap(), "fill");
}

#[test]
fn an_error_names_what_was_ended_or_closed() {
    let election = election();
    let candidate = election.candidate("ann", TERM);
    candidate.end();
    assert_says(candidate.campaign(1).wait(), "candidate");
    drop(election.close());
    assert_says(election.candidate("bob", TERM).campaign(1).wait(), "election");

    let registry = registry();
    let provider = registry.provider("ann", TERM);
    provider.end();
    assert_says(provider.register(1, 1).wait(), "provider");
    drop(registry.close());
    assert_says(registry.provider("bob", TERM).register(1, 1).wait(), "registry");
}
