//! An error that every caller of a flight can get.

use core::error::Error;
use core::fmt;

use crate::sync::std_arc::Arc;

/// Makes any error `Clone`, so that a flight can share it. It has the message and the source of the error that it wraps.
///
/// # Example
///
/// `anyhow::Error` is not `Clone`, and `Arc<anyhow::Error>` does not work with `?`. This does:
///
/// ```
/// use anyhow::Context;
/// use leasehold::{Flights, flights::SharedError};
/// use std::time::Duration;
///
/// async fn fetch(text: &str) -> anyhow::Result<u16> {
///     text.parse().context("no port")
/// }
///
/// async fn port(flights: &Flights<String, Result<u16, SharedError>>, text: &str) -> anyhow::Result<u16> {
///     Ok(flights.run(text, async |_| fetch(text).await.map_err(SharedError::new)).await??)
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let error = port(&Flights::with_term(Duration::from_secs(5)), "x").await.unwrap_err();
/// assert_eq!(format!("{error:#}"), "no port: invalid digit found in string");
/// # }
/// ```
#[derive(Clone)]
pub struct SharedError(Arc<dyn Error + Send + Sync>);

impl SharedError {
    /// Wraps an error, a boxed error, an `anyhow::Error` or a message.
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(error.into().into())
    }

    /// Returns the wrapped error, for example to downcast it. An `anyhow::Error` hides its own type once it is wrapped:
    /// to match on that, share an `Arc<anyhow::Error>` instead.
    #[must_use]
    pub fn get_ref(&self) -> &(dyn Error + Send + Sync + 'static) {
        &*self.0
    }
}

impl fmt::Debug for SharedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl fmt::Display for SharedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl Error for SharedError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()
    }
}
