//! User code other than closures that blocks or panics, keys that keep hanging, and terms and shutdowns seen from inside.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use leasehold::Leases;
use leasehold::clock::{Clock, ManualClock, TickRate};
use leasehold::pool::{Pool, PoolError, Run};

use super::{Gated, PATIENCE, Rig};
use crate::support::channel::channel;
use crate::support::erased::on_clock;
use crate::support::hazards::{OnDrop, Trap, eventually, resolve};
use crate::support::keys::planned_panic;
use crate::support::schedules::repeats;
use crate::support::{Flag, LIMIT, TERM, TICK, Task};

fn poll<R>(run: &mut Run<R>, waker: &Waker) -> Poll<Result<R, PoolError>> {
    Pin::new(run).poll(&mut Context::from_waker(waker))
}

#[test]
fn a_thread_that_blocks_in_the_destructor_of_an_unread_result_is_replaced() {
    let (rig, (value, trap)) = (Rig::new(1), Trap::new());
    let (first, _) = rig.start(None);
    // The destructor has one term, whatever the closure has asked for.
    rig.pool.run(|work| (work.renew_for(Duration::MAX), value)).detach().unwrap();
    assert_eq!(first.finish(), Ok(7));
    trap.entered();
    rig.reaches([0, 1, 0]);
    rig.expire();
    rig.reaches([0, 0, 1]);
    assert_eq!(rig.submit(None, 8).finish(), Ok(8));
}

#[test]
fn a_thread_that_blocks_in_a_waker_is_replaced() {
    let (rig, (value, trap)) = (Rig::new(1), Trap::new());
    let (Gated { mut run, gate }, _) = rig.start(None);
    assert!(poll(&mut run, &value.into_waker()).is_pending());
    drop(gate);
    trap.entered();
    let next = rig.submit(None, 8);
    rig.expire();
    assert_eq!((next.finish(), run.wait()), (Ok(8), Ok(7)));
    rig.reaches([0, 0, 1]);
}

#[test]
fn a_shutdown_keeps_its_deadline_while_destructors_and_wakers_block() {
    let (rig, [(owned, in_destructor), (woken, in_waker)]) =
        (Rig::new(1), [Trap::new(), Trap::new()]);
    let (Gated { mut run, gate: _gate }, _) = rig.start(None);
    assert!(poll(&mut run, &woken.into_waker()).is_pending());
    let (owner, mut other, told) =
        (rig.pool.run(|_| drop(owned)), rig.submit(None, 0), Flag::new(false));
    assert!(poll(&mut other.run, &told.waker()).is_pending());
    let reply = rig.pool.shutdown(TERM / 2);
    rig.world.jump(TERM / 2 + TICK);
    resolve(reply);
    in_destructor.entered();
    in_waker.entered();
    eventually("the other caller is woken", || told.is_set());
    other.gate.assert_never_starts();
    assert_eq!((owner.wait(), other.finish()), (Err(PoolError::Closed), Err(PoolError::Closed)));
}

#[test]
fn a_waker_that_blocks_at_its_timeout_delays_no_other_timeout() {
    let (pool, (_open, opened)) = (Pool::new(1, TERM).unwrap(), channel::<()>());
    pool.run(move |work| (work.renew_for(Duration::MAX), opened.recv())).detach().unwrap();
    let impatient = || pool.run(|_| ()).timeout(Duration::from_millis(20));
    let (mut first, (value, trap)) = (impatient(), Trap::new());
    let (waker, trap) = (value.into_waker(), trap);
    // On a busy machine, the timeout can pass within the first poll.
    while poll(&mut first, &waker).is_ready() {
        first = impatient();
    }
    trap.entered();
    assert_eq!(resolve(impatient()), Err(PoolError::TimedOut));
}

#[test]
fn what_a_handle_drops_cannot_panic_in_its_caller() {
    let (rig, bomb) =
        (Rig::with(1, |pool| pool.max_capacity(2)), || OnDrop::new(|| planned_panic()));
    let [unread, detached] = [bomb(), bomb()].map(|bomb| rig.pool.run(|_| bomb));
    rig.reaches([0, 0, 0]);
    drop(unread);
    assert_eq!(detached.detach(), Ok(()));
    let _running = rig.start(None);
    let [cancelled, rejected] = [bomb(), bomb()].map(|bomb| rig.pool.run(|_| drop(bomb)));
    drop(cancelled);
    assert_eq!(rejected.wait(), Err(PoolError::Full));
    rig.reaches([0, 1, 0]);
}

