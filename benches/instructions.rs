//! Instructions per operation, which no other process disturbs: `cargo bench --bench instructions`.
//!
//! Each operation runs in a process of its own under valgrind, which counts the instructions of [`counted`] and of
//! all that it calls. `benches/instructions.limits` has the limits, and the compiler that they hold for.
//!
//! | argument | |
//! |---|---|
//! | none | prints the counts beside their limits |
//! | `--check` | the same, and fails if a count is more than 2 % above its limit, or the compiler differs |
//! | `--write` | makes the counts the limits |
//! | `--only TEXT` | prints the counts of the operations with this in their names |
//! | `--test` | runs each operation once, without valgrind |

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::future::poll_fn;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::hint::black_box;
use std::pin::{Pin, pin};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{env, fs, io};

use async_executor::Executor;
use foldhash::fast::FixedState;
use futures_lite::future::yield_now;
use leasehold::claims::Claims;
use leasehold::clock::ManualClock;
use leasehold::registry::Registry;
use leasehold::runner::Job;
use leasehold::sessions::SessionToken;
use leasehold::table::{HolderId, LeaseTable};
use leasehold::{
    Acquire, Holder, Key, KeyedLock, KeyedRwLock, Lease, LeasedMap, Leases, LockedMap, Sessions,
};

const LIMITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../instructions.limits");

/// How far a count may be above its limit, in per cent.
const SLACK: u64 = 2;

/// How often each operation runs: so often that a call of [`counted`] by itself, of some ten instructions, is rounded
/// away.
const TIMES: u64 = 10_000;

/// Longer than any run.
const TERM: Duration = Duration::from_secs(3600);

/// Runs an operation so many times.
type Run = fn(u64);

