//! An indexed lease, and its promotion to the table.
//!
//! One pointer says where the lease is:
//!
//! ```text
//! waited <--> in the index --reserve--> moving --adopt--> in the table
//!    |           |    ^-- slot evicted ---'|
//!    `--------> released or reclaimed <----'
//! ```
//!
//! A *waited* lease has a [queue](super::queue), and leaves that state only under the queue's lock.
//!
//! While it is moving, the pointer is to the handle that the lease will have. That is all it takes to finish the move, so
//! any thread that finds one does so, and none waits for a promoter that was paused. Finishing may replace a page, which
//! runs the code of keys. If that panics in the lease's release, the move is abandoned.

use core::hash::BuildHasher;
use core::ptr::{self, NonNull};

use super::cell::Cell;
use crate::clock::Clock;
use crate::engine::adopt::Adoption;
use crate::engine::state::Engine;
use crate::error::TryAcquireError;
use crate::holder::common::deadline::{Deadline, Until};
use crate::id::{HolderId, Token};
use crate::store::handle::Handle;
use crate::store::key::Key;
use crate::store::stripes::Counter;
use crate::store::word::State;
use crate::sync::atomic::{AtomicPtr, Ordering, fence};
use crate::sync::hazard::retired::Retired;
use crate::sync::seq_cst;

const IN_INDEX: *mut Handle = ptr::null_mut();
/// Set in the pointer to a handle until the table has the lease.
const MOVING: usize = 1;
/// The rest of the pointer is null, or the handle of a move that was abandoned.
const RELEASED: usize = 2;
const WAITED: usize = 4;
const RECLAIMED: usize = RELEASED | WAITED;
const _: () = assert!(align_of::<Handle>() > MOVING | RECLAIMED);

pub(crate) struct IndexedLease {
    pub(crate) token: Token,
    /// It decides only while the lease is in the index.
    pub(crate) deadline: Deadline,
    pub(crate) cell: Cell,
    place: AtomicPtr<Handle>,
}

/// Where an indexed lease is.
pub(crate) enum Whereabouts<'a> {
    Index,
    Table(&'a Handle),
    Ended(Ending),
}

/// How a lease has ended in the index.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Ending {
    Released = RELEASED as isize,
    /// Another thread has ended it, because it had expired or was taken over.
    Reclaimed = RECLAIMED as isize,
}

impl IndexedLease {
    #[inline(always)]
    pub(crate) fn new(token: Token, cell: Cell, deadline: u64) -> Self {
        Self { token, deadline: Deadline::new(deadline), cell, place: AtomicPtr::new(IN_INDEX) }
    }

    /// Returns the lease of an heir. If others wait behind it, the caller holds the queue's lock.
    #[inline(always)]
    pub(super) fn inherited(token: Token, cell: Cell, until: Until, is_waited: bool) -> Self {
        let place = ptr::without_provenance_mut(if is_waited { WAITED } else { 0 });
        Self { token, deadline: Deadline::from(until), cell, place: AtomicPtr::new(place) }
    }

    #[inline(always)]
    fn place(&self) -> *mut Handle {
        // Acquire: pairs with `move_from`, which publishes the handle, its grant, or the release.
        self.place.load(Ordering::Acquire)
    }

    fn move_from(&self, from: *mut Handle, to: *mut Handle) -> bool {
        // Release: see `place`. Relaxed on failure: callers read the place again.
        self.place.compare_exchange(from, to, Ordering::Release, Ordering::Relaxed).is_ok()
    }

