//! What a pool's supervisor does: it fails hung closures, starts and retires workers, and ends a shutdown.
//!
//! It does not follow each closure. While closures run, it scans the seats once per term, and when a lease that it has
//! seen is due. A lease that begins after a scan is valid until the next one. An idle pool is not scanned.
//!
//! A shutdown has four steps:
//!
//! 1. `Pool::shutdown` closes the queue, and asks the running closures to stop.
//! 2. The workers finish the queue. The supervisor retires each one that becomes idle.
//! 3. The pool stops when only hung workers are left. At the deadline it stops anyway, and fails the remaining closures.
//! 4. The supervisor lets the errands wake the callers and drop their closures, replies, and exits.

use core::future::poll_fn;
use core::mem;
use core::task::{Context, Poll};
use std::io;

use super::clock::PoolClock;
use super::error::PoolError;
use super::state::{Duty, Phase, Shared, State};
use super::worker::hire;
use crate::sync::std_arc::Arc;
use crate::threads::log;
use crate::threads::{Errand, KEEP_ALIVE, PATIENCE, Watchdog};
use crate::timers::Timer;

struct Supervision {
    pool: Arc<Shared>,
    /// The ticks that an exiting thread has for its thread-locals.
    validity: u64,
    timer: Timer,
}

#[inline]
pub(super) fn supervise(pool: &Arc<Shared>, validity: u64) -> io::Result<()> {
    let mut supervision = Supervision { pool: pool.clone(), validity, timer: Timer::default() };
    pool.supervisor.start("leasehold-pool", Box::pin(poll_fn(move |cx| supervision.poll(cx))))
}

impl Supervision {
    #[inline]
    fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        let pool = &self.pool;
        let now = pool.clock.now();
        let mut state = pool.state.lock();
        // Give up on the workers whose leases have expired.
        let hung = state.hung;
        let mut next = self.scan(&mut state, now);
        let has_new_hangs = state.hung > hung;
        // Wake idle workers for the successors of hung closures. Without one, `dispatch` would wake this thread, which
        // would then spin for as long as the system refuses a worker.
        while !state.idle.is_empty() {
            let Some(worker) = state.dispatch() else { break };
            worker.unpark();
        }
        // Retire the workers that have been idle for long, or all idle ones of a closed pool.
        next = next.min(self.retire(&mut state, now));
        // Wake the tasks whose timeouts have passed. Each cancels its own closure.
        pool.wake_later(pool.timeouts.take_due(now));
        // Keep the deadline of a shutdown, and stop the pool if it has come or no work is left.
        if let Phase::ShuttingDown(deadline) = state.phase {
            next = next.min(deadline);
        }
        next = pool.timeouts.plan(next);
        let (are_others_done, is_done) = self.wind_down(&mut state, now);
        // Report the detached closures that have failed.
        if is_done {
            state.failures.report();
        } else if let Some(delay) = state.failures.report_if_due() {
            pool.supervisor.wake_after(delay);
        }
        let needs_thread = state.needs_thread();
        drop(state);

