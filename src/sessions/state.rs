//! The word that says who may use a cell.
//!
//! ```text
//!           take         offer              borrow
//!  In reserve ⇄ Owned ──────────▶ Idle(token) ⇄ Borrowed(thread) ⟲ hand over
//!            put  ▲                  │    give back   │
//!                 └──────────────────┴────────────────┘
//!                                   end
//! ```
//!
//! | state | word | the value belongs to |
//! |---|---|---|
//! | idle | the session's token, with bit 0 clear | nobody |
//! | borrowed | the thread's mark, `BUSY`, and perhaps `WAITED` | that thread |
//! | owned | `BUSY` and `ENDED`, with a link while the cell is free | an inserter, the last borrower, the outbox or a free list |
//! | in reserve | zero, which is no token | nobody: the rest of the cell may have been purged |
//!
//! A table never repeats a token. So a thread that found a session long ago cannot borrow the cell from a later one, and
//! a borrower needs no second lookup.
//!
//! Only the thread that has ended the lease in the table ends the cell. If the cell is borrowed then, it passes to its
//! borrower. So the sweeper never waits for a closure.

use crate::id::Token;
use crate::mem::os::simulated::Words;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::locals;
use crate::table::store::word::{TAG_BITS, token_parts};

/// The cell is not idle.
const BUSY: u64 = 1;
/// A thread is parked until the borrower is done, or the session ends.
const WAITED: u64 = 2;
/// The cell has no session.
const ENDED: u64 = 4;
const LINK_SHIFT: u32 = 3;
/// The whole word of a cell whose memory may be purged. That leaves the word as it is.
const IN_RESERVE: u64 = 0;

/// A value of a [`CellState`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Snapshot(u64);

impl Snapshot {
    /// A token has a spare bit above its stamp, which makes room for [`BUSY`].
    #[inline(always)]
    fn idle(token: Token) -> Self {
        let (incarnation, stamp) = token_parts(token.get());
        Self(incarnation << TAG_BITS | stamp << 1)
    }

    /// The mark is the address of a thread-local, which no other living thread has.
    #[inline(always)]
    pub(super) fn borrowed_here() -> Self {
        #[repr(align(8))]
        struct Mark(#[allow(dead_code, reason = "it gives the mark an address")] u8);
        locals! {
            static MARK: Mark = Mark(0);
        }
        Self(MARK.with(|mark| core::ptr::from_ref(mark).addr()) as u64 | BUSY)
    }

    pub(super) fn is_idle(self) -> bool {
        self.0 & BUSY == 0 && !self.is_in_reserve()
    }

    #[inline(always)]
    pub(super) fn is_in_reserve(self) -> bool {
        self.0 == IN_RESERVE
    }

    pub(super) fn is_borrowed(self) -> bool {
        self.0 & (BUSY | ENDED) == BUSY
    }

    pub(super) fn is_borrowed_here(self) -> bool {
        self.0 & !WAITED == Self::borrowed_here().0
    }

    #[inline(always)]
    pub(super) fn has_ended(self) -> bool {
        self.0 & (BUSY | ENDED) == BUSY | ENDED
    }

    #[inline(always)]
    pub(super) fn is_waited(self) -> bool {
        self.0 & (BUSY | WAITED) == BUSY | WAITED
    }
}

pub(super) struct CellState(AtomicU64);

impl CellState {
    pub(super) fn owned() -> Self {
        Self(AtomicU64::new(BUSY | ENDED))
    }

    #[inline]
    pub(super) fn load(&self) -> Snapshot {
        // Relaxed: no access to the value depends on it.
        Snapshot(self.0.load(Ordering::Relaxed))
    }

    /// Makes an owned cell idle, just before its session starts.
    #[inline(always)]
    pub(super) fn offer(&self, token: Token) {
        // Relaxed: the CAS that binds the lease releases the value, and a borrower has acquired the slot's word.
        self.0.store(Snapshot::idle(token).0, Ordering::Relaxed);
    }

