//! What needs the table's insides: counters at their ends, and threads that are suspended in the middle of something.

use std::time::{Duration, Instant};

use crate::clock::{Clock, ManualClock};
use crate::error::{Lost, ResourceError, TryAcquireError};
use crate::id::HolderId;
use crate::key::Key;
use crate::key::hasher::DefaultHashBuilder;
use crate::sync::std_arc::Arc;
use crate::sync::thread;
use crate::table::builder::Builder;
use crate::table::engine::shard::Shard;
use crate::table::engine::state::Engine;
use crate::table::events::backpressure::tests::meets_pressure;
use crate::table::events::ended::Causes;
use crate::table::lease_table::LeaseTable;
use crate::table::store::hash::Hash;
use crate::table::store::incarnations::{Incarnations, Supply};
use crate::table::store::page::Page;
use crate::table::store::slot::SLOTS;
use crate::table::store::word::{DEADLINE_MAX, INCARNATION_MAX, STAMP_MAX, TAG_BITS};
use crate::table::waiting::queues::Request;
use crate::threads::alarm::Sleeper;

const TERM: Duration = Duration::from_secs(60);

fn builder() -> Builder<u64, DefaultHashBuilder, ManualClock> {
    LeaseTable::builder().clock(ManualClock::new())
}

/// Iterates over the pages of a shard. No other thread uses the table.
fn pages(shard: &Shard<u64>) -> impl Iterator<Item = &Page<u64>> {
    let mut next = Some(0);
    core::iter::from_fn(move || {
        let page = shard.directory.peek_page(next?);
        next = page.hash_range().after();
        Some(page)
    })
}

/// Releases are slower only as long as there is a subscription.
#[test]
fn reports_stop_with_the_last_subscription() {
    let table = builder().sweep_by_hand().build().unwrap();
    let (me, is_on) = (HolderId::new(1).unwrap(), || table.engine().events.reports().is_on());
    let end = || drop(table.try_acquire(&1, me, TERM).unwrap());
    assert!(!is_on());
    for _ in 0..3 {
        let ends = [table.subscribe(1).unwrap(), table.subscribe(1).unwrap()];
        let [first, second] = ends;
        drop(first);
        end();
        assert!(is_on());
        drop(second);
        end();
        assert!(!is_on());
    }
}

impl<K: Key, S, C: Clock> Engine<K, S, C> {
    /// Gives an unused table incarnations of its own, which follow `last`.
    pub(super) fn count_incarnations_after(&mut self, last: u64) {
        let supply = Supply::after(last);
        for shard in &mut self.shards {
            shard.counters.incarnations = Incarnations::new(supply.clone());
        }
    }
}

#[test]
fn inv_12_incarnations_end_in_an_error_and_do_not_wrap() {
    let mut table = builder().shards(1).build().unwrap();
    let me = HolderId::new(1).unwrap();
    Arc::get_mut(&mut table.engine).unwrap().count_incarnations_after(INCARNATION_MAX - 1);
    let last = table.try_acquire(&1, me, TERM).unwrap();
    assert_eq!(last.token().get() >> TAG_BITS, INCARNATION_MAX);
    for key in 2..100 {
        assert_eq!(table.try_acquire(&key, me, TERM).unwrap_err(), TryAcquireError::Exhausted);
        assert_eq!(table.resource(&key).unwrap_err(), ResourceError::Exhausted);
    }
    // What is known goes on, and nothing was put in for what was refused.
    assert_eq!(last.check(), Ok(last.token()));
    let token = last.token();
    last.release().unwrap();
    assert!(table.try_acquire(&1, me, TERM).unwrap().token() > token);
    assert_eq!(table.resource_count(), 1);
}

/// Pages go from shard to shard. If two keys had the same incarnation, a `Resource` of the one could be granted the
/// slot of the other.
#[test]
fn inv_11_no_two_keys_of_a_table_have_the_same_incarnation() {
    let table = builder().shards(8).build().unwrap();
    let me = HolderId::new(1).unwrap();
    let incarnation = |key| table.try_acquire(&key, me, TERM).unwrap().token().get() >> TAG_BITS;
    let incarnations: std::collections::HashSet<u64> = (0..4000).map(incarnation).collect();
    assert_eq!(incarnations.len(), 4000);
}

