//! Long calls and waits as they are on a real clock: with a distant deadline, strikes and probes.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use leasehold::clock::ManualClock;
use leasehold::table::LeaseTable;
use leasehold::{Cause, Leases, Lost, Watch};
use support::erased::on_clock;
use support::pausing::{Pausing, has_paused, pause_at};
use support::schedules::{Draw, for_each_seed};
use support::{DISTANT_TIERS, Flag, LIMIT, RECLAIMED, TERM, TICK, Task, Tier, World};

use super::script::held::{Asking, Held, ask, block, with_lease};
use super::script::{Kind, Limit};

const YEAR: Duration = Duration::from_secs(365 * 86_400);
/// A pause that a lease in the table survives too.
const DAY: Duration = Duration::from_secs(86_400);

/// The first probe has come so long after a request.
const FIRST_PROBE: Duration = Duration::from_secs(17);

/// A channel. Like tokio's, it keeps its waker when the receiver is dropped.
#[derive(Clone, Default)]
struct Inbox {
    messages: Rc<Cell<u32>>,
    waker: Rc<RefCell<Option<Waker>>>,
}

impl Inbox {
    fn send(&self) {
        self.messages.set(self.messages.get() + 1);
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn recv(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            let Some(left) = self.messages.get().checked_sub(1) else {
                self.waker.replace(Some(cx.waker().clone()));
                return Poll::Pending;
            };
            self.messages.set(left);
            Poll::Ready(())
        })
    }
}

/// A task that receives messages until its lease is lost. It runs only when a test says so.
struct Actor {
    task: Task<'static, Lost>,
    inbox: Inbox,
    watch: Watch<u64>,
}

impl Actor {
    fn new(mut held: Held<u64>) -> Self {
        let watch = held.as_lease().watch();
        let inbox = Inbox::default();
        let own = inbox.clone();
        let task = Task::waiting(async move {
            loop {
                if let Err(lost) = with_lease!(&mut held, it => it.renew_until(own.recv()).await) {
                    return lost;
                }
            }
        });
        Self { task, inbox, watch }
    }

    /// Lets time pass while the executor is healthy. Returns how often the task was woken.
    fn run_for(&mut self, world: &World, time: Duration) -> usize {
        let mut wake_ups = 0;
        for _ in 0..time.as_secs() {
            world.jump(Duration::from_secs(1));
            wake_ups += usize::from(self.task.is_woken());
            assert_eq!(self.task.run(), None);
        }
        wake_ups
    }
}

/// A kind of lease on key 1, with nobody else able to get it.
struct Case {
    world: World,
    kind: Kind,
    _other_permit: Option<Held<u64>>,
}

impl Case {
    fn hold(&self) -> Held<u64> {
        block(&self.world.holder("ann"), 1, self.kind, Limit::IfFree).unwrap().remove(0)
    }

    fn request(&self) -> Asking<u64> {
        let kind = if self.kind == Kind::Shared { Kind::Exclusive } else { self.kind };
        ask(&self.world.holder("bob"), 1, kind, Limit::Unlimited)
    }

    /// Returns the time until a task is ready, to a 48th of a term.
    fn time_until<T>(&self, task: &mut Task<'_, T>) -> Duration {
        let mut time = Duration::ZERO;
        while task.run().is_none() {
            assert!(time < TERM * 10, "it is never ready");
            self.world.jump(TERM / 48);
            time += TERM / 48;
        }
        time
    }
}

fn for_each_case(test: impl Fn(&Case)) {
    for tier in DISTANT_TIERS {
        for kind in [Kind::Plain, Kind::Permit, Kind::Shared, Kind::Exclusive] {
            println!("{tier:?}, {kind:?}");
            let mut case = Case { world: World::of(tier), kind, _other_permit: None };
            if let Kind::Permit = kind {
                let mut other = case.hold();
                with_lease!(&mut other, it => it.renew_for(Duration::MAX).map(drop)).unwrap();
                case._other_permit = Some(other);
            }
            test(&case);
        }
    }
}

