//! Keeps the state of a connection in the process that opened it.
//!
//! A forked child has a copy of each lease, but the parent still renews and releases the grant, and only the parent learns
//! of its end. So the child treats those leases as lost, and sends nothing to the grantor.

use core::ops::DerefMut;

use super::state::RemoteState;
use crate::clock::TickRate;
use crate::sync::Lock;
use crate::threads::fork::{self, PerProcess};

pub(super) struct OwnState<K> {
    /// The [process](fork::process) that opened the connection.
    process: u64,
    rate: TickRate,
    states: PerProcess<Lock<RemoteState<K>>>,
}

impl<K> OwnState<K> {
    pub(super) fn new(rate: TickRate) -> Self {
        fork::watch();
        let own = Self { process: fork::process(), rate, states: PerProcess::new() };
        // Create the state now, so that no two threads race for that.
        drop(own.lock());
        own
    }

    /// Returns whether this is the copy in a forked child.
    #[inline]
    pub(super) fn is_inherited(&self) -> bool {
        self.process != fork::process()
    }

    /// Locks the state. A child gets an empty one, so it has nothing to renew or release, and never waits for a lock
    /// that a thread of its parent held.
    pub(super) fn lock(&self) -> impl DerefMut<Target = RemoteState<K>> {
        self.states.get_or_init(|| Lock::new(RemoteState::new(self.rate))).lock()
    }
}
