//! A known resource is granted, renewed, checked, released, refused and revoked without an allocation, even if its page
//! is filed with the sweeper each time. What is kept per key is freed with the key.
#![cfg(not(any(leasehold_tiny, leasehold_loom)))] // Tiny pages are replaced every few grants, and that allocates.

extern crate support;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::support::table::*;
use crate::support::{Task, World};
use leasehold::claims::{Claims, PushOptions};
use leasehold::registry::{FoundOrRegistered, Registry};
use leasehold::table::{Causes, EndCause, Revoke};
use leasehold::wheel::Wheel;
use leasehold::{Flights, KeyedLock, KeyedRwLock, LeasedMap, Leases, Pool, Reply};

struct Counting;

thread_local! {
    /// The allocations of this thread. It has no destructor, so that the allocator may use it at any time.
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    /// The bytes that this thread has allocated, less those that it has freed.
    static BYTES: Cell<isize> = const { Cell::new(0) };
}

// SAFETY: every call is passed on unchanged to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        BYTES.set(BYTES.get() + layout.size() as isize);
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.alloc(layout) }
    }

    // Not counted, because any thread with a pin may have to free the pages that other threads left behind.
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        BYTES.set(BYTES.get() - layout.size() as isize);
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        BYTES.set(BYTES.get() + size as isize - layout.size() as isize);
        // SAFETY: the caller fulfils the same contract.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Returns the number of allocations in `n` rounds. Some rounds come before, because the first operation of a thread
/// registers it with the collector, and gives it its counters.
fn allocations_in(n: u64, mut round: impl FnMut()) -> u64 {
    (0..100).for_each(|_| round());
    let before = ALLOCATIONS.get();
    (0..n).for_each(|_| round());
    ALLOCATIONS.get() - before
}

#[test]
fn the_counter_counts() {
    assert_eq!(allocations_in(10, || drop(std::hint::black_box(Box::new(1)))), 10);
}

#[test]
fn a_known_resource_needs_no_allocation_by_key() {
    let (table, clock) = table();
    churn(&table, 100, 20);
    let allocations = allocations_in(1_000, || {
        let lease = table.try_acquire(&1, holder(1), TERM).unwrap();
        assert!(table.try_acquire(&1, holder(2), TERM).is_err());
        lease.renew(2 * TERM).unwrap();
        lease.renew(TERM).unwrap();
        assert!(lease.check().is_ok() && table.inspect(&1).is_some());
        clock.advance_ticks(1);
        lease.release().unwrap();
    });
    assert_eq!(allocations, 0);
}

#[test]
fn nor_by_resource_or_as_a_value() {
    let (table, clock) = table();
    let resource = table.resource(&1).unwrap();
    let allocations = allocations_in(1_000, || {
        let lease = resource.try_acquire(holder(1), TERM).unwrap();
        let grant = lease.into_grant();
        table.renew(grant, 2 * TERM).unwrap();
        table.check(grant).unwrap();
        drop(leasehold::table::LeaseGuard::from_grant(&table, grant).unwrap());
        assert!(table.release(grant).is_err());
        let owned = resource.try_acquire_owned(holder(2), TERM).unwrap();
        resource.revoke(Revoke::After(SEC)).unwrap();
        clock.advance(2 * SEC);
        assert!(owned.check().is_err());
        let late = resource.try_acquire(holder(3), TERM).unwrap();
        table.revoke(&1, Revoke::Now).unwrap();
        drop((late, owned));
        assert!(table.stats().grants > 0);
    });
    assert_eq!(allocations, 0);
}

#[test]
fn nor_for_a_key_in_a_borrowed_form() {
    let (table, _clock) = crate::support::table::table::<String>();
    table.try_acquire("printer", holder(1), TERM).unwrap().release().unwrap();
    let allocations = allocations_in(1_000, || {
        drop(table.try_acquire("printer", holder(1), TERM).unwrap());
        assert!(table.inspect("printer").is_none());
    });
    assert_eq!(allocations, 0);
}

