//! Why a value was not replaced.

use core::error::Error;
use core::fmt;

use crate::grantor::Payload;
use crate::leases::Lost;

/// Why [`try_set`](super::Registration::try_set) did not replace a value. The previous value is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SetError {
    /// The lease has ended.
    Lost(Lost),
    /// The encoded value is longer than 4,096 bytes. In-process values have no limit.
    TooLarge {
        /// Its length in bytes.
        len: usize,
    },
}

impl From<Lost> for SetError {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
    }
}

impl fmt::Display for SetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(lost) => lost.fmt(f),
            Self::TooLarge { len } => write!(
                f,
                "the value has {len} bytes, but the limit is {}; publish a reference to it instead",
                Payload::MAX_LEN
            ),
        }
    }
}

impl Error for SetError {}
