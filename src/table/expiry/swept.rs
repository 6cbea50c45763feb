//! The result of a sweep.

use core::error::Error;
use core::fmt;
use core::time::Duration;

/// The result of [`LeaseTable::sweep`](crate::table::LeaseTable::sweep): when to sweep again, and what was done.
///
/// If [`more`](Self::more) is set, sweep again at once. Otherwise the loop may sleep for [`next_in`](Self::next_in).
///
/// # Example
///
/// ```
/// use leasehold::clock::ManualClock;
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let clock = ManualClock::new();
/// let table = LeaseTable::<u64>::builder().clock(clock.clone()).build()?;
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// let swept = table.sweep(100)?;
/// assert_eq!(swept.expired, 0);
/// clock.advance(swept.next_in.unwrap()); // A real loop sleeps for this time.
/// assert_eq!(table.sweep(100)?.expired, 1);
/// assert!(lease.check().is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use = "it says when to sweep again"]
#[non_exhaustive]
pub struct Swept {
    /// The number of pages that were visited. The budget of a sweep bounds it.
    pub pages: usize,
    /// The number of expired leases that this sweep found and ended.
    pub expired: u64,
    /// The number of pages that were replaced to free the memory of idle resources.
    pub replaced: u64,
    /// The number of reports that were passed to the [listener](crate::table::Builder::listener) for other threads,
    /// which had ended the leases.
    pub delivered: u64,
    /// The number of panics in the listener or in the code of keys. The sweep has caught them and did the rest of its
    /// work.
    pub panics: u64,
    /// Whether there is more to do now, as the budget was used up.
    pub more: bool,
    /// The time until the next sweep is due, or `None` if nothing is scheduled.
    ///
    /// A lease granted in the meantime may expire earlier, and other threads' events reach the listener only in the
    /// next sweep. Sleep for less if either latency matters.
    pub next_in: Option<Duration>,
    /// The tick of the clock at which the next sweep is due.
    pub(crate) next_tick: Option<u64>,
    /// The number of pages that were taken from the stack of due pages.
    pub(crate) scheduled: usize,
}

/// The error of [`LeaseTable::sweep`](crate::table::LeaseTable::sweep) if the table is being swept or shrunk.
///
/// A `shrink_to_fit` does not sweep, so call again later.
///
/// # Example
///
/// ```
/// use leasehold::table::{LeaseTable, Sweeping};
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// match table.sweep(100) {
///     Ok(swept) => assert_eq!(swept.pages, 0),
///     Err(Sweeping) => {} // Try again in the next round.
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sweeping;

impl fmt::Display for Sweeping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the table is being swept or shrunk: try again later")
    }
}

impl Error for Sweeping {}
