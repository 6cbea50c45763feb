//! Two processes that share their keys, on a simulated cluster.

use leasehold::grantor::Timing;
use leasehold::testing::cluster::{Cluster, Process};
use leasehold::testing::faults::Trouble;
use leasehold_actors::{Actors, CallError, Cause, FailureKind, Step};
use tokio::time::{Duration, Instant, sleep};

use crate::harness::{Act, Name, Probe, TERM, assert_matches, build, ms, on_cluster, paused, secs};

const PROMISE: Duration = secs(10);

struct Pair {
    cluster: Cluster<Name>,
    processes: [Process<Name>; 2],
    here: Actors<Probe>,
    there: Actors<Probe>,
}

/// Returns two sets. `a` runs `here`, and has handled one message.
async fn pair() -> Pair {
    let cluster = Cluster::new(Timing::new(PROMISE).unwrap(), 7);
    let processes = [cluster.process(), cluster.process()];
    let set = |process: &Process<Name>, address| {
        build(Actors::builder("probes", TERM).distributed(process.leases().clone(), address))
    };
    let here = set(&processes[0], "here:80");
    let there = set(&processes[1], "there:80");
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

            there.send("a", Act::Nothing).unwrap();
            sleep(TERM).await;
            let stats = there.stats();
            assert_eq!((stats.starts, stats.failures, stats.running, stats.lost_messages), (0, 0, 0, 1));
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
