//! Converts items to and from the text that the database stores.

use std::sync::Arc;

use super::error::PushError;

/// Decodes a stored item, or says why it cannot.
pub(super) type Decode<T> = fn(&Arc<str>) -> Result<Arc<T>, String>;

/// A value that can be pushed to a [`Claims<T>`](super::Claims): any string for a queue of text, and a `T` for a queue of
/// JSON.
pub trait IntoItem<T: ?Sized> {
    /// Returns the text to store.
    ///
    /// # Errors
    ///
    /// [`PushError::Invalid`] if the value cannot be serialized.
    fn into_item(self) -> Result<String, PushError>;
}

impl<S: Into<String>> IntoItem<str> for S {
    fn into_item(self) -> Result<String, PushError> {
        Ok(self.into())
    }
}

#[cfg(feature = "serde")]
impl<T: serde::Serialize> IntoItem<T> for T {
    fn into_item(self) -> Result<String, PushError> {
        serde_json::to_string(&self)
            .map_err(|error| PushError::Invalid(format!("the item cannot be serialized: {error}")))
    }
}

#[cfg(feature = "serde")]
pub(super) fn from_json<T: serde::de::DeserializeOwned>(text: &Arc<str>) -> Result<Arc<T>, String> {
    let item = serde_json::from_str(text).map(Arc::new);
    item.map_err(|error| format!("the item cannot be decoded: {error}"))
}
