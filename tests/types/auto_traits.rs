//! The auto traits of the public generic types: those that they have in a task, and those that they must not have.

use std::cell::Cell;
use std::future::Ready;
use std::marker::PhantomPinned;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::rc::Rc;
use std::sync::MutexGuard;

use leasehold::*;

use crate::samples::{any, assert_lacks, assert_send, assert_shared, for_samples};

/// A value that is `Sync`, but not `Send`.
type OnlySync = MutexGuard<'static, u8>;

/// Checks types that have no value, or whose bounds make it thread-safe.
macro_rules! assert_always_shared {
    ($($type:ty,)*) => {
        for_samples!(V: Sync, { $(assert_shared!($type);)* })
    };
}

fn with_keys_only() {
    assert_always_shared! {
        Acquire<K>,
        End<K>,
        Ended<K>,
        Ends<K>,
        Holder<K>,
        Lease<K>,
        Leases<K>,
        LeasesBuilder<K>,
        RwHolder<K>,
        RwLeases<K>,
        Watch<K>,
        Deadlock<K>,
        Holding<K>,
        Recording<K>,
        permits::Permit<K>,
        permits::SharedLease<K>,
        KeyedLock<K>,
        KeyedRwLock<K>,
        lock::Guard<K>,
        lock::ReadGuard<K>,
        lock::WriteGuard<K>,
        lock::Report<K>,
        lock::Request<'static, lock::Guard<K>>,
        lock::Request<'static, Vec<lock::ReadGuard<K>>>,
        lock::LimitedRequest<'static, lock::WriteGuard<K>>,
        flights::Run<'static, K, ()>,
        grantor::Request<K>,
        runner::Failure<'static, K>,
        table::Builder<K>,
        table::EndEvent<K>,
        table::Iter<K, table::DefaultHashBuilder, clock::QuantaClock>,
        table::LeaseGuard<'static, K>,
        table::LeaseTable<K>,
        table::Resource<K>,
        table::Subscription<K>,
        table::WeakLeaseTable<K>,
        testing::cluster::Process<K>,
        testing::faults::Faults<K>,
        testing::history::Recorder<K>,
        testing::history::Log<K>,
        testing::history::Call<K>,
        testing::store::Connection<K>,
        testing::store::Store<K>,
    }
}

fn with_thread_safe_values() {
    assert_always_shared! {
        leadership::Campaign<V>,
        leadership::Candidate<V>,
        leadership::Change<V>,
        leadership::Election<V>,
        leadership::FindLeader<V>,
        leadership::Leader<V>,
        leadership::Leadership<V>,
        registry::Find<K, V>,
        registry::FindOrRegister<K, V>,
        registry::FoundOrRegistered<K, V>,
        registry::Provider<K, V>,
        registry::Register<K, V>,
        registry::Registration<K, V>,
        registry::Registry<K, V>,
        registry::Changes<registry::Change<K, V>>,
        runner::Runner<V, K>,
    }
}

/// These may contain a boxed future, which is not `Sync`.
fn always_send() {
    macro_rules! check {
        ($($type:ty,)*) => {$(
            for_samples!(V: Send, { assert_send!($type) });
            assert_lacks!($type: Sync, V in [u8]);
        )*};
    }
    check! {
        AcquireAll<K>,
        AcquireArray<K, 2>,
        permits::AcquireExclusive<K>,
        permits::AcquirePermit<K>,
        permits::AcquireShared<K>,
        Reply<V>,
    }
}

/// Several threads can read the value at once, and any can drop it.
fn like_an_arc() {
    macro_rules! check {
        ($($type:ty,)*) => {$(
            for_samples!(V: Sync, { assert_shared!($type) });
            assert_lacks!($type: Send, V in [Rc<u8>, Cell<u8>, OnlySync]);
            assert_lacks!($type: Sync, V in [Rc<u8>, Cell<u8>, OnlySync]);
        )*};
    }
    check! {
        claims::Claim<K, V>,
        claims::Claims<K, V>,
        claims::Next<K, V>,
        claims::NextBatch<K, V>,
        claims::Push<K, V>,
        claims::Unfinished<K, V>,
        claims::Worker<K, V>,
        Flights<K, V>,
        flights::Follower<K, V>,
        flights::Join<K, V>,
        flights::Leader<K, V>,
        flights::Turn<K, V>,
        reads::ReadLease<V, K>,
        reads::Reading<V, K>,
        registry::Change<K, V>,
        registry::Entry<K, V>,
        runner::Job<V, K>,
    }
}