    /// Returns where the lease is, or `None` while it is moving.
    #[inline(always)]
    pub(crate) fn peek(&self) -> Option<Whereabouts<'_>> {
        match self.place() {
            place if place.addr() & !WAITED == 0 => Some(Whereabouts::Index),
            place if place.addr() & MOVING != 0 => None,
            place if place.addr() == RECLAIMED => Some(Whereabouts::Ended(Ending::Reclaimed)),
            place if place.addr() & RELEASED != 0 => Some(Whereabouts::Ended(Ending::Released)),
            // SAFETY: the handle of a promoted lease stays as long as the lease.
            place => Some(Whereabouts::Table(unsafe { &*place })),
        }
    }

    /// Returns whether the lease has ended in the index, or is in the table.
    #[inline(always)]
    pub(crate) fn has_left(&self) -> bool {
        matches!(self.peek(), Some(Whereabouts::Table(_) | Whereabouts::Ended(_)))
    }

    #[inline(always)]
    pub(crate) fn is_in_index(&self) -> bool {
        self.place().addr() & !WAITED == 0
    }

    #[inline(always)]
    pub(crate) fn is_waited(&self) -> bool {
        self.place().addr() == WAITED
    }

    /// Makes the lease end under the lock of its queue, which the caller holds. Returns `false` if it is leaving the index.
    pub(super) fn mark_waited(&self) -> bool {
        self.move_from(IN_INDEX, ptr::without_provenance_mut(WAITED))
    }

    /// Undoes [`mark_waited`](Self::mark_waited), under the same lock.
    pub(super) fn unmark_waited(&self) {
        // SeqCst: comes before the caller's request for a scan.
        self.place.store(IN_INDEX, Ordering::SeqCst);
        seq_cst();
    }

    /// Records the end of a waited lease, under the lock of its queue.
    #[inline(always)]
    pub(super) fn end_waited(&self, ending: Ending) {
        // Release: a thread that finds the lease ended finds the cell passed on.
        self.place.store(ptr::without_provenance_mut(ending as usize), Ordering::Release);
    }

    /// Returns where the lease is. Finishes a move that is in progress.
    #[inline]
    pub(crate) fn find<K: Key, S: BuildHasher, C: Clock>(
        &self,
        table: &Engine<K, S, C>,
    ) -> Whereabouts<'_> {
        loop {
            match self.peek() {
                Some(found) => return found,
                None => self.finish_move(table),
            }
        }
    }

    /// Returns whether a change of the deadline that the caller has just made counts. If not, it asks the table instead.
    pub(crate) fn is_still_in_index(&self) -> bool {
        // SeqCst: pairs with the fence in `finish_move`. Either the table gets the change, or this finds the move.
        fence(Ordering::SeqCst);
        self.is_in_index()
    }

    /// Ends the lease and frees its cell, unless it is waited for or is leaving the index.
    #[inline]
    pub(crate) fn end(&self, ending: Ending) -> bool {
        self.end_from(IN_INDEX, ending)
    }

    /// Releases a lease that is moving, without finishing the move. If the table has adopted it already, it expires there.
    pub(crate) fn abandon_move(&self) -> bool {
        let place = self.place();
        place.addr() & MOVING != 0 && self.end_from(place, Ending::Released)
    }

    #[inline(always)]
    fn end_from(&self, place: *mut Handle, ending: Ending) -> bool {
        let is_released =
            self.move_from(place, place.map_addr(|at| at & !MOVING | ending as usize));
        if is_released {
            // SAFETY: a lease keeps its index alive, and leaves it for good only once.
            unsafe { self.cell.clear() };
        }
        is_released
    }

    /// Moves the lease to the table, unless it has left the index or has a queue. The caller has had it counted. If this fails, or a
    /// key's code panics, the lease stays valid.
    pub(crate) fn promote<K: Key, S: BuildHasher, C: Clock>(
        &self,
        table: &Engine<K, S, C>,
        key: &K,
        holder: HolderId,
    ) -> Result<(), TryAcquireError> {
        while matches!(self.find(table), Whereabouts::Index) && !self.is_waited() {
            let reserved = table.reserve(key, holder, || self.place().is_null(), &table.pin())?;
            let Some(handle) = reserved.map(Box::new).map(Box::into_raw) else { continue };
            if !self.move_from(IN_INDEX, handle.map_addr(|at| at | MOVING)) {
                // SAFETY: it was never shared.
                drop(unsafe { Box::from_raw(handle) });
            }
        }
        Ok(())
    }

    #[cold]
    fn finish_move<K: Key, S: BuildHasher, C: Clock>(&self, table: &Engine<K, S, C>) {
        // 1. Protect the handle, which another thread frees if it gives the move up.
        let announced = self.place();
        if announced.addr() & MOVING == 0 {
            return;
        }
        let pinned = table.pin();
        pinned.protect(announced.map_addr(|at| at & !MOVING));
        // SeqCst: step 3 of a hazard pointer's reader.
        let moving = self.place.load(Ordering::SeqCst);
        if moving != announced {
            return;
        }
        let handle = moving.map_addr(|at| at & !MOVING);

        // 2. Grant the lease in the table, with its latest deadline.
        // SeqCst: pairs with the fence in `is_still_in_index`.
        fence(Ordering::SeqCst);
        let until = self.deadline.load();
        let state = match (until.is_expired(), until.is_closing()) {
            (true, _) => State::Expired,
            (false, true) => State::Closing,
            (false, false) => State::Held,
        };
        // SAFETY: the pin keeps the handle allocated, even if the move is given up.
        let adoption = table.adopt(unsafe { &*handle }, (until.time(), state), &table.pin());

        // 3. Complete the move, or give it up if the reserved slot was evicted.
        if adoption != Adoption::Gone {
            if self.move_from(moving, handle) {
                // SAFETY: as in `end_from`.
                unsafe { self.cell.clear() };
            } else if adoption == Adoption::Made && self.place() != handle {
                // This thread was paused until the table had expired and evicted the lease, and another one gave up the
                // move. The lease will end a second time, so count a second grant to keep `held` right.
                table.stripes.add(Counter::Grant, 1);
            }
        } else if self.move_from(moving, IN_INDEX) {
            table.retired_handles.push(Box::new(RetiredHandle(handle)));
            drop(pinned);
            table.retired_handles.reclaim(&|| table.stripes.scan_hazards());
        }
    }

    /// Returns the box of a promoted lease's handle, which the last user of the lease frees.
    #[inline(always)]
    pub(crate) fn handle_to_free(&self) -> Option<NonNull<Handle>> {
        NonNull::new(self.place().map_addr(|at| at & !(MOVING | RECLAIMED)))
    }
}

/// The boxed handle of a move that was given up. It is no `Box`, as other threads may still read it.
struct RetiredHandle(*mut Handle);

// SAFETY: it stands for a `Box<Handle>`.
unsafe impl Send for RetiredHandle {}

impl Retired for RetiredHandle {
    fn contains(&self, address: usize) -> bool {
        self.0.addr() == address
    }
}

impl Drop for RetiredHandle {
    fn drop(&mut self) {
        // SAFETY: only the thread that unlinked the box has retired it, and no hazard pointer protects it any more.
        drop(unsafe { Box::from_raw(self.0) });
    }
}
