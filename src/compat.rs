//! Deprecated names of items that were moved or renamed. `UPGRADING.md` lists their replacements.

use core::hash::BuildHasher;
use core::time::Duration;

use crate::key::Key;

// Re-exports, although rustc does not warn about their use. Type aliases would warn, but would make every one of these
// names ambiguous in code that imports both `leasehold::*` and `leasehold::table::*`.
#[doc(hidden)]
#[deprecated(note = "import it from `leasehold::clock`")]
pub use crate::clock::{
    Clock, CoarseClock, CoarseClockError, InvalidRate, ManualClock, QuantaClock, Skew, StdClock,
    TickRate,
};
#[doc(hidden)]
#[deprecated(note = "import it from `leasehold::metrics`")]
pub use crate::metrics::Stats;
#[doc(hidden)]
#[deprecated(note = "import it from `leasehold::table`")]
pub use crate::table::{
    BuildError, Builder, Causes, DefaultHashBuilder, DefaultHasher, EndCause, Grant, Held,
    HolderId, InvalidHolder, Iter, LeaseInfo, LeaseTable, Link, NotHeld, RenewError, Resource,
    Revoke, Status, SubscribeError, Subscription, Sweeper, Sweeping, Swept, TableId, Waiter,
    Waiting, WeakLeaseTable,
};

#[doc(hidden)]
#[deprecated(note = "renamed to `RecvTimeoutError`")]
pub type RecvError = crate::sync::receive::RecvTimeoutError;

#[doc(hidden)]
impl<K: Key, S: BuildHasher, C: Clock> Builder<K, S, C> {
    #[deprecated(note = "renamed to `max_capacity`")]
    pub fn capacity_max(self, resources: usize) -> Self {
        self.max_capacity(resources)
    }

    #[deprecated(note = "renamed to `max_term`")]
    pub fn term_max(self, term: Duration) -> Self {
        self.max_term(term)
    }
}

#[doc(hidden)]
impl<K: Key, S: BuildHasher, C: Clock> LeaseTable<K, S, C> {
    #[deprecated(note = "renamed to `resource_count`")]
    pub fn resources(&self) -> usize {
        self.resource_count()
    }
}

#[doc(hidden)]
#[expect(non_upper_case_globals, reason = "they stand in for variants")]
impl EndCause {
    #[deprecated(note = "renamed to `Expired`")]
    pub const Lapsed: Self = Self::Expired;
    #[deprecated(note = "renamed to `Taken`")]
    pub const Superseded: Self = Self::Taken;
}

#[doc(hidden)]
#[expect(non_upper_case_globals, reason = "they stand in for variants")]
impl BuildError {
    #[deprecated(note = "renamed to `MaxCapacityZero`")]
    pub const CapacityMaxZero: Self = Self::MaxCapacityZero;
    #[deprecated(note = "renamed to `MaxTermZero`")]
    pub const TermMaxZero: Self = Self::MaxTermZero;
}
