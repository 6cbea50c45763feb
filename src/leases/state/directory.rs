//! A lock-free map from a [`HolderId`] to the roster that uses it.
//!
//! A roster takes its ids in *runs*: one id for slot 0, and then consecutive ids for each segment. The directory mints the
//! ids of many equally long runs at once, as a *block*, and lends the runs out. So an id's block has its entry at a fixed
//! offset, and a returned run serves the next roster. Blocks grow geometrically and stay until the directory is dropped:
//! their memory and their ids follow the peak number of rosters, and a shrink does not give them back.
//!
//! The pointers are untyped, so that this is compiled once and not for each key type. The directory owns no roster. Its
//! readers protect them with [hazard pointers](crate::sync::hazard).

#[cfg(leasehold_loom)]
pub(in crate::leases) mod modelled;

use core::iter;
use core::ptr::{self, NonNull};

use crate::id::HolderId;
use crate::mem::boxed::boxed_slice;
use crate::mem::zeroed::Zeroed;
use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use crate::sync::hazard::domain::{Domain, Protection};
use crate::sync::once_box::OnceBox;
use crate::sync::std_atomic::AtomicU64 as Hint;

const RUNS_PER_WORD: usize = u64::BITS as usize;

/// A roster, and what keeps it allocated.
type Found<'a> = (NonNull<()>, Protection<'a>);

#[derive(Default)]
pub(super) struct RosterDirectory {
    first: OnceBox<Block>,
}

struct Block {
    first_id: HolderId,
    /// The index in its roster of each run's first slot.
    first_slot: usize,
    /// The roster of each run, or null.
    rosters: Zeroed<AtomicPtr<()>>,
    /// A bit for each run that is lent. Only the thread that has set it writes the run's entry.
    lent: Box<[AtomicU64]>,
    /// About how many runs are lent.
    load: Hint,
    /// The word of `lent` that had a free run last.
    cursor: Hint,
    /// The highest cursor so far. The entries behind its runs were never written, and take no memory.
    peak: Hint,
    next: OnceBox<Block>,
}

/// A run that is lent, and has no roster yet.
pub(super) struct VacantRun<'a> {
    pub(super) first_id: HolderId,
    entry: &'a AtomicPtr<()>,
}

impl VacantRun<'_> {
    /// Lets readers find a roster by the run's ids, and returns the first.
    pub(super) fn publish(self, roster: NonNull<()>) -> HolderId {
        // Release: pairs with the second load in `Block::protect`, so that the roster is initialised.
        self.entry.store(roster.as_ptr(), Ordering::Release);
        self.first_id
    }
}

impl RosterDirectory {
    /// Lends the ids for slot 0, or for the segment that begins at a slot.
    pub(super) fn claim(&self, first_slot: usize) -> VacantRun<'_> {
        let mut link = &self.first;
        let mut full_runs = 0;
        loop {
            // If another thread appends a block first, this one tries that, and appends behind it.
            let block = link.get_or_init(|| Block::new(first_slot, full_runs));
            if block.first_slot == first_slot {
                if let Some(run) = block.claim() {
                    let first_id = block.first_id.plus(run * run_len(first_slot));
                    return VacantRun { first_id, entry: &block.rosters[run] };
                }
                full_runs += block.rosters.len();
            }
            link = &block.next;
        }
    }

    /// Takes back a run of ids. Readers may use its roster until a scan finds that unprotected.
    pub(super) fn remove(&self, first: HolderId) {
        let (block, offset) = self.locate(first).expect("the id is of this directory");
        let run = offset / run_len(block.first_slot);
        // Release: pairs with `Block::protect`, as explained at `for_each`.
        block.rosters[run].store(ptr::null_mut(), Ordering::Release);
        // Release: pairs with `for_each`, and with `Block::claim`, so that the null cannot overwrite the run's next roster.
        block.lent[run / RUNS_PER_WORD].fetch_and(!(1 << (run % RUNS_PER_WORD)), Ordering::Release);
        // Relaxed: a hint.
        block.load.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns the roster that has an id, and the index of the id's slot there.
    pub(super) fn find<'a>(&self, id: HolderId, hazards: &'a Domain) -> Option<(Found<'a>, usize)> {
        let (block, offset) = self.locate(id)?;
        let len = run_len(block.first_slot);
        let roster = block.protect(offset / len, hazards)?;
        Some((roster, block.first_slot + offset % len))
    }

    /// Visits each roster once, and protects it meanwhile. The caller has made a fence.
    ///
    /// If it skips a roster that was removed, the caller sees all that its requests did. A shrinker needs that, as the
    /// last of them may have handed its cell over.
    pub(super) fn for_each(&self, hazards: &Domain, visit: &mut dyn FnMut(NonNull<()>)) {
        for block in self.blocks().filter(|block| block.first_slot == 0) {
            for word in 0..block.lent.len() {
                // Acquire: pairs with `remove`. The caller's fence orders it against a new roster.
                let mut lent = block.lent[word].load(Ordering::Acquire);
                while lent != 0 {
                    let run = word * RUNS_PER_WORD + lent.trailing_zeros() as usize;
                    if let Some((roster, _protection)) = block.protect(run, hazards) {
                        visit(roster);
                    }
                    lent &= lent - 1;
                }
            }
        }
    }

    /// Returns the memory that the blocks have used, in bytes.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        let mut bytes = 0;
        for block in self.blocks() {
            // Relaxed: a hint.
            let words = block.peak.load(Ordering::Relaxed) as usize + 1;
            let entries = &block.rosters[..block.rosters.len().min(words * RUNS_PER_WORD)];
            bytes += size_of::<Block>() + size_of_val(entries) + size_of_val(&*block.lent);
        }
        bytes
    }

    fn blocks(&self) -> impl Iterator<Item = &Block> {
        iter::successors(self.first.get(), |block| block.next.get())
    }

    /// Returns the block that has an id, and the id's distance from the block's first.
    fn locate(&self, id: HolderId) -> Option<(&Block, usize)> {
        self.blocks().find_map(|block| {
            let offset = id.get().wrapping_sub(block.first_id.get());
            let ids = block.rosters.len() * run_len(block.first_slot);
            (offset < ids as u64).then_some((block, offset as usize))
        })
    }
}

