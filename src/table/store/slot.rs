//! A slot: one resource with its lease.
//!
//! [`Word`] decides what becomes of the lease; here the decision is stored. Every compare-exchange of a slot's word
//! goes through [`Slot::transition`] (invariant P1).
//!
//! The other fields are stored one by one, and a thread without a pin may meet them while the page begins another life.
//! So such a thread loads the word first, then what it needs, and then either exchanges that word or looks whether it
//! is still the same ([`Slot::is_still`]). Only then does what it read count (invariant P4).

use core::borrow::Borrow;
use core::hint::cold_path;

use crate::id::{HolderId, Token};
use crate::key::KeyCell;
use crate::mem::os::simulated::Words;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::table::store::cloning::cloning;
use crate::table::store::word::{self, Cause, State, Word};

/// The number of slots in a page. With `u64` keys, a page takes 25 cache lines. That is an odd number, so that the
/// headers of many pages spread over all sets of the processor's caches. Tiny in models and in the stress build, so
/// that their pages are replaced all the time.
pub(crate) const SLOTS: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) {
    2
} else if cfg!(leasehold_tiny) {
    6
} else {
    48
};

const _: () = assert!(SLOTS.is_multiple_of(2) && SLOTS <= 64, "slot indices fit the six low bits");

/// It takes 24 bytes and the key, so two slots of a `u64` table share a cache line.
#[repr(C)]
pub(crate) struct Slot<K> {
    /// The lease: a [`Word`].
    word: AtomicU64,
    /// The holder id of the newest grant whose winner has stored it, with that grant's stamp: `[stamp | holder id]`.
    holder: AtomicU64,
    /// The incarnation of the key, and a part of its hash: `[incarnation | tag]`. It does not change from publication
    /// until the page's next life.
    identity: AtomicU64,
    key: KeyCell<K>,
}

impl<K> Slot<K> {
    /// Makes a slot of a page that has had no life yet: all zero.
    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    pub(crate) fn new() -> Self {
        Self {
            word: AtomicU64::new(Word::never_used(0).bits()),
            holder: AtomicU64::new(0),
            identity: AtomicU64::new(0),
            key: KeyCell::new(),
        }
    }

    #[inline]
    pub(crate) fn word(&self) -> Word {
        // Acquire: pairs with the Release of every transition, so that this thread sees a published key, and what the
        // last holder wrote before it released. It also keeps the loads of identity and base that follow behind this
        // one (invariant P4).
        Word::from_bits(self.word.load(Ordering::Acquire))
    }

    /// Returns the word, for the sweeper, which has raised the page's due tick before, or to confirm a hazard pointer.
    #[inline]
    pub(crate) fn word_for_visit(&self) -> Word {
        // SeqCst: either this load finds the word that a grant stored, or that grant finds the raised due tick
        // (invariant P12). It also acquires, as in `word`.
        Word::from_bits(self.word.load(Ordering::SeqCst))
    }

    /// Returns whether the word is still `seen`: the second look, which comes after Acquire loads of what belongs to
    /// the word.
    #[inline]
    pub(crate) fn is_still(&self, seen: Word) -> bool {
        // Relaxed: the Acquire loads in between keep this load behind them, and no word's value comes back (invariant
        // P2).
        self.word.load(Ordering::Relaxed) == seen.bits()
    }

    #[inline]
    pub(crate) fn identity(&self) -> u64 {
        // Acquire: keeps the second look at the word behind this load; pairs with every store of an identity.
        self.identity.load(Ordering::Acquire)
    }

    /// Exchanges the word. If another thread was first, returns the word that is there now.
    #[inline]
    pub(crate) fn transition(&self, from: Word, to: Word) -> Result<(), Word> {
        debug_assert_ne!(from, to);
        // SeqCst: a look at the page's due tick comes after this exchange (invariant P12). It releases what this thread
        // did (wrote a key, worked under the lease, raised the page's top) to threads that find the new word, and
        // acquires what the last holder did. Acquire on failure: the caller decides by the word that it found, as by a
        // loaded one.
        self.word
            .compare_exchange(from.bits(), to.bits(), Ordering::SeqCst, Ordering::Acquire)
            .map(drop)
            .map_err(Word::from_bits)
    }

    /// Claims a free slot. Returns whether that succeeded: then only the caller may use the identity and the key.
    ///
    /// `waited` is set if the key may have waiters already, in a queue whose slot was buried.
    #[inline]
    pub(crate) fn claim(&self, now: u64, waited: bool) -> bool {
        let mut seen = self.word();
        while let Some(claimed) = seen.claimed(now) {
            let claimed = if waited { claimed.waited() } else { claimed };
            match self.try_claim(seen, claimed) {
                Ok(()) => return true,
                Err(found) => seen = found,
            }
        }
        false
    }

