//! The buffers between the threads that end leases and the readers of [ends](super::ends).
//!
//! Each reader has an outbox, and at first all outboxes are behind one *main* lock. Once threads take turns at that lock,
//! each gets a *lane*: outboxes of its own, in which every end has a timestamp. A reader then locks all lanes at once, and
//! merges them into its main outbox. If one end happened before another, the reader finds it no later, and its timestamp
//! is no larger. So the order is the same as with one lock, except for ends of different threads within one tick of the
//! system clock, which are ordered by token. If that clock is coarse, there are no lanes. Threads that take turns in
//! one lane move to others.
//!
//! A reader learns that there are no more ends when the leases were closed and the last end has been sent. So the
//! [`Readers`] count what is *pending*, and close the outboxes when that count reaches zero:
//!
//! - one as long as the leases are not closed;
//! - one for each request and lease that closing finds, unless its end was sent. The thread that ends it subtracts it.

use core::task::{Poll, Waker};
use core::{array, mem};
use std::collections::VecDeque;
use std::time::Instant;

use crossbeam_utils::CachePadded;
use slab::Slab;

use super::end_event::End;
use super::flags::Flags;
use crate::collections::shrink::Shrink;
use crate::key::Key;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::lanes::{LANES, Lanes};
use crate::sync::once_box::OnceBox;
use crate::sync::std_arc::Arc;
use crate::sync::wake::{wake_all, weak_waker};
use crate::sync::{IS_MODEL, Lock, thread_number, time};

/// Threads get lanes once the main lock has passed from one sender to another more often than this. After as many
/// changes in a lane, the sender leaves it.
const SWITCHES_MAX: u32 = if IS_MODEL { 0 } else { 64 };

/// Returns whether a clock ticks about as fast as it can be read. Linux on the `jiffies` clocksource ticks every 1 to 10 ms.
#[cold]
fn is_fine_grained(now: &dyn Fn() -> Instant) -> bool {
    let (mut last, mut ticks) = (now(), 0);
    for _ in 0..64 {
        ticks += u32::from(mem::replace(&mut last, now()) != last);
    }
    // One or two ticks could be due to chance, or to preemption.
    ticks > 2
}

/// Moves the calling thread to another lane. It has just sent an end in a lane, so the clock is fine-grained.
#[cold]
fn leave_lane() {
    Lanes::Outboxes.leave(LANES);
    // Only timestamps order the thread's next end after its last one, now that they are in different lanes.
    let left = time::now();
    while time::now() == left {
        core::hint::spin_loop();
    }
}

/// The most ends that one call moves out of the lanes for an unbounded reader, as senders wait meanwhile.
const MERGED_MAX: usize = 1024;

/// The ends that one reader has not received yet.
struct Outbox<K> {
    /// In a lane, each with the nanoseconds since [`Outboxes::epoch`].
    ends: VecDeque<(u64, End<K>)>,
    /// The most ends that are kept, and how many were discarded because of that.
    capacity: usize,
    missed: u64,
    /// Set while the reader waits. In a lane, it is the relay.
    waker: Option<Waker>,
    /// Wakes the waker of the main outbox. It is not user code, so it can be cloned under a lock.
    relay: Waker,
}

impl<K> Outbox<K> {
    fn new(capacity: usize, relay: Waker) -> Self {
        Self { ends: VecDeque::new(), capacity, missed: 0, waker: None, relay }
    }

    /// Returns the same reader's outbox for a lane. The reader may be waiting already.
    fn for_lane(&self) -> Self {
        Self { waker: Some(self.relay.clone()), ..Self::new(self.capacity, self.relay.clone()) }
    }

    /// Adds an end. Returns the one that was discarded, to be dropped when the lock is free.
    #[inline]
    fn push(&mut self, end: (u64, End<K>)) -> Option<(u64, End<K>)> {
        self.ends.push_back(end);
        let discarded = if self.ends.len() > self.capacity { self.ends.pop_front() } else { None };
        self.missed += u64::from(discarded.is_some());
        discarded
    }

    /// Like [`push`](Self::push), but dropping the result also wakes the reader.
    #[inline(always)]
    fn deliver(&mut self, stamp: u64, end: End<K>) -> Delivery<K> {
        Delivery { _wake: WakeReader(self.waker.take()), _discarded: self.push((stamp, end)) }
    }
}

/// The user code that a delivery has to run. The sender drops this when the lock is free.
struct Delivery<K> {
    /// Dropped first, so that the destructor of the discarded key cannot delay the reader.
    _wake: WakeReader,
    _discarded: Option<(u64, End<K>)>,
}

/// Wakes a waiting reader when it is dropped, also if the destructor of a key has panicked before.
struct WakeReader(Option<Waker>);