/// A key that has used up its stamps moves, which replaces its page.
#[test]
fn a_hot_key_allocates_only_when_it_moves_and_keeps_nothing() {
    const MOVES: u64 = 30;
    let (table, _clock) = table();
    let grant = || drop(table.try_acquire(&1, holder(1), TERM).unwrap());
    (0..MOVES * STAMP_MAX).for_each(|_| grant());
    let before = BYTES.get();
    let allocations = allocations_in(MOVES * STAMP_MAX, grant);
    assert!(allocations <= 4 * MOVES, "{allocations} allocations");
    // Keeping each replaced page would take about 100 kB.
    assert!(BYTES.get() - before < 20_000, "{} bytes", BYTES.get() - before);
}

/// The memory of removed entries is used again, in whatever order entries come and go.
#[test]
fn inv_43_a_wheel_that_was_as_full_before_needs_none_either() {
    let (mut wheel, mut number) = (Wheel::starting_at(1), 0_u64);
    let mut keys = Vec::with_capacity(200);
    let round = || {
        for id in 0..200 {
            number += 0x9e37_79b9;
            keys.push(wheel.insert(wheel.now() + number % (1 << 30), id));
        }
        for (by, &key) in (0..).zip(&keys) {
            wheel.refile(key, wheel.now() + by * by * 99).unwrap();
        }
        keys.drain(..).skip(50).for_each(|key| _ = wheel.remove(key));
        while wheel.pop_due(wheel.now() + 100_000).is_some() && wheel.len() > 50 {}
        while wheel.len() > 50 {
            _ = wheel.next_due().and_then(|next| wheel.pop_due(next));
        }
    };
    assert_eq!(allocations_in(1_000, round), 0);
}

/// The first grant of each round files its page, because a sweep took the page off the stack before. The sweep itself
/// may allocate. So may a key that has used up its stamps, which these rounds do not.
#[test]
fn nor_to_be_filed_with_the_sweeper() {
    let clock = leasehold::clock::ManualClock::new();
    let expirations = Causes::of(EndCause::Expired);
    for reports in [false, true] {
        let table: Table = build(&clock, |setup| {
            let setup = setup.shards(1).retention(DAY).sweep_by_hand();
            if reports { setup.events(expirations) } else { setup }
        });
        let _ends = reports.then(|| table.subscribe(100).unwrap());
        drop(table.try_acquire(&1, holder(1), DAY).unwrap());
        let (mut allocated, mut filed) = (0, 0);
        for round in 0..4_000_u32 {
            // Shorter each time, so that each lease is due before its page, until the page is visited.
            let term = 2 * HOUR - round % 1000 * SEC;
            allocated += allocations_in_one(round >= 100, || {
                let lease = table.try_acquire(&1, holder(1), term).unwrap();
                lease.renew(2 * term).unwrap();
                lease.release().unwrap();
            });
            let next_in = table.sweep(100).unwrap().next_in;
            filed += u32::from(next_in.is_some_and(|next| next <= term + TICK));
            if round % 1000 == 999 {
                clock.advance(DAY);
                let _ = table.sweep(100).unwrap();
            }
        }
        assert_eq!(allocated, 0);
        assert!(filed > 3600, "filed {filed} times");
    }
}

fn allocations_in_one(counts: bool, round: impl FnOnce()) -> u64 {
    let before = ALLOCATIONS.get();
    round();
    if counts { ALLOCATIONS.get() - before } else { 0 }
}

#[test]
fn leases_on_known_integer_keys_need_no_allocation() {
    let world = support::World::new();
    let ann = world.holder("ann");
    let round = || {
        let leases = [1, 2, 3].map(|key| ann.acquire(key).wait().unwrap());
        world.clock.advance(support::TERM / 2);
        for mut lease in leases {
            assert_eq!(lease.renew().unwrap(), lease.watch().check().unwrap());
        }
    };
    assert_eq!(allocations_in(1_000, round), 0);
}

