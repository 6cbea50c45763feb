//! The callers of one key. This is plain data under the stripe's lock, and runs no user code.
//!
//! A caller that was granted the key's lease is a *leader*, also after that lease has ended. The others are *followers*.
//!
//! **Takeover.** However many follow, the flight has one [`Request`] in the lease's queue, which belongs to none of them.
//! Its grant is *offered* to the followers: they are woken in arrival order, and the first to run takes the lease. While
//! there are followers, the request is queued, or one of them is polling it, or it is on offer. A new leader queues the
//! next request itself, before it runs its fill.
//!
//! **Crowds.** If every offer woke all followers, callers that give up in turn would take quadratic time. So a large
//! flight wakes only the oldest few that are *parked*, which means polled and not woken since. One that leaves without
//! running passes its wake-up on. They may also have stalled, so a timer wakes the rest if none has run in time.
//!
//! A test's clock may stand still, so that the timer never fires. There each caller brings a few *spare* wake-ups, and
//! offers wake all followers for as long as those last. The total work is still linear.
//!
//! **Fairness.** An executor may always run the youngest follower first. So the oldest parked follower is the *heir* if it
//! was overtaken: the next grant is reserved for it, until the same timer fires.
//!
//! **Invalidation.** `forget` starts a new *epoch* if a fill has begun in the current one. A result serves the callers of
//! the epoch in which its fill began, and of all earlier ones.

use core::mem;
use core::task::Waker;

use slab::Slab;

use crate::collections::tree::Tree;
use crate::key::Key;
use crate::leases::{Acquire, Watch};
use crate::sync::IS_MODEL;
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;
use crate::timers::Timer;

/// A flight is a crowd once it has had more followers than this. A model has few threads, and must still form one.
const SMALL_MAX: usize = if IS_MODEL { CROWD_WAKES } else { 16 };
/// How many followers of a crowd an offer wakes. The last one can be stranded in the LIFO slot of a thread that blocks.
const CROWD_WAKES: usize = 2;
/// The spare wake-ups that each caller brings if the clock may stand still.
pub(super) const SPARE_WAKES: usize = if IS_MODEL { 0 } else { 3 };

/// A flight that has only had its first caller, which has taken the request or leads.
pub(super) struct Solo<K: Key> {
    /// Once the caller leads: its lease, and the tick at which it began.
    pub(super) lead: Option<(Watch<K>, u64)>,
    /// Only a leader has one.
    pub(super) waker: Option<Waker>,
    pub(super) is_closed: bool,
}

impl<K: Key> Solo<K> {
    /// The seat that its caller has once it is expanded.
    pub(super) const SEAT: usize = 0;

    #[inline]
    pub(super) fn new() -> Self {
        Self { lead: None, waker: None, is_closed: false }
    }

    /// Like [`Flight::close`].
    pub(super) fn close(&mut self) -> Option<Waker> {
        self.is_closed = true;
        self.waker.take()
    }

    /// Moves its state into a flight, by repeating there the steps that its caller has taken.
    #[inline(never)]
    pub(super) fn expand<T>(&mut self, spare_wakes: usize) -> Box<Flight<K, T>> {
        let mut flight = Box::new(Flight::new());
        let seat = flight.join(spare_wakes);
        debug_assert_eq!(seat, Self::SEAT);
        match self.lead.take() {
            Some((lease, began)) => flight.lead(seat, &mut Some(lease), began),
            None => flight.request = Request::Taken,
        }
        flight.seats[seat].waker = self.waker.take();
        flight.is_closed = self.is_closed;
        flight
    }
}

pub(super) struct Flight<K: Key, T> {
    seats: Slab<Seat<K, T>>,
    /// The ends of the list of seats that have no result yet, in arrival order.
    first: Option<usize>,
    last: Option<usize>,
    arrivals: u64,
    followers: usize,
    is_crowd: bool,
    spare_wakes: usize,
    /// The last seat that the search for parked followers has passed. It passes each seat only once.
    searched: Option<usize>,
    /// The followers that have parked after that search passed them, as their arrival numbers and seats.
    parked_again: Tree<(u64, usize), ()>,
    epoch: u64,
    /// The callers of the current epoch that have no result yet.
    open: Counts,
    /// The arrival number of the last caller before the latest `forget`.
    forgotten: u64,
    request: Request<K>,
    /// The request was woken after a follower last took it.
    is_due: bool,
    /// The arrival number of the youngest caller that has led.
    overtaker: u64,
    heir: Option<usize>,
    /// Wakes all followers. It is set while an offer has an heir, or has left followers parked.
    pub(super) offer_timer: Timer,
    /// The seat of the latest leader, and the tick at which it began.
    current: Option<(usize, u64)>,
    /// For how many ticks the flight keeps the current leader's lease valid. 0 until a fill has proved to be slow.
    allowance: u64,
    pub(super) renewal_timer: Timer,
    /// The leases were closed, so no successor can end a hung fill.
    pub(super) is_closed: bool,
}

