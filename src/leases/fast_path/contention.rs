//! A request that finds its key in the index: it joins the queue, is rejected, or takes the lease over.
//!
//! The [queues](crate::leases::index::queue) know no keys, and a key's `Eq` must not run under their locks. So a request
//! first takes a reference to the [`Occupant`] of a cell, and compares the keys. Under its lock, the queue then confirms
//! that the key still has the cell. If not, the request starts again.
//!
//! | function | request | covers | if the key has left the index |
//! |---|---|---|---|
//! | [`queue`] | [`Blocked`], straight from the fast path | the common cases | it can return to the fast path |
//! | [`contend`] | published, and passed to the table's backend | all cases | it uses the table |

use core::mem;
use core::task::Waker;

use super::acquire::Blocked;
use super::waiter;
use crate::key::Key;
use crate::leases::common::error::AcquireError;
use crate::leases::index::cell;
use crate::leases::index::dues::NEVER;
use crate::leases::index::lease::IndexedLease;
use crate::leases::index::queue::{CellRequest, NotJoined};
use crate::leases::state::Tenure;
use crate::leases::state::occupant::{Occupant, Standing};
use crate::leases::state::roster::IfClaimed;
use crate::leases::state::seam::{Options, Turn};
use crate::leases::state::tenure::lease_cell::LeaseCell;
use crate::leases::state::tenure::word::State;
use crate::sync::convoy::Spin;
use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::wait_queue::Place;

/// Why a [`Blocked`] request has not queued.
pub(crate) enum NotQueued {
    /// The key may be free now, or a request for it is between its cell and its grant. The caller tries again.
    NoOccupant,
    /// The key's active line is full, or it has its count raised, or another key has the tag. The caller uses the backend.
    NoRoom,
    /// The request does not queue, and this holder has the key.
    Held(Arc<str>),
    /// The queue has as many waiters as the request allows.
    Full,
}

/// Queues a request behind the lease on its key. `timeout` is the tick at which its task must be woken. The request has yet
/// to be [admitted](Tenure::admit).
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn queue<K: Key>(
    blocked: Blocked<K>,
    options: Options<'_>,
    timeout: u64,
    waker: &Waker,
) -> Result<Tenure<K>, (Blocked<K>, NotQueued)> {
    // 1. Look up the occupant, and compare the keys. From now on its release cannot take the fast path. The occupant may be
    //    stale, which step 3 detects.
    let leases = blocked.leases();
    let cell = leases.index().first_match(blocked.hash);
    // SAFETY: the cell is of this index.
    let occupant = cell.and_then(|cell| unsafe { leases.read_cell(cell, IfClaimed::Ignore) }?.1);
    let Some(occupant) = occupant.filter(|it| it.tenure.key == blocked.key) else {
        let why = why_not_found(&blocked);
        return Err((blocked, why));
    };

    // 2. End the occupant if it has expired, instead of waiting for the sweeper. This also finds one that has just left.
    let ahead = occupant.ahead();
    if occupant.reclaim_if_due(ahead, blocked.now) == Standing::Left {
        return Err((blocked, NotQueued::NoOccupant));
    }
    if !options.queues {
        return Err((blocked, NotQueued::Held(occupant.reject())));
    }

    // 3. Join the queue. The waker is cloned before the lock is taken, as that runs the user's code.
    let request = CellRequest {
        address: blocked.claim.slot.address(),
        term: blocked.claim.holder.terms.granted_ticks,
        now: blocked.now,
        timeout,
    };
    let mut waker = Some(waker.clone());
    // Borrowed from the occupant, as publishing moves the request's holder.
    let leases = &occupant.tenure.holder.leases;
    let queue = leases.queue_of(occupant.cell);
    let tenure = match queue.join(ahead, request, options.max_waiters, &mut waker) {
        // 4. Publish the request before the lock is released. A hand-over may point the cell to it right after that.
        Ok((ticket, _lock)) => {
            let place = LeaseCell::waiting_at(Place::in_index(occupant.cell, ticket));
            blocked.claim.publish(blocked.key, place, State::QUEUED_IN_INDEX)
        }
        // The lease was released after step 1.
        Err(NotJoined::Moved) => return Err((blocked, NotQueued::NoOccupant)),
        Err(NotJoined::Full) => return Err((blocked, NotQueued::Full)),
    };

    occupant.tenure.note_waiter();
    // This may drop the occupant's key. After a panic, nothing would take the request out of the queue.
    panics::catch(|| drop(occupant));
    Ok(tenure)
}

#[inline(never)]
fn why_not_found<K: Key>(blocked: &Blocked<K>) -> NotQueued {
    if blocked.needs_table() || has_tag_collision(blocked) {
        NotQueued::NoRoom
    } else {
        NotQueued::NoOccupant
    }
}

