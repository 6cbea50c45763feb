//! A fixed number of shards, shared out among the members that are there.
//!
//! Work is divided into shards, such as partitions of a queue or ranges of accounts, and each shard is worked on by one
//! member at a time, under a lease with a fencing token. Members join and leave, hang and crash. Each receives its
//! share of the shards, and only those move that must.
//!
//! ```
//! use leasehold::shards::Shards;
//! use std::{thread, time::Duration};
//!
//! let shards = Shards::new(12);
//! let mut member = shards.member("node 1", Duration::from_secs(10));
//! # let shards_of_all = shards.clone();
//! # thread::spawn(move || { thread::sleep(Duration::from_millis(50)); shards_of_all.close() });
//! for mut shard in member.iter() {
//!     thread::spawn(move || {
//!         // Load what belongs to shard `shard.key()`. Its former owner has finished.
//!         while let Ok(token) = shard.renew() {
//!             // One step, with the token.
//!             # let _ = token;
//!             # thread::sleep(Duration::from_millis(5));
//!         }
//!         // The shard is to move: store the rest. When the lease is dropped, the next owner begins.
//!     });
//! }
//! ```
//!
//! [Shard ownership](crate::docs::shards) is the guide.

mod group;
mod member;
mod plan;

use core::fmt;
use core::hash::{Hash, Hasher};
use core::time::Duration;

use self::group::Group;
pub use self::member::Member;
use crate::holder::{Leases, Reply, Unreachable};
use crate::sync::std_arc::Arc;

/// More shards than any program has members, and a table of their owners still fits into a few megabytes.
const MOST: u64 = 1 << 20;

/// A fixed number of shards, and the members among which they are shared out. Clones are the same group.
///
/// # Example
///
/// ```
/// use leasehold::shards::Shards;
/// use std::time::Duration;
///
/// let shards = Shards::new(64);
/// let mut member = shards.member("node 1", Duration::from_secs(10));
/// let shard = member.recv().unwrap();
/// assert_eq!(shards.owner(*shard.key()).wait()?.as_deref(), Some("node 1"));
/// # Ok::<(), leasehold::Unreachable>(())
/// ```
#[derive(Clone)]
#[doc(alias("rebalance", "consumer group", "partition"))]
pub struct Shards {
    group: Arc<Group>,
}

impl Shards {
    /// Makes a group with `count` shards, which have the numbers from zero on.
    ///
    /// Ten times as many shards as members are enough. The number cannot change while the program runs.
    ///
    /// # Panics
    ///
    /// If `count` is zero or more than 2^20.
    ///
    /// # Example
    ///
    /// See [`Shards`].
    #[must_use]
    pub fn new(count: u64) -> Self {
        Self::with_leases(count, Leases::default())
    }

    /// Makes a group on leases with settings of your own, such as a clock that tests move. Give the group leases that
    /// nothing else uses: it has keys for the shards and for the members.
    ///
    /// # Panics
    ///
    /// If `count` is zero or more than 2^20, or if a grantor elsewhere grants the leases.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::clock::ManualClock;
    /// use leasehold::shards::Shards;
    /// use leasehold::table::LeaseTable;
    ///
    /// let clock = ManualClock::new();
    /// let table = LeaseTable::builder().clock(clock.clone()).sweep_by_hand().build()?;
    /// let shards = Shards::with_leases(8, table.into());
    /// # let _ = shards;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn with_leases(count: u64, leases: Leases<u64>) -> Self {
        leases.assert_of_this_process();
        assert!((1..=MOST).contains(&count), "a group has 1 to {MOST} shards, and not {count}");
        Self { group: Group::new(leases, count as usize) }
    }

    /// Returns a new member, whose leases last for one `term` after its work last renewed them. It joins the group when
    /// it first [receives](Member::recv).
    ///
    /// The name is for people: [`owner`](Self::owner) returns it.
    ///
    /// # Example
    ///
    /// See [`Member`].
    #[must_use]
    pub fn member(&self, name: impl Into<Arc<str>>, term: Duration) -> Member {
        Member::new(self.group.clone(), self.group.leases.holder(name, term), term)
    }

    /// Returns the shard to which a key belongs: always the same one for equal keys, in all runs of a program.
    ///
    /// A key and its borrowed form, such as `String` and `str`, belong to one shard. Another compiler or platform may
    /// hash a key in another way. So if data outlives the program, store the shard with it.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::shards::Shards;
    ///
    /// let shards = Shards::new(64);
    /// let shard = shards.shard_of("account 7");
    /// assert!(shard < 64);
    /// assert_eq!(shard, shards.shard_of(&String::from("account 7")));
    /// ```
    #[must_use]
    pub fn shard_of<Q: Hash + ?Sized>(&self, key: &Q) -> u64 {
        let mut hasher = StableHasher(0);
        key.hash(&mut hasher);
        // The high half of the product: in equal parts, and without a division.
        ((u128::from(hasher.finish()) * self.group.shards as u128) >> 64) as u64
    }

    /// Returns the name of the member whose worker has a shard at the moment. By the time of the answer it may be over.
    ///
    /// The name is `None` while no worker has the shard, and if there is no shard with this number.
    ///
    /// # Example
    ///
    /// See [`Shards`].
    pub fn owner(&self, shard: u64) -> Reply<Result<Option<Arc<str>>, Unreachable>> {
        // Above the shards are the keys of members.
        let shard = shard.min(self.group.shards as u64);
        self.group.leases.owner(shard)
    }

    /// Returns the number of shards.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::shards::Shards;
    ///
    /// assert_eq!(Shards::new(64).count(), 64);
    /// ```
    #[must_use]
    pub fn count(&self) -> u64 {
        self.group.shards as u64
    }

    /// Shuts the group down: members receive no more shards, and all workers are asked to finish within the
    /// [limits](Member::drain_limit) of their members. The reply is ready when all leases of shards are over.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::shards::Shards;
    /// use std::{thread, time::Duration};
    ///
    /// let shards = Shards::new(1);
    /// let mut member = shards.member("node 1", Duration::from_secs(10));
    /// let mut shard = member.recv().unwrap();
    /// let worker = thread::spawn(move || while shard.renew().is_ok() {});
    /// shards.close().wait();
    /// assert!(member.recv().is_none());
    /// # worker.join().unwrap();
    /// ```
    pub fn close(&self) -> Reply<()> {
        self.group.close()
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("count", &self.count()).finish_non_exhaustive()
    }
}

/// Hashes a key in the same way in every run. The standard library's hasher may change with the compiler.
struct StableHasher(u64);

impl Hasher for StableHasher {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.0 = plan::mix(self.0 ^ u64::from_le_bytes(word)).wrapping_add(chunk.len() as u64);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
