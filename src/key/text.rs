//! Keys in log messages, without a `Debug` bound.

use core::any::Any;
use core::fmt::Display;
use std::path::PathBuf;

use crate::sync::std_arc::Arc;

/// Returns a key as text, if its type is one that many programs use. Others need not have a text.
// Inline, so that only programs that log keys compile it.
#[inline]
pub(crate) fn text_of(key: &dyn Any) -> Option<String> {
    fn shown<T: Display + 'static>(key: &dyn Any) -> Option<&dyn Display> {
        Some(key.downcast_ref::<T>()?)
    }
    let texts = [shown::<String>, shown::<Arc<str>>, shown::<Box<str>>, shown::<&'static str>];
    let small = [shown::<u8>, shown::<u16>, shown::<u32>, shown::<i32>];
    let large = [shown::<u64>, shown::<i64>, shown::<usize>, shown::<u128>];
    match [texts, small, large].as_flattened().iter().find_map(|shown| shown(key)) {
        Some(known) => Some(known.to_string()),
        None => key.downcast_ref::<PathBuf>().map(|path| path.display().to_string()),
    }
}
