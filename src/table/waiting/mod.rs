//! The queues of waiters: first come, first served.
//!
//! A thread that finds a resource held joins the resource's queue, and marks the lease's word as *waited*, both under
//! the lock of the shard's queues. A lease whose word is marked is ended under that lock too, and granted to the first
//! in the queue by the same compare-exchange. A thread that never meets a marked word never takes the lock.
//!
//! These are the queues alone. What is done with them is in [`engine::wait`](crate::table::engine::wait) and
//! [`engine::hand_over`](crate::table::engine::hand_over).

pub(crate) mod locked;
pub(crate) mod queues;
