//! One lease in 64 bits, and the rules by which it changes.
//!
//! ```text
//!  63      22 21      17 16       5 4        3        2..0
//! ┌──────────┬──────────┬──────────┬────────┬────────┬───────┐
//! │ tick 42  │ unused 5 │ stamp 12 │ waited │ frozen │ state │
//! └──────────┴──────────┴──────────┴────────┴────────┴───────┘
//! ```
//!
//! - *tick*: counts from the page's base. In a leased word it is the deadline. In a vacant word it is when the resource
//!   was last known to be in use, and its two lowest bits say how the last lease ended.
//! - *stamp*: numbers the grants of the slot. The claim and each grant raise it by one.
//! - *waited*: only a thread that has the lock of the shard's queues may end the lease or grant the resource to another
//!   holder. A waiter sets the bit, and leaves it set if it gives up. The first subscription sets it on every lease, so
//!   that its release takes the slow path, which reports it.
//! - *frozen*: the page is being replaced. The word does not change any more, and the lease goes on in a copy.
//!
//! A [`Word`] is a snapshot, and no function here stores anything. A function that is named after a state or an event
//! (`claimed`, `granted`, `vacated`) returns the word after that transition. [`acquire`](Word::acquire) and
//! [`renew`](Word::renew) choose the transition: their result says what the caller must do next. The caller makes
//! the CAS in `Slot::transition`. If that fails, it decides again from the word that it found.

pub(crate) mod session;

use core::fmt;

use crate::id::HolderId;

pub(crate) const TICK_BITS: u32 = 42;
pub(crate) const TICK_MAX: u64 = (1 << TICK_BITS) - 1;
/// The last stamp. A vacant slot that has it is *dead*: it is not granted again until its page begins another life.
/// Tiny in models and in the stress build, so that their slots run out of stamps all the time.
pub(crate) const STAMP_MAX: u64 = if cfg!(any(leasehold_loom, leasehold_shuttle)) {
    3
} else if cfg!(leasehold_tiny) {
    7
} else {
    STAMP_MASK
};

/// A vacant word's tick is less than this above the time at which the word was made, as its two lowest bits are
/// replaced by the [`Cause`].
pub(crate) const TICK_SLACK: u64 = 4;
/// The latest deadline of a lease.
pub(crate) const DEADLINE_MAX: u64 = TICK_MAX - TICK_SLACK;

const STATE_MASK: u64 = 0b0111;
const FROZEN: u64 = 0b1000;
const WAITED: u64 = 0b1_0000;
/// The state, with the bits that must be zero in a *plain* word: one that is neither frozen nor waited.
const PLAIN_MASK: u64 = STATE_MASK | FROZEN | WAITED;
const STAMP_SHIFT: u32 = 5;
const TICK_SHIFT: u32 = u64::BITS - TICK_BITS;
/// It leaves out the unused bits, so the compiler knows that a stamp below the last has a successor within the mask.
const STAMP_MASK: u64 = (1 << 12) - 1;
const CAUSE_MASK: u64 = 0b11;

const _: () = assert!(STAMP_MASK << STAMP_SHIFT < 1 << TICK_SHIFT);
const _: () = assert!(STAMP_MAX <= STAMP_MASK && STAMP_MAX >= 2);

/// The state of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The slot has no key. If the stamp is 0, it never had one in this life of its page.
    Free,
    /// One thread is writing a key into the slot. Other threads do not read the key yet.
    Claimed,
    /// The slot has a key, and no lease.
    Vacant,
    /// A lease, until its deadline.
    Held,
    /// A lease that was revoked with a grace: its holder can release it, but not renew it.
    Closing,
    /// A lease that a check or a renewal found expired. That is stored, so that the lease is not valid again if the
    /// clock steps back. Other holders can take the resource over by the same rule as from `Held`.
    Expired,
    /// A [session](session::SessionState::Bound).
    Bound,
    /// A [session with a far deadline](session::SessionState::Far).
    Far,
}

/// Returns the first tick that is past a deadline, at which another holder can be granted the resource. At the deadline
/// itself a lease is neither valid nor reclaimable: its holder may have read the clock just before another thread did.
#[inline(always)]
pub(crate) const fn past(deadline: u64) -> u64 {
    deadline + 1
}

/// How the last lease of a vacant slot ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Released,
    Expired,
    Revoked,
    /// Its holder took it over from itself, by a reacquisition.
    Taken,
}

/// The word of a slot, as one load or CAS found it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Word(u64);

