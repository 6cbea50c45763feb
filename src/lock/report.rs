//! The report of a guard that is held too long, and where it goes.

use core::fmt;
use core::panic::Location;
use core::time::Duration;

use crate::id::Token;
use crate::key::Key;
use crate::key::text::text_of;
use crate::sync::panics;
use crate::sync::std_arc::Arc;
use crate::threads::log;

/// The target of the events. Subscribers filter by it, so it does not follow the module's path.
#[cfg(feature = "tracing")]
const TARGET: &str = "leasehold::patterns::lock::report";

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
    /// The time since a scan first saw the guard. It was locked up to a quarter of `warn_after` earlier. Of a pause of
    /// the whole process, such as by `SIGSTOP`, little more than such a quarter counts.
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
    /// Returns whether there is neither a callback nor a subscriber.
    pub(super) fn has_no_recipient(&self) -> bool {
        !self.has_callback() && !log::has_subscriber()
    }

    fn has_callback(&self) -> bool {
        self.function.is_some() || self.closure.is_some()
    }

    /// Delivers a report to each recipient, even if another one panics, and to standard error if it `prints`.
    #[cfg_attr(not(feature = "tracing"), allow(unused_variables))]
    pub(super) fn send(&self, report: &Report<K>, prints: bool, waited: &mut log::Waited) {
        let key = || self.key_text.map_or_else(|| text_of(&report.key), |it| Some(it(&report.key)));
        #[cfg(feature = "tracing")]
        panics::catch(|| {
            let warning = warning(report, key());
            if self.has_callback() {
                // It may abort the process.
                log::emit_and_wait(warning, waited);
            } else if log::is_background_thread() {
                // The scan may have the subscriber of a caller's sweep.
                log::emit(log::in_current_context(warning));
            } else {
                log::emit(warning);
            }
        });
        if prints {
            let key = panics::catch(key).flatten();
            let key = key.map_or("a key".to_owned(), |key| format!("key {key}"));
            log::print(format!("{key} {}", report.predicate()));
        }
        panics::catch(|| self.function.map(|function| function(report)));
        panics::catch(|| self.closure.as_ref().map(|closure| closure(report)));
    }
}

/// Returns a closure that emits the report as a warning.
#[cfg(feature = "tracing")]
fn warning<K>(report: &Report<K>, key: Option<String>) -> Box<dyn FnOnce() + Send> {
    let Report { site, held_for, waiters, is_unpolled, is_released, .. } = *report;
    let token = report.token.get();
    Box::new(move || {
        if is_released {
            tracing::warn!(target: TARGET, key, token, %site, ?held_for, waiters, is_unpolled, "a key was unlocked after a long time");
        } else {
            tracing::warn!(target: TARGET, key, token, %site, ?held_for, waiters, is_unpolled, "a key has been locked for too long");
        }
    })
}

/// Bounds the guards that one lock prints to standard error per [`WINDOW`], and counts the others.
#[derive(Default)]
pub(super) struct LogBudget {
    /// The hashes of the keys that were printed in the current window.
    printed: Vec<u64>,
    window_end: Duration,
    omitted: u64,
    /// The earliest time for the next count.
    next_count: Duration,
}

const WINDOW: Duration = Duration::from_secs(1);
const GUARDS_MAX: usize = 20;
/// So that the readers of one key do not crowd out the other keys.
const GUARDS_PER_KEY_MAX: usize = 3;

impl LogBudget {
    /// Returns whether a guard may be printed.
    pub(super) fn admit(&mut self, hash: u64, now: Duration) -> bool {
        if now >= self.window_end {
            self.printed.clear();
            self.window_end = now.saturating_add(WINDOW);
        }
        let of_key = self.printed.iter().filter(|it| **it == hash).count();
        let has_room = self.printed.len() < GUARDS_MAX && of_key < GUARDS_PER_KEY_MAX;
        self.printed.extend(has_room.then_some(hash));
        self.omitted += u64::from(!has_room);
        has_room
    }

    /// Prints the number of omitted guards, at most once per window.
    pub(super) fn end_scan(&mut self, now: Duration) {
        if self.omitted > 0 && now >= self.next_count {
            log::print(format!("{} more guards have been held for too long", self.omitted));
            (self.omitted, self.next_count) = (0, now.saturating_add(WINDOW));
        }
    }
}
