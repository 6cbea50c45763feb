//! How items that no worker has move between their stages, and leave the queue.

use core::mem;
use core::time::Duration;

use super::State;
use crate::jobs::claims::entry::{ClaimId, Entry, Item, Stage};
use crate::jobs::claims::groups::Group;
use crate::key::Key;
use crate::sync::std_arc::Arc;

impl<K: Key, T> State<K, T> {
    /// Makes an item ready from a past or future tick on, behind the ready items of its priority.
    pub(super) fn schedule(&mut self, id: usize, at: u64) {
        let place = self.number();
        let entry = &mut self.entries[id];
        entry.place = place;
        entry.since = at;
        if entry.item.options.group.is_some_and(|group| !self.groups.admit(group, place, id, at)) {
            entry.stage = Stage::Blocked;
        } else if at <= self.now {
            entry.stage = Stage::Ready;
            entry.turn_at = self.backlog.horizon();
            self.backlog.add_ready(entry.item.options.priority, entry.turn(id));
        } else {
            entry.stage = Stage::Delayed;
            entry.turn_at = at;
            self.backlog.add_delayed(entry.item.options.priority, entry.turn(id));
        }
    }

    /// Like [`schedule`](Self::schedule), for an item whose claim has ended without using an attempt. It keeps its age, so
    /// that the metrics show an item that no worker takes on.
    pub(super) fn put_off(&mut self, id: usize, delay: Duration) {
        // Even without a delay it goes among the delayed items, so that the delivery of others need not check for an age.
        let turn_at = if delay.is_zero() { self.backlog.horizon() } else { self.after(delay) };
        let place = self.number();
        let entry = &mut self.entries[id];
        entry.stage = Stage::Delayed;
        entry.place = place;
        entry.turn_at = turn_at;
        self.backlog.add_delayed(entry.item.options.priority, entry.turn(id));
        self.backlog.ages.insert(place, entry.since);
    }

    /// Makes the items ready whose delays have ended.
    pub(super) fn end_delays(&mut self) {
        // A claim that expired earlier goes first. The caller of `next_due_claim` advances again after each one.
        let limit = self.find_due().map_or(self.now, |(due, _)| due);
        self.backlog.advance(limit);
    }

    /// Makes a buried item ready again, with no failed attempts. `false`: it is not buried.
    pub(crate) fn unbury(&mut self, id: usize) -> bool {
        let is_buried = matches!(self.entries[id].stage, Stage::Buried);
        if is_buried {
            self.leave_stage(id);
            let entry = &mut self.entries[id];
            entry.set_failures(0, entry.last_error());
            entry.is_removed = false;
            self.schedule(id, self.now);
        }
        is_buried
    }

    pub(super) fn replace(&mut self, id: usize, item: Arc<Item<K, T>>) {
        let entry = &mut self.entries[id];
        entry.failures = None;
        entry.drops = 0;
        entry.is_periodic = false;
        let left = entry.item.options.group.filter(|old| Some(*old) != item.options.group);
        self.deferred.drop_later(mem::replace(&mut entry.item, item), None);
        left.into_iter().for_each(|group| self.leave_group(group, id));
    }

    /// Takes an item out of the set of its stage.
    pub(super) fn leave_stage(&mut self, id: usize) -> Stage<K> {
        let entry = &mut self.entries[id];
        let stage = mem::replace(&mut entry.stage, Stage::Ready);
        match &stage {
            Stage::Ready => self.backlog.remove_ready(entry.item.options.priority, entry.turn(id)),
            Stage::Delayed => {
                self.backlog.remove_delayed(entry.item.options.priority, entry.turn(id));
            }
            Stage::Blocked => {
                let group = entry.item.options.group.expect("only a group blocks");
                self.groups.remove_blocked(group, entry.place);
            }
            Stage::Claimed(claimed) => {
                self.claimed_count -= 1;
                self.dues.remove(claimed.due(), ClaimId { number: claimed.number, entry: id });
            }
            Stage::Buried => _ = self.buried.remove(&entry.place),
            Stage::NextRun => _ = self.next_runs.remove(&entry.place),
        }
        stage
    }

    /// Unblocks the next item of a group, if the entry was its head.
    #[inline(never)]
    pub(super) fn leave_group(&mut self, group: Group, id: usize) {
        self.advance_group(group, id);
        self.admit_to_group(group);
    }

    /// Does the same, but keeps the entry's share of the group's capacity from waiting producers.
    pub(super) fn advance_group(&mut self, group: Group, id: usize) {
        if let Some(next) = self.groups.advance(group, id) {
            self.schedule(next, self.entries[next].since.max(self.now));
        }
    }

    /// Reserves the free capacity of a group for the producers that wait for it.
    pub(super) fn admit_to_group(&mut self, group: Group) {
        self.group_producers.admit(group, self.groups.len(group), &mut self.wakes);
    }

    /// Removes an item that is in no stage any more.
    pub(super) fn remove(&mut self, id: usize) -> Entry<K, T> {
        let entry = self.entries.remove(id);
        if let Some(group) = entry.item.options.group {
            self.leave_group(group, id);
        }
        entry
    }

    /// Removes an item that is in no stage any more, and has it dropped when the lock is free.
    pub(super) fn discard(&mut self, id: usize) {
        let Entry { item, lease_key, .. } = self.remove(id);
        self.deferred.drop_later(item, lease_key);
    }

    /// Removes an item that no worker has. A claimed one stays until its claim ends, and longer unless it is periodic.
    pub(crate) fn remove_unclaimed(&mut self, id: usize) -> Option<Entry<K, T>> {
        if let Stage::Claimed(_) = self.entries[id].stage {
            self.entries[id].is_removed = true;
            return None;
        }
        self.leave_stage(id);
        Some(self.remove(id))
    }
}
