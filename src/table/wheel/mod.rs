//! A hierarchical timer wheel: it keeps ids under ticks, and returns them when their ticks have come.
//!
//! It has no clock, knows nothing of leases, and is used by one thread at a time. To insert, refile or remove an entry
//! takes the same time however many entries there are. To advance takes time for each entry that becomes due, and none
//! for the ticks that pass.
//!
//! # What is promised
//!
//! - An entry is returned when the wheel is advanced to its tick or beyond, and *never before*. Ticks are exact over
//!   the whole range of `u64`, so no entry is late, and there is no longest term.
//! - The *oldest comes first*. Entries are returned in the order of their ticks. Entries of one tick are returned in
//!   the order in which they were inserted, but refiling may move an entry to the end of its tick.
//! - *No entry starves*. An entry that is already due when it is inserted comes after all that were due before. So a
//!   caller that takes out a few entries at a time comes to the end of the backlog, whatever is inserted meanwhile.
//! - Entries are returned one at a time. So the caller may use the wheel between two of them, or panic: all others are
//!   still in the wheel.
//!
//! A single step may take long. Entries with far ticks are kept in coarse buckets. When the first entry of such a
//! bucket is due, the whole bucket is sorted into finer ones. An entry is moved at most ten times like that, but one
//! step may move many entries.
//!
//! # How it works
//!
//! A tick is a number of eleven digits of six bits. There is a *level* for each digit, with 64 buckets. The level of an
//! entry is that of the highest digit in which its tick differs from the wheel's *cursor*, and the value of that digit
//! is its bucket. Three things follow:
//!
//! - On each level, all buckets in use are ahead of the cursor, within one turn.
//! - Everything on a lower level is earlier than everything on a higher one.
//! - Each level has a word with a bit for each bucket in use. So the lowest bit of the lowest level finds the first
//!   bucket.
//!
//! On level 0, a bucket is a single tick. A bucket of a higher level has a *bound*: the earliest tick that was inserted
//! into it. When the bound of the first bucket is reached, the cursor moves there, and the bucket is sorted into lower
//! levels. The cursor never goes beyond an entry.
//!
//! The entries of a bucket are in a list of *chunks* of seven. Each entry has a *seat*, which says where the entry is.
//! A key is the number of a seat and its generation. Free chunks and seats are used again, and memory is freed only
//! with the wheel. An entry with a small id takes 26 bytes if few entries are removed or refiled. In the worst case,
//! each entry that is left of a bucket has a chunk of its own (128 bytes).
//!
//! # Sources
//!
//! Varghese and Lauck, *Hashed and Hierarchical Timing Wheels*, SOSP 1987: this is their scheme 7. A hashed wheel
//! (scheme 6, as in Netty) has one turn. It keeps a far entry under its tick modulo the length of the wheel, and looks
//! at it once a turn. In the wheels of Caffeine and Linux, an entry may be late by up to the width of its bucket, so
//! nothing is sorted. Tokio's wheel is the nearest: it has the same digits, but six levels of milliseconds, and entries
//! beyond that are inserted again. Its entries are in the tasks that wait.
#![forbid(unsafe_code)]

mod buckets;
mod chunks;
mod seats;

use core::fmt;

use self::buckets::{BucketIndex, Buckets, NONE};
use self::chunks::{Chunks, Item};
use self::seats::Seats;

pub use self::seats::{Key, StaleKey};

/// A hierarchical timer wheel with small ids. The head of its file says how it works.
#[derive(Clone)]
pub struct Wheel<T> {
    /// The latest tick to which the wheel was advanced. Entries up to this tick are due.
    now: u64,
    /// The tick relative to which entries have their buckets. Never after `now`, or after the tick of an entry.
    cursor: u64,
    buckets: Buckets,
    chunks: Chunks<T>,
    seats: Seats,
}

/// An entry that was due. Returned by [`Wheel::pop_due`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Due<T> {
    /// The tick at which the entry was due: that of its insertion, or the wheel's [`now`](Wheel::now) if that was later
    /// then.
    pub tick: u64,
    /// The id that was inserted.
    pub id: T,
}

impl<T: Copy> Wheel<T> {
    /// Makes an empty wheel, which has been advanced to a tick.
    #[must_use]
    pub fn starting_at(tick: u64) -> Self {
        let (buckets, chunks, seats) = (Buckets::new(), Chunks::new(), Seats::new());
        Self { now: tick, cursor: tick, buckets, chunks, seats }
    }

    /// Inserts an id under a tick. If the wheel has reached that tick already, the id is due now: the next advance
    /// returns it, after all that were due before.
    ///
    /// # Panics
    ///
    /// If 2^29 chunks are in use, which have room for half a billion entries at least. Or if there are 2^32 − 1 seats,
    /// counting those that were used up by 2^31 entries each.
    #[inline]
    pub fn insert(&mut self, tick: u64, id: T) -> Key {
        let tick = tick.max(self.now);
        let key = self.seats.take();
        self.link(Item { tick, seat: key.seat, id });
        key
    }

