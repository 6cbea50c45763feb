//! Calls and one-way messages: their order, their limits and their withdrawal.

use std::sync::{Arc, Mutex};

use leasehold_actors::{Actors, Call, CallError, Step};
use tokio::time::{Instant, sleep};

use crate::harness::{
    Act, Probe, TERM, Threads, World, assert_matches, build, builder, ms, paused, probes, secs,
};

#[test]
fn an_overloaded_actor_keeps_replying_at_its_full_rate() {
    paused(async {
        let actors = probes();
        let end = Instant::now() + secs(60);
        let mut callers = Vec::new();
        while Instant::now() < end {
            let call = actors.call("a", Act::Sleep(ms(100))).max_wait(secs(2));
            callers.push(tokio::spawn(async { (call.await, Instant::now()) }));
            sleep(ms(80)).await;
        }

        let mut in_time = 0;
        for caller in callers {
            match caller.await.unwrap() {
                (Ok(_), at) => in_time += u32::from(at <= end),
                (Err(error), _) => assert_matches!(error, CallError::NotBegun),
            }
        }
        assert_eq!(in_time, 600);
    });
}

#[test]
fn no_timeout_of_600_clients_is_in_doubt() {
    paused(async {
        let actors = probes();
        let call = |id| actors.call("a", Act::Note(id).then(Act::Sleep(ms(7)))).max_wait(secs(2));
        let clients = Vec::from_iter((0..600).map(|id| tokio::spawn(call(id))));

        let mut replied = Vec::new();
        for (id, client) in (0..).zip(clients) {
            match client.await.unwrap() {
                Ok(_) => replied.push(id),
                Err(error) => assert!(!error.may_have_taken_effect(), "{error}"),
            }
        }
        sleep(secs(10)).await;
        assert_eq!(replied.len(), 2_000_usize.div_ceil(7));
        assert_eq!(actors.shared().notes("a"), replied);
        assert_eq!(actors.stats().rejections, 600 - replied.len() as u64);
    });
}

#[test]
fn max_wait_does_not_limit_a_message_that_has_begun() {
    paused(async {
        let actors = probes();
        assert_matches!(actors.call("a", Act::Wait(secs(30))).max_wait(ms(10)).await, Ok(1));
    });
}

#[test]
fn max_wait_ends_the_call_at_its_limit() {
    paused(async {
        let actors = probes();
        actors.send("a", Act::Wait(secs(30))).unwrap();
        let origin = Instant::now();
        let mut call = actors.call("a", Act::Note(1)).max_wait(ms(50));
        assert_matches!((&mut call).await, Err(CallError::NotBegun));
        assert_eq!(origin.elapsed(), ms(50));
        assert_matches!(call.into_message(), Some(Act::Note(1)));
    });
}

#[test]
fn max_wait_holds_while_its_call_is_not_polled() {
    paused(async {
        let actors = probes();
        actors.send("a", Act::Sleep(ms(500))).unwrap();
        let call = actors.call("a", Act::Note(1)).max_wait(ms(100));
        sleep(secs(1)).await;
        assert_matches!(call.await, Err(CallError::NotBegun));
        assert_eq!(actors.shared().notes("a"), []);
        assert_eq!(actors.stats().rejections, 1);
    });
}

#[test]
fn one_way_messages_keep_their_order_across_restarts() {
    paused(async {
        let actors = probes();
        let endings = [Act::Stop, Act::Fail, Act::Panic, Act::Hang];
        for number in 0..2_000 {
            let act = match number % 100 {
                50 => Act::Note(number).then(endings[number as usize / 100 % 4].clone()),
                _ => Act::Note(number),
            };
            actors.send("a", act).unwrap();
        }
        actors.call("a", Act::Nothing).await.unwrap();

        assert_eq!(actors.shared().notes("a"), Vec::from_iter(0..2_000));
        let stats = actors.stats();
        assert_eq!((stats.starts, stats.failures, stats.lost_messages), (21, 15, 0));
    });
}

#[test]
fn a_call_is_sent_before_it_is_polled() {
    paused(async {
        let actors = probes();
        let first = actors.call("a", Act::Nothing);
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(2));
        assert_matches!(first.await, Ok(1));
    });
}