struct Seat<K: Key, T> {
    arrival: u64,
    epoch: u64,
    /// `None` for a follower.
    lease: Option<Watch<K>>,
    result: Option<Arc<T>>,
    /// `None` if the caller was not polled since it was last woken.
    waker: Option<Waker>,
    previous: Option<usize>,
    next: Option<usize>,
}

#[derive(Default)]
struct Counts {
    followers: usize,
    leaders: usize,
    /// The followers that arrived after the latest `forget`. Only they count towards `max_waiters`.
    newcomers: usize,
}

/// A flight's request for the next lease.
pub(super) enum Request<K: Key> {
    Unsent,
    /// A follower has taken it out, to poll it without the lock.
    Taken,
    /// With the waker that it is polled with. Boxed, as most flights never queue.
    Queued(Box<(Acquire<K>, Waker)>),
}

/// What a change leaves to wake and to drop. That runs user code, so this must be dropped after the lock.
pub(super) struct Deferred<K: Key, T> {
    wakers: Vec<Waker>,
    replaced: Option<Waker>,
    request: Option<Request<K>>,
    seat: Option<Seat<K, T>>,
}

impl<K: Key, T> Default for Deferred<K, T> {
    fn default() -> Self {
        Self { wakers: Vec::new(), replaced: None, request: None, seat: None }
    }
}

impl<K: Key, T> Drop for Deferred<K, T> {
    #[inline]
    fn drop(&mut self) {
        if !self.wakers.is_empty() {
            wake_all(mem::take(&mut self.wakers));
        }
    }
}

// ---- joining and leaving ----------------------------------------------------------------------------

impl<K: Key, T> Flight<K, T> {
    #[inline]
    fn new() -> Self {
        Self {
            // Most flights that are expanded have two callers.
            seats: Slab::with_capacity(2),
            first: None,
            last: None,
            arrivals: 0,
            followers: 0,
            is_crowd: false,
            spare_wakes: 0,
            searched: None,
            parked_again: Tree::default(),
            epoch: 0,
            open: Counts::default(),
            forgotten: 0,
            request: Request::Unsent,
            is_due: false,
            overtaker: 0,
            heir: None,
            offer_timer: Timer::default(),
            current: None,
            allowance: 0,
            renewal_timer: Timer::default(),
            is_closed: false,
        }
    }

    /// Records that the leases are closed, and takes the wakers of the leaders.
    pub(super) fn close(&mut self) -> impl Iterator<Item = Waker> {
        self.is_closed = true;
        let leaders = self.seats.iter_mut().filter(|(_, seat)| seat.lease.is_some());
        leaders.filter_map(|(_, seat)| seat.waker.take())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.seats.is_empty()
    }

    /// Returns whether a new caller would share a fill with others.
    pub(super) fn is_open(&self) -> bool {
        self.open.followers + self.open.leaders > 0
    }

    /// Returns how many would wait with a new caller. If nobody leads yet, one of the followers is about to.
    pub(super) fn waiters(&self) -> usize {
        self.open.newcomers.saturating_sub(usize::from(self.open.leaders == 0))
    }

    /// Adds a follower, and returns its seat.
    #[inline]
    pub(super) fn join(&mut self, spare_wakes: usize) -> usize {
        self.arrivals += 1;
        let (arrival, epoch, previous) = (self.arrivals, self.epoch, self.last);
        let (lease, result, waker, next) = (None, None, None, None);
        let at = self.seats.insert(Seat { arrival, epoch, lease, result, waker, previous, next });
        *previous.map_or(&mut self.first, |previous| &mut self.seats[previous].next) = Some(at);
        self.last = Some(at);
        self.followers += 1;
        self.open.followers += 1;
        self.open.newcomers += 1;
        self.is_crowd |= self.followers > SMALL_MAX;
        self.spare_wakes = self.spare_wakes.saturating_add(spare_wakes);
        at
    }

    pub(super) fn forget(&mut self) {
        (self.forgotten, self.open.newcomers) = (self.arrivals, 0);
        if self.open.leaders > 0 {
            self.epoch += 1;
            self.open = Counts::default();
        }
    }

