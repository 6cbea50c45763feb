//! A page without a table, so that a model sees a thread that looks at a lease while the page begins another life. In a
//! model of the whole table, that takes more steps than loom can explore.

use crate::id::HolderId;
use crate::table::store::hash::Hash;
use crate::table::store::hash_range::HashRange;
use crate::table::store::page::Page;
use crate::table::store::slot::{Copied, Slot};
use crate::table::store::word::{self, State, TICK_SLACK, Word};

/// A page with one lease. The lease's key, incarnation and holder are the number of the page's life.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct PageModel {
    page: Page<u64>,
    /// The tick of the clock when a thread looks. It is before life 2.
    now: u64,
}

/// What a thread without a pin reads between its two looks at the word.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "only for a model")]
pub enum Part {
    Key,
    Incarnation,
    Holder,
}

/// How a thread without a pin finds out whether the lease in the page counts.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "only for a model")]
pub enum Look {
    /// As `Engine::check_fast`.
    Check,
    /// As a rejection in `Engine::decide`.
    Refuse,
    /// As `Engine::find_in_place`.
    Find,
}

/// The keys of all lives have this hash, so that only the key tells them apart.
const HASH: Hash = Hash::from_bits(7);
/// The ticks from the beginning of one life to that of the next one.
const APART: u64 = 1 << 30;
const TERM: u64 = 100;

fn holder(life: u64) -> HolderId {
    HolderId::new(life).expect("lives begin at 1")
}

impl PageModel {
    /// Makes a page in its first life. Its lease is over when a thread looks.
    #[allow(clippy::new_without_default, reason = "only for a model")]
    pub fn new() -> Self {
        let model = Self { page: Page::new(), now: APART + 2 * TERM };
        model.begin_blank(1);
        model.insert(1, 1);
        model
    }

    /// Makes a page whose first life was a draft with a copy of a lease. The draft was thrown away, as another thread
    /// had published first. So the words are not frozen.
    pub fn lost_draft() -> Self {
        let model = Self { page: Page::new(), now: APART + 1 };
        model.begin_blank(1);
        model.restore(1, true);
        model
    }

    /// Ends the life of the page, and begins the next one. The key is inserted at the second try if `tries` is 2.
    pub fn begin(&self, life: u64, tries: u64) {
        if !self.page.is_draft() {
            self.page.freeze();
        }
        self.begin_blank(life);
        self.insert(life, tries);
    }

    /// Ends the life of the page, and begins the next one with a copy of another page's lease. The page is a draft
    /// until it is [opened](Self::open). The copy may have been made before the holder was recorded.
    pub fn begin_with_copy(&self, life: u64, has_holder: bool) {
        self.page.freeze();
        self.begin_blank(life);
        self.restore(life, has_holder);
    }

    fn restore(&self, life: u64, has_holder: bool) {
        let word = Word::new(self.page.draft_time(life * APART) + TERM, 2, State::Held);
        self.page.raise_top(word.tick());
        let (recorded_holder, identity) = (has_holder.then_some(life), HASH.identity(life));
        // SAFETY: the page is private but for threads of earlier lives, and the slot has no key.
        unsafe { self.slot().restore(Copied { word, recorded_holder, identity }, life) };
        if !has_holder {
            self.slot().record_holder_in_copy(2, holder(life));
        }
    }

    /// Opens a draft.
    pub fn open(&self) {
        self.page.clear_draft();
    }

    /// Begins a life without keys, by the rule of `Arena::take`.
    fn begin_blank(&self, life: u64) {
        let floor = (self.page.top() + TICK_SLACK).next_multiple_of(4);
        self.page.begin((life * APART).wrapping_sub(floor), floor, HashRange::new(0, 0, 0));
    }

    /// Inserts the key, and grants its lease.
    fn insert(&self, life: u64, tries: u64) {
        let (page, slot, now) = (&self.page, self.slot(), self.page.draft_time(life * APART));
        page.clear_draft();
        for left in (0..tries).rev() {
            let seen = page.insertion();
            let index = page.claim(HASH, HASH.home(), now, false).expect("it is free");
            // SAFETY: this thread has claimed the slot. Integers need not be taken out.
            unsafe { slot.write_key(HASH.identity(life), life) };
            if left > 0 {
                slot.unclaim();
            } else {
                // As after an announcement that failed.
                slot.write_identity(HASH.identity(life));
                assert!(page.announce(seen, index), "no other thread inserts");
            }
        }
        let vacant = slot.word();
        let granted = vacant.granted_if_stamp_left(now + TERM).expect("it has stamps left");
        page.raise_top(now + TERM);
        slot.transition(vacant, granted).expect("no other thread grants");
        let is_here = slot.record_holder(granted.stamp(), holder(life));
        assert!(is_here, "no other thread freezes the page");
    }

    fn slot(&self) -> &Slot<u64> {
        self.page.slot(HASH.home())
    }

    /// Returns the life of a lease. Its deadline says so, as a page uses no tick in two lives.
    fn life_of(&self, word: Word) -> u64 {
        if word.tick() < 2 * TERM { 1 } else { 2 }
    }

    /// Reads a part of what belongs to the lease in the page, as a request does that is refused without a pin. Returns
    /// the life of the lease, and the life that the part is of. `None`: what was read does not count.
    pub fn look(&self, part: Part) -> Option<(u64, u64)> {
        let slot = self.slot();
        let word = slot.word();
        if !word.is_plainly_leased() {
            return None;
        }
        let found = match part {
            // SAFETY: a `u64` can be peeked at.
            Part::Key => unsafe { slot.peek_key() },
            Part::Incarnation => word::identity_incarnation(slot.identity()),
            Part::Holder => slot.recorded_holder(word.stamp())?.map_or(0, HolderId::get),
        };
        slot.is_still(word).then(|| (self.life_of(word), found))
    }

    /// Returns the life of the lease in the page if it counts.
    pub fn life_that_counts(&self, look: Look) -> Option<u64> {
        let word = self.slot().word();
        let counts = word.is_plainly_leased()
            && match look {
                Look::Check => self.page.time(self.now) < word.tick(),
                Look::Refuse => self.page.ticks_until(word.tick(), self.now).is_some(),
                Look::Find => self.page.is_open(),
            };
        (counts && self.slot().is_still(word)).then(|| self.life_of(word))
    }

    /// Returns the life of the lease in the page if its holder can release it, as `Engine::release` finds out.
    pub fn releasable_life(&self) -> Option<u64> {
        let word = self.slot().word();
        (word.is_plainly_leased() && self.page.is_of_life(word.tick())).then(|| self.life_of(word))
    }
}