#[test]
fn inv_12_the_last_token_of_all_is_a_token() {
    let mut table = builder().shards(1).build().unwrap();
    let me = HolderId::new(1).unwrap();
    Arc::get_mut(&mut table.engine).unwrap().count_incarnations_after(INCARNATION_MAX - 1);
    let mut tokens = Vec::new();
    let error = loop {
        match table.try_acquire(&1, me, TERM) {
            Ok(lease) => tokens.push(lease.token()),
            Err(error) => break error,
        }
    };
    // Every stamp was used; then the resource needs another incarnation, and there is none.
    assert_eq!(error, TryAcquireError::Exhausted);
    assert!(tokens.is_sorted_by(|a, b| a < b));
    assert_eq!(tokens.len() as u64, crate::table::store::word::STAMP_MAX - 1);
}

/// What was granted so often that its slots were used up is not searched for among them.
#[test]
fn a_page_with_many_dead_slots_is_replaced() {
    let table = builder().shards(1).build().unwrap();
    let me = HolderId::new(1).unwrap();
    let (engine, pinned) = (table.engine(), table.engine().pin());
    let hash = Hash::of(&engine.hasher, &1_u64);
    let page = || engine.shards[0].page(hash, &engine.limits, &pinned);
    let first = core::ptr::from_ref(page());
    for _ in 0..6 * STAMP_MAX.min(10) {
        _ = table.skip_stamps(&1, 9);
        let _lease = table.try_acquire(&1, me, TERM).unwrap();
        // Another key with this hash passes the same slots.
        assert!(!page().search_to_insert(hash, hash.home(), &2, &pinned).unwrap_err().is_worn);
    }
    assert_ne!(first, core::ptr::from_ref(page()));
}

/// A key that is resolved but never granted has only its claim to raise `top`. If that fell short, the page's next
/// life could repeat the word (invariants P2 and P10).
#[test]
fn a_claim_raises_top_to_its_tick() {
    // `top` rises in steps, so only a tick just past a step shows a shortfall.
    for time in (1 << 30) - 8..(1 << 30) + 8 {
        let clock = ManualClock::new();
        let table = LeaseTable::<u64>::builder().small().clock(clock.clone()).build().unwrap();
        let (engine, pinned) = (table.engine(), table.engine().pin());
        let hash = Hash::of(&engine.hasher, &1_u64);
        let page = engine.shards[0].page(hash, &engine.limits, &pinned);
        clock.advance_ticks(time - page.time(clock.now()));
        drop(table.resource(&1).unwrap());
        let (_, word) = page.search(hash, &1, &pinned).unwrap();
        assert!(page.top() >= word.tick(), "top is {} below {word:?}", page.top());
    }
}

/// What is known of where pages lie leads look-ups to those that the directory leads to.
fn assert_look_ups_go_to_the_pages_in_use(capacity: usize, keys: u64) {
    let table = builder().shards(2).capacity(capacity).build().unwrap();
    let me = HolderId::new(1).unwrap();
    let engine = table.engine();
    let pages = |key: u64| {
        let pinned = engine.pin();
        let hash = Hash::of(&engine.hasher, &key);
        let in_use = engine.shard(hash).page(hash, &engine.limits, &pinned);
        (core::ptr::from_ref(engine.guess_page(hash)), core::ptr::from_ref(in_use))
    };
    let mut replaced = 0;
    for key in 0..keys {
        let before = pages(key).1;
        let _lease = table.try_acquire(&key, me, TERM).unwrap();
        let was_replaced = pages(key).1 != before;
        replaced += usize::from(was_replaced);
        let step = if was_replaced { 97 } else { 1999 };
        for known in (0..=key).step_by(step) {
            let (peeked, in_use) = pages(known);
            assert_eq!(peeked, in_use, "key {known}, when {key} were known");
        }
    }
    assert!(replaced > 0);
}

#[test]
fn look_ups_go_to_the_pages_in_use() {
    assert_look_ups_go_to_the_pages_in_use(1000, 4000);
}

#[test]
#[ignore = "slow: it needs its full size"]
fn look_ups_in_large_tables_go_to_the_pages_in_use() {
    assert_look_ups_go_to_the_pages_in_use(60_000, 80_000);
}

#[test]
fn a_table_with_a_capacity_begins_with_a_run_of_pages() {
    let table = builder().shards(2).capacity(200_000).build().unwrap();
    let engine = table.engine();
    let pages: Vec<_> = engine.shards.iter().flat_map(|shard| pages(shard)).collect();
    assert!(pages.len() * crate::table::store::slot::SLOTS >= 200_000);
    let size = size_of_val(pages[0]);
    assert!(pages.windows(2).all(|two| {
        core::ptr::from_ref(two[1]).addr() == core::ptr::from_ref(two[0]).addr() + size
    }));
}

