//! Stands in for `madvise` in models, under Miri and in the stress build, with stores of zero that these can see.
//!
//! Each word counts as an OS page of its own. That includes all that the kernel can do with larger ones.

#![cfg_attr(not(leasehold_loom), expect(unreachable_pub, reason = "only models name `Zeroing`"))]

use core::cell::Cell;
use core::ops::Range;
use core::ptr;

use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering};

/// Adds all words of the item with an index.
pub(crate) type NameWords<'f, 'a> = &'f dyn Fn(usize, &mut Words<'a>);

/// For each word of an item, a function that stores zero into it.
pub(crate) struct Words<'a>(Vec<Box<dyn Fn() + 'a>>);

impl<'a> Words<'a> {
    #[inline]
    pub(crate) fn atomic(&mut self, word: &'a AtomicU64) {
        // Release: as the parent module assumes of the kernel.
        self.other(move || word.store(0, Ordering::Release));
    }

    #[inline]
    pub(crate) fn pointer<T>(&mut self, word: &'a AtomicPtr<T>) {
        // Release: as in `atomic`.
        self.other(move || word.store(ptr::null_mut(), Ordering::Release));
    }

    /// Adds a word of another type, or bytes that only the owner of the item uses.
    #[inline]
    pub(crate) fn other(&mut self, store_zero: impl Fn() + 'a) {
        self.0.push(Box::new(store_zero));
    }
}

/// Which words of each item a purge zeroes, and in which order.
#[derive(Clone, Copy, Debug)]
pub struct Zeroing {
    /// Bit `n % 64` selects the word that was named as number `n`.
    pub words: u64,
    /// Whether the last word comes first.
    pub is_reversed: bool,
}

impl Zeroing {
    /// All words, in the order in which they were named.
    pub const ALL: Self = Self { words: u64::MAX, is_reversed: false };
}

// Not `locals!`: all threads of a model share these, and the values outlast its runs.
std::thread_local! {
    static CHOSEN: Cell<Zeroing> = const { Cell::new(Zeroing::ALL) };
    static RANDOM: Cell<u64> = const { Cell::new(1) };
}

/// Sets how the models of this test zero their items. The default is [`Zeroing::ALL`].
#[cfg(leasehold_loom)]
pub fn choose_zeroing(zeroing: Zeroing) {
    CHOSEN.set(zeroing);
}

/// Returns the choice of a model. Other builds zero half of the items wholly, and random words of the others.
#[inline]
fn next_zeroing() -> Zeroing {
    if crate::sync::IS_MODEL {
        return CHOSEN.get();
    }
    let random = RANDOM.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
    RANDOM.set(random);
    let words = if random >> 63 == 0 { u64::MAX } else { random ^ (random >> 32) };
    Zeroing { words, is_reversed: (random >> 62) & 1 == 1 }
}

#[inline]
pub(super) fn store_zeros(run: Range<usize>, name_words: NameWords<'_, '_>) {
    for index in run {
        let mut named = Words(Vec::new());
        name_words(index, &mut named);
        let zeroing = next_zeroing();
        let count = named.0.len();
        for step in 0..count {
            let number = if zeroing.is_reversed { count - 1 - step } else { step };
            if (zeroing.words >> (number % 64)) & 1 == 1 {
                named.0[number]();
            }
        }
    }
}
