//! The memory of `Leases` and of the keyed locks: measuring it, and giving it back after a burst.

use super::holder::Holder;
use super::leases::Leases;
use crate::key::Key;
use crate::leases::index::dues::Expiry;

impl<K: Key> Leases<K> {
    /// Gives the memory that a burst of leases has left behind back to the OS.
    ///
    /// Nothing calls this automatically: leases keep the memory of their peak, so that the next burst is fast. Call it after
    /// a burst, or from a timer: a call that has nothing to give back is quick. It covers the slots of every holder, the
    /// index of held keys, and the [table](crate::table::LeaseTable::shrink_to_fit) behind it. For
    /// [remote leases](Self::on), it covers what is in this process.
    ///
    /// Other threads can use the leases meanwhile, and no lease, token or waiter is affected. The call blocks its own
    /// thread, for up to half a second after a million leases, so keep it off an async executor. Concurrent calls
    /// take turns. A call waits up to a second in total for other threads, and then leaves the rest to a later one.
    ///
    /// Memory goes back on Linux. On every system, requests regain their speed at once if few keys are held.
    /// This memory stays:
    ///
    /// - A few OS pages for each lease that is still held, and about 25 kB for each live holder that had a burst.
    /// - The pages with which the index and the table began, and 8 bytes for each holder at the peak.
    /// - Up to 48 bytes for every lease of the burst, even if only a few have waited, were watched or renewed, are remote, or
    ///   were granted while [`ends`](Self::ends) had a reader. They go when the holder and its last lease are dropped.
    /// - Until a later call: the index if a request is stalled, and some bytes for each earlier waiter or permit while a
    ///   later one remains.
    /// - What the allocator keeps of freed keys and holders. The [manual](crate::docs::operations#after-a-burst) says how to
    ///   get that back.
    ///
    /// # Panics
    ///
    /// If the clock panics, or a key when it is cloned or dropped. The leases stay usable, and a later call continues.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Leases;
    /// use std::time::Duration;
    ///
    /// let leases = Leases::<u64>::default();
    /// let me = leases.holder("import", Duration::from_secs(30));
    /// drop(me.acquire_all(0..20_000).wait()?);
    ///
    /// let before = leases.memory_bytes();
    /// leases.shrink_to_fit();
    /// println!("{before} bytes before, {} after", leases.memory_bytes());
    /// # Ok::<(), leasehold::AcquireError>(())
    /// ```
    pub fn shrink_to_fit(&self) {
        self.state().shrink_to_fit();
    }

    /// Returns about how much memory these leases use in this process, in bytes.
    ///
    /// It counts the holders and their slots, the index, the waiters and the table, but not what
    /// [`shrink_to_fit`](Self::shrink_to_fit) has given back. Nor does it count heap memory that a key owns, or the timers
    /// and wakers of watched leases. With integer keys, it is typically within a fifth of the resident memory, apart from what
    /// the allocator keeps of dropped holders.
    ///
    /// This visits every holder, scans arrays of the peak's size and takes locks. Use it as a gauge, and not in each request.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.state().memory_bytes(Expiry::ByScans)
    }
}

impl<K: Key> Holder<K> {
    /// Like [`Leases::shrink_to_fit`], for the holder of a keyed lock.
    pub(crate) fn shrink_lock(&self) {
        self.state().leases.shrink_to_fit();
    }

    /// Like [`Leases::memory_bytes`], for the holder of a keyed lock.
    pub(crate) fn lock_bytes(&self) -> usize {
        self.state().leases.memory_bytes(Expiry::Never)
    }
}
