//! The memory of a `Sessions`: measuring it, and giving it back after a burst.

use super::handle::Sessions;
use super::published::Letter;
use crate::key::Key;
use crate::threads::wait_budget::WaitBudget;

impl<K: Key, V: Send + 'static> Sessions<K, V> {
    /// Gives the memory of ended sessions back to the OS, and merges the table's sparse pages. Nothing calls it for you.
    ///
    /// It can run beside any other call, and changes no live session. It ends those that have expired. Their memory is
    /// free for the next call once their values have been [received](Self::expired) or dropped. It can forget the keys
    /// of ended sessions, so a late client may get `NotFound` instead of `Expired`.
    ///
    /// It can take half a second after a burst of a million sessions, so keep it off an async executor. It is quick if
    /// there is little to give back. Memory goes back only on Linux. The
    /// [manual](crate::docs::operations#after-a-burst) says how to use it.
    ///
    /// It waits up to a second in total for another such call and for a sweep, and then leaves the memory to a later call.
    ///
    /// # Panics
    ///
    /// If the clock or a method of a key panics. The sessions stay usable, and a later call does the rest.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Sessions;
    /// use std::time::Duration;
    ///
    /// let sessions = Sessions::<u64, u64>::new();
    /// for key in 0..20_000 {
    ///     sessions.try_insert(key, key, Duration::from_secs(60))?;
    /// }
    /// let peak = sessions.memory_bytes();
    /// for key in 1..20_000 {
    ///     sessions.revoke(&key);
    /// }
    ///
    /// sessions.shrink_to_fit();
    /// if cfg!(target_os = "linux") {
    ///     assert!(sessions.memory_bytes() < peak);
    /// }
    /// assert_eq!(sessions.get(&0), Some(0));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn shrink_to_fit(&self) {
        let table = &self.0.table;
        let budget = WaitBudget::new();
        table.end_overdue();
        table.engine.shrinker().shrink_to_fit(&budget);
        self.0.outbox.values.shrink(self.value_count(), &budget);
    }

    /// Returns how much memory the sessions take, in bytes: the table, the sweeper's schedule, the values, and the
    /// expiries that wait for a receiver.
    ///
    /// It leaves out what [`shrink_to_fit`](Self::shrink_to_fit) has given back, and the heap that keys and values own.
    /// While other threads use the sessions, it is an estimate.
    ///
    /// # Example
    ///
    /// ```
    /// let sessions = leasehold::Sessions::<u64, u64>::new();
    /// println!("sessions_memory_bytes {}", sessions.memory_bytes());
    /// ```
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let shared = &*self.0;
        let outbox = &*shared.outbox;
        let table = shared.table.engine.shrinker().memory_bytes();
        let values = outbox.values.bytes(self.value_count());
        let letters = outbox.published.backlog() * size_of::<Letter<K>>();
        size_of_val(shared) + size_of_val(outbox) + table + values + letters
    }

    /// Estimates the number of values: those of the sessions, and those that wait for a receiver or a destructor.
    fn value_count(&self) -> u64 {
        self.stats().held + self.0.outbox.published.backlog() as u64
    }
}
