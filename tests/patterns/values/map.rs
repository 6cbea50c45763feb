//! `LeasedMap`.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::map::{ReadError, UpdateError};
use leasehold::testing::cluster::Cluster;
use leasehold::{AcquireError, Cause, Lease, LeasedMap, Leases, runner};

use super::{crash, survive};
use crate::support::channel::channel;
use crate::support::schedules::repeats;
use crate::support::threads::spawn_in;
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

fn setup() -> (World, LeasedMap<u64, u64>) {
    let world = World::new();
    let map = LeasedMap::new(&world.leases).max_wait(Duration::MAX);
    (world, map)
}

fn increment(count: &mut Option<u64>) {
    *count.get_or_insert(0) += 1;
}

fn cause<T>(result: Result<T, UpdateError>) -> Cause {
    match result.err() {
        Some(UpdateError::Lost(lost)) => lost.cause,
        other => panic!("the lease should be lost: {other:?}"),
    }
}

#[test]
fn a_late_write_fails_before_the_successor_has_written() {
    let (world, map) = setup();
    let hung = world.acquire("ann", 1);
    map.insert(&hung, 7).unwrap();
    let mut next = Task::waiting(world.holder("bob").acquire(1));
    world.jump(RECLAIMED + TICK);
    let next = next.run().unwrap().unwrap();
    assert_eq!(cause(map.insert(&hung, 8)), Cause::Expired);
    assert_eq!(map.remove(&next), Ok(Some(7)));
}

#[test]
fn a_revoked_holder_can_write_during_its_grace() {
    let (world, map) = setup();
    let lease = world.acquire("ann", 1);
    drop(world.leases.revoke(1, TERM / 2));
    map.insert(&lease, 1).unwrap();
    world.jump(TERM);
    assert_eq!(cause(map.insert(&lease, 2)), Cause::Revoked);
}

#[test]
fn leases_that_do_not_exclude_the_other_writers_are_rejected() {
    let (world, map) = setup();
    let (me, other) = (world.holder("ann"), World::new());
    let rw = leasehold::RwLeases::default().holder("ann", TERM);
    let (permit, shared) = (me.permit(1, 2).wait().unwrap(), rw.shared(1).wait().unwrap());
    let (exclusive, foreign) = (rw.exclusive(2).wait().unwrap(), other.acquire("bob", 1));
    let own = world.acquire("ann", 3);
    for lease in [permit.as_lease(), shared.as_lease(), &exclusive, &foreign] {
        assert_eq!(map.insert(lease, 1), Err(UpdateError::ForeignLease));
        assert_eq!(map.reset(lease), Err(UpdateError::ForeignLease));
        assert_eq!(map.update_all([&own, lease], |_| ()), Err(UpdateError::ForeignLease));
    }
    assert_eq!(map.update_all([&own, &own], |_| ()), Err(UpdateError::DuplicateKey));
    assert!(matches!(map.retain(&other.holder("bob"), |_, _| false), Err(AcquireError::Failed(_))));
    assert!(map.is_empty());
}

#[test]
#[should_panic = "needs in-process leases"]
fn remote_leases_are_rejected() {
    let process = Cluster::<u64>::new(Timing::new(TERM).unwrap(), 0).process();
    let _ = LeasedMap::<u64, u64>::new(process.leases());
}

#[allow(dead_code, reason = "it only has to compile")]
fn values_need_be_neither_clone_nor_sync(leases: &Leases<u64>, lease: &Lease<u64>) {
    fn assert_shareable(_: &(impl Send + Sync + Clone)) {}
    struct Counter(Cell<u8>);
    let map = LeasedMap::new(leases);
    assert_shareable(&map);
    _ = map.insert(lease, Counter(Cell::new(3)));
    _ = map.clone().read(&1, |counter| counter.0.get());
}

#[test]
fn a_hung_closure_fails_its_successor_until_a_reset() {
    let (world, map) = setup();
    let map = map.max_wait(Duration::from_millis(5));
    let ((entered, has_entered), (resume, resumed)) = (channel(), channel());
    let (map, hung) = (&map, world.acquire("ann", 1));
    thread::scope(move |scope| {
        let late = spawn_in(scope, move || {
            map.update(&hung, |value| {
                *value = Some(1);
                entered.send(()).unwrap();
                resumed.recv().unwrap();
            })
        });
        has_entered.recv().unwrap();
        world.jump(RECLAIMED + TICK);
        let next = world.acquire("bob", 1);
        assert_eq!(map.insert(&next, 2), Err(UpdateError::Hung));
        // The hang is known now, so even a patient caller does not wait.
        assert_eq!(map.clone().max_wait(Duration::MAX).get(&1), Err(ReadError::Hung));
        assert_eq!(map.reset(&next), Ok(None));
        map.insert(&next, 2).unwrap();
        resume.send(()).unwrap();
        assert_eq!(cause(late.join().unwrap()), Cause::Expired);
        assert_eq!(map.get(&1), Ok(Some(2)));
    });
}