    /// Registers a caller's waker. If the caller has a result, it leaves instead, and gets that.
    pub(super) fn poll(
        &mut self,
        at: usize,
        waker: Waker,
        deferred: &mut Deferred<K, T>,
    ) -> Option<Arc<T>> {
        deferred.replaced = self.seats[at].waker.replace(waker);
        if self.has_result(at) {
            return self.leave(at, deferred);
        }
        if let Some(searched) = self.searched {
            let seat = &self.seats[at];
            let has_parked = seat.lease.is_none() && deferred.replaced.is_none();
            if has_parked && seat.arrival <= self.seats[searched].arrival {
                self.parked_again.insert((seat.arrival, at), ());
            }
        }
        None
    }

    pub(super) fn has_result(&self, at: usize) -> bool {
        self.seats[at].result.is_some()
    }

    /// Removes a caller, and returns its result if it has one.
    #[inline]
    pub(super) fn leave(&mut self, at: usize, deferred: &mut Deferred<K, T>) -> Option<Arc<T>> {
        if !self.has_result(at) {
            self.unlink(at);
        }
        let seat = deferred.seat.insert(self.seats.remove(at));
        let result = seat.result.take();
        if self.followers == 0 {
            self.withdraw(deferred);
        } else if self.heir == Some(at) {
            // The offer goes to the others, and its timer keeps running.
            self.heir = None;
            self.wake_for_offer(deferred);
        } else if seat.waker.is_none() && self.offer_timer.is_set() && self.heir.is_none() {
            // The offer may have woken this caller, so another one replaces it.
            self.wake_oldest(1, deferred);
        }
        result
    }

    #[inline]
    fn unlink(&mut self, at: usize) {
        self.uncount(at);
        let Seat { previous, next, .. } = self.seats[at];
        *previous.map_or(&mut self.first, |previous| &mut self.seats[previous].next) = next;
        *next.map_or(&mut self.last, |next| &mut self.seats[next].previous) = previous;
        if self.searched == Some(at) {
            self.searched = previous;
        }
        self.current.take_if(|(leader, _)| *leader == at);
        if self.first.is_none() {
            self.allowance = 0;
        }
    }

    #[inline]
    fn uncount(&mut self, at: usize) {
        let seat = &self.seats[at];
        let is_open = usize::from(seat.epoch == self.epoch);
        if seat.lease.is_some() {
            self.open.leaders -= is_open;
        } else {
            self.open.followers -= is_open;
            self.open.newcomers -= usize::from(seat.arrival > self.forgotten);
            self.followers -= 1;
            if self.searched.is_some() {
                self.parked_again.remove((seat.arrival, at));
            }
        }
    }

    /// Removes a leader whose fill has returned, and gives `result()` to the callers that it is fresh enough for, if there
    /// are any others. Returns the flight's result, which is that of another leader if that one was faster.
    pub(super) fn finish(
        &mut self,
        at: usize,
        result: impl FnOnce() -> Arc<T>,
        deferred: &mut Deferred<K, T>,
    ) -> Option<Arc<T>> {
        let (epoch, earlier) = (self.seats[at].epoch, self.leave(at, deferred));
        if earlier.is_some() || self.first.is_none() {
            return earlier;
        }
        let (result, mut cursor) = (result(), self.first);
        while let Some(at) = cursor {
            let seat = &mut self.seats[at];
            cursor = seat.next;
            if seat.epoch <= epoch {
                seat.result = Some(result.clone());
                deferred.wakers.extend(seat.waker.take());
                self.unlink(at);
            } else if seat.lease.is_none() {
                // A follower has the epoch of its arrival, so the result is too old for all that came after it.
                break;
            }
        }
        self.allowance = 0;
        // Callers of a later epoch queue again, behind the invalidation that may be waiting for the lease.
        self.withdraw(deferred);
        self.wake_followers(deferred);
        Some(result)
    }
}

// ---- the request and takeover -----------------------------------------------------------------------

impl<K: Key, T> Flight<K, T> {
    /// Returns whether the request waits for any follower to poll it.
    pub(super) fn is_unattended(&self) -> bool {
        self.heir.is_none() && self.needs_poll()
    }

    /// Records that the request was woken.
    pub(super) fn mark_due(&mut self) {
        self.is_due = true;
    }

    fn needs_poll(&self) -> bool {
        match self.request {
            Request::Unsent => true,
            Request::Taken => false,
            Request::Queued(..) => self.is_due,
        }
    }

    /// Takes the request if this follower should poll it. The follower then calls [`put_back`](Self::put_back).
    pub(super) fn take_request(&mut self, at: usize) -> Option<Request<K>> {
        (self.needs_poll() && self.heir.is_none_or(|heir| heir == at)).then(|| {
            self.end_offer();
            self.is_due = false;
            mem::replace(&mut self.request, Request::Taken)
        })
    }

    /// Returns whether others would be left following if this follower led.
    pub(super) fn has_other_followers(&self, at: usize) -> bool {
        self.followers > 1 && !self.has_result(at)
    }

