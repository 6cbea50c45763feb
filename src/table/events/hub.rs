//! Passes the reports of ended leases to subscriptions and to the listener.
//!
//! Subscriptions get a report at once, from the thread that ended the lease. The listener is the user's code and may
//! take any time, so it is called by sweeps only. Reports of other threads wait for it in a queue.

use core::cmp::Reverse;
use core::ptr::{self, NonNull};
use core::task::Waker;
use core::time::Duration;
use std::borrow::Cow;

use crate::clock::TickRate;
use crate::counters::stripes::Stripes;
use crate::id::HolderId;
use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering, fence};
use crate::sync::hazard::sticky::Idle;
use crate::sync::panics::catch;
use crate::sync::pin::Pinned;
use crate::sync::queue::SegQueue;
use crate::sync::std_arc::Arc;
use crate::sync::std_once::OnceLock;
use crate::sync::wake::WakeOnDrop;
use crate::sync::{Lock, UnsafeCell, seq_cst};
use crate::table::events::backpressure::{self, Backpressure, Pressure, Progress};
use crate::table::events::calling::{self, Calling};
use crate::table::events::ended::{Causes, EndCause, EndEvent};
use crate::table::events::recipient::Recipient;
use crate::table::events::subscription::{Closed, Mailbox, SubscribeError, Subscription};
use crate::threads::alarm::Alarm;

type Callback<K> = dyn Fn(&EndEvent<K>) + Send + Sync;

/// Takes every expiry of a table, on the thread that found it. It must not block.
pub(crate) trait Sink<K>: Send + Sync {
    /// Takes a report right after the CAS that ended its lease.
    fn stage(&self, ended: EndEvent<K>);

    /// Runs `end`, the CAS that ends several leases. If that succeeds, it takes the reports that have a value, and no
    /// [`publish`](Self::publish) comes in between. Returns whether so many reports wait that the caller must publish.
    fn stage_all_if(&self, ended: &mut Vec<EndEvent<K>>, end: &mut dyn FnMut() -> bool) -> bool;

    /// Prefetches what staging the lease of this holder will touch. Any holder is allowed.
    fn prefetch(&self, holder: HolderId);

    /// Puts the staged reports in order, ahead of all later ones. It wakes nobody.
    fn enqueue(&self);

    /// Passes on the staged reports, and returns their readers for the caller to wake.
    fn publish(&self) -> Vec<Waker>;
}

/// The callback of [`Builder::listener`](crate::table::Builder::listener).
pub(crate) struct Listener<K> {
    callback: Arc<Callback<K>>,
    delivery: fn() -> Delivery<K>,
}

impl<K: Clone> Listener<K> {
    pub(crate) fn new(callback: Arc<Callback<K>>) -> Self {
        Self { callback, delivery: Delivery::new }
    }
}

impl<K> Clone for Listener<K> {
    fn clone(&self) -> Self {
        Self { callback: self.callback.clone(), ..*self }
    }
}

/// The functions that deliver reports. A listener or a subscription supplies them, so that a program with neither does
/// not compile them.
struct Delivery<K> {
    emit: fn(&Hub<K>, EndEvent<K>, u64, &Pinned),
    swept: fn(&Hub<K>, &mut Vec<EndEvent<K>>, &Stripes) -> u64,
    queued: fn(&Hub<K>) -> Option<bool>,
}

impl<K: Clone> Delivery<K> {
    fn new() -> Self {
        Self {
            emit: Hub::post_and_queue,
            swept: Hub::post_and_call,
            queued: |hub| Some(hub.call(hub.queue.pop()?)),
        }
    }
}

type Recipients<K> = Vec<Recipient<K>>;
/// A cell, so that models find a thread that reads a list before it was written.
type RecipientsCell<K> = UnsafeCell<Recipients<K>>;

/// A list that was replaced, and that other threads may still read. Dropping it frees it, which runs no code of the
/// user's, as the list does not own the recipients.
struct ReplacedList<K>(NonNull<RecipientsCell<K>>);

// SAFETY: it owns a list of weak references, which any thread may drop if it may have the keys.
unsafe impl<K: Send + Sync> Send for ReplacedList<K> {}

impl<K> Drop for ReplacedList<K> {
    fn drop(&mut self) {
        // SAFETY: it is a box of `Hub::boxed`, and is dropped only when no thread protects it, or with the hub.
        let list = unsafe { Box::from_raw(self.0.as_ptr()) };
        // A write, so that models find a thread that still reads the list.
        list.with_mut(|_| ());
    }
}