const OPERATIONS: &[(&str, Run)] = &[
    ("check", check),
    ("renew", |times| renew(times, &LeaseTable::new())),
    ("refusal", refusal),
    ("grant_release_resource", grant_release_resource),
    ("grant_release_key", grant_release_key),
    ("grant_release_one_off", grant_release_one_off),
    ("grant_release_aged", grant_release_aged),
    ("grant_release_evicting", grant_release_evicting),
    ("refusal_full", refusal_full),
    ("check_by_grant", check_by_grant),
    ("renew_by_grant", renew_by_grant),
    ("grant_release_by_grant", grant_release_by_grant),
    ("takeover", |times| takeover(times, 1_u64)),
    ("renew_by_key", |times| renew_by_key(times, 1_u64)),
    ("grant_release_by_key", |times| grant_release_by_key(times, 1_u64)),
    ("grant_release_str", |times| grant_release_of(times, name(1))),
    ("grant_release_u128", |times| grant_release_of(times, 1_u128)),
    ("grant_release_one_off_str", grant_release_one_off_str),
    ("grant_release_by_key_str", |times| grant_release_by_key(times, name(1))),
    ("grant_release_reported", grant_release_reported),
    ("refusal_str", refusal_str),
    ("takeover_str", |times| takeover(times, name(1))),
    ("inspect_str", inspect_str),
    ("renew_by_key_str", |times| renew_by_key(times, name(1))),
    ("renew_measured", renew_measured),
    ("sweep_per_expiration", sweep_per_expiration),
    ("lease_check", lease_check),
    ("lease_renew", lease_renew),
    ("lease_heartbeat", lease_heartbeat),
    ("lease_scan_visit", lease_scan_visit),
    ("lease_expiry", lease_expiry),
    ("lease_message", lease_message),
    ("lease_acquire_drop", lease_acquire_drop),
    ("lease_acquire_drop_str", lease_acquire_drop_str),
    ("lease_in_shared_table", lease_in_shared_table),
    ("lease_holder_per_request", lease_holder_per_request),
    ("lease_one_off", lease_one_off),
    ("lease_one_off_str", lease_one_off_str),
    ("meet", meet),
    ("queue", |times| queue(times, |request| request)),
    ("queue_timeout", |times| queue(times, |request| request.timeout(TERM / 60))),
    ("queue_permit", queue_permit),
    ("queue_write", queue_write),
    ("queue_lock_timeout", queue_lock_timeout),
    ("free_async", free_async),
    ("free_run", free_run),
    ("free_renew_for", free_renew_for),
    ("free_ends", free_ends),
    ("lock_wait", |n| on_lock(n, |it, key| it.lock(key).wait())),
    ("lock_try", |n| on_lock(n, |it, key| it.try_lock(key))),
    ("lock_timeout", |n| on_lock(n, |it, key| it.lock(key).timeout(TERM).wait())),
    ("lock_bounded", |n| on_lock(n, |it, key| it.lock(key).max_waiters(9).timeout(TERM).wait())),
    ("lock_async", |n| on_lock(n, |it, key| poll(pin!(it.lock(key))))),
    ("lock_async_timeout", |n| on_lock(n, |it, key| poll(pin!(it.lock(key).timeout(TERM))))),
    ("lock_async_bounded", |n| {
        on_lock(n, |it, key| poll(pin!(it.lock(key).timeout(TERM).max_waiters(9))));
    }),
    ("read_wait", |n| on_rw_lock(n, |it, key| it.read(key).wait())),
    ("read_try", |n| on_rw_lock(n, |it, key| it.try_read(key))),
    ("read_timeout", |n| on_rw_lock(n, |it, key| it.read(key).timeout(TERM).wait())),
    ("read_bounded", |n| on_rw_lock(n, |it, key| it.read(key).max_waiters(9).timeout(TERM).wait())),
    ("read_async", |n| on_rw_lock(n, |it, key| poll(pin!(it.read(key))))),
    ("read_async_timeout", |n| on_rw_lock(n, |it, key| poll(pin!(it.read(key).timeout(TERM))))),
    ("read_async_bounded", |n| {
        on_rw_lock(n, |it, key| poll(pin!(it.read(key).timeout(TERM).max_waiters(9))));
    }),
    ("write_wait", |n| on_rw_lock(n, |it, key| it.write(key).wait())),
    ("write_try", |n| on_rw_lock(n, |it, key| it.try_write(key))),
    ("write_timeout", |n| on_rw_lock(n, |it, key| it.write(key).timeout(TERM).wait())),
    ("write_bounded", |n| {
        on_rw_lock(n, |it, key| it.write(key).max_waiters(9).timeout(TERM).wait());
    }),
    ("write_async", |n| on_rw_lock(n, |it, key| poll(pin!(it.write(key))))),
    ("write_async_timeout", |n| on_rw_lock(n, |it, key| poll(pin!(it.write(key).timeout(TERM))))),
    ("write_async_bounded", |n| {
        on_rw_lock(n, |it, key| poll(pin!(it.write(key).timeout(TERM).max_waiters(9))));
    }),
    ("locked_map_wait", |n| on_map(n, |it, key| it.lock(key).wait())),
    ("locked_map_try", |n| on_map(n, |it, key| it.try_lock(key))),
    ("locked_map_timeout", |n| on_map(n, |it, key| it.lock(key).timeout(TERM).wait())),
    ("locked_map_bounded", |n| {
        on_map(n, |it, key| it.lock(key).max_waiters(9).timeout(TERM).wait());
    }),
    ("locked_map_async", |n| on_map(n, |it, key| poll(pin!(it.lock(key))))),
    ("locked_map_async_timeout", |n| on_map(n, |it, key| poll(pin!(it.lock(key).timeout(TERM))))),
    ("locked_map_async_bounded", |n| {
        on_map(n, |it, key| poll(pin!(it.lock(key).timeout(TERM).max_waiters(9))));
    }),
    ("lock_all_wait", |n| on_lock(n, |it, key| it.lock_all([key, !key]).wait())),
    ("lock_all_timeout", |n| on_lock(n, |it, key| it.lock_all([key, !key]).timeout(TERM).wait())),
    ("lease_if_free", |n| on_holder(n, |it, key| it.acquire(key).if_free().wait())),
    ("lease_timeout", |n| on_holder(n, |it, key| it.acquire(key).timeout(TERM).wait())),
    ("lease_async_timeout", |n| on_holder(n, |it, key| poll(pin!(it.acquire(key).timeout(TERM))))),
    ("lease_all_wait", |n| on_holder(n, |it, key| it.acquire_all([key, !key]).wait())),
    ("map_update", map_update),
    ("map_transfer", map_transfer),
    ("permit_acquire_drop", permit_acquire_drop),
    ("registry_get", registry_get),
    ("registry_register_drop", registry_register_drop),
    ("claim_finish", claim_finish),
    ("runner_backlog", runner_backlog),
    ("runner_trickle", runner_trickle),
    ("session_renew", session_renew),
    ("session_with_renew", session_with_renew),
    ("session_upsert", session_upsert),
    ("session_read", session_read),
    ("session_remove_insert", session_remove_insert),
    ("session_aged", session_aged),
];

/// What valgrind counts.
#[inline(never)]
fn counted(times: u64, mut operation: impl FnMut()) {
    for _ in 0..times {
        operation();
    }
}

fn holder(id: u64) -> HolderId {
    HolderId::new(id).expect("not 0")
}

fn check(times: u64) {
    let table = LeaseTable::<u64>::new();
    let lease = table.try_acquire(&1, holder(1), TERM).expect("a new table");
    counted(times, || {
        black_box(lease.check().expect("it is held"));
    });
}

fn renew_measured(times: u64) {
    renew(times, &LeaseTable::builder().histograms().build().expect("settings that agree"));
}

/// Moves the deadline each time, by more than a tick: a renewal within one tick has nothing to store.
fn renew(times: u64, table: &LeaseTable<u64>) {
    let lease = table.try_acquire(&1, holder(1), TERM).expect("a new table");
    let mut term = TERM;
    counted(times, || {
        term += Duration::from_micros(2);
        lease.renew(term).expect("it is held");
    });
}

fn check_by_grant(times: u64) {
    let table = LeaseTable::<u64>::new();
    let grant = table.try_acquire(&1, holder(1), TERM).expect("a new table").into_grant();
    counted(times, || {
        black_box(table.check(black_box(grant)).expect("it is held"));
    });
}

