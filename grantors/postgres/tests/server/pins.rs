//! A lease that serves reads is pinned, so no successor starts beside it.

use std::time::Duration;

use leasehold::reads::ReadLease;
use leasehold::{AcquireError, Cause, Lease, Leases};
use tokio::time::timeout;

use crate::proxy::Proxy;
use crate::support::{DEADLINE, LONG, server, to, until};

async fn open(port: u16, promise: Duration, space: &str) -> Leases {
    to(port, promise).name_space(space).await.unwrap()
}

/// Returns a lease and a read lease that serves under it, unless an overloaded machine has let the lease run out.
async fn serve(leases: &Leases) -> Option<(Lease, ReadLease<u32>)> {
    let lease = leases.holder("ann", LONG).acquire("price").await.unwrap();
    let price = ReadLease::new();
    price.serve(&lease, 3).ok()?;
    price.refresh().await.ok()?;
    assert!(price.enter().is_ok() || lease.check().is_err());
    Some((lease, price))
}

#[tokio::test]
async fn a_holder_that_is_cut_off_stops_serving_before_its_namesake_reacquires() {
    let proxy = Proxy::to(server().port());
    let old = open(proxy.port, Duration::from_secs(5), "cut off").await;
    let new = open(server().port(), LONG, "cut off").await;
    let (_lease, price) = loop {
        if let Some(served) = serve(&old).await {
            break served;
        }
    };
    proxy.silence(true);
    let next = timeout(DEADLINE, new.holder("ann", LONG).reacquire("price")).await.unwrap();
    assert!(next.is_ok());
    assert!(price.enter().is_err(), "the former holder still serves");
}

#[tokio::test]
async fn a_takeover_revokes_a_serving_lease_and_goes_before_the_waiters() {
    let port = server().port();
    let (old, new) = (open(port, LONG, "served").await, open(port, LONG, "served").await);
    let price = ReadLease::on(&old, "price").await.unwrap();
    let lease = old.holder("ann", LONG).acquire("price").await.unwrap();
    price.serve(&lease, 3).unwrap();
    assert_eq!(price.read(|price| *price).unwrap().value, 3);

    let ann = new.holder("ann", LONG);
    assert!(matches!(ann.reacquire("price").if_free().await, Err(AcquireError::Held { .. })));
    let waiter = tokio::spawn(new.holder("bob", LONG).acquire("price"));
    let admin = server().client().await;
    until(&admin, "SELECT FROM leasehold.lease_waiters WHERE name_space = 'served'").await;
    let takeover = tokio::spawn(ann.reacquire("price"));
    assert_eq!(timeout(DEADLINE, lease.ended()).await.unwrap(), Cause::Revoked);
    drop(lease);
    let next = timeout(DEADLINE, takeover).await.unwrap().unwrap().unwrap();
    assert!(!waiter.is_finished());

    // The next grant serves no reads, so it is taken over at once.
    assert!(ann.reacquire("price").if_free().await.unwrap().token() > next.token());
}