#[test]
#[cfg(not(feature = "tracing"))] // The event of the overrun allocates.
fn dropping_an_expired_lease_needs_no_allocation() {
    for tier in support::TIERS {
        for is_swept in [true, false] {
            let world = World::<u64>::of(tier);
            let ann = world.holder("ann");
            let expire_and_drop = || {
                let lease = ann.acquire(1).wait().unwrap();
                world.clock.advance(2 * support::TERM);
                if is_swept {
                    world.sweep();
                }
                let before = ALLOCATIONS.get();
                drop(lease);
                ALLOCATIONS.get() - before
            };
            // The first drop gives the thread its histograms.
            expire_and_drop();
            assert_eq!(expire_and_drop(), 0, "{tier:?}, swept: {is_swept}");
            assert_eq!(world.leases.stats().overruns, 2);
        }
    }
}

#[test]
fn a_holder_per_request_needs_no_allocation() {
    let world = support::World::new();
    let allocations = allocations_in(1_000, || {
        // First the holder outlives its lease, and then the lease its holder.
        drop(world.holder("ann").acquire(1).wait().unwrap());
        drop(world.acquire("bob", 1));
    });
    assert_eq!(allocations, 0);
}

#[test]
fn uncontended_permits_and_shared_leases_need_no_allocation() {
    let ann = support::World::new().holder("ann");
    let bob = support::World::new().holder("bob").as_rw();
    let allocations = allocations_in(1_000, || {
        ann.permit(1, 1_000).wait().unwrap().renew().unwrap();
        bob.shared(1).wait().unwrap().renew().unwrap();
        bob.exclusive(1).wait().unwrap().renew().unwrap();
    });
    assert_eq!(allocations, 0);
}

/// Returns a round in which so many requests queue behind a holder, and are then granted in turn.
fn queue_and_drain<F: Future + Unpin>(count: usize, request: impl Fn() -> F) -> impl FnMut() {
    let poll = |request: &mut F| Pin::new(request).poll(&mut Context::from_waker(Waker::noop()));
    let mut waiters = Vec::with_capacity(count);
    move || {
        let held = poll(&mut request());
        waiters.extend((0..count).map(|_| request()));
        assert!(waiters.iter_mut().all(|waiter| poll(waiter).is_pending()));
        drop(held);
        assert!(waiters.drain(..).all(|mut waiter| poll(&mut waiter).is_ready()));
    }
}

#[test]
fn a_timeout_that_does_not_fire_needs_no_allocation() {
    let lock = KeyedLock::<u64>::new();
    for waiters in [1, 300] {
        let plain = allocations_in(20, queue_and_drain(waiters, || lock.lock(1)));
        let bounded = allocations_in(20, queue_and_drain(waiters, || lock.lock(1).timeout(DAY)));
        assert!(bounded <= plain, "{bounded} allocations, and {plain} without timeouts");
    }
}

#[test]
fn a_permit_or_writer_that_waits_allocates_once() {
    let ann = Leases::<u64>::default().holder("ann", DAY);
    let lock = KeyedRwLock::<u64>::new();
    for waiters in [1, 6] {
        let permits =
            allocations_in(100, queue_and_drain(waiters, || ann.permit(1, 1).timeout(DAY)));
        let writers = allocations_in(100, queue_and_drain(waiters, || lock.write(1).timeout(DAY)));
        assert_eq!(writers, 100 * waiters as u64);
        // With `tracing`, a permit's search for a deadlock allocates.
        if !cfg!(feature = "tracing") {
            assert_eq!(permits, 100 * waiters as u64);
        }
    }
}

/// Returns the bytes that dropping a value frees.
fn bytes_of<T>(value: T) -> isize {
    let before = BYTES.get();
    drop(value);
    before - BYTES.get()
}

