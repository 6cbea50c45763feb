//! Deprecated paths and names keep working.
#![allow(deprecated)]

use crate::support::table::{SEC, holder};

#[test]
fn former_names_reach_their_replacements() {
    use leasehold::table::TryAcquireError;
    #[expect(unused_imports, reason = "they only have to resolve")]
    use leasehold::{
        BuildError, Builder, Causes, Clock, CoarseClock, CoarseClockError, DefaultHashBuilder,
        DefaultHasher, EndCause, Grant, Held, HolderId, InvalidHolder, InvalidRate, Iter,
        LeaseInfo, LeaseTable, Link, ManualClock, NotHeld, QuantaClock, RecvError, RenewError,
        Resource, Revoke, Skew, Stats, Status, StdClock, SubscribeError, Subscription, Sweeper,
        Sweeping, Swept, TableId, TickRate, Waiter, Waiting, WeakLeaseTable,
    };

    let builder = || LeaseTable::<u64>::builder().clock(ManualClock::new());
    assert!(matches!(builder().capacity_max(0).build(), Err(BuildError::CapacityMaxZero)));
    assert!(matches!(
        builder().term_max(std::time::Duration::ZERO).build(),
        Err(BuildError::TermMaxZero)
    ));
    let table = builder().capacity_max(1).term_max(SEC).build().unwrap();
    assert!(table.try_acquire(&1, holder(1), 2 * SEC).is_err());
    let lease = table.try_acquire(&1, holder(1), SEC).unwrap();
    assert!(matches!(table.try_acquire(&2, holder(1), SEC), Err(TryAcquireError::Full { .. })));
    drop(lease);
    assert_eq!(table.resources(), 1);
    assert_eq!([EndCause::Lapsed, EndCause::Superseded], [EndCause::Expired, EndCause::Taken]);
}

#[test]
fn glob_imports_of_both_paths_are_not_ambiguous() {
    use leasehold::table::*;
    use leasehold::*;

    let table = LeaseTable::<u64>::builder().clock(ManualClock::new()).build().unwrap();
    let lease: LeaseGuard<'_, _, _, _> = table.try_acquire(&1, HolderId::mint(), SEC).unwrap();
    assert!(lease.check().is_ok());
}
