//! The rows of a listing.

use crate::id::Token;
use crate::sync::std_arc::Arc;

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