/// The bit of [`Hub::reported`] that is set if the table stores when leases are granted.
const TIMED: u64 = 1 << 8;
/// The bit of [`Hub::reported`] that is set when no release is missed any more: see [`Hub::subscribe`].
const COMPLETE: u64 = 1 << 9;
/// The bit of [`Hub::reported`] that is set when the table is closed, and grants nothing any more.
const TABLE_CLOSED: u64 = 1 << 10;

/// What a grant must do for reports: the bits of [`Hub::reported`].
#[derive(Clone, Copy)]
pub(crate) struct Reports(u64);

impl Reports {
    /// Returns whether there is anything to do.
    #[inline(always)]
    pub(crate) fn is_on(self) -> bool {
        self.0 != 0
    }

    /// Returns whether the table stores when each lease was granted.
    #[inline(always)]
    pub(crate) fn is_timed(self) -> bool {
        self.0 & TIMED != 0
    }

    /// Returns whether the table reports ends of a cause.
    #[inline(always)]
    pub(crate) fn emits(self, cause: EndCause) -> bool {
        self.0 & Causes::of(cause).bits() != 0
    }

    /// Returns whether the table was closed, and grants nothing any more.
    #[inline(always)]
    pub(crate) fn is_table_closed(self) -> bool {
        self.0 & TABLE_CLOSED != 0
    }
}

/// The reports of one table.
pub(crate) struct Hub<K> {
    /// What [`Builder::events`](crate::table::Builder::events) has selected.
    selected: Causes,
    /// What a grant must do for reports; 0 if nothing: the bits of the [`Causes`] that are reported now, [`TIMED`],
    /// [`COMPLETE`] and [`TABLE_CLOSED`]. A table without a listener reports ends only while it has subscriptions.
    reported: AtomicU64,
    listener: Option<Arc<Callback<K>>>,
    sink: Option<Box<dyn Sink<K>>>,
    /// Set before any cause is reported.
    delivery: OnceLock<Delivery<K>>,
    /// Reports for the listener, which the next sweep delivers.
    queue: SegQueue<EndEvent<K>>,
    /// Slows the threads that outrun the sweeper. `None` if the program has chosen manual or infrequent sweeps.
    backpressure: Option<Backpressure>,
    /// Who gets the reports at once. The list is replaced as a whole. Readers protect it with a hazard pointer.
    recipients: AtomicPtr<RecipientsCell<K>>,
    /// Locked while the list is replaced, and while reports are switched on or off. It has the old lists that were
    /// still protected at the last replacement.
    switching: Lock<Vec<ReplacedList<K>>>,
    /// Shared with the subscriptions, so that they learn that the table was dropped.
    closed: Arc<Closed>,
    pub(crate) rate: TickRate,
    alarm: Arc<Alarm>,
}

impl<K> Hub<K> {
    pub(crate) fn new(
        selected: Causes,
        is_timed: bool,
        listener: Option<Listener<K>>,
        rate: TickRate,
        alarm: Arc<Alarm>,
        sweep_interval: Option<Duration>,
    ) -> Self {
        let timed = if is_timed { TIMED } else { 0 };
        let reported = if listener.is_some() { selected.bits() | COMPLETE } else { 0 };
        let is_prompt = sweep_interval.is_some_and(|interval| interval <= backpressure::LAG_STEP);
        Self {
            selected,
            backpressure: is_prompt.then(Backpressure::new),
            reported: AtomicU64::new(reported | timed),
            switching: Lock::new(Vec::new()),
            delivery: listener.as_ref().map_or_else(OnceLock::new, |it| (it.delivery)().into()),
            listener: listener.map(|it| it.callback),
            sink: None,
            rate,
            alarm,
            queue: SegQueue::new(),
            recipients: AtomicPtr::new(Self::boxed(Vec::new())),
            closed: Arc::new(Closed::new()),
        }
    }

    /// Passes every expiry to `sink`, without a queue that could lose it. The table is new, and gets no subscription.
    pub(crate) fn with_sink(mut self, sink: Box<dyn Sink<K>>) -> Self {
        fn emit<K>(hub: &Hub<K>, ended: EndEvent<K>, _: u64, pinned: &Pinned) {
            hub.sink().expect("it is set with this function").stage(ended);
            hub.publish_staged(pinned);
        }
        // The sweeper stages its reports itself, and collects none.
        self.delivery = Delivery { emit, swept: |_, _, _| 0, queued: |_| None }.into();
        self.reported = AtomicU64::new(Causes::of(EndCause::Expired).bits());
        self.sink = Some(sink);
        // Inserters end the overdue leases of such a table themselves.
        self.backpressure = None;
        self
    }