/// What a caller that asks for a lease must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AcquireStep {
    /// CAS to `next`, which is the caller's lease. `ended` says how the replaced lease ends, if there is one.
    Grant { next: Word, ended: Option<Cause> },
    /// CAS to `next`, which is dead, and continue in another slot. `ended` is as for `Grant`.
    Bury { next: Word, ended: Option<Cause> },
    /// Search again: the slot is dead, and the resource has another slot or gets one.
    Dead,
    /// Give up, or wait: the resource is held.
    Rejected,
    /// Take the lock of the queues: the first waiter is granted before the caller.
    Waited,
    /// Complete the replacement of the page, and search again.
    Frozen,
}

/// What a caller that renews or checks its lease must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewStep {
    /// CAS to this word, which has the later deadline.
    Renew(Word),
    /// Nothing: the lease is valid, and its deadline is late enough.
    Unchanged,
    /// CAS to this word, and only then report that the lease has expired.
    Expire(Word),
    /// Report that the lease has expired. The word says so already.
    Expired,
    /// Report that the lease is being revoked. It is still valid.
    Closing,
    /// Report that the lease has ended.
    Lost,
    /// Complete the replacement of the page, and search again.
    Frozen,
}

// ---- what a word says ------------------------------------------------------------------------------

impl Word {
    /// Returns the word of a slot that had no key yet in this life of its page.
    pub(crate) const fn never_used(tick: u64) -> Self {
        Self::new(tick, 0, State::Free)
    }

    #[inline]
    pub(crate) const fn new(tick: u64, stamp: u64, state: State) -> Self {
        debug_assert!(tick <= TICK_MAX && stamp <= STAMP_MAX);
        Self(tick << TICK_SHIFT | stamp << STAMP_SHIFT | state as u64)
    }

    #[inline]
    fn vacant(tick: u64, stamp: u64, cause: Cause) -> Self {
        Self::new(tick & !CAUSE_MASK | cause as u64, stamp, State::Vacant)
    }

    #[inline]
    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    #[inline]
    pub(crate) const fn bits(self) -> u64 {
        self.0
    }

    #[inline]
    pub(crate) const fn tick(self) -> u64 {
        self.0 >> TICK_SHIFT
    }

    #[inline]
    pub(crate) const fn stamp(self) -> u64 {
        self.0 >> STAMP_SHIFT & STAMP_MASK
    }

    /// Returns whether the waited bit is set. That does not prove that a request waits.
    #[inline]
    pub(crate) const fn is_waited(self) -> bool {
        self.0 & WAITED != 0
    }

    /// Returns whether the page is being replaced.
    #[inline]
    pub(crate) const fn is_frozen(self) -> bool {
        self.0 & FROZEN != 0
    }

    #[inline]
    pub(crate) fn state(self) -> State {
        match self.0 & STATE_MASK {
            0 => State::Free,
            1 => State::Claimed,
            2 => State::Vacant,
            3 => State::Held,
            4 => State::Closing,
            5 => State::Expired,
            6 => State::Bound,
            _ => State::Far,
        }
    }

    /// Returns how the last lease ended. Only a vacant word says so.
    pub(crate) fn cause(self) -> Cause {
        match self.tick() & CAUSE_MASK {
            0 => Cause::Released,
            1 => Cause::Expired,
            2 => Cause::Revoked,
            _ => Cause::Taken,
        }
    }

    /// Returns whether there is a lease in the word. An expired one stays until a thread ends it.
    #[inline]
    pub(crate) fn is_leased(self) -> bool {
        self.0 & STATE_MASK >= State::Held as u64
    }

    /// Returns whether the slot's key may be read.
    #[inline]
    pub(crate) fn is_published(self) -> bool {
        self.0 & STATE_MASK >= State::Vacant as u64
    }

    /// Returns whether the slot had no key yet in this life of its page. A search ends at such a slot.
    #[inline]
    pub(crate) fn is_never_used(self) -> bool {
        self.0 & (STATE_MASK | STAMP_MASK << STAMP_SHIFT) == State::Free as u64
    }

    /// Returns whether the slot has a key but cannot be granted again.
    #[inline]
    pub(crate) fn is_dead(self) -> bool {
        self.0 & STATE_MASK == State::Vacant as u64 && self.stamp() == STAMP_MAX
    }

    /// Returns whether the holder may act on its lease. That ends one tick before the lease is [`past`] its deadline.
    #[inline]
    pub(crate) fn is_valid(self, now: u64) -> bool {
        matches!(self.state(), State::Held | State::Closing) && now < self.tick()
    }