impl Drop for WakeReader {
    #[inline]
    fn drop(&mut self) {
        wake_all(self.0.take());
    }
}

/// The outboxes of all readers. A reader has the same index in the main ones and in each lane.
struct Outboxes<K> {
    list: Slab<Outbox<K>>,
    /// The origin of timestamps. Set once there are lanes.
    epoch: Option<Instant>,
    /// The thread number of the last sender, and how often that has changed.
    sender: Option<usize>,
    switches: u32,
    /// There are no more ends, for later readers either. Unused in a lane.
    is_over: bool,
}

impl<K> Outboxes<K> {
    fn new(list: Slab<Outbox<K>>, epoch: Option<Instant>) -> CachePadded<Lock<Self>> {
        Lock::new(Self { list, epoch, sender: None, switches: 0, is_over: false }).into()
    }

    #[inline]
    fn stamp(&self) -> u64 {
        self.epoch.map_or(0, |epoch| (time::now() - epoch).as_nanos() as u64)
    }

    /// Records a sender at the main outboxes. Returns whether it must use a lane instead.
    #[inline]
    fn is_contended(&mut self) -> bool {
        if self.is_new_sender() {
            self.switches = self.switches.saturating_add(1);
            if self.switches == SWITCHES_MAX + 1 && !IS_MODEL && !is_fine_grained(&time::now) {
                self.switches = 0;
            }
        }
        self.switches > SWITCHES_MAX
    }

    /// Records a sender in a lane. Returns whether it should leave the lane to the others that use it.
    #[inline]
    fn is_crowded(&mut self) -> bool {
        // The time of a model stands still, so its threads cannot wait for a tick.
        if IS_MODEL || !self.is_new_sender() {
            return false;
        }
        self.switches += 1;
        let is_crowded = self.switches > SWITCHES_MAX;
        if is_crowded {
            self.switches = 0;
        }
        is_crowded
    }

    /// Records the calling thread as the last sender. Returns whether it follows another one.
    #[inline]
    fn is_new_sender(&mut self) -> bool {
        let sender = thread_number::number();
        self.sender.replace(sender).is_some_and(|last| last != sender)
    }
}

/// The outboxes, and the count of ends that may still be sent to them.
pub(super) struct Shared<K> {
    /// See the head of this file.
    pending: AtomicU64,
    main: CachePadded<Lock<Outboxes<K>>>,
    /// Each is created under the main lock, which is always taken first.
    lanes: [OnceBox<CachePadded<Lock<Outboxes<K>>>>; LANES],
}

impl<K> Shared<K> {
    fn lanes(&self) -> impl Iterator<Item = &Lock<Outboxes<K>>> {
        self.lanes.iter().filter_map(|lane| Some(&**lane.get()?))
    }

    #[cold]
    fn create_lane(&self, main: &mut Outboxes<K>, number: usize) -> &Lock<Outboxes<K>> {
        let epoch = *main.epoch.get_or_insert_with(time::now);
        let list = main.list.iter().map(|(reader, outbox)| (reader, outbox.for_lane()));
        self.lanes[number].get_or_init(|| Outboxes::new(list.collect(), Some(epoch)))
    }

    /// Moves a reader's ends from the lanes to its main outbox, in order, and returns those that it has no room for. If
    /// there are none and the reader `waits`, the next end in any lane wakes it.
    #[inline(never)]
    fn merge(&self, main: &mut Outbox<K>, reader: usize, waits: bool) -> Vec<(u64, End<K>)> {
        let mut lanes = Vec::from_iter(self.lanes().map(Lock::lock));
        let mut discarded = Vec::new();
        // Two ends of one key may fall into one tick of the clock. Their tokens then decide.
        let rank = |it: &Outbox<K>| it.ends.front().map(|(stamp, end)| (*stamp, end.token));
        // A bounded reader takes all, to learn which ends are displaced.
        while main.capacity != usize::MAX || main.ends.len() < MERGED_MAX {
            let outboxes = lanes.iter_mut().map(|lane| &mut lane.list[reader]);
            let ranked = outboxes.filter_map(|lane| Some((rank(lane)?, lane)));
            let Some((_, lane)) = ranked.min_by_key(|(rank, _)| *rank) else { break };
            discarded.extend(lane.ends.pop_front().and_then(|end| main.push(end)));
        }
        for lane in lanes.iter_mut().map(|lane| &mut lane.list[reader]) {
            main.missed += mem::take(&mut lane.missed);
            lane.ends.shrink_if_sparse();
            if waits && main.ends.is_empty() {
                lane.waker.get_or_insert_with(|| main.relay.clone());
            }
        }
        discarded
    }

