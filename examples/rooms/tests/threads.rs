//! Actors on a runtime with several threads.

use std::sync::{Arc, Barrier};
use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::registry::Registry;
use support::schedules::repeats;
use tokio::sync::Notify;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;

use super::puppet::*;
use crate::on_demand::{Actors, CallError, Settings};

/// Only a stop saves the count, so a lost or repeated message, or a second instance, shows in the replies.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn calls_race_with_idle_stops() {
    const KEYS: u64 = 3;
    let settings = Settings { term: Duration::from_secs(600), idle: Duration::ZERO, ..SETTINGS };
    let actors: Puppets = Actors::new(Registry::default(), Script::new(), settings);
    let rounds = repeats(500);
    let mut callers = JoinSet::new();
    for caller in 0..KEYS * 3 {
        let actors = actors.clone();
        callers.spawn(async move {
            let key = caller % KEYS;
            let mut replies = Vec::new();
            for id in 0..rounds {
                match call(&actors, key, id, Step::Succeed).await {
                    Ok(Reply::Count(count)) => replies.push((key, count)),
                    other => panic!("{other:?}"),
                }
                // Wakes in the same tick of the timer as the actor's idle timeout, or in the next.
                sleep(Duration::from_millis(id % 2)).await;
            }
            replies
        });
    }
    let mut replies = callers.join_all().await.concat();
    assert!(actors.shut_down(settings.term).await);

    replies.sort_unstable();
    let expected = (0..KEYS).flat_map(|key| (1..=rounds * 3).map(move |count| (key, count)));
    assert!(replies.into_iter().eq(expected));
    assert!((0..KEYS).all(|key| actors.shared.saved(key) == rounds * 3));
    assert!(actors.shared.count(Event::Stopped) > KEYS as usize, "no actor became idle");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_actor_that_blocks_its_thread_is_replaced() {
    let clock = ManualClock::new();
    let leases = Leases::builder().clock(clock.clone()).sweep_by_hand().build();
    let actors: Puppets = Actors::new(leases.clone().into(), Script::new(), SETTINGS);
    let has_begun = Arc::new(Notify::new());
    let resume = Arc::new(Barrier::new(2));
    let block = Step::Run(Arc::new({
        let has_begun = has_begun.clone();
        let resume = resume.clone();
        move || {
            has_begun.notify_one();
            // The other tasks of this worker move to another thread.
            block_in_place(|| resume.wait());
        }
    }));
    let expire = async {
        has_begun.notified().await;
        clock.advance(TERM * 2);
        leases.sweep();
    };

    let blocked = call(&actors, 1, 0, block);
    let queued = call(&actors, 1, 1, Step::Succeed);
    let (blocked, queued, ()) = tokio::join!(biased; blocked, queued, expire);
    resume.wait();
    assert!(matches!(blocked, Err(CallError::Interrupted)));
    assert_eq!(queued.unwrap(), Reply::Count(1));
}
