//! The schema that the leases are kept in.

use crate::error::ConnectError;

pub(crate) const DEFAULT: &str = "leasehold";

/// The name of a schema, which needs no escapes.
#[derive(Clone, Debug)]
pub(crate) struct Schema(String);

impl Schema {
    pub(crate) fn new(name: &str) -> Result<Self, ConnectError> {
        let is_plain = |char: char| char.is_ascii_alphanumeric() || char == '_';
        if name.is_empty() || name.len() > 63 || !name.chars().all(is_plain) {
            return Err(ConnectError::Schema { schema: name.into() });
        }
        Ok(Self(name.into()))
    }

    pub(crate) fn name(&self) -> &str {
        &self.0
    }

    /// Puts the name into a statement. Notifications go by it, too.
    pub(crate) fn fill(&self, statement: &str) -> String {
        statement.replace("{schema}", &format!("\"{}\"", self.0)).replace("{channel}", &self.0)
    }
}