/// Uses a thousand other keys, and so every lock of the map, when it is cloned or dropped.
struct Meddler(Option<Arc<LeasedMap<u64, Meddler>>>);

impl Meddler {
    fn meddle(&self) {
        if let Some(map) = &self.0 {
            assert!((100..1_100).all(|key| map.read(&key, |_| ()) == Ok(None)));
        }
    }
}

impl Clone for Meddler {
    fn clone(&self) -> Self {
        self.meddle();
        Self(self.0.clone())
    }
}

impl Drop for Meddler {
    fn drop(&mut self) {
        self.meddle();
    }
}

#[test]
fn no_code_of_a_value_runs_under_a_lock_that_other_keys_need() {
    let world = World::new();
    let map = Arc::new(LeasedMap::new(&world.leases).max_wait(Duration::ZERO));
    let (meddler, lease) = (Meddler(Some(map.clone())), world.acquire("ann", 1));
    map.insert(&lease, meddler.clone()).unwrap();
    assert!(map.get(&1).unwrap().is_some());
    // The reset discards the value of the outer update.
    assert_eq!(map.update(&lease, |_| map.reset(&lease).is_ok()), Err(UpdateError::Reset));
    map.insert(&lease, meddler).unwrap();
    drop(lease);
    map.retain(&world.holder("ann"), |_, _| false).unwrap();
    assert_eq!(Arc::strong_count(&map), 1);
}

#[test]
fn a_writer_waits_for_slow_readers() {
    let (world, map) = setup();
    let (lease, is_done) = (world.acquire("ann", 1), AtomicBool::new(false));
    map.insert(&lease, 0).unwrap();
    let (reads, read) = channel();
    thread::scope(|scope| {
        for _ in 0..2 {
            spawn_in(scope, || {
                while !is_done.load(SeqCst) {
                    let slowly = |count: &u64| {
                        reads.send(*count).unwrap();
                        thread::sleep(Duration::from_millis(1));
                    };
                    map.read(&1, slowly).unwrap();
                }
            });
        }
        for count in 0..10 {
            while read.recv().unwrap() < count {}
            map.update(&lease, increment).unwrap();
        }
        is_done.store(true, SeqCst);
    });
    assert_eq!(map.get(&1), Ok(Some(10)));
}

/// Runs `meanwhile` while another thread is inside a read of `key`.
fn during_a_read<R>(map: &LeasedMap<u64, u64>, key: u64, meanwhile: impl FnOnce() -> R) -> R {
    let ((entered, has_entered), (resume, resumed)) = (channel(), channel::<()>());
    thread::scope(move |scope| {
        spawn_in(scope, move || _ = map.read(&key, |_| (entered.send(()), resumed.recv())));
        has_entered.recv().unwrap();
        let _resume = resume;
        meanwhile()
    })
}

#[test]
fn a_write_with_a_lost_lease_does_not_wait_for_a_slow_read() {
    let (world, map) = setup();
    let late = [1, 2].map(|key| world.acquire("ann", key));
    map.insert(&late[0], 0).unwrap();
    world.jump(RECLAIMED + TICK);
    let valid = world.acquire("bob", 1);
    during_a_read(&map, 1, || {
        assert_eq!(cause(map.update_all(&late, |_| ())), Cause::Expired);
        assert_eq!(cause(map.update_all([&valid, &late[1]], |_| ())), Cause::Expired);
        assert_eq!(cause(map.insert(&late[0], 1)), Cause::Expired);
        assert_eq!(cause(map.reset(&late[0])), Cause::Expired);
    });
}

