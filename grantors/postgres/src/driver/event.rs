//! What wakes the driver's thread.

use crate::link::News;

pub(crate) enum Event {
    /// The queue has a new request.
    Submitted,
    News(News),
    /// The leases are gone.
    Close,
}
