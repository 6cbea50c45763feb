//! A request that finds its key in the index of short leases: it queues there, is rejected, or takes the lease over.
//!
//! The [queues](super::queue) know no keys. So a request first takes a reference to the occupant of a cell,
//! its [`Rival`], and compares the keys without a lock. The queue then confirms that the key still has the cell.
//!
//! There are two ways in. [`Blocked`] is a request straight from the fast path, whose slot is not published yet. It
//! covers the common cases, and can go back to the fast path if the rival leaves. [`Tenure::contend`] covers all cases,
//! and ends in the table if there is no rival.

use core::mem::{self, ManuallyDrop};
use core::task::Waker;
use core::time::Duration;

use super::buckets::{Cell, Occupant, ShortIndex, Spot};
use super::fast_path::Start;
use super::queue::{Ahead, CellQueue, CellRequest, NEVER, NotCollected, NotJoined, Queues};
use super::short_lease::{Ending, ShortLease};
use crate::engine::first_try::FirstTry;
use crate::holder::common::deadline::Epoch;
use crate::holder::common::error::AcquireError;
use crate::holder::common::role::Role;
use crate::holder::state::grant::{Apart, Grant, Place};
use crate::holder::state::holder::TenureData;
use crate::holder::state::roster::Vacancy;
use crate::holder::state::seam::{Options, Queue, Turn};
use crate::holder::state::tenure::lease_cell::LeaseCell;
use crate::holder::state::tenure::marks::{ASKING, GRANTED, HELD, INHERITED, PHASE, QUEUED, SHORT};
use crate::holder::state::{HolderState, LeasesState, Tenure};
use crate::store::key::Key;
use crate::store::measures::Measure;
use crate::store::stripes::Counter;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::convoy::Spin;
use crate::sync::std_arc::Arc;
use crate::sync::wake::weak_waker;
use crate::sync::{epoch, panics, seq_cst};

/// The time after which the check of a queue is repeated if it has panicked.
const RETRY: Duration = Duration::from_secs(1);
/// Set in the ticket of a [`Place`] that is in the index. Its queue is the offset of the cell.
const IN_INDEX: usize = 1 << (usize::BITS - 1);

impl Place {
    fn behind(index: &ShortIndex, cell: Cell, ticket: u32) -> Self {
        Self { queue: index.offset_of(cell) as u64, ticket: ticket as usize | IN_INDEX }
    }

    /// Returns whether a plain request waits in the index, and not in the table.
    #[inline]
    pub(crate) fn is_in_index(self) -> bool {
        self.ticket & IN_INDEX != 0
    }
}

// ---- finding the rival ------------------------------------------------------------------------------

/// The occupant of a cell: a short lease, or an heir that has not collected one yet.
pub(crate) struct Rival<K: Key> {
    pub(crate) tenure: Tenure<K>,
    cell: Cell,
}

/// What [`Rival::reclaim_if_due`] has found.
#[derive(PartialEq)]
enum Standing {
    /// The rival keeps others from its key.
    Holds,
    /// It has left the cell, or is leaving it. The caller inspects the cell again.
    Left,
}

impl<K: Key> LeasesState<K> {
    #[inline(always)]
    pub(in crate::holder) fn index(&self) -> &ShortIndex {
        self.short.as_ref().expect("only leases with an index have cells")
    }

