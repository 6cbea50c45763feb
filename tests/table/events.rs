//! The ends of leases, as a listener and subscriptions receive them.
//!
//! - 37: a listener panics. The next end is still reported.
//! - 38: each reported key is dropped once.
//! - 44: a subscriber that never reads holds up no other thread.
//! - 45: random operations. Each grant has one end, whose token, holder, cause and times are those of a plain model.
//!   `LEASEHOLD_SEED` replays one.

use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::ends::{received, sweep_all};
use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::table::*;
use crate::support::threads::spawn_in;
use leasehold::clock::ManualClock;
use leasehold::table::{
    BuildError, Causes, EndCause, EndEvent, Grant, HolderId, LeaseTable, Lost, Revoke,
    SubscribeError, Subscription, Sweeper,
};
use leasehold::{RecvTimeoutError, Token};

const CAUSES: [EndCause; 4] =
    [EndCause::Released, EndCause::Expired, EndCause::Revoked, EndCause::Taken];

fn micros(ticks: u64) -> Duration {
    Duration::from_micros(ticks)
}

#[derive(Clone, Copy, Debug)]
struct Open {
    grant: Grant,
    holder: HolderId,
    granted: u64,
    deadline: u64,
}

/// A table, and a plain map of its leases.
struct Model {
    rng: Rng,
    clock: ManualClock,
    table: AnyTable,
    ends: Subscription<u64>,
    open: BTreeMap<u64, Open>,
    ended: Vec<(Token, EndCause)>,
}

impl Model {
    fn new(seed: u64, listened: &Arc<Mutex<Vec<(Token, EndCause)>>>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let clock = ManualClock::starting_at(rng.of_bits(45));
        let (shards, seen) = (1 << rng.u64(..4), listened.clone());
        let listener =
            move |ended: &EndEvent<u64>| seen.lock().unwrap().push((ended.token, ended.cause));
        let table =
            build_fixed(&clock, |setup| setup.shards(shards).sweep_by_hand().listener(listener));
        let ends = table.subscribe(1000).unwrap();
        Self { rng, clock, table, ends, open: BTreeMap::new(), ended: Vec::new() }
    }

    fn now(&self) -> u64 {
        leasehold::clock::Clock::now(&self.clock)
    }

    /// Receives the ends of one operation, and compares them with the map. `cause` is the expected end of `key`.
    fn take(&mut self, key: u64, cause: Option<EndCause>) {
        let now = self.now();
        let mut acted = None;
        for ended in received(&mut self.ends) {
            let open = self.open.remove(&ended.key).expect("one end for each grant");
            assert_eq!(ended.token, open.grant.token(), "{ended:?}");
            assert_eq!(ended.holder, Some(open.holder));
            let expired = ended.cause == EndCause::Expired;
            assert!(!expired || now > open.deadline || ended.key == key, "{ended:?} at {now}");
            let end = if expired { open.deadline } else { now };
            assert_eq!(ended.held_for, Some(micros(end - open.granted)), "{ended:?}, {open:?}");
            assert_eq!(ended.late, if expired { micros(now - end) } else { Duration::ZERO });
            if ended.key == key {
                acted = Some(ended.cause);
            } else {
                assert!(expired, "{ended:?}, without an operation on it");
            }
            self.ended.push((ended.token, ended.cause));
        }
        if cause.is_some() {
            assert_eq!(acted, cause, "the end of {key}");
        }
    }

    fn acquire(&mut self, key: u64) {
        let holder = holder(1 + self.rng.u64(..3));
        let ticks = self.rng.of_bits(26);
        let lease = if self.rng.one_in(2) {
            self.table.reacquire(&key, holder, micros(ticks))
        } else {
            self.table.try_acquire(&key, holder, micros(ticks))
        };
        let Ok(grant) = lease.map(|lease| lease.into_grant()) else { return self.take(key, None) };
        let now = self.now();
        let cause = self.open.get(&key).map(|open| match open.deadline <= now {
            true => EndCause::Expired,
            false => EndCause::Taken,
        });
        self.take(key, cause);
        let open = Open { grant, holder, granted: now, deadline: now + ticks };
        assert!(self.open.insert(key, open).is_none());
    }

