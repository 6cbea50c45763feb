//! The rosters of all holders: a directory by id, and a cache of unused ones.
//!
//! The directory is locked only when a roster or segment is created or destroyed, and to name the holder of a lease.
//! A roster stays registered while it is cached, so a holder per request takes neither that lock nor new ids.

use std::collections::BTreeMap;

use crossbeam_utils::CachePadded;

use super::roster::{Entry, Pooled, Roster, Vacancy};
use crate::id::HolderId;
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::sync::{Lock, thread_number};

/// The number of caches. A thread starts at the one that its number selects.
const CACHES: usize = if cfg!(leasehold_loom) { 1 } else { 16 };
/// The capacity of each cache.
const CACHED_MAX: usize = 64;
/// Larger rosters are freed with their holder.
const CACHED_SLOTS_MAX: usize = 8;

/// No thread ever waits for this lock: it moves on to the next cache.
type Cache<T> = CachePadded<Lock<Vec<Arc<Roster<T>>>>>;
/// Maps the first id of each run of slots to its roster and its first index.
type Directory<T> = BTreeMap<HolderId, (Arc<Roster<T>>, usize)>;

pub(super) struct Rosters<T: Pooled> {
    directory: Lock<Directory<T>>,
    caches: OnceBox<[Cache<T>; CACHES]>,
}

impl<T: Pooled> Rosters<T> {
    pub(super) fn new() -> Self {
        Self { directory: Lock::new(BTreeMap::new()), caches: OnceBox::default() }
    }

    /// Returns an empty roster for a new holder.
    #[inline]
    pub(super) fn take(&self) -> Arc<Roster<T>> {
        let cached =
            self.caches.get().and_then(|all| in_turn(all).find_map(|it| it.try_lock()?.pop()));
        cached.unwrap_or_else(|| self.create())
    }

    #[cold]
    fn create(&self) -> Arc<Roster<T>> {
        let id = HolderId::mint();
        let roster = Arc::new(Roster::new(id));
        self.directory.lock().insert(id, (roster.clone(), 0));
        roster
    }

    /// Takes back the empty roster of a holder that was dropped.
    #[inline]
    pub(super) fn give_back(&self, roster: Arc<Roster<T>>) {
        if roster.len() <= CACHED_SLOTS_MAX {
            let empty = || core::array::from_fn(|_| Lock::new(Vec::new()).into());
            for cache in in_turn(self.caches.get_or_init(empty)) {
                if let Some(mut cache) = cache.try_lock().filter(|cache| cache.len() < CACHED_MAX) {
                    return cache.push(roster);
                }
            }
        }
        self.unregister(&roster);
    }

    #[cold]
    fn unregister(&self, roster: &Roster<T>) {
        let mut directory = self.directory.lock();
        for id in roster.first_ids() {
            directory.remove(&id);
        }
    }

    /// Adds a slot to a roster that has no free one.
    #[cold]
    pub(super) fn grow(&self, roster: &Arc<Roster<T>>) -> Vacancy<T> {
        roster.grow(
            || self.directory.lock(),
            |directory, index| {
                let id = HolderId::mint_many(index);
                directory.insert(id, (roster.clone(), index));
                id
            },
        )
    }

    /// Returns the value that uses an id now. Ids are reused, also by other holders.
    pub(super) fn get(&self, id: HolderId) -> Option<Entry<T>> {
        let directory = self.directory.lock();
        let (first, (roster, index)) = directory.range(..=id).next_back()?;
        let offset = usize::try_from(id.get() - first.get()).ok();
        roster.get(index + offset.filter(|offset| *offset < (*index).max(1))?)
    }

    /// Returns the values of all rosters, with the guarantee of [`Roster::entries`].
    pub(super) fn entries(&self) -> Vec<Entry<T>> {
        let directory = self.directory.lock();
        let firsts = directory.values().filter(|(_, index)| *index == 0);
        let rosters: Vec<_> = firsts.map(|(roster, _)| roster.clone()).collect();
        drop(directory);
        rosters.iter().flat_map(|roster| roster.entries()).collect()
    }
}

/// Returns all caches, beginning with the calling thread's.
#[inline(always)]
fn in_turn<C>(caches: &[C; CACHES]) -> impl Iterator<Item = &C> {
    let own = thread_number::number();
    (0..CACHES).map(move |step| &caches[own.wrapping_add(step) % caches.len()])
}
