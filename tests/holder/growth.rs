//! The index grows with the held keys, and keeps every guarantee while it does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::{AcquireError, Cause, KeyedLock, KeyedRwLock, Lease, Leases};
use support::erased::{AnyTable, on_clock};
use support::growth::{FIRST_FILLER, GROWS_FULLY, GROWS_ONCE, crowd, divert, grow, growths};
use support::keys::planned_panic;
use support::schedules::{repeats, sized};
use support::threads::spawn_in;
use support::{LIMIT, RECLAIMED, TERM, TICK, Task, World};

const MANY: u64 = if cfg!(leasehold_tiny) { 100 } else { 10_000 };

fn grown() -> World {
    let world = World::new();
    grow(&world.leases, &|key| key);
    world
}

/// Replaces each of some leases so many times by one on a new key.
fn rotate(world: &World, held: &mut [Lease<u64>], rounds: u64) {
    let ann = world.holder("ann");
    let mut keys = 2 * FIRST_FILLER..;
    for _ in 0..rounds {
        for lease in &mut *held {
            *lease = ann.acquire(keys.next().unwrap()).wait().unwrap();
        }
    }
}

#[test]
#[cfg(not(leasehold_tiny))] // That index is full with four keys.
fn it_grows_with_the_held_keys_and_not_with_the_requests() {
    for (standing, rotating, rounds, expected) in
        [(0, 2_500, 50, 0), (10_000, 16, 5_000, 1), (0, 45_000, 1, 2)]
    {
        let world = World::new();
        let mut held = crowd(&world.leases, standing + rotating, &|key| key);
        rotate(&world, &mut held[standing as usize..], rounds);
        assert_eq!(growths(&world.leases), expected, "{standing} standing, {rotating} rotating");
    }
}

#[test]
#[cfg(not(leasehold_tiny))] // That index holds 28 keys at most.
fn few_of_many_held_keys_use_the_table_however_long_they_last() {
    let world = World::new();
    let mut held = crowd(&world.leases, 40_000, &|key| key);
    rotate(&world, &mut held, 3);
    for _ in 0..3 {
        world.jump(TERM / 2);
        held.iter_mut().for_each(|lease| _ = lease.renew().unwrap());
    }
    let in_table = world.table.len();
    assert!((1..1_000).contains(&in_table), "{in_table}");
}

/// Key `n` is granted after `n` growths, and gets a waiter after each further one.
#[test]
fn queues_stay_in_order_and_tokens_rise_across_all_growths() {
    let world = World::new();
    let filler = world.holder("crowd");
    let mut fillers = Vec::new();
    let mut filler_keys = FIRST_FILLER..FIRST_FILLER + 2 * GROWS_FULLY;
    let mut keys = Vec::<(Lease<u64>, Vec<Task<_>>)>::new();
    let mut passing_token = None;
    let last_level = sized(2, 4);
    for level in 0..=last_level {
        while growths(&world.leases) < level {
            if cfg!(leasehold_tiny) {
                // Their counts would keep all keys out of its few lines.
                fillers.clear();
            }
            // `growths` visits every lease, so the steps grow with their number.
            for _ in 0..(GROWS_ONCE / 2).max(fillers.len() as u64 / 4) {
                let key = filler_keys.next().expect("it has stopped growing");
                fillers.push(filler.acquire(key).wait().unwrap());
            }
        }
        keys.push((world.acquire("ann", level as u64), Vec::new()));
        for (lease, waiters) in &mut keys {
            assert!(!world.is_free(*lease.key()));
            waiters.push(Task::waiting(world.holder("bob").acquire(*lease.key())));
        }
        let token = Some(world.acquire("cid", 100).token());
        assert!(token > passing_token);
        passing_token = token;
    }
    assert!(fillers.iter().step_by(97).all(|lease| !world.is_free(*lease.key())));
    assert_eq!(world.leases.stats().waiting as usize, (1..=last_level + 1).sum::<usize>());

    for (mut lease, mut waiters) in keys {
        let key = *lease.key();
        while !waiters.is_empty() {
            let token = lease.token();
            drop(lease);
            assert!(waiters[1..].iter_mut().all(|waiter| waiter.poll().is_none()));
            let permit = world.holder("eve").permit(key, 2).wait().unwrap().as_lease().token();
            lease = waiters.remove(0).run().unwrap().unwrap();
            assert!(token < permit && permit < lease.token());
        }
        let token = lease.token();
        drop(lease);
        assert!(world.acquire("dan", key).token() > token);
    }
}

