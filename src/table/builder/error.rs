//! Why a table cannot be made.

use core::error::Error;
use core::fmt;
use core::time::Duration;

use crate::table::store::hash_range::RANGE_SHARDS_MAX;

/// The error of [`Builder::build`](crate::table::Builder::build).
///
/// # Example
///
/// ```
/// use leasehold::table::{BuildError, LeaseTable};
///
/// let error = LeaseTable::<u64>::builder().shards(3).build().unwrap_err();
/// assert_eq!(error, BuildError::Shards { shards: 3 });
/// assert!(error.to_string().contains("power of two"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BuildError {
    /// `shards` is 0, not a power of two, or above 4096.
    Shards {
        /// The setting.
        shards: usize,
    },
    /// `capacity` is above 2^36.
    CapacityTooLarge {
        /// The setting.
        capacity: usize,
        /// The maximum.
        max: usize,
    },
    /// `capacity` is above `max_capacity`.
    CapacityAboveMax {
        /// The setting.
        capacity: usize,
        /// The other setting.
        max_capacity: usize,
    },
    /// `max_capacity` is 0: the table could grant nothing.
    MaxCapacityZero,
    /// `max_term` is shorter than a tick of the clock: the table could grant nothing.
    MaxTermZero,
    /// `max_term` is too long.
    MaxTermTooLong {
        /// The setting.
        requested: Duration,
        /// The longest: 13 days, or 2^41 ticks of a clock whose ticks are very short.
        max: Duration,
    },
    /// `retention` is too long.
    RetentionTooLong {
        /// The setting.
        requested: Duration,
        /// The longest: 3 days, or 2^39 ticks of a clock whose ticks are very short.
        max: Duration,
    },
    /// `events` has no cause, so the table could report nothing.
    NoCauses,
    /// There are settings for the sweeper's thread, but the table is swept by hand.
    SweeperByHand,
    /// The sweeper's name has a NUL byte, which no name of a thread can have.
    SweeperName,
    /// The sweeper's thread could not be started.
    SweeperThread {
        /// The kind of OS error.
        kind: std::io::ErrorKind,
    },
}

impl fmt::Display for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shards { shards } => {
                write!(f, "shards is {shards}: use a power of two from 1 to {SHARDS_MAX}")
            }
            Self::CapacityTooLarge { capacity, max } => {
                write!(f, "capacity is {capacity}: use at most {max}, and let the table grow")
            }
            Self::CapacityAboveMax { capacity, max_capacity } => write!(
                f,
                "capacity is {capacity} but max_capacity is {max_capacity}: raise the one or lower \
                 the other"
            ),
            Self::MaxCapacityZero => {
                f.write_str("max_capacity is 0, so that nothing could be granted: use at least 1")
            }
            Self::MaxTermZero => f.write_str(
                "max_term is shorter than a tick of the clock, so that nothing could be granted: \
                 use a longer one",
            ),
            Self::MaxTermTooLong { requested, max } => {
                write!(f, "max_term is {requested:?}: use at most {max:?}")
            }
            Self::NoCauses => f.write_str(
                "`events` has no cause, so that nothing could be reported: give it some, or leave it out",
            ),
            Self::SweeperByHand => f.write_str(
                "`sweeper` starts a thread, and `sweep_by_hand` leaves the sweeps to the caller: use one of them",
            ),
            Self::SweeperName => {
                f.write_str("the sweeper's name has a NUL byte, which no thread's name can have: leave it out")
            }
            Self::SweeperThread { kind } => write!(
                f,
                "the sweeper's thread could not be started ({kind}): free resources, or sweep by hand"
            ),
            Self::RetentionTooLong { requested, max } => {
                write!(f, "retention is {requested:?}: use at most {max:?}")
            }
        }
    }
}

impl Error for BuildError {}

/// The most shards.
pub(crate) const SHARDS_MAX: usize = RANGE_SHARDS_MAX;
