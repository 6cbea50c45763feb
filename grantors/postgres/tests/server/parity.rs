//! User-level lease scenarios, each run in process and on PostgreSQL. `docs/distributed.md` lists the intended differences.

use std::time::Duration;

use leasehold::{AcquireError, Cause, Fenced, Holder, Lease, Leases, RevokeError};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::support::{DEADLINE, LONG, eventually, server};

macro_rules! on_both_backends {
    ($($scenario:ident),* $(,)?) => {$(
        mod $scenario {
            use super::*;

            #[tokio::test]
            async fn in_process() {
                timeout(DEADLINE, $scenario(Leases::new())).await.unwrap();
            }

            #[tokio::test]
            async fn on_postgres() {
                let leases = server().connect(LONG).name_space(stringify!($scenario)).await.unwrap();
                timeout(DEADLINE, $scenario(leases)).await.unwrap();
            }
        }
    )*};
}

on_both_backends!(
    a_key_has_one_holder_and_rising_tokens,
    keys_and_names_are_kept_exactly,
    a_zero_timeout_grants_what_is_free,
    a_failed_acquire_all_keeps_nothing,
    waiters_are_served_in_order_and_cancelled_ones_skipped,
    a_hung_holder_is_replaced,
    a_revocation_ends_the_lease,
    an_endless_grace_lasts_until_the_release,
    reacquire_takes_over_from_the_same_name_only,
    an_ended_holder_loses_its_leases_and_requests,
    closing_rejects_queued_and_new_requests,
    metrics_count_what_the_user_did,
);

fn holders(leases: &Leases) -> [Holder; 2] {
    ["ann", "bob"].map(|name| leases.holder(name, LONG))
}

/// Returns once the request is queued.
async fn enqueue(
    leases: &Leases,
    holder: &Holder,
    key: &str,
) -> JoinHandle<Result<Lease, AcquireError>> {
    let before = leases.stats().waits;
    let request = tokio::spawn(holder.acquire(key));
    eventually("a queued request", async || leases.stats().waits > before).await;
    request
}

async fn a_key_has_one_holder_and_rising_tokens(leases: Leases) {
    let [ann, bob] = holders(&leases);
    assert_eq!(leases.owner("a").await, Ok(None));
    let mut first = ann.acquire("a").await.unwrap();
    let token = first.renew().unwrap();
    for holder in [&ann, &bob] {
        let refused = holder.acquire("a").if_free().await.unwrap_err();
        assert_eq!(refused, AcquireError::Held { by: Some("ann".into()) });
    }
    first.release().unwrap();
    assert!(bob.acquire("a").if_free().await.unwrap().token() > token);
}

async fn keys_and_names_are_kept_exactly(leases: Leases) {
    let mut held = Vec::new();
    for text in
        ["", " ", "a", "A", "a ", "é", "e\u{301}", "NULL", "'); --", "{schema}", "\\\"{,}%_\n"]
    {
        held.push(leases.holder(text, LONG).acquire(text).if_free().await.unwrap());
        assert_eq!(leases.owner(text).await.unwrap().as_deref(), Some(text));
    }
    assert_eq!(leases.holdings().len(), held.len());
}

async fn a_zero_timeout_grants_what_is_free(leases: Leases) {
    let [ann, bob] = holders(&leases);
    let _one = ann.acquire("a").timeout(Duration::ZERO).await.unwrap();
    let _two = ann.acquire_all(["x", "y"]).timeout(Duration::ZERO).await.unwrap();
    for key in ["a", "x", "y"] {
        assert_eq!(
            bob.acquire(key).timeout(Duration::ZERO).await.unwrap_err(),
            AcquireError::TimedOut
        );
    }
}

async fn a_failed_acquire_all_keeps_nothing(leases: Leases) {
    let [ann, bob] = holders(&leases);
    let _held = ann.acquire("y").await.unwrap();
    let refused = bob.acquire_all(["x", "y", "z"]).timeout(Duration::from_millis(50)).await;
    assert_eq!(refused.unwrap_err(), AcquireError::TimedOut);
    drop(ann.acquire_all(["x", "z"]).await.unwrap());
}

