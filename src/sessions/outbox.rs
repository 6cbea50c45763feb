//! The way of an expired session from the table to a receiver.
//!
//! 1. The thread that ends the lease *stages* the expiry right after its CAS. That frees the session's room and wakes the
//!    threads that wait for its value. If a closure has the value, the expiry is *held back* until that returns.
//! 2. It then *publishes* what is staged, in the order of the deadlines. The sweeper does so once per sweep. An inserter
//!    that has ended a page's overdue sessions leaves it to the sweep that is due for them, unless many are waiting,
//!    or sweeps are manual.
//! 3. A receiver takes the value out of its cell. Without a receiver, a [background thread](destructors) drops it: the
//!    thread that found the expiry is often the shared sweeper, and must not run a destructor that may block.
//!
//! While the queue is long, inserters [yield](crate::table::events::backpressure) to the threads of step 3. But they never wait for
//! them: those threads take the letters from [`Published`], without the outbox's lock.

use core::mem;
use core::task::Waker;

use crossbeam_utils::CachePadded;

use super::published::{Consumers, Letter, Published};
use super::token::{Issuer, SessionToken};
use super::values::Values;
use crate::collections::shrink::Shrink;
use crate::collections::sort::{rank_of, sort_by_rank};
use crate::id::HolderId;
use crate::sync::Lock;
use crate::sync::panics::catch;
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;
use crate::sync::waker_set::Wakers;
use crate::table::engine::sessions::ValueId;
use crate::table::engine::sessions::room::Room;
use crate::table::events::ended::EndEvent;
use crate::table::events::hub::Sink;
use crate::threads::destructors::{self, Backlog, Turn};

/// Inserters publish once per this many expiries. A wake-up costs as much as dozens of them.
const UNPUBLISHED_MAX: usize = 1024;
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

pub(super) struct Outbox<K, V> {
    pub(super) values: Values<V>,
    /// Padded, as every expiry writes it, and every call reads `values`.
    pub(super) mail: CachePadded<Lock<Mail<K>>>,
    pub(super) published: Published<K>,
    issuer: Issuer,
}

/// What the threads that end sessions share, and the receivers that wait for them.
pub(super) struct Mail<K> {
    held_back: Vec<Letter<K>>,
    /// Each with a rank that sorts the earliest deadline first.
    staged: Vec<(u64, Letter<K>)>,
    /// The number of letters that were queued since the last wake-up.
    unpublished: usize,
    pub(super) wakers: Wakers,
    /// The number of receivers, so that publishers need not ask the [`Consumers`]. Those count each receiver earlier, and
    /// for longer.
    readers: usize,
    /// Whether the stream has ended. Nothing is published after that.
    pub(super) is_closed: bool,
}

impl<K, V> Outbox<K, V> {
    pub(super) fn new(values: Values<V>, issuer: Issuer) -> Arc<Self> {
        let mail = Mail {
            held_back: Vec::new(),
            staged: Vec::new(),
            unpublished: 0,
            wakers: Wakers::default(),
            readers: 0,
            is_closed: false,
        };
        Arc::new(Self { values, mail: Lock::new(mail).into(), published: Published::new(), issuer })
    }

    /// Returns whether a letter is queued. That includes all that were published before the caller last locked the mail.
    pub(super) fn has_next(&self) -> bool {
        self.published.backlog() > 0
    }

    fn queue_staged(&self, mail: &mut Mail<K>) {
        if mail.staged.is_empty() {
            return;
        }
        if !mail.staged.is_sorted_by_key(|(rank, _)| *rank) {
            sort_by_rank(&mut mail.staged, |(rank, _)| *rank);
        }
        mail.unpublished += mail.staged.len();
        self.published.push(mail.staged.drain(..).map(|(_, letter)| letter).collect());
        mail.staged.shrink_if_sparse();
    }

    pub(super) fn add_receiver(&self) {
        self.published.consumers.lock().receivers += 1;
        self.mail.lock().readers += 1;
    }