#[test]
fn an_idle_lease_costs_nothing_and_survives_any_pause() {
    for_each_case(|case| {
        let mut actor = Actor::new(case.hold());
        assert_eq!(actor.run_for(&case.world, TERM * 5), 0);
        assert!(case.world.leases.sweep().is_none_or(|next| next > DAY));
        case.world.jump(DAY);
        assert_eq!(actor.watch.remaining(), LIMIT);
        assert!(case.world.leases.holdings().iter().all(|it| it.remaining == LIMIT));
        assert_eq!(case.world.leases.stats().renewals, 0);

        actor.inbox.send();
        assert_eq!(actor.task.run(), None);
        let stats = case.world.leases.stats();
        assert_eq!((stats.renewals, stats.renewal_remaining.count()), (1, 0));
    });
}

#[test]
fn a_call_keeps_its_lease_for_its_limit_and_no_longer() {
    for limit in [TERM / 4, TERM / 3 + TICK, TERM, TERM * 7 / 2] {
        for_each_case(|case| {
            let mut held = case.hold();
            let mut waiter = Task::waiting(case.request());
            with_lease!(&mut held, it => it.renew_for(limit).map(drop)).unwrap();
            case.world.jump(limit);
            assert!(held.as_lease().check().is_ok() && waiter.run().is_none());
            case.world.jump(RECLAIMED);
            assert!(waiter.run().is_some());
        });
    }
}

#[test]
fn an_expired_lease_is_not_revived_by_a_call() {
    for_each_case(|case| {
        let mut held = case.hold();
        case.world.clock.advance(LIMIT);
        let renewed = with_lease!(&mut held, it => it.renew_for(Duration::MAX).map(drop));
        assert_eq!(renewed.unwrap_err().cause, Cause::Expired);
    });
}

#[test]
fn a_hang_after_a_call_is_found_for_waiters_and_watchers() {
    for (is_waited, is_watched) in [(true, false), (false, true)] {
        for_each_case(|case| {
            let mut held = case.hold();
            with_lease!(&mut held, it => it.renew_for(Duration::MAX).map(drop)).unwrap();
            let mut waiter = is_waited.then(|| Task::waiting(case.request()));
            let mut watcher = is_watched.then(|| Task::waiting(held.as_lease().ended()));
            case.world.pass(TERM * 3);
            with_lease!(&mut held, it => it.renew().map(drop)).unwrap();
            if let Some(watcher) = &mut watcher {
                assert_eq!(case.time_until(watcher), LIMIT);
            }
            if let Some(waiter) = &mut waiter {
                assert_eq!(case.time_until(waiter), RECLAIMED + TERM / 48);
            }
        });
    }
}

/// A check that was set for a distant deadline is no check for the deadline that follows.
#[test]
fn a_watcher_finds_a_hang_after_an_idle_time() {
    for first_step in [Duration::ZERO, LIMIT - TICK] {
        for_each_case(|case| {
            let mut held = case.hold();
            // A lease that a scan finds nearly expired gets a timer in the index too.
            let earlier = Task::waiting(held.as_lease().ended());
            case.world.jump(first_step);
            with_lease!(&mut held, it => it.renew_for(Duration::MAX).map(drop)).unwrap();
            case.world.pass(TERM * 2);
            drop(earlier);
            with_lease!(&mut held, it => it.renew().map(drop)).unwrap();
            assert_eq!(case.time_until(&mut Task::waiting(held.as_lease().ended())), LIMIT);
        });
    }
}

#[test]
fn run_cancels_work_that_hangs_after_an_idle_time() {
    for_each_case(|case| {
        let mut held = case.hold();
        let inbox = Inbox::default();
        let mut actor = Task::waiting(async {
            with_lease!(&mut held, it => {
                it.run(async |_| inbox.recv().await).await.unwrap();
                it.renew_until(inbox.recv()).await.unwrap();
                it.run(async |_| pending::<()>().await).await.unwrap_err()
            })
        });
        for idle in [Duration::ZERO, TERM * 2] {
            case.world.pass(idle);
            inbox.send();
            assert!(actor.run().is_none());
        }
        assert_eq!(case.time_until(&mut actor), LIMIT);
    });
}

#[test]
fn a_slow_step_before_a_long_call_is_measured() {
    for_each_case(|case| {
        let mut held = case.hold();
        case.world.jump(TERM * 3 / 4);
        with_lease!(&mut held, it => it.renew_for(TERM * 5).map(drop)).unwrap();
        let samples = case.world.leases.stats().renewal_remaining;
        assert_eq!((samples.count(), samples.sum()), (1, LIMIT - TERM * 3 / 4));
    });
}

