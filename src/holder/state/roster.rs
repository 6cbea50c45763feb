//! The list of a holder's requests and leases, with an id for each.

use slab::Slab;

use crate::id::HolderId;

/// The requests of a holder, and the leases that it has. This is plain data under a lock: the caller drops what is
/// taken out when the lock is free.
pub(crate) struct Roster<T> {
    requests: Slab<T>,
    /// The ids of the requests, by their indices. Two requests that exist at the same time have different ids, so the
    /// table never takes one for the other. When a request is over, the next one with its index has its id.
    ids: Vec<HolderId>,
    /// No requests are added from now on.
    is_closed: bool,
}

impl<T: Clone> Roster<T> {
    pub(crate) fn new() -> Self {
        Self { requests: Slab::new(), ids: Vec::new(), is_closed: false }
    }

    /// Adds a request, and returns its index. `None`: the roster is closed.
    pub(crate) fn add(&mut self, request: T) -> Option<usize> {
        (!self.is_closed).then(|| self.requests.insert(request))
    }

    /// Returns the id for an index, and whether it is new.
    pub(crate) fn id(&mut self, index: usize) -> (HolderId, bool) {
        let is_new = index == self.ids.len();
        if is_new {
            self.ids.push(HolderId::mint());
        }
        (self.ids[index], is_new)
    }

    /// Removes a request. The caller drops it when the lock is free.
    pub(crate) fn remove(&mut self, index: usize) -> T {
        self.requests.remove(index)
    }

    pub(crate) fn get(&self, index: usize) -> Option<&T> {
        self.requests.get(index)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.requests.iter().map(|(_, request)| request)
    }

    /// Closes the roster: no requests are added from now on.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Returns the ids, by the indices of the requests that use them.
    pub(crate) fn ids(&self) -> &[HolderId] {
        &self.ids
    }
}
