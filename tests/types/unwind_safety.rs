//! Which handles may cross `catch_unwind`: all but those behind which a panic can leave a value half changed.

use std::cell::Cell;
use std::panic::{RefUnwindSafe, UnwindSafe, catch_unwind};
use std::sync::Mutex;

use leasehold::*;

use crate::samples::{Service, any, assert_lacks, for_samples};

fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}

fn a_closure_may_borrow_or_own_a_handle(leases: Leases, lease: Lease) {
    _ = catch_unwind(|| leases.stats());
    _ = catch_unwind(move || lease.release());
}

fn without_values<K: Key>() {
    macro_rules! check {
        ($($type:ty,)*) => { $(is_unwind_safe::<$type>();)* };
    }
    check! {
        Leases<K>,
        Holder<K>,
        RwLeases<K>,
        RwHolder<K>,
        Lease<K>,
        Watch<K>,
        Ended<K>,
        Ends<K>,
        Recording<K>,
        Acquire<K>,
        AcquireAll<K>,
        AcquireArray<K, 2>,
        permits::AcquirePermit<K>,
        permits::AcquireShared<K>,
        permits::AcquireExclusive<K>,
        permits::Permit<K>,
        permits::SharedLease<K>,
        KeyedLock<K>,
        KeyedRwLock<K>,
        lock::Guard<K>,
        lock::ReadGuard<K>,
        lock::WriteGuard<K>,
        lock::Request<'static, lock::Guard<K>>,
        lock::LimitedRequest<'static, Vec<lock::ReadGuard<K>>>,
        table::LeaseTable<K>,
        table::WeakLeaseTable<K>,
        table::Resource<K>,
        table::LeaseGuard<'static, K>,
        table::Iter<K, table::DefaultHashBuilder, clock::QuantaClock>,
        table::Subscription<String>,
        Pool,
        pool::Work,
        pool::Run<Cell<u8>>,
        runner::Running,
        shards::Shards,
        shards::Member,
        Fence,
        PauseMonitor,
        clock::ManualClock,
        clock::CoarseClock,
        clock::QuantaClock,
        clock::StdClock,
        testing::cluster::Cluster<K>,
        testing::cluster::Process<K>,
        testing::store::Store<K>,
        testing::store::Connection<K>,
        testing::faults::Faults<K>,
        testing::history::Recorder<u64>,
    }
}

/// A value that may change through a shared reference, without being poisoned by a panic.
type Unpoisoned = Box<dyn Service>;

/// These share their values, or poison one whose update panics.
fn like_an_arc() {
    macro_rules! check {
        ($($type:ty,)*) => {$(
            for_samples!(String, String, { is_unwind_safe::<$type>() });
            for_samples!(&'static str, Mutex<Vec<u8>>, { is_unwind_safe::<$type>() });
            assert_lacks!($type: UnwindSafe, V in [Unpoisoned]);
            assert_lacks!($type: RefUnwindSafe, V in [Unpoisoned]);
        )*};
    }
    check! {
        claims::Claims<K, V>,
        claims::Worker<K, V>,
        claims::Claim<K, V>,
        claims::Next<K, V>,
        claims::NextBatch<K, V>,
        runner::Job<V, K>,
        Flights<K, V>,
        flights::Join<K, V>,
        flights::Leader<K, V>,
        flights::Follower<K, V>,
        flights::Turn<K, V>,
        LeasedMap<K, V>,
        reads::ReadLease<V, K>,
        reads::Reading<V, K>,
        registry::Registry<K, V>,
        registry::Provider<K, V>,
        registry::Register<K, V>,
        registry::Registration<K, V>,
        registry::Find<K, V>,
        registry::FindOrRegister<K, V>,
        registry::FoundOrRegistered<K, V>,
        registry::Entry<K, V>,
        registry::Changes<registry::Change<K, V>>,
        leadership::Election<V>,
        leadership::Candidate<V>,
        leadership::Campaign<V>,
        leadership::Leadership<V>,
        leadership::Leader<V>,
        leadership::FindLeader<V>,
        registry::Changes<leadership::Change<V>>,
    }
}

/// These lend their values mutably, and do not poison.
fn like_a_mutex_without_poisoning() {
    macro_rules! check {
        ($($type:ty,)*) => { $(assert_lacks!($type: RefUnwindSafe, V in [String]);)* };
    }
    check! {
        LockedMap<K, V>,
        lock::ValueGuard<K, V>,
        lock::Request<'static, lock::ValueGuard<K, V>>,
        Sessions<K, V>,
        Fenced<V>,
        permits::FencedSlots<V>,
    }
    // A clone shares the values.
    assert_lacks!(UnwindSafe for any::<Sessions<String, String>>());
    assert_lacks!(UnwindSafe for any::<lock::ValueGuard<String, String>>());
}

fn on_postgres() {
    use leasehold_postgres::{Connection, claims};

    is_unwind_safe::<Connection>();
    is_unwind_safe::<claims::Claims>();
    macro_rules! check {
        ($($type:ty,)*) => {$(
            for_samples!(String, String, { is_unwind_safe::<$type>() });
            assert_lacks!($type: RefUnwindSafe, V in [Unpoisoned]);
        )*};
    }
    check! {
        claims::Claims<V>,
        claims::Worker<V>,
        claims::Claim<V>,
        claims::Next<V>,
        claims::NextBatch<V>,
    }
}
