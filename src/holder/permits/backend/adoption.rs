//! Grants for the [readers and writers in the index](crate::holder::index::short_lock), and downgrades.

use super::pools::Address;
use super::shard::{NEVER, PermitRequest};
use super::table::PermitTable;
use crate::holder::common::role::Role;
use crate::holder::index::buckets::Spot;
use crate::holder::index::short_lock::ShortLock;
use crate::holder::state::Tenure;
use crate::holder::state::grant::Grant;
use crate::store::key::Key;

impl<K: Key> PermitTable<K> {
    /// Adds a grant to the key's pool for each lock in the index that conflicts with a counted request.
    #[inline(never)]
    pub(super) fn adopt_rivals(&self, own: &Tenure<K>, at: Address) {
        for rival in own.conflicting(Spot(at.hash.bits() as u32)) {
            let lock = rival.lease().lock().expect("a lock's index has no plain leases");
            if !lock.needs_adoption() {
                continue;
            }
            let (mut lookup, mut shard) = self.find(at, &own.key, true);
            let Some(reads) = lock.adopt((at.shard(), shard.grants.vacant_key() as u32)) else {
                continue;
            };
            let pool = lookup.or_insert(&mut shard, at, &own.key);
            let role = if reads { Role::Shared(0) } else { Role::Exclusive };
            let request = PermitRequest { id: rival.id(), role, term: NEVER, margin: 0 };
            shard.grant(pool, request, 0).expect("each conflicting grant has waited for this one");
        }
    }

    pub(super) fn release_lock(&self, lock: &ShortLock) {
        // SAFETY: a lease keeps its index alive, and is released once.
        let clear = || unsafe { lock.cell.clear() };
        let Some((number, index)) = lock.release() else { return clear() };
        self.update(number, |shard, now, deferred| {
            let pool = shard.remove(index as usize);
            shard.serve(pool, now, deferred);
            // Before the deferred calls, which may panic or ask for the key.
            clear();
        });
    }

    /// Makes a writer a reader, and grants the readers at the head of its queue.
    pub(super) fn downgrade_grant(&self, lease: &Grant) {
        // SAFETY: the caller has the cell, and a lease keeps its index alive.
        let share = || lease.lock().inspect(|lock| unsafe { lock.cell.share() });
        let entry = || Some(lease.permit().entry).map(|it| (it.shard, it.index));
        let Some((number, index)) = lease.lock().map_or_else(entry, ShortLock::downgrade) else {
            share();
            return;
        };
        self.update(number, |shard, now, deferred| {
            shard.downgrade(index as usize, now, deferred);
            // Only now, or a reader could enter the index, and be adopted into a pool that still has a writer.
            share();
        });
    }
}
