//! Keys in log messages, without a `Debug` bound.

use core::any::Any;
use core::fmt::Display;
use std::path::PathBuf;

use crate::sync::std_arc::Arc;

/// Returns a key as text, if its type is one that many programs use. Others need not have a text.
#[inline]
pub(crate) fn text_of(key: &dyn Any) -> Option<String> {
    fn text<T: Display + 'static>(key: &dyn Any) -> Option<String> {
        key.downcast_ref::<T>().map(T::to_string)
    }
    let texts = [text::<String>, text::<Arc<str>>, text::<Box<str>>, text::<&'static str>];
    let small = [text::<u8>, text::<u16>, text::<u32>, text::<i32>];
    let large = [text::<u64>, text::<i64>, text::<usize>, text::<u128>];
    let known = texts.into_iter().chain(small).chain(large).find_map(|text| text(key));
    known.or_else(|| key.downcast_ref::<PathBuf>().map(|path| path.display().to_string()))
}