#[test]
fn a_message_that_has_begun_continues_without_its_caller() {
    paused(async {
        let actors = probes();
        let call = actors.call("a", Act::Sleep(ms(100)).then(Act::Note(1)));
        sleep(ms(50)).await;
        assert_matches!(call.into_message(), None);
        assert_matches!(actors.call("a", Act::Nothing).await, Ok(2));
        assert_eq!(actors.shared().notes("a"), [1]);
    });
}

#[test]
fn a_full_mailbox_returns_the_message() {
    paused(async {
        let actors = build(builder().mailbox_capacity(2));
        actors.send("a", Act::Note(1)).unwrap();
        actors.send("a", Act::Note(2)).unwrap();

        let rejected = actors.send("a", Act::Note(3)).unwrap_err();
        assert_matches!(&rejected.error, CallError::MailboxFull);
        assert_matches!(rejected.into_message(), Act::Note(3));
        let mut call = actors.call("a", Act::Note(4));
        assert_matches!((&mut call).await, Err(CallError::MailboxFull));
        assert_matches!(call.into_message(), Some(Act::Note(4)));

        sleep(ms(1)).await;
        assert_eq!(actors.shared().notes("a"), [1, 2]);
        assert_eq!(actors.stats().rejections, 2);
    });
}

#[test]
fn a_caller_that_retries_at_once_lets_the_actor_run() {
    paused(async {
        let actors = build(builder().mailbox_capacity(1));
        actors.send("a", Act::Nothing).unwrap();
        for _ in 0..10_000 {
            match actors.call("a", Act::Nothing).await {
                Ok(count) => return assert_eq!(count, 2),
                Err(error) => assert_matches!(error, CallError::MailboxFull),
            }
        }
        panic!("the retries have starved the actor");
    });
}

#[test]
fn withdrawn_calls_leave_the_mailbox() {
    paused(async {
        let actors = build(builder().mailbox_capacity(1));
        actors.send("a", Act::Wait(secs(10))).unwrap();
        sleep(ms(1)).await;

        drop(actors.call("a", Act::Note(1)));
        assert_matches!(actors.call("a", Act::Note(2)).into_message(), Some(Act::Note(2)));
        let mut late = actors.call("a", Act::Note(3)).max_wait(ms(10));
        assert_matches!((&mut late).await, Err(CallError::NotBegun));

        assert_matches!(actors.call("a", Act::Note(4)).await, Ok(2));
        assert_eq!(actors.shared().notes("a"), [4]);
    });
}

#[test]
fn into_message_finds_the_message_while_a_failed_start_is_reported() {
    paused(async {
        let slot = Arc::new(Mutex::new(None::<Call<Act, u32>>));
        let (found, mut results) = tokio::sync::mpsc::unbounded_channel();
        let hooked = slot.clone();
        let take_back = move |_: &_| {
            let call = hooked.lock().unwrap().take().unwrap();
            found.send(call.into_message()).unwrap();
        };
        let actors = builder().on_failure(take_back).build(World::default());
        actors.shared().script("a", Step::Start, Act::Fail);

        *slot.lock().unwrap() = Some(actors.call("a", Act::Note(1)));
        assert_matches!(results.recv().await, Some(Some(Act::Note(1))));
    });
}

#[test]
fn thousands_of_actors_run_with_the_default_settings() {
    let threads = Threads::new(2);
    // The term is so long that no overloaded machine ends a lease.
    let builder = Actors::<Probe>::builder("probes", 600 * TERM);
    let actors = threads.enter(|| builder.build(World::default()));
    let keys = Vec::from_iter((0..5_000).map(|number| number.to_string()));

    for round in 1..=2 {
        let calls = Vec::from_iter(keys.iter().map(|key| actors.call(key.as_str(), Act::Nothing)));
        for call in calls {
            assert_eq!(threads.wait(call).unwrap(), round);
        }
    }
    assert_eq!(actors.stats().running, 5_000);
    assert_eq!(actors.keys().len(), 5_000);

    threads.wait(actors.shutdown(secs(600))).unwrap();
    assert!(keys.iter().all(|key| actors.shared().saved(key) == 2));
    let stats = actors.stats();
    assert_eq!((stats.running, stats.starts, stats.failures, stats.rejections), (0, 5_000, 0, 0));
}