    /// Returns whether there is a lease that has expired, so that another holder can be granted the resource.
    #[inline]
    pub(crate) fn is_reclaimable(self, now: u64) -> bool {
        now > self.tick()
            && (State::Held as u64..State::Far as u64).contains(&(self.0 & STATE_MASK))
    }

    /// Returns whether the word is vacant, and neither frozen nor waited.
    #[inline(always)]
    pub(crate) fn is_plainly_vacant(self) -> bool {
        self.0 & PLAIN_MASK == State::Vacant as u64
    }

    /// Returns whether the word is [plainly vacant](Self::is_plainly_vacant) and [released](Self::is_released).
    #[inline(always)]
    pub(crate) fn is_plainly_released(self) -> bool {
        self.0 & (CAUSE_MASK << TICK_SHIFT | PLAIN_MASK) == State::Vacant as u64
    }

    /// Returns whether the word is vacant because its last lease was released, or because it never had one.
    #[inline]
    pub(crate) fn is_released(self) -> bool {
        self.0 & (CAUSE_MASK << TICK_SHIFT | STATE_MASK) == State::Vacant as u64
    }

    /// Returns whether the key was granted exactly once: the claim took stamp 1, and the grant stamp 2.
    #[inline]
    pub(crate) fn was_granted_once(self) -> bool {
        self.stamp() == 2
    }

    /// Returns whether a full table may evict the key. An expired lease with waiters goes to the first of them instead.
    #[inline]
    pub(crate) fn is_idle(self, time: u64) -> bool {
        (self.state() == State::Vacant) | (self.is_reclaimable(time) & !self.is_waited())
    }

    /// Returns whether the key was granted exactly once, and released.
    /// A lease that expired or was revoked does not count, because its holder may still ask why it ended.
    #[inline]
    pub(crate) fn is_on_probation(self) -> bool {
        self.is_released() && self.was_granted_once()
    }

    /// Returns whether there is a lease in the word, and the word is neither frozen nor waited.
    #[inline(always)]
    pub(crate) fn is_plainly_leased(self) -> bool {
        // The leased states are the largest values below the two bits.
        let state = self.0 & PLAIN_MASK;
        (State::Held as u64..FROZEN).contains(&state)
    }

    /// Returns whether there is a lease in the word that its holder can renew at `now`, and the word is not frozen.
    #[inline(always)]
    pub(crate) fn is_held_at(self, now: u64) -> bool {
        self.0 & (STATE_MASK | FROZEN) == State::Held as u64 && now < self.tick()
    }
}

// ---- transitions: the next word --------------------------------------------------------------------

impl Word {
    /// Claims a slot (`Free → Claimed`): one thread may now write a key. Returns `None` if the slot is in use or
    /// frozen, or has no stamps left for a claim and a grant.
    #[inline]
    pub(crate) fn claimed(self, now: u64) -> Option<Self> {
        let open =
            self.0 & (STATE_MASK | FROZEN) == State::Free as u64 && self.stamp() < STAMP_MAX - 1;
        let tick = now & !CAUSE_MASK;
        open.then(|| Self::new(tick, self.stamp() + 1, State::Claimed))
    }

    /// Gives a claimed slot back (`Claimed → Free`). The claimant may do this in a frozen page, too, as a claimed slot
    /// is not copied.
    pub(crate) const fn freed(self) -> Self {
        self.with_state(State::Free).unwaited()
    }

    /// Publishes a claimed slot (`Claimed → Vacant`): other threads may now read the key.
    pub(crate) const fn published(self) -> Self {
        self.with_state(State::Vacant)
    }

    /// Grants a plainly vacant slot, or takes over a plain lease, until `deadline` (`→ Held`). Returns `None` if the word
    /// has the last stamp. A peek grants no other words, so it calls this instead of [`acquire`](Self::acquire).
    #[inline(always)]
    pub(crate) fn granted_if_stamp_left(self, deadline: u64) -> Option<Self> {
        debug_assert!(self.is_plainly_vacant() || self.is_plainly_leased());
        (self.stamp() != STAMP_MAX).then(|| self.granted(deadline))
    }

    /// Grants the slot until `deadline`, with the next stamp (any published state, or an announced claim, `→ Held`).
    /// The caller has checked that there is a next stamp.
    #[inline(always)]
    pub(crate) fn granted(self, deadline: u64) -> Self {
        debug_assert!(deadline <= TICK_MAX && self.stamp() < STAMP_MAX);
        let stamp = (self.0 & STAMP_MASK << STAMP_SHIFT) + (1 << STAMP_SHIFT);
        // The fields do not overlap. A sum takes fewer instructions than a bitwise or.
        Self((deadline << TICK_SHIFT) + stamp + State::Held as u64)
    }

