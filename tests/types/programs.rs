//! Calls in spawned tasks. Unlike `auto_traits`, these also reach the futures that have no name.

use std::future::ready;
use std::pin::pin;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold::claims::{Claim, Claims, Worker};
use leasehold::leadership::{Candidate, Election, Leadership};
use leasehold::permits::{Permit, SharedLease};
use leasehold::reads::ReadLease;
use leasehold::registry::{Provider, Registry};
use leasehold::runner::Job;
use leasehold::table::Subscription;
use leasehold::{
    Flights, Holder, KeyedLock, KeyedRwLock, Lease, Leases, LockedMap, Pool, RwHolder, Sessions,
    flights,
};
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::samples::{BoxError, TTL, any, for_samples, spawn};

fn leases() {
    for_samples!(V: Clone, {
        spawn!(any::<Holder<K>>().acquire(any::<K>()).timeout(TTL));
        spawn!(any::<Holder<K>>().acquire_all(any::<Vec<K>>()));
        spawn!(any::<Holder<K>>().permit(any::<K>(), 2));
        spawn!(any::<RwHolder<K>>().shared(any::<K>()));
        spawn!(any::<RwHolder<K>>().exclusive(any::<K>()));
        spawn!(any::<Leases<K>>().ends().recv_async());
        spawn!(any::<Leases<K>>().ends().next());
        spawn!(any::<Subscription<K>>().recv_async());
        spawn!(any::<KeyedLock<K>>().lock(any::<K>()));
        spawn!(any::<KeyedRwLock<K>>().write_all(any::<Vec<K>>()).timeout(TTL));
    });
}

fn values() {
    for_samples!(V: Send, {
        spawn!(any::<LockedMap<K, V>>().lock(any::<K>()));
        spawn!(any::<LockedMap<K, V>>().lock_all(any::<Vec<K>>()).timeout(TTL));
        spawn!(any::<Sessions<K, V>>().insert(any::<K>(), any(), TTL));
        spawn!(any::<Sessions<K, V>>().expired().recv_async());
        spawn!(any::<Sessions<K, V>>().expired().next());
        spawn!(any::<Pool>().run(|_| any::<V>()));
    });
}

fn patterns() {
    for_samples!(V: Sync, {
        spawn!(any::<Claims<K, V>>().push_waiting(any::<K>(), any()));
        spawn!(any::<Claims<K, V>>().drain());
        spawn!(any::<Worker<K, V>>().next());
        spawn!(any::<Candidate<V>>().campaign(any()));
        spawn!(any::<Election<V>>().observe().recv_async());
        spawn!(any::<Provider<K, V>>().register(any::<K>(), any()));
        spawn!(any::<Provider<K, V>>().find_or_register(any::<K>(), any()));
        spawn!(any::<Registry<K, V>>().watch().recv_async());
        spawn!(any::<Registry<K, V>>().watch().next());
        spawn!(any::<ReadLease<V, K>>().read_or_async(|_| 1, async |_| 2));
        spawn!(any::<ReadLease<V, K>>().read_or_async(|_| any::<V>(), async |_| any()));
    });
}

fn fills() {
    for_samples!(V: Clone, {
        spawn!(any::<Flights<K, V>>().run_future(any::<K>(), async { any() }).timeout(TTL));
        spawn!(any::<Flights<K, V>>().run_future(any::<K>(), ready(any())));
        spawn!(any::<Flights<String, V>>().run("key", async |_| any()));
        spawn!(any::<flights::Join<String, V>>().run(async |_| any()));
    });
}

fn work_under_a_lease() {
    for_samples!(V: Send, {
        spawn!(any::<Lease>().run(async |_| any::<V>()));
        spawn!(any::<Permit>().run(async |_| any::<V>()));
        spawn!(any::<Leadership>().run(async |_| any::<V>()));
    });
}

fn renew_until_one_of_our_futures() {
    for_samples!(V: Sync, {
        spawn!(any::<Lease<K>>().renew_until(any::<Holder<K>>().acquire(any::<K>())));
        spawn!(any::<Permit<K>>().renew_until(any::<LockedMap<K, V>>().lock(any::<K>())));
        spawn!(any::<SharedLease<K>>().renew_until(any::<Registry<K, V>>().find(any::<K>())));
        spawn!(any::<Leadership<V>>().renew_until(any::<Worker<K, V>>().next()));
        spawn!(any::<Claim<K, V>>().renew_until(any::<Leases<K>>().ends().recv_async()));
        spawn!(any::<Job<V, K>>().renew_until(any::<Holder<K>>().permit(any::<K>(), 2)));
        spawn!(any::<Lease<K>>().renew_until(any::<Lease<K>>().renew_until(any::<Lease<K>>().ended())));
    });
}

fn a_handler_that_takes_a_lock() {
    for_samples!(V: Sync, {
        let runner = any::<Claims<K, V>>().runner("runner", TTL);
        let _running = runner.spawn_tasks(tokio::spawn, |job| async move {
            let map = any::<&LockedMap<K, V>>();
            let _guard = job.renew_until(map.lock(any::<K>())).await?;
            job.stopping().await;
            Ok::<(), BoxError>(())
        });
    });
}

fn combinators() {
    for_samples!(V: Sync, {
        spawn!(timeout(TTL, any::<Holder<K>>().acquire(any::<K>())));
        spawn!(FuturesUnordered::from_iter([any::<Worker<K, V>>().next()]).next());
        tokio::spawn(async {
            let mut campaign = pin!(any::<Candidate<V>>().campaign(any()));
            tokio::select! {
                _leadership = &mut campaign => yield_now().await,
                _guard = any::<&LockedMap<K, V>>().lock(any::<K>()) => yield_now().await,
                _ = any::<&mut Lease<K>>().renew_until(any::<Worker<K, V>>().next()) => {}
            }
        });
    });
    for_samples!(V: Send, {
        tokio::spawn(async {
            let map = any::<LockedMap<String, V>>();
            let _pair = tokio::join!(map.lock("a"), map.lock("b").timeout(TTL));
            let _all = join_all([map.lock("c"), map.lock("d")]).await;
        });
    });
}

/// What `docs/mistakes.md` recommends for the programs that rustc still rejects.
fn workarounds() {
    fn sendable<T>(future: impl Future<Output = T> + Send) -> impl Future<Output = T> + Send {
        future
    }

    for_samples!(V: Clone, {
        spawn!(sendable(any::<Lease<K>>().run(async |_| yield_now().await)));
        spawn!(sendable(any::<Leadership<V>>().run(async |_| yield_now().await)));
        spawn!(sendable(any::<Flights<K, V>>().run(any::<K>(), async |_| any())));
        spawn!(any::<Lease<K>>().run(async |_| yield_now().await).boxed());
        spawn!(join_all([sendable(any::<Holder<K>>().acquire(any::<K>()))]));
        spawn!(join_all([sendable(any::<Registry<K, V>>().find(any::<K>()))]));
    });
}