    /// Returns the queue of a cell. The first call creates the queues.
    #[inline(always)]
    fn queue_of(self: &Arc<Self>, cell: Cell) -> CellQueue<'_> {
        self.queue_in(self.index(), cell)
    }

    #[inline(always)]
    fn queue_in<'a>(self: &'a Arc<Self>, index: &'a ShortIndex, cell: Cell) -> CellQueue<'a> {
        self.queues.get().unwrap_or_else(|| self.create_queues()).of_cell(index, cell)
    }

    #[cold]
    #[inline(never)]
    fn create_queues(self: &Arc<Self>) -> &Queues {
        let on_timer = |stripe| weak_waker(Arc::downgrade(self), move |it| it.check_queues(stripe));
        self.queues.get_or_init(|| Queues::new(&self.time, &on_timer))
    }

    /// Returns the occupant of a cell of the index, unless it has ended there or was promoted.
    ///
    /// With `veto`, makes an unpublished request's CAS fail. Then `None` means that whichever lease the cell has next
    /// will have seen the caller's count.
    pub(crate) fn occupant(&self, cell: Cell, veto: bool) -> Option<Rival<K>> {
        loop {
            let (seen, rival) = self.glimpse(cell, veto)?;
            let has_left = rival.as_ref().and_then(Rival::lease).is_some_and(ShortLease::has_left);
            // A hand-over changes the cell first. So if it is unchanged now, no heir has followed what was found. But an
            // heir's slot is published, so a failure to share it shows that the address has left and come back.
            // SAFETY: the cell is of this index.
            if unsafe { cell.occupant() } == Some(seen) && (rival.is_some() || !seen.is_inherited())
            {
                return rival.filter(|_| !has_left);
            }
        }
    }

    /// Returns the content of a cell, and what the slot at that address has now, which may be another request.
    #[inline(always)]
    fn glimpse(&self, cell: Cell, veto: bool) -> Option<(Occupant, Option<Rival<K>>)> {
        let _pinned = epoch::pin();
        // SAFETY: the cell is of this index.
        let seen = unsafe { cell.occupant() }?;
        // SAFETY: a cell has the address of a slot with this key type. Its roster is freed only after the pin has ended.
        let tenure = unsafe { Tenure::<K>::at_or_veto(seen.address(), veto) };
        Some((seen, tenure.map(|tenure| Rival { tenure, cell })))
    }

    /// Returns the occupant of the index that has a key.
    #[inline]
    pub(super) fn rival(&self, key: &K, spot: Spot, veto: bool) -> Option<Rival<K>> {
        let mut rivals = self.index().rivals(spot).filter_map(|cell| self.occupant(cell, veto));
        rivals.find(|rival| rival.tenure.key == *key)
    }

    /// Returns the occupant of the index that has a key, if it is valid.
    pub(crate) fn valid_rival(&self, key: &K) -> Option<Rival<K>> {
        let spot = self.short.as_ref()?.spot(key);
        loop {
            let rival = self.rival(key, spot, false)?;
            let Rival { tenure, cell } = &rival;
            let is_valid = match rival.lease() {
                Some(_) if tenure.holder.keeper().check(tenure.lease(), 0).is_ok() => Some(true),
                Some(lease) => (!lease.has_left()).then_some(false),
                None => {
                    let (now, queue) = (self.time.now(), tenure.holder.leases.queue_of(*cell));
                    queue
                        .with_heir(tenure.address(), &mut |_| ())
                        .map(|until| until.valid_for(now) > 0)
                }
            };
            if let Some(is_valid) = is_valid {
                return is_valid.then_some(rival);
            }
        }
    }

    /// Returns the id of the request that has a key in the index.
    #[cfg(feature = "tracing")]
    pub(in crate::holder) fn rival_id(&self, key: &K) -> Option<crate::id::HolderId> {
        Some(self.rival(key, self.short.as_ref()?.spot(key), false)?.tenure.id())
    }

    /// Returns the keys that have waiters for a plain lease, in either tier.
    pub(crate) fn plain_queues(&self) -> Vec<Queue<K>> {
        let mut found = Vec::new();
        if let Some(queues) = self.queues.get() {
            // SAFETY: under the queue's lock, these are the addresses of published slots with this key type.
            let share = |address: &usize| unsafe { Tenure::<K>::at_or_veto(*address, false) };
            queues.for_each(&mut |turn, all| {
                found.push((turn, Vec::from_iter(all.iter().filter_map(share))));
            });
        }
        let queue = |(turn, tenures): (u64, Vec<Tenure<K>>)| Queue {
            key: tenures[0].key.clone(),
            needs_one: false,
            holders: vec![(tenures[0].id(), turn)],
            waiters: tenures[1..].iter().map(Tenure::id).collect(),
        };
        found.into_iter().map(queue).chain(self.plain.backend.queues()).collect()
    }

    /// Serves the timer of a stripe of queues, on the sweeper's thread.
    fn check_queues(&self, stripe: usize) {
        let Some(queues) = self.queues.get() else { return };
        let now = panics::catch(|| self.time.now()).unwrap_or(0);
        for cell in queues.fire(stripe, now, now.saturating_add(self.rate.ticks_floor(RETRY))) {
            panics::catch(|| self.check_cell(cell, now));
        }
    }

    /// Reclaims a cell if its occupant has expired. Returns a lease that stays and has no queue, whose timer would check it.
    pub(crate) fn check_cell(&self, cell: Cell, now: u64) -> Option<Tenure<K>> {
        loop {
            let rival = self.occupant(cell, false)?;
            rival.tenure.use_timers_if_watched();
            if rival.reclaim_if_due(rival.ahead(), now) == Standing::Holds {
                let lease = rival.lease()?;
                let has_queue = lease.is_waited() && rival.queue().keep_or_dissolve(lease);
                return (!has_queue).then_some(rival.tenure);
            }
        }
    }
}