/// One thread at a time has the value.
fn like_a_mutex() {
    macro_rules! check {
        ($($type:ty,)*) => {$(
            for_samples!(V: Send, { assert_shared!($type) });
            assert_lacks!($type: Send, V in [Rc<u8>, OnlySync]);
            assert_lacks!($type: Sync, V in [Rc<u8>, OnlySync]);
        )*};
    }
    check! {
        Fenced<V>,
        permits::FencedSlots<V>,
        LockedMap<K, V>,
        lock::Request<'static, lock::ValueGuard<K, V>>,
        lock::LimitedRequest<'static, Vec<lock::ValueGuard<K, V>>>,
        LeasedMap<K, V>,
        Sessions<K, V>,
        sessions::Expiries<K, V>,
    }
}

/// These own the value, or borrow it exclusively.
fn like_a_box() {
    macro_rules! check {
        ($($type:ty,)*) => {$(
            for_samples!(V: Send, { assert_send!($type) });
            for_samples!(V: Sync, { assert_shared!($type) });
            assert_lacks!($type: Send, V in [Rc<u8>, OnlySync]);
            assert_lacks!($type: Sync, V in [Rc<u8>, Cell<u8>]);
        )*};
    }
    check! {
        lock::ValueGuard<K, V>,
        claims::PushError<V>,
        sessions::Expired<K, V>,
    }
}

/// The `unsafe` impls of `Locked` rely on this.
fn a_lock_is_sync_if_its_value_is_send<K: Key, V: Send>() -> impl Sync {
    any::<(KeyedLock<K>, KeyedRwLock<K>, LockedMap<K, V>)>()
}

/// These exist only for values that are `Send`.
fn with_sendable_values() {
    for_samples!(V: Send, {
        assert_shared!(pool::Run<V>);
        assert_shared!(sessions::SessionsBuilder<K, V>);
        assert_send!(sessions::Insert<'static, K, V>);
    });
    assert_lacks!(sessions::Insert<'static, K, V>: Sync, V in [Cell<u8>]);
}

fn a_borrowed_session_stays_on_its_thread() {
    assert_lacks!(sessions::Session<'static, K, V>: Send, V in [u8]);
    assert_lacks!(sessions::Session<'static, K, V>: Sync, V in [u8]);
}

fn a_future_has_no_auto_trait_that_its_inner_future_lacks() {
    let local = any::<Ready<Rc<u8>>>;
    assert_lacks!(Send for any::<Lease>().renew_until(local()));
    assert_lacks!(Sync for any::<Lease>().renew_until(local()));
    assert_lacks!(Unpin for any::<Lease>().renew_until(async {}));
    assert_lacks!(Send for any::<runner::Job<u8>>().renew_until(local()));
    assert_lacks!(Unpin for any::<runner::Job<u8>>().renew_until(async {}));
    assert_lacks!(flights::Run<'static, K, V>: Send, V in [Rc<u8>]);
    assert_lacks!(flights::Run<'static, K, V>: Unpin, V in [PhantomPinned]);
}

fn handles_and_requests_are_unpin<K: Key, V: 'static>() {
    fn is_unpin<T: Unpin>() {}

    is_unpin::<(RwLeases<K>, RwHolder<K>)>();
    is_unpin::<(Leases<K>, Holder<K>, Acquire<K>, Lease<K>, Watch<K>, Ended<K>)>();
    is_unpin::<(lock::Guard<K>, lock::ValueGuard<K, V>, flights::Run<'_, K, ()>)>();
    is_unpin::<lock::Request<'_, lock::ValueGuard<K, V>>>();
    is_unpin::<lock::LimitedRequest<'_, Vec<lock::Guard<K>>>>();
}

fn reports_are_unwind_safe() {
    fn is_unwind_safe<T: UnwindSafe + RefUnwindSafe>() {}

    is_unwind_safe::<(End, Deadlock, Holding, lock::Report, table::Subscription<String>)>();
}