/// Moves the deadline each time, as [`renew`] does.
fn renew_by_grant(times: u64) {
    let table = LeaseTable::<u64>::new();
    let grant = table.try_acquire(&1, holder(1), TERM).expect("a new table").into_grant();
    let mut term = TERM;
    counted(times, || {
        term += Duration::from_micros(2);
        table.renew(black_box(grant), term).expect("it is held");
    });
}

fn grant_release_by_grant(times: u64) {
    let table = LeaseTable::<u64>::new();
    let acquire = || table.try_acquire(&1, holder(1), TERM).expect("it is free");
    drop(acquire());
    counted(times, || table.release(black_box(acquire().into_grant())).expect("it is held"));
}

fn refusal(times: u64) {
    let table = LeaseTable::<u64>::new();
    let _lease = table.try_acquire(&1, holder(1), TERM).expect("a new table");
    counted(times, || {
        let refused = table.try_acquire(&1, holder(2), TERM);
        assert!(black_box(refused).is_err());
    });
}

/// Counts a call on live sessions. Their hasher is seeded at random, so there are enough keys to even the layout out.
fn on_sessions(times: u64, call: impl Fn(&Sessions<u64, u64>, u64, &mut SessionToken)) {
    let sessions = Sessions::builder().sweep_by_hand().build();
    let insert = |key| sessions.try_insert(key, 0, TERM).expect("the key is new");
    let mut tokens = Vec::from_iter((0..times).map(insert));
    let mut key = 0;
    counted(times, || {
        call(&sessions, key, &mut tokens[key as usize]);
        key += 1;
    });
}

fn session_renew(times: u64) {
    on_sessions(times, |sessions, key, token| sessions.renew(&key, *token, TERM).expect("live"));
}

fn session_with_renew(times: u64) {
    on_sessions(times, |sessions, key, _| {
        let renewed = sessions.with(&key, |mut session| {
            *session += 1;
            session.renew(TERM)
        });
        assert_eq!(renewed, Ok(Ok(())));
    });
}

fn session_upsert(times: u64) {
    on_sessions(times, |sessions, key, _| {
        sessions.upsert(&key, TERM, |value| *value.get_or_insert(0) += 1).expect("live");
    });
}

fn session_read(times: u64) {
    on_sessions(times, |sessions, key, _| _ = black_box(sessions.get(&key)));
}

fn session_remove_insert(times: u64) {
    on_sessions(times, |sessions, key, token| {
        let value = sessions.remove(&key, *token).expect("live");
        *token = sessions.try_insert(key, value, TERM).expect("the key is free");
    });
}

/// Counts a step that ends the oldest of `times` entries and starts one with a new key, after ten turnovers of them all.
fn count_aged<T: Copy>(times: u64, start: impl Fn(u64) -> T, end: impl Fn(u64, T)) {
    let mut tokens = Vec::from_iter((0..times).map(&start));
    let mut oldest = 0;
    let mut step = || {
        let token = &mut tokens[(oldest % times) as usize];
        end(oldest, *token);
        *token = start(oldest + times);
        oldest += 1;
    };
    (0..10 * times).for_each(|_| step());
    counted(times, step);
}

fn session_aged(times: u64) {
    let sessions = Sessions::<u64, u64>::builder().sweep_by_hand().build();
    count_aged(
        times,
        |key| sessions.try_insert(key, 0, TERM).expect("the key is new"),
        |key, token| _ = sessions.remove(&key, token).expect("live"),
    );
}

fn grant_release_aged(times: u64) {
    let table = repeatable_table::<u64>();
    count_aged(
        times,
        |key| table.try_acquire(&key, holder(1), TERM).expect("it is free").into_grant(),
        |_, grant| table.release(grant).expect("it is held"),
    );
}

fn bounded_table(limit: u64) -> LeaseTable<u64, FixedState, ManualClock> {
    let builder = LeaseTable::builder().shards(8).hasher(FixedState::default());
    let builder = builder.clock(ManualClock::new()).max_capacity(limit as usize);
    builder.sweep_by_hand().build().expect("settings that agree")
}

/// Recurring keys are half as many again as the table may have, and every tenth request is for a one-off key.
fn grant_release_evicting(times: u64) {
    let table = bounded_table(2_000);
    let mut number = 0_u64;
    let mut request = || {
        number += 1;
        let random = FixedState::default().hash_one(number);
        let key = if number.is_multiple_of(10) { random } else { random % 3_000 };
        drop(table.try_acquire(&key, holder(1), TERM).expect("it is free"));
        table.clock().advance(Duration::from_micros(1));
    };
    (0..20_000).for_each(|_| request());
    counted(times, request);
}

/// So few keys almost never split a page, so a request scans one page per shard.
fn refusal_full(times: u64) {
    let table = bounded_table(64);
    let take = |key| table.try_acquire(&key, holder(1), TERM);
    let _held = Vec::from_iter((0..64).map(|key| take(key).expect("there is room")));
    let mut new_keys = 64..;
    counted(times, || assert!(take(new_keys.next().expect("it has no end")).is_err()));
}

fn grant_release_resource(times: u64) {
    let table = LeaseTable::<u64>::new();
    let resource = table.resource(&1).expect("a new table");
    counted(times, || {
        let lease = resource.try_acquire(holder(1), TERM).expect("it is free");
        black_box(lease.token());
        lease.release().expect("it is held");
    });
}

