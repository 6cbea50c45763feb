//! The rosters of all holders: a directory by id, and a cache of unused ones.
//!
//! The directory is lock-free, so a report never blocks a request. A roster stays registered while it is cached, so a
//! holder per request needs neither an insertion nor new ids.

use core::any::Any;
use core::ops::DerefMut;

use crossbeam_utils::CachePadded;

use super::roster::{Entry, Pooled, Roster, VacantSlot};
use crate::collections::ordered_map::OrderedMap;
use crate::id::HolderId;
use crate::sync::atomic::{Ordering, fence};
use crate::sync::lanes::{LANES, Lanes};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::sync::{AtomicCell, Lock, epoch, panics};

/// The number of caches. A thread starts at the one of its lane.
const CACHES: usize = if cfg!(leasehold_loom) { 1 } else { LANES };
/// The capacity of each cache.
const CACHED_MAX: usize = 32;
/// Larger rosters are freed with their holder.
pub(super) const CACHED_SLOTS_MAX: usize = 8;
/// The memory of a larger roster is returned at once, if no thread is pinned.
const COLLECTED_SLOTS_MIN: usize = 256;

struct Cache<T: Pooled> {
    /// The roster that was given back last. A holder per request needs no other, and gets it with one swap.
    last: AtomicCell<Option<Arc<Roster<T>>>>,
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

/// A roster whose type is erased, so that the directory is compiled once and not for each key type.
type AnyRoster = Arc<dyn Any + Send + Sync>;

/// Maps the first id of each run of slots to its roster and its first index.
struct Directory(OrderedMap<HolderId, (AnyRoster, usize)>);

impl Directory {
    fn new() -> Self {
        Self(OrderedMap::new())
    }

    fn insert(&self, first: HolderId, roster: AnyRoster, index: usize) {
        self.0.insert(first, (roster, index));
    }

    fn remove(&self, first: HolderId) {
        self.0.remove(first);
    }

    /// Returns the roster that has an id, and the index of its slot there.
    fn find(&self, id: HolderId) -> Option<(AnyRoster, usize)> {
        let (first, (roster, index)) = self.0.floor(id)?;
        let offset = usize::try_from(id.get() - first.get()).ok();
        Some((roster, index + offset.filter(|offset| *offset < index.max(1))?))
    }

    /// Visits each roster once.
    fn for_each(&self, visit: &mut dyn FnMut(&dyn Any)) {
        for (roster, index) in self.0.values() {
            if index == 0 {
                visit(&*roster);
            }
        }
    }
}

pub(crate) struct Rosters<T: Pooled> {
    directory: Directory,
    caches: OnceBox<[CachePadded<Cache<T>>; CACHES]>,
}

impl<T: Pooled + Send + Sync + 'static> Rosters<T> {
    pub(in crate::holder) fn new() -> Self {
        Self { directory: Directory::new(), caches: OnceBox::default() }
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
        let id = HolderId::mint();
        let roster = Arc::new(Roster::new(id));
        self.directory.insert(id, roster.clone(), 0);
        roster
    }

    /// Takes back the empty roster of a holder that was dropped.
    #[inline]
    pub(in crate::holder) fn give_back(&self, roster: Arc<Roster<T>>) {
        if roster.len() > CACHED_SLOTS_MAX {
            return self.unregister(roster);
        }
        let empty = |_| Cache { last: AtomicCell::new(None), rest: Lock::new(Vec::new()) }.into();
        let caches = self.caches.get_or_init(|| core::array::from_fn(empty));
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
        let is_large = roster.len() > COLLECTED_SLOTS_MIN;
        // A thread that has read the address of a slot from the index of short leases may still be about to use it.
        // SAFETY: the roster is empty, so any thread may drop it at any time.
        unsafe { epoch::defer(&epoch::pin(), move || drop(roster)) };
        if is_large {
            // Calls that other code has deferred may panic.
            panics::catch(epoch::collect);
        }
    }

    /// Adds a slot to a roster that has no free one.
    #[cold]
    pub(super) fn grow(&self, roster: &Arc<Roster<T>>) -> VacantSlot<T> {
        let register = |index| {
            let id = HolderId::mint_many(index);
            self.directory.insert(id, roster.clone(), index);
            id
        };
        roster.grow(register, |id| self.directory.remove(id))
    }

    /// Returns the value that uses an id now. Ids are reused, also by other holders.
    pub(in crate::holder) fn get(&self, id: HolderId) -> Option<Entry<T>> {
        let (roster, index) = self.directory.find(id)?;
        typed::<T>(&*roster).get(index)
    }

    /// Returns the values of all rosters, with the guarantee of [`Roster::add_entries`].
    pub(super) fn entries(&self) -> Vec<Entry<T>> {
        // SeqCst: as in `Roster::add_entries`, for a roster that is registered meanwhile.
        fence(Ordering::SeqCst);
        let mut entries = Vec::new();
        self.directory.for_each(&mut |roster| typed::<T>(roster).add_entries(&mut entries));
        entries
    }
}

fn typed<T: Pooled + 'static>(roster: &dyn Any) -> &Roster<T> {
    roster.downcast_ref().expect("all rosters of a directory have one type")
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