#[test]
fn an_evicted_resource_is_gone() {
    let table = builder().shards(1).max_capacity(1).build().unwrap();
    let me = HolderId::new(1).unwrap();
    let grant = table.try_acquire(&1, me, TERM).unwrap().into_grant();
    table.release(grant).unwrap();
    assert_eq!(table.check(grant), Err(Lost::Released));
    // The only room is needed for another.
    let _other = table.try_acquire(&2, me, TERM).unwrap();
    assert_eq!(table.check(grant), Err(Lost::Gone));
}

/// The memory of the resource's page, and of those around it, can only be read meanwhile: a store would end the test.
#[cfg(target_os = "linux")]
#[test]
fn a_refusal_stores_nothing_to_the_slot() {
    const UNIT: usize = 1 << 16;
    let table = builder().shards(1).capacity(20_000).build().unwrap();
    let (holds, asks) = (HolderId::new(1).unwrap(), HolderId::new(2).unwrap());
    let (engine, pinned) = (table.engine(), table.engine().pin());
    let bounds = |page: &crate::table::store::page::Page<u64>| {
        let start = core::ptr::from_ref(page).addr();
        (start, start + size_of_val(page))
    };
    let run: Vec<_> = pages(&engine.shards[0]).map(bounds).collect();
    let (first, last) = (run[0].0, run[run.len() - 1].1);
    // Of a key whose page is well within the run, so that nothing else is in what is protected.
    let protected = |key: &u64| {
        let hash = Hash::of(&engine.hasher, key);
        let (start, end) = bounds(engine.shard(hash).page(hash, &engine.limits, &pinned));
        let range = start / UNIT * UNIT..end.next_multiple_of(UNIT);
        (first <= range.start && range.end <= last).then_some((*key, range))
    };
    let (key, range) = (0..).find_map(|key| protected(&key)).unwrap();
    let resource = table.resource(&key).unwrap();
    let lease = table.try_acquire(&key, holds, TERM).unwrap();
    let protect = |how| {
        let start = core::ptr::with_exposed_provenance_mut(range.start);
        // SAFETY: all of it is pages of the table, which no other thread uses.
        assert_eq!(unsafe { libc::mprotect(start, range.len(), how) }, 0);
    };
    protect(libc::PROT_READ);
    let refused =
        [table.try_acquire(&key, asks, TERM).map(drop), resource.try_acquire(asks, TERM).map(drop)];
    protect(libc::PROT_READ | libc::PROT_WRITE);
    for refused in refused {
        assert!(matches!(refused, Err(TryAcquireError::Held(held)) if held.token == lease.token()));
    }
    assert_eq!(table.stats().refusals, 2);
}

// ---- the sweeper, whose part this thread plays -------------------------------------------------------

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(60);

/// The sweeper ends the subscriptions of a closed table. If nothing else is due, it sleeps until it is woken.
#[test]
fn closing_wakes_the_sweeper() {
    let table = builder().sweep_by_hand().build().unwrap();
    table.engine().time.alarm.register(Sleeper::Thread(thread::current()));
    let since = Instant::now();
    table.close();
    thread::park_timeout(LONG);
    assert!(since.elapsed() < LONG, "nothing wakes it");
}

/// Invariant P13. The sweeper may have looked at the stack just before a page is put there that is being opened.
#[test]
fn a_page_that_is_opened_wakes_the_sweeper() {
    let table = builder().shards(1).sweep_by_hand().build().unwrap();
    let _lease = table.try_acquire(&1, HolderId::new(1).unwrap(), TERM).unwrap();
    let (engine, since) = (table.engine(), Instant::now());
    let alarm = &engine.time.alarm;
    alarm.register(Sleeper::Thread(thread::current()));
    alarm.sleep_until(u64::MAX);
    let pinned = table.engine().pin();
    let page = pages(&engine.shards[0]).next().unwrap();
    engine.shards[0].replace_page(page, &engine.ctx(engine.clock.now(), &pinned));
    drop(pinned);
    thread::park_timeout(LONG);
    assert!(since.elapsed() < LONG, "nothing wakes it");
}

// ---- threads that are suspended, or late -------------------------------------------------------------

