//! Two processes that share their keys, on a simulated cluster.

use leasehold::grantor::Timing;
use leasehold::testing::cluster::{Cluster, Process};
use leasehold::testing::faults::Trouble;
use leasehold_actors::{Actors, CallError, Cause, DropReason, FailureKind, Leases, Step};
use tokio::time::{Duration, Instant, sleep};

use crate::harness::{Act, Name, Probe, TERM, assert_matches, build, ms, on_cluster, paused, secs};

const PROMISE: Duration = secs(10);

struct Pair {
    cluster: Cluster<String>,
    processes: [Process<String>; 2],
    here: Actors<Probe>,
    there: Actors<Probe>,
}

fn set(name: &str, process: &Process<String>, address: &str) -> Actors<Probe> {
    build(Actors::builder(name, TERM).distributed(process.leases().clone(), address))
}

/// Returns two sets. `a` runs `here`, and has handled one message.
async fn pair() -> Pair {
    pair_with_seed(7).await
}

async fn pair_with_seed(seed: u64) -> Pair {
    let cluster = Cluster::new(Timing::new(PROMISE).unwrap(), seed);
    let processes = [cluster.process(), cluster.process()];
    let here = set("probes", &processes[0], "here:80");
    let there = set("probes", &processes[1], "there:80");
    on_cluster(&cluster, here.call("a", Act::Nothing)).await.unwrap();
    Pair { cluster, processes, here, there }
}

#[test]
fn a_call_in_the_other_process_gets_the_address_and_its_message_back() {
    paused(async {
        let Pair { cluster, processes: _processes, here, there } = pair().await;
        on_cluster(&cluster, async {
            let mut call = there.call("a", Act::Note(1));
            let error = (&mut call).await.unwrap_err();
            assert_matches!(&error, CallError::Elsewhere { address, .. } if &**address == "here:80");
            assert!(!error.may_have_taken_effect());
            assert_matches!(here.call("a", call.into_message().unwrap()).await, Ok(2));

            let stats = there.stats();
            assert_eq!((stats.starts, stats.failures, stats.running), (0, 0, 0));
        })
        .await;
    });
}

#[test]
fn a_key_is_free_for_the_other_process_after_a_stop_or_a_shutdown() {
    paused(async {
        let Pair { cluster, processes: _processes, here, there } = pair().await;
        on_cluster(&cluster, async {
            assert_matches!(there.stop("a").await, Ok(false));
            assert_matches!(here.stop("a").await, Ok(true));
            assert_matches!(there.call("a", Act::Nothing).await, Ok(1));
            there.shutdown(secs(10)).await.unwrap();
            assert_matches!(here.call("a", Act::Nothing).await, Ok(2));
        })
        .await;
    });
}

#[test]
fn a_key_fails_over_within_a_promise_of_a_partition() {
    paused(async {
        let Pair { cluster, processes, here, there } = pair().await;
        processes[0].faults().set(Trouble::blocked());
        let origin = Instant::now();
        on_cluster(&cluster, async {
            while let Err(error) = there.call("a", Act::Nothing).await {
                assert_matches!(error, CallError::Elsewhere { .. });
                assert!(origin.elapsed() <= PROMISE);
                sleep(ms(100)).await;
            }
        })
        .await;

        // The old instance has ended first.
        let failures = here.shared().failures();
        assert_matches!(&failures[..], [it] if matches!(it.kind, FailureKind::Lost(Cause::Unreachable)));
        assert!(!here.contains("a"));
    });
}

/// From much less than the promise to twice that.
const TERMS: [Duration; 4] = [ms(200), secs(2), PROMISE, PROMISE.saturating_mul(2)];

/// Returns two sets with the same address. `a` runs `here`.
async fn pair_at_one_address(term: Duration) -> Pair {
    let cluster = Cluster::new(Timing::new(PROMISE).unwrap(), 7);
    let processes = [cluster.process(), cluster.process()];
    let [here, there] = processes.each_ref().map(|process| {
        build(Actors::builder("probes", term).distributed(process.leases().clone(), "here:80"))
    });
    on_cluster(&cluster, here.call("a", Act::Nothing)).await.unwrap();
    Pair { cluster, processes, here, there }
}

#[test]
fn a_process_that_restarts_at_its_address_waits_for_its_old_leases() {
    for term in TERMS {
        for latency in [Duration::ZERO, ms(40)] {
            paused(async {
                let Pair { cluster, processes, there, .. } = &pair_at_one_address(term).await;
                processes[0].faults().set(Trouble::blocked());
                processes[1].faults().set(Trouble::none().delay(latency));
                let origin = Instant::now();
                assert_matches!(on_cluster(cluster, there.call("a", Act::Nothing)).await, Ok(1));
                assert!(origin.elapsed() < PROMISE + ms(500), "{term:?}: {:?}", origin.elapsed());
                assert_eq!(there.stats().failures, 0);
            });
        }
    }
}

#[test]
fn a_call_fails_after_about_a_promise_if_a_live_process_has_the_same_address() {
    for term in TERMS {
        paused(async {
            let Pair { cluster, processes, here, there } = &pair_at_one_address(term).await;
            let origin = Instant::now();
            let error = on_cluster(cluster, there.call("a", Act::Nothing)).await.unwrap_err();
            let expected = PROMISE..PROMISE + term / 2 + secs(1);
            assert!(expected.contains(&origin.elapsed()), "{term:?}: {:?}", origin.elapsed());
            assert_matches!(&error, CallError::StartFailed(_));
            assert!(error.to_string().contains("held by here:80"), "{error}");

            // However short the term is, the backend gets few requests. The other instance is not disturbed.
            let stats = processes[1].leases().stats();
            assert!(stats.refusals < 50, "{term:?}: {stats:?}");
            assert_matches!(on_cluster(cluster, here.call("a", Act::Nothing)).await, Ok(2));
        });
    }
}