    /// Makes an owned cell borrowed by the calling thread, just before that starts to create its value.
    pub(super) fn offer_borrowed(&self) {
        // Relaxed: as in `offer`.
        self.0.store(Snapshot::borrowed_here().0, Ordering::Relaxed);
    }

    /// Borrows the value of a session, if it is idle.
    #[inline(always)]
    pub(super) fn try_borrow(&self, token: Token) -> bool {
        let idle = Snapshot::idle(token).0;
        let borrowed = Snapshot::borrowed_here().0;
        // Acquire: pairs with the Release by which the last borrower gave the value back. Relaxed on failure: the caller
        // looks the session up again.
        self.0.compare_exchange(idle, borrowed, Ordering::Acquire, Ordering::Relaxed).is_ok()
    }

    /// Gives a borrowed value back, unless the session has ended or a thread waits.
    #[inline(always)]
    pub(super) fn try_give_back(&self, token: Token) -> bool {
        self.make_idle(Snapshot::borrowed_here(), token).is_ok()
    }

    /// Gives a borrowed value back, unless the session has ended. Returns the state before.
    pub(super) fn give_back(&self, token: Token) -> Snapshot {
        let mut seen = Snapshot::borrowed_here();
        while !seen.has_ended() {
            match self.make_idle(seen, token) {
                Ok(()) => break,
                Err(found) => seen = found,
            }
        }
        seen
    }

    /// Passes a borrowed value to the waiter with the mark `heir`. Returns `false` if the session has ended.
    pub(super) fn hand_over(&self, heir: Snapshot) -> bool {
        let pass = |word| Snapshot(word).is_borrowed().then_some(heir.0 | WAITED);
        // Relaxed, both: the lock of the waiters passes the value to the heir.
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, pass).is_ok()
    }

    #[inline(always)]
    fn make_idle(&self, seen: Snapshot, token: Token) -> Result<(), Snapshot> {
        let idle = Snapshot::idle(token).0;
        // Release: hands the value to the next borrower, or to `end`. Relaxed on failure: the value stays here.
        let swapped = self.0.compare_exchange(seen.0, idle, Ordering::Release, Ordering::Relaxed);
        swapped.map(drop).map_err(Snapshot)
    }

    /// Ends the cell's session, and returns the state before. If that is idle, the caller owns the cell.
    #[inline(always)]
    pub(super) fn end(&self) -> Snapshot {
        // Acquire: pairs with `make_idle`.
        Snapshot(self.0.swap(BUSY | ENDED, Ordering::Acquire))
    }

    /// Asks the borrower to wake the waiters. Returns the state before, or `None` if the cell is not borrowed.
    pub(super) fn mark_waited(&self) -> Option<Snapshot> {
        let mark = |word| Snapshot(word).is_borrowed().then_some(word | WAITED);
        // Relaxed, both: the lock of the waiters orders this with their wake-up.
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, mark).ok().map(Snapshot)
    }

    /// Stores the link to the next cell of a free list.
    #[inline(always)]
    pub(super) fn set_link(&self, link: u64) {
        // Relaxed: the CAS of the list's head releases it.
        self.0.store(link << LINK_SHIFT | BUSY | ENDED, Ordering::Relaxed);
    }

    /// Returns the link to the next cell of a free list. The result is arbitrary if the cell is not free.
    #[inline(always)]
    pub(super) fn link(&self) -> u64 {
        self.load().0 >> LINK_SHIFT
    }

    /// Prepares an empty cell that the caller owns for the reserve.
    #[inline]
    pub(super) fn enter_reserve(&self) {
        // Relaxed: the reserve releases the cell to its next owner.
        self.0.store(IN_RESERVE, Ordering::Relaxed);
    }

    /// Makes a cell from the reserve owned, once its content is valid again.
    #[inline]
    pub(super) fn leave_reserve(&self) {
        // Relaxed: a thread with a stale id acts on neither word.
        self.0.store(BUSY | ENDED, Ordering::Relaxed);
    }

    /// Names the word to a simulated purge.
    #[inline]
    pub(super) fn name_word<'a>(&'a self, words: &mut Words<'a>) {
        words.atomic(&self.0);
    }
}