/// The notice of a grantor elsewhere may come when the lease is over, and when the resource has its next one.
#[test]
fn a_late_revocation_of_a_grant_changes_nothing() {
    let table = builder().shards(1).build().unwrap();
    let me = HolderId::new(1).unwrap();
    let old = table.try_acquire(&1, me, TERM).unwrap().into_grant();
    table.release(old).unwrap();
    table.engine().revoke_grant(old.id(), 0, 0);
    let next = table.try_acquire(&1, me, TERM).unwrap();
    table.engine().revoke_grant(old.id(), 0, 0);
    assert_eq!((next.renew(2 * TERM), table.stats().notices), (Ok(()), 0));
}

/// A thread is suspended after it has claimed a slot, before it writes a key there. Searches go on behind that slot.
#[test]
fn a_claimed_slot_without_a_key_ends_no_search() {
    let table = builder().shards(1).build().unwrap();
    let (engine, pinned) = (table.engine(), table.engine().pin());
    let hash = Hash::of(&engine.hasher, &1_u64);
    let page = engine.shards[0].page(hash, &engine.limits, &pinned);
    assert_eq!(page.claim(hash, hash.home(), page.time(0), false), Some(hash.home()));
    let grant = table.try_acquire(&1, HolderId::new(1).unwrap(), TERM).unwrap().into_grant();
    assert_eq!(table.check(grant), Ok(grant.token()));
    assert!(table.inspect(&1).is_some());
}

/// The winner of a grant is suspended before it stores its id, and its page is replaced. The copy gets the id later,
/// and does not take the time of the lease before.
#[test]
fn a_copy_does_not_have_the_age_of_an_earlier_lease() {
    let clock = ManualClock::new();
    let builder = LeaseTable::<u64>::builder().shards(1).sweep_by_hand().events(Causes::ALL);
    let table = builder.clock(clock.clone()).build().unwrap();
    let (me, engine, pinned) = (HolderId::new(1).unwrap(), table.engine(), table.engine().pin());
    drop(table.try_acquire(&1, me, TERM).unwrap());
    clock.advance(Duration::from_secs(5));
    let (hash, shard) = (Hash::of(&engine.hasher, &1_u64), &engine.shards[0]);
    let ctx = engine.ctx(clock.now(), &pinned);
    let found = shard.find(hash, &1_u64, &ctx).unwrap();
    let request = Request { holder: me, ticks: 1000, now: clock.now() };
    let won = engine.win_slot(found, found.page.time(request.now), request.ticks).unwrap();
    shard.replace_page(found.page, &ctx);
    let _handle = engine.finish_grant(found, hash, won, request);
    let info = table.inspect(&1).unwrap();
    assert_eq!((info.holder, info.held_for), (Some(me), None));
}

/// Invariant P8. The winner stalls between its CAS and the store of its id.
#[test]
fn a_release_by_key_that_overtakes_the_winner_moves_the_key_to_another_slot() {
    let table = builder().shards(1).sweep_by_hand().build().unwrap();
    let engine = table.engine();
    let pinned = engine.pin();
    let hash = Hash::of(&engine.hasher, &1_u64);
    let now = engine.clock.now();
    let found = engine.find_or_insert(hash, &1_u64, &engine.ctx(now, &pinned)).unwrap();
    let request = Request { holder: HolderId::mint(), ticks: 1000, now };
    let won = engine.win_slot(found, found.page.time(request.now), request.ticks).unwrap();

    let seen = table.inspect(&1).unwrap();
    assert_eq!(seen.holder, None);
    assert_eq!(table.release_by_key(&1, seen.token), Ok(()));
    assert!(found.slot.word().is_dead());

    let handle = engine.finish_grant(found, hash, won, request);
    assert!(engine.check(&handle).is_err());
    assert!(table.try_acquire(&1, HolderId::mint(), TERM).unwrap().token() > seen.token);
}

