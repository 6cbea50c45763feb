//! The way of an expired session from the table to a receiver.
//!
//! 1. The thread that ends the lease *stages* the expiry right after its CAS. That frees the session's room and wakes the
//!    threads that wait for its value. If a closure has the value, the expiry is *held back* until that returns.
//! 2. It then *publishes* what is staged, in the order of the deadlines. The sweeper does so once per sweep. An inserter
//!    that has ended a page's overdue sessions leaves it to the sweep that is due for them, unless many are waiting.
//! 3. A receiver takes the value out of its cell. Without a receiver, a [background thread](destructors) drops it: the
//!    thread that found the expiry is often the shared sweeper, and must not run a destructor that may block.
//!
//! While the queue is long, inserters [yield](backpressure) to the threads of step 3.

use core::mem;
use core::task::Waker;
use std::collections::VecDeque;

use crossbeam_utils::CachePadded;

use super::token::{Issuer, SessionToken};
use super::values::Values;
use crate::collections::shrink::Shrink;
use crate::collections::sort::{rank_of, sort_by_rank};
use crate::engine::bound::ValueId;
use crate::engine::bound::room::Room;
use crate::events::backpressure::{self, Backpressure, Pressure, Progress};
use crate::events::ended::EndEvent;
use crate::events::hub::Sink;
use crate::id::{HolderId, Token};
use crate::sync::Lock;
use crate::sync::panics::catch;
use crate::sync::std_arc::Arc;
use crate::sync::std_atomic::{AtomicU8, Ordering};
use crate::sync::wake::wake_all;
use crate::sync::waker_set::Wakers;
use crate::threads::destructors::{self, Backlog, Turn};

/// Inserters publish once per this many expiries. A wake-up costs as much as dozens of them.
const UNPUBLISHED_MAX: usize = 1024;
/// While the queue is long, about this many cells in a row go to one free list.
const FREED_PER_LIST: usize = 256;
/// How far ahead in the queue a value is prefetched.
const PREFETCH_DISTANCE: usize = 8;
/// The number of destructors of one `Sessions` that may run at once. Each that blocks takes a thread.
const DESTRUCTORS_MAX: usize = 65;

/// A session that has expired, with its value. Received from [`Expiries`](super::Expiries).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expired<K, V> {
    /// The key. It may have a new session already.
    pub key: K,
    /// The token of the session that expired.
    pub token: SessionToken,
    /// The value, with every update.
    pub value: V,
}

/// An expiry whose value is still in its cell. Unless it is held back, it owns that cell.
pub(super) struct Letter<K> {
    key: K,
    token: Token,
    value: ValueId,
}

pub(super) struct Outbox<K, V> {
    pub(super) values: Values<V>,
    /// Padded, as every expiry writes it, and every call reads `values`.
    pub(super) mail: CachePadded<Lock<Mail<K>>>,
    /// The [`Pressure`] of the queue. It is stored under the lock.
    pressure: AtomicU8,
    backpressure: CachePadded<Backpressure>,
    issuer: Issuer,
}

pub(super) struct Mail<K> {
    held_back: Vec<Letter<K>>,
    /// Each with a rank that sorts the earliest deadline first.
    staged: Vec<(u64, Letter<K>)>,
    queue: VecDeque<Letter<K>>,
    /// The number of letters that were queued since the last wake-up.
    unpublished: usize,
    progress: Progress,
    pub(super) wakers: Wakers,
    pub(super) readers: usize,
    /// Whether the stream has ended. Nothing is published after that.
    pub(super) is_closed: bool,
    /// The number of destructors that are running in the background.
    destructors: usize,
}

impl<K> Mail<K> {
    pub(super) fn has_next(&self) -> bool {
        !self.queue.is_empty()
    }

    fn queue_staged(&mut self) {
        if !self.staged.is_sorted_by_key(|(rank, _)| *rank) {
            sort_by_rank(&mut self.staged, |(rank, _)| *rank);
        }
        self.unpublished += self.staged.len();
        self.queue.extend(self.staged.drain(..).map(|(_, letter)| letter));
        self.staged.shrink_if_sparse();
    }

    /// Takes what nobody will read, for the caller to [discard](Outbox::discard) when the lock is free.
    pub(super) fn take_unread(&mut self) -> VecDeque<Letter<K>> {
        if self.readers == 0 { mem::take(&mut self.queue) } else { VecDeque::new() }
    }

    fn needs_destructor(&self) -> bool {
        self.readers == 0 && self.has_next() && self.destructors < DESTRUCTORS_MAX
    }
}

