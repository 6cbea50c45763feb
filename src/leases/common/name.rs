//! The name of a holder. A short one is stored inline, so that a holder per request allocates once.

use core::fmt;
use core::ops::Deref;
use core::ptr;

use crate::sync::std_arc::Arc;

const INLINE_MAX: usize = 22;

#[derive(Clone)]
pub(crate) struct Name(Text);

#[derive(Clone)]
enum Text {
    Inline { len: u8, bytes: [u8; INLINE_MAX] },
    Shared(Arc<str>),
}

impl Name {
    pub(crate) const EMPTY: Self = Self(Text::Inline { len: 0, bytes: [0; INLINE_MAX] });

    /// Replaces the name in place. Moving a name that was just built would stall on the narrow stores that built it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn set<N: Into<Arc<str>>>(&mut self, name: N) {
        match (as_str(&name).filter(|text| text.len() <= INLINE_MAX), &mut self.0) {
            (Some(text), Text::Inline { len, bytes }) => {
                bytes[..text.len()].copy_from_slice(text.as_bytes());
                *len = text.len() as u8;
            }
            _ => self.0 = Text::Shared(name.into()),
        }
    }

    /// Returns whether dropping the name frees nothing.
    #[inline(always)]
    pub(crate) fn is_inline(&self) -> bool {
        matches!(self.0, Text::Inline { .. })
    }

    /// Returns the name as reports and errors have it.
    pub(crate) fn to_shared(&self) -> Arc<str> {
        match &self.0 {
            Text::Inline { .. } => self.to_unshared(),
            Text::Shared(name) => name.clone(),
        }
    }

    /// Returns a new copy, for a lookup. That costs less than a reference count which all threads write.
    pub(crate) fn to_unshared(&self) -> Arc<str> {
        Arc::from(&**self)
    }
}

/// Returns the text of a `&str` or a `String`. The optimiser folds the comparisons.
#[cfg_attr(not(debug_assertions), inline(always))]
fn as_str<N>(name: &N) -> Option<&str> {
    let (id, name) = (typeid::of::<N>(), ptr::from_ref(name));
    if id == typeid::of::<&str>() {
        // SAFETY: `N` is `&str` with some lifetime, which outlives the borrow of `name`.
        Some(unsafe { *name.cast::<&str>() })
    } else if id == typeid::of::<String>() {
        // SAFETY: `N` is `String`.
        Some(unsafe { &*name.cast::<String>() })
    } else {
        None
    }
}

impl Deref for Name {
    type Target = str;

    fn deref(&self) -> &str {
        match &self.0 {
            // SAFETY: `set` copied these bytes from a whole `str`.
            Text::Inline { len, bytes } => unsafe {
                core::str::from_utf8_unchecked(&bytes[..usize::from(*len)])
            },
            Text::Shared(name) => name,
        }
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(text: impl Into<Arc<str>>) -> Name {
        let mut name = Name::EMPTY;
        name.set("the former holder's");
        name.set(text);
        name
    }

    #[test]
    fn a_name_keeps_its_text_at_every_length_and_from_every_type() {
        for len in 0..2 * INLINE_MAX {
            let text = "a".repeat(len) + "é";
            let short = [named(&*text), named(text.clone())];
            for name in &short {
                assert_eq!(name.is_inline(), text.len() <= INLINE_MAX);
            }
            for name in short.iter().chain([&named(Box::<str>::from(&*text))]) {
                assert_eq!((&**name, &*name.to_shared()), (&*text, &*text));
            }
        }
    }

    #[test]
    fn a_shared_name_is_not_copied() {
        let name = Arc::<str>::from("ann");
        assert!(Arc::ptr_eq(&named(name.clone()).to_shared(), &name));
    }
}
