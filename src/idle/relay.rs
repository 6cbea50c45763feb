//! The waker that stands between an event and its task.
//!
//! The event's wake-up marks the relay as woken and lists it, and the task's next poll removes the mark. A probe only sets a
//! flag, which that poll removes too. The task never locks a relay or a line, so its pause delays no probe.
#![cfg_attr(
    not(all(feature = "jobs", feature = "patterns")),
    allow(dead_code, reason = "the job queue and the patterns use the rest")
)]

use core::mem::{ManuallyDrop, offset_of};
use core::task::Waker;
use std::task::Wake;

use super::activity::{ActiveUntil, Activity};
use super::backlog::{Position, Ticket};
use super::batch::Batch;
use super::list::{List, Listed};
use super::word::{Phase, State, Woke, Word};
use crate::mem::prefetch::prefetch_for_write;
use crate::sync::arc_links::{Link, Linked, SwapArc};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::wake::wake_all;
use crate::sync::waker_cell::WakerCell;
use crate::sync::{IS_MODEL, Lock, panics, thread_number};
use crate::timers::{Timebase, Timer};

/// What a wait keeps alive. No method may wait for the task.
pub(crate) trait Subject: Send + Sync {
    /// Returns whether a request is queued for the lease. Either way, the next one that queues must call
    /// [`Relay::want`]. Only [`Probing::OnRequest`](super::Probing) asks.
    fn is_wanted(&self, _relay: &Relay) -> bool {
        true
    }

    /// Acts on a wait that is [running out](Phase::RunningOut), on the thread of the event's sender.
    fn stop_renewals(&self, _relay: &Relay) {}

    /// Acts on a wait that has [lapsed](Phase::Lapsed), on the sweeper's thread.
    fn lapse(&self, relay: &Relay);
}

/// Tells a [`Subject`] which of its leases a relay keeps. A subject with one relay passes the default.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tag {
    slot: u32,
    /// Tells the lease from later ones in its slot. It has only the low bits, so it can wrap.
    generation: u32,
}

impl Tag {
    #[inline]
    pub(crate) fn new(slot: usize, generation: u64) -> Self {
        Self { slot: slot as u32, generation: generation as u32 }
    }

    #[inline]
    pub(crate) fn slot(self) -> usize {
        self.slot as usize
    }

    #[inline]
    pub(crate) fn has_generation(self, generation: u64) -> bool {
        self.generation == generation as u32
    }
}

/// The probes that a pacer passes on.
pub(super) type Probes = Batch<Weak<Relay>>;

/// The executor that has polled a wait last, as far as a relay can tell.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Executor {
    pub(super) thread: u32,
    /// Tells a `block_on` inside a task from the executor around it, which it blocks.
    pub(super) waker_kind: u64,
}

/// Returns the address of a waker's vtable, which differs between kinds of executors.
#[inline(always)]
fn kind_of(waker: &Waker) -> u64 {
    core::ptr::from_ref(waker.vtable()).addr() as u64
}

/// The waker of a task's event. Its *owner* is the one wait that uses it at a time.
///
/// The field order keeps what a probe uses beside the reference counts.
#[repr(C)]
pub(crate) struct Relay {
    pub(super) word: Word,
    task: WakerCell,
    /// The [kind](kind_of) of the last waker in `task`.
    waker_kind: AtomicU64,
    active_until: ActiveUntil,
    list: Arc<List<Self>>,
    link: Link<Self>,
    extras: OnceBox<Extras>,
    /// In ticks.
    pub(super) term: u64,
    subject: Weak<dyn Subject>,
    pub(crate) tag: Tag,
}

/// What only a late task or a pacer needs.
pub(super) struct Extras {
    /// Only the sweeper locks this.
    pub(super) strikes: Lock<Strikes>,
    /// Set while a probe is overdue.
    pub(super) ticket: SwapArc<Ticket>,
    pub(super) batch: SwapArc<Probes>,
}

