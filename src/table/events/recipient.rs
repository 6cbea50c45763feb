//! Who gets a report from the thread that ends a lease.
#![cfg_attr(not(feature = "leases"), allow(dead_code, reason = "only `Leases` have an observer"))]

#[cfg(feature = "tracing")]
use core::task::Waker;
use std::borrow::Cow;

use crate::sync::panics::catch;
use crate::sync::pin::Pinned;
use crate::sync::std_arc::Weak;
use crate::sync::wake::WakeOnDrop;
#[cfg(feature = "tracing")]
use crate::sync::wake::weak_waker;
use crate::table::events::ended::{Causes, EndCause, EndEvent};
use crate::table::events::subscription::Mailbox;

/// Handles a report on the thread that made it, once that has unpinned. So it needs no buffer and no lock.
#[cfg(feature = "tracing")]
pub(crate) trait Observer<K>: Send + Sync {
    fn observe(&self, ended: &EndEvent<K>);
}

/// A recipient, with the causes that it selects. The reference is weak, so a dropped subscription frees its buffer at once.
#[derive(Clone)]
pub(crate) enum Recipient<K> {
    Mailbox(Weak<Mailbox<K>>, Causes),
    #[cfg(feature = "tracing")]
    Observer {
        observer: Weak<dyn Observer<K>>,
        causes: Causes,
        /// Wraps the call in a waker, which needs bounds on `K` that the table lacks.
        defer: fn(Weak<dyn Observer<K>>, EndEvent<K>) -> Waker,
    },
}

impl<K> Recipient<K> {
    #[cfg(feature = "tracing")]
    pub(crate) fn observer(observer: Weak<dyn Observer<K>>, causes: Causes) -> Self
    where
        K: Send + Sync + 'static,
    {
        Self::Observer {
            observer,
            causes,
            defer: |observer, ended| weak_waker(observer, move |it| it.observe(&ended)),
        }
    }

    pub(super) fn causes(&self) -> Causes {
        match self {
            Self::Mailbox(_, causes) => *causes,
            #[cfg(feature = "tracing")]
            Self::Observer { causes, .. } => *causes,
        }
    }

    pub(super) fn is_alive(&self) -> bool {
        match self {
            Self::Mailbox(mailbox, _) => mailbox.strong_count() > 0,
            #[cfg(feature = "tracing")]
            Self::Observer { observer, .. } => observer.strong_count() > 0,
        }
    }

    /// Takes the waker of a reader that waits.
    pub(super) fn take_reader(&self) -> Option<WakeOnDrop> {
        match self {
            Self::Mailbox(mailbox, _) => mailbox.upgrade()?.take_reader(),
            #[cfg(feature = "tracing")]
            Self::Observer { .. } => None,
        }
    }

    /// Returns whether the recipient is alive, and selects a cause.
    #[inline]
    pub(super) fn wants(&self, cause: EndCause) -> bool {
        self.causes().contains(cause) && self.is_alive()
    }

    /// Passes on a report, which is cloned if it is borrowed. If the key panics, only this recipient loses it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn post(&self, ended: Cow<'_, EndEvent<K>>, pinned: &Pinned)
    where
        K: Clone,
    {
        match self {
            Self::Mailbox(mailbox, _) => {
                // If the subscription is dropped from here on, this thread frees the mailbox.
                let Some(mailbox) = mailbox.upgrade() else {
                    catch(|| drop(ended));
                    return;
                };
                match catch(|| mailbox.post(ended.into_owned())) {
                    Some(Some(reader)) => pinned.wake_later(reader),
                    Some(None) => {}
                    None => mailbox.count_lost(),
                }
            }
            #[cfg(feature = "tracing")]
            Self::Observer { observer, defer, .. } => {
                if let Some(ended) = catch(|| ended.into_owned()) {
                    pinned.wake_in_order(WakeOnDrop::new(defer(observer.clone(), ended)));
                }
            }
        }
    }
}
