//! The first attempt of a request made through `Leases`.
//!
//! It decides as [`Engine::acquire`] does, for a caller behind a dynamic call: the term is in ticks already, the handle
//! is written in place, and a request that will queue anyway does not pay for the details of a rejection.

use core::hash::BuildHasher;
use core::mem::{ManuallyDrop, MaybeUninit};

use crate::clock::Clock;
use crate::engine::state::Engine;
use crate::error::TryAcquireError;
use crate::id::HolderId;
use crate::store::handle::Handle;
use crate::store::hash::Hash;
use crate::store::key::Key;
use crate::store::slot::{Slot, cold_path};
use crate::store::slot_ref::SlotRef;
use crate::waiting::waiters::Request;

/// The result of a first attempt.
#[derive(Clone, Copy)]
pub(crate) enum FirstTry {
    /// The lease was written to the caller's cell.
    Granted,
    /// The resource appears to be held. This is a hint, and was not counted as a rejection.
    Busy,
    /// The error was written to the caller's cell.
    Rejected,
    /// Nothing was tried, for example because the sweeper is not running yet.
    Skipped,
}

/// What a first attempt writes. With the tag apart, that is returned in a register.
#[repr(C)]
pub(crate) union Answer<K> {
    pub(crate) lease: ManuallyDrop<Handle<K>>,
    pub(crate) error: TryAcquireError,
}

impl<K: Key, S: BuildHasher, C: Clock> Engine<K, S, C> {
    #[inline(always)]
    pub(crate) fn first_try(
        &self,
        key: &K,
        holder: HolderId,
        ticks: u64,
        cell: &mut MaybeUninit<Answer<K>>,
    ) -> FirstTry {
        if !self.sweeper_thread.is_started() || !self.passes_gate(ticks) {
            return FirstTry::Skipped;
        }
        let hash = Hash::of(&self.hasher, key);
        let page = self.peek(hash);
        let now = Slot::<K>::can_peek().then(|| self.clock.now());
        if let Some(now) = now {
            if let Some((index, slot, word)) = page.peek(hash, key) {
                if slot.is_grantable(word) {
                    let found = SlotRef { page, slot, index, word };
                    if let Some(lease) =
                        self.grant_peeked(found, hash, Request { holder, ticks, now })
                    {
                        cell.write(Answer { lease: ManuallyDrop::new(lease) });
                        return FirstTry::Granted;
                    }
                } else if word.is_held_at(page.time(now)) || word.is_waited() {
                    return FirstTry::Busy;
                }
            }
            cold_path();
        }
        self.first_try_pinned(hash, key, (holder, ticks), now, cell)
    }

    #[inline(never)]
    fn first_try_pinned(
        &self,
        hash: Hash,
        key: &K,
        (holder, ticks): (HolderId, u64),
        now: Option<u64>,
        cell: &mut MaybeUninit<Answer<K>>,
    ) -> FirstTry {
        match self.acquire_pinned(hash, key, holder, ticks, now) {
            Ok(lease) => {
                cell.write(Answer { lease: ManuallyDrop::new(lease) });
                FirstTry::Granted
            }
            Err(error) => {
                cell.write(Answer { error });
                FirstTry::Rejected
            }
        }
    }
}