    /// Like [`granted`](Self::granted), for the first waiter. Sets the waited bit if `others_wait`.
    pub(crate) fn handed_over(self, deadline: u64, others_wait: bool) -> Self {
        let next = self.granted(deadline);
        if others_wait { next.waited() } else { next }
    }

    /// Renews a lease until `deadline` (`Held → Held`).
    #[inline(always)]
    pub(crate) fn renewed(self, deadline: u64) -> Self {
        debug_assert!(deadline <= TICK_MAX);
        Self(self.0 & ((1 << TICK_SHIFT) - 1) | deadline << TICK_SHIFT)
    }

    /// Revokes a lease with a grace that ends at `until` (`Held → Closing`, or `Closing` with less time). The deadline
    /// never rises.
    pub(crate) fn closing(self, until: u64) -> Self {
        let closing = Self::new(self.tick().min(until), self.stamp(), State::Closing);
        Self(closing.0 | self.0 & WAITED)
    }

    /// Ends a lease (any leased state `→ Vacant`). `last_use` is when the resource was last known to be in use.
    #[inline]
    pub(crate) fn vacated(self, last_use: u64, cause: Cause) -> Self {
        debug_assert!(self.is_leased());
        Self::vacant(last_use, self.stamp(), cause)
    }

    /// Ends a lease by a release, as [`vacated`](Self::vacated) does.
    #[inline]
    pub(crate) fn released(self, last_use: u64) -> Self {
        Self::vacant(last_use, self.stamp(), Cause::Released)
    }

    /// Buries the slot (any published state `→` dead): it is not granted again. `ended` is how the lease ends that is
    /// in the word; `None` if there is none.
    pub(crate) fn buried(self, now: u64, ended: Option<Cause>) -> Self {
        let (last_use, cause) = match ended {
            Some(ended) => (self.tick().min(now), ended),
            // The word was vacant: how its last lease ended stays as it is.
            None => (self.tick(), self.cause()),
        };
        Self::vacant(last_use, STAMP_MAX, cause)
    }

    /// Sets the frozen bit: the word does not change any more, and its lease goes on in a copy of the page.
    #[inline]
    pub(crate) const fn frozen(self) -> Self {
        Self(self.0 | FROZEN)
    }

    /// Clears the frozen bit, for the copy.
    #[inline]
    pub(crate) const fn thawed(self) -> Self {
        Self(self.0 & !FROZEN)
    }

    /// Sets the waited bit: from now on the lease ends only under the lock of the queues.
    pub(crate) const fn waited(self) -> Self {
        Self(self.0 | WAITED)
    }

    /// Clears the waited bit. A handle keeps its word in this form: while others wait, it does not match the slot's
    /// word, and the holder takes the slow path.
    #[inline]
    pub(crate) const fn unwaited(self) -> Self {
        Self(self.0 & !WAITED)
    }

    /// Returns the word for a copy of the page, which has another base: `tick` is this word's tick there.
    #[inline]
    pub(crate) fn rebased(self, tick: u64) -> Self {
        let tick = match self.state() {
            State::Vacant => tick & !CAUSE_MASK | self.tick() & CAUSE_MASK,
            State::Far => self.tick(),
            _ => tick,
        };
        self.thawed().renewed(tick)
    }

    const fn with_state(self, state: State) -> Self {
        Self(self.0 & !STATE_MASK | state as u64)
    }
}

// ---- decisions: which transition -------------------------------------------------------------------

impl Word {
    /// Decides about a request for a lease until `deadline`. The holder that makes the request does not matter.
    ///
    /// `recorded` is whether the winner of the last grant has stored its id, or does not need to any more.
    #[inline]
    pub(crate) fn acquire(self, now: u64, deadline: u64, recorded: bool) -> AcquireStep {
        // The page is being replaced: what happens to this lease now happens in the copy.
        if self.is_frozen() {
            return AcquireStep::Frozen;
        }
        // Others came before the caller.
        if self.is_waited() {
            return AcquireStep::Waited;
        }
        // 1. Is a lease in the way?
        let ended = match self.state() {
            State::Vacant if self.stamp() == STAMP_MAX => return AcquireStep::Dead,
            State::Vacant => None,
            _ if self.is_reclaimable(now) => Some(Cause::Expired),
            _ => return AcquireStep::Rejected,
        };
        // 2. No, or it ends now. Can the slot be granted once more?
        if recorded && self.stamp() != STAMP_MAX {
            return AcquireStep::Grant { next: self.granted(deadline), ended };
        }
        // No: there is no next stamp; or the last winner, suspended before it stored its id, may yet store it over that
        // of the next holder (invariant P8).
        AcquireStep::Bury { next: self.buried(now, ended), ended }
    }