    /// Makes one attempt to claim the slot. If its word is not `free`, returns the one that is there.
    #[inline]
    pub(crate) fn try_claim(&self, free: Word, claimed: Word) -> Result<(), Word> {
        self.transition(free, claimed)?;
        // The claim's stamp has no holder. This is stored before the key is announced, so the winner of the first grant
        // is the only writer again (invariant P8). Release: as the identity in `reset`.
        self.holder.store(word::holder_bits(claimed.stamp(), 0), Ordering::Release);
        Ok(())
    }

    /// Gives back a slot that the caller has claimed and not announced.
    pub(crate) fn unclaim(&self) {
        // The key's bits stay in the slot. A peek for that key would stop here if the tag were the key's, though the
        // key may be in a later slot: so the tag becomes another one. Release: as in `write_key`.
        self.identity.store(!self.identity() & word::TAG_MASK, Ordering::Release);
        let mut seen = self.word();
        // The exchange fails only if another thread freezes the word in between.
        while let Err(found) = self.transition(seen, seen.freed()) {
            seen = found;
        }
    }

    /// Sets the waited bit of a slot that the caller has claimed.
    pub(crate) fn claim_as_waited(&self) {
        let seen = self.word();
        if !seen.is_waited() {
            // An error means that the page was frozen in between: then the slot is not announced, but given back.
            let _ = self.transition(seen, seen.waited());
        }
    }

    /// Publishes an announced slot, unless another thread has done so.
    #[inline]
    pub(crate) fn publish(&self) {
        let seen = self.word();
        if seen.state() == State::Claimed {
            debug_assert!(!seen.is_frozen(), "frozen before what was announced was published");
            // An error means that another thread was first: a slot is published once in a life of its page.
            let _ = self.transition(seen, seen.published());
        }
    }

    /// Freezes the word, and returns it. From then on its lease goes on in a successor of the page.
    pub(crate) fn freeze(&self) -> Word {
        let mut seen = self.word();
        while !seen.is_frozen() {
            match self.transition(seen, seen.frozen()) {
                Ok(()) => return seen.frozen(),
                Err(found) => seen = found,
            }
        }
        seen
    }

    /// Stores the id of the holder that won the grant of `stamp`. Returns `false` if the page is being replaced: the
    /// copy may have missed the id, and the caller stores it there.
    ///
    /// Only the winner calls this, while the page cannot begin another life. There is no other writer, so a plain store
    /// does: the slot is granted again only after [this store](Self::is_recording_over), and is buried if the store has
    /// yet to come (invariant P8).
    #[inline]
    #[must_use]
    pub(crate) fn record_holder(&self, stamp: u64, holder: HolderId) -> bool {
        // Release: a reader that finds this holder finds its grant, too. Pairs with the Acquire of `recorded_holder`.
        self.holder.store(word::holder_bits(stamp, holder.get()), Ordering::Release);
        // Relaxed: if this load misses a freeze because the store above is still in the processor's buffer, the copy
        // names no holder until the holder next checks or renews its lease.
        !Word::from_bits(self.word.load(Ordering::Relaxed)).is_frozen()
    }

