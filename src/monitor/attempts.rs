//! The `tracing` events of job queues.
//!
//! | event | level | when |
//! |---|---|---|
//! | `an attempt at a job failed` | info | its worker returns an error, panics or loses its lease |
//! | `a job was buried` | warn | that attempt was the last, or its error is permanent |
//!
//! They are queued, never emitted inline. Any caller of a queue may be the one that finds a lost claim, and a worker may have woken
//! others. Neither must wait for a subscriber.

#[cfg(feature = "tracing")]
use crate::threads::log::{self, CLAIMS_TARGET as TARGET, mark_wanted};

/// Longer errors are cut off, which bounds the memory of a stalled log.
#[cfg(feature = "tracing")]
const MAX_ERROR_BYTES: usize = 4_096;

/// Returns whether `tracing` has cached that no subscriber wants the event of a failed attempt.
///
/// `event_enabled!` would run the filters on each call. A per-layer filter would also apply its verdict to the
/// thread's next event.
#[cfg(feature = "tracing")]
fn is_unwanted() -> bool {
    use tracing::callsite::DefaultCallsite;
    use tracing::{Level, Metadata, level_filters::LevelFilter, metadata::Kind};

    static CALLSITE: DefaultCallsite = DefaultCallsite::new(&METADATA);
    static METADATA: Metadata<'static> = tracing::metadata! {
        name: "event",
        target: TARGET,
        level: Level::INFO,
        fields: &["message", "queue", "key", "attempt", "error"],
        callsite: &CALLSITE,
        kind: Kind::EVENT,
    };
    // Without a subscriber, the crate `log` may get the event.
    if !log::has_subscriber() {
        return false;
    }
    // The first call of `interest` runs the filters.
    LevelFilter::current() < Level::INFO || log::may_block() && CALLSITE.interest().is_never()
}

/// Emits the events of a failed attempt, with the feature `tracing`. The caller holds no lock.
///
/// Only a queue in a database has a name, and only some types of keys have a text.
#[cfg_attr(not(feature = "tracing"), allow(unused_variables))]
#[inline]
pub fn failed_attempt(
    queue: Option<&str>,
    key: Option<&str>,
    attempt: u32,
    error: &str,
    is_buried: bool,
) {
    #[cfg(feature = "tracing")]
    {
        if !is_buried && is_unwanted() {
            return;
        }
        let queue = queue.map(str::to_owned);
        let key = key.map(str::to_owned);
        let mut end = error.len().min(MAX_ERROR_BYTES);
        while !error.is_char_boundary(end) {
            end -= 1;
        }
        let error = error[..end].to_owned();
        let enqueue = if is_buried { log::enqueue } else { log::enqueue_minor };
        enqueue(log::in_current_context(Box::new(move || {
            tracing::info!(
                target: TARGET,
                queue,
                key,
                attempt = mark_wanted(attempt),
                error,
                "an attempt at a job failed"
            );
            if is_buried {
                tracing::warn!(target: TARGET, queue, key, attempt, error, "a job was buried");
            }
        })));
    }
}
