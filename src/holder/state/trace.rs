//! Events for the [`tracing`](https://docs.rs/tracing) crate, with the feature of that name.
//!
//! | event | level | when |
//! |---|---|---|
//! | `a lease expired` | warn | a sweep or a request finds it, also if the worker never comes back |
//! | `a lease was released after it had expired` | warn | the worker comes back: its work may have been done twice |
//! | `a lease is being revoked` | info | [`Leases::revoke`](crate::Leases::revoke) |
//! | `a lease was lost` | info | it ends because it was revoked or taken over, or its holder was ended |
//! | `holders wait for each other` | warn | a request begins to wait, and closes the circle |
//!
//! The fields are `holder`, `key` (if it is text, a path or a common integer), `token` and `cause`. A circle is one of
//! holders: if tasks share a holder, the one that has a lease need not be the one that waits. There is no event for a
//! grant, a renewal or a release in time.

use core::any::Any;
use core::fmt::Display;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::path::PathBuf;
use std::task::Wake;

use futures_core::Stream;

use super::{LeasesState, Tenure};
use crate::events::ended::{Causes, EndCause, EndEvent};
use crate::events::hub::Hub;
use crate::events::subscription::Subscription;
use crate::holder::error::Cause;
use crate::holder::grant::{Apart, Grant};
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::std_arc::{Arc, Weak};

/// Receives the expirations of a table, on the threads that find them. It lives as long as it waits for another one.
struct Expirations<K: Key> {
    leases: Weak<LeasesState<K>>,
    reports: Lock<Subscription<K>>,
}

impl<K: Key> Expirations<K> {
    /// Emits events for the reports that there are, and waits for the next one.
    fn receive(self: &Arc<Self>) {
        let waker = Waker::from(self.clone());
        loop {
            let mut reports = self.reports.lock();
            let next = Pin::new(&mut *reports).poll_next(&mut Context::from_waker(&waker));
            drop(reports);
            // If the leases are gone, nothing waits for the next one any more.
            let (Poll::Ready(Some(ended)), Some(leases)) = (next, self.leases.upgrade()) else {
                return;
            };
            if ended.cause == EndCause::Expired {
                leases.trace_expiration(&ended);
            }
        }
    }
}

impl<K: Key> Wake for Expirations<K> {
    fn wake(self: Arc<Self>) {
        self.receive();
    }
}

impl<K: Key> LeasesState<K> {
    /// Subscribes to the leases that expire, to emit an event for each.
    pub(crate) fn trace_expirations(self: &Arc<Self>, events: &Hub<K>) {
        // Each report is received at once, by the thread that makes it.
        let reports = events.subscribe_to(Causes::of(EndCause::Expired), 1_000).0;
        let (leases, reports) = (Arc::downgrade(self), Lock::new(reports));
        Arc::new(Expirations { leases, reports }).receive();
    }

    /// Emits an event for a lease that expired, unless it was revoked before.
    fn trace_expiration(&self, ended: &EndEvent<K>) {
        let holder = ended.holder.and_then(|id| self.name(id, &ended.key));
        let tenure = ended.holder.and_then(|id| self.tenure(id));
        let granted = tenure.as_ref().filter(|it| it.is_revoked()).and_then(|it| it.granted());
        if granted.is_some_and(|lease| lease.token() == ended.token) {
            // Its grace is over: it ends as revoked.
            return;
        }
        tracing::warn!(
            holder = holder.as_deref(),
            key = text_of(&ended.key),
            token = ended.token.get(),
            "a lease expired"
        );
    }
}

impl<K: Key> Tenure<K> {
    /// Emits an event for the end of a lease that was neither released nor expired. The table reports those that
    /// expire, if it has them.
    pub(crate) fn trace_loss(&self, cause: Cause) {
        // The process that holds a lease reports its loss, not those that observe it.
        let is_unshared = matches!(self.lease(), Grant::Apart(Apart::Unshared { .. }));
        let is_shadow = || matches!(cause, Cause::Gone | Cause::Unreachable) && is_unshared;
        if cause == Cause::Expired && !matches!(self.lease(), Grant::Table(_)) {
            tracing::warn!(
                holder = &*self.holder.name,
                key = text_of(&self.key),
                token = self.lease().token().get(),
                "a lease expired"
            );
        } else if !matches!(cause, Cause::Released | Cause::Expired) && !is_shadow() {
            tracing::info!(
                holder = &*self.holder.name,
                key = text_of(&self.key),
                token = self.lease().token().get(),
                cause = %cause,
                "a lease was lost"
            );
        }
    }

    /// Emits an event for a lease that expired during the work.
    pub(crate) fn trace_overrun(&self) {
        tracing::warn!(
            holder = &*self.holder.name,
            key = text_of(&self.key),
            token = self.lease().token().get(),
            "a lease was released after it had expired"
        );
    }

    /// Emits an event for the beginning of a revocation.
    pub(crate) fn trace_revocation(&self, grace: Duration) {
        tracing::info!(
            holder = &*self.holder.name,
            key = text_of(&self.key),
            token = self.lease().token().get(),
            grace = ?grace,
            "a lease is being revoked"
        );
    }
}

impl<K: Key> Tenure<K> {
    /// Emits an event if this request, which begins to wait, closes a circle of holders that wait for each other.
    pub(crate) fn trace_deadlock(&self) {
        // No one waits for a holder that has nothing.
        if !tracing::enabled!(tracing::Level::WARN) || !self.holder.may_hold() {
            return;
        }
        for mut cycle in self.holder.leases.deadlocks() {
            let own = cycle.iter().position(|(it, _)| it.identity() == self.holder.identity());
            let Some(own) = own else { continue };
            cycle.rotate_left(own);
            let steps = cycle.iter().zip(cycle.iter().cycle().skip(1));
            let texts = steps.map(|((waiter, key), (holder, _))| {
                let key = text_of(key).unwrap_or_else(|| "a resource".to_owned());
                format!("{} waits for {key}, which {} has", waiter.name, holder.name)
            });
            let circle = texts.collect::<Vec<_>>().join("; ");
            tracing::warn!(holder = &*self.holder.name, circle, "holders wait for each other");
        }
    }
}

/// Returns a key as text, if its type is one that many programs use. Others need not have a text.
fn text_of(key: &dyn Any) -> Option<String> {
    fn text<T: Display + 'static>(key: &dyn Any) -> Option<String> {
        key.downcast_ref::<T>().map(T::to_string)
    }
    let texts = [text::<String>, text::<Arc<str>>, text::<Box<str>>, text::<&'static str>];
    let small = [text::<u8>, text::<u16>, text::<u32>, text::<i32>];
    let large = [text::<u64>, text::<i64>, text::<usize>, text::<u128>];
    let known = texts.into_iter().chain(small).chain(large).find_map(|text| text(key));
    known.or_else(|| key.downcast_ref::<PathBuf>().map(|path| path.display().to_string()))
}