#[test]
fn a_leased_map_shrinks_with_its_entries() {
    let world = World::new();
    let (me, [full, emptied]) =
        (world.holder("ann"), [(); 2].map(|()| LeasedMap::new(&world.leases)));
    for key in 0..20_000 {
        let lease = me.acquire(key).wait().unwrap();
        assert_eq!([&full, &emptied].map(|map| map.insert(&lease, key)), [Ok(None), Ok(None)]);
    }
    emptied.retain(&me, |key, _| *key < 10).unwrap();
    let (full, emptied) = (bytes_of(full), bytes_of(emptied));
    assert!(emptied < full / 10, "{emptied} of {full} bytes");
}

#[test]
fn timeouts_free_the_memory_of_a_burst_while_its_last_one_stays() {
    let left_after_burst = |limit: Option<Duration>| {
        let lock = KeyedLock::<u64>::new();
        let _held = lock.lock(1).wait();
        let request = || lock.lock(1).max_waiters(usize::MAX);
        let wait =
            |_| Task::waiting(limit.into_iter().fold(request(), |it, limit| it.timeout(limit)));
        let before = BYTES.get();
        let _last = Vec::from_iter((0..30_000).map(wait)).pop();
        BYTES.get() - before
    };
    // The first run also pays for what the thread and the process set up once.
    let [_, plain, bounded] = [Some(DAY), None, Some(DAY)].map(left_after_burst);
    // At the peak, the timeouts take a megabyte.
    assert!(bounded - plain < 200_000, "{bounded} bytes are left, and {plain} without timeouts");
}

#[test]
fn flights_free_the_memory_of_a_burst() {
    let world = World::new();
    let flights = Flights::<u64, ()>::new(&world.leases, "fetcher", TERM);
    let start = |key| Task::waiting(flights.run(key, async |_| std::future::pending().await));
    drop(Vec::from_iter((0..10_000).map(start)));
    // Its holder keeps room for the burst, like any other.
    let me = world.holder("ann");
    drop(Vec::from_iter((0..10_000).map(|key| me.acquire(key).wait())));
    let left = bytes_of(flights) - bytes_of(me);
    assert!(left < 10_000 * 16, "{left} bytes");
}

#[test]
fn a_job_queue_frees_the_memory_of_a_burst_and_keeps_the_items_that_remain() {
    for ending in ["finish", "remove", "bury"] {
        let (world, burst) = (World::new(), 0..5_000);
        let jobs = Claims::<u64, u64>::from(world.table.clone());
        let (worker, before) = (jobs.worker("ann", TERM), BYTES.get());
        let next = || worker.next().timeout(Duration::ZERO).wait();
        let push = |key, options| jobs.push_with(key, key, options).unwrap();
        burst.clone().for_each(|key| push(key, PushOptions::new().group(key)));
        // These come last, so their entries move.
        let (buried, delayed, blocked) = (10_001, 10_002, 10_003);
        push(buried, PushOptions::new().priority(1));
        next().unwrap().bury("poison").unwrap();
        push(delayed, PushOptions::new().group("ann").delay(TERM));
        push(blocked, PushOptions::new().group("ann"));
        for key in burst.clone() {
            match ending {
                "remove" => assert!(jobs.remove(key).is_some()),
                "bury" if key == burst.end - 1 => next().unwrap().bury("poison").unwrap(),
                _ => next().unwrap().finish().unwrap(),
            }
        }
        assert!(ending == "remove" || next().is_err());
        let kept = BYTES.get() - before;
        assert!(kept < 50_000, "{kept} bytes after the last {ending}");
        assert_eq!(jobs.buried()[0].key, buried);
        assert!(jobs.unbury(buried));
        world.jump(TERM);
        for key in [buried, delayed, blocked] {
            let claim = next().unwrap();
            assert_eq!((*claim.key(), claim.finish()), (key, Ok(())));
        }
    }
}

#[test]
fn submitting_a_closure_takes_one_allocation() {
    let (pool, (_open, opened)) = (Pool::new(1, TERM).unwrap(), std::sync::mpsc::channel::<()>());
    pool.run(move |work| (work.renew_for(Duration::MAX), opened.recv())).detach().unwrap();
    let captured = [7_u8; 100];
    assert_eq!(allocations_in(1_000, || drop(pool.run(move |_| captured))), 1_000);
    assert_eq!(allocations_in(1_000, || drop(pool.run_keyed(1, move |_| captured))), 1_000);
}

