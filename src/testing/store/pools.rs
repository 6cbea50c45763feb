//! The store's [pools](crate::grantor#pools). They span several rows, which only text keys can name.

use core::any::Any;

use super::{HashMap, Look, Row, Waiting, text};
use crate::grantor::{Ask, Pool, Request, RequestId, Timing};
use crate::key::Key;
use crate::sync::std_arc::Arc;
use crate::testing::conformance::Rule;

type Rows<K> = HashMap<K, Row<K>>;

fn key<K: Key>(text: String) -> K {
    (&text as &dyn Any).downcast_ref::<K>().expect("only text keys have pools").clone()
}

/// Returns the number and the key of each slot.
fn slots<K: Key>(gate: &str, count: u16) -> impl Iterator<Item = (u16, K)> {
    (0..count).map(move |slot| (slot, key(Pool::slot_key(gate, slot))))
}

impl<K: Key> Look<'_, K> {
    /// Handles what is special about a request for a gate. Returns the request if the gate's row answers it.
    pub(super) fn submit_to_pool(
        &mut self,
        rows: &mut Rows<K>,
        request: Request<K>,
        timing: Timing,
    ) -> Option<Request<K>> {
        let Some(gate) = text(request.key()).filter(|key| Pool::is_gate(key)).map(String::from)
        else {
            return Some(request);
        };
        self.serve_pool(rows, request.key());
        let own = own_slot(rows, &gate, request.id())
            .and_then(|(slot, key)| Some((slot, rows.get_mut(&key)?)));
        match (request, own) {
            (Request::Ask(ask), Some((slot, Row { grant: Some(grant), .. }))) => {
                self.repeat(grant, ask, Some(slot), timing);
            }
            (Request::Ask(ask), _) if ask.pool().is_some() => {
                self.ask_pool(rows, &gate, ask, timing);
            }
            (request @ Request::Release(_), Some((_, row))) if !self.breaks(Rule::SharesPools) => {
                self.end(row);
                self.bring_up_to_date(row);
                return Some(request);
            }
            (request, _) => return Some(request),
        }
        None
    }

    fn ask_pool(&mut self, rows: &mut Rows<K>, gate: &str, ask: Ask<K>, timing: Timing) {
        let row = rows.entry(ask.key().clone()).or_insert_with(Row::new);
        if let Some(grant) = row.grant.as_mut().filter(|grant| grant.id == ask.id()) {
            return self.repeat(grant, ask, None, timing);
        }
        // The queue was just served, so this request cannot pass it.
        let skips_gate = matches!(ask.pool(), Some(Pool::Permit { .. })) && !ask.queues();
        let is_open = row.grant.is_none() && row.queue.is_empty();
        let holder = row.grant.as_ref().filter(|_| !skips_gate).map(|grant| grant.holder.clone());
        let waiting = Waiting::new(ask, timing);
        let left =
            if is_open || skips_gate { self.try_pool(rows, gate, waiting) } else { Some(waiting) };
        match left {
            Some(Waiting { ask, .. }) if ask.queues() => {
                self.enqueue(rows.entry(ask.key().clone()).or_insert_with(Row::new), ask, timing);
            }
            Some(Waiting { ask, .. }) => {
                self.answers.push(Box::new(move || ask.held(holder.as_deref())));
            }
            None => {}
        }
    }

    /// Grants a pool's request, or returns it if the slots do not allow that.
    fn try_pool(
        &mut self,
        rows: &mut Rows<K>,
        gate: &str,
        waiting: Waiting<K>,
    ) -> Option<Waiting<K>> {
        let Some(pool) = waiting.ask.pool() else { return Some(waiting) };
        let is_free = |(_, key): &(u16, K)| rows.get(key).is_none_or(|row| row.grant.is_none());
        let found = if pool == Pool::Exclusive {
            let is_drained = slots(gate, pool.slots()).all(|slot| is_free(&slot));
            (is_drained || self.breaks(Rule::GrantsPools))
                .then(|| (None, waiting.ask.key().clone()))
        } else {
            slots(gate, pool.slots()).find(is_free).map(|(slot, key)| (Some(slot), key))
        };
        let Some((slot, key)) = found else { return Some(waiting) };
        let row = rows.entry(key.clone()).or_insert_with(Row::new);
        self.grant_as(row, Arc::new(key), slot, waiting);
        None
    }

    /// Brings the pool of a gate or a slot up to date, and serves its queue. Does nothing for other keys.
    pub(super) fn serve_pool(&mut self, rows: &mut Rows<K>, of: &K) {
        let gate =
            |key: &str| if Pool::is_gate(key) { Some(key.into()) } else { Pool::gate_of(key) };
        let Some(gate) = text(of).and_then(gate) else { return };
        let gate_key = key::<K>(gate.clone());
        for (_, key) in slots::<K>(&gate, Pool::MAX_SLOTS) {
            rows.get_mut(&key).into_iter().for_each(|row| self.bring_up_to_date(row));
        }
        while let Some(row) = rows.get_mut(&gate_key) {
            self.bring_up_to_date(row);
            let Some(first) = row.grant.is_none().then(|| row.queue.pop_front()).flatten() else {
                return;
            };
            if let Some(first) = self.try_pool(rows, &gate, first) {
                return rows.entry(gate_key).or_insert_with(Row::new).queue.push_front(first);
            }
        }
    }
}

/// Returns the slot that was granted to a request.
fn own_slot<K: Key>(rows: &Rows<K>, gate: &str, id: RequestId) -> Option<(u16, K)> {
    let grant = |key: &K| rows.get(key)?.grant.as_ref().map(|grant| grant.id);
    slots(gate, Pool::MAX_SLOTS).find(|(_, key)| grant(key) == Some(id))
}