    fn act(&mut self, key: u64, open: Open) {
        let now = self.now();
        match self.rng.u64(..6) {
            0 => {
                let released = if self.rng.one_in(2) {
                    self.table.release(open.grant)
                } else {
                    self.table.release_by_key(&key, open.grant.token())
                };
                let cause = match released {
                    Ok(()) => EndCause::Released,
                    // The lease was found expired before, and the release returns that again.
                    Err(Lost::Expired) => EndCause::Expired,
                    Err(other) => panic!("{other:?}, but it is open"),
                };
                self.take(key, Some(cause));
            }
            1 => {
                let done = self.table.revoke(&key, Revoke::Now);
                self.take(key, done.is_ok().then_some(EndCause::Revoked));
            }
            2 => {
                let grace = self.rng.of_bits(20);
                if self.table.revoke(&key, Revoke::After(micros(grace))).is_ok() {
                    let open = self.open.get_mut(&key).unwrap();
                    open.deadline = open.deadline.min(now + grace);
                }
                self.take(key, None);
            }
            3 => {
                let _ = self.table.check(open.grant);
                self.take(key, None);
            }
            _ => {
                let ticks = self.rng.of_bits(26);
                if self.table.renew(open.grant, micros(ticks)).is_ok() {
                    let open = self.open.get_mut(&key).unwrap();
                    open.deadline = open.deadline.max(now + ticks);
                }
                self.take(key, None);
            }
        }
    }

    fn step(&mut self) {
        let key = self.rng.u64(..3 * SLOTS);
        match self.rng.u64(..10) {
            0..=3 => self.acquire(key),
            4..=6 => {
                if let Some(&open) = self.open.get(&key) {
                    self.act(key, open);
                }
            }
            7 => {
                let budget = self.rng.u64(..4) as usize;
                let _ = self.table.sweep(budget).unwrap();
                self.take(key, None);
            }
            8 => self.clock.advance_ticks(self.rng.of_bits(22)),
            _ => self.clock.advance_ticks(self.rng.u64(..3)),
        }
    }
}

#[test]
fn inv_45_each_grant_has_one_end_and_it_is_that_of_the_model() {
    let causes = Cell::new(Causes::NONE);
    for_seeds(rounds(60, 3000), |seed| {
        let listened = Arc::default();
        let mut model = Model::new(seed, &listened);
        (0..1000).for_each(|_| model.step());
        model.clock.advance(HOUR);
        sweep_all(&model.table, 3);
        model.take(0, None);
        assert!(model.open.is_empty(), "seed {seed}: {:?}", model.open);
        let Model { table, mut ended, ends, .. } = model;
        assert_eq!((ended.len() as u64, ends.lost()), (table.stats().grants, 0), "seed {seed}");
        causes.set(ended.iter().fold(causes.get(), |all, (_, cause)| all | *cause));
        let mut heard = listened.lock().unwrap().clone();
        for list in [&mut heard, &mut ended] {
            list.sort_unstable_by_key(|(token, cause)| (*token, *cause as u8));
        }
        assert_eq!(heard, ended, "seed {seed}: the listener");
        assert_eq!(
            table.stats().expirations,
            ended.iter().filter(|t| t.1 == EndCause::Expired).count() as u64
        );
    });
    assert!(
        causes.get() == Causes::ALL || std::env::var_os("LEASEHOLD_SEED").is_some(),
        "{causes:?}"
    );
}

/// Ends one lease by each cause.
fn one_of_each(table: &Table, clock: &ManualClock) {
    drop(table.try_acquire(&1, holder(1), SEC).unwrap());
    std::mem::forget(table.try_acquire(&2, holder(1), SEC).unwrap());
    std::mem::forget(table.try_acquire(&3, holder(1), SEC).unwrap());
    table.revoke(&3, Revoke::Now).unwrap();
    let first = table.try_acquire(&4, holder(1), SEC).unwrap();
    let second = table.reacquire(&4, holder(1), SEC).unwrap();
    std::mem::forget((first, second));
    clock.advance(2 * SEC);
    sweep_all(table, 100);
}

