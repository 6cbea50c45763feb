//! `max_actors`: who is evicted, and who gets a slot.

use std::pin::Pin;
use std::sync::{Arc, Barrier, Mutex};
use std::task::{self, Wake, Waker};
use std::thread;

use leasehold_actors::StopReason::Evicted;
use leasehold_actors::{Actors, Call, CallError, Step};
use tokio::time::{Instant, sleep};

use crate::harness::{
    Act, Event, LeaseClock, Name, Probe, TERM, Threads, assert_matches, build, builder, is_full,
    ms, paused, repeats, secs,
};

#[test]
fn twenty_times_the_limit_of_keys_pass_through_and_save() {
    paused(async {
        let limit = if is_full() { 10_000 } else { repeats(500) as usize };
        let actors = build(builder().max_actors(limit));
        let keys = Vec::from_iter((0..20 * limit).map(|number| number.to_string()));
        for key in &keys {
            assert_matches!(actors.call(key.as_str(), Act::Nothing).await, Ok(1));
            assert!(actors.stats().running <= limit);
        }

        assert_eq!(actors.stats().evictions, 19 * limit as u64);
        for key in keys.iter().filter(|key| !actors.contains(key.as_str())) {
            assert_eq!(actors.shared().events(key), [Event::Start, Event::Stop(Evicted)]);
            assert_eq!(actors.shared().saved(key), 1);
        }
        assert_eq!(actors.keys().len(), limit);
    });
}

#[test]
fn the_least_recently_used_actor_without_a_timer_is_evicted() {
    paused(async {
        let actors = build(builder().max_actors(3));
        actors.call("timed", Act::SetTimer(secs(60))).await.unwrap();
        for key in ["used", "unused", "used"] {
            sleep(ms(10)).await;
            actors.call(key, Act::Nothing).await.unwrap();
        }

        for (new, victim) in [("x", "unused"), ("y", "used")] {
            assert!(actors.contains(victim));
            actors.send(new, Act::Wait(secs(10))).unwrap();
            sleep(ms(10)).await;
            assert_eq!(actors.shared().events(victim), [Event::Start, Event::Stop(Evicted)]);
        }
        assert_matches!(actors.call("z", Act::Nothing).await, Err(CallError::TooManyActors));
    });
}

#[test]
fn every_timer_fires_while_visitors_pass_through() {
    paused(async {
        let actors = build(builder().max_actors(200));
        let timed = Vec::from_iter((0..100).map(|number| format!("timed {number}")));
        for key in &timed {
            actors.call(key.as_str(), Act::SetTimer(secs(60))).await.unwrap();
        }
        for number in 0..4_000 {
            actors.call(number.to_string().as_str(), Act::Nothing).await.unwrap();
        }
        sleep(secs(61)).await;
        for key in &timed {
            assert_eq!(actors.shared().events(key), [Event::Start, Event::Timer]);
        }
    });
}

#[test]
fn victims_that_all_call_one_key_do_not_wait_for_each_other() {
    paused(async {
        let actors = build(builder().max_actors(3));
        let victims = ["a", "b", "c"];
        for key in victims {
            actors.shared().script(key, Step::Stop, Act::Attempt(Box::new(Act::Call("total"))));
            actors.call(key, Act::Nothing).await.unwrap();
            sleep(ms(1)).await;
        }

        // `new` evicts `a`, whose call evicts `b`, whose call would wait for itself.
        assert_matches!(actors.call("new", Act::Nothing).max_wait(TERM).await, Ok(1));
        assert_eq!(victims.map(|key| actors.shared().saved(key)), [1, 1, 0]);
        let stats = actors.stats();
        assert_eq!((stats.failures, stats.rejections, stats.running), (0, 1, 3));
    });
}

