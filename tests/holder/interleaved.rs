//! Calls that arrive in the middle of another call, injected through a waker or the code of a key.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::table::LeaseTable;
use leasehold::{Cause, Lease, Leases};

use crate::support::erased::on_clock;
use crate::support::keys::{Census, Odd, Op, planned_panic};
use crate::support::{RECLAIMED, TERM, TICK, TIERS, Task, Tier, World};

struct Hook(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Wake for Hook {
    fn wake(self: Arc<Self>) {
        self.0.lock().unwrap().take().unwrap()();
    }
}

/// Runs `act`, and `hook` at the moment at which that ends the lease. Returns both results.
fn at_the_end<A, H: Send + 'static>(
    lease: &Lease<u64>,
    hook: impl FnOnce() -> H + Send + 'static,
    act: impl FnOnce() -> A,
) -> (H, A) {
    let result = Arc::new(Mutex::new(None));
    let slot = result.clone();
    let hook = Hook(Mutex::new(Some(Box::new(move || *slot.lock().unwrap() = Some(hook())))));
    let mut ended = Task::new(lease.ended());
    assert_eq!(ended.poll_with(&Arc::new(hook).into()), None);
    let acted = act();
    (result.lock().unwrap().take().unwrap(), acted)
}

fn is_ready(future: &mut (impl Future + Unpin)) -> bool {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn replies_wait_for_the_release_after_a_holder_has_ended() {
    let world = World::new();
    let ann = world.holder("ann");
    let lease = ann.acquire(1).wait().unwrap();
    let (mut revoked, mut closed) = (world.leases.revoke(1, TERM), world.leases.close());
    let hook = move || ([is_ready(&mut revoked), is_ready(&mut closed)], revoked, closed);
    let ((early, mut revoked, mut closed), ()) = at_the_end(&lease, hook, || ann.end());
    assert_eq!(early, [false, false]);
    assert!(is_ready(&mut revoked) && is_ready(&mut closed) && world.is_empty());
}

#[test]
fn closing_during_a_takeover_waits_for_the_new_lease() {
    let world = World::new();
    let (old, leases) = (world.acquire("ann", 1), world.leases.clone());
    let take_over = || world.holder("ann").reacquire(1).wait();
    let (closed, new) = at_the_end(&old, move || leases.close(), take_over);
    assert_eq!(old.check().unwrap_err().cause, Cause::Taken);
    assert!(new.as_ref().unwrap().check().unwrap() > old.token());
    let mut closed = Task::waiting(closed);
    drop(new);
    assert_eq!(closed.run(), Some(Ok(())));
}

fn odd_leases() -> (Leases<Odd>, Arc<Census>) {
    let table = LeaseTable::builder().clock(ManualClock::new()).sweep_by_hand();
    (table.build().unwrap().into(), Census::new())
}

#[test]
fn a_takeover_spares_a_permit_that_inherits_the_id_of_the_former_lease() {
    for comparisons in 0..3 {
        // Only the table knows leases by their ids.
        let table =
            LeaseTable::builder().clock(ManualClock::new()).sweep_by_hand().build().unwrap();
        let (leases, census) = (Leases::from(table.clone()), Census::new());
        let (ann, key) = (leases.holder("ann", TERM), || Odd::new(1, &census));
        let old = leases.holder("ann", TERM).acquire(key()).wait().unwrap();
        // Stands in for another thread, which runs during one of the takeover's key comparisons.
        let other = Mutex::new((0..comparisons, Some((old, ann.clone(), key()))));
        let permit = Arc::new(OnceLock::new());
        let slot = permit.clone();
        census.plan(move |op, _| {
            let Ok(mut other) = other.try_lock() else { return };
            let is_due = op == Op::Eq && other.0.next().is_none();
            if let Some((old, ann, key)) = other.1.take_if(|_| is_due) {
                drop(old);
                slot.set(ann.permit(key, 1).wait().unwrap()).unwrap();
            }
        });
        let new = ann.reacquire(key()).wait().unwrap();
        assert!(new.check().is_ok());
        assert_eq!(permit.get().unwrap().check().err(), None);
    }
}

#[test]
fn a_holder_ends_its_leases_though_the_key_of_a_waiting_request_panics() {
    let (leases, census) = odd_leases();
    let ann = leases.holder("ann", TERM);
    let lease = ann.acquire(Odd::new(1, &census)).wait().unwrap();
    // Its waker drops the request, so `end` drops the last reference, and with it the key.
    let mut request = ann.acquire(Odd::new(1, &census));
    let hook = Arc::new(Hook(Mutex::new(None)));
    assert!(
        Pin::new(&mut request).poll(&mut Context::from_waker(&hook.clone().into())).is_pending()
    );
    *hook.0.lock().unwrap() = Some(Box::new(move || drop(request)));
    census.plan(|op, _| {
        if op == Op::Drop {
            planned_panic();
        }
    });
    assert!(catch_unwind(AssertUnwindSafe(|| ann.end())).is_err());
    census.unplan();
    assert_eq!(lease.check().unwrap_err().cause, Cause::HolderEnded);
}

/// The key's `Clone` stands for any user code that blocks on a `std` channel, which parks the thread.
#[test]
fn a_thread_keeps_a_wake_up_that_user_code_in_its_request_has_consumed() {
    let (leases, census) = odd_leases();
    let ann = leases.holder("ann", TERM);
    let lease = Mutex::new(Some(ann.acquire(Odd::new(1, &census)).wait().unwrap()));
    // A recording clones the key after the request has queued.
    let _recording = leases.record(16);
    let request = ann.acquire(Odd::new(1, &census)).strict_fifo();
    census.plan(move |op, _| {
        let lease = lease.lock().unwrap().take_if(|_| op == Op::Clone);
        if lease.is_some() {
            drop(lease);
            std::thread::park();
        }
    });
    let (sender, granted) = mpsc::channel();
    std::thread::spawn(move || sender.send(request.wait().is_ok()));
    assert_eq!(granted.recv_timeout(10 * TERM), Ok(true));
    census.unplan();
}

#[test]
fn a_takeover_that_is_polled_again_after_a_panic_returns_its_lease() {
    let (leases, census) = odd_leases();
    let (_ends, key) = (leases.ends(), || Odd::new(1, &census));
    let old = leases.holder("ann", TERM).acquire(key()).wait().unwrap();
    let mut takeover = Task::new(leases.holder("ann", TERM).reacquire(key()));
    // The report of the old lease's end clones its key.
    census.plan(|op, _| {
        if op == Op::Clone {
            planned_panic();
        }
    });
    assert!(catch_unwind(AssertUnwindSafe(|| takeover.poll())).is_err());
    census.unplan();
    assert!(takeover.poll().unwrap().unwrap().check().unwrap() > old.token());
}

/// The clock is read after the request has found itself still waiting, and before it gives up.
#[test]
fn a_request_that_is_served_as_its_timeout_passes_returns_the_lease() {
    type Hook = Mutex<Option<Box<dyn FnOnce() + Send>>>;
    struct Hooked(ManualClock, Arc<Hook>);
    impl Clock for Hooked {
        fn now(&self) -> u64 {
            let hook = self.1.lock().unwrap().take();
            hook.into_iter().for_each(|hook| hook());
            self.0.now()
        }

        fn rate(&self) -> TickRate {
            self.0.rate()
        }
    }
    let (clock, hook) = (ManualClock::new(), Arc::<Hook>::default());
    let table = on_clock(Hooked(clock.clone(), hook.clone()));
    let ann = Leases::from(table.sweep_by_hand().build().unwrap()).holder("ann", TERM);
    let first = ann.acquire(1).wait().unwrap();
    let mut second = Task::waiting(ann.acquire(1).timeout(TERM / 2));
    clock.advance(TERM);
    *hook.lock().unwrap() = Some(Box::new(move || drop(first)));
    assert!(second.poll().unwrap().unwrap().check().is_ok());
}

/// A clock that steps back delays an expiry by the step, and must not delay the notice of it by as much again.
#[test]
fn an_expiry_is_noticed_in_time_at_whichever_reading_the_clock_steps_back() {
    const STEP: Duration = Duration::from_secs(8);
    struct Stepping(ManualClock, Arc<AtomicI64>);
    impl Clock for Stepping {
        fn now(&self) -> u64 {
            if self.1.fetch_sub(1, SeqCst) == 0 {
                self.0.step_back(STEP);
            }
            self.0.now()
        }

        fn rate(&self) -> TickRate {
            self.0.rate()
        }
    }
    type Wait = fn(Leases<u64>, &Lease<u64>) -> Pin<Box<dyn Future<Output = ()>>>;
    let waits: [(&str, Wait); 3] = [
        ("ended", |_, lease| {
            let ended = lease.ended();
            Box::pin(async { _ = ended.await })
        }),
        ("revoke", |leases, _| {
            Box::pin(async move { leases.revoke(1, TERM * 2 / 3).await.unwrap() })
        }),
        ("acquire", |leases, _| {
            Box::pin(async move { drop(leases.holder("bob", TERM).acquire(1).await.unwrap()) })
        }),
    ];
    for (tier, (name, wait)) in TIERS.into_iter().flat_map(|tier| waits.map(|it| (tier, it))) {
        for reading in 0.. {
            let (clock, countdown) = (ManualClock::new(), Arc::new(AtomicI64::new(-1)));
            let table = on_clock(Stepping(clock.clone(), countdown.clone()));
            let table = table.sweep_by_hand().build().unwrap();
            let leases = match tier {
                Tier::Fast => Leases::with_private_table(&table),
                _ => table.clone().into(),
            };
            let lease = leases.holder("ann", TERM).acquire(1).wait().unwrap();
            // So that the step leads to no time before the table's creation, where its time stands still.
            clock.advance(STEP);
            countdown.store(reading, SeqCst);
            let mut task = Task::waiting(wait(leases, &lease));
            // The scan of the index sets the timers of an indexed lease.
            clock.advance(TERM / 2);
            while table.sweep(1_000).unwrap().more {}
            if countdown.swap(-1, SeqCst) >= 0 {
                assert!(reading > 0, "{name} has not read the clock");
                break;
            }
            clock.advance(RECLAIMED - TERM / 2 + TICK);
            while table.sweep(1_000).unwrap().more {}
            assert!(task.run().is_some(), "{name}, {tier:?}, reading {reading}");
        }
    }
}
