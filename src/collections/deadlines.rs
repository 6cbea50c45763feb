//! Values in the order of their deadlines.

use super::tree::Tree;

/// An ordered map from deadlines to values. Values with the same deadline are in FIFO order.
pub(crate) struct Deadlines<At, T> {
    values: Tree<DeadlineKey<At>, T>,
    inserted: u64,
}

/// Identifies a value in [`Deadlines`]. Keys are never reused, so that of a removed value is harmless.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeadlineKey<At> {
    pub(crate) at: At,
    number: u64,
}

impl<At, T> Default for Deadlines<At, T> {
    fn default() -> Self {
        Self { values: Tree::default(), inserted: 0 }
    }
}

impl<At: Copy + Ord, T> Deadlines<At, T> {
    pub(crate) fn insert(&mut self, at: At, value: T) -> DeadlineKey<At> {
        self.inserted += 1;
        let key = DeadlineKey { at, number: self.inserted };
        self.values.insert(key, value);
        key
    }

    pub(crate) fn remove(&mut self, key: DeadlineKey<At>) -> Option<T> {
        self.values.remove(key)
    }

    /// Returns the earliest deadline.
    pub(crate) fn first(&self) -> Option<At> {
        self.values.first().map(|key| key.at)
    }

    /// Removes the first value if its deadline is `now` or earlier.
    pub(crate) fn pop_due(&mut self, now: At) -> Option<T> {
        let first = self.values.first()?;
        if first.at <= now { self.values.remove(first) } else { None }
    }
}
