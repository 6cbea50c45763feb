//! Why a value was not read or updated.

use core::error::Error;
use core::fmt;

use crate::leases::Lost;

/// The error of [`LeasedMap::read`](super::LeasedMap::read) and [`get`](super::LeasedMap::get).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadError {
    /// An update of the key panicked, so its value may be inconsistent.
    Poisoned,
    /// Another closure has had the key's value for longer than [`max_wait`](super::LeasedMap::max_wait).
    Hung,
}

/// The error of [`LeasedMap::update`](super::LeasedMap::update) and the other writes. A write that fails has no visible
/// effect on any value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum UpdateError {
    /// The lease has ended.
    Lost(Lost),
    /// An update of the key panicked, so its value may be inconsistent.
    Poisoned,
    /// Another closure has had the key's value for longer than [`max_wait`](super::LeasedMap::max_wait).
    Hung,
    /// This call's closure hung, and the key was [reset](super::LeasedMap::reset) meanwhile.
    Reset,
    /// The lease does not exclude the map's other writers: it is a permit, or is from other `Leases` or from
    /// `RwLeases`.
    ForeignLease,
    /// [`update_all`](super::LeasedMap::update_all) or `update_array` was given the same key twice.
    DuplicateKey,
}

impl From<ReadError> for UpdateError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Poisoned => Self::Poisoned,
            ReadError::Hung => Self::Hung,
        }
    }
}

impl From<Lost> for UpdateError {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Poisoned => "an update of this key panicked: call `reset` to use the key again",
            Self::Hung => "a closure on this key has not returned: retry later, or call `reset`",
        })
    }
}

impl fmt::Display for UpdateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(lost) => lost.fmt(f),
            Self::Poisoned => ReadError::Poisoned.fmt(f),
            Self::Hung => ReadError::Hung.fmt(f),
            Self::Reset => f.write_str("the key was reset during the update, which was discarded"),
            Self::ForeignLease => f.write_str(
                "the lease does not guard this map: use `acquire` on a holder of the map's `Leases`",
            ),
            Self::DuplicateKey => f.write_str("two leases have the same key: pass each key once"),
        }
    }
}

impl Error for ReadError {}

impl Error for UpdateError {}