    /// Removes a receiver and its waker. If it was the last, drops what is queued.
    pub(super) fn remove_receiver(&self, waker: &mut Option<usize>) {
        let mut mail = self.mail.lock();
        mail.readers -= 1;
        let _waker = mail.wakers.leave(waker);
        drop(mail);
        // Later letters go to a destructor's thread. One that still finds this receiver counted leaves them to this thread.
        self.published.consumers.lock().receivers -= 1;
        self.discard_unread();
    }

    /// Returns the next expiry that is published.
    pub(super) fn receive(&self) -> Option<Expired<K, V>> {
        loop {
            let mut consumers = self.published.consumers.lock();
            let Letter { key, token, value } = self.published.take(&mut consumers, &self.values)?;
            consumers.progress.record(1, &self.published.backpressure);
            drop(consumers);
            // SAFETY: a published letter owns its cell. That is empty if an `upsert` left nothing.
            if let Some(value) = unsafe { self.values.free(value) } {
                let token = SessionToken { issuer: self.issuer, fence: token };
                return Some(Expired { key, token, value });
            }
        }
    }

    /// Drops on the calling thread the expiries that are queued now, unless there is a receiver.
    fn discard_unread(&self) {
        let mut left = self.published.backlog();
        while left > 0 {
            let mut consumers = self.published.consumers.lock();
            if consumers.receivers > 0 {
                return;
            }
            let Some(letters) = self.published.take_batch(&mut consumers, &self.values) else {
                return;
            };
            drop(consumers);
            left = left.saturating_sub(letters.len());
            for letter in letters {
                self.discard(letter);
            }
        }
    }

    fn may_start_destructor(consumers: &Consumers<K>) -> bool {
        consumers.receivers == 0 && consumers.destructors < DESTRUCTORS_MAX
    }

    fn needs_destructor(&self, consumers: &Consumers<K>) -> bool {
        Self::may_start_destructor(consumers) && self.has_next()
    }

    /// Drops a published expiry, even if a destructor panics.
    fn discard(&self, Letter { key, value, .. }: Letter<K>) {
        // SAFETY: a published letter owns its cell.
        let value = unsafe { self.values.free(value) };
        catch(|| drop(value));
        catch(|| drop(key));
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
        self.queue_staged(&mut mail);
        mail.is_closed = true;
        let readers = mail.wakers.take();
        drop(mail);
        wake_all(readers);
        self.discard_unread();
    }
}

impl<K: Send + 'static, V: Send + 'static> Outbox<K, V> {
    /// Publishes the staged expiries, and returns the receivers to wake.
    fn publish(self: &Arc<Self>) -> Vec<Waker> {
        let mut mail = self.mail.lock();
        self.queue_staged(&mut mail);
        mail.unpublished = 0;
        if !self.has_next() {
            return Vec::new();
        }
        if mail.readers > 0 {
            return mail.wakers.take();
        }
        drop(mail);
        if mem::needs_drop::<V>() {
            destructors::schedule(self.clone());
        } else {
            self.discard_unread();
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
        let mut consumers = self.published.consumers.lock();
        while Self::may_start_destructor(&consumers) && !turn.is_over() {
            let Some(letter) = self.published.take(&mut consumers, &self.values) else { break };
            consumers.destructors += 1;
            let must_schedule = !is_scheduled && self.needs_destructor(&consumers);
            drop(consumers);
            // If this destructor blocks, another thread continues with the rest.
            if must_schedule {
                is_scheduled = true;
                destructors::schedule(self.clone());
            }
            self.discard(letter);
            consumers = self.published.consumers.lock();
            consumers.destructors -= 1;
            consumers.progress.record_destructor(&self.published.backpressure);
        }
        // Other turns may have ended because too many destructors were running.
        let has_more = self.needs_destructor(&consumers);
        drop(consumers);
        if has_more {
            destructors::schedule(self);
        }
    }
}

/// The outbox as the table sees it.
pub(super) struct TableSink<K: Send + 'static, V: Send + 'static> {
    pub(super) outbox: Arc<Outbox<K, V>>,
    pub(super) room: Arc<Room>,
    /// Whether a background sweep follows each expiry, and publishes what an inserter has left.
    pub(super) is_swept: bool,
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
        self.outbox.queue_staged(&mut mail);
        !self.is_swept || mail.unpublished >= UNPUBLISHED_MAX
    }

