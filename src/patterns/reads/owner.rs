//! Follows which holder has a key in any process, for redirects.

use crate::grantor::Listed;
use crate::id::Token;
use crate::leases::{Connection, Query};
use crate::patterns::remote::{Listing, Poller, Sink};
use crate::sync::Lock;
use crate::sync::std_arc::{Arc, Weak};

pub(super) struct RemoteOwner {
    connection: Connection,
    pub(super) poller: Arc<Poller>,
    /// Keeps the grants of the key pinned.
    _pinned: Box<dyn Send + Sync>,
    /// The grant that was last seen, and the tick from which that is too old.
    seen: Lock<Option<(Listed, u64)>>,
}

impl RemoteOwner {
    pub(super) fn new(connection: Connection, key: String) -> Arc<Self> {
        Arc::new_cyclic(|own: &Weak<Self>| Self {
            connection: connection.clone(),
            _pinned: connection.pin_grants(key.clone()),
            poller: Poller::new(connection, Query::Key(key), own.clone()),
            seen: Lock::new(None),
        })
    }

    /// Returns the holder's name, if its grant is later than the local one that has `ended`.
    pub(super) fn later_than(&self, ended: Option<Token>) -> Option<Arc<str>> {
        let now = self.connection.leases().now();
        let seen = self.seen.lock();
        let current =
            seen.as_ref().filter(|(grant, until)| now < *until && Some(grant.token) > ended);
        let name = current.map(|(grant, _)| grant.holder.clone());
        drop(seen);
        if name.is_none() {
            // The grantor sends no notices for plain leases, and the reader is likely to retry.
            self.poller.notify();
        }
        name
    }
}

impl Sink for RemoteOwner {
    fn apply(self: Arc<Self>, listing: &Listing) {
        *self.seen.lock() =
            listing.grants.first().map(|grant| (grant.clone(), listing.valid_until));
    }
}