#[test]
fn a_task_that_does_not_run_after_its_event_loses_its_lease() {
    for_each_case(|case| {
        let mut actor = Actor::new(case.hold());
        let mut ended = Task::waiting(actor.watch.ended());
        case.world.pass(TERM * 2);
        actor.inbox.send();
        let time = case.time_until(&mut ended);
        assert!((TERM..=LIMIT).contains(&time), "{time:?}");
        // The holder still stops a margin before the key is free.
        let mut waiter = Task::waiting(case.request());
        assert!(case.time_until(&mut waiter) >= RECLAIMED - LIMIT);
        assert_eq!(actor.task.run().unwrap().cause, Cause::Expired);
        assert_eq!(actor.inbox.messages.get(), 1, "the message stays for the next holder");
    });
}

#[test]
fn a_pause_between_an_event_or_a_probe_and_its_poll_costs_no_lease() {
    for is_probed in [false, true] {
        for_each_case(|case| {
            let mut actor = Actor::new(case.hold());
            let _waiter = is_probed.then(|| Task::waiting(case.request()));
            if !is_probed {
                actor.inbox.send();
            }
            let is_woken = |_| {
                case.world.jump(TERM / 48);
                actor.task.is_woken()
            };
            assert!((0..48).any(is_woken));
            case.world.jump(DAY);
            case.world.pass(TERM / 4);
            assert!(actor.task.run().is_none() && actor.watch.check().is_ok());
        });
    }
}

#[test]
fn a_blocked_executor_loses_its_key_to_a_request_within_three_terms() {
    for arrival in (0..12).map(|sixths| TERM / 6 * sixths) {
        // The request comes that long after the block.
        for_each_case(|case| {
            let _actor = Actor::new(case.hold());
            case.world.pass(arrival);
            assert!(case.time_until(&mut Task::waiting(case.request())) < TERM * 3);
        });
        // The request comes first, even before the wait, and the block that long after it.
        for_each_case(|case| {
            let held = case.hold();
            let mut waiter = Task::waiting(case.request());
            let mut actor = Actor::new(held);
            actor.run_for(&case.world, arrival);
            let time = case.time_until(&mut waiter);
            assert!((RECLAIMED..TERM * 3).contains(&time), "{time:?}");
        });
    }
}

#[test]
fn a_request_with_a_short_timeout_finds_a_blocked_executor_too() {
    for_each_case(|case| {
        let actor = Actor::new(case.hold());
        drop(Task::waiting(case.request()));
        case.world.pass(TERM * 2);
        assert!(actor.watch.check().is_err());
    });
}

/// The task's last poll is older than the request, so it says nothing about the executor since.
#[test]
fn a_request_that_times_out_just_after_a_poll_finds_a_blocked_executor() {
    for_each_case(|case| {
        let mut actor = Actor::new(case.hold());
        let first = Task::waiting(case.request());
        actor.run_for(&case.world, TERM / 4);
        drop(first);
        actor.inbox.send();
        assert_eq!(actor.task.run(), None);
        drop(Task::waiting(case.request()));
        case.world.pass(TERM * 2);
        assert!(actor.watch.check().is_err());
    });
}

#[test]
fn a_poll_after_a_request_that_has_timed_out_replaces_its_probe() {
    for_each_case(|case| {
        let mut actor = Actor::new(case.hold());
        drop(Task::waiting(case.request()));
        for _ in 0..3 {
            assert_eq!(actor.run_for(&case.world, TERM / 4), 0);
            assert_eq!(actor.task.poll(), None);
        }
        assert_eq!(actor.run_for(&case.world, TERM * 3), 0);
    });
}

#[test]
fn a_cancelled_wait_keeps_no_waker_of_its_task() {
    /// Like a timer, this drops its waker when it is dropped.
    async fn sleep() {
        let mut kept = None;
        poll_fn(|cx| {
            kept.replace(cx.waker().clone());
            Poll::<()>::Pending
        })
        .await;
    }
    for tier in support::ALL_TIERS {
        for is_wanted in [false, true] {
            let world = World::of(tier);
            let mut lease = world.acquire("ann", 1);
            let _standby = is_wanted.then(|| Task::waiting(world.holder("bob").acquire(1)));
            let wakes = Arc::new(support::Wakes::default());
            Task::new(lease.renew_until(sleep())).poll_with(&wakes.clone().into());
            if is_wanted {
                // The sweeper has the wait on a list until its next round.
                world.pass(TERM / 8);
            }
            assert_eq!(Arc::strong_count(&wakes), 1, "{tier:?}, {is_wanted}");
        }
    }
}

