//! The task that acts for instances which cannot: they hang, block their thread, or are stuck behind one that does.
//!
//! One supervisor per set receives the ends of all leases. So a call watches no lease, and a step sets no timer.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};

use futures_util::future::select;
use leasehold::{Cause, Ends, Key};
use tokio::sync::Notify;
use tokio::time::sleep_until;

use super::Set;
use super::handover::End;
use crate::actor::Actor;
use crate::failure::FailureKind;
use crate::panics::contain;
use crate::time::{deadline, poll_budget};

/// This many lost leases cost one unit of the task's budget. On a busy executor its turns are rare, so each must do much.
const LOSSES_PER_UNIT: u32 = 32;

/// Runs until the set is dropped.
pub(super) async fn run<A: Actor>(set: Weak<Set<A>>, ends: Ends<A::Key>) {
    let expiry = Notify::new();
    let ending = pin!(end_lost_instances(&set, ends, &expiry));
    let rescheduling = pin!(reschedule_after_expiries(&set, &expiry));
    select(ending, rescheduling).await;
}

/// Ends each instance whose lease is lost, and notifies `expiry` if it may be blocking a worker.
async fn end_lost_instances<A: Actor>(set: &Weak<Set<A>>, mut ends: Ends<A::Key>, expiry: &Notify) {
    let mut losses = 0;
    while let Some(event) = next_end(&mut ends).await {
        if event.cause == Cause::Released {
            // Spend no budget. Any number of instances can stop between two turns, and an expiry waits behind them all.
            contain(move || drop(event));
            continue;
        }
        if event.cause == Cause::Expired {
            expiry.notify_one();
        }
        // This hashes a key, and may drop the set.
        contain(move || {
            // Capture the whole event, so that its key is dropped in here too.
            let event = event;
            let Some(set) = set.upgrade() else { return };
            let Some(mailbox) = set.directory.get(&event.key) else { return };
            let end = End::Failed(FailureKind::Lost(event.cause));
            set.end_if(&mailbox, |state| state.activation.token == Some(event.token), &end);
        });
        losses = (losses + 1) % LOSSES_PER_UNIT;
        if losses == 0 {
            poll_fn(poll_budget).await;
        }
    }
}

/// Returns the next end, and yields only if there is none. `recv_async` alone would fall behind on a busy executor.
async fn next_end<K: Key>(ends: &mut Ends<K>) -> Option<leasehold::End<K>> {
    match ends.try_recv() {
        None => ends.recv_async().await,
        buffered => buffered,
    }
}

/// Reschedules all scheduled mailboxes after an expiry. If that instance blocks its worker, a task that it has woken is stuck there.
async fn reschedule_after_expiries<A: Actor>(set: &Weak<Set<A>>, expiry: &Notify) {
    loop {
        expiry.notified().await;
        let Some(set) = set.upgrade() else { continue };
        // A round visits every mailbox, so the expiries during this pause share the next one.
        let pause = set.settings.term / 2;
        contain(move || reschedule_all(&set));
        sleep_until(deadline(pause)).await;
    }
}

fn reschedule_all<A: Actor>(set: &Arc<Set<A>>) {
    for mailbox in set.directory.all() {
        let action = mailbox.state.lock().reschedule(&set.watchdog);
        set.perform(&mailbox, action);
    }
}
