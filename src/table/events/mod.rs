//! Reports of leases that ended, for one listener and any number of subscriptions.
//!
//! A table reports nothing unless it has a listener or a subscription. Then the end of each lease is reported once, by
//! the thread that ended the lease: the sweeper's, that of its holder, that of the next one, or one that revoked the
//! lease.

pub(crate) mod backpressure;
pub(crate) mod calling;
pub(crate) mod ended;
pub(crate) mod hub;
pub(crate) mod recipient;
pub(crate) mod subscription;