#[test]
fn each_request_that_times_out_gets_its_probe() {
    for outlasts_its_probe in [false, true] {
        for_each_case(|case| {
            let mut actor = Actor::new(case.hold());
            let first = outlasts_its_probe.then_some(Task::waiting(case.request()));
            assert_eq!(actor.run_for(&case.world, FIRST_PROBE), 1);
            drop(first);
            // The executor is blocked from here on.
            drop(Task::waiting(case.request()));
            case.world.pass(TERM * 9 / 4);
            assert!(actor.watch.check().is_err());
        });
    }
}

#[test]
fn a_message_wakes_a_task_that_has_polled_its_wait_once_and_dropped_it() {
    for tier in DISTANT_TIERS.into_iter().chain(support::TIERS) {
        let world = World::of(tier);
        let mut lease = world.acquire("ann", 1);
        let inbox = Inbox::default();
        let mut task = Task::waiting(poll_fn(|cx| pin!(lease.renew_until(inbox.recv())).poll(cx)));
        inbox.send();
        assert_eq!(task.run(), Some(Ok(())));
    }
}

#[test]
fn a_shard_whose_worker_is_on_a_blocked_executor_is_delivered_again() {
    let world = World::of(Tier::Distant);
    let shards = leasehold::shards::Shards::with_leases(1, world.leases.clone());
    let mut ann = shards.member("ann", TERM);
    let _worker = Actor::new(Held::Plain(ann.recv_timeout(Duration::ZERO).unwrap()));
    let mut receiving = Task::waiting(ann.recv_async());
    let mut is_delivered = || {
        world.jump(TERM / 16);
        receiving.run().is_some()
    };
    assert!((0..48).any(|_| is_delivered()));
}

#[test]
fn an_heir_is_probed_for_the_requests_behind_it() {
    for_each_case(|case| {
        let first = block(&case.world.holder("ann"), 1, case.kind, Limit::IfFree);
        let mut heir = Task::waiting(case.request());
        let mut last = Task::waiting(case.request());
        drop(first);
        let _actor = Actor::new(heir.run().unwrap().unwrap().remove(0));
        assert!(case.time_until(&mut last) < TERM * 3);
    });
}

#[test]
fn a_healthy_task_is_probed_once_per_term_while_a_request_is_queued() {
    for_each_case(|case| {
        let mut actor = Actor::new(case.hold());
        for _ in 0..2 {
            let mut waiter = Task::waiting(case.request());
            assert_eq!(actor.run_for(&case.world, TERM * 10), 10);
            assert!(waiter.run().is_none());
            drop(waiter);
            assert_eq!(actor.run_for(&case.world, TERM * 10), 0);
        }
    });
}

#[test]
fn timers_probe_nothing_on_a_manual_clock() {
    let world = World::with_timers();
    let mut actor = Actor::new(Held::Plain(world.acquire("ann", 1)));
    let _waiter = Task::waiting(world.holder("bob").acquire(1));
    assert_eq!(actor.run_for(&world, TERM * 5), 0);
}

#[test]
fn a_revocation_or_an_end_interrupts_a_wait() {
    for_each_case(|case| {
        let mut actor = Actor::new(case.hold());
        let _reply = case.world.leases.revoke_all(TERM * 2);
        let lost = actor.task.run().unwrap();
        assert_eq!((lost.cause, lost.left()), (Cause::Revoked, TERM * 2));
    });
    for tier in DISTANT_TIERS {
        let world = World::of(tier);
        let ann = world.holder("ann");
        let mut taken = Actor::new(Held::Plain(ann.acquire(1).wait().unwrap()));
        let mut ended = Actor::new(Held::Plain(ann.reacquire(1).wait().unwrap()));
        assert_eq!(taken.task.run().unwrap().cause, Cause::Taken);
        ann.end();
        assert_eq!(ended.task.run().unwrap().cause, Cause::HolderEnded);
        assert!(world.is_free(1));
    }
}