#[test]
fn a_busy_actor_is_not_evicted() {
    paused(async {
        let actors = build(builder().max_actors(1));
        let busy = actors.call("a", Act::Sleep(ms(100)));
        sleep(ms(1)).await;

        let mut call = actors.call("b", Act::Note(1));
        assert_matches!((&mut call).await, Err(CallError::TooManyActors));
        assert_matches!(call.into_message(), Some(Act::Note(1)));
        assert_matches!(
            actors.send("b", Act::Nothing).unwrap_err().error,
            CallError::TooManyActors
        );
        assert!(!actors.contains("b"));

        assert_matches!(busy.await, Ok(1));
        let stats = actors.stats();
        assert_eq!((stats.evictions, stats.rejections, stats.lost_messages), (0, 2, 0));
    });
}

#[test]
fn an_actor_with_an_unread_message_is_not_evicted() {
    paused(async {
        let actors = build(builder().max_actors(1));
        actors.call("a", Act::Nothing).await.unwrap();
        let unread = actors.call("a", Act::Nothing);
        assert_matches!(actors.call("b", Act::Nothing).await, Err(CallError::TooManyActors));
        assert_matches!(unread.await, Ok(2));
    });
}

/// Starts `victim`, whose `on_stop` takes ten seconds.
async fn start_a_slow_victim(actors: &Actors<Probe>) {
    actors.shared().script("victim", Step::Stop, Act::Wait(secs(10)));
    actors.call("victim", Act::Nothing).await.unwrap();
    sleep(ms(1)).await;
}

#[test]
fn an_evicted_instance_accepts_no_message_without_a_slot_for_it() {
    paused(async {
        let actors = build(builder().max_actors(1));
        start_a_slow_victim(&actors).await;
        let newcomer = actors.call("new", Act::Wait(secs(60)));
        sleep(ms(1)).await;

        let rejected = actors.send("victim", Act::Nothing).unwrap_err();
        assert_matches!(rejected.error, CallError::TooManyActors);
        assert_matches!(newcomer.await, Ok(1));
        assert_eq!(actors.stats().lost_messages, 0);
    });
}

#[test]
fn a_message_to_an_evicted_instance_evicts_another_one() {
    paused(async {
        let actors = build(builder().max_actors(2));
        start_a_slow_victim(&actors).await;
        actors.call("other", Act::Nothing).await.unwrap();
        let newcomer = actors.call("new", Act::Wait(secs(60)));
        sleep(ms(1)).await;

        assert_matches!(actors.call("victim", Act::Nothing).await, Ok(2));
        assert_matches!(newcomer.await, Ok(1));
        assert_eq!(actors.shared().events("other"), [Event::Start, Event::Stop(Evicted)]);
        assert_eq!(actors.stats().running, 2);
    });
}

#[test]
fn the_successor_of_a_victim_keeps_its_slot_and_the_evicting_key_gets_another() {
    paused(async {
        let actors = build(builder().max_actors(2));
        start_a_slow_victim(&actors).await;
        actors.shared().script("other", Step::Stop, Act::Wait(secs(20)));
        actors.call("other", Act::Nothing).await.unwrap();

        let origin = Instant::now();
        let newcomer = actors.call("new", Act::Nothing);
        let returner = actors.call("victim", Act::Nothing);
        assert_matches!(returner.await, Ok(2));
        assert_eq!(origin.elapsed(), secs(10));
        assert_matches!(newcomer.await, Ok(1));
        assert_eq!(origin.elapsed(), secs(20));
    });
}

#[test]
fn a_key_that_has_evicted_takes_the_first_slot_that_becomes_free() {
    paused(async {
        for ending in [Act::Stop, Act::Fail] {
            let actors = build(builder().max_actors(2));
            start_a_slow_victim(&actors).await;
            actors.send("leaver", Act::Sleep(ms(100)).then(ending)).unwrap();
            let origin = Instant::now();
            let newcomer = actors.call("new", Act::Nothing);

            while origin.elapsed() < secs(11) {
                assert!(actors.stats().running <= 2);
                sleep(ms(10)).await;
            }
            assert_matches!(newcomer.await, Ok(1));
            assert_eq!(actors.shared().times("new", Event::Start, origin), [ms(100)]);

            // The victim has saved, and its slot is free for any key.
            assert_eq!(actors.shared().saved("victim"), 1);
            assert_eq!(actors.stats().running, 1);
            actors.call("last", Act::Nothing).await.unwrap();
            assert_eq!((actors.stats().running, actors.stats().evictions), (2, 1));
        }
    });
}

