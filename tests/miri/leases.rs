//! `Leases`: the index, its queues, rosters, waits and permits.

use std::future::pending;
use std::pin::pin;
use std::thread;

use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::cluster::Cluster;
use leasehold::{AcquireError, Cause, Fence, Leases};
use pollster::block_on;

use crate::{TERM, assert_pending, on_two_threads};

fn manual_leases() -> (Leases, ManualClock) {
    let clock = ManualClock::new();
    (Leases::builder().clock(clock.clone()).sweep_by_hand().build(), clock)
}

#[test]
fn threads_take_turns_on_a_key() {
    let leases = Leases::new();
    let fence = Fence::new();
    on_two_threads(|number| {
        for _ in 0..4 {
            let holder = leases.holder(format!("worker {number}"), TERM);
            let mut lease = holder.acquire("report").wait().unwrap();
            fence.admit(lease.renew().unwrap()).unwrap();
        }
    });
    assert_eq!(leases.stats().grants, 8);
}

#[test]
fn a_release_hands_the_key_to_the_first_waiter() {
    let leases = Leases::new();
    let holder = leases.holder("ann", TERM);
    let lease = holder.acquire("report").wait().unwrap();
    let token = lease.token();
    let [mut first, mut cancelled] = [(); 2].map(|()| holder.acquire("report"));
    assert_pending(&mut first);
    assert_pending(&mut cancelled);
    thread::scope(|scope| {
        scope.spawn(|| lease.release().unwrap());
        scope.spawn(|| drop(cancelled));
        assert!(first.wait().unwrap().token() > token);
    });
}

#[test]
fn a_request_times_out() {
    let (leases, clock) = manual_leases();
    let holder = leases.holder("ann", TERM);
    let _held = holder.acquire("report").wait().unwrap();
    let mut request = holder.acquire("report").timeout(TERM / 4);
    assert_pending(&mut request);
    thread::scope(|scope| {
        scope.spawn(|| {
            clock.advance(TERM / 2);
            leases.sweep();
        });
        assert_eq!(block_on(request).unwrap_err(), AcquireError::TimedOut);
    });
}

#[test]
fn an_expiry_wakes_the_watcher_and_the_waiter() {
    let (leases, clock) = manual_leases();
    let mut ends = leases.ends();
    let hung = leases.holder("ann", TERM).acquire("report").wait().unwrap();
    let mut ended = hung.ended();
    let mut next = leases.holder("bob", TERM).acquire("report");
    assert_pending(&mut ended);
    assert_pending(&mut next);
    thread::scope(|scope| {
        scope.spawn(|| {
            clock.advance(2 * TERM);
            leases.sweep();
        });
        assert_eq!(ended.wait(), Cause::Expired);
        let next = next.wait().unwrap();
        assert!(next.token() > hung.token());
        assert_eq!(&*ends.recv().unwrap().holder, "ann");
    });
}

#[test]
fn a_revocation_ends_an_idle_wait() {
    let leases = Leases::new();
    let mut lease = leases.holder("ann", TERM).acquire("report").wait().unwrap();
    lease.renew_for(2 * TERM).unwrap();
    let mut wait = pin!(lease.renew_until(pending::<()>()));
    assert_pending(&mut wait);
    thread::scope(|scope| {
        scope.spawn(|| drop(leases.revoke("report", TERM)));
        assert_eq!(block_on(wait).unwrap_err().cause, Cause::Revoked);
    });
}

#[test]
fn an_event_of_another_thread_ends_an_idle_wait() {
    let leases = Leases::new();
    let holder = leases.holder("ann", TERM);
    let [mut idle, busy] = holder.acquire_array(["idle", "busy"]).wait().unwrap();
    let mut wait = pin!(idle.renew_until(busy.ended()));
    assert_pending(&mut wait);
    thread::scope(|scope| {
        scope.spawn(|| drop(busy));
        assert_eq!(block_on(wait).unwrap(), Cause::Released);
    });
}

/// A roster of more than eight slots is not cached, but retired while a report may be reading it.
#[test]
fn rosters_are_cached_and_freed_during_reports() {
    let leases = Leases::new();
    let kept = leases.holder("kept", TERM).acquire("kept").wait().unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            for count in [1, 1, 10] {
                let keys = (0..count).map(|key| key.to_string());
                let held = leases.holder("ann", TERM).acquire_all(keys).wait().unwrap();
                assert_eq!(held.len(), count);
            }
        });
        for _ in 0..3 {
            assert!(leases.holdings().iter().any(|holding| holding.key == *kept.key()));
        }
    });
}

#[test]
fn the_index_grows_a_second_level() {
    /// The cells of the first level under `cfg(miri)`.
    const FIRST_LEVEL: usize = 4 * 7;
    const KEYS_PER_THREAD: u64 = 40;

    let table = LeaseTable::<String>::builder().small().build().unwrap();
    let leases = Leases::with_private_table(&table);
    let holder = leases.holder("ann", TERM);
    let held = on_two_threads(|number| {
        let acquire = |key| holder.acquire(format!("{number}/{key}")).wait().unwrap();
        (0..KEYS_PER_THREAD).map(acquire).collect::<Vec<_>>()
    });
    let indexed = 2 * KEYS_PER_THREAD as usize - table.len();
    assert!(indexed > FIRST_LEVEL, "only {indexed} keys are in the index");
    for lease in held.iter().flatten().step_by(10) {
        assert!(holder.acquire(lease.key()).if_free().wait().is_err());
    }
}

/// Permits are stored in chunks of eight, so these take several.
#[test]
fn a_released_permit_passes_its_slot_to_a_waiter() {
    const LIMIT: usize = 18;

    let leases = Leases::new();
    let holder = leases.holder("ann", TERM);
    let take = |()| holder.permit("gpu", LIMIT).wait().unwrap();
    let [[first, _own @ ..], _others] = on_two_threads(|_| [(); LIMIT / 2].map(take));
    let mut next = holder.permit("gpu", LIMIT);
    assert_pending(&mut next);
    let freed = first.slot();
    thread::scope(|scope| {
        scope.spawn(|| drop(first));
        assert_eq!(next.wait().unwrap().slot(), freed);
    });
}

#[test]
fn a_recording_has_the_leases_of_all_threads() {
    let (leases, _clock) = manual_leases();
    let recording = leases.record(8);
    on_two_threads(|number| {
        drop(leases.holder(format!("worker {number}"), TERM).acquire("report").wait().unwrap());
    });
    let trace = recording.to_trace();
    assert!(trace.contains("worker 0") && trace.contains("worker 1"), "{trace}");
}

#[test]
fn a_remote_lease_excludes_another_process() {
    let cluster: Cluster = Cluster::new(Timing::new(TERM).unwrap(), 7);
    let processes = [cluster.process(), cluster.process()];
    let [held, refused] = processes
        .each_ref()
        .map(|it| it.leases().holder("ann", TERM).acquire("report").if_free().wait());
    assert!(held.is_ok() && refused.is_err());
}

/// Only a request that waits keeps its earlier leases idle.
#[test]
fn a_request_for_two_keys_waits_for_the_second() {
    let leases = Leases::new();
    let busy = leases.holder("ann", TERM).acquire("b").wait().unwrap();
    let token = busy.token();
    let mut request = leases.holder("bob", TERM).acquire_array(["a", "b"]);
    assert_pending(&mut request);
    thread::scope(|scope| {
        scope.spawn(|| drop(busy));
        let [first, second] = request.wait().unwrap();
        assert!(first.check().is_ok());
        assert!(second.token() > token);
    });
}
