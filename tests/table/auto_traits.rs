//! Which types are `Send`, `Sync`, `Unpin` and `Copy`, and which are not. Most of these tests pass if this file compiles.

use std::cell::Cell;
use std::marker::PhantomPinned;
use std::rc::Rc;

use crate::support::table::Table;
use leasehold::clock::*;
use leasehold::metrics::Stats;
use leasehold::table::*;
use leasehold::wheel;
use leasehold::{Fence, Fenced, Key, RecvTimeoutError, StaleToken, Token};

type Hash = DefaultHashBuilder;
type Keyed<K> = LeaseTable<K, Hash, ManualClock>;

const fn is_send<T: Send>() {}
const fn is_sync<T: Sync>() {}
const fn is_unpin<T: Unpin>() {}
const fn is_static<T: 'static>() {}

/// Fails to compile if the type has the trait, because then two impls apply and `_` is ambiguous.
macro_rules! assert_not {
    ($type:ty: $trait:path) => {{
        trait AmbiguousIfImplemented<A> {
            fn check() {}
        }
        struct Implemented;
        impl<T: ?Sized> AmbiguousIfImplemented<()> for T {}
        impl<T: ?Sized + $trait> AmbiguousIfImplemented<Implemented> for T {}
        <$type as AmbiguousIfImplemented<_>>::check();
    }};
}

macro_rules! assert_all {
    ($($type:ty),* $(,)?) => {
        $(is_send::<$type>(); is_sync::<$type>(); is_unpin::<$type>();)*
    };
}

#[test]
fn handles_go_everywhere() {
    assert_all!(
        Table,
        LeaseGuard<'static, u64, Hash, ManualClock>,
        Resource<u64, Hash, ManualClock>,
        Iter<u64, Hash, ManualClock>,
        Builder<u64, Hash, ManualClock>,
        Grant,
        ManualClock,
        QuantaClock,
        StdClock,
        CoarseClock,
        Fence,
        Fenced<Vec<u8>>,
        wheel::Wheel<u32>,
        Subscription<u64>,
        Sweeper,
        EndEvent<u64>,
        WeakLeaseTable<u64>,
        Waiting<u64>,
    );
    is_static::<Subscription<u64>>();
    is_static::<Iter<u64, Hash, QuantaClock>>();
}

#[test]
fn values_go_everywhere() {
    assert_all!(
        HolderId,
        Token,
        TableId,
        TickRate,
        Stats,
        LeaseInfo,
        Revoke,
        Status,
        Held,
        Lost,
        NotHeld,
        TryAcquireError,
        RenewError,
        BuildError,
        StaleToken,
        InvalidHolder,
        InvalidRate,
        wheel::Key,
        wheel::Due<u32>,
        wheel::StaleKey,
        EndCause,
        Causes,
        Swept,
        Sweeping,
        RecvTimeoutError,
        SubscribeError,
        Waiter,
    );
    const fn is_copy<T: Copy + Eq + std::fmt::Debug>() {}
    is_copy::<Grant>();
    is_copy::<Token>();
    is_copy::<TryAcquireError>();
    is_copy::<RenewError>();
    is_copy::<Lost>();
    is_copy::<Stats>();
    is_copy::<EndCause>();
    is_copy::<Causes>();
    is_copy::<Swept>();
    is_copy::<Sweeping>();
    is_copy::<RecvTimeoutError>();
    is_copy::<SubscribeError>();
    is_copy::<Waiter>();
}

/// A hasher that is `Send` but not `Sync`. The builder refuses it, because a sweeper may share the table.
#[derive(Clone, Default)]
struct Unshared(Cell<u64>, Hash);

impl std::hash::BuildHasher for Unshared {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        self.0.set(self.0.get() + 1);
        self.1.build_hasher()
    }
}

#[test]
fn a_hasher_that_cannot_be_shared_would_make_a_table_that_cannot() {
    assert_not!(LeaseTable<u64, Unshared, ManualClock>: Sync);
    assert_not!(LeaseTable<u64, Unshared, ManualClock>: Send);
    assert_not!(LeaseGuard<'static, u64, Unshared, ManualClock>: Send);
    assert_not!(Resource<u64, Unshared, ManualClock>: Send);
    assert_not!(Iter<u64, Unshared, ManualClock>: Send);
}

#[test]
fn keys_are_shared_between_threads() {
    assert_not!(Rc<u64>: Key);
    assert_not!(Cell<u64>: Key);
    assert_not!(*const u64: Key);
    assert_not!(f64: Key);
    const fn is_key<K: Key>() {}
    is_key::<u64>();
    is_key::<String>();
    is_key::<std::sync::Arc<str>>();
    is_key::<(u8, [u16; 3])>();
}

/// A key that is not `Unpin`. The table never moves a pinned key.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Pinned(u64, PhantomPinned);

#[test]
fn reported_ends_go_where_their_keys_go() {
    is_unpin::<Subscription<Pinned>>();
    is_send::<Subscription<Cell<u64>>>();
    assert_not!(EndEvent<Rc<u64>>: Send);
    assert_not!(EndEvent<Cell<u64>>: Sync);
    assert_not!(EndEvent<Pinned>: Unpin);
    assert_not!(Subscription<Rc<u64>>: Send);
    assert_not!(Subscription<u64>: Clone);
    assert_not!(EndEvent<u64>: Copy);
}

#[test]
fn handles_can_be_moved_whatever_their_key_is() {
    is_unpin::<Keyed<Pinned>>();
    is_unpin::<LeaseGuard<'static, Pinned, Hash, ManualClock>>();
    is_send::<Keyed<Pinned>>();
}

#[test]
fn guards_are_neither_copied_nor_cloned() {
    assert_not!(LeaseGuard<'static, u64, Hash, ManualClock>: Clone);
    assert_not!(Skew: Send);
    assert_not!(Skew: Sync);
}

/// A panic leaves no handle in a broken state, so all of them are unwind safe.
#[test]
fn tables_may_be_used_after_a_panic_was_caught() {
    let (table, _clock) = crate::support::table::table::<u64>();
    let other = table.clone();
    let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
        let _lease = other
            .try_acquire(&1, crate::support::table::holder(1), crate::support::table::TERM)
            .unwrap();
        crate::support::keys::planned_panic();
    }));
    assert!(caught.is_err());
    assert!(table.is_empty());
}