impl<K, V> Outbox<K, V> {
    pub(super) fn new(values: Values<V>, issuer: Issuer) -> Arc<Self> {
        let mail = Mail {
            held_back: Vec::new(),
            staged: Vec::new(),
            queue: VecDeque::new(),
            unpublished: 0,
            progress: Progress::default(),
            wakers: Wakers::default(),
            readers: 0,
            is_closed: false,
            destructors: 0,
        };
        Arc::new(Self {
            values,
            mail: Lock::new(mail).into(),
            pressure: AtomicU8::new(Pressure::NONE.0),
            backpressure: Backpressure::new().into(),
            issuer,
        })
    }

    /// Lets an inserter yield if the receivers or the destructors are behind.
    #[inline(always)]
    pub(super) fn yield_if_behind(&self) {
        // Relaxed: a hint.
        let pressure = Pressure(self.pressure.load(Ordering::Relaxed));
        if pressure > Pressure::NONE && backpressure::completes_batch() {
            self.backpressure.pause(pressure, backpressure::BATCH);
        }
    }

    pub(super) fn update_pressure(&self, mail: &Mail<K>) {
        let Pressure(pressure) = Pressure::of_backlog(mail.queue.len());
        // Relaxed: the lock orders the stores.
        if self.pressure.load(Ordering::Relaxed) != pressure {
            // Relaxed: a hint.
            self.pressure.store(pressure, Ordering::Relaxed);
        }
    }

    fn pop(&self, mail: &mut Mail<K>) -> Option<Letter<K>> {
        let next = mail.queue.pop_front();
        if let Some(ahead) = mail.queue.get(PREFETCH_DISTANCE) {
            self.values.prefetch(ahead.value);
        }
        mail.queue.shrink_if_sparse();
        if mail.queue.len() % FREED_PER_LIST == FREED_PER_LIST - 1 {
            self.values.switch_free_list();
        }
        self.update_pressure(mail);
        next
    }

    /// Returns the next expiry that is published.
    pub(super) fn receive(&self) -> Option<Expired<K, V>> {
        loop {
            let mut mail = self.mail.lock();
            let Letter { key, token, value } = self.pop(&mut mail)?;
            mail.progress.record(1, &self.backpressure);
            drop(mail);
            // SAFETY: a published letter owns its cell. That is empty if an `upsert` left nothing.
            if let Some(value) = unsafe { self.values.free(value) } {
                let token = SessionToken { issuer: self.issuer, fence: token };
                return Some(Expired { key, token, value });
            }
        }
    }

    /// Drops published expiries, even if a destructor panics.
    pub(super) fn discard(&self, letters: impl IntoIterator<Item = Letter<K>>) {
        for Letter { key, value, .. } in letters {
            // SAFETY: a published letter owns its cell.
            let value = unsafe { self.values.free(value) };
            catch(|| drop(value));
            catch(|| drop(key));
        }
    }

    /// Takes the value of a live session, for the last `Sessions` to drop. Returns `None` if it has just expired.
    ///
    /// # Safety
    ///
    /// The table had `id` for a session, and no call of a `Sessions` is running or will run.
    pub(super) unsafe fn seize(&self, id: ValueId) -> Option<V> {
        // SAFETY: the table has only ids of these values. A cell that was idle belongs to the thread that ends it.
        unsafe { self.values.cell(id).state().end().is_idle().then(|| self.values.free(id))? }
    }

    /// Ends the stream, and drops on the calling thread what nobody will read.
    pub(super) fn close(&self) {
        let mut mail = self.mail.lock();
        mail.queue_staged();
        mail.is_closed = true;
        let readers = mail.wakers.take();
        let unread = mail.take_unread();
        drop(mail);
        wake_all(readers);
        self.discard(unread);
    }
}

impl<K: Send + 'static, V: Send + 'static> Outbox<K, V> {
    /// Publishes the staged expiries, and returns the receivers to wake.
    fn publish(self: &Arc<Self>) -> Vec<Waker> {
        let mut mail = self.mail.lock();
        mail.queue_staged();
        mail.unpublished = 0;
        self.update_pressure(&mail);
        if !mail.has_next() {
            return Vec::new();
        }
        if mail.readers > 0 {
            return mail.wakers.take();
        }
        if mem::needs_drop::<V>() {
            drop(mail);
            destructors::schedule(self.clone());
        } else {
            let unread = mail.take_unread();
            self.update_pressure(&mail);
            drop(mail);
            self.discard(unread);
        }
        Vec::new()
    }

    /// Publishes the expiry that was held back for a closure. The borrower gives up the cell.
    #[cold]
    pub(super) fn publish_held_back(self: &Arc<Self>, id: ValueId) {
        let mut mail = self.mail.lock();
        let at = mail.held_back.iter().position(|letter| letter.value == id);
        let letter = mail.held_back.swap_remove(at.expect("the cell was ended under this lock"));
        mail.staged.push((0, letter));
        drop(mail);
        wake_all(self.publish());
    }
}

