//! Turns a handler's error into the text that the queue stores.
//!
//! A handler's error only has to implement `Display`, and need not be `'static`. So neither `Error::source` nor `Any`
//! is available: known types are recognised by their type id, and the [errors that choose a retry](super::retry) announce
//! themselves when they are displayed.

use core::any::TypeId;
use core::error::Error;
use core::fmt::Display;
use core::iter::successors;
use std::io;

use super::retry::{Permanent, Retry, RetryIn};
#[cfg(feature = "values")]
use crate::values::flights::SharedError;

/// The most causes in one text. A chain of sources may be a cycle.
const MAX_CAUSES: usize = 32;
/// The longest text that a queue stores, in bytes.
const MAX_LEN: usize = 64 << 10;

/// Formats an error with its causes.
///
/// It follows [`Error::source`] for `dyn Error`, `io::Error`, [`Permanent`], [`RetryIn`], [`SharedError`] and one type that
/// a backend adds, also behind a `Box` or a reference. Other types are displayed with `{:#}`, which includes the causes of an
/// `anyhow` or `eyre` error.
#[derive(Clone, Copy, Debug, Default)]
pub struct ErrorFormat {
    added: Option<Recognize>,
}

/// The text of a handler's error, and the retry that it asks for. The box keeps the result of a success small.
pub(super) type Examined = Box<(String, Retry)>;

type Recognize = fn(Erased<'_>) -> Option<&dyn Error>;

impl ErrorFormat {
    /// Returns a format that also follows the sources of `X`.
    ///
    /// # Safety
    ///
    /// `X` must not contain a lifetime, not even `'static`: types are compared with their lifetimes erased.
    #[must_use]
    pub const unsafe fn with_sources_of<X: Error + 'static>() -> Self {
        // SAFETY: by the contract.
        Self { added: Some(|error| Some(unsafe { error.cast_sized::<X>() }?)) }
    }

    /// Returns the text of `error`, followed by each cause that it does not already contain. The text is cut at 64 KiB.
    pub fn describe<E: Display>(self, error: &E) -> String {
        let mut text = format!("{error:#}");
        let erased = Erased { value: error, id: typeid::of::<E>() };
        let known = erased.as_std_error().or_else(|| self.added?(erased));
        for cause in successors(known.and_then(Error::source), |it| (*it).source()).take(MAX_CAUSES)
        {
            let cause = cause.to_string();
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        // Only now, as a cause beyond the limit may choose the retry.
        text.truncate(text.floor_char_boundary(MAX_LEN));
        text.shrink_to(MAX_LEN);
        text
    }

    /// Describes a handler's error, and finds the retry that it asks for.
    pub(super) fn examine<E: Display>(self, error: E) -> Examined {
        Box::new(Retry::announced_during(|| self.describe(&error)))
    }
}

/// A `&dyn Any` for a value that need not be `'static`.
#[derive(Clone, Copy)]
struct Erased<'a> {
    value: &'a dyn Display,
    /// The type of `value`, with its lifetimes erased.
    id: TypeId,
}

impl<'a> Erased<'a> {
    /// Returns the `X` if the value is a `&X`, a `Box<X>` or a `&Box<X>`.
    ///
    /// # Safety
    ///
    /// The value may have any lifetimes in place of those of `X`. They must be valid for `'a`, and the result must not
    /// be used as if they were longer.
    unsafe fn cast<X: ?Sized + 'a>(self) -> Option<&'a X> {
        let value = core::ptr::from_ref(self.value);
        // SAFETY: each branch has checked the type up to its lifetimes, which the contract covers.
        unsafe {
            if self.id == typeid::of::<&X>() {
                Some(*value.cast::<&X>())
            } else if self.id == typeid::of::<Box<X>>() {
                Some(&**value.cast::<Box<X>>())
            } else if self.id == typeid::of::<&Box<X>>() {
                Some(&***value.cast::<&Box<X>>())
            } else {
                None
            }
        }
    }

    /// Does what [`cast`](Self::cast) does, and also accepts a plain `X`.
    ///
    /// # Safety
    ///
    /// As for `cast`.
    unsafe fn cast_sized<X: 'a>(self) -> Option<&'a X> {
        let value = core::ptr::from_ref(self.value);
        // SAFETY: as in `cast`.
        unsafe { if self.id == typeid::of::<X>() { Some(&*value.cast()) } else { self.cast() } }
    }

    fn as_std_error(self) -> Option<&'a dyn Error> {
        // SAFETY: the structs have no lifetimes, and the value outlives `'a`, so a trait object in it does too.
        unsafe {
            #[cfg(feature = "values")]
            if let Some(error) = self.cast_sized::<SharedError>() {
                return Some(error);
            }
            self.cast::<dyn Error + 'a>()
                .or_else(|| Some(self.cast::<dyn Error + Send + 'a>()?))
                .or_else(|| Some(self.cast::<dyn Error + Send + Sync + 'a>()?))
                .or_else(|| Some(self.cast_sized::<io::Error>()?))
                .or_else(|| Some(self.cast_sized::<Permanent>()?))
                .or_else(|| Some(self.cast_sized::<RetryIn>()?))
        }
    }
}