#[derive(Default)]
pub(super) struct Strikes {
    /// For the next one.
    pub(super) timer: Timer,
    /// Set if they are for an overdue probe.
    pub(super) position: Option<Position>,
}

/// Returns the number of the calling thread.
#[inline(always)]
fn this_thread() -> u32 {
    let number = thread_number::number();
    if thread_number::is_assigned(number) {
        number as u32
    } else {
        thread_number::get_or_assign() as u32
    }
}

// ---- the task's side --------------------------------------------------------------------------------

impl Relay {
    pub(super) fn new(
        word: Word,
        list: Arc<List<Self>>,
        term: u64,
        subject: Weak<dyn Subject>,
        tag: Tag,
    ) -> Arc<Self> {
        Arc::new(Self {
            word,
            task: WakerCell::default(),
            waker_kind: AtomicU64::new(0),
            active_until: ActiveUntil::default(),
            list,
            link: Link::default(),
            extras: OnceBox::default(),
            term,
            subject,
            tag,
        })
    }

    #[inline]
    pub(crate) fn phase(&self) -> Phase {
        self.word.load().phase()
    }

    /// Calls `poll` with the relay as a waker.
    #[inline(always)]
    pub(crate) fn lend<R>(self: &Arc<Self>, poll: impl FnOnce(&Waker) -> R) -> R {
        // SAFETY: the copy is never dropped, and `self` outlives it.
        poll(&ManuallyDrop::new(Waker::from(unsafe { core::ptr::read(self) })))
    }