    /// Stores the holder id of the lease of `stamp` in a copy that was made before the id was stored in its original.
    /// Any handle of the lease may call this.
    pub(crate) fn record_holder_in_copy(&self, stamp: u64, holder: HolderId) {
        let recorded_holder = word::holder_bits(stamp, holder.get());
        // Relaxed, both: a thread that finds the id synchronises with the store in `restore`, which this exchange
        // continues. If it fails, another handle has stored the id, or the lease has ended.
        let _ = self.holder.compare_exchange(
            Self::unrecorded(stamp),
            recorded_holder,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    /// Replaces the holder of the lease of `stamp`, which is `old` or was missed by a copy. Only the lease's winner calls
    /// this, and changes the word afterwards. It has no effect once a later grant has stored its holder.
    #[cfg(feature = "sessions")]
    #[inline]
    pub(crate) fn replace_holder(&self, stamp: u64, old: HolderId, new: HolderId) {
        let replaceable = [word::holder_bits(stamp, old.get()), Self::unrecorded(stamp)];
        let replace =
            |seen| replaceable.contains(&seen).then(|| word::holder_bits(stamp, new.get()));
        // Relaxed, both: the CAS of the word releases it.
        let _ = self.holder.try_update(Ordering::Relaxed, Ordering::Relaxed, replace);
    }

    /// Returns the `holder` field of a copy whose lease of `stamp` has no recorded holder yet.
    const fn unrecorded(stamp: u64) -> u64 {
        word::holder_bits(stamp - 1, 0)
    }

    /// Returns whether the winner of the word's stamp has stored its id.
    #[inline]
    pub(crate) fn is_holder_recorded(&self, word: Word) -> bool {
        // Acquire: pairs with the Release of `record_holder`, so that the next winner's store comes after that one.
        word::holder_parts(self.holder.load(Ordering::Acquire)).0 == word.stamp()
    }

    /// Returns the word if the slot is published, is not dead, and has this key.
    ///
    /// # Safety
    ///
    /// A hazard pointer that was fenced and confirmed protects the page.
    #[inline(always)]
    pub(crate) unsafe fn word_of<Q: Eq + ?Sized>(&self, key: &Q) -> Option<Word>
    where
        K: Borrow<Q>,
    {
        let word = self.word();
        let is_living = word.is_published() && !word.is_dead();
        // SAFETY: the slot is published, and by the contract its page is protected.
        (is_living && unsafe { self.with_key(|own| own.borrow() == key) }).then_some(word)
    }

    /// Returns whether the slot can be granted by a single exchange: it is vacant, its page is not being replaced, no
    /// request waits, and the last winner has stored its id.
    #[inline(always)]
    pub(crate) fn is_grantable(&self, word: Word) -> bool {
        // The first comparison decides for nearly all slots; see `is_recording_over`.
        word.is_plainly_released() || word.is_plainly_vacant() && self.is_holder_recorded(word)
    }

    /// Returns whether the last winner has stored its id, so that the next one may store its own (invariant P8).
    ///
    /// If the lease was released, that is certain without a look at the field: a winner stores its id before it returns
    /// the handle by which the lease is released. A release without a handle [checks the field](Self::ended).
    #[inline]
    pub(crate) fn is_recording_over(&self, word: Word) -> bool {
        word.is_released() || self.is_holder_recorded(word)
    }

    /// Returns the word that ends a lease at the page's `time`.
    ///
    /// A released word tells the next winner that the last one has stored its id. But `inspect` shows a token before
    /// that store, so a release by key can overtake it. Such a release buries the slot (invariant P8).
    #[inline]
    pub(crate) fn ended(&self, lease: Word, time: u64, cause: Cause) -> Word {
        if cause == Cause::Released && !self.is_holder_recorded(lease) {
            return lease.buried(time, Some(cause));
        }
        lease.vacated(time.min(lease.tick()), cause)
    }

    /// Returns the holder of the lease of `stamp`; `None` if its winner has not stored its id yet.
    #[inline]
    pub(crate) fn holder_of(&self, stamp: u64) -> Option<HolderId> {
        self.recorded_holder(stamp).flatten()
    }

    /// Returns the holder of the lease of `stamp`. The outer option is `None` if its winner has not stored its id yet,
    /// and the inner one if the slot was never granted. Unlike [`holder_of`](Self::holder_of), this saves a comparison
    /// if the caller passes the inner option on.
    #[inline(always)]
    pub(crate) fn recorded_holder(&self, stamp: u64) -> Option<Option<HolderId>> {
        // Acquire: pairs with the Release of `record_holder`, and keeps the second look at the word behind this load.
        let (of, holder) = word::holder_parts(self.holder.load(Ordering::Acquire));
        if of != stamp {
            cold_path();
            return None;
        }
        Some(HolderId::from_bits(holder))
    }

    /// Writes the identity and the key.
    ///
    /// # Safety
    ///
    /// The caller has claimed the slot, or its page is private. The slot has no key.
    pub(crate) unsafe fn write_key(&self, identity: u64, key: K)
    where
        K: 'static,
    {
        // Release: pairs with the Acquire of `identity`. A search that finds the identity early finds the word
        // unpublished, or compares the key.
        self.identity.store(identity, Ordering::Release);
        // SAFETY: by the contract no other thread reads or writes the key now.
        unsafe { self.key.write(key) };
    }

    /// Changes the identity of a slot that the caller has claimed.
    pub(crate) fn write_identity(&self, identity: u64) {
        // Release: as in `write_key`, which wrote the identity that this one replaces.
        self.identity.store(identity, Ordering::Release);
    }

    /// Takes the key out.
    ///
    /// # Safety
    ///
    /// The caller has claimed the slot, or its page is private. The slot has a key, which is not used again.
    pub(crate) unsafe fn take_key(&self) -> K {
        // SAFETY: by the contract the key is initialised, and no other thread reads or writes it.
        unsafe { self.key.take() }
    }

    /// Reads the key.
    ///
    /// # Safety
    ///
    /// The caller found the slot published, under a pin or a linked peek that it still has.
    #[inline]
    pub(crate) unsafe fn with_key<R>(&self, read: impl FnOnce(&K) -> R) -> R {
        // SAFETY: a published key is not written until its page's next life, which cannot begin under either.
        unsafe { self.key.with(read) }
    }

    /// Clones the key.
    ///
    /// # Safety
    ///
    /// The caller found the slot published, under a pin or a linked peek that it still has.
    pub(crate) unsafe fn clone_key(&self) -> K
    where
        K: Clone,
    {
        // SAFETY: the contract is that of `with_key`.
        cloning(|| unsafe { self.with_key(K::clone) })
    }

    /// Returns whether the key is a 64-bit integer, which can be read while another life overwrites it.
    #[inline(always)]
    pub(crate) fn has_integer_key() -> bool
    where
        K: 'static,
    {
        KeyCell::<K>::can_peek()
    }

    /// Reads the key without a pin. It counts only if the word was loaded before, and is found unchanged afterwards.
    ///
    /// # Safety
    ///
    /// [`has_integer_key`](Self::has_integer_key) returns `true`.
    #[inline(always)]
    pub(crate) unsafe fn peek_key(&self) -> K {
        // SAFETY: by the contract keys can be peeked at, and a page's memory is initialised with zeroes.
        unsafe { self.key.peek() }
    }

    /// Begins the slot's next life, without a key. The page is private, but handles of earlier lives still load from
    /// it.
    pub(crate) fn reset(&self, tick: u64) {
        // Release: a thread without a pin that loads this, after a word of the last life, does not find that word again
        // at its second look (invariant P4).
        self.identity.store(0, Ordering::Release);
        // Relaxed, both: such a thread finds here no holder of any grant, and no lease.
        self.holder.store(0, Ordering::Relaxed);
        self.word.store(Word::never_used(tick).bits(), Ordering::Relaxed);
    }

    /// Marks the slot as one without a key, before the key is dropped: if that panics, it is not dropped again.
    pub(crate) fn forget_key(&self, seen: Word) {
        // Relaxed: the page is private, and a handle of an earlier life finds no lease here.
        self.word.store(
            Word::new(seen.tick(), seen.stamp(), State::Free).frozen().bits(),
            Ordering::Relaxed,
        );
    }

    /// Names the words that other threads may read while the slot's memory is purged.
    pub(crate) fn name_words<'a>(&'a self, words: &mut Words<'a>)
    where
        K: 'static,
    {
        for word in [&self.word, &self.identity, &self.holder] {
            words.atomic(word);
        }
        self.key.name_word(words);
    }

    /// Returns what of a frozen slot goes on in another page, where the word's tick is `tick`.
    pub(crate) fn copied(&self, tick: u64) -> Copied {
        let word = self.word().thawed();
        // Acquire: pairs with the Release of `record_holder`, which comes after the time of the grant was stored.
        let (of, holder) = word::holder_parts(self.holder.load(Ordering::Acquire));
        let recorded_holder = (of == word.stamp()).then_some(holder);
        Copied { word: word.rebased(tick), recorded_holder, identity: self.identity() }
    }

    /// Puts a copy of a resource into the slot.
    ///
    /// # Safety
    ///
    /// The page is private, and the slot has no key.
    pub(crate) unsafe fn restore(&self, copy: Copied, key: K)
    where
        K: 'static,
    {
        let stamp = copy.word.stamp();
        let holder = match copy.recorded_holder {
            Some(holder) => word::holder_bits(stamp, holder),
            None => Self::unrecorded(stamp),
        };
        // SAFETY: by the contract the page is private, and the slot has no key.
        unsafe { self.write_key(copy.identity, key) };
        // Release: as the identity in `reset`.
        self.holder.store(holder, Ordering::Release);
        // Release: a handle that finds its lease's word here finds that the page is a draft, or was one (invariant P7).
        self.word.store(copy.word.bits(), Ordering::Release);
    }
}

/// The contents of a slot that are copied to another page, besides the key.
#[derive(Clone, Copy)]
pub(crate) struct Copied {
    /// With the tick that it has in the new page, and not frozen.
    pub(crate) word: Word,
    /// The recorded holder id, which is 0 if the slot was never granted; `None` if the last winner has not stored its
    /// id.
    pub(crate) recorded_holder: Option<u64>,
    pub(crate) identity: u64,
}

/// Returns the token of the grant of `stamp` in a slot with this identity.
#[inline]
pub(crate) fn token(identity: u64, stamp: u64) -> Token {
    let bits = word::token_bits(word::identity_incarnation(identity), stamp);
    Token::new(bits).expect("incarnations start at 1")
}