#[test]
fn a_waker_that_polls_at_once_gets_the_result() {
    let (rig, (send, polled)) = (Rig::new(1), channel());
    let (Gated { run, gate }, _) = rig.start(None);
    let run = Arc::new(Mutex::new(run));
    let in_waker = run.clone();
    let waker =
        OnDrop::new(move || _ = send.send(poll(&mut in_waker.lock().unwrap(), Waker::noop())));
    assert!(poll(&mut run.lock().unwrap(), &waker.into_waker()).is_pending());
    drop(gate);
    assert_eq!(polled.recv_timeout(PATIENCE), Ok(Poll::Ready(Ok(7))));
}

#[test]
fn a_key_has_room_as_soon_as_its_caller_is_told_of_a_hang() {
    let rig = Rig::with(1, |pool| pool.max_key_capacity(1).max_capacity(1));
    for _ in 0..repeats(200) {
        let (Gated { run, gate }, _) = rig.start(Some(1));
        rig.expire();
        assert_eq!(resolve(run), Err(PoolError::Hung));
        assert_eq!(rig.submit(Some(1), 8).finish(), Ok(8));
        drop(gate);
        rig.reaches([0, 0, 0]);
    }
}

#[test]
fn a_key_that_keeps_hanging_fails_alone_and_recovers() {
    for (rig, limit) in [(Rig::new(2), 8), (Rig::with(2, |pool| pool.max_key_hung_threads(1)), 1)] {
        let (mut hung, mut next) = (Vec::new(), rig.submit(Some(1), 0));
        for _ in 0..limit {
            next.gate.started();
            hung.push(std::mem::replace(&mut next, rig.submit(Some(1), 0)));
            rig.expire();
        }
        next.gate.assert_never_starts();
        assert_eq!(next.finish(), Err(PoolError::Exhausted));
        assert_eq!(rig.pool.run_keyed(1_u64, |_| ()).detach(), Err(PoolError::Exhausted));
        assert_eq!([Some(2), None].map(|key| rig.submit(key, 8).finish()), [Ok(8), Ok(8)]);
        hung.pop();
        rig.reaches([0, 0, limit - 1]);
        assert_eq!(rig.submit(Some(1), 9).finish(), Ok(9));
    }
}

/// A manual clock that drops one value for each reading of a pool's thread, after the reading.
struct Stalling(ManualClock, Mutex<Vec<Option<OnDrop>>>);

impl Clock for Stalling {
    fn now(&self) -> u64 {
        let now = self.0.now();
        if thread::current().name() == Some("leasehold-job") {
            let value = self.1.lock().unwrap().pop();
            drop(value);
        }
        now
    }

    fn rate(&self) -> TickRate {
        self.0.rate()
    }
}

#[test]
fn the_error_of_a_closure_whose_thread_was_paused_tells_whether_it_started() {
    // A thread reads the clock when it starts, and between taking a closure and starting it.
    for (reads, shuts_down) in [(0, false), (0, true), (1, false), (1, true)] {
        let (clock, (pause, trap)) = (ManualClock::new(), Trap::new());
        let plan = [Some(pause)].into_iter().chain((0..reads).map(|_| None)).collect();
        let table =
            on_clock(Stalling(clock.clone(), Mutex::new(plan))).sweep_by_hand().build().unwrap();
        let pool =
            Pool::builder(1, TERM).max_hung_threads(0).clock_of(&Leases::from(table.clone()));
        let (pool, (start, started), (_open, opened)) =
            (pool.build().unwrap(), channel(), channel::<()>());
        let run = pool.run(move |_| _ = (start.send(()), opened.recv()));
        trap.entered();
        clock.advance(TERM * 2);
        while table.sweep(usize::MAX).unwrap().more {}
        if shuts_down {
            resolve(pool.shutdown(Duration::ZERO));
        }
        drop(trap);
        assert_eq!(started.recv_timeout(PATIENCE).is_ok(), !shuts_down);
        clock.advance(LIMIT);
        while table.sweep(usize::MAX).unwrap().more {}
        let error = if shuts_down { PoolError::Closed } else { PoolError::Hung };
        assert_eq!(resolve(run), Err(error));
    }
}

#[test]
fn each_closure_hangs_after_its_own_term() {
    let mut rig = Rig::new(3);
    let [long, usual, short] = [TERM * 8, TERM, TERM / 8].map(|term| {
        rig.pool = rig.pool.with_term(term).unwrap();
        (rig.start(None), term + term / 8)
    });
    let mut passed = Duration::ZERO;
    for (hung, ((Gated { run, gate }, work), limit)) in [short, usual, long].into_iter().enumerate()
    {
        rig.world.jump(limit - TICK - passed);
        assert!(work.check().is_ok());
        rig.world.jump(TICK);
        assert_eq!(resolve(run), Err(PoolError::Hung));
        drop(gate);
        rig.reaches([0, 2 - hung, 0]);
        passed = limit;
    }
}

