//! A request for several keys. It locks them one by one in ascending order, so two such requests cannot deadlock.

use core::panic::Location;
use core::task::{Context, Poll, ready};
use core::{fmt, mem};
use std::vec;

use super::guard::Single;
use super::request::{Limits, Locked};
use super::sited::{Site, Sited};
use crate::holder::{AcquireError, Holder};
use crate::sync::time;

/// The state of a request for several keys.
pub struct Several<G: Single> {
    holder: Holder<Sited<G::Key>>,
    site: Site,
    limits: Limits,
    current: Option<G::Pending>,
    rest: vec::IntoIter<G::Key>,
    guards: Vec<G>,
    is_done: bool,
}

impl<G: Single<Key: Ord>> Several<G> {
    #[track_caller]
    pub(super) fn new(holder: &Holder<Sited<G::Key>>, mut keys: Vec<G::Key>) -> Self {
        keys.sort_unstable();
        keys.dedup();
        Self {
            holder: holder.clone(),
            site: Location::caller(),
            limits: Limits::default(),
            current: None,
            guards: Vec::with_capacity(keys.len()),
            rest: keys.into_iter(),
            is_done: false,
        }
    }
}

impl<G: Single> Several<G> {
    /// Takes the request for the first key that is not locked yet.
    fn next(&mut self) -> Option<G::Pending> {
        assert!(!self.is_done, "a request was polled after it was ready");
        self.current.take().or_else(|| {
            let key = Sited { key: self.rest.next()?, site: self.site };
            Some(G::limit(G::request(&self.holder, key), self.limits))
        })
    }
}

impl<G: Single> Locked for Vec<G> {
    type Pending = Several<G>;

    fn limit(pending: Several<G>, limits: Limits) -> Several<G> {
        Several { limits, ..pending }
    }

    fn wait(mut pending: Several<G>) -> Result<Self, AcquireError> {
        // One timeout covers all keys.
        let deadline = pending.limits.timeout.and_then(|limit| time::now().checked_add(limit));
        while let Some(request) = pending.next() {
            pending.guards.push(G::wait(request)?);
            pending.limits.timeout = deadline.map(|it| it.saturating_duration_since(time::now()));
        }
        Ok(pending.guards)
    }

    fn poll(pending: &mut Several<G>, cx: &mut Context<'_>) -> Poll<Result<Self, AcquireError>> {
        while let Some(request) = pending.next() {
            let guard = ready!(G::poll(pending.current.insert(request), cx));
            pending.current = None;
            pending.guards.push(guard?);
        }
        pending.is_done = true;
        Poll::Ready(Ok(mem::take(&mut pending.guards)))
    }
}

impl<G: Single> fmt::Debug for Several<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Several").finish_non_exhaustive()
    }
}
