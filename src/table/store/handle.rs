//! What a holder keeps of its lease: where the lease is, and its word.
//!
//! If the slot still has that word, under the identity of the grant, the lease is there. So checking, renewing and
//! releasing usually take one look at the slot. If not, the caller searches for the lease by its identity, and the
//! handle [follows](Handle::follow) it.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "`Leases` use the rest"))]

use crate::id::{HolderId, Token};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::table::store::hash::Hash;
use crate::table::store::slot::{self, Slot};
use crate::table::store::slot_ref::{AtomicSlotPtr, SlotPtr, SlotRef};
use crate::table::store::word::{self, State, TICK_MAX, Word};

/// Stands in [`Handle::last_use`] for a lease whose release the table reports. It is later than every tick of a page, so
/// that a release takes the slow path.
const REPORTED: u64 = TICK_MAX;

/// A lease in the hands of its holder. It has no key type, and is only used with the table that made it.
///
/// The order of the fields matters. A function that returns either a handle or a refusal returns both in the same
/// place. If a field that a release reads lay where the refusal has only half a field, the compiler would split it over
/// two registers.
#[repr(C)]
pub(crate) struct Handle {
    /// The slot in which the lease was found last.
    ///
    /// `at`, `word` and `last_use` change when the lease's page is replaced. Another thread may read them in between, one
    /// by one. That does no harm: a slot that has the word and the identity has the lease.
    at: AtomicSlotPtr<()>,
    /// The word of the lease when it was granted, renewed or found last, without the waited bit. So if others wait, the
    /// word differs from that of the slot, and a renewal or a release takes the slow path.
    ///
    /// The word alone does not identify the lease. A handle may be kept while its page restarts, and then words repeat.
    word: AtomicU64,
    /// The page's time when the lease was granted, renewed or found in another page last. A release stores it in the
    /// vacant word. [`REPORTED`] takes the place of the time if the release must be reported.
    pub(crate) last_use: AtomicU64,
    /// The identity of the slot's key. It could be computed from `id`, but that takes longer than a load.
    identity: u64,
    pub(crate) id: GrantId,
}

impl Handle {
    /// Returns whether the slot still has the resource of the lease, in the same incarnation.
    #[inline(always)]
    pub(crate) fn is_in<K>(&self, slot: &Slot<K>) -> bool {
        slot.identity() == self.identity
    }

    /// Returns the slot in which the lease was found last.
    #[inline(always)]
    pub(crate) fn at<K>(&self) -> SlotPtr<K> {
        self.at.load().cast()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn new<K>(
        at: SlotPtr<K>,
        (hash, identity): (Hash, u64),
        holder: HolderId,
        won: NewGrant,
        is_reported: bool,
    ) -> Self {
        let token = slot::token(identity, won.granted.stamp());
        debug_assert!(matches!(won.granted.state(), State::Held | State::Closing));
        Self {
            at: AtomicSlotPtr::new(at.cast()),
            id: GrantId { hash, token, holder },
            identity,
            word: AtomicU64::new(won.granted.bits()),
            last_use: AtomicU64::new(if is_reported { REPORTED } else { won.time }),
        }
    }

    /// Stores where the lease was found, its word, and the time of that page.
    pub(crate) fn follow<K>(&self, found: &SlotRef<'_, K>, word: Word, time: u64) {
        self.at.store(SlotPtr::new(found.page, found.index).cast());
        // The time is stored before the word, which releases it.
        self.note_use(time);
        // Release: a thread that compares by this word uses this time or a later one.
        self.word.store(word.unwaited().bits(), Ordering::Release);
    }

    /// Stores the word that a renewal in the same slot has left, and the page's time.
    #[inline(always)]
    pub(crate) fn note_renewal(&self, word: Word, time: u64) {
        self.note_use(time);
        // Relaxed: the word is only compared with that of the slot.
        self.word.store(word.bits(), Ordering::Relaxed);
    }

    #[inline(always)]
    fn note_use(&self, time: u64) {
        // Relaxed, both: it only says how recently the resource was used.
        if self.last_use.load(Ordering::Relaxed) != REPORTED {
            self.last_use.store(time, Ordering::Relaxed);
        }
    }

    pub(crate) fn token(&self) -> Token {
        self.id.token
    }

    /// Returns the identity of the lease's slot.
    pub(crate) fn identity(&self) -> u64 {
        self.identity
    }

    pub(crate) fn holder(&self) -> HolderId {
        self.id.holder
    }

    pub(crate) fn id(&self) -> GrantId {
        self.id
    }

    /// Returns the handle with a token that the table did not draw. From then on, [`id`](Self::id) does not lead to the
    /// slot, and [`local_id`](Self::local_id) does.
    pub(crate) fn with_token(self, token: Token) -> Self {
        Self { id: GrantId { token, ..self.id }, ..self }
    }

    /// Returns what identifies the grant in this table, also if the handle shows another token.
    #[inline]
    pub(crate) fn local_id(&self) -> GrantId {
        GrantId { token: slot::token(self.identity, self.word().stamp()), ..self.id }
    }

    #[inline(always)]
    pub(crate) fn word(&self) -> Word {
        // Acquire: pairs with the Release in `follow`. The word itself is only compared.
        Word::from_bits(self.word.load(Ordering::Acquire))
    }
}

/// What identifies a grant. It is enough to find the grant's slot.
#[derive(Clone, Copy)]
#[repr(C)]
pub(crate) struct GrantId {
    pub(crate) hash: Hash,
    pub(crate) token: Token,
    pub(crate) holder: HolderId,
}

impl GrantId {
    /// Returns the identity of the slot in which the lease is.
    #[inline]
    pub(crate) fn identity(self) -> u64 {
        self.hash.identity(word::token_parts(self.token.get()).0)
    }

    #[inline]
    pub(crate) fn stamp(self) -> u64 {
        word::token_parts(self.token.get()).1
    }
}

/// The result of a check that found the lease valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Valid {
    /// The ticks until the deadline.
    pub(crate) remaining: u64,
    /// Whether the lease is being revoked.
    pub(crate) closing: bool,
}

impl Valid {
    /// Returns whether the lease can be renewed, and has at least so many ticks left without that.
    #[inline(always)]
    pub(crate) fn lasts(self, ticks: u64) -> bool {
        !self.closing && self.remaining >= ticks
    }
}

/// A grant whose exchange has succeeded.
#[derive(Clone, Copy)]
pub(crate) struct NewGrant {
    /// The word that the exchange stored, without the waited bit.
    pub(crate) granted: Word,
    /// The page's time at the grant.
    pub(crate) time: u64,
}