/// Invariant P10. The next life of a page begins above `top`, so the value of a later word could come back.
#[test]
fn no_word_is_later_than_the_top_of_its_page() {
    let clock = ManualClock::new();
    let builder = LeaseTable::<u64>::builder().shards(1).sweep_by_hand();
    let table = builder.clock(clock.clone()).build().unwrap();
    let me = HolderId::new(1).unwrap();
    let assert_below_top = |after: &str| {
        for page in pages(&table.engine().shards[0]) {
            // The two lowest bits of a vacant word say how its lease ended.
            let latest = page.slots().iter().map(|slot| slot.word().tick() & !3).max();
            assert!(latest <= Some(page.top()), "after {after}");
        }
    };
    assert_below_top("the beginning");
    clock.advance(TERM);
    let resource = table.resource(&1).unwrap();
    assert_below_top("an insertion");
    let lease = resource.try_acquire(me, TERM).unwrap();
    assert_below_top("a grant");
    lease.renew(2 * TERM).unwrap();
    assert_below_top("a renewal");
    let grant = lease.into_grant();
    table.renew(grant, 3 * TERM).unwrap();
    assert_below_top("a renewal by value");
    let _taken = table.reacquire(&1, me, 4 * TERM).unwrap();
    assert_below_top("a takeover");
    clock.advance(5 * TERM);
    let _next = table.try_acquire(&1, me, TERM).unwrap();
    assert_below_top("an expiration");
    (2..100).for_each(|key| drop(table.try_acquire(&key, me, TERM / 60).unwrap()));
    assert_below_top("a replacement");
}

/// Old arrays are kept. Each has half the size of the next one.
#[test]
fn a_directory_knows_what_all_of_its_arrays_take() {
    let table = builder().shards(1).build().unwrap();
    let me = HolderId::new(1).unwrap();
    for key in 0..100 * SLOTS as u64 {
        std::mem::forget(table.try_acquire(&key, me, TERM).unwrap());
    }
    let shard = &table.engine().shards[0];
    let depth = pages(shard).map(|page| page.hash_range().depth).max().unwrap();
    let all: usize = (0..=depth).map(|depth| 64 + (size_of::<usize>() << depth)).sum();
    let said = shard.directory.bytes();
    assert!(said.abs_diff(all) <= all / 3, "{said} of {all} bytes, at depth {depth}");
}

/// The last deadline that a page has room for needs no new page.
#[test]
fn a_renewal_up_to_the_last_tick_of_a_page_does_not_replace_it() {
    const DAY: Duration = Duration::from_secs(86_400);
    let clock = ManualClock::new();
    let builder = LeaseTable::<u64>::builder().shards(1).sweep_by_hand();
    let table = builder.clock(clock.clone()).build().unwrap();
    let page = || {
        let page = pages(&table.engine().shards[0]).next().unwrap();
        let left = clock.rate().duration_floor(DEADLINE_MAX - page.time(clock.now()));
        (core::ptr::from_ref(page).addr(), left)
    };
    let lease = table.try_acquire(&1, HolderId::new(1).unwrap(), 10 * DAY).unwrap();
    let (first, _) = page();
    while page().1 > 15 * DAY {
        clock.advance(5 * DAY);
        lease.renew(10 * DAY).unwrap();
    }
    clock.advance(6 * DAY);
    table.renew(lease.into_grant(), page().1).unwrap();
    assert_eq!(page().0, first);
}

/// Returns a table with a listener, whose sweeper neither ends a lease nor delivers an event.
fn with_stuck_sweeper(clock: &ManualClock) -> LeaseTable<u64, DefaultHashBuilder, ManualClock> {
    let builder = LeaseTable::<u64>::builder().clock(clock.clone()).shards(1);
    let table = builder.listener(|_| ()).build().unwrap();
    // Without its state, the sweeper does nothing.
    while table.engine.sweep_state.lock().take().is_none() {
        std::thread::yield_now();
    }
    table
}

#[test]
fn callers_meet_pressure_while_the_sweeper_is_late() {
    let clock = ManualClock::new();
    let table = with_stuck_sweeper(&clock);
    let term = Duration::from_secs(1);
    let holder = HolderId::mint();
    let insert = |key| _ = table.try_acquire(&key, holder, term).unwrap().into_grant();
    assert!(!meets_pressure(1..200, &insert));
    clock.advance(2 * term);
    assert!(meets_pressure(200..800, &insert));
}

/// No lease is overdue. Otherwise the caller could spend all credits on the late sweeper, and then meet no pressure.
#[test]
fn callers_meet_pressure_while_the_listener_is_behind() {
    let table = with_stuck_sweeper(&ManualClock::new());
    let holder = HolderId::mint();
    let release = |_| drop(table.try_acquire(&0, holder, TERM).unwrap());
    assert!(!meets_pressure(0..8000, &release));
    assert!(meets_pressure(0..300, &release));
}