#[test]
fn many_keys_with_a_waiter_each_are_handed_over_or_closed() {
    let world = grown();
    let [ann, bob] = ["ann", "bob"].map(|name| world.holder(name));
    let _hung = Vec::from_iter((0..MANY).map(|key| ann.acquire(key).wait().unwrap()));
    let queue = || Vec::from_iter((0..MANY).map(|key| Task::waiting(bob.acquire(key))));
    let [mut first, mut second] = [queue(), queue()];
    assert_eq!(world.leases.stats().waiting, 2 * MANY);

    world.jump(RECLAIMED + TICK);
    let _heirs = Vec::from_iter(first.iter_mut().map(|waiter| waiter.run().unwrap().unwrap()));
    drop(world.leases.close());
    for waiter in &mut second {
        assert_eq!(waiter.run().unwrap().unwrap_err(), AcquireError::Closed);
    }
}

#[test]
fn each_of_many_queues_has_its_own_timeout_and_deadline() {
    let world = grown();
    let bob = world.holder("bob");
    let mut queues = Vec::new();
    for key in 0..MANY {
        let hung = world.acquire("ann", key);
        let waiters = [TERM, 2 * TERM].map(|limit| Task::waiting(bob.acquire(key).timeout(limit)));
        queues.push((hung, waiters));
        world.clock.advance(2 * TICK);
    }
    let all_keys = 2 * TICK * MANY as u32;
    for (waiter, after) in [(0, TERM), (1, RECLAIMED - TERM)] {
        world.jump(after - all_keys - TICK);
        for tenth in queues.chunks_mut(MANY as usize / 10) {
            assert!(tenth[0].1[waiter].run().is_none());
            world.jump(all_keys / 10);
            for (_, waiters) in tenth {
                assert_eq!(waiters[waiter].run().unwrap().is_ok(), waiter == 1);
            }
        }
        world.clock.advance(TICK);
    }
}

#[test]
fn each_lease_is_reclaimed_at_its_own_deadline() {
    let world = grown();
    let mut held = Vec::new();
    for key in 0..MANY {
        held.push(world.acquire("ann", key));
        world.clock.advance(TICK);
    }
    // The odd ones last for half a term longer.
    world.clock.advance(TERM / 2);
    held.iter_mut().skip(1).step_by(2).for_each(|lease| _ = lease.renew().unwrap());

    world.jump(RECLAIMED - TERM / 2 - TICK * MANY as u32);
    for step in 1..=10 {
        world.jump(TICK * (MANY / 10) as u32);
        assert_eq!(world.leases.stats().expirations, step * MANY / 20);
    }
    world.jump(TERM / 2 + TICK);
    assert_eq!(world.leases.stats().expirations, MANY);
}

/// Counts its readings. A scan for expiries makes one for each occupant that it visits.
#[derive(Clone, Default)]
pub(super) struct Counting {
    manual: ManualClock,
    readings: Arc<AtomicU64>,
    /// The number of the reading that panics, or 0.
    panics_at: Arc<AtomicU64>,
}

impl Counting {
    /// Makes one of the next readings panic. The very next has the number 1.
    pub(super) fn panic_at_reading(&self, number: u64) {
        self.panics_at.store(self.readings.load(Relaxed) + number, Relaxed);
    }
}

impl Clock for Counting {
    fn now(&self) -> u64 {
        if self.readings.fetch_add(1, Relaxed) + 1 == self.panics_at.load(Relaxed) {
            planned_panic();
        }
        self.manual.now()
    }

