//! A request that has no response yet.

use std::mem::swap;
use std::sync::Arc;
// Not tokio's `Instant`: callers create entries, and the clock of their runtime may be paused.
use std::time::{Duration, Instant};

use leasehold::grantor::Request;

use super::exit::Unconfirmed;

/// A class of requests that are sent in the order in which they become due.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    Renewal,
    /// Releases, and the requests that must not overtake one of them.
    Release,
    /// Lookups of a key's holder.
    Lookup,
    /// Requests for leases, whether new or waiting, and revocations.
    Ask,
    /// Listings, which have statements of their own.
    Listing,
}

impl Lane {
    pub(super) const COUNT: usize = Self::Listing as usize + 1;

    pub(super) fn of<K>(request: &Request<K>) -> Self {
        match request {
            Request::Renew(_) => Self::Renewal,
            Request::Release(_) => Self::Release,
            Request::Find(_) => Self::Lookup,
            Request::List(_) => Self::Listing,
            _ => Self::Ask,
        }
    }
}

/// A request and its schedule. Dropping it calls back into the leases, so no lock may be held then.
pub(crate) struct Entry<K> {
    pub(super) key: Arc<str>,
    pub(super) request: Request<K>,
    pub(super) lane: Lane,
    /// Its position in the order of submission.
    pub(super) number: u64,
    /// When it is sent next.
    pub(super) due: Instant,
    /// If it waits at the server: when it is sent next, should it be this process's first waiter for its key.
    pub(super) poll_at: Option<Instant>,
    /// Its last statement failed.
    pub(super) has_failed: bool,
    began: Instant,
    /// Since when every statement has found its row locked.
    busy: Option<Instant>,
    /// Set for a release.
    _unconfirmed: Option<Unconfirmed>,
}

impl<K> Entry<K> {
    pub(crate) fn new(key: Arc<str>, request: Request<K>) -> Self {
        let lane = Lane::of(&request);
        let now = Instant::now();
        Self {
            key,
            request,
            lane,
            number: 0,
            due: now,
            poll_at: None,
            has_failed: false,
            began: now,
            busy: None,
            _unconfirmed: (lane == Lane::Release).then(Unconfirmed::new),
        }
    }

    pub(super) fn id(&self) -> u128 {
        self.request.id().get()
    }

    pub(super) fn is_ask(&self) -> bool {
        matches!(self.request, Request::Ask(_))
    }

    pub(super) fn is_release(&self) -> bool {
        matches!(self.request, Request::Release(_))
    }

    /// Returns the time since its submission.
    pub(super) fn age(&self) -> Duration {
        self.began.elapsed()
    }

    /// Records that the server has seen it, so it no longer needs a place behind a release.
    pub(super) fn note_response(&mut self) {
        self.has_failed = false;
        self.lane = Lane::of(&self.request);
    }

    /// Records whether its row is locked. Returns for how long it has been.
    pub(super) fn note_busy(&mut self, is_busy: bool) -> Duration {
        self.busy = is_busy.then(|| self.busy.unwrap_or_else(Instant::now));
        self.busy.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Makes it due after a pause.
    pub(super) fn postpone(&mut self, pause: Duration) {
        self.due = Instant::now() + pause;
        self.poll_at = self.poll_at.and(Some(self.due));
    }

    /// Records that it waits at the server. The first waiter for a key is sent again after `poll`. The others only keep
    /// their places, after `refresh`.
    pub(super) fn wait(&mut self, poll: Duration, refresh: Duration) {
        let now = Instant::now();
        self.poll_at = Some(now + poll);
        self.due = now + refresh;
    }

    /// Takes the place of an older message with the same id, and leaves in `older` the one to drop.
    ///
    /// A release is final, so it stays. A preempted thread can submit an earlier message after it, and once the leases
    /// are gone, nothing would repeat the release.
    pub(super) fn supersede(&mut self, older: &mut Self) {
        if older.is_release() && !self.is_release() {
            return swap(self, older);
        }
        self.number = older.number;
        self.due = self.due.min(older.due);
        self.has_failed = older.has_failed;
        if self.is_ask() {
            self.lane = older.lane;
        }
    }
}