impl<K: Key> Rival<K> {
    /// Returns the lease. `None`: the rival is an heir, or was one.
    #[inline]
    pub(crate) fn lease(&self) -> Option<&ShortLease> {
        self.tenure.granted()?.short().filter(|lease| lease.cell == self.cell)
    }

    #[inline]
    fn queue(&self) -> CellQueue<'_> {
        self.tenure.holder.leases.queue_of(self.cell)
    }

    #[inline]
    fn ahead(&self) -> Ahead<'_> {
        self.lease().map_or(Ahead::Heir(self.tenure.address()), Ahead::Lease)
    }

    /// Ends the rival's claim to the cell if its deadline has passed, and hands the cell to the first waiter.
    #[inline]
    fn reclaim_if_due(&self, ahead: Ahead<'_>, now: u64) -> Standing {
        match ahead {
            Ahead::Lease(lease) if lease.is_in_index() && now <= lease.deadline.load().time() => {
                Standing::Holds
            }
            _ => self.reclaim(Epoch::CLOCK.time(now)),
        }
    }

    #[inline(never)]
    fn reclaim(&self, now: u64) -> Standing {
        let tenure = &self.tenure;
        let until = match self.lease() {
            None => match self.queue().with_heir(tenure.address(), &mut |_| ()) {
                Some(until) if now <= until.time() => return Standing::Holds,
                Some(_) => self.queue().skip_heir(tenure.address(), now),
                None => None,
            },
            Some(lease) if lease.peek().is_none() => {
                tenure.finish_move();
                None
            }
            Some(lease) if lease.has_left() => None,
            Some(lease) if lease.deadline.excludes_for(now) > 0 => return Standing::Holds,
            Some(lease) => {
                // No scan will find it any more.
                tenure.use_timers();
                tenure.end_in_index(lease, Ending::Reclaimed).then(|| lease.deadline.load())
            }
        };
        if let Some(until) = until {
            let counters = tenure.holder.leases.index().stripes();
            counters.add(Counter::Expiration, 1);
            counters.measure(Measure::ExpirationDelay, || now.saturating_sub(until.time()));
            #[cfg(feature = "tracing")]
            if !until.is_closing() {
                tenure.trace_expiry();
            }
        }
        Standing::Left
    }

    /// Revokes the lease of an heir. Returns the latest deadline that it has now, or `None` if the rival has no such lease.
    pub(crate) fn revoke_heir(&self, grace: Duration) -> Option<u64> {
        let holder = &self.tenure.holder;
        // The deadline is later by the margin, so that the holder has all of the grace.
        let grace = holder.time().ticks_at_most(grace.saturating_add(holder.terms.margin_time));
        let now = Epoch::CLOCK.time(holder.time().now());
        let mut former = None;
        self.queue().with_heir(self.tenure.address(), &mut |deadline| {
            deadline.renew(now, holder.terms.margin, grace);
            former = deadline.revoke(now, grace);
        });
        let former = former?;
        holder.leases.index().stripes().add(Counter::Notice, u64::from(!former.is_closing()));
        // The heir may be collecting its lease right now. The mark makes it check the lease, and so notice the revocation.
        self.tenure.report_end();
        Some(former.time().min(now + grace))
    }

    /// Returns the time that a revoked heir has left, also after it has collected its lease. `None`: that has ended.
    ///
    /// The request may have lost that lease and got another, which is not short, is not revoked, or ends after the
    /// `deadline`.
    pub(crate) fn grace_left(&self, deadline: u64) -> Option<Duration> {
        let (tenure, time) = (&self.tenure, self.tenure.holder.time());
        let (ticks, is_revoked) = match self.queue().with_heir(tenure.address(), &mut |_| ()) {
            Some(until) => {
                (until.valid_for(time.now()), until.is_closing() && until.time() <= deadline)
            }
            None => {
                let lease = tenure.granted()?;
                let short = lease.short()?;
                let valid = tenure.holder.keeper().check(lease, 0).ok()?;
                let is_later = short.is_in_index() && short.deadline.load().time() > deadline;
                (valid.remaining, valid.closing && !is_later)
            }
        };
        (ticks > 0 && is_revoked).then(|| time.rate().duration_floor(ticks))
    }

    /// Counts a request that does not queue as rejected, and returns the rival's name.
    fn reject(&self) -> Arc<str> {
        self.tenure.holder.leases.index().stripes().add(Counter::Refusal, 1);
        self.tenure.holder.shared_name()
    }
}