fn grant_release_key(times: u64) {
    let table = LeaseTable::<u64>::new();
    // A key's first grant puts it into the table.
    table.try_acquire(&1, holder(1), TERM).expect("a new table").release().expect("it is held");
    counted(times, || {
        let lease = table.try_acquire(&1, holder(1), TERM).expect("it is free");
        black_box(lease.token());
        lease.release().expect("it is held");
    });
}

fn name(number: u64) -> String {
    format!("tenant-1/orders/{number:08}")
}

fn grant_release_of<K: Key>(times: u64, key: K) {
    let table = LeaseTable::<K>::new();
    drop(table.try_acquire(&key, holder(1), TERM));
    counted(times, || {
        let lease = table.try_acquire(&key, holder(1), TERM).expect("it is free");
        black_box(lease.token());
        lease.release().expect("it is held");
    });
}

fn grant_release_one_off_str(times: u64) {
    let table = repeatable_table::<String>();
    count_one_offs(times, name, |key| {
        black_box(table.try_acquire(key, holder(1), TERM).expect("it is free").token());
    });
}

fn grant_release_by_key<K: Key>(times: u64, key: K) {
    let table = LeaseTable::<K>::new();
    counted(times, || {
        let grant = table.try_acquire(&key, holder(1), TERM).expect("it is free").into_grant();
        table.release_by_key(&key, grant.token()).expect("it is held");
    });
    assert_eq!(table.stats().releases, times);
}

/// Counts a grant, its release, and the receipt of the event.
fn grant_release_reported(times: u64) {
    let table = LeaseTable::<u64>::builder().sweep_by_hand().build().expect("settings that agree");
    let mut ends = table.subscribe(16).expect("it needs no thread");
    counted(times, || {
        drop(table.try_acquire(&1, holder(1), TERM).expect("it is free"));
        black_box(ends.try_recv().expect("the release is reported"));
    });
}

/// Counts a call on a string that is held.
fn on_held_str(times: u64, mut call: impl FnMut(&LeaseTable<String>, &String)) {
    let table = LeaseTable::<String>::new();
    let key = name(1);
    let _lease = table.try_acquire(&key, holder(1), TERM).expect("a new table");
    counted(times, || call(&table, &key));
}

fn refusal_str(times: u64) {
    on_held_str(times, |table, key| {
        assert!(black_box(table.try_acquire(key, holder(2), TERM)).is_err());
    });
}

fn inspect_str(times: u64) {
    on_held_str(times, |table, key| assert!(black_box(table.inspect(key)).is_some()));
}

/// Moves the deadline each time, as [`renew`] does.
fn renew_by_key<K: Key>(times: u64, key: K) {
    let table = LeaseTable::<K>::new();
    let token = table.try_acquire(&key, holder(1), TERM).expect("a new table").into_grant().token();
    let mut term = TERM;
    counted(times, || {
        term += Duration::from_micros(2);
        table.renew_by_key(&key, token, term).expect("it is held");
    });
    assert_eq!(table.stats().renewals, times);
}

/// Includes the 40 instructions that advance the clock.
fn takeover<K: Key>(times: u64, key: K) {
    let clock = ManualClock::new();
    let builder = LeaseTable::<K>::builder().clock(clock.clone());
    let table = builder.sweep_by_hand().build().expect("settings that agree");
    let term = Duration::from_millis(1);
    counted(times, || {
        black_box(table.try_acquire(&key, holder(1), term).expect("it has expired").into_grant());
        clock.advance(2 * term);
    });
    // Each grant but the first has ended an expired lease.
    assert_eq!(table.stats().expirations, times - 1);
}

/// Returns a table with the default policy whose number of shards is the same on every machine.
fn repeatable_table<K: Key>() -> LeaseTable<K, FixedState> {
    let builder = LeaseTable::builder().shards(8).hasher(FixedState::default());
    builder.sweep_by_hand().build().expect("settings that agree")
}

/// Counts an operation on keys that are used once, after enough such keys for the table to stop growing.
fn count_one_offs<K>(times: u64, key: fn(u64) -> K, operation: impl Fn(&K)) {
    let keys: Vec<_> = (0..2 * times).map(key).collect();
    let mut keys = keys.iter();
    keys.by_ref().take(times as usize).for_each(&operation);
    counted(times, || operation(keys.next().expect("half of the keys are left")));
}

fn grant_release_one_off(times: u64) {
    let table = repeatable_table::<u64>();
    count_one_offs(times, u64::from, |key| {
        black_box(table.try_acquire(key, holder(1), TERM).expect("it is free").token());
    });
}

/// Leases expire at scattered times, about a hundred between two sweeps.
fn sweep_per_expiration(times: u64) {
    let (clock, step) = (ManualClock::new(), Duration::from_millis(1));
    let table: LeaseTable<u64, BuildHasherDefault<DefaultHasher>, _> = LeaseTable::builder()
        .clock(clock.clone())
        .hasher(BuildHasherDefault::default())
        .capacity(TIMES as usize)
        .sweep_by_hand()
        .build()
        .expect("settings that agree");
    for key in 0..times {
        let micros = 1 + key.wrapping_mul(0x9E37_79B9_7F4A_7C15) % (10 * TIMES);
        let lease = table.try_acquire(&key, holder(1), Duration::from_micros(micros));
        lease.expect("a new key").into_grant();
    }
    counted(10 * TIMES / 1000 + 1, || {
        clock.advance(step);
        while table.sweep(256).expect("only this thread sweeps").more {}
    });
    assert_eq!(table.stats().expirations, times);
}

