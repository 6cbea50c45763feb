//! Ending a lease that others wait for, and granting the resource to the first of them, by one compare-exchange.
//!
//! The thread that ends the lease does this, under the lock of the shard's queues:
//!
//! 1. Before the lock: make the report of the end, and clone the key if the slot cannot be granted again. A key's code
//!    may panic, or use the table.
//! 2. Lock the queues, and find the first waiter. If there is none, end the lease as usual. If the lease has expired
//!    before its waiter collected it, [call the roll](crate::wait_queue#stalled-waiters) of the others first.
//! 3. Exchange the word: a lease with the next stamp, until the first waiter's deadline.
//! 4. Store the holder, put the handle into the waiter's entry, and take the entry out of the queue.
//! 5. Unlock. The waiter is woken when the caller's pin is over.
//!
//! A slot cannot be granted again if its stamps are used up, or if an earlier winner may still be storing its holder id
//! there. Then step 3 *buries* it, the queue becomes an *orphan*, and the same thread finds another slot for it. If
//! that thread is suspended in between, the next request for the resource finds the orphan and does the same.

use core::hash::BuildHasher;
use core::task::Waker;

use crate::counters::measures::Measure;
use crate::counters::stripes::Counter;
use crate::key::Key;
use crate::sync::pin::Pinned;
use crate::sync::seq_cst;
use crate::sync::std_arc::Arc;
use crate::sync::wake::{WakeOnDrop, wake_tasks};
use crate::table::engine::insert::NoSlot;
use crate::table::engine::shard::{Ctx, Shard};
use crate::table::events::ended::{EndCause, EndEvent};
use crate::table::store::handle::{GrantId, Handle, NewGrant};
use crate::table::store::hash::Hash;
use crate::table::store::memory::grant_times;
use crate::table::store::slot_ref::{SlotPtr, SlotRef};
use crate::table::store::word::{Cause, DEADLINE_MAX, STAMP_MAX, past};
use crate::table::waiting::queues::{AnyKey, FirstWaiter, Queues, Serial};

/// A hand-over that is not finished: the exchange is made, and the rest is left to do. The end of the lease is reported
/// first, as the rest may panic.
#[must_use]
pub(crate) struct HandedOver<'a, K: Key> {
    shard: &'a Shard<K>,
    pub(crate) ended: Option<EndEvent<K>>,
    then: Then<'a, K>,
}

enum Then<'a, K: Key> {
    Nothing,
    /// The page was being replaced when the new holder was stored: store it in the copy, too.
    RecordInCopy(GrantId),
    /// The slot was buried, and its queue needs another one.
    FindSlotForOrphan(Orphaned<'a, K>, Hash, Arc<K>),
}

impl<K: Key> HandedOver<'_, K> {
    /// Reports the end of the lease, and [finishes](Self::finish) the hand-over.
    pub(crate) fn emit<S: BuildHasher>(&mut self, ctx: &Ctx<'_, K, S>) {
        if let Some(ended) = self.ended.take() {
            ctx.events.emit(ended, ctx.now, ctx.pinned);
        }
        self.finish(ctx);
    }

    /// Finishes the hand-over, after the end of the lease was reported: stores the holder in a copy of the page, or
    /// finds another slot for a queue whose slot was buried.
    pub(crate) fn finish<S: BuildHasher>(&self, ctx: &Ctx<'_, K, S>) {
        match &self.then {
            Then::Nothing => {}
            Then::RecordInCopy(id) => self.shard.record_holder_in_copy(*id, ctx),
            Then::FindSlotForOrphan(orphan, hash, key) => {
                self.shard.find_slot_for_orphan(orphan, *hash, key, ctx);
            }
        }
    }
}

/// The error of a hand-over that was not made: another thread changed the word, or the page had to be replaced. The
/// caller searches again.
pub(crate) struct Moved;

