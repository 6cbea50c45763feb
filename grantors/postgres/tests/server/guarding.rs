//! A lease that is checked in the transaction that it protects.

use std::time::Duration;

use leasehold::{Lease, Leases};
use leasehold_postgres::tokio_postgres::error::SqlState;
use leasehold_postgres::tokio_postgres::{Client, IsolationLevel, Transaction};
use leasehold_postgres::{GuardError, guard, guard_watch};
use tokio::time::timeout;

use crate::support::{DEADLINE, LONG, renew, server, until};

/// The handle that a test passes to the guard.
#[derive(Clone, Copy, Debug)]
enum By {
    Lease,
    Watch,
}

impl By {
    /// Returns a key that the test's run with the other handle does not use.
    fn key(self, name: &str) -> String {
        format!("{name} by {self:?}")
    }

    async fn guard(self, transaction: &Transaction<'_>, lease: &Lease) -> Result<(), GuardError> {
        match self {
            Self::Lease => guard(transaction, lease).await,
            Self::Watch => guard_watch(transaction, &lease.watch()).await,
        }
    }
}

macro_rules! test_with_each_handle {
    ($($test:ident,)*) => {$(
        mod $test {
            #[tokio::test]
            async fn lease() {
                super::$test(super::By::Lease).await;
            }

            #[tokio::test]
            async fn watch() {
                super::$test(super::By::Watch).await;
            }
        }
    )*};
}

test_with_each_handle! {
    a_transaction_goes_on_only_under_the_current_lease,
    the_next_holder_is_granted_the_resource_when_the_transaction_is_over,
    a_transaction_that_saw_the_database_before_a_renewal_protects_the_resource_as_others_do,
    a_program_that_hangs_in_a_transaction_stands_in_the_way_no_longer_than_its_lease,
    a_snapshot_that_is_too_old_gets_a_retry_rather_than_calling_a_valid_lease_over,
}

async fn leases() -> Leases {
    server().connect(LONG).await.unwrap()
}

/// Checks that a released key goes to nobody until the transaction commits.
async fn assert_protects(transaction: Transaction<'_>, leases: &Leases, key: &str) {
    let admin = server().client().await;
    until(&admin, &format!("SELECT FROM leasehold.lease WHERE key = '{key}' AND id IS NULL")).await;
    let refused = leases.holder("carl", LONG).acquire(key).if_free().await;
    assert!(refused.is_err(), "the transaction may write");
    let next = tokio::spawn(leases.holder("bob", LONG).acquire(key).into_future());
    until(&admin, &format!("SELECT FROM leasehold.waiter WHERE key = '{key}'")).await;
    transaction.commit().await.unwrap();
    drop(next.await.unwrap().unwrap());
}

/// Calls the function as clients of other languages do.
async fn guard_by_token(transaction: &Transaction<'_>, key: &str, token: u64) -> Option<SqlState> {
    let token = token as i64;
    let guarded = transaction.execute("SELECT leasehold.guard($1, $2)", &[&key, &token]).await;
    guarded.err().map(|error| error.code().unwrap().clone())
}

async fn a_transaction_goes_on_only_under_the_current_lease(by: By) {
    let key = &by.key("guarded");
    let (leases, mut client) = (leases().await, server().client().await);
    let former = leases.holder("ann", LONG).acquire(key).await.unwrap();
    let old = former.token().get();
    let transaction = client.transaction().await.unwrap();
    by.guard(&transaction, &former).await.unwrap();
    transaction.commit().await.unwrap();

    former.release().unwrap();
    let lease = leases.holder("bob", LONG).acquire(key).await.unwrap();
    let transaction = client.transaction().await.unwrap();
    assert_eq!(guard_by_token(&transaction, key, lease.token().get()).await, None);
    let refused = guard_by_token(&transaction, key, old).await;
    assert_eq!(refused, Some(SqlState::from_code("LH001")));
    drop(transaction);

    leases.revoke(key, Duration::ZERO);
    while lease.check().is_ok() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let transaction = client.transaction().await.unwrap();
    let lost = by.guard(&transaction, &lease).await.unwrap_err();
    assert!(matches!(lost, GuardError::Lost(_)), "{lost}");
}