#[test]
fn a_renewal_ends_an_extension() {
    let mut rig = Rig::new(2);
    let (running, work) = rig.start(None);
    work.renew_for(Duration::MAX).unwrap();
    // This hang shows that the supervisor has seen the extension.
    rig.pool = rig.pool.with_term(TERM * 8).unwrap();
    let (other, _) = rig.start(None);
    rig.world.jump(TERM * 9);
    assert_eq!(resolve(other.run), Err(PoolError::Hung));
    // Meanwhile it falls asleep, so only a timer can show it the renewal.
    assert_eq!(work.stopping().wait_timeout(Duration::from_millis(100)), None);
    work.renew().unwrap();
    rig.expire();
    assert_eq!(resolve(running.run), Err(PoolError::Hung));
}

#[test]
fn a_closure_is_asked_to_stop_by_a_shutdown_and_by_the_end_of_its_lease() {
    let rig = Rig::new(1);
    let (_hung, work) = rig.start(None);
    let mut stopping = Task::waiting(work.stopping());
    rig.expire();
    eventually("the hung closure is woken", || stopping.run().is_some());
    assert!(work.is_stopping());

    let ((running, work), queued) = (rig.start(None), rig.submit(None, 8));
    let mut stopping = Task::waiting(work.stopping());
    assert!(!work.is_stopping());
    let reply = rig.pool.shutdown(TERM);
    assert_eq!(stopping.run(), Some(()));
    assert!(work.is_stopping() && !work.is_cancelled() && work.renew().is_ok());
    assert_eq!(running.finish(), Ok(7));
    resolve(queued.gate.started().stopping());
    assert_eq!(queued.finish(), Ok(8));
    resolve(reply);
}

#[test]
fn a_shutdown_waits_for_thread_locals_until_its_deadline_or_for_a_term() {
    for (grace, passes) in
        [(TERM, None), (TERM / 2, Some(TERM / 2 + TICK)), (Duration::MAX, Some(LIMIT))]
    {
        // On Windows the blocked destructor holds the loader lock, so no thread can start to report the deadline.
        if cfg!(windows) && passes.is_some() {
            continue;
        }
        let (rig, (buffer, flush)) = (Rig::new(1), Trap::new());
        rig.pool.run(|_| buffer.keep_until_exit()).wait().unwrap();
        let mut reply = rig.pool.shutdown(grace);
        flush.entered();
        assert_eq!(reply.wait_timeout(Duration::from_millis(20)), None);
        match passes {
            Some(time) => rig.world.jump(time),
            None => drop(flush),
        }
        resolve(reply);
    }
}

#[test]
fn a_closure_that_waits_for_the_shutdown_waits_for_the_others_only() {
    for spare in [0, 1] {
        let (rig, (open, opened)) =
            (Rig::with(1, |pool| pool.max_hung_threads(spare)), channel::<()>());
        let own = rig.pool.clone();
        let run = rig.pool.run_keyed(1_u64, move |_| {
            let _ = opened.recv();
            own.shutdown(Duration::MAX).wait();
            own.stats().queued
        });
        let [same_key, other] = [1_u64, 2].map(|key| rig.pool.run_keyed(key, |_| ()));
        drop(open);
        // What is left needs the closure's key, or else its thread.
        assert_eq!(resolve(run), Ok(2 - spare));
        assert_eq!([same_key, other].map(resolve), [Ok(()), Ok(())]);
        resolve(rig.pool.shutdown(Duration::MAX));
    }
}

#[test]
fn errors_speak_of_pools_and_convert_to_io_errors() {
    let valid = || Pool::builder(1, TERM);
    for (error, named) in [
        (Pool::new(2, Duration::MAX).unwrap_err(), "term of a thread pool"),
        (valid().build().unwrap().with_term(Duration::ZERO).unwrap_err(), "term of a thread pool"),
        (valid().max_key_hung_threads(0).build().unwrap_err(), "hung threads per key"),
        (valid().thread_name("a\0b").build().unwrap_err(), "thread name"),
    ] {
        let (text, kind) = (error.to_string(), io::Error::from(error).kind());
        assert!(
            text.contains(named) && !text.contains("runner") && !text.contains("Lock"),
            "{text}"
        );
        assert_eq!(kind, io::ErrorKind::InvalidInput);
    }
    let error = io::Error::from(PoolError::Hung);
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert_eq!(error.downcast::<PoolError>().unwrap(), PoolError::Hung);
}
