//! The values that a grantor stores with its grants, and the rows of a listing.

use core::fmt;

use crate::id::Token;
use crate::sync::std_arc::Arc;

/// A versioned value to store with a grant, such as a leader's address. See [values and listing](super#values-and-listing).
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

/// A lease that was held, by any process, when the grantor took a listing.
///
/// # Example
///
/// ```
/// use leasehold::Token;
/// use leasehold::grantor::{List, Listed};
///
/// struct Row { id: u128, key: String, holder: String, token: Token, value: Vec<u8> }
///
/// fn respond(list: List<String>, rows: Vec<Row>) {
///     let listed = |row: Row| Listed::new(row.id, row.key, &row.holder, row.token).with_value(&row.value);
///     list.listed(rows.into_iter().map(listed).collect());
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The key, including the prefix.
    pub key: String,
    /// The name of the holder.
    pub holder: Arc<str>,
    /// The fencing token.
    pub token: Token,
    /// The value that is stored with the lease, if any.
    pub value: Option<Arc<[u8]>>,
    pub(crate) id: u128,
}

impl Listed {
    /// Creates a row without a value. `id` is the [id](super::RequestId::get) of the request that was granted: a process
    /// recognizes its own grants by it.
    #[must_use]
    pub fn new(id: u128, key: String, holder: &str, token: Token) -> Self {
        Self { key, holder: holder.into(), token, value: None, id }
    }

    /// Sets the value that is stored with the grant.
    #[must_use]
    pub fn with_value(self, value: &[u8]) -> Self {
        Self { value: Some(value.into()), ..self }
    }
}
