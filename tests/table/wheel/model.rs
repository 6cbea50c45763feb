//! A timer wheel beside its model, a sorted map. The seeded tests and the fuzz target share it.

use std::collections::BTreeMap;

use leasehold::wheel::{Due, Key, StaleKey, Wheel};

/// The place of an entry: its tick, and a number that grows with each insertion.
type At = (u64, u64);

/// Applies each operation to a wheel and to a sorted map, and panics if they differ.
pub(super) struct Pair {
    wheel: Wheel<u32>,
    now: u64,
    /// For each entry, whether it was refiled. Then it may come out before earlier entries of its tick.
    entries: BTreeMap<At, bool>,
    /// The place of each entry that is in the wheel, by its id.
    places: BTreeMap<u32, At>,
    /// The key of every entry that was ever inserted. Ids count up, so they index it.
    keys: Vec<Key>,
    filed: u64,
}

impl Pair {
    pub(super) fn starting_at(now: u64) -> Self {
        Self {
            wheel: Wheel::starting_at(now),
            now,
            entries: BTreeMap::new(),
            places: BTreeMap::new(),
            keys: Vec::new(),
            filed: 0,
        }
    }

    pub(super) fn wheel(&self) -> &Wheel<u32> {
        &self.wheel
    }

    /// Returns how many entries were ever inserted, which is the next id.
    pub(super) fn inserted(&self) -> u32 {
        self.keys.len() as u32
    }

    /// Returns whether an entry is still in the wheel.
    pub(super) fn contains(&self, id: u32) -> bool {
        self.places.contains_key(&id)
    }

    /// Inserts an entry, and returns its id.
    pub(super) fn insert(&mut self, tick: u64) -> u32 {
        let id = self.inserted();
        self.keys.push(self.wheel.insert(tick, id));
        self.file(id, tick, false);
        self.check();
        id
    }

    /// Moves an entry. If it is gone, checks that its key is rejected.
    pub(super) fn refile(&mut self, id: u32, tick: u64) {
        let expected = if self.contains(id) { Ok(()) } else { Err(StaleKey) };
        assert_eq!(self.wheel.refile(self.keys[id as usize], tick), expected, "refiling {id}");
        // A due entry keeps its place if it stays due.
        if self.places.get(&id).is_some_and(|at| at.0.max(tick) > self.now) {
            self.unfile(id);
            self.file(id, tick, true);
        }
        self.check();
    }

    /// Removes an entry. If it is gone, checks that its key is rejected.
    pub(super) fn remove(&mut self, id: u32) {
        let expected = self.unfile(id).map(|_| id);
        assert_eq!(self.wheel.remove(self.keys[id as usize]), expected, "removing {id}");
        self.check();
    }

    /// Checks that the keys of those entries that are gone change nothing.
    pub(super) fn check_stale(&mut self, ids: impl IntoIterator<Item = u32>) {
        for id in ids {
            if !self.contains(id) {
                self.refile(id, 0);
                self.remove(id);
            }
        }
    }

    /// Advances to a tick, and takes out one entry if any is due.
    pub(super) fn pop(&mut self, to: u64) -> Option<Due<u32>> {
        let next = self.wheel.next_due();
        let is_back = to < self.now;
        let is_due = !is_back && self.first().is_some_and(|first| first <= to);
        self.now = self.now.max(to);
        let due = self.wheel.pop_due(to);
        assert_eq!(due.is_some(), is_due, "whether something is due at {to}");
        if let Some(due) = due {
            self.check_is_oldest(due);
            self.unfile(due.id);
        } else if !is_back && next.is_some_and(|next| next <= to) {
            assert_eq!(self.wheel.next_due(), self.first(), "an early estimate is corrected");
        }
        self.check();
        due
    }

    /// Takes out all entries that are due at a tick, and returns their number.
    pub(super) fn pop_all(&mut self, to: u64) -> usize {
        std::iter::from_fn(|| self.pop(to)).count()
    }

    /// Checks that every entry comes out in the end, and that every key is then stale.
    pub(super) fn finish(mut self) {
        self.pop_all(u64::MAX);
        assert!(self.wheel.is_empty(), "something never came out");
        self.check_stale(0..self.inserted());
    }

    fn file(&mut self, id: u32, tick: u64, is_refiled: bool) {
        self.filed += 1;
        let at = (tick.max(self.now), self.filed);
        self.entries.insert(at, is_refiled);
        self.places.insert(id, at);
    }

    fn unfile(&mut self, id: u32) -> Option<At> {
        let at = self.places.remove(&id)?;
        self.entries.remove(&at);
        Some(at)
    }

    fn first(&self) -> Option<u64> {
        self.entries.first_key_value().map(|(at, _)| at.0)
    }

    fn check_is_oldest(&self, due: Due<u32>) {
        let at = *self.places.get(&due.id).expect("it was filed, and came out once");
        assert_eq!(due.tick, at.0, "the tick of {due:?}");
        assert_eq!(Some(at.0), self.first(), "{due:?} is not the oldest");
        let is_refiled = self.entries[&at];
        let overtakes = self.entries.range(..at).any(|(_, is_refiled)| !is_refiled);
        assert!(is_refiled || !overtakes, "{due:?} came before one that was filed earlier");
    }

    fn check(&self) {
        assert_eq!(self.wheel.now(), self.now, "how far it was advanced");
        assert_eq!(self.wheel.len(), self.entries.len(), "how many there are");
        assert_eq!(self.wheel.is_empty(), self.entries.is_empty());
        let next = self.wheel.next_due();
        let first = self.first();
        assert_eq!(next.is_some(), first.is_some(), "whether there is a next");
        assert!(next <= first, "next at {next:?}, but something is due at {first:?}");
    }
}
