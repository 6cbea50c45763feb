//! Events for the [`tracing`](https://docs.rs/tracing) crate, with the feature of that name.
//!
//! | event | level | when |
//! |---|---|---|
//! | `a lease expired` | warn | a sweep or a request finds it, also if the worker never comes back |
//! | `a lease was released after it had expired` | warn | the worker comes back: its work may have been done twice |
//! | `a lease is being revoked` | info | [`Leases::revoke`](crate::Leases::revoke) |
//! | `a lease was lost` | info | it ends because it was revoked or taken over, or its holder was ended |
//! | `holders wait for each other` | warn | a request begins to wait, and closes a circle that a search of 256 requests finds |
//!
//! The fields are `holder`, `key` (if it is text, a path or a common integer), `token` and `cause`. A circle is one of
//! holders: if tasks share a holder, the one that has a lease need not be the one that waits. As that is common on
//! one key, the search does not follow a request for a key that its own holder has. There is no event for a grant, a
//! renewal or a release in time.

use core::ptr;
use core::time::Duration;
use std::collections::{HashMap, VecDeque};

use tracing::{info, warn};

use crate::counters::stripes::Stripes;
use crate::id::{HolderId, Token};
use crate::key::Key;
use crate::key::text::text_of;
use crate::leases::common::error::Cause;
use crate::leases::common::role::Role;
use crate::leases::index::lease::Ending;
use crate::leases::state::grant::{Apart, Grant};
use crate::leases::state::holder::{HolderState, Tenure};
use crate::leases::state::leases::LeasesState;
use crate::leases::state::roster::IfClaimed;
use crate::monitor::wait_graph::{Resource, deadlocks};
use crate::sync::std_arc::Arc;
use crate::table::events::ended::{Causes, EndCause, EndEvent};
use crate::table::events::hub::Hub;
use crate::table::events::recipient::{Observer, Recipient};
use crate::threads::log;

/// The target of the events. Subscribers filter by it, so it does not follow the module's path.
const TARGET: &str = "leasehold::holder::state::tenure::trace";

/// The first four events of the table above.
pub(crate) enum Event {
    Expired,
    Overrun,
    Revoked { grace: Duration },
    Lost(Cause),
}

impl Event {
    fn emit(self, holder: Option<Arc<str>>, key: Option<String>, token: Option<Token>) {
        log::emit(Box::new(move || {
            let (holder, token) = (holder.as_deref(), token.map(Token::get));
            match self {
                Self::Expired => warn!(target: TARGET, holder, key, token, "a lease expired"),
                Self::Overrun => {
                    warn!(target: TARGET, holder, key, token, "a lease was released after it had expired");
                }
                Self::Revoked { grace } => {
                    info!(target: TARGET, holder, key, token, ?grace, "a lease is being revoked");
                }
                Self::Lost(cause) => {
                    info!(target: TARGET, holder, key, token, %cause, "a lease was lost");
                }
            }
        }));
    }
}

impl<K: Key> LeasesState<K> {
    /// Subscribes to the leases that expire, to emit an event for each.
    pub(crate) fn trace_expirations(self: &Arc<Self>, events: &Hub<K>, stripes: &Stripes) {
        let causes = Causes::of(EndCause::Expired);
        events.register(Recipient::observer(Arc::<Self>::downgrade(self), causes), stripes);
    }
}

impl<K: Key> Observer<K> for LeasesState<K> {
    /// Emits an event for a lease that expired, unless it was revoked before.
    fn observe(&self, ended: &EndEvent<K>) {
        let tenure = ended.holder.and_then(|id| self.plain_by_id(id, &ended.key));
        let holder = tenure.as_ref().map(|it| it.holder.name.to_shared());
        let tenure = tenure
            .filter(|it| it.granted().is_some_and(|it| it.token_in_table() == Some(ended.token)));
        if tenure.as_ref().is_some_and(Tenure::is_revoked) {
            // Its grace is over: it ends as revoked.
            return;
        }
        // With an index, a lease has its token only once its request has collected it.
        let token =
            tenure.map(|it| it.lease().token()).or(self.index.is_none().then_some(ended.token));
        Event::Expired.emit(holder, text_of(&ended.key), token);
    }
}