#[test]
fn a_waker_that_outlives_its_wait_lease_or_leases_harms_nothing() {
    for tier in DISTANT_TIERS {
        let world = World::of(tier);
        let ann = world.holder("ann");
        let inbox = Inbox::default();
        let mut lease = ann.acquire(1).wait().unwrap();
        drop(Task::waiting(lease.renew_until(inbox.recv())));
        let stale = inbox.waker.take().unwrap();

        // During a later call, and before a later wait.
        lease.renew_for(TERM * 10).unwrap();
        stale.wake_by_ref();
        world.pass(TERM * 9);
        let task = Task::waiting(lease.renew_until(pending::<()>()));
        assert!(!task.is_woken());
        drop(task);

        // During a wait of the next lease in the slot.
        drop(lease);
        let mut next = Actor::new(Held::Plain(ann.acquire(1).wait().unwrap()));
        stale.wake_by_ref();
        assert_eq!(next.run_for(&world, TERM * 3), 0);
        drop((next, ann, world));
        stale.wake();
    }
}

#[test]
fn a_waker_that_panics_when_the_sweeper_drops_it_hides_no_other_hang() {
    struct PanicsOnDrop;
    #[expect(clippy::manual_noop_waker, reason = "its destructor acts")]
    impl std::task::Wake for PanicsOnDrop {
        fn wake(self: Arc<Self>) {}
    }
    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            std::panic::resume_unwind(Box::new("a waker's destructor"));
        }
    }
    let world = World::of(Tier::Distant);
    let hung = Actor::new(Held::Plain(world.acquire("ann", 1)));
    hung.inbox.send();

    // The request lists this relay, so the sweeper has its last reference.
    let mut lease = world.acquire("ann", 2);
    let mut wait = Task::new(lease.renew_until(pending::<()>()));
    wait.poll_with(&Arc::new(PanicsOnDrop).into());
    drop(Task::waiting(world.holder("bob").acquire(2)));
    drop(wait);
    drop(lease);
    world.pass(TERM * 2);
    assert!(hung.watch.check().is_err());
}

#[test]
fn a_wait_in_the_table_outlasts_the_longest_term() {
    let clock = ManualClock::new();
    let table = LeaseTable::builder().shards(1).clock(clock.clone()).max_term(TERM * 4);
    let table = table.sweep_by_hand().build().unwrap();
    let world = World {
        leases: Leases::with_distant_deadlines(&table, false),
        clock,
        table,
        tier: Tier::DistantInTable,
    };
    let mut actor = Actor::new(Held::Plain(world.acquire("ann", 1)));
    let mut calling = world.acquire("ann", 2);
    calling.renew_for(TERM * 20).unwrap();
    assert_eq!(actor.run_for(&world, TERM * 20), 0);
    assert!(actor.watch.check().is_ok() && calling.check().is_ok());

    // The timer does not keep a lease whose task has stopped waiting.
    let mut hung = world.acquire("ann", 3);
    drop(Task::waiting(hung.renew_until(pending::<()>())));
    world.pass(RECLAIMED + TICK);
    assert!(world.is_free(2) && world.is_free(3));
    world.pass(TERM * 4);
    assert!(hung.check().is_err() && actor.watch.check().is_ok());
}

#[test]
fn a_wait_in_the_table_fails_after_a_jump_beyond_the_longest_term() {
    for is_swept in [true, false] {
        let world = World::of(Tier::DistantInTable);
        let mut actor = Actor::new(Held::Plain(world.acquire("ann", 1)));
        world.clock.advance(DAY * 14);
        if is_swept {
            world.sweep();
        } else {
            actor.inbox.send();
        }
        assert_eq!(actor.task.run().unwrap().cause, Cause::Expired);
        assert_eq!(actor.inbox.messages.get(), u32::from(!is_swept));
    }
}

#[test]
fn a_long_call_may_ask_for_the_deadline_that_it_has() {
    for tier in DISTANT_TIERS {
        let world = World::of(tier);
        let mut lease = world.acquire("ann", 1);
        for limit in [TERM * 2, TERM * 2, Duration::MAX, Duration::MAX] {
            assert_eq!(lease.renew_for(limit), Ok(lease.token()));
        }
        world.jump(DAY);
        assert!(lease.check().is_ok());
    }
}

