//! Values at the stated limits work. Those beyond fail at once, and harm nothing else.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use leasehold::AcquireError;
use leasehold::grantor::Timing;
use leasehold_postgres::{ConnectError, connect, guard};
use tokio::time::timeout;

use crate::support::{DEADLINE, LONG, server};

const DAY: Duration = Duration::from_secs(86_400);

/// Returns text that PostgreSQL cannot compress to fit an index.
fn noise(length: usize) -> String {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    (0..length).map(|at| char::from(b'!' + (hasher.hash_one(at) % 90) as u8)).collect()
}

#[tokio::test]
async fn the_longest_key_name_space_holder_and_promise_work_together() {
    let leases = server().connect(DAY * 100).name_space(noise(600)).await.unwrap();
    let (key, me) = (noise(2_000), leases.holder(noise(8_000), LONG));
    let lease = me.acquire(&*key).await.unwrap();
    guard(&server().client().await.transaction().await.unwrap(), &lease).await.unwrap();
    let (next, ()) = tokio::join!(me.acquire(&*key), async {
        assert_eq!(leases.owner(&*key).await.unwrap().as_deref(), Some(me.name()));
        drop(lease);
    });
    assert!(next.is_ok());
}

#[tokio::test]
async fn settings_beyond_the_limits_are_rejected() {
    for (connect, expected) in [
        (server().connect(LONG).name_space(noise(601)), "name space has 601 bytes"),
        (server().connect(LONG).name_space("a\0"), "NUL"),
        (server().connect(DAY * 101), "100 days"),
        (server().connect(Duration::MAX), "100 days"),
    ] {
        let error = connect.await.unwrap_err();
        assert!(
            matches!(&error, ConnectError::Limit { reason } if reason.contains(expected)),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_key_or_name_that_cannot_be_stored_fails_alone() {
    let url = server().database("latin", "ENCODING 'LATIN1'").await;
    let leases = connect(&url).timing(Timing::new(LONG).unwrap()).migrate().await.unwrap();
    let bystander = leases.holder("bob", LONG);
    for (name, key, expected) in [
        ("ann", "鍵", "LATIN1"),
        ("ann", "a\0b", "key contains a NUL"),
        ("ann", &noise(2_001), "key has 2001 bytes"),
        ("鍵", "b", "LATIN1"),
        ("a\0b", "b", "name contains a NUL"),
        (&noise(8_001), "b", "name has 8001 bytes"),
    ] {
        let (bad, good) =
            tokio::join!(leases.holder(name, LONG).acquire(key), bystander.acquire("a"));
        assert!(
            matches!(&bad, Err(AcquireError::Failed(reason)) if reason.contains(expected)),
            "{bad:?}"
        );
        assert!(good.is_ok());
        assert_eq!(timeout(DEADLINE, leases.owner(key)).await.unwrap(), Ok(None));
    }
    timeout(DEADLINE, leases.close()).await.unwrap().unwrap();
}