/// As the work of a holder does between its steps.
fn lease_check(times: u64) {
    let leases = Leases::<u64>::default();
    let lease = leases.holder("ann", TERM).acquire(1).wait().expect("it is free");
    counted(times, || {
        black_box(lease.check().expect("it is held"));
    });
}

/// As the work of a holder does before each step. Nearly all of these renewals find that there is time left.
fn lease_renew(times: u64) {
    let leases = Leases::<u64>::default();
    let mut lease = leases.holder("ann", TERM).acquire(1).wait().expect("it is free");
    counted(times, || {
        black_box(lease.renew().expect("it is held"));
    });
}

/// A renewal that moves its deadline. The clock is a manual one, and advances outside of the count.
fn lease_heartbeat(times: u64) {
    const TTL: Duration = Duration::from_secs(3);
    let clock = ManualClock::new();
    let leases = Leases::<u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    let ann = leases.holder("ann", TTL);
    let count = times.min(100);
    let acquire = |key| ann.acquire(key).wait().expect("it is free");
    let mut held = Vec::from_iter((0..count).map(acquire));
    let mut renew_all = || {
        for lease in &mut held {
            black_box(lease.renew().expect("it is held"));
        }
    };
    // A lease's first renewal may allocate.
    clock.advance(TTL / 3);
    renew_all();
    for _ in 0..times / count {
        clock.advance(TTL / 3);
        counted(1, &mut renew_all);
    }
    assert_eq!(leases.stats().renewals, count + times, "each renewal moves a deadline");
}

/// The leases that one scan visits. So few do not make the index grow.
const SCANNED: u64 = 1_000;

/// A scan's visit of a healthy lease, with its share of finding the lines that are due.
fn lease_scan_visit(times: u64) {
    let clock = ManualClock::new();
    let leases = Leases::<u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    let ann = leases.holder("ann", TERM);
    let count = times.min(SCANNED);
    let acquire = |key| ann.acquire(key).wait().expect("it is free");
    let mut held = Vec::from_iter((0..count).map(acquire));
    // Passes the deadlines that the previous scan has seen, so that the next one visits each lease.
    let mut outlive_deadlines = || {
        for _ in 0..3 {
            clock.advance(TERM / 2);
            assert!(held.iter_mut().all(|lease| lease.renew().is_ok()));
        }
    };
    // The first scan may allocate.
    outlive_deadlines();
    leases.sweep();
    for _ in 0..times / count {
        outlive_deadlines();
        counted(1, || _ = leases.sweep());
    }
    assert_eq!(leases.stats().held, count, "no lease expires");
}

/// An indexed lease from its grant to its expiry by a scan, and its drop.
fn lease_expiry(times: u64) {
    let clock = ManualClock::new();
    let leases = Leases::<u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    let ann = leases.holder("ann", TERM);
    let count = times.min(SCANNED);
    let mut keys = 0..;
    let mut hung = Vec::new();
    let mut round = || {
        let acquire = |key| ann.acquire(key).wait().expect("it is free");
        hung.extend(keys.by_ref().take(count as usize).map(acquire));
        clock.advance(2 * TERM);
        leases.sweep();
        hung.clear();
    };
    // The first round allocates the slots.
    round();
    counted(times / count, round);
    assert_eq!(leases.stats().expiration_delay.count(), count + times, "a scan ends each");
}

/// One message through `renew_until`: the task finds its inbox empty, is woken, and receives the message.
fn lease_message(times: u64) {
    let ann = Leases::<u64>::default().holder("ann", TERM);
    let mut lease = ann.acquire(1).wait().expect("it is free");
    let has_message = Cell::new(false);
    let receiver = Cell::new(None::<Waker>);
    let receive = |cx: &mut Context<'_>| {
        if has_message.take() {
            return Poll::Ready(());
        }
        receiver.set(Some(cx.waker().clone()));
        Poll::Pending
    };
    let mut step = || {
        let mut waiting = pin!(lease.renew_until(poll_fn(receive)));
        assert!(poll(waiting.as_mut()).is_pending());
        has_message.set(true);
        receiver.take().expect("the task is waiting").wake();
        assert!(matches!(poll(waiting), Poll::Ready(Ok(()))));
    };
    // A lease's first wait may allocate.
    step();
    counted(times, step);
}

fn lease_acquire_drop(times: u64) {
    let ann = Leases::<u64>::default().holder("ann", TERM);
    counted(times, || {
        black_box(ann.acquire(1).wait().expect("it is free").token());
    });
}

/// The table has another handle, so the lease must be in it.
fn lease_in_shared_table(times: u64) {
    let table = repeatable_table::<u64>();
    let ann = Leases::from(table.clone()).holder("ann", TERM);
    counted(times, || {
        black_box(ann.acquire(1).wait().expect("it is free").token());
    });
}