async fn the_next_holder_is_granted_the_resource_when_the_transaction_is_over(by: By) {
    let key = &by.key("in use");
    let (leases, mut client) = (leases().await, server().client().await);
    let lease = leases.holder("ann", LONG).acquire(key).await.unwrap();
    let transaction = client.transaction().await.unwrap();
    by.guard(&transaction, &lease).await.unwrap();

    // The transaction does not stand in the way of renewals.
    renew(&server().client().await, key).await;
    assert!(lease.check().is_ok());
    lease.release().unwrap();
    assert_protects(transaction, &leases, key).await;
}

#[tokio::test]
async fn a_lease_that_ends_while_the_guard_waits_for_its_row_is_over() {
    let _leases = leases().await; // There are tables.
    let (client, mut other, mut user) =
        (server().client().await, server().client().await, server().client().await);
    let ask = "SELECT new_token FROM
        leasehold.ask('', 'late', lpad('7', 32, '0')::uuid, 'ann', false, false, '500 ms')";
    let token: i64 = client.query_one(ask, &[]).await.unwrap().get(0);
    let lock = other.transaction().await.unwrap();
    let row = "SELECT FROM leasehold.lease WHERE key = 'late' FOR UPDATE";
    lock.execute(row, &[]).await.unwrap();
    let transaction = user.transaction().await.unwrap();
    let guarded = guard_by_token(&transaction, "late", token as u64);
    let ended = async {
        let is_over =
            "SELECT FROM leasehold.lease WHERE key = 'late' AND expires <= clock_timestamp()";
        until(&client, is_over).await;
        lock.rollback().await.unwrap();
    };
    let (refused, ()) = tokio::join!(guarded, ended);
    assert_eq!(refused, Some(SqlState::from_code("LH001")));
}

/// Begins a transaction that sees the database as it is now, until its end.
async fn begin(client: &mut Client) -> Transaction<'_> {
    let builder = client.build_transaction().isolation_level(IsolationLevel::RepeatableRead);
    let transaction = builder.start().await.unwrap();
    transaction.execute("SELECT 1", &[]).await.unwrap();
    transaction
}

#[tokio::test]
async fn a_transaction_that_saw_the_database_before_the_next_grant_is_refused() {
    let (leases, mut client) = (leases().await, server().client().await);
    let lease = leases.holder("ann", LONG).acquire("seen").await.unwrap();
    let token = lease.token().get();
    let transaction = begin(&mut client).await;
    lease.release().unwrap();
    let next = leases.holder("bob", LONG).acquire("seen").await.unwrap();
    // The row that it sees has the former token.
    let refused = guard_by_token(&transaction, "seen", token).await;
    assert_eq!(refused, Some(SqlState::T_R_SERIALIZATION_FAILURE));
    drop(next);
}

async fn a_transaction_that_saw_the_database_before_a_renewal_protects_the_resource_as_others_do(
    by: By,
) {
    let key = &by.key("renewed");
    let (leases, mut client) = (leases().await, server().client().await);
    let lease = leases.holder("ann", LONG).acquire(key).await.unwrap();
    let transaction = begin(&mut client).await;
    renew(&server().client().await, key).await;
    by.guard(&transaction, &lease).await.unwrap();
    lease.release().unwrap();
    assert_protects(transaction, &leases, key).await;
}

async fn a_program_that_hangs_in_a_transaction_stands_in_the_way_no_longer_than_its_lease(by: By) {
    let key = &by.key("hangs");
    let (leases, mut client) = (leases().await, server().client().await);
    let lease = leases.holder("ann", LONG).acquire(key).await.unwrap();
    let transaction = client.transaction().await.unwrap();
    by.guard(&transaction, &lease).await.unwrap();
    lease.release().unwrap();
    let limit = "SELECT setting::bigint FROM pg_settings WHERE name = 'idle_in_transaction_session_timeout'";
    let limit: i64 = transaction.query_one(limit, &[]).await.unwrap().get(0);
    assert!((LONG / 2..=LONG).contains(&Duration::from_millis(limit as u64)), "{limit} ms");
    // Skips the wait. The server may end the session before this returns.
    let _ = transaction.batch_execute("SET LOCAL idle_in_transaction_session_timeout = 1").await;
    let next = leases.holder("bob", LONG).acquire(key);
    drop(timeout(DEADLINE, next.into_future()).await.unwrap().unwrap());
    assert!(transaction.commit().await.is_err());
}

