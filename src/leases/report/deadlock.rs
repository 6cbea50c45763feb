//! Holders that wait for each other.

use core::fmt;

use crate::sync::std_arc::Arc;

/// A wait-for cycle among holders. Returned by [`Leases::deadlocks`](crate::Leases::deadlocks).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deadlock<K = String> {
    /// Each holder's name and the key that it waits for. That key is held by the next holder in the list, and the last
    /// key by the first holder. For a reader, the next holder can also be a writer that is queued ahead of it.
    pub waits: Vec<(Arc<str>, K)>,
}

impl<K: fmt::Debug> fmt::Display for Deadlock<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = self.waits.iter().cycle().skip(1);
        for (index, ((waiter, key), (holder, _))) in self.waits.iter().zip(next).enumerate() {
            let and = if index == 0 { "" } else { ", and " };
            write!(f, "{and}{waiter} waits for {key:?} behind {holder}")?;
        }
        f.write_str(": revoke one of these leases, or wait until one expires")
    }
}