    fn prefetch(&self, holder: HolderId) {
        if let Some(id) = ValueId::decode(holder) {
            self.outbox.values.prefetch(id);
        }
    }

    fn enqueue(&self) {
        self.outbox.queue_staged(&mut self.outbox.mail.lock());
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
    use std::sync::mpsc::{Receiver, Sender, channel};

    use crate::clock::ManualClock;
    use crate::sessions::Sessions;
    use crate::table::events::backpressure::tests::{
        LONG_PAUSE, has_counted_long_pause, meets_pressure,
    };

    /// Reports that its destructor has begun, and blocks there until it is resumed.
    struct Gated(Sender<()>, Receiver<()>);

    impl Drop for Gated {
        fn drop(&mut self) {
            _ = self.0.send(());
            _ = self.1.recv();
        }
    }

    #[test]
    fn destructors_run_without_the_lock_that_inserters_take() {
        const VALUES: u64 = 70;
        let clock = ManualClock::new();
        let sessions =
            Sessions::<u64, Gated>::builder().clock(clock.clone()).sweep_by_hand().build();
        let (began, has_begun) = channel();
        let mut resumes = Vec::new();
        for key in 0..VALUES {
            let (resume, may_resume) = channel();
            resumes.push(resume);
            let value = Gated(began.clone(), may_resume);
            assert!(sessions.try_insert(key, value, Duration::from_secs(1)).is_ok());
        }
        clock.advance(Duration::from_secs(2));
        sessions.sweep();
        // There are more values than threads, so some are taken only after this.
        let mail = sessions.0.outbox.mail.lock();
        drop(resumes);
        let dropped =
            (0..VALUES).take_while(|_| has_begun.recv_timeout(Duration::from_secs(20)).is_ok());
        assert_eq!(dropped.count() as u64, VALUES);
        drop(mail);
    }

    #[test]
    fn the_length_of_the_queue_is_exact_within_and_between_batches() {
        let clock = ManualClock::new();
        let sessions = Sessions::<u64, ()>::builder().clock(clock.clone()).sweep_by_hand().build();
        let expired = sessions.expired();
        let observer = sessions.expired();
        let mut queued = 0;
        for batch in [1, 5, 300] {
            for key in 0..batch {
                assert!(sessions.try_insert(key, (), Duration::from_secs(1)).is_ok());
            }
            clock.advance(Duration::from_secs(2));
            assert_eq!(observer.len(), queued, "it does not sweep");
            sessions.sweep();
            queued += batch as usize;
        }
        for left in (1..=queued).rev() {
            assert_eq!((observer.len(), observer.is_empty()), (left, false));
            assert!(expired.try_recv().is_some());
        }
        assert_eq!((observer.len(), observer.is_empty()), (0, true));
    }

    #[test]
    fn the_pause_of_a_receiver_with_a_backlog_counts_in_full() {
        let sessions =
            Sessions::<u64, ()>::builder().clock(|| Duration::ZERO).sweep_by_hand().build();
        let expired = sessions.expired();
        (0..200).for_each(|_| _ = sessions.try_insert(1, (), Duration::ZERO).unwrap());
        assert_eq!(expired.try_iter().take(100).count(), 100);
        std::thread::sleep(LONG_PAUSE);
        assert_eq!(expired.try_iter().take(64).count(), 64);
        assert!(has_counted_long_pause(&sessions.0.outbox.published.consumers.lock().progress));
    }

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
