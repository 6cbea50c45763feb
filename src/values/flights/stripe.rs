//! The flights of some keys. This is plain data under a lock.
//!
//! Most flights have one caller from start to end, and need no seats or queue. So a flight starts as a [`Solo`]. Its first
//! caller can lead, wait for its fill and leave in that form. Any other change first expands it into a [`Flight`].

use core::borrow::Borrow;
use core::task::Waker;

use super::flight::{Flight, Solo};
use crate::collections::slots::Slots;
use crate::collections::split_table::SplitTable;
use crate::key::Key;

/// The index of a stripe's [inline](Stripe::inline) flight.
const INLINE: usize = usize::MAX;

/// Finds a flight without its key. It is reused once the flight has no callers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct FlightId {
    pub(super) hash: u64,
    index: usize,
}

/// A flight with its key. Dropping it runs user code.
pub(super) struct Entry<K: Key, T> {
    key: K,
    callers: Callers<K, T>,
}

enum Callers<K: Key, T> {
    Solo(Solo<K>),
    Expanded(Box<Flight<K, T>>),
}

pub(super) struct Stripe<K: Key, T> {
    /// How many flights are [open](Flight::is_open). Every solo is.
    pub(super) open: usize,
    /// A flight and its hash. Most stripes have at most one flight, and then touch no memory but their own.
    inline: Option<(u64, Entry<K, T>)>,
    /// The other flights.
    flights: Slots<Entry<K, T>>,
    /// Their indices.
    by_key: SplitTable<usize>,
}

impl<K: Key, T> Default for Stripe<K, T> {
    fn default() -> Self {
        Self { open: 0, inline: None, flights: Slots::default(), by_key: SplitTable::default() }
    }
}

impl<K: Key, T> Stripe<K, T> {
    #[inline]
    pub(super) fn find<Q: Eq + ?Sized>(&self, hash: u64, key: &Q) -> Option<FlightId>
    where
        K: Borrow<Q>,
    {
        if let Some((inline_hash, entry)) = &self.inline
            && *inline_hash == hash
            && entry.key.borrow() == key
        {
            return Some(FlightId { hash, index: INLINE });
        }
        if self.flights.is_empty() {
            return None;
        }
        let index = *self.by_key.find(hash, |&index| self.flights[index].key.borrow() == key)?;
        Some(FlightId { hash, index })
    }

    /// Starts a solo for a key that has no flight.
    #[inline]
    pub(super) fn insert(&mut self, hash: u64, key: K) -> FlightId {
        let entry = Entry { key, callers: Callers::Solo(Solo::new()) };
        let index = if self.inline.is_none() {
            self.inline = Some((hash, entry));
            INLINE
        } else {
            self.insert_linked(hash, entry)
        };
        self.open += 1;
        FlightId { hash, index }
    }

    #[inline(never)]
    fn insert_linked(&mut self, hash: u64, entry: Entry<K, T>) -> usize {
        let index = self.flights.insert(entry);
        self.by_key.insert(hash, index);
        index
    }

    #[inline(always)]
    fn entry(&mut self, id: FlightId) -> Option<&mut Entry<K, T>> {
        match id.index {
            INLINE => Some(&mut self.inline.as_mut()?.1),
            index => self.flights.get_mut(index),
        }
    }

    pub(super) fn key(&mut self, id: FlightId) -> Option<&K> {
        Some(&self.entry(id)?.key)
    }

    /// Returns the flight if it is still a solo.
    #[inline]
    pub(super) fn solo(&mut self, id: FlightId) -> Option<&mut Solo<K>> {
        match &mut self.entry(id)?.callers {
            Callers::Solo(solo) => Some(solo),
            Callers::Expanded(_) => None,
        }
    }

    /// Changes a flight, after expanding it if it is a solo. Returns `None` if it is gone.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn change<R>(
        &mut self,
        id: FlightId,
        spare_wakes: usize,
        change: impl FnOnce(&mut Flight<K, T>) -> R,
    ) -> Option<R> {
        let flight = self.entry(id)?.callers.expand(spare_wakes);
        let was_open = flight.is_open();
        let output = change(flight);
        let is_open = flight.is_open();
        self.open = self.open + usize::from(is_open) - usize::from(was_open);
        Some(output)
    }

    /// Removes a solo, or a flight that has no callers. The caller drops it when the lock is free.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn remove(&mut self, id: FlightId) -> Entry<K, T> {
        let entry = match self.inline.take_if(|_| id.index == INLINE) {
            Some((_, entry)) => entry,
            None => self.remove_linked(id),
        };
        self.open -= usize::from(matches!(entry.callers, Callers::Solo(_)));
        entry
    }

    #[inline(never)]
    fn remove_linked(&mut self, id: FlightId) -> Entry<K, T> {
        self.by_key.take(id.hash, |&index| index == id.index);
        self.flights.remove(id.index)
    }

    /// Tells all flights that the leases are closed, and takes the wakers of their leaders.
    pub(super) fn close(&mut self) -> Vec<Waker> {
        let mut leaders = Vec::new();
        let inline = self.inline.as_mut().map(|(_, entry)| entry);
        for entry in inline.into_iter().chain(self.flights.values_mut()) {
            match &mut entry.callers {
                Callers::Solo(solo) => leaders.extend(solo.close()),
                Callers::Expanded(flight) => leaders.extend(flight.close()),
            }
        }
        leaders
    }
}

impl<K: Key, T> Callers<K, T> {
    #[inline]
    fn expand(&mut self, spare_wakes: usize) -> &mut Flight<K, T> {
        if let Self::Solo(solo) = self {
            *self = Self::Expanded(solo.expand(spare_wakes));
        }
        let Self::Expanded(flight) = self else { unreachable!("it was just expanded") };
        flight
    }
}