async fn waiters_are_served_in_order_and_cancelled_ones_skipped(leases: Leases) {
    let [ann, bob] = holders(&leases);
    let mut lease = ann.acquire("a").await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..4 {
        waiters.push(enqueue(&leases, &bob, "a").await);
    }
    waiters.remove(1).abort();
    for waiter in waiters {
        let token = lease.token();
        drop(lease);
        lease = waiter.await.unwrap().unwrap();
        assert!(lease.token() > token);
    }
}

async fn a_hung_holder_is_replaced(leases: Leases) {
    let mut hung = leases.holder("ann", Duration::from_millis(100)).acquire("a").await.unwrap();
    let next = leases.holder("bob", LONG).acquire("a").await.unwrap();
    assert_eq!(hung.renew().unwrap_err().cause, Cause::Expired);
    let data = Fenced::new(0);
    assert!(data.write(next.token(), |value| *value = 1).is_ok());
    assert!(data.write(hung.token(), |value| *value = 2).is_err());
    drop(hung);
    assert_eq!(leases.owner("a").await.unwrap().as_deref(), Some("bob"));
}

async fn a_revocation_ends_the_lease(leases: Leases) {
    assert_eq!(leases.revoke("a", Duration::ZERO).await, Err(RevokeError::NotHeld));
    let lease = leases.holder("ann", LONG).acquire("a").await.unwrap();
    let revoked = leases.revoke("a", Duration::ZERO);
    assert_eq!(lease.ended().await, Cause::Revoked);
    drop(lease);
    assert_eq!(revoked.await, Ok(()));
    assert_eq!(leases.owner("a").await, Ok(None));
}

async fn an_endless_grace_lasts_until_the_release(leases: Leases) {
    let [ann, bob] = holders(&leases);
    let mut lease = ann.acquire("a").await.unwrap();
    let revoked = leases.revoke("a", Duration::MAX);
    eventually("a failed renewal", async || lease.renew().is_err()).await;
    assert!(lease.check().is_ok());
    assert!(bob.acquire("a").if_free().await.is_err());
    drop(lease);
    assert_eq!(revoked.await, Ok(()));
}

async fn reacquire_takes_over_from_the_same_name_only(leases: Leases) {
    let [ann, bob] = holders(&leases);
    let former = ann.acquire("a").await.unwrap();
    assert!(matches!(bob.reacquire("a").if_free().await, Err(AcquireError::Held { .. })));
    let next = leases.holder("ann", LONG).reacquire("a").await.unwrap();
    assert_eq!(former.ended().await, Cause::Taken);
    assert!(next.token() > former.token());
}

async fn an_ended_holder_loses_its_leases_and_requests(leases: Leases) {
    let [ann, bob] = holders(&leases);
    let (own, _other) = (ann.acquire("a").await.unwrap(), bob.acquire("b").await.unwrap());
    let waiter = enqueue(&leases, &ann, "b").await;
    ann.end();
    assert_eq!(own.check().unwrap_err().cause, Cause::HolderEnded);
    assert_eq!(waiter.await.unwrap().unwrap_err(), AcquireError::HolderEnded);
    drop(bob.acquire("a").await.unwrap());
}

async fn closing_rejects_queued_and_new_requests(leases: Leases) {
    let [ann, bob] = holders(&leases);
    let lease = ann.acquire("a").await.unwrap();
    let waiter = enqueue(&leases, &bob, "a").await;
    let closed = leases.close();
    assert_eq!(waiter.await.unwrap().unwrap_err(), AcquireError::Closed);
    assert_eq!(bob.acquire("b").await.unwrap_err(), AcquireError::Closed);
    drop(lease);
    assert_eq!(closed.await, Ok(()));
}

async fn metrics_count_what_the_user_did(leases: Leases) {
    let [ann, bob] = holders(&leases);
    for _ in 0..20 {
        ann.acquire("a").await.unwrap().release().unwrap();
    }
    let lease = ann.acquire("a").await.unwrap();
    let waiter = enqueue(&leases, &bob, "a").await;
    assert_eq!(leases.stats().waiting, 1);
    drop(lease);
    let _next = waiter.await.unwrap().unwrap();
    let stats = leases.stats();
    assert_eq!((stats.grants, stats.releases, stats.held), (22, 21, 1));
    assert_eq!((stats.waits, stats.hand_overs, stats.waiting), (1, 1, 0));
    assert_eq!((stats.renewals, stats.expirations), (0, 0));
}
