//! The contents of a wheel's buckets: lists of chunks, each with room for seven items.
//!
//! A list of single items would do, but it would be slow to sort a bucket into lower levels. The processor finds the
//! address of the next item only when it has loaded this one. A chunk has seven items in two cache lines.

use super::buckets::{Bucket, NONE};
use crate::mem::prefetch::prefetch;

/// The number of items in a chunk. A position has `PLACE_BITS` bits for the place of an item in its chunk.
const ROOM: usize = 7;
const PLACE_BITS: u32 = 3;
/// The largest number of chunks: a position has no more bits for them.
const CHUNKS_MAX: u32 = 1 << (u32::BITS - PLACE_BITS);

const _: () = assert!(ROOM <= 1 << PLACE_BITS);

/// An entry in its bucket.
#[derive(Clone, Copy)]
pub(super) struct Item<T> {
    /// The tick at which it is due.
    pub(super) tick: u64,
    /// The entry's seat; [`NONE`] if the entry was taken out.
    pub(super) seat: u32,
    pub(super) id: T,
}

#[derive(Clone, Copy)]
struct ItemChunk<T> {
    items: [Item<T>; ROOM],
    previous: u32,
    /// The next chunk of the bucket. If this chunk is free, the next free one.
    next: u32,
    /// The number of places that were used. Items from there on are left from an earlier use of the chunk.
    used: u8,
    /// All items before this place were taken out.
    first: u8,
    /// The number of items that were not taken out.
    live: u8,
}

impl<T> ItemChunk<T> {
    fn used(&self) -> &[Item<T>] {
        &self.items[usize::from(self.first)..usize::from(self.used).min(ROOM)]
    }
}

/// The chunks of all buckets.
#[derive(Clone)]
pub(super) struct Chunks<T> {
    chunks: Vec<ItemChunk<T>>,
    /// The first free chunk.
    free: u32,
}

impl<T: Copy> Chunks<T> {
    pub(super) const fn new() -> Self {
        Self { chunks: Vec::new(), free: NONE }
    }

    pub(super) fn bytes(&self) -> usize {
        self.chunks.capacity() * size_of::<ItemChunk<T>>()
    }

    /// Returns the item at a position.
    #[inline]
    pub(super) fn at(&mut self, position: u32) -> &mut Item<T> {
        let (chunk, place) = split(position);
        &mut self.chunks[chunk as usize].items[place]
    }

    /// Puts an item at the end of a bucket, and returns its position.
    ///
    /// # Panics
    ///
    /// If there are 2^29 chunks.
    #[inline]
    pub(super) fn append(&mut self, bucket: &mut Bucket, item: Item<T>) -> u32 {
        let tail = bucket.tail;
        if let Some(chunk) = self.chunks.get_mut(tail as usize)
            && let Some(place) = chunk.items.get_mut(usize::from(chunk.used))
        {
            *place = item;
            let position = join(tail, chunk.used);
            chunk.used += 1;
            chunk.live += 1;
            return position;
        }
        let index = self.chunk_with(item, tail);
        match tail {
            NONE => bucket.head = index,
            _ => self.chunks[tail as usize].next = index,
        }
        bucket.tail = index;
        join(index, 0)
    }

    /// Takes an item out of its bucket.
    #[inline]
    pub(super) fn take(&mut self, bucket: &mut Bucket, position: u32) -> Item<T> {
        let (index, place) = split(position);
        let chunk = &mut self.chunks[index as usize];
        let item = chunk.items[place];
        chunk.items[place].seat = NONE;
        chunk.live -= 1;
        if chunk.live == 0 {
            self.unlink(bucket, index);
            self.free_chunk(index);
        }
        item
    }

    /// Takes out the first item of a bucket that is not empty.
    #[inline]
    pub(super) fn take_first(&mut self, bucket: &mut Bucket) -> Item<T> {
        let chunk = &mut self.chunks[bucket.head as usize];
        while chunk.items[usize::from(chunk.first)].seat == NONE {
            chunk.first += 1;
        }
        let position = join(bucket.head, chunk.first);
        self.take(bucket, position)
    }

    /// Takes the first chunk out of a list that belongs to no bucket any more. Returns the chunk, and the new head of
    /// the list.
    #[inline]
    pub(super) fn take_head(&mut self, head: u32) -> (TakenChunk<T>, u32) {
        let chunk = self.chunks[head as usize];
        if let Some(next) = self.chunks.get(chunk.next as usize) {
            prefetch(next);
        }
        self.free_chunk(head);
        (TakenChunk(chunk), chunk.next)
    }

    /// Makes a chunk with one item, after the chunk `previous`, and returns its index.
    fn chunk_with(&mut self, item: Item<T>, previous: u32) -> u32 {
        let index = self.free;
        if let Some(chunk) = self.chunks.get_mut(index as usize) {
            self.free = chunk.next;
            chunk.items[0] = item;
            (chunk.previous, chunk.next) = (previous, NONE);
            (chunk.used, chunk.first, chunk.live) = (1, 0, 1);
            return index;
        }
        let index = u32::try_from(self.chunks.len()).unwrap_or(NONE);
        assert!(index < CHUNKS_MAX, "a wheel has at most 2^29 chunks");
        let items = [item; ROOM];
        self.chunks.push(ItemChunk { items, previous, next: NONE, used: 1, first: 0, live: 1 });
        index
    }

    #[inline]
    fn free_chunk(&mut self, index: u32) {
        self.chunks[index as usize].next = self.free;
        self.free = index;
    }

    #[inline]
    fn unlink(&mut self, bucket: &mut Bucket, index: u32) {
        let ItemChunk { previous, next, .. } = self.chunks[index as usize];
        match previous {
            NONE => bucket.head = next,
            _ => self.chunks[previous as usize].next = next,
        }
        match next {
            NONE => bucket.tail = previous,
            _ => self.chunks[next as usize].previous = previous,
        }
    }
}

/// A chunk that is in no list any more.
pub(super) struct TakenChunk<T>(ItemChunk<T>);

impl<T: Copy> TakenChunk<T> {
    /// Returns the items of the chunk, in their order.
    #[inline]
    pub(super) fn items(&self) -> impl Iterator<Item = Item<T>> {
        self.0.used().iter().copied().filter(|item| item.seat != NONE)
    }
}

#[inline]
const fn join(chunk: u32, place: u8) -> u32 {
    chunk << PLACE_BITS | place as u32
}

#[inline]
const fn split(position: u32) -> (u32, usize) {
    (position >> PLACE_BITS, (position % (1 << PLACE_BITS)) as usize)
}