    fn rate(&self) -> TickRate {
        self.manual.rate()
    }
}

/// Returns leases on that clock, whose index has grown and has 20,000 long leases.
fn crowded(clock: &Counting) -> (AnyTable, Leases<u64>, Vec<Lease<u64>>) {
    let table = on_clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_private_table(&table);
    grow(&leases, &|key| key);
    let held = crowd(&leases, 20_000, &|key| key);
    (table, leases, held)
}

#[test]
#[cfg(not(leasehold_tiny))] // That index holds 28 keys at most.
fn a_scan_visits_only_the_neighbours_of_what_is_due() {
    let clock = Counting::default();
    let (table, leases, mut held) = crowded(&clock);
    let readings_in = |time: Duration| {
        clock.manual.advance(time);
        let before = clock.readings.load(Relaxed);
        while table.sweep(1_000).unwrap().more {}
        clock.readings.load(Relaxed) - before
    };
    let quick = leases.holder("quick", TERM);
    for key in 0..3 {
        // A short term, with a watcher.
        let lease = quick.acquire(key).wait().unwrap();
        let mut ended = Task::waiting(lease.ended());
        assert!(readings_in(LIMIT) < 100);
        assert!(ended.run().is_some());

        // Renewals in the background.
        let mut lease = quick.acquire(100 + key).wait().unwrap();
        lease.renew_for(2 * TERM).unwrap();
        for _ in 0..6 {
            assert!(readings_in(TERM / 3) < 100);
        }
        assert!(lease.release().is_ok());

        // A revocation.
        let revoked = held.pop().unwrap();
        drop(leases.revoke(*revoked.key(), TICK));
        let before = leases.stats().expirations;
        assert!(readings_in(13 * TERM) < 100);
        assert!(leases.stats().expirations > before);
        assert_eq!(revoked.check().unwrap_err().cause, Cause::Revoked);
    }
}

#[test]
#[cfg(not(leasehold_tiny))] // That index holds 28 keys at most.
fn one_sweep_reclaims_a_bounded_number_of_leases() {
    let clock = Counting::default();
    let (table, leases, held) = crowded(&clock);
    clock.manual.advance(100 * RECLAIMED + TICK);
    let mut reclaimed = 0;
    loop {
        let more = table.sweep(1).unwrap().more;
        let before = std::mem::replace(&mut reclaimed, leases.stats().expirations);
        assert!(reclaimed - before < 1_500, "{before}, then {reclaimed}");
        if !more {
            break;
        }
    }
    assert_eq!(reclaimed, held.len() as u64);
}

#[test]
fn one_sweep_without_a_limit_reclaims_all_leases() {
    let world = grown();
    let held = crowd(&world.leases, MANY, &|key| key);
    world.clock.advance(100 * RECLAIMED + TICK);
    assert!(!world.table.sweep(usize::MAX).unwrap().more);
    assert_eq!(world.leases.stats().expirations, held.len() as u64);
}

#[test]
fn a_lease_is_scanned_again_after_the_clock_has_panicked_for_it() {
    let clock = Counting::default();
    let table = on_clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_private_table(&table);
    grow(&leases, &|key| key);
    let holder = leases.holder("hung", TERM);
    let _hung = Vec::from_iter((0..2).map(|key| holder.acquire(key).wait().unwrap()));
    // After the sweep's reading and the scan's, that for the first lease and any other in its group of lines.
    clock.panic_at_reading(3);
    let expirations_after = |time| {
        clock.manual.advance(time);
        while table.sweep(1_000).unwrap().more {}
        leases.stats().expirations
    };
    let before_retry = expirations_after(RECLAIMED + TICK);
    assert!(cfg!(leasehold_tiny) || before_retry < 2);
    assert_eq!(expirations_after(Duration::from_secs(1)), 2);
}

