//! A group's link to other processes: its stored keys, and what a listing says about the other members.
//!
//! | lease | key after the prefix | value |
//! |---|---|---|
//! | a membership (seat) | `member/3` | `128 shards, even plan` |
//! | a shard | `7-of-128` | none, so moving a shard notifies nobody |
//!
//! Only the seats are polled. A different plan or key mapping needs a new value, which this version then rejects.

use core::str;

use super::error::MemberError;
use super::plan::PlanKind;
use crate::grantor::{Listed, Payload};
use crate::leases::{Connection, Grants, Query, Reply, Scope};
use crate::patterns::remote::{Poller, Sink};
use crate::sync::std_arc::{Arc, Weak};

/// The key of the lease on place 0, which the other places follow. A shard's key is its number, which is lower.
pub(super) const FIRST_PLACE_KEY: u64 = 1 << 32;

pub(super) struct Peers {
    pub(super) scope: Scope<u64>,
    pub(super) poller: Arc<Poller>,
    prefix: String,
    count: u64,
}

impl Peers {
    #[inline]
    pub(super) fn new(
        connection: Connection,
        prefix: String,
        count: u64,
        sink: Weak<dyn Sink>,
    ) -> Self {
        let stem = prefix.clone();
        let scope = Scope::new(connection.clone(), move |key: &u64| {
            match key.checked_sub(FIRST_PLACE_KEY) {
                Some(place) => format!("{stem}member/{place}"),
                None => format!("{stem}{key}-of-{count}"),
            }
        });
        let poller = Poller::new(connection, Query::Prefix(format!("{prefix}member/")), sink);
        Self { scope, poller, prefix, count }
    }

    /// Returns the value of a seat: everything that members must agree on.
    pub(super) fn layout(&self, kind: PlanKind) -> Payload {
        let plan = match kind {
            PlanKind::Rendezvous => "rendezvous",
            PlanKind::Even => "even",
        };
        Payload::new(1, format!("{} shards, {plan} plan", self.count).into_bytes())
    }

    /// Lists the seats and the shards.
    pub(super) fn list_all(&self) -> Reply<Grants> {
        self.scope.connection().query(Query::Prefix(self.prefix.clone()), None)
    }

    /// Returns the place of a grant, if it is a seat.
    pub(super) fn place(&self, grant: &Listed) -> Option<usize> {
        let place = grant.key.strip_prefix(&self.prefix)?.strip_prefix("member/")?;
        // Plans take memory for each place, so a stray key must not name an arbitrarily high one.
        place.parse::<u16>().ok().map(usize::from)
    }

    /// Returns the shard count of a grant's holder, if it differs from ours.
    pub(super) fn other_count(&self, grant: &Listed) -> Option<u64> {
        let count = match &grant.value {
            Some(layout) => str::from_utf8(layout).ok()?.split_once(' ')?.0,
            None => grant.key.rsplit_once("-of-")?.1,
        };
        count.parse().ok().filter(|count| *count != self.count)
    }

    /// Returns why a member with this layout cannot work beside the holder of a grant.
    pub(super) fn conflict(&self, grant: &Listed, layout: &Payload) -> Option<MemberError> {
        let member = grant.holder.clone();
        if let Some(theirs) = self.other_count(grant) {
            return Some(MemberError::ShardCount { ours: self.count, theirs, member });
        }
        (grant.value.as_deref()? != layout.bytes()).then_some(MemberError::Plan { member })
    }
}
