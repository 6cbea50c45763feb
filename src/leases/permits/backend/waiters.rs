//! The requests that wait in a shard.

use crate::collections::slots::Slots;
use crate::id::HolderId;
use crate::leases::common::role::Role;
use crate::wait_queue::{Entry, Request, Store, to_index};

/// What a request asks for. Times are in ticks.
#[derive(Clone, Copy)]
pub(super) struct PermitRequest {
    pub(super) id: HolderId,
    pub(super) role: Role,
    pub(super) term: u64,
    pub(super) margin: u64,
}

#[derive(Clone, Copy)]
pub(super) struct PermitWaiter {
    pub(super) request: PermitRequest,
    pub(super) semaphore: usize,
    pub(super) since: u64,
}

/// Names the grant that a waiter was offered. That may expire before the waiter runs.
#[derive(Clone, Copy)]
pub(super) struct Offer {
    pub(super) index: usize,
    pub(super) serial: u64,
}

impl Request for PermitWaiter {
    type Grant = Offer;
    /// Like the shard's grants, a burst of waiters is freed in chunks.
    type Store = Slots<Entry<Self>>;

    #[inline(always)]
    fn granted_for(&self) -> u64 {
        self.request.term
    }
}

type PermitSlot = Entry<PermitWaiter>;

impl Store<PermitWaiter> for Slots<PermitSlot> {
    #[inline(always)]
    fn insert(&mut self, entry: impl FnOnce() -> PermitSlot) -> u32 {
        to_index(self.insert_with(entry))
    }

    #[inline(always)]
    fn get(&self, index: u32) -> Option<&PermitSlot> {
        self.get(index as usize)
    }

    #[inline(always)]
    fn get_mut(&mut self, index: u32) -> Option<&mut PermitSlot> {
        self.get_mut(index as usize)
    }

    #[inline(always)]
    fn remove(&mut self, index: u32) -> PermitSlot {
        self.remove(index as usize)
    }
}