#[test]
fn a_key_gets_the_slot_of_its_own_victim_before_an_earlier_key() {
    paused(async {
        let actors = build(builder().max_actors(2));
        start_a_slow_victim(&actors).await;
        actors.call("quick", Act::Nothing).await.unwrap();
        actors.send("earlier", Act::Nothing).unwrap();
        sleep(ms(1)).await;
        assert_matches!(actors.call("later", Act::Nothing).max_wait(secs(1)).await, Ok(1));
    });
}

#[test]
fn a_key_that_a_victim_calls_does_not_wait_for_that_victim() {
    paused(async {
        for frees_a_slot in [false, true] {
            let actors = build(builder().max_actors(3));
            actors.shared().script(
                "victim",
                Step::Stop,
                Act::Sleep(ms(10)).then(Act::Call("total")),
            );
            for key in ["victim", "b", "c"] {
                actors.call(key, Act::Nothing).await.unwrap();
                sleep(ms(1)).await;
            }
            actors.send("new", Act::Wait(secs(60))).unwrap();
            if frees_a_slot {
                actors.stop("b").await.unwrap();
            }
            sleep(ms(20)).await;
            assert_eq!(actors.shared().saved("victim"), 1);
        }
    });
}

#[test]
fn a_shutdown_leaves_no_slot_to_a_key_that_it_has_cancelled() {
    paused(async {
        // The order in which the two keys are cancelled is random.
        for _ in 0..20 {
            let actors = build(builder().max_actors(1));
            start_a_slow_victim(&actors).await;
            actors.send("new", Act::Nothing).unwrap();
            sleep(ms(1)).await;
            assert_eq!(actors.shutdown(ms(100)).await.unwrap_err().failures.len(), 2);
            assert_eq!(actors.stats().running, 0);
        }
    });
}

#[test]
fn dropping_the_runtime_cancels_thousands_of_keys_that_wait_for_slots() {
    let actors = paused(async {
        let actors = build(builder().max_actors(3_000));
        for number in 0..3_000 {
            actors.call(format!("victim {number}").as_str(), Act::Nothing).await.unwrap();
        }
        for number in 0..2_500 {
            actors.send(format!("new {number}").as_str(), Act::Nothing).unwrap();
        }
        actors
    });
    let stats = actors.stats();
    assert_eq!((stats.running, stats.failures, stats.lost_messages), (0, 5_500, 2_500));
}

#[test]
fn a_first_sender_that_is_overtaken_at_any_hash_of_its_key_evicts_nobody() {
    paused(async {
        for hashes in 0..2 {
            let actors = build(builder().max_actors(2));
            actors.call("idle", Act::Nothing).await.unwrap();
            let overtaker = actors.clone();
            let overtake = move || overtaker.send("new", Act::Nothing).unwrap();
            Name::after_hashes(hashes, Box::new(overtake));

            assert_matches!(actors.call(&Name::of("new"), Act::Nothing).await, Ok(2));
            assert_eq!(actors.stats().evictions, 0);
        }
    });
}

#[test]
fn a_key_that_has_evicted_does_not_start_before_a_slot_is_free() {
    paused(async {
        let actors = build(builder().max_actors(1));
        start_a_slow_victim(&actors).await;
        let origin = Instant::now();
        actors.call("new", Act::Nothing).await.unwrap();
        assert_eq!(actors.shared().times("new", Event::Start, origin), [secs(10)]);
    });
}

#[test]
fn a_victim_that_fails_in_on_stop_still_gives_up_its_slot() {
    paused(async {
        for ending in [Act::Fail, Act::Panic, Act::Hang] {
            let actors = build(builder().max_actors(1));
            actors.shared().script("victim", Step::Stop, ending);
            actors.call("victim", Act::Nothing).await.unwrap();
            assert_matches!(actors.call("new", Act::Nothing).await, Ok(1));
            assert_eq!((actors.stats().running, actors.stats().failures), (1, 1));
        }
    });
}

