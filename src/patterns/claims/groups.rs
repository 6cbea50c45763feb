//! Ordering groups. Only a group's first item, its *head*, is ready, delayed or claimed. The others are blocked.

use core::num::NonZeroU64;
use std::collections::{BTreeMap, HashMap};

use crate::store::hasher::DefaultHashBuilder;

/// The hash of a group's name.
pub(super) type Group = NonZeroU64;

#[derive(Default)]
pub(super) struct Groups {
    heads: HashMap<Group, usize, DefaultHashBuilder>,
    /// The blocked entries, by group and place.
    blocked: BTreeMap<(Group, u64), usize>,
}

impl Groups {
    pub(super) fn blocked_count(&self) -> usize {
        self.blocked.len()
    }

    /// Returns whether the entry is its group's head, which it becomes if there is none. Otherwise it is now blocked.
    pub(super) fn admit(&mut self, group: Group, place: u64, id: usize) -> bool {
        let is_head = *self.heads.entry(group).or_insert(id) == id;
        if !is_head {
            self.blocked.insert((group, place), id);
        }
        is_head
    }

    pub(super) fn remove_blocked(&mut self, group: Group, place: u64) {
        self.blocked.remove(&(group, place));
    }

    /// If the entry is its group's head, removes it and returns the next entry, which the caller admits.
    pub(super) fn advance(&mut self, group: Group, id: usize) -> Option<usize> {
        self.heads.get(&group).filter(|head| **head == id)?;
        self.heads.remove(&group);
        let next = *self.blocked.range((group, 0)..=(group, u64::MAX)).next()?.0;
        self.blocked.remove(&next)
    }

    /// Returns the blocked entries in the order of their arrival.
    pub(super) fn into_blocked(self) -> Vec<usize> {
        let mut blocked = Vec::from_iter(self.blocked);
        blocked.sort_unstable_by_key(|((_, place), _)| *place);
        blocked.into_iter().map(|(_, id)| id).collect()
    }
}