    /// Puts back the request, which is `Unsent` if it has failed, or was granted and not sent again. Returns whether it
    /// needs another poll, so that the caller must [offer](Self::offer) it.
    #[inline]
    #[must_use]
    pub(super) fn put_back(&mut self, request: Request<K>, deferred: &mut Deferred<K, T>) -> bool {
        self.request = request;
        if self.followers == 0 {
            self.withdraw(deferred);
            return false;
        }
        self.needs_poll()
    }

    #[inline]
    fn withdraw(&mut self, deferred: &mut Deferred<K, T>) {
        self.end_offer();
        if let Request::Queued(..) = self.request {
            deferred.request = Some(mem::replace(&mut self.request, Request::Unsent));
        }
    }

    /// Wakes followers to poll the request, if it needs that. Returns whether the caller must set the offer's timer.
    pub(super) fn offer(&mut self, deferred: &mut Deferred<K, T>) -> bool {
        if !self.is_unattended() {
            return false;
        }
        // An unsent request has no grant to reserve.
        if let Request::Queued(..) = self.request {
            self.heir = self.oldest_parked().filter(|at| self.seats[*at].arrival < self.overtaker);
        }
        if self.heir.is_some() {
            self.wake_oldest(1, deferred);
            return true;
        }
        self.wake_for_offer(deferred);
        self.oldest_parked().is_some()
    }

    /// Wakes the followers that get an offer without an heir.
    fn wake_for_offer(&mut self, deferred: &mut Deferred<K, T>) {
        self.wake_oldest(if self.is_crowd { CROWD_WAKES } else { SMALL_MAX }, deferred);
        self.spare_wakes -= self.wake_oldest(self.spare_wakes, deferred);
    }

    /// Wakes all followers in arrival order, and lets any of them take the request.
    pub(super) fn wake_followers(&mut self, deferred: &mut Deferred<K, T>) {
        self.end_offer();
        self.wake_oldest(self.followers, deferred);
    }

    /// Wakes up to `limit` parked followers, and returns their number.
    fn wake_oldest(&mut self, limit: usize, deferred: &mut Deferred<K, T>) -> usize {
        for woken in 0..limit {
            let Some(at) = self.oldest_parked() else { return woken };
            let seat = &mut self.seats[at];
            self.parked_again.remove((seat.arrival, at));
            deferred.wakers.extend(seat.waker.take());
        }
        limit
    }

    /// Returns the oldest parked follower. Any number of hung leaders and stalled followers can precede it, so the search
    /// resumes where it last stopped.
    fn oldest_parked(&mut self) -> Option<usize> {
        if let Some((_, at)) = self.parked_again.first() {
            return Some(at);
        }
        loop {
            let at = self.searched.map_or(self.first, |searched| self.seats[searched].next)?;
            let seat = &self.seats[at];
            if seat.lease.is_none() && seat.waker.is_some() {
                return Some(at);
            }
            self.searched = Some(at);
        }
    }

    #[inline]
    fn end_offer(&mut self) {
        if self.offer_timer.is_set() {
            self.offer_timer.clear();
            self.heir = None;
        }
    }

    /// Makes a follower the leader, and takes `lease`. Does nothing if the follower has got a result meanwhile.
    #[inline]
    pub(super) fn lead(&mut self, at: usize, lease: &mut Option<Watch<K>>, now: u64) {
        if self.has_result(at) {
            return;
        }
        self.uncount(at);
        self.open.leaders += 1;
        let seat = &mut self.seats[at];
        (seat.lease, seat.epoch) = (lease.take(), self.epoch);
        self.overtaker = self.overtaker.max(seat.arrival);
        // If a fill has outlasted its allowance, fills are hung rather than slow.
        let replaced = self.current.replace((at, now));
        if replaced.is_some_and(|(_, began)| now.saturating_sub(began) >= self.allowance) {
            self.allowance = 0;
        }
    }

    pub(super) fn lease_of(&self, at: usize) -> Option<Watch<K>> {
        self.seats[at].lease.clone()
    }

    pub(super) fn current_lease(&self) -> Option<Watch<K>> {
        self.lease_of(self.current?.0)
    }

    /// Records how long a fill took whose lease expired. Its successors may take twice as long.
    pub(super) fn allow_for(&mut self, ticks: u64) {
        if self.first.is_some() {
            self.allowance = self.allowance.max(ticks.saturating_mul(2));
        }
    }

    /// Returns until which tick the current leader's lease should stay valid, if it has an allowance.
    pub(super) fn allowed_until(&self) -> Option<u64> {
        let (_, began) = self.current.filter(|_| self.allowance > 0)?;
        Some(began.saturating_add(self.allowance))
    }
}
