//! What the readers of ends receive.

use super::error::Cause;
use super::role::Mode;
use crate::id::Token;
use crate::sync::std_arc::Arc;

/// An event for a lease that has ended. Received from [`Ends`](crate::Ends).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct End<K = String> {
    /// The resource.
    pub key: K,
    /// The name of the holder.
    pub holder: Arc<str>,
    /// The token of the lease that ended. The resource may have been granted again since.
    pub token: Token,
    /// Why it ended.
    pub cause: Cause,
    /// Whether it is a plain lease, a permit, or a shared or exclusive lease.
    #[cfg_attr(feature = "serde", serde(default))]
    pub mode: Mode,
}