// ---- straight from the fast path --------------------------------------------------------------------

/// A claimed roster slot, which is freed unless it is published.
struct ClaimedSlot<K: Key> {
    vacancy: Vacancy<TenureData<K>>,
    holder: Arc<HolderState<K>>,
}

impl<K: Key> ClaimedSlot<K> {
    #[inline(always)]
    fn into_parts(self) -> (Vacancy<TenureData<K>>, Arc<HolderState<K>>) {
        let this = ManuallyDrop::new(self);
        // SAFETY: `this` is not dropped, and each field is read once.
        unsafe { (core::ptr::read(&this.vacancy), core::ptr::read(&this.holder)) }
    }

    #[inline(always)]
    fn publish(self, key: K, lease: LeaseCell, state: u64) -> Tenure<K> {
        let (vacancy, holder) = self.into_parts();
        // SAFETY: the slot is of this holder's roster.
        unsafe { vacancy.publish(TenureData { holder, key, lease, state: AtomicU64::new(state) }) }
    }
}

impl<K: Key> Drop for ClaimedSlot<K> {
    fn drop(&mut self) {
        // SAFETY: the slot is of this holder's roster, and is not used again.
        unsafe { self.holder.roster.give_back(&self.vacancy) };
    }
}

/// A request that the fast path has not granted. No other thread knows it yet.
pub(crate) struct Blocked<K: Key> {
    claim: ClaimedSlot<K>,
    key: K,
    spot: Spot,
    pub(crate) now: u64,
}

/// Why a [`Blocked`] request has not queued.
pub(crate) enum NotQueued {
    /// The key may be free now, or a request for it is between its cell and its grant.
    NoRival,
    /// Its bucket is full or has its count raised, or another key has its tag.
    NoRoom,
    /// It does not queue, and this holder has the key.
    Held(Arc<str>),
    Full,
}

impl<K: Key> Blocked<K> {
    /// # Safety
    ///
    /// The slot is of the holder's roster.
    #[inline(always)]
    pub(in crate::holder) unsafe fn new(
        vacancy: Vacancy<TenureData<K>>,
        holder: Arc<HolderState<K>>,
        key: K,
        (spot, now): (Spot, u64),
    ) -> Self {
        Self { claim: ClaimedSlot { vacancy, holder }, key, spot, now }
    }

    pub(crate) fn leases(&self) -> &LeasesState<K> {
        &self.claim.holder.leases
    }

    /// Frees the slot, and returns what a new request needs.
    pub(crate) fn unsend(self) -> (Arc<HolderState<K>>, K) {
        let (vacancy, holder) = self.claim.into_parts();
        // SAFETY: the slot is of this holder's roster, and is not used again.
        unsafe { holder.roster.give_back(&vacancy) };
        (holder, self.key)
    }