#[test]
fn only_the_selected_causes_are_reported() {
    for bits in 1..16_u32 {
        let wanted = CAUSES.into_iter().filter(|cause| bits >> *cause as u32 & 1 != 0);
        let causes = wanted.clone().fold(Causes::NONE, |all, cause| all | cause);
        let others = CAUSES.into_iter().filter(|cause| !causes.contains(*cause));
        assert_eq!(others.fold(Causes::ALL, Causes::without), causes);
        assert_eq!(causes | Causes::NONE, causes);
        let clock = ManualClock::new();
        let heard = Arc::new(Mutex::new(Vec::new()));
        let hears = heard.clone();
        let table: Table = build(&clock, |setup| {
            setup
                .sweep_by_hand()
                .events(causes)
                .listener(move |ended| hears.lock().unwrap().push(ended.clone()))
        });
        let mut subscriptions = [1, 2, 3].map(|_| table.subscribe(100).unwrap());
        one_of_each(&table, &clock);
        let count =
            |list: &[EndEvent<u64>], cause| list.iter().filter(|e| e.cause == cause).count();
        for list in subscriptions.iter_mut().map(received).chain([heard.lock().unwrap().clone()]) {
            for cause in CAUSES {
                // The second lease of the fourth key expires as well.
                let n = if cause == EndCause::Expired { 2 } else { 1 };
                let expected = if causes.contains(cause) { n } else { 0 };
                assert_eq!(count(&list, cause), expected, "{cause:?} of {causes:?}");
            }
        }
        assert_eq!(wanted.count() as u32, bits.count_ones());
    }
}

#[test]
fn settings_that_can_report_nothing_are_refused() {
    let builder = LeaseTable::<u64>::builder;
    assert_eq!(builder().events(Causes::NONE).build().unwrap_err(), BuildError::NoCauses);
    let (table, _clock) = crate::support::table::table::<u64>();
    assert_eq!(table.subscribe(0).unwrap_err(), SubscribeError::CapacityZero);
    let both = [
        builder().sweep_by_hand().sweeper(Sweeper::new()),
        builder().sweeper(Sweeper::new()).sweep_by_hand(),
    ];
    for builder in both {
        assert_eq!(builder.build().unwrap_err(), BuildError::SweeperByHand);
    }
    assert!(builder().sweep_by_hand().listener(|_| {}).build().is_ok());
}

#[test]
fn inv_44_a_full_subscription_loses_ends_with_a_count_and_holds_up_no_other_thread() {
    let table: Table =
        build(&ManualClock::new(), |setup| setup.sweep_by_hand().events(Causes::ALL));
    let (mut small, mut large) = (table.subscribe(3).unwrap(), table.subscribe(1000).unwrap());
    for key in 0..100 {
        drop(table.try_acquire(&key, holder(1), SEC).unwrap());
    }
    assert_eq!((small.lost(), large.lost()), (97, 0));
    let first: Vec<u64> = received(&mut small).iter().map(|ended| ended.key).collect();
    assert_eq!(first, [0, 1, 2], "the first ones are kept");
    drop(table.try_acquire(&100, holder(1), SEC).unwrap());
    assert_eq!(small.recv().map(|ended| ended.key), Some(100), "and there is room again");
    assert_eq!((small.lost(), received(&mut large).len()), (97, 101));
    assert!(
        table.subscribe(1000).unwrap().try_recv().is_none(),
        "a subscription begins with the next end"
    );
}