    pub(crate) fn sink(&self) -> Option<&dyn Sink<K>> {
        self.sink.as_deref()
    }

    /// Publishes what the sink has staged. Its readers are woken when the pin ends.
    pub(crate) fn publish_staged(&self, pinned: &Pinned) {
        if let Some(sink) = self.sink() {
            for reader in sink.publish() {
                pinned.wake_later(WakeOnDrop::new(reader));
            }
        }
    }

    pub(crate) fn has_sink(&self) -> bool {
        self.sink.is_some()
    }

    fn boxed(recipients: Recipients<K>) -> *mut RecipientsCell<K> {
        Box::into_raw(Box::new(RecipientsCell::new(recipients)))
    }

    /// Returns what a grant must do for reports now.
    #[inline(always)]
    pub(crate) fn reports(&self) -> Reports {
        // SeqCst: a grant has exchanged its word before. If it does not find that releases are reported, the thread
        // that subscribes finds the lease: see `subscribe`.
        Reports(self.reported.load(Ordering::SeqCst))
    }

    /// Returns whether the table stores when each lease was granted.
    #[inline(always)]
    pub(crate) fn is_timed(&self) -> bool {
        self.reports().is_timed()
    }

    /// Returns whether the table reports ends of a cause.
    #[inline(always)]
    pub(crate) fn emits(&self, cause: EndCause) -> bool {
        self.reports().emits(cause)
    }

    /// Notes that the table is closed, and grants nothing any more. A grant that is being made finds this, or the
    /// sweeper finds the lease.
    pub(crate) fn set_table_closed(&self) {
        // SeqCst: as in `reports`. The sweeper looks at the words after this.
        self.reported.fetch_or(TABLE_CLOSED, Ordering::SeqCst);
        seq_cst();
    }

    /// Returns whether all subscriptions were ended.
    pub(crate) fn is_over(&self) -> bool {
        self.closed.is_closed()
    }

    /// Ends all subscriptions, also those to come: their readers receive what is left, and then `None`.
    pub(crate) fn end_subscriptions(&self, pinned: &Pinned) {
        self.closed.close();
        for recipient in self.recipients(pinned) {
            if let Some(wake) = recipient.take_reader() {
                pinned.wake_later(wake);
            }
        }
    }

    /// Returns the number of reports that wait for the listener.
    pub(crate) fn queued(&self) -> usize {
        // SeqCst: pairs with the fence in `post_and_queue`. The sweeper has set its alarm before it, and looks at the queue
        // after.
        fence(Ordering::SeqCst);
        self.queue.len()
    }

    /// Reports the end of a lease: to the subscriptions now, and to the listener at the next sweep. Readers that wait
    /// are woken when the pin is over. The caller may yield if the listener is behind.
    #[cold]
    pub(crate) fn emit(&self, ended: EndEvent<K>, now: u64, pinned: &Pinned) {
        self.emit_without_yield(ended, now, pinned);
        if self.listener.is_some() && backpressure::completes_batch() {
            self.yield_to_sweeper(0, backpressure::BATCH);
        }
    }

    pub(crate) fn emit_without_yield(&self, ended: EndEvent<K>, now: u64, pinned: &Pinned) {
        (self.delivery().emit)(self, ended, now, pinned);
    }

    /// Returns whether threads yield to a sweeper that is late with its expiries.
    pub(crate) fn has_backpressure(&self) -> bool {
        self.backpressure.is_some() && self.emits(EndCause::Expired)
    }

    /// Yields if the listener's queue is long, or the caller has found the sweeper far behind, by `lag` ticks. The call
    /// stands for at most so many `events`.
    #[inline(never)]
    pub(crate) fn yield_to_sweeper(&self, lag: u64, events: u32) {
        if let Some(backpressure) = &self.backpressure {
            let lag = Pressure::of_lag(self.rate.duration_floor(lag));
            backpressure.pause(lag.max(Pressure::of_backlog(self.queue.len())), events);
        }
    }

    /// Notes that a sweep begins, `lag` ticks after its work became due. A listener that blocks in it is slow, not idle.
    pub(crate) fn begin_sweep(&self, progress: &mut Progress, lag: u64) {
        if self.backpressure.is_some() && self.listener.is_some() {
            progress.begin_sweep(self.rate.duration_floor(lag));
        }
    }