/// What stands in the waited word that is handed over.
#[derive(Clone, Copy)]
pub(crate) enum HandOverFrom {
    /// A lease, which ends for this cause.
    Lease(Cause),
    /// A new slot that was never granted. It was made for the orphan, if there is one.
    Vacancy(Option<Serial>),
}

impl HandOverFrom {
    fn cause(self) -> Option<Cause> {
        match self {
            Self::Lease(cause) => Some(cause),
            Self::Vacancy(_) => None,
        }
    }

    fn orphan(self) -> Option<Serial> {
        match self {
            Self::Lease(_) => None,
            Self::Vacancy(orphan) => orphan,
        }
    }
}

/// The result of steps 2 to 4, which run under the lock.
enum LockedOutcome {
    Granted(GrantedWaiter),
    /// All waiters had left: the lease was ended as usual.
    Vacant,
    /// The slot cannot be granted again, and its queue is an orphan.
    Buried(Serial, Hash),
    /// The page's base is too old for the waiter's deadline.
    OutOfRange,
    Moved,
}

/// The lease that the first waiter was granted.
struct GrantedWaiter {
    /// In ticks of the page.
    deadline: u64,
    id: GrantId,
    /// Whether the copy of the page has the new holder, if the page is being replaced.
    recorded: bool,
    signal: Option<Waker>,
    /// The key of the queue if it was an orphan. Dropped when the lock is free.
    _key: Option<AnyKey>,
}