#[test]
fn a_subscription_ends_after_the_last_lease() {
    let table: Table =
        build(&ManualClock::new(), |setup| setup.sweep_by_hand().events(Causes::ALL));
    let mut ends = table.subscribe(10).unwrap();
    let lease = table.try_acquire_owned(&1, holder(1), SEC).unwrap();
    drop(table);
    assert_eq!(
        ends.recv_timeout(Duration::ZERO),
        Err(RecvTimeoutError::Timeout),
        "a lease keeps it"
    );
    drop(lease);
    assert_eq!(ends.recv().map(|ended| ended.key), Some(1));
    assert_eq!(ends.recv(), None);
    assert_eq!(ends.recv_timeout(HOUR), Err(RecvTimeoutError::Closed));
    assert!(ends.try_recv().is_none());
}

#[test]
fn inv_38_reported_keys_are_dropped_once() {
    let census = Census::new();
    let clock = ManualClock::new();
    let table: Table<Odd> = build(&clock, |setup| setup.shards(1).sweep_by_hand().listener(|_| {}));
    let mut full = table.subscribe(2).unwrap();
    let unread = table.subscribe(1000).unwrap();
    let gone = table.subscribe(1000).unwrap();
    for id in 0..2 * SLOTS {
        let lease = table.try_acquire(&Odd::new(id, &census), holder(1), SEC).unwrap();
        if id % 2 == 0 { drop(lease) } else { std::mem::forget(lease) }
    }
    let before = census.alive();
    drop(gone);
    assert_eq!(
        before - census.alive(),
        SLOTS as usize,
        "the ends in a dropped subscription are dropped at once"
    );
    clock.advance(2 * SEC);
    let _ = table.sweep(1).unwrap();
    drop(full.try_recv());
    drop(table);
    drop(unread);
    drop(full);
    census.assert_all_gone();
}

