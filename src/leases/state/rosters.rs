//! The rosters of all holders: a directory by id, and a cache of unused ones.
//!
//! The directory is lock-free, so a report never blocks a request. A roster stays registered while it is cached, so a
//! holder per request needs neither an insertion nor new ids.
//!
//! Other threads find a roster through the directory, or one of its slots through a cell of the index. They announce that
//! address in a [hazard pointer](crate::sync::hazard) until they have a reference to a value, which keeps the roster alive.

mod shrink;

use core::ops::DerefMut;
use core::ptr::NonNull;

use crossbeam_utils::CachePadded;

use super::directory::RosterDirectory;
use super::roster::{Entry, Pooled, Roster, VacantSlot};
use crate::id::HolderId;
use crate::mem::boxed::boxed_array;
use crate::sync::Lock;
use crate::sync::arc_links::SwapArc;
use crate::sync::atomic::{Ordering, fence};
use crate::sync::hazard::domain::Domain;
use crate::sync::hazard::retired::Retired;
use crate::sync::lanes::{LANES, Lanes};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::threads::sole::SoleFlag;

/// The number of caches. A thread starts at the one of its lane.
const CACHES: usize = if cfg!(leasehold_loom) { 1 } else { LANES };
/// The capacity of each cache.
const CACHED_MAX: usize = 32;
/// Larger rosters are freed with their holder.
pub(super) const CACHED_SLOTS_MAX: usize = 8;

struct Cache<T: Pooled> {
    /// The roster that was given back last. A holder per request needs no other, and gets it with one swap.
    last: SwapArc<Roster<T>>,
    /// No thread ever waits for this lock: it moves on to the next cache.
    rest: Lock<Vec<Arc<Roster<T>>>>,
}

impl<T: Pooled> Cache<T> {
    /// Locks the rest. If another thread has the lock, the caller moves to another lane for its later holders.
    fn try_lock(&self) -> Option<impl DerefMut<Target = Vec<Arc<Roster<T>>>>> {
        let rest = self.rest.try_lock();
        if rest.is_none() {
            Lanes::RosterCaches.leave(CACHES);
        }
        rest
    }
}

pub(crate) struct Rosters<T: Pooled> {
    directory: RosterDirectory,
    pub(super) hazards: Domain,
    caches: OnceBox<[CachePadded<Cache<T>>; CACHES]>,
    /// Admits one shrinker at a time, as the reserves of the rosters require.
    pub(super) shrinker: SoleFlag,
}

impl<T: Pooled + Send + Sync + 'static> Rosters<T> {
    pub(in crate::leases) fn new() -> Self {
        Self {
            directory: RosterDirectory::default(),
            hazards: Domain::new(),
            caches: OnceBox::default(),
            shrinker: SoleFlag::default(),
        }
    }

    /// Returns an empty roster for a new holder.
    #[inline]
    pub(super) fn take(&self) -> Arc<Roster<T>> {
        let last = self.caches.get().and_then(|all| own(all).last.swap(None));
        last.unwrap_or_else(|| self.take_other())
    }

    #[inline(never)]
    fn take_other(&self) -> Arc<Roster<T>> {
        let cached =
            self.caches.get().and_then(|all| in_turn(all).find_map(|it| it.try_lock()?.pop()));
        cached.unwrap_or_else(|| self.create())
    }

    #[cold]
    fn create(&self) -> Arc<Roster<T>> {
        let run = self.directory.claim(0);
        let roster = Arc::new(Roster::new(run.first_id));
        run.publish(NonNull::from(&*roster).cast());
        // SeqCst: a call of `entries` that misses the roster has set its flag before a request reads it.
        fence(Ordering::SeqCst);
        roster
    }

    /// Takes back the empty roster of a holder that was dropped.
    #[inline]
    pub(in crate::leases) fn give_back(&self, roster: Arc<Roster<T>>) {
        if roster.len() > CACHED_SLOTS_MAX {
            return self.unregister(roster);
        }
        let empty = |_| Cache { last: SwapArc::default(), rest: Lock::new(Vec::new()) }.into();
        let caches = self.caches.get_or_init_boxed(|| boxed_array(&empty));
        if let Some(older) = own(caches).last.swap(Some(roster)) {
            self.give_back_other(caches, older);
        }
    }

    #[inline(never)]
    fn give_back_other(&self, caches: &[CachePadded<Cache<T>>; CACHES], roster: Arc<Roster<T>>) {
        let mut unlocked = in_turn(caches).filter_map(|cache| cache.try_lock());
        match unlocked.find(|rest| rest.len() < CACHED_MAX) {
            Some(mut rest) => rest.push(roster),
            None => self.unregister(roster),
        }
    }

    #[cold]
    fn unregister(&self, roster: Arc<Roster<T>>) {
        roster.for_each_first_id(|id| self.directory.remove(id));
        // The roster is empty, so no cell points into it either.
        let bytes = roster.len() * size_of::<T>();
        self.hazards.retire(Box::new(roster), bytes);
    }

    /// Adds a slot to a roster that has no free one.
    #[cold]
    pub(super) fn grow(&self, roster: &Arc<Roster<T>>) -> VacantSlot<T> {
        let register = |index| self.directory.claim(index).publish(NonNull::from(&**roster).cast());
        roster.grow(register, |id| self.directory.remove(id))
    }

    /// Returns the value that uses an id now. Ids are reused, also by other holders.
    pub(in crate::leases) fn get(&self, id: HolderId) -> Option<Entry<T>> {
        let ((roster, _protection), index) = self.directory.find(id, &self.hazards)?;
        // SAFETY: all rosters of the directory have this type, and this one is protected.
        let roster = unsafe { roster.cast::<Roster<T>>().as_ref() };
        // A thread that loses the race to add a segment has ids for a moment that no slot gets.
        roster.get(index).filter(|_| roster.id(index) == id)
    }

    /// Returns the values of all rosters, with the guarantee of [`Roster::add_entries`].
    pub(super) fn entries(&self, enough: usize) -> Vec<Entry<T>> {
        // SeqCst: as in `Roster::add_entries`, for a roster that is registered meanwhile.
        fence(Ordering::SeqCst);
        let mut entries = Vec::new();
        self.directory.for_each(&self.hazards, &mut |roster| {
            // SAFETY: as in `get`.
            unsafe { roster.cast::<Roster<T>>().as_ref() }.add_entries(&mut entries, enough);
        });
        entries
    }
}

impl<T: Pooled + Send + Sync> Retired for Arc<Roster<T>> {
    fn contains(&self, address: usize) -> bool {
        Roster::contains(self, address)
    }

    #[cfg(leasehold_loom)]
    fn free(self: Box<Self>) {
        Box::leak(self).poison();
    }
}

#[inline(always)]
fn own<C>(caches: &[C; CACHES]) -> &C {
    &caches[Lanes::RosterCaches.current(CACHES)]
}

/// Returns all caches, beginning with the calling thread's.
#[inline(always)]
fn in_turn<C>(caches: &[C; CACHES]) -> impl Iterator<Item = &C> {
    let own = Lanes::RosterCaches.current(CACHES);
    (0..CACHES).map(move |step| &caches[(own + step) % caches.len()])
}