fn permit_acquire_drop(times: u64) {
    let ann = Leases::<u64>::default().holder("ann", TERM);
    counted(times, || {
        black_box(ann.permit(1, 1_000).wait().expect("it is free").token());
    });
}

fn lease_acquire_drop_str(times: u64) {
    let ann = Leases::from(repeatable_table::<String>()).holder("ann", TERM);
    counted(times, || {
        black_box(ann.acquire("report").wait().expect("it is free").token());
    });
}

fn lease_holder_per_request(times: u64) {
    let leases = Leases::<u64>::default();
    counted(times, || {
        black_box(leases.holder("request", TERM).acquire(1).wait().expect("it is free").token());
    });
}

fn lease_one_off(times: u64) {
    let ann = Leases::from(repeatable_table::<u64>()).holder("ann", TERM);
    count_one_offs(times, u64::from, |key| {
        black_box(ann.acquire(key).wait().expect("it is free").token());
    });
}

fn lease_one_off_str(times: u64) {
    let ann = Leases::from(repeatable_table::<String>()).holder("ann", TERM);
    let key = |id| format!("account/{id:016x}");
    count_one_offs(times, key, |key| {
        black_box(ann.acquire(key).wait().expect("it is free").token());
    });
}

/// Inlined, so that no count depends on how this program is split into codegen units.
#[inline(always)]
fn poll<F: Future>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn granted(request: Pin<&mut Acquire<u64>>) -> Lease<u64> {
    let Poll::Ready(Ok(lease)) = poll(request) else { panic!("not granted") };
    lease
}

/// Counts an operation on 1,024 keys in turn, once it has grown all that it needs.
fn count_warm(times: u64, leases: &Leases<u64>, mut operation: impl FnMut(&Holder<u64>, u64)) {
    let (ann, mut key) = (leases.holder("ann", TERM), 0);
    let mut step = || {
        key = (key + 1) % 1024;
        operation(&ann, key);
    };
    (0..times).for_each(|_| step());
    counted(times, step);
}

/// A task takes a free key, another one queues for it, and both release it in turn.
fn meet(times: u64) {
    count_warm(times, &Leases::default(), |ann, key| {
        let first = granted(pin!(ann.acquire(key)));
        let mut second = pin!(ann.acquire(key));
        assert!(poll(second.as_mut()).is_pending());
        drop(first);
        drop(granted(second));
    });
}

/// One step of a standing queue of four tasks: a release, the hand-over, and a new request at the back.
fn queue(times: u64, configure: impl Fn(Acquire<u64>) -> Acquire<u64>) {
    let leases = Leases::default();
    let ann = leases.holder("ann", TERM);
    let join = |place: &mut Acquire<u64>| assert!(poll(Pin::new(place)).is_pending());
    let mut held = Some(ann.acquire(0).wait().expect("it is free"));
    let mut waiters = [(); 4].map(|()| configure(ann.acquire(0)));
    waiters.iter_mut().for_each(join);
    let mut front = 0;
    count_warm(times, &leases, |ann, _| {
        held = None;
        let place = &mut waiters[front % 4];
        held = Some(granted(Pin::new(place)));
        *place = configure(ann.acquire(0));
        join(place);
        front += 1;
    });
}

/// Counts one step of a standing queue of four tasks behind one holder, as [`queue`] does.
fn standing_queue<F: Future + Unpin>(times: u64, request: impl Fn() -> F) {
    let grant = |place: &mut F| match poll(Pin::new(place)) {
        Poll::Ready(granted) => granted,
        Poll::Pending => panic!("not granted"),
    };
    let join = |place: &mut F| assert!(poll(Pin::new(place)).is_pending());
    let mut held = Some(grant(&mut request()));
    let mut waiters = [(); 4].map(|()| request());
    waiters.iter_mut().for_each(join);
    let mut front = 0;
    let mut step = || {
        held = None;
        let place = &mut waiters[front % 4];
        held = Some(grant(place));
        *place = request();
        join(place);
        front += 1;
    };
    (0..times).for_each(|_| step());
    counted(times, step);
}

fn queue_permit(times: u64) {
    let ann = Leases::<u64>::default().holder("ann", TERM);
    standing_queue(times, || ann.permit(0, 1));
}

fn queue_write(times: u64) {
    let lock = KeyedRwLock::<u64>::new();
    standing_queue(times, || lock.write(0));
}

fn queue_lock_timeout(times: u64) {
    let lock = KeyedLock::<u64>::new();
    standing_queue(times, || lock.lock(0).timeout(TERM));
}

fn free_async(times: u64) {
    count_warm(times, &Leases::default(), |ann, key| {
        drop(black_box(granted(pin!(ann.acquire(key)))));
    });
}

/// A free key, and `run` with work that is pending once.
fn free_run(times: u64) {
    count_warm(times, &Leases::default(), |ann, key| {
        let mut lease = ann.acquire(key).wait().expect("it is free");
        let mut polls = [Poll::Pending, Poll::Ready(())].into_iter();
        let work = poll_fn(move |_| polls.next().expect("it is polled twice"));
        let mut running = pin!(lease.run(async |_| work.await));
        assert!(poll(running.as_mut()).is_pending());
        assert!(matches!(poll(running), Poll::Ready(Ok(()))));
    });
}