    /// Returns how the lease in the word ends if its own holder is granted the resource again at `now`. Returns `None`
    /// if the lease is being revoked: until it has ended, its holder is rejected like any other.
    pub(crate) fn end_by_reacquire(self, now: u64) -> Option<Cause> {
        match self.state() {
            _ if !self.is_valid(now) => Some(Cause::Expired),
            State::Closing => None,
            _ => Some(Cause::Taken),
        }
    }

    /// Decides about the holder of the lease with `stamp`, which renews it until `deadline`.
    #[inline]
    pub(crate) fn renew(self, stamp: u64, now: u64, deadline: u64) -> RenewStep {
        // The caller's lease is valid. This comes first, as a peek handles no other case.
        if self.stamp() == stamp && self.is_held_at(now) {
            // A renewal never shortens a lease.
            if deadline <= self.tick() {
                return RenewStep::Unchanged;
            }
            return RenewStep::Renew(self.renewed(deadline));
        }
        // The page is being replaced: the lease is renewed in the copy.
        if self.is_frozen() {
            return RenewStep::Frozen;
        }
        // The slot was granted again or buried, so the caller's lease ended before.
        if self.stamp() != stamp {
            return RenewStep::Lost;
        }
        match self.state() {
            State::Closing if now < self.tick() => RenewStep::Closing,
            // The deadline has come. No other holder was granted the resource, but one may be from the next tick on.
            State::Held | State::Closing => RenewStep::Expire(self.with_state(State::Expired)),
            State::Expired => RenewStep::Expired,
            // Released, expired or revoked. A slot without a key has no lease.
            State::Vacant | State::Free | State::Claimed => RenewStep::Lost,
            // These have their own renewal, and no handle.
            State::Bound | State::Far => RenewStep::Lost,
        }
    }
}

impl fmt::Debug for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waited = if self.is_waited() { ", waited" } else { "" };
        let frozen = if self.is_frozen() { ", frozen" } else { "" };
        write!(f, "{:?}({} @ {}{waited}{frozen})", self.state(), self.stamp(), self.tick())
    }
}

// ---- the fields beside the word --------------------------------------------------------------------

/// The width of a key's *tag*, which is a part of its hash. It is in the lowest bits of the hash and of the identity.
pub(crate) const TAG_BITS: u32 = 13;
pub(crate) const TAG_MASK: u64 = (1 << TAG_BITS) - 1;
/// The width of an *incarnation*: the number that a key gets whenever it is inserted.
pub(crate) const INCARNATION_BITS: u32 = 64 - TAG_BITS;
pub(crate) const INCARNATION_MAX: u64 = (1 << INCARNATION_BITS) - 1;
const HOLDER_STAMP_SHIFT: u32 = 51;

// A token has a spare bit above its stamp, which the state of a session relies on.
const _: () = assert!(STAMP_MASK << 1 <= TAG_MASK);

/// Packs a slot's `identity` field: `[incarnation 51 | tag 13]`.
#[inline]
pub(crate) const fn identity_bits(tag: u64, incarnation: u64) -> u64 {
    incarnation << TAG_BITS | tag
}

#[inline]
pub(crate) const fn identity_incarnation(bits: u64) -> u64 {
    bits >> TAG_BITS
}

/// Packs a grant's token, which is the identity with the stamp in place of the tag: `[incarnation 51 | zero 1 | stamp 12]`.
#[inline]
pub(crate) const fn token_bits(incarnation: u64, stamp: u64) -> u64 {
    incarnation << TAG_BITS | stamp
}

/// Returns the incarnation and the stamp of a token.
#[inline]
pub(crate) const fn token_parts(token: u64) -> (u64, u64) {
    (token >> TAG_BITS, token & TAG_MASK)
}

/// Packs a slot's `holder` field: `[zero 1 | stamp 12 | unused 5 | holder id 46]`. The id is 0 if that grant has no holder.
#[inline]
pub(crate) const fn holder_bits(stamp: u64, holder: u64) -> u64 {
    stamp << HOLDER_STAMP_SHIFT | holder
}

/// Returns the stamp and the holder id of a `holder` field.
#[inline]
pub(crate) const fn holder_parts(bits: u64) -> (u64, u64) {
    (bits >> HOLDER_STAMP_SHIFT, bits & HolderId::MAX)
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;
