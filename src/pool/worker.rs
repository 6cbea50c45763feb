//! The loop of a pool's thread.
//!
//! A worker holds the pool's lock except while it runs user code or sleeps. Each round takes a closure, runs it under
//! its lease, frees its key, and notifies its caller. Meanwhile the supervisor may give up on the worker or retire it.
//! The worker learns of either from its seat's [`Duty`] when it has the lock again, and exits.

use core::mem;
use core::time::Duration;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::error::PoolError;
use super::queue::Pick;
use super::state::{Duty, Phase, Shared, State};
use super::task::{Notice, TaskRef};
use super::work::Work;
use crate::id::Token;
use crate::sync::panics;
use crate::sync::parker::Parker;
use crate::sync::std_arc::Arc;
use crate::threads::{OwnSeat, Watchdog};

/// How long a worker that has run out of closures stays awake, which saves the next one a wake-up.
const SPIN: Duration = Duration::from_micros(20);
/// After spins that were in vain, a worker parks at once up to so many times.
const MAX_SKIPS: u32 = 63;
/// A closure that takes no longer than this is [brief](State::is_brief).
const BRIEF: Duration = Duration::from_micros(3);

struct Worker {
    pool: Arc<Shared>,
    seat: usize,
    parker: Arc<Parker>,
}

enum Next {
    Run(TaskRef, Pick, Token),
    Park,
    Exit,
}

/// The spin of an idle worker. It only delays a submitter that waits for the same CPU, so it backs off while it fails.
///
/// It must not yield instead. On Linux that forfeits the time slice, and then each caller that the worker wakes preempts
/// it: a batch costs two context switches for every other closure.
#[derive(Default)]
struct AdaptiveSpin {
    backoff: u32,
    skips: u32,
}

impl AdaptiveSpin {
    #[inline]
    fn then_park(&mut self, parker: &Parker) {
        if self.skips > 0 {
            self.skips -= 1;
        } else {
            self.backoff = if parker.spin(SPIN) { 0 } else { MAX_SKIPS.min(2 * self.backoff + 1) };
            self.skips = self.backoff;
        }
        parker.park(None);
    }
}

/// Starts the thread of a [new seat](State::add_seat), or removes that seat.
#[inline]
pub(super) fn hire(pool: &Arc<Shared>, (seat, parker): (usize, Arc<Parker>)) -> io::Result<()> {
    let worker = Worker { pool: pool.clone(), seat, parker };
    let started = pool.supervisor.hire(move || {
        worker.run();
        Box::new(move || {
            worker.pool.state.lock().remove_seat(seat);
            worker.pool.supervisor.wake();
        })
    });
    started.inspect_err(|_| pool.state.lock().remove_seat(seat))
}

impl Worker {
    #[inline]
    fn run(&self) {
        // Each `Work` borrows this reference in turn, so that a closure does not write the pool's reference count.
        let mut pool = self.pool.clone();
        let mut now = pool.clock.now();
        let brief = pool.clock.rate().ticks_floor(BRIEF);
        let mut spin = AdaptiveSpin::default();
        let mut state = self.pool.state.lock();
        loop {
            // Take a closure, or list this worker as idle.
            match self.next(&mut state, now) {
                Next::Run(task, pick, token) => {
                    // Find a thread for the next closure, as this one may take long.
                    let peer = state.dispatch();
                    drop(state);
                    if let Some(peer) = peer {
                        peer.unpark();
                    }

                    // Run the closure. Read the clock only now, or its lease could begin before its submission.
                    let work = Work { task, pool, token };
                    let start = work.pool.clock.now();
                    let has_run = work.task.start(start);
                    now = if has_run { self.execute(&work) } else { start };
                    Work { pool, .. } = work;
                    drop(work.task);

                    // Free its key and publish its outcome, unless the supervisor has given up on this worker.
                    state = self.pool.state.lock();
                    state.is_brief = now.saturating_sub(start) <= brief;
                    let unused = if has_run { None } else { Some(pick) };
                    let Some(notice) = self.release(&mut state, now, unused) else { return };

                    // Wake the caller. If none waits, one critical section ends this closure and takes the next.
                    if notice.has_recipient() {
                        // The waker may block, so the key's next closure does not wait for this thread.
                        let peer = state.dispatch();
                        drop(state);
                        if let Some(peer) = peer {
                            peer.unpark();
                        }
                        notice.deliver();
                        state = self.pool.state.lock();
                    }
                }
                Next::Park => {
                    // The parker keeps a wake-up that comes between these two steps.
                    drop(state);
                    spin.then_park(&self.parker);
                    state = self.pool.state.lock();
                }
                // The seat stays until the thread-locals are destroyed, so that a shutdown waits for those.
                Next::Exit => return,
            }
        }
    }

    /// Takes a closure, or becomes idle.
    #[inline]
    fn next(&self, state: &mut State, now: u64) -> Next {
        match state.seats[self.seat].duty {
            // The supervisor has retired this worker, or given up on it.
            Duty::Exiting(_) | Duty::Hung(_) => return Next::Exit,
            _ if state.phase == Phase::Stopped => return Next::Exit,
            // It was replaced while its closure waited for the shutdown. The supervisor dispatches what is ready.
            _ if !state.seats[self.seat].is_active => {
                self.pool.supervisor.wake();
                return Next::Exit;
            }
            Duty::Searching => state.searching -= 1,
            _ => {}
        }
        let Some((task, pick)) = state.queue.pop() else {
            state.queue.shrink();
            state.seats[self.seat].duty = Duty::Idle(now);
            state.idle.push(self.seat);
            // A closed pool retires idle workers at once, and may now be empty.
            if state.phase != Phase::Open {
                self.pool.supervisor.wake();
            }
            return Next::Park;
        };
        // Wake the supervisor only if this lease could expire before its next scan.
        state.shortest_validity = state.shortest_validity.min(task.validity);
        if task.validity < state.scan_interval {
            state.scan_interval = task.validity;
            self.pool.supervisor.wake();
        }
        state.seats[self.seat].duty = Duty::Running(task.clone());
        Next::Run(task, pick, state.tokens.draw())
    }

    /// Runs a closure whose lease has started. Returns the tick at which it has returned.
    #[inline]
    fn execute(&self, work: &Work) -> u64 {
        let task = &work.task;
        // Not while the caller's waker runs, which may poll for the result at once.
        let _seat = OwnSeat::enter(&self.pool.supervisor, self.seat);
        let outcome = catch_unwind(AssertUnwindSafe(|| task.payload.run(work)))
            .map_err(|payload| PoolError::Panicked(panics::message(payload).into()));
        let now = self.pool.clock.now();
        task.finish(now, outcome);
        now
    }

    /// Frees the key and the capacity of the worker's closure, and settles it. Returns `None` if the supervisor has.
    #[inline]
    fn release(&self, state: &mut State, now: u64, unused: Option<Pick>) -> Option<Notice> {
        let duty = &mut state.seats[self.seat].duty;
        let Duty::Running(task) = duty else { return None };
        let watchdog = Watchdog::new(now.saturating_add(task.validity));
        let Duty::Running(task) = mem::replace(duty, Duty::Notifying(watchdog)) else {
            return None;
        };
        // A closure that waited for the shutdown gave up its place. Take it back, unless another worker has it.
        if state.active < state.threads {
            state.set_active(self.seat, true);
        }
        state.queue.release(task.key, unused);
        // A task that has not ended was not started, because its caller's timeout had passed.
        Some(state.settle(task, PoolError::TimedOut))
    }
}
