//! Panics of the user's code.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs code of the user, such as a destructor, whose panic must not keep others waiting. The panic hook still reports it.
pub(crate) fn contain(code: impl FnOnce()) {
    _ = catch_unwind(AssertUnwindSafe(code));
}

/// Returns the message of a panic.
pub(crate) fn message_of(payload: &(dyn Any + Send)) -> &str {
    if let Some(formatted) = payload.downcast_ref::<String>() {
        return formatted;
    }
    payload.downcast_ref::<&str>().copied().unwrap_or("no message")
}