async fn a_snapshot_that_is_too_old_gets_a_retry_rather_than_calling_a_valid_lease_over(by: By) {
    let key = &by.key("unseen");
    let (leases, mut client, admin) =
        (leases().await, server().client().await, server().client().await);
    let is_retry = |error: GuardError| {
        error.to_string().contains("call this first in the transaction (40001)")
    };
    let transaction = begin(&mut client).await;
    let lease = leases.holder("ann", LONG).acquire(key).await.unwrap();
    assert!(is_retry(by.guard(&transaction, &lease).await.unwrap_err()));
    transaction.rollback().await.unwrap();

    // The promise that the snapshot shows has run out. Only a renewal since then makes the lease valid.
    let expire = &format!(
        "UPDATE leasehold.lease SET expires = now() WHERE key = '{key}'; SELECT pg_sleep(0.02)"
    );
    admin.batch_execute(expire).await.unwrap();
    let over = by.guard(&begin(&mut client).await, &lease).await;
    assert!(matches!(over, Err(GuardError::Over { .. })), "{over:?}");
    let transaction = begin(&mut client).await;
    admin.batch_execute(&expire.replace("now()", "now() + '1 hour'")).await.unwrap();
    assert!(is_retry(by.guard(&transaction, &lease).await.unwrap_err()));
}

#[tokio::test]
async fn a_watch_that_outlives_its_lease_guards_nothing() {
    let (leases, mut client) = (leases().await, server().client().await);
    let watch = leases.holder("ann", LONG).acquire("outlived").await.unwrap().watch();
    let _next = leases.holder("ann", LONG).acquire("outlived").await.unwrap();
    let lost = guard_watch(&client.transaction().await.unwrap(), &watch).await;
    assert!(matches!(lost, Err(GuardError::Lost(_))), "{lost:?}");
}

#[tokio::test]
async fn a_watch_is_checked_in_the_schema_that_the_call_names() {
    let (_default, mut client) = (leases().await, server().client().await);
    let leases = server().connect(LONG).schema("watched").keys::<u64>().await.unwrap();
    let lease = leases.holder("ann", LONG).acquire(7_u64).await.unwrap();
    let watch = lease.watch();
    guard_watch(&client.transaction().await.unwrap(), &watch).schema("watched").await.unwrap();
    let unknown =
        guard_watch(&client.transaction().await.unwrap(), &watch).schema("leasehold").await;
    assert!(matches!(unknown, Err(GuardError::Over { .. })), "{unknown:?}");
}

#[tokio::test]
async fn the_watch_of_a_job_names_its_claim() {
    let jobs = server().connect(LONG).name_space("watched job").claims().await.unwrap();
    jobs.push("a", "").await.unwrap();
    let job = jobs.worker("ann", LONG).next().await.unwrap();
    let mut client = server().client().await;
    let transaction = client.transaction().await.unwrap();
    guard_watch(&transaction, &job.watch()).await.unwrap();
    // Without the id, guards of different jobs would conflict under SERIALIZABLE.
    let named =
        "SELECT space FROM leasehold.item WHERE claim = current_setting('leasehold.claim')::uuid";
    assert_eq!(transaction.query_one(named, &[]).await.unwrap().get::<_, &str>(0), "watched job");
}

#[cfg(feature = "sqlx")]
#[tokio::test]
async fn a_watch_guards_an_sqlx_transaction() {
    use leasehold_postgres::guard_watch_sqlx;

    let (leases, admin) = (leases().await, server().client().await);
    let lease = leases.holder("ann", LONG).acquire("watched in sqlx").await.unwrap();
    let pool = sqlx::PgPool::connect(&server().url()).await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    guard_watch_sqlx(&mut transaction, &lease.watch()).await.unwrap();

    // Only the database knows that the lease has ended.
    let expire = "UPDATE leasehold.lease SET expires = now() WHERE key = 'watched in sqlx'";
    admin.batch_execute(expire).await.unwrap();
    let next = leases.holder("bob", LONG).acquire("watched in sqlx").if_free().await;
    assert!(next.is_err(), "the transaction may write");
    let stale = guard_watch_sqlx(&mut pool.begin().await.unwrap(), &lease.watch()).await;
    assert!(matches!(stale, Err(GuardError::Over { .. })), "{stale:?}");
}