#[test]
fn a_healthy_process_keeps_its_idle_keys() {
    paused(async {
        let Pair { cluster, processes: _processes, here, there } = pair().await;
        on_cluster(&cluster, async {
            sleep(3 * PROMISE).await;
            assert_matches!(there.call("a", Act::Nothing).await, Err(CallError::Elsewhere { .. }));
            assert_matches!(here.call("a", Act::Nothing).await, Ok(2));
        })
        .await;
    });
}

#[test]
fn a_process_with_a_blocked_executor_loses_its_idle_keys() {
    paused(async {
        let Pair { cluster, processes: _processes, here, there } = pair().await;
        // The leases' background work goes on, but no task runs.
        cluster.pass(5 * TERM);

        assert_matches!(on_cluster(&cluster, there.call("a", Act::Nothing)).await, Ok(1));
        sleep(ms(1)).await;
        let failures = here.shared().failures();
        let [failure] = &failures[..] else { panic!("{failures:?}") };
        assert_eq!(failure.step, Step::Waiting);
        assert_matches!(&failure.kind, FailureKind::Lost(Cause::Expired));
    });
}

#[test]
fn a_one_way_message_is_accepted_only_where_its_actor_runs() {
    paused(async {
        let Pair { cluster, processes: _processes, here, there } = pair().await;
        on_cluster(&cluster, async {
            for key in ["a", "not running"] {
                let rejected = there.send(key, Act::Note(1)).unwrap_err();
                assert_matches!(&rejected.error, CallError::NotLocal);
                assert!(rejected.to_string().contains("use `call`"), "{rejected}");
                assert_matches!(rejected.into_message(), Act::Note(1));
            }
            // This process does not know yet who has the key.
            let call = there.call("a", Act::Nothing);
            assert_matches!(there.send("a", Act::Nothing).unwrap_err().error, CallError::NotLocal);
            call.await.unwrap_err();

            here.send("a", Act::Note(2)).unwrap();
            here.send("A", Act::Note(3)).unwrap();
            let stopped = here.stop("a");
            assert_matches!(here.send("a", Act::Nothing).unwrap_err().error, CallError::NotLocal);
            stopped.await.unwrap();

            assert_eq!(here.shared().notes("a"), [2, 3]);
            assert_eq!((there.stats().starts, there.stats().lost_messages), (0, 0));
        })
        .await;
    });
}

#[test]
fn a_successor_learns_soon_that_a_peer_has_its_key_and_reports_what_it_drops() {
    for seed in 0..16 {
        for fault in [Act::Fail, Act::Hang] {
            paused(async {
                let pair = pair_with_seed(seed).await;
                on_cluster(&pair.cluster, lose_the_key_to_a_peer(&pair, fault)).await;
            });
        }
    }
}

async fn lose_the_key_to_a_peer(Pair { processes, here, .. }: &Pair, fault: Act) {
    // The peer queues for the key, so it gets that before the successor.
    let peer = processes[1].leases().scope::<Name>("probes").unwrap();
    let _peer = tokio::spawn(peer.holder("there:80", 60 * TERM).acquire(Name::of("a")));
    here.call("a", Act::SetTimer(secs(60))).await.unwrap();
    sleep(TERM).await;

    // If the successor's request overtakes its predecessor's release, it is told that this process has the key.
    processes[0].faults().set(Trouble::none().delay(ms(40)));
    let failed = here.call("a", fault);
    let unread = here.call("a", Act::Nothing);
    here.send("a", Act::Nothing).unwrap();
    failed.await.unwrap_err();
    let origin = Instant::now();
    assert_matches!(unread.await, Err(CallError::Elsewhere { address, .. }) if &*address == "there:80");
    assert!(origin.elapsed() < TERM / 2, "{:?}", origin.elapsed());

    assert_eq!(here.shared().dropped_messages("a"), [(1, DropReason::Elsewhere)]);
    assert_eq!(here.shared().dropped_timers("a"), [DropReason::Elsewhere]);
    assert!(!here.contains("a"));
}

#[test]
fn sets_of_different_names_share_a_connection_and_no_key() {
    paused(async {
        let Pair { cluster, processes, here, there } = pair().await;
        on_cluster(&cluster, async {
            let sets = [("orders", "a"), ("x", "y/z"), ("x/y", "z")]
                .map(|(name, key)| (set(name, &processes[0], "here:80"), key));
            for (set, key) in &sets {
                assert_matches!(set.call(*key, Act::Nothing).await, Ok(1));
            }

            here.shutdown(secs(10)).await.unwrap();
            for (set, key) in &sets {
                assert_matches!(set.call(*key, Act::Nothing).await, Ok(2));
                assert_matches!(set.call("new", Act::Nothing).await, Ok(1));
            }
            assert_matches!(there.call("a", Act::Nothing).await, Ok(1));
        })
        .await;
    });
}

#[test]
#[should_panic = "cannot be distributed"]
fn in_process_leases_cannot_be_distributed() {
    _ = Actors::<Probe>::builder("probes", TERM).distributed(Leases::default(), "here:80");
}
