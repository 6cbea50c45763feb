//! A recording of who held what, and its pictures.

pub(crate) mod log;
// The larger functions of the exporters are `#[inline]`, so that only programs that call them compile them.
mod svg;
mod timeline;
mod trace;

use core::fmt;

use crate::fence::StaleToken;
use crate::key::into_key::IntoKey;
use crate::monitor::recording::log::Log;
use crate::monitor::recording::timeline::Timeline;
use crate::sync::std_arc::Arc;

/// A timeline of leases, waits and rejected writes, for debugging. Created by
/// [`Leases::record`](crate::Leases::record).
///
/// It keeps only the newest entries, so it can stay on in production. After an incident, export it as searchable [trace
/// events](Self::to_trace) or as an [SVG image](Self::to_svg).
///
/// Clones share one recording, which stops when the last of them is dropped.
///
/// # Example
///
/// ```
/// use leasehold::{Fenced, Leases};
/// use std::time::Duration;
///
/// let leases = Leases::new();
/// let recording = leases.record(10_000);
/// let report = Fenced::new(0);
///
/// let ann = leases.holder("ann", Duration::from_secs(5));
/// let late = ann.acquire("report").wait()?.token(); // The lease is dropped here.
/// report.write(ann.acquire("report").wait()?.token(), |it| *it = 1)?;
/// if let Err(stale) = report.write(late, |it| *it = 2) {
///     recording.refused("report", &stale);
/// }
///
/// let (trace, picture) = (recording.to_trace(), recording.to_svg()); // Write them to files.
/// assert!(trace.contains("write refused: ann") && picture.contains("write refused: ann"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Recording<K = String> {
    log: Arc<Log<K>>,
}

impl<K> Clone for Recording<K> {
    fn clone(&self) -> Self {
        Self { log: self.log.clone() }
    }
}

impl<K> Recording<K> {
    #[cfg(feature = "leases")]
    pub(crate) fn new(log: Arc<Log<K>>) -> Self {
        Self { log }
    }

    /// Records a rejected write. Call this when a [`Fenced`](crate::Fenced) value or a database rejects a token,
    /// because the leases cannot observe that themselves.
    pub fn refused(&self, key: impl IntoKey<K>, stale: &StaleToken) {
        self.log.refuse(key.into_key(), stale.offered);
    }

    /// Discards finished entries, and keeps those still in progress.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let recording = leases.record(10_000);
    /// drop(leases.holder("ann", Duration::from_secs(5)).acquire("report").wait()?);
    /// recording.clear();
    /// assert!(!recording.to_trace().contains("ann"));
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn clear(&self) {
        self.log.clear();
    }
}

impl<K: fmt::Debug> Recording<K> {
    /// Returns the recording as JSON trace events, for [Perfetto](https://ui.perfetto.dev) or `chrome://tracing`. Each
    /// key has a track, on which its leases are labelled with their holders. Timestamps are in UTC, and advance from
    /// the start of the recording by the clock of the leases.
    #[must_use]
    pub fn to_trace(&self) -> String {
        trace::write(&Timeline::of(&self.log.snapshot()))
    }

    /// Renders the recording as an SVG image that suits both light and dark pages.
    ///
    /// The image is readable for a few dozen leases. For more, use [`to_trace`](Self::to_trace).
    #[must_use]
    pub fn to_svg(&self) -> String {
        svg::write(&Timeline::of(&self.log.snapshot()))
    }
}

impl<K> fmt::Debug for Recording<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recording").field("entries", &self.log.len()).finish_non_exhaustive()
    }
}