#[test]
fn a_member_on_a_blocked_executor_loses_its_shards() {
    let world = World::of(Tier::Distant);
    let shards = leasehold::shards::Shards::with_leases(1, world.leases.clone());
    // The shard belongs to the second place.
    let mut bob = shards.member("bob", TERM);
    drop(bob.recv_timeout(Duration::ZERO).unwrap());
    let mut ann = shards.member("ann", TERM);
    let mut shard = ann.recv_timeout(Duration::ZERO).unwrap();
    shard.renew_for(Duration::MAX).unwrap();
    let mut standby = Task::waiting(bob.recv_async());
    let mut receiving = Task::waiting(ann.recv_async());
    for _ in 0..12 {
        world.jump(TERM / 2);
        assert!(receiving.run().is_none() && standby.run().is_none() && shard.check().is_ok());
    }
    let mut moves = || {
        world.jump(TERM / 16);
        standby.run().is_some()
    };
    // Three terms, and the drain limit of one.
    assert!((0..64).any(|_| moves()));
}

#[test]
fn a_request_for_several_keys_keeps_the_first_unless_its_executor_is_blocked() {
    for tier in DISTANT_TIERS {
        let world = World::of(tier);
        let mut second = world.acquire("cat", 2);
        second.renew_for(Duration::MAX).unwrap();
        let mut several = Task::waiting(world.holder("ann").acquire_all([1, 2]));
        let mut waiter = Task::waiting(world.holder("bob").acquire(1));
        for time in [TERM / 4, DAY].repeat(10) {
            world.jump(time);
            assert!(several.run().is_none() && waiter.run().is_none());
        }
        world.pass(TERM * 3);
        assert!(waiter.is_woken());
    }
}

#[test]
fn futures_are_woken_in_the_order_in_which_they_began_to_watch() {
    let world = World::new();
    let lease = world.acquire("ann", 1);
    let (sender, woken) = support::channel::channel();
    let watch = |number: u32| {
        struct Sends(support::channel::Sender<u32>, u32);
        impl std::task::Wake for Sends {
            fn wake(self: Arc<Self>) {
                self.0.send(self.1).unwrap();
            }
        }
        let mut task = Task::new(lease.ended());
        task.poll_with(&Arc::new(Sends(sender.clone(), number)).into());
        task
    };
    let (first, _second) = (watch(1), watch(2));
    drop(first);
    let _others = [3, 4, 5].map(watch);
    drop(lease);
    assert_eq!(Vec::from_iter(woken.try_iter()), [2, 3, 4, 5]);
}

/// Runs `test` for each reading of the clock in turn, until it returns that its thread has not made so many.
fn with_each_pause(test: impl Fn(&Leases<u64>, &ManualClock, u32) -> bool) {
    for has_fast_path in [true, false] {
        let has_reading = |reading: &u32| {
            let clock = ManualClock::new();
            let table = on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap();
            test(&Leases::with_distant_deadlines(&table, has_fast_path), &clock, *reading)
        };
        assert!((0..).take_while(has_reading).count() > 0);
    }
}

/// Lets time pass in steps of an eighth of a term, with `step` after each sweep.
fn pass(leases: &Leases<u64>, clock: &ManualClock, terms: u32, mut step: impl FnMut()) {
    for _ in 0..8 * terms {
        clock.advance(TERM / 8);
        leases.sweep();
        step();
    }
}

#[test]
fn a_sender_or_a_sweeper_that_is_paused_at_any_reading_costs_no_lease() {
    with_each_pause(|leases, clock, reading| {
        let held = leases.holder("ann", TERM).acquire(1).wait().unwrap();
        let mut actor = Actor::new(Held::Plain(held));
        let mut waiter = Task::waiting(leases.holder("bob", TERM).acquire(1));
        let paused = clock.clone();
        pause_at(reading, move || paused.advance(DAY));
        actor.inbox.send();
        for _ in 0..2 {
            clock.advance(TERM / 8);
            leases.sweep();
        }
        let was_paused = has_paused();
        assert!(actor.task.run().is_none() && waiter.run().is_none());
        pass(leases, clock, 3, || assert!(actor.task.run().is_none()));
        was_paused
    });
}

