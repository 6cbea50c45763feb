//! The queue through which the group and the leases tell a member which shards need attention.

use core::mem;
use core::task::Waker;
use std::collections::{HashSet, VecDeque};

use super::error::MemberError;
use crate::collections::shrink::Shrink;
use crate::key::hasher::DefaultHashBuilder;
use crate::sync::Lock;
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;

/// The shards that a member has to look at.
pub(super) struct Inbox(Lock<Contents>);

struct Contents {
    shards: VecDeque<u64>,
    /// The same shards. Each is queued once, however often the plan changes while the member does not receive.
    queued: HashSet<u64, DefaultHashBuilder>,
    /// Of the member, while it waits.
    waker: Option<Waker>,
    /// The member gets no more shards.
    is_closed: bool,
    /// Why it was closed, if the member was rejected.
    error: Option<MemberError>,
}

/// What an inbox has for its member.
pub(super) enum Next {
    Shard(u64),
    /// The inbox is empty, and the member will be woken.
    Nothing,
    Closed,
}

impl Inbox {
    pub(super) fn new() -> Arc<Self> {
        let contents = Contents {
            shards: VecDeque::new(),
            queued: HashSet::default(),
            waker: None,
            is_closed: false,
            error: None,
        };
        Arc::new(Self(Lock::new(contents)))
    }

    /// Adds shards and wakes the member, unless the inbox is closed.
    pub(super) fn add(&self, shards: impl IntoIterator<Item = u64>) {
        let mut contents = self.0.lock();
        if contents.is_closed {
            return;
        }
        for shard in shards {
            if contents.queued.insert(shard) {
                contents.shards.push_back(shard);
            }
        }
        let waker = contents.waker.take();
        drop(contents);
        wake_all(waker);
    }

    /// Closes the inbox, and wakes the member.
    pub(super) fn close(&self) {
        let mut contents = self.0.lock();
        contents.is_closed = true;
        let waker = contents.waker.take();
        drop(contents);
        wake_all(waker);
    }

    /// Closes the inbox with an error.
    pub(super) fn reject(&self, error: MemberError) {
        self.0.lock().error = Some(error);
        self.close();
    }

    pub(super) fn error(&self) -> Option<MemberError> {
        self.0.lock().error.clone()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.lock().is_closed
    }

    /// Returns the next shard, or stores the waker of the member if there is none.
    #[inline]
    pub(super) fn next(&self, waker: &Waker) -> Next {
        // The user's code: cloned and dropped while the lock is free.
        let mut waker = Some(waker.clone());
        let mut contents = self.0.lock();
        if contents.is_closed {
            return Next::Closed;
        }
        if let Some(shard) = contents.shards.pop_front() {
            contents.queued.remove(&shard);
            contents.queued.shrink_if_sparse();
            contents.shards.shrink_if_sparse();
            return Next::Shard(shard);
        }
        mem::swap(&mut contents.waker, &mut waker);
        drop(contents);
        Next::Nothing
    }
}

/// Forgets the waker of a member that does not wait any more.
pub(super) struct Waiting(pub(super) Arc<Inbox>);

impl Drop for Waiting {
    fn drop(&mut self) {
        let waker = self.0.0.lock().waker.take();
        drop(waker);
    }
}
