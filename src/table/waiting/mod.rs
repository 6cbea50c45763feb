//! How the table finds the [wait queue](crate::wait_queue) of a resource.
//!
//! [`engine::wait`](crate::table::engine::wait) joins a queue, and [`engine::hand_over`](crate::table::engine::hand_over)
//! serves it. A thread that meets no *waited* lease never takes the lock of the queues.

pub(crate) mod locked;
pub(crate) mod queues;
