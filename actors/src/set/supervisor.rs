//! The task that acts for instances which cannot: they hang, block their thread, or are stuck behind one that does.
//!
//! One supervisor per set receives the ends of all leases. So a call watches no lease, and a step sets no timer.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};

use futures_util::future::select;
use leasehold::{Cause, Ends};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Set;
use super::end::End;
use crate::actor::Actor;
use crate::failure::FailureKind;
use crate::panics::contain;
use crate::time::poll_budget;

/// Runs until the set is dropped.
pub(super) async fn run<A: Actor>(set: Weak<Set<A>>, ends: Ends<A::Key>) {
    let expiry = Notify::new();
    let ending = pin!(end_lost_instances(&set, ends, &expiry));
    let relieving = pin!(relieve_after_expiries(&set, &expiry));
    select(ending, relieving).await;
}

/// Ends each instance whose lease is lost, and notifies `expiry` if it may be blocking a worker.
async fn end_lost_instances<A: Actor>(set: &Weak<Set<A>>, mut ends: Ends<A::Key>, expiry: &Notify) {
    while let Some(event) = ends.recv_async().await {
        if event.cause == Cause::Expired {
            expiry.notify_one();
        }
        // This hashes a key, and may drop the set.
        contain(move || {
            // Capture the whole event, so that its key is dropped in here too.
            let event = event;
            if event.cause == Cause::Released {
                return;
            }
            let Some(set) = set.upgrade() else { return };
            let Some(mailbox) = set.directory.get(&event.key) else { return };
            let end = End::Failed(FailureKind::Lost(event.cause));
            set.end_if(&mailbox, |state| state.life.token == Some(event.token), end);
        });
        poll_fn(poll_budget).await;
    }
}

/// Relieves all due mailboxes after an expiry. If that instance blocks its worker, a task that it has woken is stuck there.
async fn relieve_after_expiries<A: Actor>(set: &Weak<Set<A>>, expiry: &Notify) {
    loop {
        expiry.notified().await;
        let Some(set) = set.upgrade() else { continue };
        // A round visits every mailbox, so the expiries during this pause share the next one.
        let pause = set.settings.term / 2;
        contain(move || relieve_all(&set));
        sleep(pause).await;
    }
}

fn relieve_all<A: Actor>(set: &Arc<Set<A>>) {
    let now = Instant::now();
    for mailbox in set.directory.all() {
        let nudge = mailbox.state.lock().relieve(now);
        set.nudge(&mailbox, nudge);
    }
}
