//! The events of job queues. Without a `tracing` subscriber, the warnings go to standard error.
//!
//! | event | level | when |
//! |---|---|---|
//! | `an attempt at a job failed` | info | its worker returns an error, panics or loses its lease |
//! | `a job was postponed` | info | its worker chooses a delay, and that uses no attempt |
//! | `a job was buried` | warn | a failed attempt was the last, or its error is permanent |
//! | `a run of a periodic job was given up` | warn | the job repeats instead of a retry or a burial |
//! | `a dead letter was discarded` | warn | an in-process queue has too many |
//!
//! They are queued, never emitted inline. Any caller of a queue may be the one that finds a lost claim, and a worker may have woken
//! others. Neither must wait for a subscriber.

use crate::threads::log;
#[cfg(feature = "tracing")]
use crate::threads::log::{CLAIMS_TARGET as TARGET, mark_wanted};

/// Longer errors are cut off, which bounds the memory of a stalled log.
const MAX_ERROR_BYTES: usize = 4_096;

/// What has happened to a job.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum JobEvent {
    /// An attempt has failed, and the job is retried.
    Failed,
    /// Its worker has chosen a delay, which uses no attempt.
    Postponed,
    /// An attempt has failed, and the job is buried.
    FailedAndBuried,
    /// An attempt has failed, and the job repeats instead of a retry.
    FailedAndRepeated,
    /// A batch has given up on it while it was waiting.
    Buried,
    /// It was the oldest of too many dead letters.
    Discarded,
}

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

impl JobEvent {
    /// Returns whether only `tracing` wants the event.
    #[cfg(any(feature = "jobs", feature = "tracing"))]
    #[inline]
    pub(crate) fn is_minor(self) -> bool {
        matches!(self, Self::Failed | Self::Postponed)
    }

    /// Logs the event with the job's last attempt. The caller holds no lock.
    ///
    /// Only a queue in a database has a name, and only some types of keys have a text.
    #[inline]
    pub fn log(self, queue: Option<&str>, key: Option<&str>, attempt: u32, error: &str) {
        let error = &error[..error.floor_char_boundary(MAX_ERROR_BYTES)];
        #[cfg(feature = "tracing")]
        self.emit(queue, key, attempt, error);

        let verb = match self {
            Self::Failed | Self::Postponed => return,
            Self::FailedAndRepeated => "gave up a run, and will repeat,",
            Self::FailedAndBuried | Self::Buried => "was buried",
            Self::Discarded => "was discarded as the oldest dead letter,",
        };
        if !log::has_subscriber() {
            let job = key.map_or("a job".to_owned(), |key| format!("job {key:?}"));
            let place = queue.map(|queue| format!(" of queue {queue:?}")).unwrap_or_default();
            log::print(format!("{job}{place} {verb} after attempt {attempt}: {error}"));
        }
    }

    #[cfg(feature = "tracing")]
    #[inline]
    fn emit(self, queue: Option<&str>, key: Option<&str>, attempt: u32, error: &str) {
        let is_minor = self.is_minor();
        if is_minor && is_unwanted() {
            return;
        }
        let queue = queue.map(str::to_owned);
        let key = key.map(str::to_owned);
        let error = error.to_owned();
        let enqueue = if is_minor { log::enqueue_minor } else { log::enqueue };
        enqueue(log::in_current_context(Box::new(move || {
            if matches!(self, Self::Failed | Self::FailedAndBuried | Self::FailedAndRepeated) {
                tracing::info!(
                    target: TARGET,
                    queue,
                    key,
                    attempt = mark_wanted(attempt),
                    error,
                    "an attempt at a job failed"
                );
            }
            match self {
                Self::Failed => {}
                Self::Postponed => {
                    let attempt = mark_wanted(attempt);
                    tracing::info!(target: TARGET, queue, key, attempt, error, "a job was postponed");
                }
                Self::FailedAndRepeated => {
                    tracing::warn!(
                        target: TARGET,
                        queue,
                        key,
                        attempt,
                        error,
                        "a run of a periodic job was given up"
                    );
                }
                Self::FailedAndBuried | Self::Buried => {
                    tracing::warn!(target: TARGET, queue, key, attempt, error, "a job was buried");
                }
                Self::Discarded => {
                    tracing::warn!(target: TARGET, key, attempt, error, "a dead letter was discarded");
                }
            }
        })));
    }
}