impl<K: Key> Shard<K> {
    /// Hands what is in a waited word to the first waiter, or makes the slot vacant if all waiters have left.
    #[inline(always)]
    pub(crate) fn hand_over<S: BuildHasher>(
        &self,
        found: &SlotRef<'_, K>,
        from: HandOverFrom,
        ctx: &Ctx<'_, K, S>,
    ) -> Result<HandedOver<'_, K>, Moved> {
        // Two values stay in registers, where `from` would go through memory.
        self.hand_over_word(found, from.cause(), from.orphan(), ctx)
    }

    #[inline(never)]
    fn hand_over_word<S: BuildHasher>(
        &self,
        found: &SlotRef<'_, K>,
        ending: Option<Cause>,
        orphan: Option<Serial>,
        ctx: &Ctx<'_, K, S>,
    ) -> Result<HandedOver<'_, K>, Moved> {
        let &SlotRef { page, index, word, .. } = found;
        // Without the waited bit there is no queue, and the lease ends as usual.
        debug_assert!(word.is_published() && (word.is_waited() || word.is_leased()));
        if word.is_frozen() {
            // Another thread is replacing the page, for example of a slot that was just made.
            return Err(Moved);
        }
        let slot = page.slot(index);
        // 1. Before the lock.
        let cause = ending.map(EndCause::of);
        let mut ended = cause.and_then(|cause| ctx.report(page, index, word, cause));
        let holder = slot.holder_of(word.stamp());
        // The slot cannot be granted again if its stamps are exhausted, or if the previous winner has yet to store its
        // holder id, which would overwrite the next holder's (invariant P8). The key is then reinserted in another slot.
        let bury = word.stamp() == STAMP_MAX || !slot.is_recording_over(word);
        // SAFETY: a word that is leased, or that a search found, is published, and callers pass no other. Their pin or
        // linked peek has protected the page since before they found it.
        let key = bury.then(|| Arc::new(unsafe { slot.clone_key() }));
        // The term counts from the grant, not from before a key was cloned.
        let refreshed;
        let ctx = if ended.is_some() || bury {
            refreshed = ctx.refreshed();
            &refreshed
        } else {
            ctx
        };
        let then = match self.hand_over_locked(found, (ending, orphan), key.as_ref(), ctx) {
            LockedOutcome::Granted(granted) => self.finish_waiter(found, granted, ctx),
            LockedOutcome::Vacant => Then::Nothing,
            LockedOutcome::Buried(serial, hash) => {
                let key = key.expect("only then is it buried");
                Then::FindSlotForOrphan(Orphaned { shard: self, serial }, hash, key)
            }
            LockedOutcome::OutOfRange => {
                self.replace_page(page, ctx);
                return Err(Moved);
            }
            LockedOutcome::Moved => return Err(Moved),
        };
        ctx.events.report_late(&mut ended, (found, cause, holder), ctx.now, ctx.pinned);
        Ok(HandedOver { shard: self, ended, then })
    }

    /// Finishes the grant of the first waiter, when the lock is free.
    fn finish_waiter<S>(
        &self,
        found: &SlotRef<'_, K>,
        granted: GrantedWaiter,
        ctx: &Ctx<'_, K, S>,
    ) -> Then<'_, K> {
        let GrantedWaiter { deadline, id, recorded, signal, _key } = granted;
        if let Some(waker) = signal {
            ctx.pinned.wake_later(WakeOnDrop::new(waker));
        }
        if found.page.due.is_after(past(deadline)) {
            self.due_pages.add(found.page, past(deadline));
        }
        // A session counts as granted only when it is bound.
        ctx.stripes.add(Counter::Grant, u64::from(!ctx.limits.binds));
        ctx.stripes.add(Counter::HandOver, 1);
        if recorded { Then::Nothing } else { Then::RecordInCopy(id) }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn hand_over_locked<S>(
        &self,
        found: &SlotRef<'_, K>,
        (ending, orphan): (Option<Cause>, Option<Serial>),
        bury: Option<&Arc<K>>,
        ctx: &Ctx<'_, K, S>,
    ) -> LockedOutcome {
        let &SlotRef { page, index, word, .. } = found;
        let slot = page.slot(index);
        let time = page.time(ctx.now);
        // 2. Find the first waiter.
        let mut queues = self.queues.lock();
        if matches!(ending, Some(Cause::Expired)) {
            wake_later(
                queues.call_roll_if_offered(slot.identity(), word.stamp(), ctx.now),
                ctx.pinned,
            );
        }
        let Some(first) = queues.first(slot.identity(), orphan, ctx.now) else {
            let next = match ending {
                Some(cause) => slot.ended(word, time, cause),
                None => word.unwaited(),
            };
            return slot
                .transition(word, next)
                .map_or(LockedOutcome::Moved, |()| LockedOutcome::Vacant);
        };
        if let Some(key) = bury {
            // Counted first: a thread that finds the slot buried finds that there is an orphan (invariant P14).
            self.queues.add_orphan();
            if slot.transition(word, word.buried(time, ending)).is_err() {
                self.queues.remove_orphan();
                return LockedOutcome::Moved;
            }
            return LockedOutcome::Buried(queues.orphan(first, key.clone()), first.hash);
        }
        let deadline = time.saturating_add(first.offer);
        if deadline > DEADLINE_MAX {
            return LockedOutcome::OutOfRange;
        }
        // 3. Exchange the word.
        page.raise_top(deadline);
        let granted = word.handed_over(deadline, first.more);
        if slot.transition(word, granted).is_err() {
            return LockedOutcome::Moved;
        }
        let won = NewGrant { granted: granted.unwaited(), time };
        LockedOutcome::Granted(self.grant_first(&mut queues, found, first, won, ctx))
    }

    /// Stores the holder, and gives the handle to the first waiter. This is step 4.
    fn grant_first<S>(
        &self,
        queues: &mut Queues,
        found: &SlotRef<'_, K>,
        first: FirstWaiter,
        won: NewGrant,
        ctx: &Ctx<'_, K, S>,
    ) -> GrantedWaiter {
        let &SlotRef { page, index, .. } = found;
        let slot = page.slot(index);
        let (stamp, identity) = (won.granted.stamp(), slot.identity());
        if ctx.events.is_timed() {
            // SAFETY: the pages of such a table have room for the times; this thread made the grant, and the page is
            // pinned.
            unsafe { grant_times::set(page, index, ctx.now) };
        }
        let waited = || ctx.now.saturating_sub(first.request.now);
        ctx.stripes.measure(Measure::WaitDuration, waited);
        let recorded = slot.record_holder(stamp, first.request.holder);
        let key = queues.adopt(first, identity);
        if key.is_some() {
            self.queues.remove_orphan();
        }
        let known = (first.hash, identity);
        // The word was exchanged before, and the hub is asked after: see `Hub::reports`.
        seq_cst();
        let is_reported = ctx.events.emits(EndCause::Released);
        let handle =
            Handle::new(SlotPtr::new(page, index), known, first.request.holder, won, is_reported);
        let id = handle.id();
        let signal = queues.grant(first, handle);
        GrantedWaiter { deadline: won.granted.tick(), id, recorded, signal, _key: key }
    }

    /// Finds another slot for a queue whose slot was buried, and grants it to the first waiter. Another thread that
    /// asks for the resource meanwhile may do so instead (invariant P14). If there is no room, or the key's code
    /// panics, each waiter asks again for itself.
    fn find_slot_for_orphan<S: BuildHasher>(
        &self,
        orphan: &Orphaned<'_, K>,
        hash: Hash,
        key: &K,
        ctx: &Ctx<'_, K, S>,
    ) {
        let mut made_room = false;
        while self.queues.lock().find_orphan(orphan.serial).is_some() {
            let found = match self.find_or_insert(hash, key, &ctx.refreshed()) {
                Ok(found) => found,
                Err(NoSlot::Full) if !made_room => {
                    // The buried slot counts until its page is replaced.
                    self.replace_evicting_idle(self.page(hash, ctx.limits, ctx.pinned), ctx);
                    made_room = true;
                    continue;
                }
                Err(_) => return,
            };
            if !found.word.is_waited() || found.word.is_leased() {
                // Another thread did it, or all waiters have left.
                return;
            }
            // If this thread has stalled, the slot may be for a later orphan of the key, and must not be freed.
            let from = HandOverFrom::Vacancy(self.orphan_for(&found, hash));
            // The term counts from the grant, not from before a page was replaced.
            let ctx = ctx.refreshed();
            if let Ok(handed_over) = self.hand_over(&found, from, &ctx) {
                return handed_over.finish(&ctx);
            }
        }
    }

    /// Returns the orphan that a slot was made for: the one with the same key.
    pub(crate) fn orphan_for(&self, found: &SlotRef<'_, K>, hash: Hash) -> Option<Serial> {
        let orphans = self.queues.lock().orphans_of(hash);
        let slot = found.page.slot(found.index);
        // SAFETY: the slot was found by a search, which finds published ones only, under a lasting pin or linked peek.
        let is_its = |key: &K| unsafe { slot.with_key(|own| own == key) };
        for (serial, key) in &orphans {
            if key.downcast_ref().is_some_and(is_its) {
                return Some(*serial);
            }
        }
        None
    }

    /// Stores the holder of a lease in the copy of its page, which was being replaced during the grant.
    #[cold]
    pub(crate) fn record_holder_in_copy<S: BuildHasher>(&self, id: GrantId, ctx: &Ctx<'_, K, S>) {
        let (identity, stamp) = (id.identity(), id.stamp());
        if let Some(found) = self.find_identity(id.hash, identity, ctx) {
            found.page.slot(found.index).record_holder_in_copy(stamp, id.holder);
        }
    }
}

/// Wakes waiters when the pin ends.
#[cold]
fn wake_later(wakers: Vec<Waker>, pinned: &Pinned) {
    for waker in wakers {
        pinned.wake_later(WakeOnDrop::new(waker));
    }
}

/// An orphan that this thread finds a slot for. Dropped, it dissolves the queue if that is still an orphan: its waiters
/// ask again.
struct Orphaned<'a, K> {
    shard: &'a Shard<K>,
    serial: Serial,
}

impl<K> Drop for Orphaned<'_, K> {
    fn drop(&mut self) {
        let dissolved = self.shard.queues.lock().dissolve(self.serial);
        if let Some((_key, signals)) = dissolved {
            self.shard.queues.remove_orphan();
            wake_tasks(signals);
        }
    }
}
