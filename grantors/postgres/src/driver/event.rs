//! The input of the driver thread.

use std::sync::Arc;

use leasehold::grantor::List;

use super::queue::Entry;
use crate::link::News;

/// What the thread waits for.
pub(crate) enum Event<K> {
    Request(Entry<K>),
    /// A request for a listing, with its prefix.
    List(Arc<str>, List<K>),
    News(News),
    /// The leases are gone.
    Close,
}
