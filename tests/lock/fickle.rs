//! A key whose `Hash` or `Eq` is inconsistent. The tests share it, as each key type compiles the lock again.

use std::cell::Cell;
use std::hash::{Hash, Hasher};

thread_local! {
    /// What the next call of `Hash` writes, and what all later ones write.
    pub(super) static HASHES: Cell<[u64; 2]> = const { Cell::new([0; 2]) };
    /// The result of the next comparison. All later ones find the keys equal.
    pub(super) static IS_EQUAL: Cell<bool> = const { Cell::new(true) };
}

#[derive(Clone)]
pub(super) struct Fickle;

impl Hash for Fickle {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let [next, later] = HASHES.get();
        HASHES.set([later; 2]);
        next.hash(hasher);
    }
}

impl PartialEq for Fickle {
    fn eq(&self, _: &Self) -> bool {
        IS_EQUAL.replace(true)
    }
}

impl Eq for Fickle {}