        // Give the log a moment before the callers learn of a hang, on which they may abort the process.
        if has_new_hangs {
            log::drain(PATIENCE);
        }
        // Wake the callers. Unless a waker blocks, that comes before a thread is replaced and before a shutdown replies.
        if has_new_hangs || is_done {
            pool.supervisor.flush(Errand::Notify, PATIENCE);
        }
        // Reply to the closures that wait for their own pool's shutdown.
        if are_others_done {
            pool.wake_later(pool.others_done.raise_quietly());
        }
        // Let the errands drop the closures that never started, and then reply to everyone else.
        if is_done {
            pool.supervisor.flush(Errand::Dispose, PATIENCE);
            pool.wake_later(pool.done.raise_quietly());
            return Poll::Ready(());
        }
        // Start a missing worker, and sleep until the next deadline.
        if needs_thread {
            self.add_worker();
        }
        self.sleep_until(next, cx);
        Poll::Pending
    }

    /// Abandons the workers that are hung. Returns the tick of the next scan.
    #[inline]
    fn scan(&self, state: &mut State, now: u64) -> u64 {
        let mut interval = mem::replace(&mut state.shortest_validity, u64::MAX);
        let (mut next, mut hung) = (u64::MAX, Vec::new());
        for (index, seat) in &mut state.seats {
            let expiry = match &mut seat.duty {
                Duty::Running(task) => {
                    // A renewal can shorten a lease that `renew_for` has extended.
                    interval = interval.min(task.validity);
                    task.expiry(now)
                }
                Duty::Notifying(watchdog) | Duty::Exiting(watchdog) => {
                    let until = if now < watchdog.until { watchdog.until } else { u64::MAX };
                    (!watchdog.is_hung(now, &self.pool.supervisor)).then_some(until)
                }
                Duty::Searching | Duty::Idle(_) | Duty::Hung(_) => continue,
            };
            match expiry {
                Some(tick) => next = next.min(tick),
                None => hung.push(index),
            }
        }
        hung.into_iter().for_each(|seat| state.abandon(seat, PoolError::Hung));
        state.scan_interval = interval;
        next.min(now.saturating_add(interval))
    }

    /// Tells the idle workers that are not needed to exit. Returns the tick at which to check again.
    #[inline]
    fn retire(&self, state: &mut State, now: u64) -> u64 {
        let keep_alive = self.pool.clock.rate().ticks_floor(KEEP_ALIVE);
        let (mut next, exit_by) = (u64::MAX, now.saturating_add(self.validity));
        let mut idle = mem::take(&mut state.idle);
        idle.retain(|&seat| {
            let Duty::Idle(since) = state.seats[seat].duty else { unreachable!("it is listed") };
            let due = since.saturating_add(keep_alive);
            // An open pool keeps one worker, so that it works even if further ones fail to spawn.
            if state.phase == Phase::Open && (now < due || state.active == 1) {
                next = next.min(if state.active == 1 { u64::MAX } else { due });
                return true;
            }
            state.set_active(seat, false);
            state.seats[seat].duty = Duty::Exiting(Watchdog::new(exit_by));
            state.seats[seat].parker.unpark();
            next = next.min(exit_by);
            false
        });
        state.idle = idle;
        // A busy worker does not report that it becomes idle.
        if state.active > 1 { next.min(now.saturating_add(keep_alive)) } else { next }
    }

    /// Stops a closed pool once it is empty, or at its deadline. Returns whether only closures are left that wait for
    /// the shutdown, and whether it has stopped.
    #[inline]
    fn wind_down(&self, state: &mut State, now: u64) -> (bool, bool) {
        if state.phase == Phase::Open {
            return (false, false);
        }
        let is_overdue = matches!(state.phase, Phase::ShuttingDown(deadline) if deadline <= now);
        let running = state.seats.iter().filter(|(_, seat)| matches!(seat.duty, Duty::Running(_)));
        let running = Vec::from_iter(running.map(|(index, _)| index));
        if is_overdue {
            // The grace has ended. The threads of running closures exit when those return.
            state.fail_queued(&PoolError::Closed);
            running.into_iter().for_each(|seat| state.abandon(seat, PoolError::Interrupted));
        } else if state.seats.len() > state.hung || state.queue.len() > 0 {
            // Work is left. Closures that wait for the shutdown get their reply once nothing else is.
            let waiting = running.iter().filter(|&&seat| !state.seats[seat].is_active).count();
            return (state.seats.len() == state.hung + waiting && !state.needs_thread(), false);
        }
        state.phase = Phase::Stopped;
        (true, true)
    }

    /// Starts one worker. The next poll starts another, so that deadlines are kept in between.
    #[inline]
    fn add_worker(&self) {
        let pool = &self.pool;
        let mut state = pool.state.lock();
        // Without a worker, each submission deserves an attempt, as the alternative is an error.
        if !state.needs_thread() || state.active > 0 && !pool.supervisor.may_hire() {
            return;
        }
        let seat = state.add_seat();
        drop(state);
        if let Err(error) = hire(pool, seat) {
            pool.supervisor.log_refusal(&error);
            let mut state = pool.state.lock();
            if state.active == 0 {
                state.fail_queued(&PoolError::Exhausted);
            }
        }
        pool.supervisor.wake();
    }

    #[inline]
    fn sleep_until(&mut self, tick: u64, cx: &Context<'_>) {
        let Shared { clock, supervisor, .. } = &*self.pool;
        self.timer.clear();
        if tick == u64::MAX {
            return;
        }
        if let PoolClock::Of(time) = clock {
            self.timer.set(time, tick, || cx.waker().clone());
        }
        // Read again, as a manual clock may have been advanced and swept just before the timer was set.
        match tick.saturating_sub(clock.now()) {
            0 => supervisor.wake(),
            _ if self.timer.is_set() => {}
            ticks => supervisor.wake_after(clock.rate().duration_ceil(ticks)),
        }
    }
}