/// Emits an event for the end of a lease that was neither released nor expired. The table reports those that
/// expire, if it has them.
pub(crate) fn loss<K: Key>(tenure: &Tenure<K>, cause: Cause) {
    // The process that holds a lease reports its loss, not those that observe it.
    let is_unshared = matches!(tenure.lease(), Grant::Apart(Apart::Unshared { .. }));
    let is_shadow = || matches!(cause, Cause::Gone | Cause::Unreachable) && is_unshared;
    let has_expired = match cause {
        Cause::Expired => !matches!(tenure.lease(), Grant::Table(_)) && !tenure.is_indexed(),
        // The grantor's promise has expired.
        Cause::Unreachable => tenure.lease().as_remote().is_some(),
        _ => false,
    };
    if has_expired {
        emit(tenure, Event::Expired);
    }
    if !matches!(cause, Cause::Released | Cause::Expired) && !is_shadow() {
        emit(tenure, Event::Lost(cause));
    }
}

/// Emits an event for an indexed lease that expired and was released before a scan reclaimed it, which would have.
pub(crate) fn indexed_expiry<K: Key>(tenure: &Tenure<K>) {
    let ending = tenure.lease().indexed().and_then(|indexed| indexed.ending());
    if ending == Some(Ending::Released) && tenure.cause() == Some(Cause::Expired) {
        emit(tenure, Event::Expired);
    }
}

/// Emits an event for a lease. It has no token unless its request has collected it.
pub(crate) fn emit<K: Key>(tenure: &Tenure<K>, event: Event) {
    let token = tenure.granted().map(|lease| lease.token());
    event.emit(Some(tenure.holder.name.to_shared()), text_of(&tenure.key), token);
}

/// A search for a deadlock follows at most so many requests, so that queueing takes constant time.
const SEARCH_MAX: usize = 256;

impl<K: Key> HolderState<K> {
    /// Returns a request of this holder by its id, if it waits.
    fn waiter(&self, id: HolderId) -> Option<Tenure<K>> {
        self.leases.tenure(id).filter(|it| it.is_asking() && it.holder.family() == self.family())
    }

    fn add_wait(&self, id: HolderId) {
        let mut waits = self.waits().lock();
        waits.ids.push(id);
        if waits.ids.len() > waits.prune_at {
            let mut ids = waits.ids.clone();
            ids.sort_unstable();
            ids.dedup();
            // Dropping a reference may drop a key, so they outlive the lock.
            let found: Vec<_> =
                ids.into_iter().filter_map(|id| self.leases.rosters.get(id)).collect();
            waits.ids = found.iter().filter(|it| it.is_asking()).map(Tenure::id).collect();
            waits.prune_at = 2 * waits.ids.len() + 8;
            drop(waits);
        }
    }

    /// Returns the ids of the newest requests that may be waiting.
    fn newest_waits(&self, limit: usize) -> Vec<HolderId> {
        self.waits.get().map_or_else(Vec::new, |waits| {
            waits.lock().ids.iter().rev().take(limit).copied().collect()
        })
    }
}

/// Emits an event if this request, which begins to wait, closes a circle of holders that wait for each other.
pub(crate) fn deadlock<K: Key>(tenure: &Tenure<K>) {
    // Do not ask `tracing::enabled!` first. It is false if only a `log` logger listens, and a per-layer filter
    // applies its verdict to the thread's next event, which would be the application's.

    // Of readers and writers, only those of a `KeyedRwLock` are counted. They all have one holder.
    if tenure.role() != Role::Plain && tenure.counted().is_some() {
        return;
    }
    // First, so that of two requests that close a circle at once, at least one finds the other.
    tenure.holder.root().add_wait(tenure.id());
    let Some(cycle) = find_cycle(tenure) else { return };
    let steps = cycle.iter().zip(cycle.iter().cycle().skip(1));
    let texts = steps.map(|(waiter, next)| {
        let key = text_of(&waiter.key).unwrap_or_else(|| "a resource".to_owned());
        format!("{} waits for {key}, which {} has", &*waiter.holder.name, &*next.holder.name)
    });
    let circle = texts.collect::<Vec<_>>().join("; ");
    let holder = tenure.holder.name.to_shared();
    log::emit(Box::new(move || {
        warn!(target: TARGET, holder = &*holder, circle, "holders wait for each other");
    }));
}