/// The sender may be a timer of the task's own executor. A wake-up from the sweeper would put the task behind a backlog.
#[test]
fn only_the_last_strike_wakes_the_task_of_a_paused_sender() {
    let clock = ManualClock::new();
    let table = on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap();
    let leases = Leases::with_distant_deadlines(&table, true);
    let actor = |key, term| {
        Actor::new(Held::Plain(leases.holder("ann", term).acquire(key).wait().unwrap()))
    };

    // A neighbour makes a visit due. The shorter term needs an earlier one, so its sender reads the clock.
    let neighbour = actor(1, TERM);
    neighbour.inbox.send();
    let Actor { task, inbox, watch } = actor(2, Duration::from_millis(400));

    let (task, woken) = (Rc::new(RefCell::new(task)), Rc::new(RefCell::new(Vec::new())));
    let (own_task, own_woken, own_leases) = (task.clone(), woken.clone(), leases.clone());
    pause_at(0, move || {
        for _strike in 0..3 {
            clock.advance(Duration::from_millis(150));
            own_leases.sweep();
            own_woken.borrow_mut().push(own_task.borrow().is_woken());
        }
    });
    inbox.send();
    assert_eq!(*woken.borrow(), [false, false, true]);
    assert!(task.borrow_mut().run().is_none() && watch.check().is_ok());
}

#[test]
fn a_renewal_during_a_revocation_does_not_shorten_its_grace() {
    with_each_pause(|leases, clock, reading| {
        let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
        let watch = lease.watch();
        lease.renew_for(TERM * 6).unwrap();
        let lease = Rc::new(RefCell::new(lease));
        let own = lease.clone();
        pause_at(reading, move || drop(own.borrow_mut().renew()));
        let _reply = leases.revoke(1, TERM * 60);
        let was_paused = has_paused();
        clock.advance(TERM * 60 - TICK);
        assert!(watch.check().is_ok());
        clock.advance(TICK);
        assert_eq!(watch.check().unwrap_err().cause, Cause::Revoked);
        was_paused
    });
}

#[test]
fn a_task_that_is_paused_at_any_reading_loses_its_key_within_three_terms() {
    with_each_pause(|leases, clock, reading| {
        let held = leases.holder("ann", TERM).acquire(1).wait().unwrap();
        let mut actor = Actor::new(Held::Plain(held));
        let woken = Rc::new(Flag::new(false));
        let mut waiter = Task::new(leases.holder("bob", TERM).acquire(1));
        assert!(waiter.poll_with(&woken.waker()).is_none());
        actor.inbox.send();
        let (leases, clock) = (leases.clone(), clock.clone());
        pause_at(reading, move || {
            pass(&leases, &clock, 3, || ());
            assert!(woken.is_set());
        });
        actor.task.run();
        let was_paused = has_paused();
        assert_eq!(actor.watch.check().is_err(), was_paused);
        was_paused
    });
}

/// A lease is lost only if its task was woken and has not run for a term, and is lost if that lasts or it is wanted.
#[test]
fn random_messages_requests_and_blocks_follow_the_rule() {
    for_each_seed(|seed| {
        let random = RefCell::new(Rng::with_seed(seed));
        for_each_case(|case| {
            let random = &mut *random.borrow_mut();
            let mut actor = Actor::new(case.hold());
            let mut waiter = None;
            // For how long the task has been woken; and has not run while a request was queued.
            let (mut woken, mut wanted) = (Duration::ZERO, Duration::ZERO);
            let mut is_blocked = false;
            for _ in 0..150 {
                match random.u8(..24) {
                    0 | 1 => actor.inbox.send(),
                    2 => waiter = waiter.is_none().then(|| Task::waiting(case.request())),
                    3 => is_blocked = random.one_in(2),
                    _ => {}
                }
                let step = TERM / 16;
                woken = if actor.task.is_woken() { woken + step } else { Duration::ZERO };
                wanted =
                    if waiter.is_some() && is_blocked { wanted + step } else { Duration::ZERO };
                case.world.jump(step);
                if actor.watch.check().is_err() {
                    return assert!(woken > TERM, "lost after {woken:?}");
                }
                assert!(woken <= TERM * 3 / 2 && wanted <= TERM * 11 / 4, "{woken:?} {wanted:?}");
                if !is_blocked {
                    assert_eq!(actor.task.run(), None);
                    woken = Duration::ZERO;
                }
            }
        });
    });
}

#[test]
fn a_call_in_the_index_survives_a_year() {
    let world = World::of(Tier::Distant);
    let mut lease = world.acquire("ann", 1);
    lease.renew_for(Duration::MAX).unwrap();
    world.jump(YEAR);
    assert!(lease.renew().is_ok());
}
