//! A watcher that knows the registry only from the changes that it receives, and checks that they fit together.

use leasehold::Cause;
use leasehold::registry::{Change, Changes, Entry, Event, Registry};

use crate::support::vec_map::VecMap;

/// What a watcher knows about an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) value: u64,
    pub(crate) token: u64,
    pub(crate) is_overdue: bool,
}

pub(crate) struct Watcher {
    changes: Changes<Change<u64, u64>>,
    pub(crate) known: VecMap<u64, Known>,
    /// The number of the last change.
    pub(crate) number: u64,
    pub(crate) missed: u64,
    /// The highest token of each key, and the causes of the leases that ended.
    pub(crate) tokens: VecMap<u64, u64>,
    pub(crate) ends: VecMap<(u64, u64), Cause>,
    is_new: bool,
}

fn known(entry: &Entry<u64, u64>, is_overdue: bool) -> Known {
    Known { value: *entry.value(), token: entry.lease().token().get(), is_overdue }
}

impl Watcher {
    pub(crate) fn new(registry: &Registry<u64, u64>, max_unread: usize) -> Self {
        Self {
            changes: registry.watch().max_unread(max_unread),
            known: VecMap::new(),
            number: 0,
            missed: 0,
            tokens: VecMap::new(),
            ends: VecMap::new(),
            is_new: true,
        }
    }

    /// Receives at most `most` changes. Returns whether there are no more.
    pub(crate) fn receive(&mut self, most: usize) -> bool {
        for _ in 0..most {
            let Some(change) = self.changes.try_recv() else { return true };
            self.apply(change);
        }
        false
    }

    fn apply(&mut self, change: Change<u64, u64>) {
        let before = self.number;
        self.number = change.number;
        if let Event::Snapshot { entries, missed } = change.event {
            assert_eq!(
                self.number,
                before + if self.is_new { self.number - before } else { missed }
            );
            self.missed += missed;
            self.is_new = false;
            let lost = |entry: &Entry<u64, u64>| entry.lease().check().is_err();
            self.known = entries.iter().map(|it| (*it.key(), known(it, lost(it)))).collect();
            assert_eq!(self.known.len(), entries.len(), "one entry for a key");
            return;
        }
        assert_eq!(self.number, before + 1, "no change is left out");
        match change.event {
            Event::Set(entry) => {
                let (key, new) = (*entry.key(), known(&entry, false));
                match self.known.insert(key, new) {
                    // The same owner, with another value.
                    Some(old) => assert!(old.token == new.token && !old.is_overdue),
                    None => {
                        let last = self.tokens.insert(key, new.token);
                        assert!(last.is_none_or(|last| last < new.token), "owners come in order");
                    }
                }
            }
            Event::Overdue(entry) => {
                let old = self.known.insert(*entry.key(), known(&entry, true));
                assert_eq!(old, Some(known(&entry, false)));
            }
            Event::Removed(entry, cause) => {
                let old = self.known.remove(entry.key()).expect("it was there");
                assert_eq!(old, known(&entry, old.is_overdue));
                assert!(!old.is_overdue || cause == Cause::Expired);
                assert_eq!(self.ends.insert((*entry.key(), old.token), cause), None);
            }
            other => panic!("{other:?}"),
        }
    }

    /// Checks that there can be no more changes.
    pub(crate) fn assert_over(&mut self) {
        self.receive(usize::MAX);
        assert!(self.changes.recv().is_none() && self.known.is_empty());
    }
}
