//! The input of the driver thread.

use super::call::Call;
use super::queue::Entry;
use crate::link::News;

/// What the thread waits for.
pub(crate) enum Event<K> {
    Request(Entry<K>),
    Call(Call),
    News(News),
    /// The leases are gone.
    Close,
}
