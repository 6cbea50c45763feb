//! What a table does for its permit table, which keeps permits and shared leases outside it.
//!
//! All `Leases` of a table share one permit table. Where plain leases have the table's tokens, it draws from
//! incarnations of its own, and buries the slot of the key, so that the next plain lease gets a later incarnation.

use core::any::Any;
use core::hash::BuildHasher;
use core::task::Waker;

use crate::clock::Clock;
use crate::id::Token;
use crate::key::Key;
use crate::sync::std_arc::Arc;
use crate::table::engine::state::Engine;
use crate::table::store::hash::Hash;
use crate::table::store::slot;
use crate::table::store::word::{STAMP_MAX, token_bits, token_parts};

/// A table without its hasher and clock in the type.
pub(crate) trait PermitHost<K>: Send + Sync {
    /// Returns the permit table. If there is none, `create` makes it, with a waker for when the table closes.
    fn permit_table(
        &self,
        create: &dyn Fn() -> (Arc<dyn Any + Send + Sync>, Waker),
    ) -> Arc<dyn Any + Send + Sync>;

    fn hash(&self, key: &K) -> Hash;

    /// Returns a token above all that keys with this hash have had. Runs no user code.
    fn draw_token(&self, hash: Hash) -> Token;

    /// Makes the key's later plain leases have tokens above `token`. Does nothing while a plain lease is held or awaited.
    fn raise_tokens(&self, hash: Hash, key: &K, token: Token);
}

impl<K: Key, S: BuildHasher + Send + Sync, C: Clock> PermitHost<K> for Engine<K, S, C> {
    fn permit_table(
        &self,
        create: &dyn Fn() -> (Arc<dyn Any + Send + Sync>, Waker),
    ) -> Arc<dyn Any + Send + Sync> {
        let mut known = self.permit_table.lock();
        known.as_ref().and_then(|(permits, _)| permits.upgrade()).unwrap_or_else(|| {
            let (permits, on_close) = create();
            *known = Some((Arc::downgrade(&permits), on_close));
            permits
        })
    }

    fn hash(&self, key: &K) -> Hash {
        Hash::of(&self.hasher, key)
    }

    fn draw_token(&self, hash: Hash) -> Token {
        let shard = self.shard(hash);
        let mut last = shard.counters.permit_token.lock();
        let (incarnation, stamp) = token_parts(*last);
        // An incarnation lasts until its stamps run out, or an inserted key draws a later one.
        let is_current =
            (1..STAMP_MAX).contains(&stamp) && shard.counters.incarnations.last() == incarnation;
        let fresh = if is_current { None } else { shard.incarnation() };
        *last = fresh.map_or(last.saturating_add(1), |incarnation| token_bits(incarnation, 1));
        Token::new(*last).expect("it is at least 1")
    }

    fn raise_tokens(&self, hash: Hash, key: &K, token: Token) {
        let pinned = self.pin();
        let ctx = self.ctx(self.clock.now(), &pinned);
        while let Some(found) = self.shard(hash).find(hash, key, &ctx) {
            let (slot, word) = (found.slot, found.word);
            let is_later = slot::token(slot.identity(), word.stamp()) > token;
            if is_later || word.is_leased() || word.is_waited() {
                return;
            }
            if slot.transition(word, word.buried(found.page.time(ctx.now), None)).is_ok() {
                return;
            }
        }
    }
}
