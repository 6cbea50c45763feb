//! The value that a request can carry to a grantor.
#![cfg_attr(
    not(feature = "patterns"),
    allow(dead_code, unreachable_pub, reason = "requests carry it, but only the patterns set it")
)]

use core::fmt;

use crate::sync::std_arc::Arc;

/// A versioned value to store with a grant, such as a leader's address. See [values and listing](crate::grantor#values-and-listing).
#[derive(Clone, PartialEq, Eq)]
pub struct Payload(Arc<(u64, Box<[u8]>)>);

impl Payload {
    /// The maximum length of a value, in bytes.
    pub const MAX_LEN: usize = 4096;

    pub(crate) fn new(version: u64, bytes: impl Into<Box<[u8]>>) -> Self {
        Self(Arc::new((version, bytes.into())))
    }

    /// Returns the version, from 1 to `i64::MAX`. Messages can be reordered, so keep the highest version of each grant.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0.0
    }

    /// Returns the value: up to [`MAX_LEN`](Self::MAX_LEN) arbitrary bytes. An empty value differs from no value.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0.1
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Payload");
        fields.field("version", &self.version()).field("len", &self.bytes().len()).finish()
    }
}
