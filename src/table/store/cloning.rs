//! A bound on nested clones of keys.
//!
//! A key's `Clone` may change a table, and that change may clone keys. If each of these clones changes the table again,
//! the stack would overflow. With the bound, the innermost call panics instead.

use core::cell::Cell;

use crate::sync::locals;

/// The number of calls of [`cloning`] that may be nested on one thread.
const NESTED_MAX: u32 = 16;

locals! {
    /// The number of calls of [`cloning`] that this thread is in.
    static DEPTH: Cell<u32> = Cell::new(0);
}

/// Calls `clone`, which clones one or more keys.
///
/// # Panics
///
/// If the thread is in [`NESTED_MAX`] calls of this function already.
#[inline]
pub(crate) fn cloning<T>(clone: impl FnOnce() -> T) -> T {
    let _nested = Nested::enter();
    clone()
}

/// Counts in [`DEPTH`] until it is dropped.
struct Nested;

impl Nested {
    #[inline]
    fn enter() -> Self {
        let depth = DEPTH.with(|depth| depth.replace(depth.get() + 1));
        let nested = Self;
        assert!(
            depth < NESTED_MAX,
            "a key's `Clone` changes a table each time it is called, and is called by that change again"
        );
        nested
    }
}

impl Drop for Nested {
    #[inline]
    fn drop(&mut self) {
        DEPTH.with(|depth| depth.set(depth.get() - 1));
    }
}
