//! Loads the payloads that were too large for the claim connection, and renews their claims meanwhile.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::types::Type;

use super::asks::Wish;
use super::calls::{Statement, Value};
use super::exchange::{Batch, claim_id, content};
use super::handle::{Handle, State};
use crate::claims::error::CallError;
use crate::claims::item::{Item, Outcome};
use crate::planner::Planning;

/// How many transfers may fail before that counts as a failed attempt. An item that cannot be transferred ends up buried.
const TRIES: u32 = 3;

/// Hands each request its batch, now or when it is loaded. `burials` items were buried instead of claimed.
pub(super) fn deliver(
    handle: &Arc<Handle>,
    state: &mut State,
    asks: &[(u64, Wish)],
    batches: Vec<Batch>,
    burials: u64,
) {
    state.updates.metrics.dead_letters += burials;
    for (&(ticket, _), batch) in asks.iter().zip(batches) {
        if batch.missing_bytes > 0 {
            state.asks.mark_loading(ticket);
            tokio::spawn(load(handle.clone(), ticket, batch));
        } else if !batch.items.is_empty() {
            state.asks.deliver(ticket, batch.items);
        }
    }
}

/// Completes a batch and hands it to its request.
async fn load(handle: Arc<Handle>, ticket: u64, batch: Batch) {
    let mut fetched = pin!(fetch(&handle, &batch));
    let if_missing = loop {
        match timeout(handle.timing.keeps() / 4, &mut fetched).await {
            Ok(outcome) => break outcome,
            Err(_) => handle.submit(|state| {
                batch.items.iter().for_each(|item| state.updates.renew(item.clone(), None));
            }),
        }
    };
    let (missing, loaded): (Vec<_>, Vec<_>) = batch.items.iter().cloned().partition(is_missing);
    for item in &missing {
        item.set_outcome(if_missing.clone(), None);
    }
    handle.submit(|state| {
        state.give_back(missing);
        state.asks.deliver(ticket, loaded);
    });
}

fn is_missing(item: &Item) -> bool {
    item.content().get().is_none()
}

/// Fills in the contents. Returns the outcome for items that still have none.
async fn fetch(handle: &Handle, batch: &Batch) -> Outcome {
    let missing: Vec<_> = batch.items.iter().filter(|item| is_missing(item)).collect();
    for _ in 0..TRIES {
        let ids: Vec<_> = missing.iter().copied().map(claim_id).collect();
        let values: Vec<Value> = vec![(Box::new(ids), Type::TEXT_ARRAY)];
        let statement = Statement {
            sql: handle.schema.fill(include_str!("load.sql")),
            values,
            planning: Planning::ByIndex,
            bytes: batch.missing_bytes,
            change: None,
        };
        match handle.call(statement).await {
            Ok(rows) => {
                for (item, row) in missing.iter().zip(rows) {
                    // The columns are NULL if the claim has been lost.
                    if let Ok(content) = content(&row, 0) {
                        item.content().get_or_init(|| content);
                    }
                }
                return Outcome::Restored;
            }
            // Not the item's fault, but it must not block the small ones behind it.
            Err(CallError::Unsent) => return Outcome::Dropped,
            Err(CallError::Unanswered | CallError::Database(_)) => {}
        }
    }
    Outcome::Lost(Duration::ZERO, Some("the item could not be transferred to its worker"))
}