    /// Publishes the request, which its backend serves from now on.
    pub(crate) fn send(self) -> Result<Tenure<K>, Start<K>> {
        if self.has_rival() {
            // Not counted yet, so that it keeps nobody out of the index if it is served there.
            return Err(Start::Tried(
                self.claim.publish(self.key, LeaseCell::new(), ASKING),
                FirstTry::Skipped,
            ));
        }
        let (vacancy, holder) = self.claim.into_parts();
        Tenure::start_in_table(vacancy, holder, self.key, self.spot)
    }

    #[inline]
    fn has_rival(&self) -> bool {
        self.leases().index().first_rival(self.spot).is_some()
    }

    /// Returns whether only the table can serve the request.
    #[inline]
    pub(crate) fn needs_table(&self) -> bool {
        !self.has_rival() && !self.leases().index().has_room(self.spot)
    }

    /// Waits outside the queue until the key leaves the index. Returns `false` if that takes too long.
    pub(crate) fn outwait(&self, spin: &mut Spin) -> bool {
        // Another key may have the same tag. Finding out slows the rival's release, so it waits for the first yield, unless
        // the rival is probably a long lease.
        let mut is_compared = self.leases().index().is_crowded(self.spot);
        if is_compared && self.has_stranger() {
            return false;
        }
        while spin.pause() {
            if !self.has_rival() {
                return true;
            }
            if spin.yields() && !mem::replace(&mut is_compared, true) && self.has_stranger() {
                break;
            }
        }
        false
    }

    /// Returns whether a lease on another key has the tag.
    fn has_stranger(&self) -> bool {
        let leases = self.leases();
        let mut occupants =
            leases.index().rivals(self.spot).filter_map(|it| leases.occupant(it, false));
        occupants.any(|it| it.tenure.key != self.key)
    }

    #[inline(never)]
    fn why_not(&self) -> NotQueued {
        if self.needs_table() || self.has_stranger() {
            NotQueued::NoRoom
        } else {
            NotQueued::NoRival
        }
    }

    /// Queues behind the lease on the key. `timeout` is the tick at which the task must be woken. The request has yet to
    /// be [admitted](Tenure::admit).
    #[inline(always)]
    pub(crate) fn queue(
        self,
        options: Options<'_>,
        timeout: u64,
        waker: &Waker,
    ) -> Result<Tenure<K>, (Self, NotQueued)> {
        let leases = self.leases();
        // A glimpse suffices, as the queue confirms it.
        let rival =
            leases.index().first_rival(self.spot).and_then(|cell| leases.glimpse(cell, false)?.1);
        let Some(rival) = rival.filter(|rival| rival.tenure.key == self.key) else {
            let why = self.why_not();
            return Err((self, why));
        };
        let ahead = rival.ahead();
        if rival.reclaim_if_due(ahead, self.now) == Standing::Left {
            return Err((self, NotQueued::NoRival));
        }
        if !options.queues {
            return Err((self, NotQueued::Held(rival.reject())));
        }
        let (address, term) = (self.claim.vacancy.address(), self.claim.holder.terms.granted_ticks);
        let (request, mut waker) =
            (CellRequest { address, term, now: self.now, timeout }, Some(waker.clone()));
        // Borrowed from the rival, as publishing moves the holder.
        let (leases, index) = (&rival.tenure.holder.leases, rival.tenure.holder.leases.index());
        let tenure = match leases.queue_in(index, rival.cell).join(
            ahead,
            request,
            options.max_waiters,
            &mut waker,
        ) {
            Ok((ticket, _lock)) => {
                let place = LeaseCell::waiting_at(Place::behind(index, rival.cell, ticket));
                self.claim.publish(self.key, place, ASKING | QUEUED | INHERITED)
            }
            Err(NotJoined::Moved) => return Err((self, NotQueued::NoRival)),
            Err(NotJoined::Full) => return Err((self, NotQueued::Full)),
        };
        // This may drop the rival's key. After a panic, nothing would take the request out of the queue.
        panics::catch(|| drop(rival));
        Ok(tenure)
    }
}

// ---- a published request ----------------------------------------------------------------------------