    /// Returns a reader's next end. If there is none yet, the next one wakes `waker`.
    #[inline]
    pub(super) fn receive(&self, reader: usize, mut waker: Option<Waker>) -> Poll<Option<End<K>>> {
        // Declared before the lock is taken, as keys are dropped without it.
        let _discarded;
        let mut main = self.main.lock();
        let (has_lanes, is_over) = (main.epoch.is_some(), main.is_over);
        let outbox = &mut main.list[reader];
        // A bounded reader must not receive an end that newer ones in the lanes have displaced.
        if has_lanes && (outbox.ends.is_empty() || outbox.capacity != usize::MAX) {
            _discarded = self.merge(outbox, reader, waker.is_some());
        }
        let end = outbox.ends.pop_front();
        outbox.ends.shrink_if_sparse();
        if end.is_some() || is_over {
            return Poll::Ready(end.map(|(_, end)| end));
        }
        if waker.is_some() {
            mem::swap(&mut outbox.waker, &mut waker);
        }
        Poll::Pending
    }

    /// Returns how many ends a reader has not received yet, and how many it has missed.
    pub(super) fn backlog(&self, reader: usize) -> (usize, u64) {
        let mut main = self.main.lock();
        let outbox = &mut main.list[reader];
        let _discarded = self.merge(outbox, reader, false);
        let mut backlog = (outbox.ends.len(), outbox.missed);
        if outbox.capacity == usize::MAX {
            for lane in self.lanes() {
                backlog.0 += lane.lock().list[reader].ends.len();
            }
        }
        drop(main);
        backlog
    }

    pub(super) fn remove(&self, reader: usize) {
        let mut main = self.main.lock();
        let _in_lanes = Vec::from_iter(self.lanes().map(|lane| lane.lock().list.remove(reader)));
        let _outbox = main.list.remove(reader);
        // Keys and wakers are user code, and are dropped when the lock is free.
        drop(main);
    }
}

/// The senders' side of the outboxes.
pub(in crate::leases) struct Readers<K>(Arc<Shared<K>>);

impl<K> Readers<K> {
    pub(in crate::leases) fn new() -> Self {
        let (main, lanes) =
            (Outboxes::new(Slab::new(), None), array::from_fn(|_| OnceBox::default()));
        Self(Arc::new(Shared { pending: AtomicU64::new(1), main, lanes }))
    }

    /// Counts one more end as pending.
    pub(in crate::leases) fn add_pending(&self) -> PendingEnd<'_, K> {
        // Relaxed: the caller marks a lease after this, and only a thread that finds the mark subtracts it.
        self.0.pending.fetch_add(1, Ordering::Relaxed);
        PendingEnd(self)
    }

    /// Takes over a unit of the count: one that was [kept](PendingEnd::keep), or the one that stands for open leases.
    pub(in crate::leases) fn take_pending(&self) -> PendingEnd<'_, K> {
        PendingEnd(self)
    }

    /// Closes the outboxes of all readers after the last end.
    #[cold]
    fn close(&self) {
        let mut main = self.0.main.lock();
        main.is_over = true;
        let mut wakers = Vec::new();
        for (_, outbox) in &mut main.list {
            wakers.extend(outbox.waker.take());
        }
        drop(main);
        wake_all(wakers);
    }
}

impl<K: Key> Readers<K> {
    /// Adds a reader, and returns its index. The caller then marks each request and lease that there is. Later ones are
    /// marked because of the flag.
    pub(super) fn add(&self, capacity: usize, flags: &Flags) -> (Arc<Shared<K>>, usize) {
        let mut main = self.0.main.lock();
        let reader = main.list.vacant_key();
        let relay = weak_waker(Arc::downgrade(&self.0), move |shared| {
            // A late call may wake the next reader with this index, which does no harm.
            let waker = shared.main.lock().list.get_mut(reader).and_then(|it| it.waker.take());
            wake_all(waker);
        });
        let outbox = Outbox::new(capacity, relay);
        for lane in self.0.lanes() {
            let list = &mut lane.lock().list;
            *list = mem::take(list).into_iter().chain([(reader, outbox.for_lane())]).collect();
        }
        main.list.insert(outbox);
        // After all outboxes have the reader, as a sender that finds no reader clears the flag under their lock.
        flags.set_read(true);
        (self.0.clone(), reader)
    }

