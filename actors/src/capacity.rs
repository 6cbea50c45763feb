//! Enforces `max_actors` with two semaphores of that size.
//!
//! An evicted instance still has to run `on_stop`, but the sender that evicts it needs a decision at once. So the right
//! to run and the running itself are counted apart:
//!
//! | | Entitles | Is taken | Is given up |
//! |---|---|---|---|
//! | a [`Ticket`] | a mailbox to accept messages | by a sender, which never waits | to an eviction, or with the mailbox |
//! | a [`Place`] | an instance to start | by its task, which waits in FIFO order | when the instance has ended |
//!
//! A mailbox with a ticket is sure of a place. There are as many places as tickets, so for each task that waits, an
//! evicted instance has a place and no ticket. Its lease bounds its `on_stop`. The task takes any place that becomes free
//! first.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) struct Capacity {
    limit: usize,
    tickets: Arc<Semaphore>,
    places: Arc<Semaphore>,
}

/// The right to a [`Place`], now or once an evicted instance has ended.
pub(crate) struct Ticket {
    _permit: OwnedSemaphorePermit,
}

/// Counts an instance towards the limit.
pub(crate) struct Place {
    _permit: OwnedSemaphorePermit,
}

impl Capacity {
    pub(crate) fn new(max_actors: usize) -> Self {
        let limit = max_actors.min(Semaphore::MAX_PERMITS);
        let tickets = Arc::new(Semaphore::new(limit));
        let places = Arc::new(Semaphore::new(limit));
        Self { limit, tickets, places }
    }

    pub(crate) fn try_ticket(&self) -> Option<Ticket> {
        let permit = self.tickets.clone().try_acquire_owned().ok()?;
        Some(Ticket { _permit: permit })
    }

    pub(crate) fn try_place(&self) -> Option<Place> {
        let permit = self.places.clone().try_acquire_owned().ok()?;
        Some(Place { _permit: permit })
    }

    pub(crate) async fn place(&self) -> Place {
        let permit = self.places.clone().acquire_owned().await;
        Place { _permit: permit.expect("the semaphore is never closed") }
    }

    /// Returns the number of instances that have a place.
    pub(crate) fn running(&self) -> usize {
        self.limit - self.places.available_permits()
    }
}