    /// Moves an entry to another tick, earlier or later. An entry that is due already keeps its place if the other tick
    /// is due as well.
    ///
    /// An entry that stays in its bucket is not moved, so this is fastest for far ticks.
    ///
    /// # Errors
    ///
    /// [`StaleKey`] if the entry is no longer in the wheel. Then nothing changes.
    ///
    /// # Panics
    ///
    /// If the entry needs a chunk, and 2^29 chunks are in use.
    #[inline]
    pub fn refile(&mut self, key: Key, tick: u64) -> Result<(), StaleKey> {
        let position = self.seats.find(key)?;
        let item = self.chunks.at(position);
        if item.tick.max(tick) <= self.now {
            return Ok(());
        }
        let tick = tick.max(self.now);
        let place = BucketIndex::of(self.cursor, item.tick);
        if place == BucketIndex::of(self.cursor, tick) {
            item.tick = tick;
            self.buckets.at(place).lower_bound(tick);
            return Ok(());
        }
        let item = self.unlink(place, position);
        self.link(Item { tick, ..item });
        Ok(())
    }

    /// Removes an entry before it is due, and returns its id. Returns `None` if the key is stale.
    #[cfg(feature = "_test_hooks")]
    #[inline]
    pub fn remove(&mut self, key: Key) -> Option<T> {
        let position = self.seats.find(key).ok()?;
        let place = BucketIndex::of(self.cursor, self.chunks.at(position).tick);
        let item = self.unlink(place, position);
        self.seats.free(item.seat);
        Some(item.id)
    }

    /// Advances the wheel to the tick `to`, and takes out the entry that has been due for longest. Returns `None` if no
    /// entry is due by then. A caller with a budget may stop earlier: the other entries stay due.
    ///
    /// If `to` is before [`now`](Self::now), as after a step back of the clock, this does nothing.
    #[inline]
    #[must_use = "the entry was taken out of the wheel"]
    pub fn pop_due(&mut self, to: u64) -> Option<Due<T>> {
        if to < self.now {
            return None;
        }
        self.now = to;
        loop {
            let Some(first) = self.buckets.first() else {
                self.cursor = to;
                return None;
            };
            let bound = self.buckets.bound(first);
            if bound > to {
                // Within the first bucket the cursor must not move: the bucket would no longer be ahead of it.
                if !first.is_shared(bound, to) {
                    self.cursor = to;
                }
                return None;
            }
            self.cursor = bound;
            if first.level == 0 {
                return Some(self.take_first(first));
            }
            self.sort_down(first);
        }
    }

    /// Returns the tick to which the wheel should be advanced next, or `None` if it is empty.
    ///
    /// This is never later than the tick of the first entry, and is usually that tick. It may be earlier if an entry
    /// with that tick was removed or refiled since. Advancing to it then returns nothing, and finds the right tick.
    #[must_use]
    pub fn next_due(&self) -> Option<u64> {
        self.buckets.first().map(|first| self.buckets.bound(first))
    }

    /// Returns the heap memory in use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        Buckets::BYTES + self.chunks.bytes() + self.seats.bytes()
    }

    /// Returns the latest tick to which the wheel was advanced.
    #[must_use]
    pub const fn now(&self) -> u64 {
        self.now
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.seats.taken
    }

    /// Returns whether there are no entries.
    #[cfg(feature = "_test_hooks")]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Puts an item into the bucket of its tick, and stores its position in its seat.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn link(&mut self, item: Item<T>) {
        debug_assert!(self.cursor <= item.tick, "the cursor is never after an entry");
        let place = BucketIndex::of(self.cursor, item.tick);
        self.buckets.occupy(place);
        let bucket = self.buckets.at(place);
        bucket.lower_bound(item.tick);
        let position = self.chunks.append(bucket, item);
        self.seats.move_to(item.seat, position);
    }

    /// Takes an item out of its bucket.
    #[inline]
    fn unlink(&mut self, place: BucketIndex, position: u32) -> Item<T> {
        let bucket = self.buckets.at(place);
        let item = self.chunks.take(bucket, position);
        if bucket.head == NONE {
            self.buckets.vacate(place);
        }
        item
    }

    /// Takes the first entry out of a bucket that is not empty.
    #[inline]
    fn take_first(&mut self, place: BucketIndex) -> Due<T> {
        let bucket = self.buckets.at(place);
        let Item { tick, seat, id } = self.chunks.take_first(bucket);
        if bucket.head == NONE {
            self.buckets.vacate(place);
        }
        self.seats.free(seat);
        Due { tick, id }
    }

    /// Moves all items of a bucket to lower levels, in their order. The cursor is in the bucket.
    fn sort_down(&mut self, place: BucketIndex) {
        let mut head = self.buckets.vacate(place).head;
        while head != NONE {
            let (chunk, next) = self.chunks.take_head(head);
            chunk.items().for_each(|item| self.link(item));
            head = next;
        }
    }
}

impl<T: Copy> fmt::Debug for Wheel<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wheel")
            .field("now", &self.now)
            .field("next_due", &self.next_due())
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