/// Returns whether a lease on another key has the request's tag.
fn has_tag_collision<K: Key>(blocked: &Blocked<K>) -> bool {
    let leases = blocked.leases();
    for cell in leases.index().matching_cells(blocked.hash) {
        // SAFETY: the cell is of this index.
        let occupant = unsafe { leases.occupant(cell, IfClaimed::Ignore) };
        if occupant.is_some_and(|it| it.tenure.key != blocked.key) {
            return true;
        }
    }
    false
}

/// Spins outside the queue until the key leaves the index. Returns `false` if that takes too long, or is pointless.
#[inline(never)]
pub(crate) fn spin_until_free<K: Key>(blocked: &Blocked<K>, spin: &mut Spin) -> bool {
    if spin.has_ended() {
        return false;
    }
    // The cell may have another key with the same tag. Comparing the keys takes a lookup, which slows that lease's release.
    // So do it at once only if the lease is probably a long one, and otherwise before the first nap.
    let mut is_compared = blocked.leases().index().is_crowded(blocked.hash);
    if is_compared && has_tag_collision(blocked) {
        return false;
    }
    while spin.pause(&|| Some(blocked.hash.0)) {
        if !blocked.has_match() {
            return true;
        }
        if spin.is_prolonged()
            && !mem::replace(&mut is_compared, true)
            && has_tag_collision(blocked)
        {
            break;
        }
    }
    false
}

/// Serves a published plain request in the index. Returns `None` if its key is not there. The key then stays out of the
/// index while the request uses the table.
pub(crate) fn contend<K: Key>(
    tenure: &Tenure<K>,
    options: Options<'_>,
    waker: &Waker,
) -> Result<Option<Turn>, AcquireError> {
    let leases = &tenure.holder.leases;
    let hash = leases.index().hash(&tenure.key);
    let mut is_repeated = false;
    loop {
        if mem::replace(&mut is_repeated, true) {
            // The key has changed hands while `Eq` ran, and could do so every time. The count keeps new leases on it out of
            // the index, so the next occupant either stays or is the last.
            tenure.count_in_index();
        }

        // 1. Look up the occupant. Only a counted request that vetoes can be sure that there is none.
        let is_counted = tenure.counted().is_some();
        let if_claimed = if is_counted { IfClaimed::Veto } else { IfClaimed::Ignore };
        let Some(occupant) = leases.occupant_of(&tenure.key, hash, if_claimed) else {
            if is_counted {
                return Ok(None);
            }
            continue;
        };

        // 2. End it if it has expired.
        let now = tenure.holder.time().now();
        if occupant.reclaim_if_due(occupant.ahead(), now) == Standing::Left {
            continue;
        }

        let address = tenure.address();
        if !cell::fits(address) && (options.queues || options.takes_over) {
            let reason = "the allocator uses address bits 48 to 55 for some blocks only";
            return Err(AcquireError::Failed(reason.into()));
        }
        let term = tenure.holder.terms.granted_ticks;
        let request = CellRequest { address, term, now, timeout: NEVER };

        // 3. `reacquire` replaces the lease of a holder with the same name, unless that lease is being revoked.
        let may_replace = |lease: &&IndexedLease| {
            options.takes_over
                && *occupant.tenure.holder.name == *tenure.holder.name
                && !occupant.tenure.is_revoked()
                && !lease.deadline.load().is_closing()
        };
        if let Some(lease) = occupant.lease().filter(may_replace) {
            match take_over(tenure, &occupant, lease, request) {
                Some(turn) => return turn.map(Some),
                None => continue,
            }
        }

        // 4. Any other request is rejected, or joins the queue.
        if !options.queues {
            return Err(AcquireError::Held { by: Some(occupant.reject()) });
        }
        let mut waker = Some(waker.clone());
        let joined =
            occupant.queue().join(occupant.ahead(), request, options.max_waiters, &mut waker);
        match joined.map(|(ticket, _lock)| Place::in_index(occupant.cell, ticket)) {
            Ok(place) => {
                occupant.tenure.note_waiter();
                // As in `queue`.
                panics::catch(|| drop(occupant));
                return Ok(Some(Turn::Waits(place)));
            }
            Err(NotJoined::Full) => return Err(AcquireError::QueueFull),
            Err(NotJoined::Moved) => {}
        }
    }
}

/// Makes a request the heir of a lease at once, and collects. Returns `None` if the lease has changed.
fn take_over<K: Key>(
    tenure: &Tenure<K>,
    former: &Occupant<K>,
    lease: &IndexedLease,
    request: CellRequest,
) -> Option<Result<Turn, AcquireError>> {
    // Dropping this tells the former holder.
    let _taking = former.tenure.begin_takeover();
    let ticket = former.queue().take_over(lease, request)?;
    let place = Place::in_index(former.cell, ticket);
    Some(waiter::collect_turn(tenure, place, request.now))
}
