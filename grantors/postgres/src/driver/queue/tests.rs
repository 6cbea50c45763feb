//! Real leases submit the requests, and the tests act as the driver.

use std::cell::Cell;

use futures_util::FutureExt;
use leasehold::clock::ManualClock;
use leasehold::grantor::Grantor;
use leasehold::table::LeaseTable;
use leasehold::{Acquire, Holder, Lease, Leases, Token};

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);

thread_local! {
    static VISITS: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn count_visit() {
    VISITS.set(VISITS.get() + 1);
}

struct Submitter(Arc<SharedQueue<String>>);

impl Grantor<String> for Submitter {
    fn submit(&self, request: Request<String>) {
        self.0.submit(Entry::new(request.key().as_str().into(), request));
    }

    fn timing(&self) -> Timing {
        timing()
    }

    fn lists(&self) -> bool {
        true
    }
}

fn timing() -> Timing {
    Timing::new(HOUR).unwrap()
}

struct World {
    queue: Arc<SharedQueue<String>>,
    leases: Leases,
    me: Holder,
    /// Advances the clock of the leases, which then submit what is due.
    pass: Box<dyn Fn(Duration)>,
}

impl World {
    fn new() -> Self {
        let clock = ManualClock::new();
        let table = LeaseTable::<String>::builder().clock(clock.clone()).sweep_by_hand();
        let table = table.build().unwrap();
        let queue = SharedQueue::new(timing());
        let leases = Leases::with_table(Submitter(queue.clone()), table.clone());
        let pass = Box::new(move |time| {
            clock.advance(time);
            while table.sweep(100).unwrap().more {}
        });
        Self { queue, me: leases.holder("ann", HOUR), leases, pass }
    }

    fn ask(&self, key: impl ToString) -> Acquire<String> {
        let mut request = self.me.acquire(key.to_string());
        assert!((&mut request).now_or_never().is_none());
        request
    }

    fn hold(&self, key: usize) -> Lease {
        let request = self.ask(key);
        let Request::Ask(ask) = self.take().remove(0).request else { panic!("it asks first") };
        ask.granted(Token::new(1).unwrap(), timing().keeps());
        request.wait().unwrap()
    }

    fn take_up_to(&self, others: usize) -> Vec<Entry<String>> {
        let mut queue = self.queue.lock();
        queue.park();
        queue.take(Limits { others, ..Limits::WIDEST }, Instant::now())
    }

    fn take(&self) -> Vec<Entry<String>> {
        self.take_up_to(Limits::WIDEST.others)
    }

    /// Responds as a server on which another process holds all keys.
    fn respond(&self, batch: Vec<Entry<String>>, poll: Duration) {
        for mut entry in batch {
            if let Request::Release(release) = entry.request {
                self.queue.lock().forget(release.id().get());
                self.queue.lock().hurry(&entry.key, 1);
                release.released();
            } else {
                entry.note_response();
                entry.wait(poll, HOUR);
                self.queue.put_back(entry);
            }
        }
    }

    fn len(&self) -> usize {
        self.queue.lock().entries.len()
    }

    fn assert_empty(&self) {
        assert_eq!(self.leases.close().now_or_never(), Some(Ok(())));
        let mut queue = self.queue.lock();
        assert_eq!(queue.park(), None);
        assert!(queue.entries.is_empty() && queue.sent.is_empty());
        assert!(queue.waiters.is_empty() && queue.releasing.is_empty());
    }
}

#[test]
fn without_a_driver_the_queue_holds_only_live_requests() {
    let world = World::new();
    for _ in 0..5 {
        let _live: Vec<_> = (0..1_000).map(|key| world.ask(key % 7)).collect();
        (world.pass)(HOUR * 2);
        assert_eq!(world.len(), 1_000);
    }
    world.assert_empty();
}

#[test]
fn a_late_renewal_does_not_replace_a_release() {
    for is_in_flight in [false, true] {
        let world = World::new();
        let lease = world.hold(0);
        // A thread makes a renewal, and is preempted before it submits it.
        (world.pass)(HOUR / 3);
        let renewal = world.take().remove(0);
        assert!(renewal.lane == Lane::Renewal);
        drop(lease);
        let in_flight = if is_in_flight { world.take() } else { Vec::new() };
        world.queue.submit(renewal);
        for busy in in_flight {
            world.queue.put_back(busy);
        }

        let batch = world.take();
        assert!(matches!(&batch[..], [only] if only.is_release()), "in flight: {is_in_flight}");
        world.respond(batch, HOUR);
        world.assert_empty();
    }
}

#[test]
fn abandoned_queries_expire_without_a_driver() {
    let world = World::new();
    let query = || {
        for _ in 0..100 {
            assert!(world.leases.owner("a").now_or_never().is_none());
            assert!(world.leases.list("a").now_or_never().is_none());
        }
    };
    query();
    assert_eq!(world.len(), 200);
    world.queue.lock().query_ttl = Duration::ZERO;
    query();
    assert_eq!(world.len(), 2);
    world.queue.expire(1);
    world.assert_empty();
}

#[test]
fn every_lane_gets_a_share_when_all_are_backlogged() {
    let world = World::new();
    let mut held: Vec<_> = (0..4_000).map(|key| world.hold(key)).collect();
    let _asks: Vec<_> = (0..1_000).map(|_| world.ask("hot")).collect();
    for _ in 0..1_000 {
        assert!(world.leases.owner("hot").now_or_never().is_none());
    }
    held.truncate(2_000);
    (world.pass)(HOUR / 3);
    let shares = || {
        let batch = world.take();
        let count = |lane| batch.iter().filter(|entry| entry.lane == lane).count();
        [Lane::Renewal, Lane::Release, Lane::Lookup, Lane::Ask].map(count)
    };
    assert_eq!(shares(), [1_000, 94, 15, 16]);
    assert_eq!(shares(), [1_000, 750, 125, 125]);
}

#[test]
fn a_listing_waits_for_earlier_releases_but_not_for_later_ones() {
    let world = World::new();
    let mut held: Vec<_> = (0..4).map(|key| world.hold(key)).collect();
    held.truncate(2);
    assert!(world.leases.list("").now_or_never().is_none());
    held.clear();
    for expected in [0, 1] {
        world.respond(world.take_up_to(1), HOUR);
        let listings = world.queue.lock().take_listings(1, Instant::now());
        assert_eq!(listings.len(), expected);
    }
}

#[test]
fn only_the_first_waiter_for_a_key_polls() {
    let world = World::new();
    let mut waiters: Vec<_> = (0..6).map(|number| world.ask(number % 2)).collect();
    let turn = || {
        let batch = world.take();
        let numbers: Vec<_> = batch.iter().map(|entry| entry.number).collect();
        world.respond(batch, Duration::ZERO);
        numbers
    };
    assert_eq!(turn().len(), 6);
    assert_eq!(turn(), [1, 2]);
    drop(waiters.remove(0));
    // The release, and the one extra poll that it causes.
    turn();
    turn();
    assert_eq!(turn(), [2, 3]);
}

#[test]
fn the_visits_per_request_do_not_grow_with_the_backlog() {
    for backlog in [500, 5_000] {
        let world = World::new();
        let serve = || {
            while world.queue.lock().park().is_some_and(|due| due <= Instant::now()) {
                world.respond(world.take_up_to(10), HOUR);
            }
        };
        VISITS.set(0);
        let mut waiters: Vec<_> = (0..backlog).map(|_| world.ask("hot")).collect();
        serve();
        // Half of them give up, while the other half is due.
        waiters.truncate(backlog / 2);
        let ids: Vec<_> = world.queue.lock().entries.keys().copied().collect();
        for id in ids {
            world.queue.lock().advance(id, Instant::now());
        }
        serve();
        assert!(VISITS.get() < 10 * backlog, "{} visits for {backlog}", VISITS.get());
    }
}

/// Requests begin, are repeated and are withdrawn at random, also while a statement is in flight. Statements and
/// responses get lost.
#[test]
fn the_server_sees_each_key_in_order_and_releases_exactly_what_was_sent() {
    for seed in 0..50 {
        let mut random = fastrand::Rng::with_seed(seed);
        let world = World::new();
        let mut live = Vec::new();
        let mut sent = BTreeSet::new();
        let mut arrived = BTreeSet::new();
        let mut waiting = BTreeSet::new();
        let mut last_numbers = BTreeMap::new();
        // For each request: the releases of its key that were queued when it began.
        let mut prerequisites = BTreeMap::new();
        for turn in 0.. {
            let batch = world.take_up_to(random.usize(1..9));
            sent.extend(batch.iter().filter(|entry| entry.is_ask()).map(Entry::id));
            let arrives = random.u8(..5) > 0;
            for entry in batch.iter().filter(|_| arrives) {
                if entry.is_release() {
                    assert!(sent.contains(&entry.id()), "seed {seed}: a needless release");
                    waiting.remove(&entry.id());
                    continue;
                }
                waiting.insert(entry.id());
                if arrived.insert(entry.id()) {
                    let previous = last_numbers.insert(entry.key.clone(), entry.number);
                    assert!(previous < Some(entry.number), "seed {seed}: not FIFO");
                    let is_next = waiting.is_disjoint(&prerequisites[&entry.number]);
                    assert!(is_next, "seed {seed}: it has overtaken a release");
                }
            }

            if turn >= 60 {
                live.clear();
            } else if random.u8(..8) == 0 {
                live.retain(|_| random.bool());
            } else if random.u8(..8) == 0 && !world.queue.lock().has_releases() {
                (world.pass)(HOUR * 2);
            } else {
                for _ in 0..random.u8(..10) {
                    let key = random.u8(..3).to_string();
                    live.push(world.ask(&key));
                    let queue = world.queue.lock();
                    let ahead =
                        queue.entries.values().filter(|it| it.is_release() && *it.key == key);
                    prerequisites.insert(queue.last_number, ahead.map(Entry::id).collect());
                }
            }

            if !arrives || random.u8(..5) == 0 {
                batch.into_iter().for_each(|entry| world.queue.put_back(entry));
            } else {
                world.respond(batch, HOUR);
            }
            if turn >= 60 && world.len() == 0 {
                break;
            }
        }
        assert!(waiting.is_empty(), "seed {seed}: a request was not withdrawn");
        world.assert_empty();
    }
}

#[test]
fn slow_requests_neither_shrink_nor_slow_the_batches_of_renewals() {
    let world = World::new();
    let _held: Vec<_> = (0..3_001).map(|key| world.hold(key)).collect();
    let _slow: Vec<_> = (0..2_000).map(|key| world.ask(format!("slow {key}"))).collect();
    let take = |limits| world.queue.lock().take(limits, Instant::now());
    let asks = |batch: &[Entry<String>]| batch.iter().filter(|entry| entry.is_ask()).count();
    (world.pass)(timing().keeps() / 2);
    let mut limits = Limits::WIDEST;
    let failed = take(limits);
    limits.shrink(&failed);

    let first = take(limits);
    limits.grow(&first);
    let second = take(limits);
    assert_eq!(first.len() - asks(&first), Limits::WIDEST.renewals);
    assert!(asks(&first) < asks(&failed) && asks(&second) == asks(&first));

    // The last renewal fails alone.
    let alone = take(Limits { others: 0, ..limits });
    limits.shrink(&alone);
    assert_eq!((alone.len(), limits.renewals), (1, 1));
}

#[test]
fn a_query_from_a_paused_runtime_is_stamped_by_the_real_clock() {
    let world = World::new();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let _owner = runtime.unwrap().block_on(async {
        tokio::time::advance(HOUR).await;
        let mut owner = Box::pin(world.leases.owner("a"));
        assert!((&mut owner).now_or_never().is_none());
        Some(owner)
    });
    assert_eq!(world.take().len(), 1);
}
