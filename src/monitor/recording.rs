//! A recording of who held what, and its pictures.

pub(crate) mod log;
// The larger functions of the exporters are `#[inline]`, so that only programs that call them compile them.
mod svg;
mod timeline;
mod trace;

use core::fmt;

use crate::fence::StaleToken;
use crate::monitor::recording::log::Log;
use crate::monitor::recording::timeline::Timeline;
use crate::store::into_key::IntoKey;
use crate::sync::std_arc::Arc;

/// Records who held which resource, who waited for it, how leases ended, and which writes were refused. Made by
/// [`Leases::record`](crate::Leases::record).
///
/// It keeps the newest entries, so it can run for as long as the program does. When something has gone wrong, write
/// it to a file: as [trace events](Self::to_trace), which one can search and zoom, or as a [picture](Self::to_svg).
///
/// Clones are the same recording. It ends when the last one is dropped.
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
    pub(crate) fn new(log: Arc<Log<K>>) -> Self {
        Self { log }
    }

    /// Records that a write was refused, as its lease was over. Only the program knows of this: a
    /// [`Fenced`](crate::Fenced) value or a database refuses the write.
    ///
    /// # Example
    ///
    /// See [`Recording`].
    pub fn refused(&self, key: impl IntoKey<K>, stale: &StaleToken) {
        self.log.refuse(key.into_key(), stale.offered);
    }

    /// Forgets what is over. What goes on is kept.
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
    /// Writes the recording as trace events, in JSON. [Perfetto](https://ui.perfetto.dev) and `chrome://tracing` open
    /// such a file. Each resource has a lane, in which its leases have the names of their holders. Each entry has its
    /// date and time, in UTC, counted from the start of the recording by the clock of the leases.
    ///
    /// # Example
    ///
    /// See [`Recording`].
    #[must_use]
    pub fn to_trace(&self) -> String {
        trace::write(&Timeline::of(&self.log.snapshot()))
    }

    /// Draws the recording as an SVG, for a document or a report. It has colours for light and for dark pages.
    ///
    /// This is for some dozens of leases. For more, use [`to_trace`](Self::to_trace).
    ///
    /// # Example
    ///
    /// See [`Recording`].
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
