//! Several processes, crashes and slow networks.

use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::permits::MAX_REMOTE_HOLDERS;
use leasehold::testing::cluster::Cluster;
use leasehold::testing::faults::Trouble;
use leasehold::{AcquireError, Cause};

use super::{PROMISE, cluster, extended};
use crate::support::{TERM, Task};

#[test]
fn a_permit_survives_a_short_outage_and_returns_after_a_long_one() {
    let cluster = cluster(1);
    let (here, there) = (cluster.process(), cluster.process());
    let ann = here.leases().holder("ann", TERM * 10);
    let permit = ann.permit("gpu", 1).wait().unwrap();
    let mut next = Task::waiting(there.leases().holder("bob", TERM).permit("gpu", 1));
    for (trouble, time) in [(Trouble::blocked(), PROMISE / 2), (Trouble::none(), PROMISE * 2)] {
        here.faults().set(trouble);
        cluster.pass(time);
        assert!(permit.check().is_ok() && next.run().is_none());
    }
    here.faults().set(Trouble::blocked());
    cluster.pass(PROMISE * 2);
    assert_eq!(permit.check().unwrap_err().cause, Cause::Unreachable);
    assert!(next.run().unwrap().is_ok());
    let unknown = cluster.wait(ann.permit("gpu", 1).if_free(), TERM).unwrap();
    assert_eq!(unknown.unwrap_err(), AcquireError::Unreachable);
}

#[test]
fn concurrent_attempts_all_succeed_while_there_is_room() {
    let cluster = cluster(1);
    let process = cluster.process();
    process.faults().set(Trouble::none().delay(Duration::from_millis(5)));
    let ann = process.leases().holder("ann", TERM);
    let both = async || {
        (
            ann.permit("gpu", 6).if_free().await.unwrap(),
            ann.as_rw().shared("doc").if_free().await.unwrap(),
        )
    };
    let (mut tasks, mut held) = (Vec::from([(); 6].map(|()| Task::waiting(both()))), Vec::new());
    for _ in 0..200 {
        cluster.pass(Duration::from_millis(5));
        tasks.retain_mut(|task| task.run().map(|both| held.push(both)).is_none());
    }
    assert_eq!(held.len(), 6);
}

#[test]
fn beyond_the_remote_limit_permits_fail_and_readers_wait() {
    let process = cluster(1).process();
    let ann = process.leases().holder("ann", TERM);
    assert!(ann.permit("gpu", MAX_REMOTE_HOLDERS).wait().is_ok());
    let error = ann.permit("gpu", MAX_REMOTE_HOLDERS + 1).wait().unwrap_err();
    assert!(error.to_string().contains("1 to 64 on a remote backend"), "{error}");
    let reader = |_| ann.as_rw().shared("doc").if_free().wait().unwrap();
    let mut readers: Vec<_> = (0..MAX_REMOTE_HOLDERS).map(reader).collect();
    let mut extra = Task::waiting(ann.as_rw().shared("doc"));
    readers.pop();
    assert!(extra.run().unwrap().is_ok());
}

#[test]
fn an_operator_revokes_by_the_stored_key() {
    let cluster = cluster(1);
    let (worker, operator) = (cluster.process(), cluster.process());
    let ann = worker.leases().holder("ann", TERM);
    let (permit, writer) =
        (ann.permit("a/b", 1).wait().unwrap(), ann.as_rw().exclusive("doc").wait().unwrap());
    for (lease, key) in [(permit.as_lease(), "permit/a/b/0"), (&writer, "shared/doc/gate")] {
        assert_eq!(lease.stored_key().unwrap(), key);
        let mut ended = Task::waiting(lease.ended());
        operator.leases().revoke(key, Duration::ZERO);
        assert_eq!(ended.run(), Some(Cause::Revoked));
    }
}

#[test]
fn a_grantor_that_cannot_derive_keys_says_so() {
    let process = Cluster::<u64>::new(Timing::new(PROMISE).unwrap(), 1).process();
    let error = process.leases().holder("ann", TERM).permit(1, 2).wait().unwrap_err();
    assert!(error.to_string().contains("Grantor::key_text"), "{error}");
}

#[test]
fn with_pools_a_burst_takes_one_round_trip() {
    let cluster = extended(1, 1);
    let (process, way) = (cluster.process(), Duration::from_millis(5));
    process.faults().set(Trouble::none().delay(way));
    let ann = process.leases().holder("ann", TERM);
    let burst = || 0..MAX_REMOTE_HOLDERS;
    let mut permits: Vec<_> = burst().map(|_| Task::waiting(ann.permit("gpu", 64))).collect();
    let reader = |n| {
        if n % 2 == 0 { ann.as_rw().shared("doc") } else { ann.as_rw().shared("doc").if_free() }
    };
    let mut readers: Vec<_> = burst().map(|n| Task::waiting(reader(n))).collect();
    (0..2).for_each(|_| cluster.pass(way));
    let permits: Vec<_> = permits.iter_mut().map(|it| it.run().unwrap().unwrap()).collect();
    let readers: Vec<_> = readers.iter_mut().map(|it| it.run().unwrap().unwrap()).collect();
    for permit in &permits {
        assert_eq!(permit.as_lease().stored_key(), Some(format!("permit/gpu/{}", permit.slot())));
    }
    assert_eq!(process.leases().stats().grants, 128);
    assert_eq!(cluster.wait(process.leases().revoke_all(Duration::ZERO), TERM), Some(Ok(())));
    assert!(
        permits.iter().all(|it| it.check().is_err())
            && readers.iter().all(|it| it.check().is_err())
    );
}

#[test]
fn a_long_grace_lasts_while_its_process_runs_and_one_promise_after_that() {
    for key in ["doc", "shared/doc/gate"] {
        let cluster = extended(1, 1);
        let (here, there) = (cluster.process(), cluster.process());
        let (ann, bob) = (here.leases().holder("ann", TERM), there.leases().holder("bob", TERM));
        let ask = async |me: &leasehold::Holder| match key {
            "doc" => me.acquire("doc").await.unwrap(),
            _ => me.as_rw().exclusive("doc").await.unwrap(),
        };
        let mut lease = Task::new(ask(&ann)).poll().unwrap();
        let (mut next, mut ended) = (Task::waiting(ask(&bob)), Task::waiting(lease.ended()));
        drop(there.leases().revoke(key, PROMISE * 100));
        cluster.pass(PROMISE * 10);
        let lost = lease.renew().unwrap_err();
        assert_eq!((lost.cause, lost.left()), (Cause::Revoked, PROMISE * 90));
        assert!(lease.check().is_ok() && lease.remaining() < PROMISE);
        assert!(next.run().is_none() && ended.run().is_none());

        here.pause();
        cluster.pass(PROMISE);
        assert!(next.run().is_some());
        // It needs no message to know that.
        assert_eq!(lease.check().unwrap_err().cause, Cause::Revoked);
    }
}

#[test]
fn a_second_revocation_shortens_a_grace_that_is_being_renewed() {
    let cluster = extended(1, 1);
    let (here, there) = (cluster.process(), cluster.process());
    let lease = here.leases().holder("ann", TERM).acquire("doc").wait().unwrap();
    let mut ended = Task::waiting(lease.ended());
    for grace in [Duration::MAX, PROMISE * 3] {
        drop(there.leases().revoke("doc", grace));
        cluster.pass(PROMISE * 3 - Duration::from_secs(1));
        assert!(lease.check().is_ok() && ended.run().is_none());
    }
    cluster.pass(Duration::from_secs(2));
    assert_eq!(ended.run(), Some(Cause::Revoked));
}
