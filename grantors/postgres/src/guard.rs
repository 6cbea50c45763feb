//! A lease that is checked in the transaction that it protects.

use std::any::Any;
use std::fmt;

use leasehold::leadership::Leadership;
use leasehold::{Key, Lease, Watch};
use tokio_postgres::Transaction;

#[cfg(any(doc, feature = "sqlx"))]
use crate::check::GuardError;
use crate::check::{Check, Guard};
use crate::claims::Item;

/// Fences a transaction: fails unless the database considers the lease valid. It also takes a shard or a claim.
///
/// Until the transaction ends, no successor is granted the resource, even if the lease ends meanwhile. So a former
/// holder's write never follows its successor's. Call it first in the transaction, in the database that stores the leases.
///
/// The server aborts the transaction if it idles, or leaves a result unread, for longer than the rest of the lease's promise.
/// So a hung process does not block its successor, with [a few exceptions](crate#stalled-transactions).
///
/// With the feature `sqlx` there is `guard_sqlx`. Other clients run `SELECT leasehold.guard($1, $2)` with the key (or
/// [`Lease::stored_key`], if there is one) and the token. It raises `LH001` if the lease has ended.
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
///
/// # Cancel safety
///
/// See [`Guard`](Guard#cancel-safety).
///
/// # Example
///
/// ```no_run
/// use leasehold_postgres::{connect, guard, tokio_postgres};
/// use std::time::Duration;
///
/// # async fn example(mut client: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let leases = connect("postgres://app@localhost/app").await?;
/// let lease = leases.holder("worker 7", Duration::from_secs(30)).acquire("account 1").await?;
///
/// let transaction = client.transaction().await?;
/// guard(&transaction, &lease).await?;
/// transaction.execute("UPDATE account SET balance = balance + 100 WHERE id = 1", &[]).await?;
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
pub fn guard<'a, K: Key + fmt::Display>(
    transaction: &'a Transaction<'a>,
    lease: &'a Lease<K>,
) -> Guard<'a, K> {
    Guard { transaction, check: check_of(lease) }
}

/// Does what [`guard`] does, in an sqlx transaction.
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
///
/// # Cancel safety
///
/// See [`Guard`](Guard#cancel-safety).
///
/// # Example
///
/// ```no_run
/// # async fn example(pool: sqlx::PgPool, lease: leasehold::Lease) -> Result<(), Box<dyn std::error::Error>> {
/// let mut transaction = pool.begin().await?;
/// leasehold_postgres::guard_sqlx(&mut transaction, &lease).await?;
/// sqlx::query("UPDATE account SET balance = 0").execute(&mut *transaction).await?;
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
#[cfg(feature = "sqlx")]
pub async fn guard_sqlx<K: Key + fmt::Display>(
    transaction: &mut sqlx::PgTransaction<'_>,
    lease: &Lease<K>,
) -> Result<(), GuardError> {
    check_of(lease).run_sqlx(transaction).await
}

/// Does what [`guard`] does, for code that has only a [`Watch`] of the lease, such as a step of an actor.
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
///
/// # Cancel safety
///
/// See [`Guard`](Guard#cancel-safety).
///
/// # Example
///
/// ```no_run
/// use leasehold::Watch;
/// use leasehold_postgres::{guard_watch, tokio_postgres::Client};
///
/// async fn save(client: &mut Client, watch: &Watch, balance: i64) -> Result<(), Box<dyn std::error::Error>> {
///     let transaction = client.transaction().await?;
///     guard_watch(&transaction, watch).await?;
///     transaction.execute("UPDATE wallets SET balance = $2 WHERE name = $1", &[watch.key(), &balance]).await?;
///     Ok(transaction.commit().await?)
/// }
/// ```
pub fn guard_watch<'a, K: Key + fmt::Display>(
    transaction: &'a Transaction<'a>,
    watch: &'a Watch<K>,
) -> Guard<'a, K> {
    Guard { transaction, check: check_of_watch(watch) }
}

/// Does what [`guard_watch`] does, in an sqlx transaction.
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
///
/// # Cancel safety
///
/// See [`Guard`](Guard#cancel-safety).
///
/// # Example
///
/// See [`guard_sqlx`].
#[cfg(feature = "sqlx")]
pub async fn guard_watch_sqlx<K: Key + fmt::Display>(
    transaction: &mut sqlx::PgTransaction<'_>,
    watch: &Watch<K>,
) -> Result<(), GuardError> {
    check_of_watch(watch).run_sqlx(transaction).await
}

/// Does what [`guard`] does, for the leader of an election opened with [`Election::on`](leasehold::leadership::Election::on).
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
///
/// # Cancel safety
///
/// See [`Guard`](Guard#cancel-safety).
///
/// # Example
///
/// See [leader election](crate#leader-election-shards-and-service-discovery).
pub fn guard_leader<'a, V: Send + Sync + 'static>(
    transaction: &'a Transaction<'a>,
    leadership: &'a Leadership<V>,
) -> Guard<'a, ()> {
    Guard { transaction, check: Check::<()>::with_key(leadership, String::new) }
}

/// Does what [`guard_leader`] does, in an sqlx transaction.
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
///
/// # Cancel safety
///
/// See [`Guard`](Guard#cancel-safety).
///
/// # Example
///
/// See [`guard_sqlx`].
#[cfg(feature = "sqlx")]
pub async fn guard_leader_sqlx<V: Send + Sync + 'static>(
    transaction: &mut sqlx::PgTransaction<'_>,
    leadership: &Leadership<V>,
) -> Result<(), GuardError> {
    Check::<()>::with_key(leadership, String::new).run_sqlx(transaction).await
}

fn check_of<K: Key + fmt::Display>(lease: &Lease<K>) -> Check<K> {
    Check { claim: claim_of(lease.key()), ..Check::new(lease) }
}

fn check_of_watch<K: Key + fmt::Display>(watch: &Watch<K>) -> Check<K> {
    let key = watch.stored_key().unwrap_or_else(|| watch.key().to_string());
    let check = Check::of_row(watch.clone(), key, watch.store_name());
    Check { claim: claim_of(watch.key()), ..check }
}

/// Returns the id of the claim, if the key is that of a job.
fn claim_of(key: &dyn Any) -> Option<u128> {
    key.downcast_ref().map(Item::claim_id)
}
