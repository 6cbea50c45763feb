//! A temporary list that allocates only if it is long.

use core::ops::{Deref, DerefMut};

/// The most items that need no allocation.
const INLINE: usize = 8;

/// Small items that were collected from an iterator.
pub(crate) enum ShortList<T> {
    /// The items from `len` on are padding.
    Inline {
        items: [T; INLINE],
        len: usize,
    },
    Heap(Vec<T>),
}

impl<T: Copy> FromIterator<T> for ShortList<T> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn from_iter<I: IntoIterator<Item = T>>(source: I) -> Self {
        let mut source = source.into_iter();
        if source.size_hint().0 > INLINE {
            return Self::Heap(source.collect());
        }
        let Some(first) = source.next() else { return Self::Heap(Vec::new()) };
        let mut items = [first; INLINE];
        let mut len = 1;
        while let Some(item) = source.next() {
            if len == INLINE {
                // The hint was too low.
                let mut all = Vec::with_capacity(2 * INLINE);
                all.extend_from_slice(&items);
                all.push(item);
                all.extend(source);
                return Self::Heap(all);
            }
            items[len] = item;
            len += 1;
        }
        Self::Inline { items, len }
    }
}

impl<T> Deref for ShortList<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            Self::Inline { items, len } => &items[..*len],
            Self::Heap(items) => items,
        }
    }
}

impl<T> DerefMut for ShortList<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        match self {
            Self::Inline { items, len } => &mut items[..*len],
            Self::Heap(items) => items,
        }
    }
}