    /// Counts events that a sweep has delivered, which shows that it is not stuck.
    pub(crate) fn record_progress(&self, progress: &mut Progress, events: usize) {
        if let Some(backpressure) = &self.backpressure {
            progress.record(events as u32, backpressure);
        }
    }

    fn delivery(&self) -> &Delivery<K> {
        self.delivery
            .get()
            .expect("a report is made only after a listener or subscription was added")
    }

    fn post_and_queue(&self, ended: EndEvent<K>, now: u64, pinned: &Pinned)
    where
        K: Clone,
    {
        let Some(ended) = self.post(ended, pinned) else { return };
        if self.listener.is_some() {
            self.queue.push(ended);
            // SeqCst: pairs with the fence in `queued`. The report is in the queue before it, and the alarm is looked
            // at after.
            fence(Ordering::SeqCst);
            self.alarm.ring_before(now);
        } else {
            Self::discard(ended);
        }
    }

    /// Passes a report to each recipient that selects its cause. The last one gets the report itself, and the others
    /// clones. Returns the report if the listener needs it, or nobody does.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn post(&self, ended: EndEvent<K>, pinned: &Pinned) -> Option<EndEvent<K>>
    where
        K: Clone,
    {
        // Each recipient is served once the next one is known.
        let mut last = None;
        for recipient in self.recipients(pinned) {
            if recipient.wants(ended.cause)
                && let Some(previous) = last.replace(recipient)
            {
                previous.post(Cow::Borrowed(&ended), pinned);
            }
        }
        match (last, &self.listener) {
            (Some(last), None) => {
                last.post(Cow::Owned(ended), pinned);
                return None;
            }
            (Some(last), Some(_)) => last.post(Cow::Borrowed(&ended), pinned),
            (None, None) => self.narrow_reports(pinned),
            (None, Some(_)) => {}
        }
        Some(ended)
    }

    /// Returns all recipients, also those that were dropped since the last one was added.
    fn recipients<'g>(&'g self, pinned: &'g Pinned) -> &'g Recipients<K> {
        loop {
            // Relaxed: the load below confirms it.
            let guess = self.recipients.load(Ordering::Relaxed);
            pinned.protect(guess);
            // SeqCst: confirms the protection, and acquires the list from the swap in `add`.
            let list = self.recipients.load(Ordering::SeqCst);
            if list == guess {
                // SAFETY: the list was not replaced when the protection began, so it is not freed under this pin.
                return unsafe { (*list).with(|recipients| &*recipients) };
            }
        }
    }

    /// Limits the reports to the causes that the remaining subscriptions select. If none of them selects releases,
    /// releases take the fast path again.
    #[cold]
    fn narrow_reports(&self, pinned: &Pinned) {
        let _switching = self.switching.lock();
        let living = self.recipients(pinned).iter().filter(|recipient| recipient.is_alive());
        let causes = living.fold(0, |causes, recipient| causes | recipient.causes().bits());
        let is_complete = causes & Causes::of(EndCause::Released).bits() != 0;
        let complete = if is_complete { COMPLETE } else { 0 };
        // SeqCst: as in `reports`.
        self.reported.fetch_and(TIMED | TABLE_CLOSED | complete | causes, Ordering::SeqCst);
    }

    /// Drains the reports of a sweep to the subscriptions and the listener. Returns how many of them panicked.
    ///
    /// The caller holds no lock and no pin, as the listener is the user's code.
    pub(crate) fn deliver_swept(&self, ended: &mut Vec<EndEvent<K>>, stripes: &Stripes) -> u64 {
        if ended.is_empty() { 0 } else { (self.delivery().swept)(self, ended, stripes) }
    }

    fn post_and_call(&self, ended: &mut Vec<EndEvent<K>>, stripes: &Stripes) -> u64
    where
        K: Clone,
    {
        Self::sort_by_deadline(ended);
        let pinned = stripes.pin();
        // This reuses the allocation.
        *ended = core::mem::take(ended)
            .into_iter()
            .filter_map(|ended| self.post(ended, &pinned))
            .collect();
        drop(pinned);
        ended.drain(..).map(|ended| u64::from(!self.call(ended))).sum()
    }

    /// Puts the lease that expired first in front. A scan finds them in the order of the slots.
    fn sort_by_deadline(ended: &mut [EndEvent<K>]) {
        if !ended.is_sorted_by_key(|ended| Reverse(ended.late)) {
            ended.sort_unstable_by_key(|ended| Reverse(ended.late));
        }
    }

    /// Passes the next report in the queue to the listener. Returns whether that went without a panic, or `None` if the
    /// queue is empty.
    pub(crate) fn deliver_queued(&self) -> Option<bool> {
        (self.delivery.get()?.queued)(self)
    }