impl<K: Send + 'static, V: Send + 'static> Backlog for Outbox<K, V> {
    fn drop_some(self: Arc<Self>, turn: &Turn) {
        let mut is_scheduled = false;
        let mut mail = self.mail.lock();
        while mail.needs_destructor() && !turn.is_over() {
            let letter = self.pop(&mut mail);
            mail.destructors += 1;
            let has_more = mail.needs_destructor();
            drop(mail);
            // If this destructor blocks, another thread continues with the rest.
            if has_more && !mem::replace(&mut is_scheduled, true) {
                destructors::schedule(self.clone());
            }
            self.discard(letter);
            mail = self.mail.lock();
            mail.destructors -= 1;
            mail.progress.record_destructor(&self.backpressure);
        }
        // Other turns may have ended because too many destructors were running.
        let has_more = mail.needs_destructor();
        drop(mail);
        if has_more {
            destructors::schedule(self);
        }
    }
}

/// The outbox as the table sees it.
pub(super) struct TableSink<K: Send + 'static, V: Send + 'static> {
    pub(super) outbox: Arc<Outbox<K, V>>,
    pub(super) room: Arc<Room>,
}

impl<K: Send + 'static, V: Send + 'static> TableSink<K, V> {
    /// Frees a session's room, ends its cell, and files its letter. Returns the report if it has no value to pass on: the
    /// caller drops it when the lock is free.
    #[inline]
    fn file(&self, mail: &mut Mail<K>, ended: EndEvent<K>) -> Option<EndEvent<K>> {
        // Without an id, the lease only reserved its key, and its inserter still has the value.
        let Some(id) = ValueId::of(&ended) else { return Some(ended) };
        self.room.release();
        let values = &self.outbox.values;
        // Under the lock, so that a borrower that finds the cell ended finds the letter.
        // SAFETY: the table has only ids of these values.
        let before = unsafe { values.cell(id) }.state().end();
        if !before.is_idle() && !before.is_borrowed() {
            // The last `Sessions` has seized the value.
            return Some(EndEvent { holder: None, ..ended });
        }
        let letter = Letter { key: ended.key, token: ended.token, value: id };
        if before.is_idle() {
            mail.staged.push((u64::MAX - rank_of(ended.late), letter));
        } else {
            mail.held_back.push(letter);
        }
        values.waiters().wake(id, before);
        None
    }
}

impl<K: Send + 'static, V: Send + 'static> Sink<K> for TableSink<K, V> {
    fn stage(&self, ended: EndEvent<K>) {
        let unfiled = self.file(&mut self.outbox.mail.lock(), ended);
        catch(|| drop(unfiled));
    }

    fn stage_all_if(&self, ended: &mut Vec<EndEvent<K>>, end: &mut dyn FnMut() -> bool) -> bool {
        // The count is too high from the CAS until the last letter is filed. No insert may report `Full` by it.
        let _change = self.room.change();
        let mut mail = self.outbox.mail.lock();
        if !end() {
            return false;
        }
        for report in mem::take(ended) {
            if let Some(unfiled) = self.file(&mut mail, report) {
                ended.push(unfiled);
            }
        }
        mail.queue_staged();
        mail.unpublished >= UNPUBLISHED_MAX
    }

    fn prefetch(&self, holder: HolderId) {
        if let Some(id) = ValueId::decode(holder) {
            self.outbox.values.prefetch(id);
        }
    }

    fn enqueue(&self) {
        self.outbox.mail.lock().queue_staged();
    }

    fn publish(&self) -> Vec<Waker> {
        self.outbox.publish()
    }
}

impl<K: Send + 'static, V: Send + 'static> Drop for TableSink<K, V> {
    /// Ends the stream, if the last `Sessions` could not because another thread was still ending a lease.
    fn drop(&mut self) {
        let mut readers = self.outbox.publish();
        let mut mail = self.outbox.mail.lock();
        mail.is_closed = true;
        readers.extend(mail.wakers.take());
        drop(mail);
        wake_all(readers);
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::time::Duration;

    use crate::events::backpressure::tests::meets_pressure;
    use crate::sessions::Sessions;

    #[test]
    fn inserts_meet_pressure_while_a_receiver_is_behind() {
        let sessions =
            Sessions::<u64, ()>::builder().clock(|| Duration::ZERO).sweep_by_hand().build();
        let expired = sessions.expired();
        let insert = |_| _ = sessions.try_insert(1, (), Duration::ZERO).unwrap();
        let upsert = |_| sessions.upsert(&1, Duration::ZERO, |it| *it = Some(())).unwrap();
        assert!(!meets_pressure(0..8000, &insert));
        assert!(meets_pressure(0..300, &insert));
        assert!(meets_pressure(0..20, &upsert));
        expired.try_iter().take(1000).for_each(drop);
        assert!(!meets_pressure(0..20, &insert));
    }
}