#[test]
fn the_queues_of_a_grown_index_keep_memory_only_for_the_peak_of_waiters() {
    let world = World::new();
    drop(support::growth::crowd(&world.leases, 100_000, &|key| key));
    let ann = world.holder("ann");
    let before = BYTES.get();
    for key in 0..2_000 {
        let _held = ann.acquire(key).wait().unwrap();
        drop([(); 40].map(|()| Task::waiting(ann.acquire(key))));
    }
    let kept = BYTES.get() - before;
    assert!(kept < 512 << 10, "{kept} bytes");
}

#[test]
fn healthy_leases_in_the_index_allocate_nothing_per_term() {
    let term = support::TERM;
    let world = World::<u64>::of(support::Tier::Distant);
    let _ends = world.leases.ends();
    let [mut beating, mut calling, mut waiting] = [1, 2, 3].map(|key| world.acquire("ann", key));
    let _watcher = Task::waiting(beating.ended());
    calling.renew_for(Duration::MAX).unwrap();
    let mut actor = Task::waiting(waiting.renew_until(std::future::pending::<()>()));
    let allocations = allocations_in(100, || {
        world.clock.advance(term / 3);
        world.leases.sweep();
        beating.renew().unwrap();
    });
    assert_eq!(allocations, 0);
    assert!(calling.check().is_ok() && actor.run().is_none());
}

