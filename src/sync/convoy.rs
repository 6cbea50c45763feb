//! Blocks a thread until it is granted a lease, without forming a lock convoy.
//!
//! FIFO hand-over grants a lease to a thread that may be asleep. While that thread wakes up, all others that want the
//! key queue behind it and fall asleep too, so from then on every grant costs a context switch. Unfair locks escape
//! by barging. Here no request passes one that is queued, and four things drain the queue instead:
//!
//! - A thread that finds a plain lease held [waits outside the queue](Spin) first.
//! - A waiter spins for less than a wake-up would take, and only then parks.
//! - A thread that has just woken up, and already hands over to another sleeper, may be part of a convoy. It yields its CPU
//!   once, so that the new holder runs before this thread can queue again.
//! - With several CPUs, that yield can return at once. So a thread that is [surely](Turn::absence) part of a convoy
//!   [sleeps](stay_away) at the end of its release. It has no request for that lease then, so none is overtaken.
//!
//! These only affect scheduling. Wake-ups rely on `park` and `unpark` alone.

use core::cell::Cell;
use core::hint::spin_loop;
use core::pin::Pin;
use core::time::Duration;
use std::task::Wake;
use std::time::Instant;

use crate::sync::block_on::{Unpark, poll_and_park};
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicBool, Ordering};
use crate::sync::std_once::OnceLock;
use crate::sync::{locals, time, wake};

/// Models have no time to spin in.
const SPIN: Duration =
    Duration::from_micros(if cfg!(any(leasehold_loom, leasehold_shuttle)) { 0 } else { 2 });
/// A lease that is held for longer than this costs more than its hand-over, and gains little from a yield.
const SHORT_HOLD: Duration = SPIN.saturating_mul(10);

/// The rounds in which a thread spins, each twice as long as the one before, and then those in which it yields.
const SPINS: u32 = 5;
const YIELDS: u32 = 25;
/// A thread begins no further round after this time. `Acquire::wait` documents it.
const OUTSIDE_MAX: Duration = Duration::from_micros(200);
/// The longest [absence](Turn::absence). `docs/lock.md` documents it.
const ABSENCE_MAX: Duration = Duration::from_millis(10);
/// The rounds of the queue that an absence lasts. One would do if all threads noticed the convoy in the same round.
const ABSENCE_ROUNDS: u32 = 4;

/// Whether a thread that finds its key held waits outside the queue first.
#[derive(Clone, Copy)]
pub(crate) enum Backoff {
    Always,
    Never,
}

/// The wait of a thread before it queues.
pub(crate) struct Spin {
    rounds: u32,
    limit: Duration,
    /// The time of the first yield. The spins before take about a microsecond.
    began: Option<Instant>,
}

impl Spin {
    /// Returns a wait that also ends with the request's timeout.
    pub(crate) fn new(backoff: Backoff, timeout: Option<Duration>) -> Self {
        let waits = match backoff {
            Backoff::Always => true,
            Backoff::Never => false,
        };
        // Models have no time to spin in.
        let rounds = if waits && !SPIN.is_zero() { 0 } else { SPINS + YIELDS };
        Self { rounds, limit: timeout.map_or(OUTSIDE_MAX, |it| it.min(OUTSIDE_MAX)), began: None }
    }

    /// Waits for one round. Returns `false` at once if it is time to queue.
    pub(crate) fn pause(&mut self) -> bool {
        if self.rounds < SPINS {
            relax(self.rounds + 1);
        } else if self.rounds < SPINS + YIELDS
            && self.began.is_none_or(|_| self.elapsed() < self.limit)
        {
            self.began.get_or_insert_with(time::now);
            yield_outside();
        } else {
            return false;
        }
        self.rounds += 1;
        true
    }

    /// Returns whether no round is left.
    pub(crate) fn has_ended(&self) -> bool {
        self.rounds == SPINS + YIELDS
    }

    /// Returns whether the next round gives up the CPU.
    pub(crate) fn yields(&self) -> bool {
        self.rounds >= SPINS
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.began.map_or(Duration::ZERO, |began| time::now().saturating_duration_since(began))
    }
}

/// Spins `2^round - 1` times.
pub(crate) fn relax(round: u32) {
    (1..1u32 << round).for_each(|_| spin_loop());
}

locals! {
    static LATEST: Cell<Latest> = Cell::new(Latest::Nothing);
    /// The time until which the thread's release lasts, if it has handed over in a convoy. Each slow release reads it.
    static AWAY_UNTIL: Cell<Option<Instant>> = Cell::new(None);
}

/// A thread's latest step in what may be a convoy.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Latest {
    Nothing,
    /// It has slept until it got a lease.
    Woke(Turn),
    /// It has handed over to a sleeper right after it woke up, and has made way for others until this time.
    MadeWay(Instant),
}

impl Latest {
    fn get() -> Self {
        LATEST.with(Cell::get)
    }

    fn set(self) {
        LATEST.with(|latest| latest.set(self));
    }

    /// Returns whether the thread has done next to nothing since it made way.
    fn has_just_made_way(self, now: impl FnOnce() -> Instant) -> bool {
        matches!(self, Self::MadeWay(at) if now() < at + SHORT_HOLD)
    }
}