    /// Begins or resumes a wait, and returns the former phase. `time` returns the clock of the lease.
    #[inline]
    pub(crate) fn wait<'a>(self: &Arc<Self>, time: impl FnOnce() -> &'a dyn Timebase) -> Phase {
        let former = self.word.wait(this_thread());
        if former.has_probes() && self.report_poll(former) {
            self.record_poll(time());
        }
        former.phase()
    }

    /// Like [`wait`](Self::wait), but only if the task is still [waiting](Phase::Waiting). Returns whether it is.
    #[inline]
    pub(crate) fn wait_again<'a>(
        self: &Arc<Self>,
        time: impl FnOnce() -> &'a dyn Timebase,
    ) -> bool {
        let Some(former) = self.word.wait_again(this_thread()) else { return false };
        if former.has_probes() && self.report_poll(former) {
            self.record_poll(time());
        }
        true
    }

    /// Tells the sweeper of a poll that has found the `former` state. Returns whether the caller must record its time.
    ///
    /// The answer to a probe needs neither the clock nor the extras, each of which would be a cache miss.
    #[cold]
    #[inline(never)]
    fn report_poll(self: &Arc<Self>, former: State) -> bool {
        match former.phase() {
            Phase::Woken if former.is_probed() => _ = self.take_ticket().inspect(|it| it.answer()),
            // After a lapse, the poll counts only as the end of the wait.
            Phase::Lapsed => self.drop_ticket(),
            _ => {}
        }
        if former.must_rejoin() {
            self.want();
        }
        former.is_own_poll_in_line()
    }

    #[cold]
    #[inline(never)]
    fn record_poll(&self, time: &dyn Timebase) {
        // The callers are in the middle of their own steps. If the clock panics, the task is probed.
        panics::catch(|| self.make_active(time.now()));
    }

    /// Removes the ticket of an overdue probe.
    fn take_ticket(&self) -> Option<Arc<Ticket>> {
        self.extras.get()?.ticket.swap(None)
    }

    #[cold]
    #[inline(never)]
    pub(super) fn drop_ticket(&self) {
        drop(self.take_ticket());
    }

    /// Exempts the task from probes for half a term.
    pub(super) fn make_active(&self, now: u64) {
        self.active_until.extend(now, self.term);
    }

    /// Stores the task's waker after its event was pending. Wakes it if the event has come meanwhile.
    ///
    /// # Safety
    ///
    /// The caller is the owner.
    #[inline]
    pub(crate) unsafe fn park(&self, task: &Waker) {
        // SAFETY: by the contract.
        if !unsafe { self.task.has(task) || self.task.put(task) } {
            // A thread is paused while it takes the former waker. Yield instead of waiting for it.
            return task.wake_by_ref();
        }
        // Relaxed: the word publishes it.
        self.waker_kind.store(kind_of(task), Ordering::Relaxed);
        let former = self.word.park();
        if former.phase() != Phase::Waiting {
            self.wake_task();
        }
        if former.is_pacer() {
            self.pace(task);
        }
    }

    /// Passes on the next probes of the relay's batch, and yields.
    ///
    /// A wake-up from the executor's own thread goes into its local queue. One from the sweeper goes into a queue that a busy
    /// executor rarely polls, and would delay the service's own wake-ups there.
    #[cold]
    fn pace(&self, task: &Waker) {
        let slot = &self.extras().batch;
        let Some(batch) = slot.swap(None) else { return };
        if batch.waker_kind() != kind_of(task) {
            // The task has entered a `block_on` since its probe, so this thread would not run the tasks that it wakes.
            return;
        }
        while let Some(slice) = batch.take_turn(this_thread()) {
            prefetch_tasks(slice);
            // Tasks that have polled since the batch began need no wake-up.
            let woken = slice.iter().filter(|it| with_relay(it, Self::send_probe) == Some(true));
            if woken.count() > 0 {
                // If this replaces a newer batch, the sweeper finds that one standing still, and picks another pacer.
                drop(slot.swap(Some(batch)));
                self.word.make_pacer();
                return task.wake_by_ref();
            }
        }
    }

    /// Ends a wait, and returns the former phase.
    #[inline(always)]
    pub(crate) fn finish(self: &Arc<Self>) -> Phase {
        let former = self.word.finish().phase();
        // An event may keep its waker, and must then wake the task. A hand-written `poll` relies on that.
        if Arc::strong_count(self) == 1 {
            drop(self.task.take());
        }
        if !matches!(former, Phase::Running | Phase::Early | Phase::Waiting) {
            self.drop_ticket();
        }
        former
    }

    /// Drops the task's waker, which [`finish`](Self::finish) may have kept.
    pub(crate) fn forget_task(&self) {
        drop(self.task.take());
    }

    /// Has the task probed once it is quiet, and then about once per term for as long as the subject says that it is wanted.
    pub(crate) fn want(self: &Arc<Self>) {
        if self.word.want() {
            // SAFETY: that transition has marked the word.
            unsafe { self.list() };
        }
    }

    /// Makes every later wait wanted.
    pub(crate) fn want_always(&self) {
        self.word.want_always();
    }

    /// Pushes the relay onto its list.
    ///
    /// # Safety
    ///
    /// The caller has just marked the word as listed.
    #[inline(never)]
    unsafe fn list(self: &Arc<Self>) {
        // SAFETY: the flag was clear, and only `unlist` clears it.
        unsafe { self.list.push(self) };
    }
}

// ---- the event's side -------------------------------------------------------------------------------

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // 1. Start the time that the task has. Its wake-up may block if its executor hangs.
        match self.word.wake() {
            // SAFETY: that transition has marked the word.
            Woke::List => unsafe { self.list() },
            Woke::StopRenewals => _ = self.subject().inspect(|it| it.stop_renewals(self)),
            Woke::Nothing => {}
        }

        // 2. Wake the task. If this thread is paused before, the last strike does that.
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

// ---- the sweeper's side -----------------------------------------------------------------------------

impl Relay {
    pub(super) fn subject(&self) -> Option<Arc<dyn Subject>> {
        self.subject.upgrade()
    }

    pub(super) fn extras(&self) -> &Extras {
        let new = || Extras {
            strikes: Lock::new(Strikes::default()),
            ticket: SwapArc::default(),
            batch: SwapArc::default(),
        };
        self.extras.get_or_init(new)
    }

