//! The FIFO queue in which requests wait for a resource, and the rules of waiting.
//!
//! The index, the table and permits each keep a [`WaitQueue`] for every resource that is waited for, and the entries of all
//! queues under one lock in one [`Waiters`]. An owner only finds the queue and makes the grant. This is plain data: nothing
//! here locks, or clones, wakes or drops a waker. Wakers are returned, and the owner uses them after its unlock.
//!
//! ```text
//! push --> queued --+-- offer ------------------> Ok(grant) --------+--> collect
//!                   '-- remove, or skip in next --> Err(NotGranted) --'
//! ```
//!
//! # Offers
//!
//! When the resource is free, the owner asks for the [`next`](WaitQueue::next) waiter, and [offers](WaitQueue::offer) it the
//! resource. That waiter is the *heir*, and [collects](Waiters::collect) the grant in its next poll. The lease runs from the
//! offer, so an offer that is not collected *lapses* like any lease. A lock has no term, so its offers never lapse.
//!
//! # Timeouts
//!
//! A timeout limits the wait for an offer, and not for the poll. The task may be late, or never run again. So a sweep
//! *withdraws* a waiter that is still [queued](Waiters::queued), and leaves an heir its offer.
//! The waiter may have gone by then. Its [`Ticket`] has a serial number, so it matches no later one.
//!
//! # Stalled waiters
//!
//! A waiter whose executor has blocked lets its offer lapse, which costs one lease. So would each other waiter of that
//! executor. A queue cannot tell those from healthy waiters, so it asks:
//!
//! 1. When an offer lapses, the queue begins a [roll call](WaitQueue::call_roll): it wakes all its waiters.
//! 2. A poll [stores the waker again](WaitQueue::park), and so answers. That waiter keeps its place.
//! 3. A waiter that has not answered is *due* shortly before a lease granted at the roll call would end. An offer to it
//!    lapses then. After that it is skipped, and asks again if it ever runs.
//!
//! A lease is granted for 1.25 terms. So all waiters that stall together cost 1.25 terms for the first offer, and 1.125 for
//! the rest.
//!
//! An executor that is less than a term behind lets no offer lapse, and causes no roll call. A roll call could itself put it
//! that far behind, and so cause the next one. To prevent that, none begins while answers still arrive, or for an eighth of
//! a term afterwards. That wait raises the worst case to 2.5 terms, counted from the last answer.
//!
//! The job queue finds its waiters by worker too, and the queue of a remote lease is at the grantor. So those have their own
//! maps of waiters, and use only [`Signal`] and [`RollCalls`].
#![cfg_attr(
    not(feature = "distributed"),
    allow(dead_code, unused_imports, reason = "each kind of wait uses only a part")
)]

mod queue;
mod signal;
mod store;
mod waiters;

pub(crate) use queue::{Dequeued, MaxWaiters, WaitQueue};
pub(crate) use signal::{RollCalls, Signal};
pub(crate) use store::DenseStore;
pub(crate) use waiters::{
    Entry, NotGranted, Parked, Place, Polled, Request, Store, Ticket, Waiters, to_index,
};