#[test]
fn an_update_that_waits_for_one_key_does_not_block_its_others() {
    let (world, map) = setup();
    let leases = [0, 1, 2].map(|key| world.acquire("ann", key));
    leases.iter().for_each(|lease| map.update(lease, increment).unwrap());
    for slow in 0..3 {
        thread::scope(|scope| {
            during_a_read(&map, slow, || {
                spawn_in(scope, || map.update_all(&leases, |all| increment(all[0])).unwrap());
                for key in (0..3).filter(|key| *key != slow).cycle().take(20) {
                    thread::sleep(Duration::from_millis(1));
                    assert!(map.get(&key).is_ok());
                }
            });
        });
    }
    assert_eq!(map.get(&0), Ok(Some(4)));
}

#[test]
fn slow_readers_of_every_key_do_not_starve_an_update_of_all() {
    let (world, map) = setup();
    let (leases, is_done) =
        ([0, 1, 2].map(|key| world.acquire("ann", key)), AtomicBool::new(false));
    leases.iter().for_each(|lease| map.update(lease, increment).unwrap());
    let (reads, read) = channel();
    thread::scope(|scope| {
        for key in [0, 0, 1, 1, 2, 2] {
            let (map, is_done, reads) = (&map, &is_done, &reads);
            spawn_in(scope, move || {
                while !is_done.load(SeqCst) {
                    map.read(&key, |_| (reads.send(()), thread::sleep(Duration::from_millis(5))))
                        .unwrap();
                }
            });
        }
        read.iter().take(12).count();
        map.update_all(&leases, |all| increment(all[2])).unwrap();
        is_done.store(true, SeqCst);
    });
    assert_eq!(map.get(&2), Ok(Some(2)));
}

#[test]
fn a_transfer_to_the_same_account_fails_and_changes_nothing() {
    let (world, map) = setup();
    let me = world.holder("teller");
    let [from, to] = me.acquire_array([2, 1]).wait().unwrap();
    map.update_array([&from, &to], |[from, to]| (*from, *to) = (Some(20), Some(10))).unwrap();
    assert_eq!(map.update_array([&to, &to], |_| ()), Err(UpdateError::DuplicateKey));
    let twice = Task::new(me.acquire_array([1, 3, 1])).poll().expect("it does not queue");
    assert_eq!(twice.unwrap_err(), AcquireError::DuplicateKey);
    let bounded = me.acquire_array([3, 1]).max_waiters(0).wait();
    assert_eq!(bounded.unwrap_err(), AcquireError::QueueFull);
    let timed = me.acquire_array([3, 1]).timeout(Duration::ZERO).wait();
    assert_eq!(timed.unwrap_err(), AcquireError::TimedOut);
    let mut next = Task::waiting(me.acquire_array([2, 1]));
    drop((from, to));
    assert_eq!(
        next.run().unwrap().unwrap().map(|it| map.get(it.key())),
        [Ok(Some(20)), Ok(Some(10))]
    );
}

#[test]
fn retain_skips_held_keys_and_reports_closed_leases() {
    let (world, map) = setup();
    let me = world.holder("ann");
    for key in 0..4 {
        map.insert(&world.acquire("ann", key), key).unwrap();
    }
    let _held = world.acquire("bob", 0);
    map.retain(&me, |_, value| *value == 3).unwrap();
    let mut keys = map.keys();
    keys.sort_unstable();
    assert_eq!(keys, [0, 3]);
    drop(world.leases.close());
    assert_eq!(map.retain(&me, |_, _| false), Err(AcquireError::Closed));
}

/// xacrimon/dashmap#79: a guard that was held across an `.await` deadlocked the tasks of one thread.
#[tokio::test(start_paused = true)]
async fn dashmap_79_tasks_of_one_thread_sleep_under_leases() {
    let (world, map) = setup();
    let mut tasks = Vec::new();
    for task in 0..30 {
        let (me, map) = (world.holder("task"), map.clone());
        let task: runner::Task = Box::pin(async move {
            let lease = me.acquire(task % 3).await.unwrap();
            let before = map.get(lease.key()).unwrap().unwrap_or(0);
            tokio::time::sleep(Duration::from_secs(1)).await;
            map.insert(&lease, before + 1).unwrap();
        });
        tasks.push(tokio::spawn(task));
    }
    for task in tasks {
        task.await.unwrap();
    }
    assert_eq!([0, 1, 2].map(|key| map.get(&key)), [Ok(Some(10)); 3]);
}

