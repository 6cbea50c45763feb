//! Permits, and shared and exclusive leases, across connections.

use std::time::Duration;

use leasehold::permits::MAX_REMOTE_HOLDERS;
use leasehold::{AcquireError, Cause, Fenced};
use leasehold_postgres::guard;
use tokio::task::JoinSet;

use crate::support::{DEADLINE, LONG, server, until};

const HELD: AcquireError = AcquireError::Held { by: None };

#[tokio::test]
async fn integer_and_text_keys_share_all_slots() {
    let connect = || server().connect(LONG).name_space("slots");
    let ann = connect().keys::<u64>().await.unwrap().holder("ann", LONG);
    let bob = connect().await.unwrap().holder("bob", LONG);
    let all = (0..MAX_REMOTE_HOLDERS).map(|_| ann.permit(7, MAX_REMOTE_HOLDERS).if_free());
    let mut held: Vec<_> =
        JoinSet::from_iter(all).join_all().await.into_iter().map(Result::unwrap).collect();
    assert_eq!(bob.permit("7", MAX_REMOTE_HOLDERS).if_free().await.unwrap_err(), HELD);
    assert!(bob.acquire("7").if_free().await.is_ok());

    let mut client = server().client().await;
    let transaction = client.transaction().await.unwrap();
    guard(&transaction, held[0].as_lease()).await.unwrap();
    transaction.commit().await.unwrap();

    let next = tokio::spawn(bob.permit("7", MAX_REMOTE_HOLDERS).timeout(DEADLINE));
    until(&client, "SELECT FROM leasehold.waiter WHERE key = 'permit/7/63'").await;
    let old = held.pop().unwrap().token().into_parts();
    let new = next.await.unwrap().unwrap().token().into_parts();
    assert!(new.0 == old.0 && new.1 > old.1);
}

#[test]
fn threads_replace_a_hung_permit_and_a_hung_reader() {
    let ann = server().leases(LONG).holder("ann", Duration::from_millis(500));
    let bob = server().leases(LONG).holder("bob", LONG);
    let (permit, reader) =
        (ann.permit("hung", 1).wait().unwrap(), ann.shared("hung").wait().unwrap());
    let _next = bob.permit("hung", 1).timeout(DEADLINE).wait().unwrap();
    assert_eq!(permit.check().unwrap_err().cause, Cause::Expired);
    let (writer, value) =
        (bob.exclusive("hung").timeout(DEADLINE).wait().unwrap(), Fenced::new(()));
    assert_eq!(reader.check().unwrap_err().cause, Cause::Expired);
    value.write(writer.token(), |()| ()).unwrap();
    assert!(value.read_shared(reader.token(), |()| ()).is_err());
}

#[tokio::test]
async fn a_writer_waits_for_guarded_readers_and_holds_back_new_ones() {
    let ann = server().connect(LONG).await.unwrap().holder("ann", LONG);
    let bob = server().connect(LONG).await.unwrap().holder("bob", LONG);
    let (first, second) = tokio::join!(ann.shared("ledger"), bob.shared("ledger"));
    let (first, second) = (first.unwrap(), second.unwrap());
    let (mut client, observer) = (server().client().await, server().client().await);
    let transaction = client.transaction().await.unwrap();
    guard(&transaction, first.as_lease()).await.unwrap();
    let slot = first.as_lease().stored_key().unwrap();
    drop((first, second));
    until(&observer, &format!("SELECT FROM leasehold.lease WHERE key = '{slot}' AND id IS NULL"))
        .await;

    let writer = tokio::spawn(bob.exclusive("ledger").timeout(DEADLINE));
    until(&observer, &format!("SELECT FROM leasehold.waiter WHERE key = '{slot}'")).await;
    assert_eq!(ann.shared("ledger").if_free().await.unwrap_err(), HELD);
    assert!(!writer.is_finished());
    transaction.commit().await.unwrap();
    let writer = writer.await.unwrap().unwrap();
    guard(&client.transaction().await.unwrap(), &writer).await.unwrap();
}