    /// Adds an end to the outbox of each reader. If there is none, clears their flag.
    #[inline]
    pub(in crate::leases) fn send(&self, end: End<K>, flags: &Flags) {
        let number = Lanes::Outboxes.current(LANES);
        let lane = self.0.lanes[number].get();
        let mut outboxes = lane.unwrap_or(&self.0.main).lock();
        let is_moved = lane.is_none() && outboxes.is_contended();
        let is_crowded = lane.is_some() && outboxes.is_crowded();
        if is_moved || is_crowded || outboxes.list.len() != 1 {
            let lock = match is_moved {
                true => self.0.create_lane(&mut outboxes, number),
                false => &**lane.unwrap_or(&self.0.main),
            };
            drop(outboxes);
            Self::send_to_all(lock, end, flags);
            if is_crowded {
                leave_lane();
            }
            return;
        }
        let stamp = outboxes.stamp();
        let _later = outboxes.list.iter_mut().next().map(|(_, outbox)| outbox.deliver(stamp, end));
        drop(outboxes);
    }

    /// Adds an end for any number of readers. Their number may grow while the lock is released to clone the key.
    #[inline(never)]
    fn send_to_all(lock: &Lock<Outboxes<K>>, end: End<K>, flags: &Flags) {
        // Declared before the lock is taken, as keys are cloned and dropped without it.
        let (mut copies, mut later) = (vec![end], Vec::new());
        let mut outboxes = lock.lock();
        while outboxes.list.len() > copies.len() {
            let readers = outboxes.list.len();
            drop(outboxes);
            while copies.len() < readers {
                copies.push(copies[0].clone());
            }
            outboxes = lock.lock();
        }
        if outboxes.list.is_empty() {
            flags.set_read(false);
        }
        let stamp = outboxes.stamp();
        for (_, outbox) in &mut outboxes.list {
            later.push(outbox.deliver(stamp, copies.pop().expect("each reader has a copy")));
        }
    }
}

impl<K> Drop for Readers<K> {
    fn drop(&mut self) {
        self.close();
    }
}

/// One unit of the pending count, which is subtracted when this is dropped. The last one closes the outboxes.
#[must_use = "the end is pending only until this is dropped"]
pub(in crate::leases) struct PendingEnd<'a, K>(&'a Readers<K>);

impl<K> PendingEnd<'_, K> {
    /// Leaves the end counted, until the thread that sends it [takes](Readers::take_pending) the unit over.
    #[inline(always)]
    pub(in crate::leases) fn keep(self) {
        mem::forget(self);
    }
}

impl<K> Drop for PendingEnd<'_, K> {
    fn drop(&mut self) {
        let Self(readers) = self;
        // AcqRel: the thread that subtracts the last one finds all ends in the outboxes.
        if readers.0.pending.fetch_sub(1, Ordering::AcqRel) == 1 {
            readers.close();
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::cell::Cell;
    use core::time::Duration;

    use super::*;
    use crate::id::Token;
    use crate::leases::common::error::Cause;
    use crate::leases::common::role::Mode;

    #[test]
    fn only_a_fine_grained_clock_orders_lanes() {
        // In nanoseconds. A reading takes 20, and the coarsest clock ticks just after the first.
        let verdicts = [1, 100, 4_000_000].map(|tick| {
            let (start, elapsed) = (time::now(), Cell::new(tick - 1));
            let read = || elapsed.replace(elapsed.get() + 20) / tick * tick;
            is_fine_grained(&|| start + Duration::from_nanos(read()))
        });
        assert_eq!(verdicts, [true, true, false]);
    }

    #[test]
    fn a_reader_merges_a_long_backlog_in_steps_and_in_order() {
        let count = 3 * MERGED_MAX as u64;
        let (shared, reader) = Readers::<u64>::new().add(usize::MAX, &Flags::new());
        let token = Token::new(1).unwrap();
        for key in 0..count {
            let lane = shared.create_lane(&mut shared.main.lock(), key as usize % 2);
            let end = End {
                key,
                holder: "ann".into(),
                token,
                cause: Cause::Released,
                mode: Mode::Shared,
            };
            lane.lock().list[reader].push((key, end));
        }
        for key in 0..count {
            assert_eq!(shared.backlog(reader), ((count - key) as usize, 0));
            assert!(
                matches!(shared.receive(reader, None), Poll::Ready(Some(end)) if end.key == key)
            );
            assert!(shared.main.lock().list[reader].ends.len() < MERGED_MAX);
        }
    }

    #[test]
    fn a_sender_leaves_a_lane_only_if_others_keep_using_it() {
        let lane = Outboxes::<u64>::new(Slab::new(), None);
        let mut lane = lane.lock();
        assert!((0..1000).all(|_| !lane.is_crowded()));
        let other = thread_number::get_or_assign() + 1;
        let turns = (1..1000).find(|_| {
            lane.sender = Some(other);
            lane.is_crowded()
        });
        assert_eq!(turns, Some(SWITCHES_MAX + 1));
    }
}
