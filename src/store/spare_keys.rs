//! A per-thread cache of the buffers of evicted `String` keys.
//!
//! One-off keys are cloned one by one, but dropped a page at a time. Such a batch overflows the thread cache of glibc's
//! allocator, so both sides would take its slow path. Only `String` is cached: it is the default key type, and no user
//! code can observe when it is dropped.

use core::any::Any;
use core::cell::RefCell;
use core::mem;

use crate::sync::locals;

/// Enough for the pages that fill up at about the same time.
const SPARES_MAX: usize = 256;
/// The largest capacity that is cached, in bytes.
const CAPACITY_MAX: usize = 64;

locals! {
    static SPARES: RefCell<Vec<String>> = RefCell::new(Vec::new());
}

/// Drops a key, or keeps its buffer for [`clone`].
#[inline]
pub(crate) fn recycle<K: 'static>(mut key: K) {
    if let Some(text) = (&mut key as &mut dyn Any).downcast_mut::<String>() {
        // An error means that the thread is ending.
        let _ = SPARES.try_with(|spares| {
            let mut spares = spares.borrow_mut();
            if spares.len() < SPARES_MAX && text.capacity() <= CAPACITY_MAX {
                spares.push(mem::take(text));
            }
        });
    }
}

/// Clones a key, into a cached buffer if the next one is large enough.
#[inline(always)]
pub(crate) fn clone<K: Clone + 'static>(key: &K) -> K {
    let reused = (key as &dyn Any).downcast_ref::<String>().and_then(|text| {
        let spare = SPARES.try_with(|spares| spares.borrow_mut().pop()).ok()?;
        let mut spare = spare.filter(|spare| spare.capacity() >= text.len())?;
        spare.clear();
        spare.push_str(text);
        (&mut Some(spare) as &mut dyn Any).downcast_mut::<Option<K>>()?.take()
    });
    reused.unwrap_or_else(|| key.clone())
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_clone_has_nothing_of_the_key_whose_buffer_it_reuses() {
        for (text, capacity) in [("", 7), ("é", 7), ("1234567", 7), ("12345678", 8)] {
            recycle(String::from("evicted"));
            let cloned = clone(&String::from(text));
            assert_eq!((cloned.as_str(), cloned.capacity()), (text, capacity));
        }
    }

    #[test]
    fn the_cache_is_bounded() {
        (0..1000).for_each(|step| recycle("x".repeat(CAPACITY_MAX + step % 2)));
        let bytes: usize = SPARES.take().iter().map(String::capacity).sum();
        assert_eq!(bytes, SPARES_MAX * CAPACITY_MAX);
    }
}