    /// Passes a report to the listener. Returns `false` if the listener panicked, or the key did when it was dropped.
    /// Such a panic does not keep other reports from being delivered.
    fn call(&self, ended: EndEvent<K>) -> bool {
        let delivered = self.listener.as_ref().is_none_or(|listener| {
            let _calling = Calling::begin(self.number());
            catch(|| listener(&ended)).is_some()
        });
        Self::discard(ended) && delivered
    }

    /// Returns whether the calling thread is in the table's listener.
    #[inline]
    pub(crate) fn is_calling(&self) -> bool {
        self.listener.is_some() && calling::is_calling(self.number())
    }

    /// Returns a number that no other hub has at the same time.
    fn number(&self) -> usize {
        ptr::from_ref(self).addr()
    }

    /// Drops a report. Returns `false` if its key panicked.
    fn discard(ended: EndEvent<K>) -> bool {
        catch(|| drop(ended)).is_some()
    }

    /// Makes a subscription that holds up to `capacity` reports.
    ///
    /// The release of a lease is reported if that was known when the lease was granted, and any other end if it was
    /// known when the thread that ends the lease looked at its word. So if this returns `false`, the caller changes the
    /// words of all leases that were granted before, so that they are released the slow way, and then calls
    /// [`set_complete`](Self::set_complete). A grant exchanges its word and then looks whether releases are reported;
    /// here it is the other way round. So one of the two finds the other.
    pub(crate) fn subscribe(
        &self,
        capacity: usize,
        stripes: &Stripes,
    ) -> Result<(Subscription<K>, bool), SubscribeError>
    where
        K: Clone + Send + Sync + 'static,
    {
        if capacity == 0 {
            return Err(SubscribeError::CapacityZero);
        }
        let mailbox = Arc::new(Mailbox::new(capacity));
        let before =
            self.register(Recipient::Mailbox(Arc::downgrade(&mailbox), self.selected), stripes);
        Ok((Subscription::new(mailbox, self.closed.clone()), before & COMPLETE != 0))
    }

    /// Adds a recipient, and switches its causes on. Returns what was reported before.
    pub(crate) fn register(&self, recipient: Recipient<K>, stripes: &Stripes) -> u64
    where
        K: Clone + Send + Sync + 'static,
    {
        self.delivery.get_or_init(Delivery::new);
        let causes = recipient.causes();
        let mut switching = self.switching.lock();
        switching.push(self.add(recipient, &stripes.pin()));
        let protected = stripes.scan_hazards(Idle::Ignored);
        switching.retain(|list| protected.contains(list.0.cast()));
        // SeqCst: before the looks at the words; see `reports`.
        let before = self.reported.fetch_or(causes.bits(), Ordering::SeqCst);
        seq_cst();
        drop(switching);
        before
    }

    /// Notes that the release of every lease is reported, as long as there is a subscription. The caller has one.
    pub(crate) fn set_complete(&self) {
        // Relaxed: the words of these leases say that their releases are slow, and a release exchanges the newest word.
        self.reported.fetch_or(COMPLETE, Ordering::Relaxed);
    }

    /// Adds a recipient to the list, and removes those that were dropped. Returns the old list. The caller has the lock.
    fn add(&self, recipient: Recipient<K>, pinned: &Pinned) -> ReplacedList<K>
    where
        K: Clone,
    {
        let living = self.recipients(pinned).iter().filter(|recipient| recipient.is_alive());
        let list: Recipients<K> = living.cloned().chain([recipient]).collect();
        // Release: pairs with the loads of the list. The lock orders this after the exchange that stored the old list.
        let old = self.recipients.swap(Self::boxed(list), Ordering::Release);
        ReplacedList(NonNull::new(old).expect("a hub always has a list"))
    }
}

impl<K> Drop for Hub<K> {
    fn drop(&mut self) {
        self.closed.close();
        // Relaxed: the hub is dropped, so everything that other threads did with it comes before.
        let recipients = self.recipients.swap(ptr::null_mut(), Ordering::Relaxed);
        // Readers that wait are woken, and find that the table is gone.
        // SAFETY: the pointer came from `Box::into_raw`, and no other thread has the hub.
        let recipients = unsafe { Box::from_raw(recipients) };
        // SAFETY: as above.
        for recipient in recipients.with_mut(|list| unsafe { core::mem::take(&mut *list) }) {
            drop(recipient.take_reader());
        }
    }
}