impl<K: Key> Tenure<K> {
    /// Serves a plain request in the index. `None`: its key is not there, and stays out while the request uses the table.
    pub(crate) fn contend(
        &self,
        options: Options<'_>,
        waker: &Waker,
    ) -> Result<Option<Turn>, AcquireError> {
        let leases = &self.holder.leases;
        let (spot, mut is_repeated) = (leases.index().spot(&self.key), false);
        loop {
            if mem::replace(&mut is_repeated, true) {
                // The key has changed hands while `Eq` ran, and could do so every time. The count keeps new leases on it
                // out of the index, so the next rival either stays or is the last.
                self.count_in_index();
            }
            let is_counted = self.counted().is_some();
            let Some(rival) = leases.rival(&self.key, spot, is_counted) else {
                if is_counted {
                    return Ok(None);
                }
                continue;
            };
            let now = self.holder.time().now();
            if rival.reclaim_if_due(rival.ahead(), now) == Standing::Left {
                continue;
            }
            let (address, term) = (self.address(), self.holder.terms.granted_ticks);
            if !ShortIndex::fits(address) && (options.queues || options.takes_over) {
                return Err(AcquireError::Failed(
                    "the allocator uses address bits 48 to 55 for some blocks only".into(),
                ));
            }
            let request = CellRequest { address, term, now, timeout: NEVER };
            let is_own =
                || *rival.tenure.holder.name == *self.holder.name && !rival.tenure.is_revoked();
            if let Some(lease) = rival
                .lease()
                .filter(|it| options.takes_over && is_own() && !it.deadline.load().is_closing())
            {
                match self.take_over(&rival, lease, request) {
                    Some(turn) => return turn.map(Some),
                    None => continue,
                }
            }
            if !options.queues {
                return Err(AcquireError::Held { by: Some(rival.reject()) });
            }
            let mut waker = Some(waker.clone());
            let joined =
                rival.queue().join(rival.ahead(), request, options.max_waiters, &mut waker);
            match joined.map(|(ticket, _lock)| Place::behind(leases.index(), rival.cell, ticket)) {
                Ok(place) => {
                    // As in `Blocked::queue`.
                    panics::catch(|| drop(rival));
                    return Ok(Some(Turn::Waits(place)));
                }
                Err(NotJoined::Full) => return Err(AcquireError::QueueFull),
                Err(NotJoined::Moved) => {}
            }
        }
    }

    /// Replaces the lease of a holder with the same name, and then tells that holder. `None`: the lease has changed.
    fn take_over(
        &self,
        former: &Rival<K>,
        lease: &ShortLease,
        request: CellRequest,
    ) -> Option<Result<Turn, AcquireError>> {
        let _taking = former.tenure.begin_takeover();
        let ticket = former.queue().take_over(lease, request)?;
        let place = Place::behind(self.holder.leases.index(), former.cell, ticket);
        Some(self.collect_late(place, request.now))
    }

    /// Returns the queue and the ticket of a place in the index.
    #[inline(always)]
    fn queue_at(&self, place: Place) -> (CellQueue<'_>, u32) {
        let (leases, index) = (&self.holder.leases, self.holder.leases.index());
        (
            leases.queue_in(index, index.cell_at(place.queue as usize)),
            (place.ticket & !IN_INDEX) as u32,
        )
    }

    /// Collects the lease of a request that has [queued from the fast path](Blocked::queue), if it is the heir. Returns
    /// whether the lease is fresh. After `None`, the backend tells what has become of the request.
    ///
    /// # Safety
    ///
    /// The caller is the request's future.
    #[inline(always)]
    pub(crate) unsafe fn collect_if_heir(&self) -> Option<bool> {
        if self.state() & (QUEUED | INHERITED) != QUEUED | INHERITED {
            return None;
        }
        // SAFETY: only the future writes the place.
        let place = Some(unsafe { self.lease.place() }).filter(|place| place.is_in_index())?;
        let (queue, ticket) = self.queue_at(place);
        if !queue.is_occupied_by(self.address()) {
            return None;
        }
        // First: after a panic, the request still has its place.
        let now = self.holder.time().now();
        // SAFETY: by the contract.
        unsafe { self.take_place() }.ok()??;
        self.collect((queue, ticket), now).ok()
    }

