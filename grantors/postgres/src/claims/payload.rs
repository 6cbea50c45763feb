//! Converts items to and from the text that the database stores.

use std::panic::catch_unwind;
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

    /// Returns the text to store, unless `decode` would not get the value back from it.
    #[doc(hidden)]
    fn into_checked_item(self, _decode: Decode<T>) -> Result<String, PushError>
    where
        Self: Sized,
    {
        self.into_item()
    }
}

impl<S: Into<String>> IntoItem<str> for S {
    fn into_item(self) -> Result<String, PushError> {
        Ok(self.into())
    }
}

/// Decodes an item, and treats a panic as an error.
pub(super) fn decode_safely<T: ?Sized>(
    decode: Decode<T>,
    text: &Arc<str>,
) -> Result<Arc<T>, String> {
    catch_unwind(|| decode(text)).unwrap_or_else(|_| Err("decoding the item panicked".into()))
}