#[test]
fn a_message_allocates_nothing() {
    for world in support::DISTANT_TIERS.map(World::<u64>::of) {
        let mut lease = world.acquire("ann", 1);
        let sender = Cell::new(None::<Waker>);
        let mut cx = Context::from_waker(Waker::noop());
        let allocations = allocations_in(100, || {
            let mut has_waited = false;
            let message = std::future::poll_fn(|cx| {
                sender.set(Some(cx.waker().clone()));
                if std::mem::replace(&mut has_waited, true) {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            });
            let mut wait = std::pin::pin!(lease.renew_until(message));
            assert!(wait.as_mut().poll(&mut cx).is_pending());
            sender.take().unwrap().wake();
            assert_eq!(wait.poll(&mut cx), Poll::Ready(Ok(())));
        });
        assert_eq!(allocations, 0);
    }
}

#[test]
fn an_array_of_free_keys_allocates_nothing() {
    let world = World::new();
    let me = world.holder("ann");
    let mut cx = Context::from_waker(Waker::noop());
    let allocations = allocations_in(100, || {
        assert!(me.acquire_array([2, 1]).timeout(TERM).wait().is_ok());
        let mut three = me.acquire_array([2, 3, 1]);
        assert!(matches!(Pin::new(&mut three).poll(&mut cx), Poll::Ready(Ok(_))));
    });
    assert_eq!(allocations, 0);
}

#[test]
fn a_few_free_keys_allocate_only_their_list_and_that_of_their_leases() {
    let world = World::new();
    let me = world.holder("ann");
    let mut cx = Context::from_waker(Waker::noop());
    for keys in [1, 2, 8] {
        let allocations = allocations_in(100, || {
            for all in [me.acquire_all(0..keys), me.as_rw().exclusive_all(0..keys)] {
                assert!(all.timeout(TERM).wait().is_ok());
            }
            for mut all in [me.acquire_all(0..keys), me.as_rw().exclusive_all(0..keys)] {
                assert!(matches!(Pin::new(&mut all).poll(&mut cx), Poll::Ready(Ok(_))));
            }
        });
        assert_eq!(allocations, 4 * 200, "{keys} keys");
    }
}

#[test]
fn an_update_of_a_few_keys_allocates_only_for_their_values() {
    let world = World::new();
    let map = LeasedMap::<u64, u64>::new(&world.leases);
    let both = world.holder("ann").acquire_array([2, 1]).wait().unwrap();
    let set = || map.update_array(both.each_ref(), |[a, b]| (*a, *b) = (Some(1), Some(2))).unwrap();
    assert_eq!(allocations_in(100, set), 100);
    // The second is for the slice that the closure gets.
    assert_eq!(allocations_in(100, || map.update_all(&both, |_| ()).unwrap()), 200);
}

#[test]
fn a_reply_that_is_ready_needs_no_waker() {
    // The one allocation is the reply's own.
    assert_eq!(allocations_in(100, || assert_eq!(Reply::new(async { 7 }).wait(), 7)), 100);
    let with_timeout = || assert_eq!(Reply::new(async { 7 }).wait_timeout(TERM), Some(7));
    assert_eq!(allocations_in(100, with_timeout), 100);
}

#[test]
fn finding_a_valid_entry_allocates_nothing() {
    let registry = Registry::<u64, u64>::from(World::new().leases);
    let node = registry.provider("node", TERM);
    let _owned = node.register(1, 10).wait().unwrap();
    let mut cx = Context::from_waker(Waker::noop());
    let allocations = allocations_in(100, || {
        assert!(registry.get(&1).is_some() && registry.find(1).timeout(TERM).wait().is_ok());
        let waited = node.find_or_register(1, 20).timeout(TERM).wait();
        assert!(matches!(waited, Ok(FoundOrRegistered::Found(_))));
        let polled = Pin::new(&mut node.find_or_register(1, 20)).poll(&mut cx);
        assert!(matches!(polled, Poll::Ready(Ok(FoundOrRegistered::Found(_)))));
    });
    assert_eq!(allocations, 0);
}

#[test]
fn a_registration_allocates_only_its_entry_and_what_follows_its_lease() {
    let registry = Registry::<u64, u64>::from(World::new().leases);
    let node = registry.provider("node", TERM);
    // The entry, and the waker that removes it.
    assert_eq!(allocations_in(100, || drop(node.register(1, 10).wait().unwrap())), 200);
}

#[test]
fn a_new_value_allocates_only_its_entry_although_a_watcher_waits() {
    let registry = Registry::<u64, u64>::from(World::new().leases);
    let owned = registry.provider("node", TERM).register(1, 10).wait().unwrap();
    let mut changes = registry.watch();
    assert!(changes.try_recv().is_some());
    let mut cx = Context::from_waker(Waker::noop());
    let allocations = allocations_in(100, || {
        let mut next = std::pin::pin!(changes.recv_async());
        assert!(next.as_mut().poll(&mut cx).is_pending());
        owned.set(20).unwrap();
        assert!(next.poll(&mut cx).is_ready());
    });
    assert_eq!(allocations, 100);
}

#[test]
fn waking_two_watchers_of_a_lease_needs_no_allocation() {
    let world = World::new();
    let ann = world.holder("ann");
    let release = || {
        let lease = ann.acquire(1).wait().unwrap();
        let mut watchers = [(); 2].map(|()| Task::waiting(lease.ended()));
        let allocations = allocations_in_one(true, || drop(lease));
        assert!(watchers.iter_mut().all(|watcher| watcher.run().is_some()));
        allocations
    };
    // The first release gives the thread its counters.
    release();
    assert_eq!(release(), 0);
}

/// A shared name would have a reference count that all threads write.
#[test]
fn asking_for_an_owner_allocates_only_a_name_of_its_own() {
    for tier in support::TIERS {
        let world = World::<u64>::of(tier);
        let _held = world.acquire("ann", 1);
        let ask = || assert_eq!(world.leases.owner(1).wait().unwrap().as_deref(), Some("ann"));
        assert_eq!(allocations_in(100, ask), 100, "{tier:?}");
        let name = world.leases.owner(1).wait().unwrap().unwrap();
        assert_eq!(std::sync::Arc::strong_count(&name), 1, "{tier:?}");
    }
}
