//! Leases that last: heartbeats and background renewals, also beside threads that are paused.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::clock::ManualClock;
use leasehold::{Lease, Leases};
use support::erased::on_clock;
use support::pausing::{Pausing, has_paused, pause_at, readings};
use support::threads::spawn_in;
use support::{LIMIT, RECLAIMED, TERM, TICK, TIERS, Task, World};

fn swept_by_hand(clock: &ManualClock) -> Leases<u64> {
    on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap().into()
}

/// Returns leases that the renewal thread renews, as their table has a second handle.
fn with_threads(clock: &ManualClock) -> Leases<u64> {
    on_clock(Pausing(clock.clone())).build().unwrap().clone().into()
}

/// Returns leases in an index, and a function that sweeps them.
fn indexed(clock: &ManualClock) -> (Leases<u64>, impl Fn()) {
    let table = on_clock(Pausing(clock.clone())).sweep_by_hand().build().unwrap();
    let leases = Leases::with_distant_deadlines(&table, true);
    (leases, move || while table.sweep(1_000).unwrap().more {})
}

/// The scan resumes with a reading that is older than every deadline.
#[test]
#[cfg(not(leasehold_tiny))] // That index holds 28 keys at most.
fn a_scan_that_is_paused_for_longer_than_a_term_misses_no_expiry() {
    for reading in 0.. {
        let clock = ManualClock::new();
        let (leases, sweep) = indexed(&clock);
        let ann = leases.holder("ann", TERM);
        let mut held = Vec::from_iter((0..10).map(|key| ann.acquire(key).wait().unwrap()));
        for _ in 0..3 {
            clock.advance(TERM / 2);
            assert!(held.iter_mut().all(|lease| lease.renew().is_ok()));
        }
        let during_pause = clock.clone();
        pause_at(reading, move || during_pause.advance(2 * TERM));
        sweep();
        if !has_paused() {
            assert!(reading > 2, "the scan has visited no lease");
            break;
        }
        sweep();
        assert_eq!(leases.stats().expirations, 10, "reading {reading}");
    }
}

/// The long calls end before, between and after the visits that find their distant deadlines. The visit of a lease with a
/// waiter reads the clock, so some calls end after their own visit, but before the scan lowers the due of their line.
#[test]
#[cfg(not(leasehold_tiny))] // That index holds 28 keys at most.
fn a_deadline_that_moves_back_during_a_scan_is_kept() {
    for reading in 0.. {
        let clock = ManualClock::new();
        let (leases, sweep) = indexed(&clock);
        let ann = leases.holder("ann", TERM);
        let held = Rc::new(RefCell::new(Vec::new()));
        let mut waiters = Vec::new();
        for key in 0..64 {
            let mut lease = ann.acquire(key).wait().unwrap();
            lease.renew_for(100 * TERM).unwrap();
            held.borrow_mut().push(lease);
            if key % 2 == 0 {
                waiters.push(Task::waiting(ann.acquire(key)));
            }
        }
        clock.advance(2 * TERM);
        let in_pause = held.clone();
        pause_at(reading, move || {
            assert!(in_pause.borrow_mut().iter_mut().all(|lease| lease.renew().is_ok()));
        });
        sweep();
        if !has_paused() {
            assert!(reading > 2, "the scan has visited no lease");
            break;
        }
        clock.advance(RECLAIMED + TERM / 8);
        sweep();
        assert_eq!(leases.stats().expirations, 64, "reading {reading}");
    }
}

#[test]
fn a_heartbeat_reads_the_clock_once() {
    let clock = ManualClock::new();
    let leases = swept_by_hand(&clock);
    let _ends = leases.ends();
    let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    for _ in 0..3 {
        clock.advance(TERM / 2);
        let before = readings();
        lease.renew().unwrap();
        assert_eq!(readings() - before, 1);
        assert_eq!(lease.remaining(), LIMIT);
    }
}

#[test]
fn each_of_many_leases_is_renewed_at_its_own_tick() {
    for world in TIERS.map(World::<u64>::of) {
        let mut held = Vec::new();
        for key in 0..1_000 {
            held.push(world.acquire("ann", key));
            held[key as usize].renew_for(Duration::MAX).unwrap();
            world.jump(TERM / 3_000);
        }
        for lease in held.iter().cycle().skip(1).take(4_000) {
            world.jump(TERM / 3_000 - TICK);
            assert_eq!(lease.remaining(), LIMIT - TERM / 3 + TICK);
            world.jump(TICK);
            assert_eq!(lease.remaining(), LIMIT);
        }
    }
}