/// A short term must not wait behind a batch of renewals that are not due for seconds.
#[test]
fn renewals_are_not_scanned_long_before_they_are_due() {
    let world = World::with_timers();
    grow(&world.leases, &|key| key);
    let mut lease = world.acquire("ann", 1);
    lease.renew_for(TERM).unwrap();
    let next = world.table.sweep(1_000).unwrap().next_in.unwrap();
    assert!(TERM / 3 - next < Duration::from_millis(2), "{next:?}");
}

#[test]
fn locks_exclude_with_many_keys_held() {
    let keys = || 0..2 * GROWS_ONCE;
    let lock = KeyedLock::<u64>::new();
    let guards = Vec::from_iter(keys().map(|key| lock.try_lock(key).unwrap()));
    assert!(keys().step_by(7).all(|key| lock.try_lock(key).is_none()));
    drop(guards);
    assert!(keys().step_by(7).all(|key| lock.try_lock(key).is_some()));

    let lock = KeyedRwLock::<u64>::new();
    let _writers = Vec::from_iter(keys().map(|key| lock.try_write(key).unwrap()));
    assert!(keys().step_by(7).all(|key| lock.try_read(key).is_none() && lock.is_locked(key)));
    // More readers than a line has cells.
    let key = keys().end;
    let mut readers = Vec::from_iter((0..10).map(|_| lock.try_read(key).unwrap()));
    let mut writer = Task::waiting(lock.write(key));
    assert!(lock.try_read(key).is_none());
    while let Some(reader) = readers.pop() {
        assert!(writer.run().is_none());
        drop(reader);
    }
    assert!(writer.run().is_some());
}

/// The last token of each contended key is odd while a thread holds it.
#[test]
fn threads_exclude_each_other_while_it_grows() {
    const THREADS: u64 = 4;
    let world = World::new();
    let states = [const { AtomicU64::new(0) }; 3];
    let work = |thread: u64| {
        let me = world.holder("worker");
        let mut kept = Vec::new();
        for round in 0..6 * GROWS_ONCE / THREADS {
            kept.push(me.acquire(FIRST_FILLER + round * THREADS + thread).wait().unwrap());
            let Ok(lease) = me.acquire(round % 3).if_free().wait() else { continue };
            let state = &states[round as usize % 3];
            let held = 2 * lease.token().get() + 1;
            let before = state.swap(held, Relaxed);
            assert!(before % 2 == 0 && before < held - 1, "{before}, then {held}");
            assert_eq!(state.swap(held - 1, Relaxed), held);
        }
        kept
    };
    thread::scope(|scope| {
        let threads = [0, 1, 2, 3].map(|thread| spawn_in(scope, move || work(thread)));
        drop(threads.map(|thread| thread.join().unwrap()));
    });
    assert!(growths(&world.leases) >= if cfg!(leasehold_tiny) { 1 } else { 2 });
    assert!(world.is_empty());
}

/// The keys move between cells, queues and the table, while another thread makes each new instance grow.
#[test]
fn tokens_of_contended_keys_rise_while_new_instances_grow() {
    for _ in 0..repeats(10) {
        let world = World::new();
        let last_tokens = [const { AtomicU64::new(0) }; 2];
        let has_grown = AtomicBool::new(false);
        let contend = || {
            let me = world.holder("worker");
            for round in (0..).take_while(|round| *round < 20 || !has_grown.load(Relaxed)) {
                let key = round % 2;
                let _diverted = (round % 7 == 0).then(|| divert(&world.leases, key));
                let lease = me.acquire(key).wait().unwrap();
                let token = lease.token().get();
                let last = &last_tokens[key as usize];
                assert!(last.swap(u64::MAX, Relaxed) < token);
                assert_eq!(last.swap(token, Relaxed), u64::MAX);
            }
        };
        thread::scope(|scope| {
            for _ in 0..3 {
                spawn_in(scope, contend);
            }
            let _held = crowd(&world.leases, 2 * GROWS_ONCE, &|key| key);
            has_grown.store(true, Relaxed);
        });
        assert!(growths(&world.leases) > 0);
    }
}