#[test]
fn racing_first_senders_of_a_key_lose_no_accepted_message() {
    let threads = Threads::new(2);
    let builder = Actors::builder("probes", TERM).leases(LeaseClock::new().leases).max_actors(2);
    let actors = threads.enter(|| build(builder));
    let keys = Vec::from_iter((0..repeats(1_000)).map(|number| number.to_string()));

    // The senders meet at every tenth key. They outrun the actors, so some find a slot and some do not.
    let barrier = Barrier::new(3);
    let send_to_all = || {
        let mut accepted = 0;
        for batch in keys.chunks(10) {
            barrier.wait();
            for key in batch {
                match actors.send(key.as_str(), Act::Note(1)) {
                    Ok(()) => accepted += 1,
                    Err(rejected) => assert_matches!(rejected.error, CallError::TooManyActors),
                }
            }
        }
        accepted
    };
    let accepted: usize = thread::scope(|scope| {
        let senders = [(); 3].map(|()| scope.spawn(send_to_all));
        senders.into_iter().map(|sender| sender.join().unwrap()).sum()
    });

    threads.wait(actors.shutdown(secs(600))).unwrap();
    let handled: usize = keys.iter().map(|key| actors.shared().notes(key).len()).sum();
    assert_eq!(handled, accepted);
    let stats = actors.stats();
    assert_eq!((stats.running, stats.lost_messages), (0, 0));
    assert_eq!(stats.rejections, (3 * keys.len() - accepted) as u64);
}

/// Calls `b` as soon as it is woken, as the fastest caller on another thread would.
struct EagerCaller {
    actors: Actors<Probe>,
    next: Mutex<Option<Call<Act, u32>>>,
}

impl Wake for EagerCaller {
    fn wake(self: Arc<Self>) {
        *self.next.lock().unwrap() = Some(self.actors.call("b", Act::Nothing));
    }
}

#[test]
fn an_actor_can_be_evicted_as_soon_as_its_reply_arrives() {
    paused(async {
        let actors = build(builder().max_actors(1));
        let caller = Arc::new(EagerCaller { actors: actors.clone(), next: Mutex::default() });
        let waker = Waker::from(caller.clone());
        let mut first = actors.call("a", Act::Nothing);
        assert!(Pin::new(&mut first).poll(&mut task::Context::from_waker(&waker)).is_pending());
        sleep(ms(1)).await;

        let next = caller.next.lock().unwrap().take().unwrap();
        assert_matches!(next.await, Ok(1));
    });
}

#[test]
fn a_sequential_caller_at_the_limit_is_never_rejected() {
    let threads = Threads::new(2);
    let builder = Actors::builder("probes", TERM).leases(LeaseClock::new().leases).max_actors(1);
    let actors = threads.enter(|| build(builder));
    for number in 0..repeats(500) {
        assert_matches!(
            threads.wait(actors.call(number.to_string().as_str(), Act::Nothing)),
            Ok(1)
        );
    }
}

#[test]
fn an_eviction_finds_50_idle_actors_among_5000() {
    paused(async {
        let actors = build(builder().max_actors(5_000));
        for number in 0..5_000 {
            // The idle ones are neighbours, which a sample of one spot would miss.
            let act =
                if (2_500..2_550).contains(&number) { Act::Nothing } else { Act::Wait(secs(60)) };
            actors.send(number.to_string().as_str(), act).unwrap();
        }
        sleep(ms(1)).await;

        for number in 0..10 {
            let key = format!("new {number}");
            let is_admitted =
                (0..20).any(|_| actors.send(key.as_str(), Act::Wait(secs(60))).is_ok());
            assert!(is_admitted, "20 attempts have missed {} idle actors", 50 - number);
        }
        assert_eq!(actors.stats().evictions, 10);
    });
}