/// Returns the id of the request that has a key in the index.
fn holder_in_index<K: Key>(leases: &LeasesState<K>, key: &K) -> Option<HolderId> {
    let hash = leases.index.as_ref()?.hash(key);
    Some(leases.occupant_of(key, hash, IfClaimed::Ignore)?.tenure.id())
}

/// Returns the ids of the requests that have the key for which a request waits, or `None` if a permit has more than `limit`.
fn owner_ids<K: Key>(request: &Tenure<K>, limit: usize) -> Option<Vec<HolderId>> {
    let leases = &request.holder.leases;
    if request.role() != Role::Plain {
        let ids = request.holder.backend().holders(request, limit + 1);
        return (ids.len() <= limit || !is_permit(request)).then_some(ids);
    }
    let id = holder_in_index(leases, &request.key)
        .or_else(|| leases.local()?.inspect(&request.key)?.holder);
    Some(vec![id?])
}

fn is_permit<K: Key>(tenure: &Tenure<K>) -> bool {
    matches!(tenure.role(), Role::Permit(_))
}

/// Searches breadth first for a deadlock that leads from this request back to its holder. Returns its requests.
fn find_cycle<K: Key>(tenure: &Tenure<K>) -> Option<Vec<Tenure<K>>> {
    // 1. Collect the waits that this one depends on. Its holder has the number 0, and no other wait.
    let mut search = Search {
        numbers: HashMap::from([(tenure.holder.family(), Some(0))]),
        requests: VecDeque::from([(tenure.clone(), 0)]),
        requests_left: SEARCH_MAX,
        owners_left: SEARCH_MAX,
    };
    let mut resources = Vec::new();
    while let Some((request, waiter)) = search.requests.pop_front() {
        resources.extend(search.resource(request, waiter));
    }

    // 2. Usually, none leads back.
    resources.iter().find(|resource| resource.holders[0] == 0)?;

    // 3. A permit on the way may still come from another of its holders.
    let cycles = deadlocks(search.numbers.len(), &resources);
    let cycle = cycles.first().filter(|cycle| cycle[0].0 == 0)?;
    Some(cycle.iter().map(|&(_, request)| request.clone()).collect())
}

/// The state of [`find_cycle`].
struct Search<K: Key> {
    /// The holders that were found, by family. Only those that wait have a number.
    numbers: HashMap<usize, Option<usize>>,
    /// The requests that are still to be followed, each with the number of its holder.
    requests: VecDeque<(Tenure<K>, usize)>,
    requests_left: usize,
    /// How many more holders may be looked up, beyond the first of each key.
    owners_left: usize,
}

impl<K: Key> Search<K> {
    /// Returns what a request waits for, unless no other waiting holder keeps it from its key.
    fn resource(&mut self, request: Tenure<K>, waiter: usize) -> Option<Resource<Tenure<K>>> {
        let needs_one = is_permit(&request);
        let ids = owner_ids(&request, self.owners_left + 1)?;
        self.owners_left = self.owners_left.saturating_sub(ids.len().saturating_sub(1));
        let mut holders = Vec::new();
        for id in ids {
            // The id may have been reused since it was read.
            let owner = request.holder.leases.tenure(id).filter(|owner| {
                ptr::eq(owner.holder.source(), request.holder.source())
                    && is_permit(owner) == needs_one
                    && owner.key == request.key
            });
            match owner.and_then(|owner| self.visit(&owner.holder)) {
                // Tasks that share a holder often wait for each other. Or the request was handed the key.
                Some(holder) if holder == waiter => return None,
                Some(holder) => holders.push(holder),
                // A holder that can run will return its permit.
                None if needs_one => return None,
                None => {}
            }
        }
        holders.sort_unstable();
        holders.dedup();
        let waiters = vec![waiter];
        (!holders.is_empty()).then_some(Resource { key: request, needs_one, holders, waiters })
    }

    /// Returns the number of a holder, if it waits. The first visit adds its requests.
    fn visit(&mut self, holder: &Arc<HolderState<K>>) -> Option<usize> {
        let number = self.numbers.len();
        *self.numbers.entry(holder.family()).or_insert_with(|| {
            let ids = holder.root().newest_waits(self.requests_left);
            self.requests_left -= ids.len();
            let known = self.requests.len();
            let requests = ids.into_iter().filter_map(|id| holder.waiter(id));
            self.requests.extend(requests.map(|request| (request, number)));
            (self.requests.len() > known).then_some(number)
        })
    }
}