#[test]
fn inv_38_a_key_that_cannot_be_cloned_for_one_reader_is_lost_to_it() {
    let census = Census::new();
    let table: Table<Odd> =
        build(&ManualClock::new(), |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let mut readers = [table.subscribe(10).unwrap(), table.subscribe(10).unwrap()];
    let lease = table.try_acquire(&Odd::new(1, &census), holder(1), SEC).unwrap();
    let clones = AtomicU64::new(0);
    census.plan(move |op, _| {
        // The first clone is for the report itself.
        if op == Op::Clone && clones.fetch_add(1, SeqCst) == 1 {
            planned_panic();
        }
    });
    lease.release().unwrap();
    census.unplan();
    let lost: u64 = readers.iter().map(Subscription::lost).sum();
    let received_count: usize = readers.iter_mut().map(|reader| received(reader).len()).sum();
    assert_eq!((lost, received_count), (1, 1));
    drop((readers, table));
    census.assert_all_gone();
}

#[test]
fn inv_38_a_key_that_panics_when_its_report_is_dropped_does_not_disturb_the_release() {
    let census = Census::new();
    let table: Table<Odd> =
        build(&ManualClock::new(), |setup| setup.shards(1).sweep_by_hand().events(Causes::ALL));
    let mut ends = table.subscribe(10).unwrap();
    let full = table.subscribe(1).unwrap();
    drop(table.try_acquire(&Odd::new(1, &census), holder(1), SEC).unwrap());
    let lease = table.try_acquire(&Odd::new(1, &census), holder(1), SEC).unwrap();
    census.plan(|op, _| {
        if op == Op::Drop {
            planned_panic();
        }
    });
    // The first reader gets a clone. The last has no room, so the release drops the report itself.
    assert_eq!(lease.release(), Ok(()));
    census.unplan();
    assert_eq!((table.stats().releases, received(&mut ends).len(), full.lost()), (2, 2, 1));
    drop((ends, full, table));
    census.assert_all_gone();
}

#[test]
fn inv_37_a_listener_that_panics_is_called_for_the_next_end() {
    let clock = ManualClock::new();
    let calls = Arc::new(AtomicU64::new(0));
    let counts = calls.clone();
    let table: Table = build(&clock, |setup| {
        setup.shards(4).sweep_by_hand().listener(move |ended| {
            counts.fetch_add(1, SeqCst);
            if ended.key % 2 == 0 {
                planned_panic();
            }
        })
    });
    for key in 0..100 {
        let lease = table.try_acquire(&key, holder(1), SEC).unwrap();
        if key < 50 { drop(lease) } else { std::mem::forget(lease) }
    }
    clock.advance(2 * SEC);
    let done = sweep_all(&table, 2);
    assert_eq!((calls.load(SeqCst), done.panics, done.delivered, done.expired), (100, 50, 50, 50));
}

#[test]
fn a_subscription_may_be_dropped_while_ends_are_reported() {
    crate::support::own_process!();
    let census = Census::new();
    let clock = ManualClock::new();
    let table: Table<Odd> =
        build(&clock, |setup| setup.shards(4).sweep_by_hand().events(Causes::ALL));
    let stop = AtomicBool::new(false);
    std::thread::scope(|s| {
        for thread in 0..2 {
            let (table, census, stop) = (&table, &census, &stop);
            spawn_in(s, move || {
                while !stop.load(SeqCst) {
                    let key = Odd::new(thread, census);
                    drop(table.try_acquire(&key, holder(1), SEC));
                }
            });
        }
        for round in 0..rounds(500, 20_000) {
            let mut ends = table.subscribe(1 + round % 5).unwrap();
            for _ in 0..round % 7 {
                let _ = ends.try_recv();
            }
        }
        stop.store(true, SeqCst);
    });
    // A tiny page is used up by some twenty grants, and keeps its keys until it is used again.
    let in_pages = if cfg!(leasehold_tiny) { table.stats().grants as usize / 4 } else { 0 };
    let known = table.resource_count() + in_pages;
    assert!(census.alive() < known + 200, "{} keys are kept without need", census.alive());
    drop(table);
    census.assert_all_gone();
}

/// Lets threads grant, renew, release, take over and revoke, while a sweeper ends expired leases.
fn race(seed: u64) {
    let heard = Arc::new(AtomicU64::new(0));
    let hears = heard.clone();
    let table = LeaseTable::<u64>::builder()
        .shards(4)
        .listener(move |_| _ = hears.fetch_add(1, SeqCst))
        .sweeper(Sweeper::new().interval(Duration::from_micros(50)))
        .build()
        .unwrap();
    let mut ends = table.subscribe(2 * 4 * 4000).unwrap();
    std::thread::scope(|s| {
        for thread in 1..=4 {
            let table = &table;
            spawn_in(s, move || {
                let mut rng = Rng::with_seed(seed << 8 | thread);
                for _ in 0..4000 {
                    let (key, term) = (rng.u64(..2 * SLOTS), micros(20 + rng.of_bits(12)));
                    let Ok(lease) = table.try_acquire(&key, holder(thread), term) else { continue };
                    match rng.u64(..5) {
                        0 => std::mem::forget(lease),
                        1 => drop((lease.renew(2 * term), table.revoke(&key, Revoke::Now), lease)),
                        2 => std::mem::forget(table.try_acquire(&key, holder(thread), term)),
                        3 => drop((table.revoke(&key, Revoke::After(term / 2)), lease)),
                        _ => drop(lease),
                    }
                }
            });
        }
    });
    let grants = table.stats().grants;
    let (mut tokens, give_up) = (HashSet::new(), Instant::now() + Duration::from_secs(120));
    while (tokens.len() as u64) < grants || heard.load(SeqCst) < grants {
        if let Ok(ended) = ends.recv_timeout(Duration::from_millis(100)) {
            assert!(tokens.insert((ended.key, ended.token)), "{ended:?} ended twice");
        }
        assert!(Instant::now() < give_up, "{} of {grants} ends were received", tokens.len());
    }
    assert!(ends.try_recv().is_none());
    assert_eq!((heard.load(SeqCst), ends.lost()), (grants, 0));
}

#[test]
fn racing_threads_leave_one_end_for_each_grant() {
    for_seeds(rounds(3, 50), race);
}
