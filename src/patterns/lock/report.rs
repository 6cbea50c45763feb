//! The report of a guard that is held too long, and where it goes.

use core::fmt;
use core::panic::Location;
use core::time::Duration;

use crate::id::Token;
use crate::store::key::Key;
use crate::store::key_text::text_of;
use crate::sync::std_arc::Arc;
use crate::sync::{log, panics};

/// A guard that has been held for longer than [`warn_after`](super::KeyedLock::warn_after) allows.
///
/// It displays as `key 42 has been locked for 10.0s at pay.rs:17:27, with 3 waiting`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report<K = String> {
    /// The key that is locked.
    pub key: K,
    /// The call that locked it. To get the callers of your own wrapper, mark it `#[track_caller]` and let it return the
    /// [`Request`](super::Request): the attribute has no effect on an `async fn`.
    pub site: &'static Location<'static>,
    /// The guard's token. With the key, it matches the two reports of one guard. It is 1 for an
    /// [unpolled](Self::is_unpolled) request, which has none yet.
    pub token: Token,
    /// The time since a scan first saw the guard. It was locked up to a quarter of `warn_after` earlier.
    pub held_for: Duration,
    /// The number of requests that waited for the key at the latest scan.
    pub waiters: usize,
    /// Whether this reports a request that was handed the key and is no longer polled. This happens
    /// when a `select!` on `&mut request` takes another branch, and that branch runs for long.
    pub is_unpolled: bool,
    /// Whether this is the guard's second report, which its drop makes. That of an unpolled request comes with the
    /// first scan after it was polled or dropped.
    pub is_released: bool,
}

impl<K> Report<K> {
    /// Returns the message without the key.
    fn predicate(&self) -> String {
        let Self { site, held_for, waiters, .. } = self;
        let verb = if self.is_released { "was" } else { "has been" };
        let by = if self.is_unpolled { " by an unpolled request" } else { "" };
        format!("{verb} locked for {held_for:.1?}{by} at {site}, with {waiters} waiting")
    }
}

impl<K: fmt::Debug> fmt::Display for Report<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {:?} {}", self.key, self.predicate())
    }
}

type Closure<K> = Arc<dyn Fn(&Report<K>) + Send + Sync>;

/// The callbacks of a lock. There are two, because a `const fn` can neither allocate a closure nor drop one.
#[derive(Clone)]
pub(super) struct Callbacks<K> {
    pub(super) function: Option<fn(&Report<K>)>,
    pub(super) closure: Option<Closure<K>>,
    /// Formats a key for the log.
    pub(super) key_text: Option<fn(&K) -> String>,
}

impl<K: Key> Callbacks<K> {
    /// Delivers a report to each recipient, even if another one panics.
    pub(super) fn send(&self, report: &Report<K>) {
        panics::catch(|| {
            let key =
                || self.key_text.map_or_else(|| text_of(&report.key), |it| Some(it(&report.key)));
            if !trace(report, key) && self.function.is_none() && self.closure.is_none() {
                let key = key().map_or("a key".to_owned(), |key| format!("key {key}"));
                log::print(format!("{key} {}", report.predicate()));
            }
        });
        panics::catch(|| self.function.map(|function| function(report)));
        panics::catch(|| self.closure.as_ref().map(|closure| closure(report)));
    }
}

/// Emits a warning. Returns whether there is a subscriber: another crate may have enabled the feature.
#[cfg(feature = "tracing")]
fn trace<K>(report: &Report<K>, key: impl Fn() -> Option<String>) -> bool {
    let Report { site, held_for, waiters, is_unpolled, is_released, .. } = *report;
    let (key, token) = (key(), report.token.get());
    log::emit(Box::new(move || {
        if is_released {
            tracing::warn!(key, token, %site, ?held_for, waiters, is_unpolled, "a key was unlocked after a long time");
        } else {
            tracing::warn!(key, token, %site, ?held_for, waiters, is_unpolled, "a key has been locked for too long");
        }
    }));
    log::has_subscriber()
}

#[cfg(not(feature = "tracing"))]
fn trace<K>(_: &Report<K>, _: impl Fn() -> Option<String>) -> bool {
    log::has_subscriber()
}