/// xacrimon/dashmap#74: two threads that each needed two entries deadlocked.
#[test]
fn dashmap_74_transfers_in_opposite_orders_keep_the_sum() {
    let accounts = repeats(200);
    let (world, map) = setup();
    for key in 0..accounts {
        map.insert(&world.acquire("bank", key), 1_000).unwrap();
    }
    let transfer_all = |order: fn(u64, u64) -> [u64; 2], amount| {
        let me = world.holder("teller");
        for keys in (0..accounts).flat_map(|high| (0..high).map(move |low| order(low, high))) {
            let transfer = |both: &mut [&mut Option<u64>]| {
                *both[0].as_mut().unwrap() -= amount;
                *both[1].as_mut().unwrap() += amount;
            };
            map.update_all(&me.acquire_all(keys).wait().unwrap(), transfer).unwrap();
        }
    };
    thread::scope(|scope| {
        spawn_in(scope, || transfer_all(|low, high| [low, high], 2));
        transfer_all(|low, high| [high, low], 1);
    });
    // Each key has gained 1 from every lower key, and lost 1 to every higher one.
    for key in 0..accounts {
        assert_eq!(map.get(&key), Ok(Some(1_000 + key - (accounts - 1 - key))));
    }
}

/// quickwit-oss/quickwit#4675: a cancelled handler left its state half updated.
#[test]
fn quickwit_4675_a_cancelled_handler_leaves_the_old_or_the_new_value() {
    let outcomes = [1, 2, 3, 4].map(|polls| {
        let world = World::new();
        let (map, before) = (LeasedMap::new(&world.leases), world.acquire("ann", 1));
        map.insert(&before, vec![0_u64, 0]).unwrap();
        let mut handler = Task::waiting(async {
            let lease = world.holder("bob").acquire(1).await.unwrap();
            let mut pair = map.get(&1).unwrap().unwrap();
            pair[0] += 1;
            tokio::task::yield_now().await;
            pair[1] += 1;
            tokio::task::yield_now().await;
            map.insert(&lease, pair).unwrap();
            tokio::task::yield_now().await;
        });
        drop(before);
        (1..polls).for_each(|_| assert!(handler.poll().is_none()));
        handler.cancel();
        map.remove(&world.acquire("cat", 1)).unwrap().unwrap()
    });
    assert_eq!(outcomes, [[0, 0], [0, 0], [0, 0], [1, 1]]);
}

/// SF-Zhou/lockmap#38: a panic poisoned the lock of a whole shard.
#[test]
fn lockmap_38_a_panic_affects_no_other_key() {
    let (world, map) = setup();
    let lease = world.acquire("ann", 0);
    assert_eq!(survive(|| map.update(&lease, |_| crash())), None);
    assert_eq!(map.insert(&lease, 1), Err(UpdateError::Poisoned));
    for key in 1..1_000 {
        assert_eq!(map.update(&world.acquire("bob", key), increment), Ok(()));
    }
}

/// apache/bookkeeper#1600: deleting a ledger also deleted its fence, so the old writer could create it again.
#[test]
fn bookkeeper_1600_a_late_write_fails_after_a_deletion() {
    let (world, map) = setup();
    let old = world.acquire("ann", 1);
    map.insert(&old, 1).unwrap();
    world.jump(RECLAIMED + TICK);
    map.remove(&world.acquire("bob", 1)).unwrap();
    assert_eq!(cause(map.insert(&old, 2)), Cause::Expired);
    assert_eq!((map.get(&1), map.len()), (Ok(None), 0));
}

#[test]
fn an_update_of_any_size_keeps_the_order_and_finds_a_repeated_key() {
    let map = LeasedMap::<u64, u64>::default();
    let all = map.leases().holder("ann", 100 * TERM).acquire_all(0..3_000).wait().unwrap();
    for len in (1..20).chain([all.len()]) {
        let leases = &all[..len];
        // The filter hides the length.
        let updated = map.update_all(leases.iter().filter(|_| true), |values| {
            for (at, value) in values.iter_mut().enumerate() {
                **value = Some((len + at) as u64);
            }
            values.len()
        });
        assert_eq!(updated, Ok(len));
        assert!((0..len as u64).all(|key| map.get(&key) == Ok(Some(len as u64 + key))));
        for repeated in [0, len / 2, len - 1] {
            let twice = leases.iter().chain([&leases[repeated]]);
            assert_eq!(map.update_all(twice, |_| ()), Err(UpdateError::DuplicateKey), "{len}");
        }
    }
    assert_eq!(map.update_all(&all[..0], |values| values.len()), Ok(0));
}