    /// Polls a request that is queued in the index: updates its waker, or collects its lease. The caller is its future,
    /// and has [taken](Self::take_place) its place.
    pub(crate) fn turn_at(&self, place: Place, waker: &Waker) -> Result<Turn, AcquireError> {
        let (queue, ticket) = self.queue_at(place);
        if queue.keep_waiting(ticket, waker) {
            return Ok(Turn::Waits(place));
        }
        self.collect_late(place, self.holder.time().now())
    }

    #[inline(never)]
    fn collect_late(&self, place: Place, now: u64) -> Result<Turn, AcquireError> {
        match self.collect(self.queue_at(place), now) {
            Ok(is_fresh) => Ok(Turn::Held { is_fresh }),
            Err(NotCollected::Expired | NotCollected::Passed) => Ok(Turn::Again),
            Err(NotCollected::Closed) => Err(AcquireError::Closed),
        }
    }

    /// Gives up the place of a request that has left its queue, for a lease if it is the heir. Returns whether that
    /// needs no renewal.
    #[inline(always)]
    fn collect(
        &self,
        (queue, ticket): (CellQueue<'_>, u32),
        now: u64,
    ) -> Result<bool, NotCollected> {
        let hold = |lease| {
            // SAFETY: the future has taken back its place.
            unsafe { self.store(Grant::Apart(Apart::Short(lease))) };
            let held = |state| {
                (state & PHASE == ASKING)
                    .then_some(state & !PHASE | HELD | GRANTED | SHORT | INHERITED)
            };
            // SeqCst: publishes the lease, and comes before the request for a scan. Acquire on failure: as in `state`.
            let is_held =
                self.state.fetch_update(Ordering::SeqCst, Ordering::Acquire, held).is_ok();
            seq_cst();
            is_held
        };
        let terms = &self.holder.terms;
        let collected = queue.collect(ticket, (now, terms.margin), hold);
        #[cfg(feature = "tracing")]
        if let Err(NotCollected::Expired) = collected {
            self.trace_expiry();
        }
        collected.map(|until| until.renewable_for(now) >= terms.enough)
    }

    /// Returns whether a place of this request, which may have any backend, is in the index.
    pub(crate) fn waits_in_index(&self, place: Place) -> bool {
        self.holder.leases.short.is_some() && self.role() == Role::Plain && place.is_in_index()
    }

    /// Gives up a place in the index after a timeout. An heir collects its lease, and returns whether that is fresh.
    pub(crate) fn collect_or_leave(&self, place: Place) -> Option<bool> {
        let (queue, ticket) = self.queue_at(place);
        if queue.leave_if_queued(ticket) {
            return None;
        }
        let Ok(Turn::Held { is_fresh }) = self.collect_late(place, self.now_or_zero()) else {
            return None;
        };
        Some(is_fresh)
    }

    /// Takes a request out of its queue in the index, and passes on what it was handed. Returns the queue's waker.
    pub(crate) fn leave_at(&self, place: Place) -> Option<Waker> {
        let (queue, ticket) = self.queue_at(place);
        queue.leave(ticket, self.now_or_zero())
    }

    /// Reads the clock for a step that must not fail. If the clock panics, the next heir has to ask again.
    fn now_or_zero(&self) -> u64 {
        panics::catch(|| self.holder.time().now()).unwrap_or(0)
    }

    /// Ends a short lease in the index, and hands its cell to the first waiter. Returns `false` if it is not there.
    pub(super) fn end_in_index(&self, lease: &ShortLease, ending: Ending) -> bool {
        while lease.is_in_index() {
            if self.try_end_in_index(lease, ending, || self.now_or_zero()) {
                return true;
            }
        }
        false
    }

    /// Like [`end_in_index`](Self::end_in_index), but also fails if the lease gets or loses its queue meanwhile.
    #[inline(always)]
    pub(in crate::holder) fn try_end_in_index(
        &self,
        lease: &ShortLease,
        ending: Ending,
        now: impl FnOnce() -> u64,
    ) -> bool {
        match lease.is_waited() {
            true => self.holder.leases.queue_of(lease.cell).hand_over(lease, ending, now()),
            false => lease.end(ending),
        }
    }
}