    pub(super) fn executor(&self) -> Executor {
        // Relaxed: a relay in the wrong line moves with its next answer, and `pace` compares the kinds again.
        let waker_kind = self.waker_kind.load(Ordering::Relaxed);
        Executor { thread: self.word.load().thread(), waker_kind }
    }

    pub(super) fn activity(&self) -> Activity {
        // Without its leases, the relay has no clock, and must not stay active.
        self.active_until.activity(|| self.list.visitor().map_or(u64::MAX, |it| it.now()))
    }

    /// Returns whether the relay may have strikes.
    pub(super) fn has_extras(&self) -> bool {
        self.extras.get().is_some()
    }

    pub(super) fn wake_task(&self) {
        wake_all(self.task.take());
    }

    /// Wakes the task unless it has answered its probe. Returns whether it did.
    pub(super) fn send_probe(self: &Arc<Self>) -> bool {
        let is_probed = self.word.load().is_probed();
        if is_probed {
            self.wake_task();
        }
        is_probed
    }

    /// Drops the waker that [`finish`](Self::finish) has kept because it took the list's reference for an event's.
    ///
    /// The caller has that reference. The only other one is the lease's, or the relay goes with its last wait anyway.
    fn drop_unused_waker(self: &Arc<Self>, state: State) {
        let has_no_event = || Arc::strong_count(self) == 2;
        if !(state.is_between_waits() && has_no_event()) {
            return;
        }
        let Some(task) = self.task.take() else { return };
        if has_no_event() && self.word.synchronize().is_between_waits() {
            panics::catch(|| drop(task));
        } else {
            // A new wait has begun, and may have found its waker still in place.
            wake_all([task]);
        }
    }

    /// Has the watchdog visit the relay now, on this thread.
    pub(super) fn visit(self: &Arc<Self>) {
        match self.list.visitor() {
            Some(watchdog) => watchdog.visit(self),
            // The leases are gone, and the timer must not keep their clock alive.
            None => *self.extras().strikes.lock() = Strikes::default(),
        }
    }
}

/// A loop over relays prefetches the one that comes so much later.
pub(super) const PREFETCH_DISTANCE: usize = 8;

/// Starts to fetch what a probe uses of a relay, which has left the cache since its last one.
pub(super) fn prefetch_relay(relay: &Weak<Relay>) {
    let start = relay.as_ptr().cast::<u8>();
    let reference_counts = start.wrapping_sub(2 * size_of::<usize>());
    prefetch_for_write(reference_counts);
    prefetch_for_write(start.wrapping_add(offset_of!(Relay, list) - 1));
}

/// Starts to fetch some relays, and then their tasks, so that the cache misses of their probes overlap.
fn prefetch_tasks(relays: &[Weak<Relay>]) {
    if IS_MODEL {
        return;
    }
    relays.iter().for_each(prefetch_relay);
    for relay in relays {
        if let Some(task) = with_relay(relay, |relay| relay.task.data_hint()) {
            // The header of the task, and the start of its future.
            prefetch_for_write(task);
            prefetch_for_write(task.wrapping_add(64));
        }
    }
}

/// Calls `act` unless the relay was dropped. A panic of the user's code, such as a waker's destructor, goes no further.
pub(super) fn with_relay<R>(relay: &Weak<Relay>, act: impl FnOnce(&Arc<Relay>) -> R) -> Option<R> {
    panics::catch(|| relay.upgrade().as_ref().map(act))?
}

impl Linked for Relay {
    fn link(&self) -> &Link<Self> {
        &self.link
    }
}

impl Listed for Relay {
    fn patience(&self) -> u64 {
        self.term / 8
    }

    fn unlist(self: &Arc<Self>) -> bool {
        let former = self.word.unlist();
        self.drop_unused_waker(former);
        former.needs_visit()
    }
}
