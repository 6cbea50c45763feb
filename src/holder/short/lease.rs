//! A short lease, and its promotion to the table.
//!
//! One pointer says where the lease is:
//!
//! ```text
//! in the index --reserve--> moving --adopt--> in the table
//!    |    ^-- slot evicted ---'|
//!    `--> released <-- abandon-'
//! ```
//!
//! While it is moving, the pointer is to the handle that the lease will have. That is all it takes to finish the move, so
//! any thread that finds one does so, and none waits for a promoter that was paused. Finishing may replace a page, which
//! runs the code of keys. If that panics in the lease's release, the move is abandoned.

use core::hash::BuildHasher;
use core::ptr::{self, NonNull};

use super::index::Cell;
use crate::clock::Clock;
use crate::engine::adopt::Adoption;
use crate::engine::state::Engine;
use crate::error::TryAcquireError;
use crate::holder::deadline::Deadline;
use crate::id::{HolderId, Token};
use crate::store::handle::Handle;
use crate::store::key::Key;
use crate::store::stripes::Counter;
use crate::store::word::State;
use crate::sync::atomic::{AtomicPtr, Ordering, fence};
use crate::sync::{epoch, pin};

const IN_INDEX: *mut Handle = ptr::null_mut();
/// Set in the pointer to a handle until the table has the lease.
const MOVING: usize = 1;
/// The rest of the pointer is null, or the handle of a move that was abandoned.
const RELEASED: usize = 2;

pub(crate) struct ShortLease {
    pub(crate) token: Token,
    /// It decides only while the lease is in the index.
    pub(crate) deadline: Deadline,
    pub(crate) cell: Cell,
    place: AtomicPtr<Handle>,
}

/// Where a short lease is.
pub(crate) enum Whereabouts<'a> {
    Index,
    Table(&'a Handle),
    Released,
}

impl ShortLease {
    #[inline(always)]
    pub(crate) fn new(token: Token, cell: Cell, deadline: u64) -> Self {
        Self { token, deadline: Deadline::new(deadline), cell, place: AtomicPtr::new(IN_INDEX) }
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
            place if place.is_null() => Some(Whereabouts::Index),
            place if place.addr() & MOVING != 0 => None,
            place if place.addr() & RELEASED != 0 => Some(Whereabouts::Released),
            // SAFETY: the handle of a promoted lease stays as long as the lease.
            place => Some(Whereabouts::Table(unsafe { &*place })),
        }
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
        self.place().is_null()
    }

    /// Releases the lease, unless it has left the index.
    pub(crate) fn release(&self) -> bool {
        self.release_from(IN_INDEX)
    }

    /// Releases the lease unless it has left the index for good, without finishing a move. If the table has adopted it
    /// already, it expires there.
    pub(crate) fn abandon(&self) -> bool {
        loop {
            match self.place() {
                place if !place.is_null() && place.addr() & MOVING == 0 => return false,
                place if self.release_from(place) => return true,
                _ => {}
            }
        }
    }

    #[inline(always)]
    fn release_from(&self, place: *mut Handle) -> bool {
        let is_released = self.move_from(place, place.map_addr(|at| at & !MOVING | RELEASED));
        if is_released {
            // SAFETY: a lease keeps its index alive, and leaves it for good only once.
            unsafe { self.cell.clear() };
        }
        is_released
    }

    /// Moves the lease to the table, unless it has left the index. The caller has had it counted. If this fails, or a
    /// key's code panics, the lease stays valid.
    pub(crate) fn promote<K: Key, S: BuildHasher, C: Clock>(
        &self,
        table: &Engine<K, S, C>,
        key: &K,
        holder: HolderId,
    ) -> Result<(), TryAcquireError> {
        while let Whereabouts::Index = self.find(table) {
            let reserved = table.reserve(key, holder, || self.place().is_null(), &pin::pin())?;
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
        let pinned = pin::pin();
        let moving = self.place();
        if moving.addr() & MOVING == 0 {
            return;
        }
        let handle = moving.map_addr(|at| at & !MOVING);
        // SeqCst: pairs with the fence in `is_still_in_index`.
        fence(Ordering::SeqCst);
        let until = self.deadline.load();
        let state = match (until.is_expired(), until.is_closing()) {
            (true, _) => State::Expired,
            (false, true) => State::Closing,
            (false, false) => State::Held,
        };
        // SAFETY: the pin keeps the handle allocated, even if the move is given up.
        let adoption = table.adopt(unsafe { &*handle }, (until.time(), state), &pinned);
        if adoption != Adoption::Gone {
            if self.move_from(moving, handle) {
                // SAFETY: as in `release`.
                unsafe { self.cell.clear() };
            } else if adoption == Adoption::Made && self.place() != handle {
                // This thread was paused until the table had expired and evicted the lease, and another one gave up the
                // move. The lease will end a second time, so count a second grant to keep `held` right.
                table.stripes.add(Counter::Grant, 1);
            }
        } else if self.move_from(moving, IN_INDEX) {
            // SAFETY: only threads that are pinned now can have the pointer.
            unsafe { epoch::defer(&pinned, move || drop(Box::from_raw(handle))) };
        }
    }

    /// Returns the box of a promoted lease's handle, which the last user of the lease frees.
    #[inline(always)]
    pub(crate) fn handle_to_free(&self) -> Option<NonNull<Handle>> {
        NonNull::new(self.place().map_addr(|at| at & !(MOVING | RELEASED)))
    }
}