fn free_renew_for(times: u64) {
    count_warm(times, &Leases::default(), |ann, key| {
        let mut lease = ann.acquire(key).wait().expect("it is free");
        black_box(lease.renew_for(6 * TERM).expect("it is held"));
    });
}

/// A free key, while the ends of leases have a reader.
fn free_ends(times: u64) {
    let leases = Leases::default();
    let _ends = leases.ends_bounded(16);
    count_warm(times, &leases, |ann, key| {
        drop(black_box(ann.acquire(key).wait().expect("it is free")));
    });
}

/// Counts one spelling of a request for a free key, and the drop of its result.
fn on_free_keys<L, T>(times: u64, lock: &L, request: impl Fn(&L, u64) -> T) {
    let mut key = 0;
    let mut step = || {
        key = (key + 1) % 1024;
        drop(black_box(request(lock, key)));
    };
    (0..times).for_each(|_| step());
    counted(times, step);
}

fn on_lock<T>(times: u64, request: impl Fn(&KeyedLock<u64>, u64) -> T) {
    on_free_keys(times, &KeyedLock::new(), request);
}

fn on_rw_lock<T>(times: u64, request: impl Fn(&KeyedRwLock<u64>, u64) -> T) {
    on_free_keys(times, &KeyedRwLock::new(), request);
}

fn on_map<T>(times: u64, request: impl Fn(&LockedMap<u64, u64>, u64) -> T) {
    on_free_keys(times, &LockedMap::new(), request);
}

fn on_holder<T>(times: u64, request: impl Fn(&Holder<u64>, u64) -> T) {
    on_free_keys(times, &Leases::default().holder("ann", TERM), request);
}

/// A free key, and an update of its value.
fn map_update(times: u64) {
    let leases = Leases::default();
    let map = LeasedMap::<u64, u64>::new(&leases);
    count_warm(times, &leases, |ann, key| {
        let lease = ann.acquire(key).wait().expect("it is free");
        map.update(&lease, |value| *value.get_or_insert(0) += 1).expect("it is held");
    });
}

/// Two free keys, and one update of both values.
fn map_transfer(times: u64) {
    let leases = Leases::default();
    let balances = LeasedMap::<u64, i64>::new(&leases);
    count_warm(times, &leases, |ann, key| {
        let [from, to] = ann.acquire_array([key, key ^ 1]).wait().expect("they are free");
        let moved = balances.update_array([&from, &to], |[from, to]| {
            *from.get_or_insert(0) -= 1;
            *to.get_or_insert(0) += 1;
        });
        moved.expect("they are held");
    });
}

/// Looks up each entry once. The hasher is seeded at random, so there are enough keys to even the layout out.
fn registry_get(times: u64) {
    let registry = Registry::<u64, u64>::default();
    let node = registry.provider("node", TERM);
    let register = |key| node.register(key, 0).wait().expect("the key is free");
    let _registrations = Vec::from_iter((0..times).map(register));
    let mut key = 0;
    counted(times, || {
        black_box(*registry.get(&key).expect("it is registered").value());
        key += 1;
    });
}

/// Registers a new key and drops it again, beside many entries.
fn registry_register_drop(times: u64) {
    let registry = Registry::<u64, u64>::default();
    let node = registry.provider("node", TERM);
    let register = |key| node.register(key, 0).wait().expect("the key is free");
    let _registrations = Vec::from_iter((0..times).map(register));
    let mut key = times;
    counted(times, || {
        drop(register(key));
        key += 1;
    });
}

/// A worker claims the next item and finishes it. The items are there already, and their keys are new.
fn claim_finish(times: u64) {
    let jobs = Claims::<u64, u64>::default();
    (0..times).for_each(|job| jobs.push(job, job).expect("a new key"));
    let worker = jobs.worker("ann", TERM);
    counted(times, || {
        let claim = worker.next().wait().expect("items are waiting");
        black_box(claim.item());
        claim.finish().expect("the term is long");
    });
}

/// A backlog makes the queue yield by the clock. That stands still here, so that the machine's speed changes no count.
fn runner_backlog(times: u64) {
    let table = LeaseTable::<u64>::builder().clock(ManualClock::new()).sweep_by_hand().build();
    through_runner(times, times.min(1_000), &table.expect("the settings are valid").into());
}

/// Each job goes to a waiting worker, so the queue never yields.
fn runner_trickle(times: u64) {
    through_runner(times, 1, &Claims::default());
}