/// Returns once the renewal thread has run all timers that are due within 200 ms.
fn wait_for_the_renewal_thread() {
    let clock = ManualClock::new();
    let leases = with_threads(&clock);
    let term = Duration::from_millis(600);
    let mut lease = leases.holder("pace", term).acquire(1).wait().unwrap();
    lease.renew_for(Duration::MAX).unwrap();
    clock.advance(term / 2);
    let began = Instant::now();
    while lease.remaining() < term {
        assert!(began.elapsed() < Duration::from_secs(60));
        thread::sleep(Duration::from_millis(5));
    }
}

const PAUSED: Duration = Duration::from_secs(1);
const SHORT: Duration = Duration::from_millis(240);

/// Returns whether a new lease is renewed well within [`PAUSED`].
fn renews_on_time(leases: &Leases<u64>, clock: &ManualClock) -> bool {
    let mut quick = leases.holder("quick", SHORT).acquire(2).wait().unwrap();
    quick.renew_for(Duration::MAX).unwrap();
    clock.advance(SHORT / 2);
    wait_for_the_renewal_thread();
    quick.remaining() > SHORT
}

/// Pauses a call for a third of its term, and checks that a short lease is then renewed on time. Returns whether the call
/// has made so many readings.
fn renew_after_a_pause(reading: u32, call: fn(&mut Lease<u64>)) -> bool {
    let clock = ManualClock::new();
    let leases = with_threads(&clock);
    let mut slow = leases.holder("slow", 3 * PAUSED).acquire(1).wait().unwrap();
    let paused = clock.clone();
    pause_at(reading, move || {
        thread::sleep(PAUSED);
        paused.advance(PAUSED);
    });
    call(&mut slow);
    let was_paused = has_paused();

    assert!(renews_on_time(&leases, &clock), "paused at reading {reading}");
    was_paused
}

#[test]
fn a_pause_at_any_reading_of_the_clock_delays_no_other_renewal() {
    let calls: [fn(&mut Lease<u64>); 2] = [
        |lease| drop(lease.renew_for(Duration::MAX)),
        |lease| drop(Task::waiting(lease.renew_until(pending::<()>()))),
    ];
    for call in calls {
        let were_paused = thread::scope(|scope| {
            let start = |reading| spawn_in(scope, move || renew_after_a_pause(reading, call));
            [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11].map(start).map(|trial| trial.join().unwrap())
        });
        assert!(were_paused[0] && !were_paused[11], "these are all its readings");
    }
}

#[test]
fn a_paused_sender_costs_no_lease_but_a_blocked_executor_does() {
    let clock = ManualClock::new();
    let leases = swept_by_hand(&clock);
    let mut lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    let watch = lease.watch();
    let sender = Rc::new(Cell::new(None::<Waker>));
    let inbox = sender.clone();
    let event = poll_fn(move |cx| {
        inbox.set(Some(cx.waker().clone()));
        Poll::<()>::Pending
    });
    let mut task = Task::waiting(lease.renew_until(event));
    let pass_terms = move || {
        for _ in 0..9 {
            clock.advance(TERM / 3);
            leases.sweep();
        }
    };

    pause_at(0, pass_terms.clone());
    sender.take().unwrap().wake();
    assert!(has_paused() && task.run().is_none());
    pass_terms();
    assert!(watch.check().is_ok());

    // This time the executor hangs, and blocks the sender.
    assert!(task.poll_with(&Arc::new(Blocking(Mutex::new(Some(pass_terms)))).into()).is_none());
    sender.take().unwrap().wake();
    assert!(watch.check().is_err());
}

/// A waker during whose first call something else happens.
struct Blocking<F>(Mutex<Option<F>>);

impl<F: FnOnce()> Wake for Blocking<F> {
    fn wake(self: Arc<Self>) {
        let meanwhile = self.0.lock().unwrap().take();
        if let Some(meanwhile) = meanwhile {
            meanwhile();
        }
    }
}

#[test]
fn a_lease_that_is_granted_after_a_jump_of_the_clock_is_renewed_on_time() {
    let clock = ManualClock::new();
    let leases = with_threads(&clock);
    let mut slow = leases.holder("slow", 3 * PAUSED).acquire(1).wait().unwrap();
    slow.renew_for(Duration::MAX).unwrap();
    clock.advance(PAUSED);
    assert!(renews_on_time(&leases, &clock));
}