/// Yields before the thread queues. That is no work, so a thread that came straight back still counts as one.
fn yield_outside() {
    let came_straight_back = Latest::get().has_just_made_way(time::now);
    std::thread::yield_now();
    if came_straight_back {
        Latest::MadeWay(time::now()).set();
    }
}

/// One wait in which a thread has slept.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Turn {
    queued_at: Instant,
    woke_at: Instant,
    /// Since this time, each holder has handed over right after it woke up.
    chain_since: Instant,
    /// Whether the thread queued right after its own hand-over.
    came_straight_back: bool,
}

impl Turn {
    /// Returns for how long the thread stays away after its release, if it is part of a convoy.
    ///
    /// It is if it came straight back, and then waited for nothing but wake-ups. That wait was one round of the queue. If
    /// each thread stays away for longer, the queue is empty when the first one returns.
    fn absence(self) -> Option<Duration> {
        let is_convoy = self.came_straight_back && self.chain_since <= self.queued_at;
        let round = self.woke_at - self.queued_at;
        is_convoy.then(|| ABSENCE_MAX.min(round * ABSENCE_ROUNDS))
    }
}

struct Waiter {
    thread: Unpark,
    /// Cleared by the first of the two: the waker, or the thread when it is about to park.
    may_spin: AtomicBool,
    /// The [`Turn::chain_since`] of the thread that woke this one, if that had only just woken up.
    chain_since: OnceLock<Instant>,
}

impl Waiter {
    fn new() -> Self {
        Self {
            thread: Unpark::new(),
            may_spin: AtomicBool::new(true),
            chain_since: OnceLock::new(),
        }
    }

    /// Spins until the first wake-up, or for [`SPIN`]. Returns whether the time ran out.
    fn spin(&self, now: Instant) -> bool {
        let end = now + SPIN;
        // Relaxed: a hint.
        while self.may_spin.load(Ordering::Relaxed) && time::now() < end {
            spin_loop();
        }
        self.stop_spinning()
    }

    fn stop_spinning(&self) -> bool {
        // Relaxed: a hint.
        self.may_spin.swap(false, Ordering::Relaxed)
    }
}

impl Wake for Waiter {
    fn wake(self: Arc<Self>) {
        // 1. Continue the chain if this thread has only just woken up. The wake-up may preempt it, so read the time first.
        let turn = match Latest::get() {
            Latest::Woke(turn) if time::now() < turn.woke_at + SHORT_HOLD => Some(turn),
            _ => None,
        };
        if let Some(turn) = turn {
            _ = self.chain_since.set(turn.chain_since);
        }

        // 2. Unpark before the spin ends, so that `park` returns at once.
        self.thread.unpark();
        let was_parked = !self.stop_spinning();

        // 3. Make way for the new holder, if it must wake up first.
        let Some(turn) = turn.filter(|_| was_parked) else { return };
        if let Some(absence) = turn.absence() {
            // The release may have more threads to wake, so it sleeps only at its end.
            AWAY_UNTIL.with(|until| until.set(Some(time::now() + absence)));
            Latest::Nothing.set();
        } else {
            std::thread::yield_now();
            Latest::MadeWay(time::now()).set();
        }
    }
}

/// Sleeps if the calling thread has just handed over in a convoy. A release calls this when it has woken all new holders.
#[inline(always)]
pub(crate) fn stay_away() {
    if AWAY_UNTIL.with(Cell::get).is_some() {
        sleep_until_due();
    }
}

#[cold]
#[inline(never)]
fn sleep_until_due() {
    // A release within a waker is part of another one, which has more threads to wake.
    if wake::is_waking() {
        return;
    }
    if let Some(end) = AWAY_UNTIL.with(Cell::take) {
        // Not `park`, which would consume an `unpark` that is meant for the caller.
        std::thread::sleep(end.saturating_duration_since(time::now()));
        Latest::MadeWay(time::now()).set();
    }
}

/// Keeps the thread from sleeping when it releases what it has just waited for. With several leases, it would still hold some.
#[inline(always)]
pub(crate) fn waive_absence() {
    LATEST.with(|latest| {
        if let Latest::Woke(turn) = latest.get() {
            latest.set(Latest::Woke(Turn { came_straight_back: false, ..turn }));
        }
    });
}

/// Blocks until a request for a lease is ready. Returns `None` at the deadline.
pub(crate) fn block_for_lease<F: Future + ?Sized>(
    request: Pin<&mut F>,
    until: Option<Instant>,
) -> Option<F::Output> {
    let waiter = Arc::new(Waiter::new());
    let queued_at = Cell::new(None);
    let has_parked = Cell::new(false);
    let before_park = || {
        let now = time::now();
        queued_at.set(queued_at.get().or(Some(now)));
        has_parked.set(has_parked.get() || waiter.spin(now));
    };
    let output =
        poll_and_park(request, (&waiter.clone().into(), &waiter.thread), until, before_park);

    // Record the turn, for the hand-over that ends it.
    let next = queued_at.get().filter(|_| has_parked.get()).map(|queued_at| {
        let woke_at = time::now();
        let chain_since = waiter.chain_since.get().copied().unwrap_or(woke_at);
        let came_straight_back = Latest::get().has_just_made_way(|| queued_at);
        Turn { queued_at, woke_at, chain_since, came_straight_back }
    });
    next.map_or(Latest::Nothing, Latest::Woke).set();
    output
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;