/// Counts a job from its push to its end, with the executor's share. 32 tasks run on this thread, and a job yields once.
///
/// No other operation has this type of item, so the runner does not change what the compiler inlines there.
fn through_runner(times: u64, batch: u64, jobs: &Claims<u64, [u64; 1]>) {
    let executor = Arc::new(Executor::new());
    let spawner = executor.clone();
    let handler = async |job: Job<[u64; 1], u64>| {
        yield_now().await;
        black_box(job.item());
        Ok::<_, Infallible>(())
    };
    let runner = jobs.runner("ann", TERM).concurrency(32);
    let running = runner.spawn_tasks(move |task| spawner.spawn(task).detach(), handler);
    let _running = running.expect("the settings are valid");

    let mut keys = 0..;
    let mut run_batch = |size| {
        for key in keys.by_ref().take(size as usize) {
            jobs.push(key, [key]).expect("a new key");
        }
        while executor.try_tick() {}
    };
    // The warm-up starts all workers.
    let warm_up = 1_000;
    run_batch(warm_up);
    counted(times / batch, || run_batch(batch));
    assert_eq!(jobs.metrics().finished, warm_up + times);
}

/// Runs an operation under valgrind, and returns how many instructions it takes.
fn count(name: &str) -> io::Result<u64> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg("--toggle-collect=*instructions*counted*")
        .arg(env::current_exe()?)
        .args(["--run", name])
        .output()?;
    let log = String::from_utf8_lossy(&output.stderr);
    let count = log.lines().find_map(|line| line.split_once("Collected : ")?.1.parse::<u64>().ok());
    match count {
        Some(all) if output.status.success() && all >= TIMES => Ok((all + TIMES / 2) / TIMES),
        _ => Err(io::Error::other(format!("{name} was not counted:\n{log}"))),
    }
}

fn compiler() -> io::Result<String> {
    let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let version = Command::new(rustc).arg("--version").output()?.stdout;
    Ok(format!("{}, {}", String::from_utf8_lossy(&version).trim(), env::consts::ARCH))
}

/// Writes the counts down as the new limits.
fn write(compiler: &str, counts: &[(&str, u64)]) -> io::Result<()> {
    let mut text = String::from(
        "# Instructions per operation. `cargo bench --bench instructions -- --write` writes this file.\n",
    );
    let _ = writeln!(text, "compiler {compiler}");
    for (name, count) in counts {
        let _ = writeln!(text, "{name} {count}");
    }
    fs::write(LIMITS, text)
}

/// Prints the counts beside their limits, and returns whether all are within these.
fn compare(compiler: &str, counts: &[(&str, u64)]) -> io::Result<bool> {
    let text = fs::read_to_string(LIMITS)?;
    let limits: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.split_once(' ')).collect();
    let mut within = true;
    for &(name, count) in counts {
        let limit = limits.get(name).and_then(|limit| limit.parse().ok()).unwrap_or(0);
        let is_above = count * 100 > limit * (100 + SLACK);
        within &= !is_above;
        println!("{name:24}{count:8}   limit {limit:8}{}", if is_above { "   ABOVE" } else { "" });
    }
    let of = limits.get("compiler").copied().unwrap_or_default();
    if of != compiler {
        println!("The limits are for {of}, not {compiler}.");
        println!("Use that compiler, rewrite the limits with `-- --write`, or skip this step.");
        return Ok(false);
    }
    if !within {
        println!("If the rise is meant: cargo bench --bench instructions -- --write");
    }
    Ok(within)
}

/// Counts an operation, several times if it uses a hash table whose random seed moves the count.
fn median_count(name: &str) -> io::Result<u64> {
    let is_seeded = matches!(name, "claim_finish" | "lease_heartbeat" | "map_update")
        || matches!(name, "lease_expiry" | "grant_release_one_off_str" | "refusal_full")
        || name.starts_with("registry_")
        || name.starts_with("runner_")
        || name.starts_with("session_");
    let runs = match name {
        // Single counts span more than the slack.
        "lease_scan_visit" | "grant_release_aged" | "grant_release_evicting" | "session_aged" => 21,
        "registry_get" => 21,
        _ if is_seeded => 5,
        _ => 1,
    };
    let mut counts = (0..runs).map(|_| count(name)).collect::<io::Result<Vec<_>>>()?;
    counts.sort_unstable();
    Ok(counts[runs / 2])
}

/// Counts the operations that have `text` in their names.
fn counts_of(text: &str) -> io::Result<Vec<(&'static str, u64)>> {
    let selected = OPERATIONS.iter().filter(|(name, _)| name.contains(text));
    selected.map(|&(name, _)| Ok((name, median_count(name)?))).collect()
}

fn main() -> io::Result<ExitCode> {
    let arguments: Vec<String> = env::args().skip(1).filter(|it| it != "--bench").collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--run", name] => {
            let operation = OPERATIONS.iter().find(|(other, _)| *other == name);
            operation.expect("one of the operations").1(TIMES);
        }
        ["--test"] => OPERATIONS.iter().for_each(|(_, run)| run(1)),
        [] if Command::new("valgrind").arg("--version").output().is_err() => {
            println!("Nothing is counted without valgrind.");
        }
        ["--only", text] => _ = compare(&compiler()?, &counts_of(text)?)?,
        [] | ["--check" | "--write"] => {
            let counts = counts_of("")?;
            if arguments == ["--write"] {
                write(&compiler()?, &counts)?;
            } else if !compare(&compiler()?, &counts)? && arguments == ["--check"] {
                return Ok(ExitCode::FAILURE);
            }
        }
        _ => {
            return Err(io::Error::other(
                "the options are --check, --write, --only TEXT and --test",
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}