/// Returns the number of ids in a run. A segment is as long as all slots before it.
fn run_len(first_slot: usize) -> usize {
    first_slot.max(1)
}

impl Block {
    /// Returns the block that follows those with `earlier` runs of the same kind.
    #[cold]
    fn new(first_slot: usize, earlier: usize) -> Self {
        // The total quadruples up to one word of runs, and doubles from there.
        let runs = if earlier < RUNS_PER_WORD { (3 * earlier).max(1) } else { earlier };
        Self {
            first_id: HolderId::mint_many(runs * run_len(first_slot)),
            first_slot,
            // SAFETY: a zeroed pointer is null.
            rosters: unsafe { Zeroed::new(runs, AtomicPtr::default) },
            lent: boxed_slice(runs.div_ceil(RUNS_PER_WORD), &|_| AtomicU64::new(0)),
            load: Hint::new(0),
            cursor: Hint::new(0),
            peak: Hint::new(0),
            next: OnceBox::default(),
        }
    }

    /// Claims a free run, unless the block is full.
    fn claim(&self) -> Option<usize> {
        let runs = self.rosters.len();
        // A large block keeps one run per word free, so that a search takes constant time on average.
        // Relaxed: a hint.
        if self.load.load(Ordering::Relaxed) as usize >= runs - runs / RUNS_PER_WORD {
            return None;
        }
        let set_lowest_free = |lent: u64| {
            let bit = lent.trailing_ones() as usize;
            (bit < runs.min(RUNS_PER_WORD)).then(|| lent | 1 << bit)
        };
        // Relaxed: a hint.
        let cursor = self.cursor.load(Ordering::Relaxed) as usize;
        for step in 0..self.lent.len() {
            let word = (cursor + step) % self.lent.len();
            // Acquire: pairs with `RosterDirectory::remove`. Relaxed on failure: the search goes on.
            let claimed =
                self.lent[word].try_update(Ordering::Acquire, Ordering::Relaxed, set_lowest_free);
            if let Ok(former) = claimed {
                // Relaxed: it only guides later searches.
                self.load.fetch_add(1, Ordering::Relaxed);
                if step > 0 {
                    // Relaxed, both: they are hints too.
                    self.cursor.store(word as u64, Ordering::Relaxed);
                    self.peak.fetch_max(word as u64, Ordering::Relaxed);
                }
                return Some(word * RUNS_PER_WORD + former.trailing_ones() as usize);
            }
        }
        None
    }

    /// Returns the roster of a run. Returns `None` if the run was free at some point of the call.
    fn protect<'a>(&self, run: usize, hazards: &'a Domain) -> Option<Found<'a>> {
        // Acquire: a null pairs with `RosterDirectory::remove`. The second load confirms any other value.
        let announced = NonNull::new(self.rosters[run].load(Ordering::Acquire))?;
        let protection = hazards.protect(announced.as_ptr());
        // SeqCst: step 3 of a hazard pointer's reader. It also acquires the roster from `VacantRun::publish`.
        let roster = NonNull::new(self.rosters[run].load(Ordering::SeqCst))?;
        (roster == announced).then_some((roster, protection))
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn random_calls_agree_with_a_list_and_reuse_ids() {
        const PEAK: usize = 1_500;
        let mut random = fastrand::Rng::with_seed(1);
        let domain = Domain::new();
        let directory = RosterDirectory::default();
        let mut runs = Vec::new();
        let mut first_ids = HashSet::new();
        for address in 1..20 * PEAK {
            let roster = NonNull::new(ptr::without_provenance_mut(address)).unwrap();
            let first_slot = [0, 1, 8][random.usize(..3)];
            runs.push((directory.claim(first_slot).publish(roster), roster, first_slot));
            if runs.len() == PEAK {
                let (first, roster, first_slot) = runs.swap_remove(random.usize(..PEAK));
                let offset = random.usize(..run_len(first_slot));
                let find = || {
                    directory
                        .find(first.plus(offset), &domain)
                        .map(|((roster, _), slot)| (roster, slot))
                };
                assert_eq!(find(), Some((roster, first_slot + offset)));
                directory.remove(first);
                assert_eq!(find(), None);
                first_ids.insert(first);
            }
        }
        assert!(first_ids.len() < 3 * PEAK, "{} runs were minted", first_ids.len());

        runs.retain(|(_, _, first_slot)| *first_slot == 0);
        let mut unvisited: HashSet<_> = runs.iter().map(|(_, roster, _)| *roster).collect();
        directory.for_each(&domain, &mut |roster| assert!(unvisited.remove(&roster)));
        assert!(unvisited.is_empty());
    }
}
