//! Catches panics of the user's code, so that the table can finish what it is doing.
#![cfg_attr(
    not(any(feature = "leases", feature = "sessions")),
    allow(dead_code, reason = "`Leases` and `Sessions` use the rest")
)]

use core::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Runs code of the user's. Returns `None` if it panicked. The panic hook has reported the panic by then.
#[inline]
pub(crate) fn catch<R>(code: impl FnOnce() -> R) -> Option<R> {
    match catch_unwind(AssertUnwindSafe(code)) {
        Ok(value) => return Some(value),
        Err(payload) => discard(payload),
    }
    None
}

/// Runs the body of a destructor. If the thread is unwinding already, a second panic is caught, as it would abort.
#[inline(always)]
pub(crate) fn in_drop(body: impl FnOnce()) {
    if let Err(payload) = catch_unwind(AssertUnwindSafe(body)) {
        resume_unless_unwinding(payload);
    }
}

#[cold]
fn resume_unless_unwinding(payload: Box<dyn Any + Send>) {
    if !std::thread::panicking() {
        resume_unwind(payload);
    }
    discard(payload);
}

/// Drops the payload of a panic. If that panics again, the second payload is leaked.
#[cold]
fn discard(payload: Box<dyn Any + Send>) {
    let dropped = catch_unwind(AssertUnwindSafe(|| drop(payload)));
    dropped.unwrap_or_else(core::mem::forget);
}

/// Returns the message of a panic, and drops its payload.
#[cfg(any(feature = "jobs", feature = "pool"))]
pub(crate) fn message(payload: Box<dyn Any + Send>) -> String {
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or(payload.downcast_ref::<&str>().copied());
    let message = message.unwrap_or("no message").to_owned();
    discard(payload);
    message
}
