//! A lease that is checked in the transaction that it protects.

use std::error::Error;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;

use leasehold::{Key, Lease, Lost, Token};
use tokio_postgres::Transaction;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

use crate::error::reason;
use crate::schema::{DEFAULT, Schema};

/// Lets a transaction go on only if the lease is valid, as the database knows it. Until the transaction ends, no other
/// holder is granted the resource, even if the lease ends meanwhile. So no write of a former holder comes after one of
/// the next.
///
/// Call it first in the transaction, and write afterwards. The database must be the one that has the leases.
///
/// If the program hangs in the transaction, the server ends it when it was idle for as long as the lease was promised:
/// others do not wait for it any longer than for its lease.
///
/// Other clients, as `sqlx` and `diesel`, call the same function: `SELECT leasehold.guard($1, $2)` with the key and the
/// token. It fails with the code `LH001` if the lease is over.
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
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
    Guard::new(transaction, lease, "guard")
}

/// The check of a lease, which is made when it is awaited. [`guard`] returns it.
#[must_use = "the lease is checked when this is awaited"]
pub struct Guard<'a, K: Key> {
    transaction: &'a Transaction<'a>,
    lease: &'a Lease<K>,
    schema: &'a str,
    /// Of the database, which checks the lease.
    function: &'static str,
}

impl<'a, K: Key + fmt::Display> Guard<'a, K> {
    pub(crate) fn new(
        transaction: &'a Transaction<'a>,
        lease: &'a Lease<K>,
        function: &'static str,
    ) -> Self {
        Self { transaction, lease, schema: DEFAULT, function }
    }

    /// Sets the schema that the leases are kept in. Default: `leasehold`.
    ///
    /// # Panics
    ///
    /// When it is awaited, if [`connect`](crate::connect()) does not accept the name.
    pub fn schema(self, schema: &'a str) -> Self {
        Self { schema, ..self }
    }

    async fn check(self) -> Result<(), GuardError> {
        let schema = Schema::new(self.schema).unwrap_or_else(|error| panic!("{error}"));
        let token = self.lease.check().map_err(GuardError::Lost)?;
        let (key, number) = (self.lease.key().to_string(), token.get() as i64);
        let statement = schema.fill(&format!("SELECT {{schema}}.{}($1, $2)", self.function));
        let values: [(&(dyn ToSql + Sync), Type); 2] = [(&key, Type::TEXT), (&number, Type::INT8)];
        match self.transaction.query_typed(&statement, &values).await {
            Ok(_) => Ok(()),
            Err(error) if error.code() == Some(&SqlState::from_code("LH001")) => {
                Err(GuardError::Over { token })
            }
            Err(error) => Err(GuardError::Database(error)),
        }
    }
}

impl<'a, K: Key + fmt::Display> IntoFuture for Guard<'a, K> {
    type Output = Result<(), GuardError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.check())
    }
}

impl<K: Key> fmt::Debug for Guard<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("schema", &self.schema).finish_non_exhaustive()
    }
}

/// Why [`guard`](crate::guard) does not let a transaction go on. Roll it back.
#[derive(Debug)]
#[non_exhaustive]
pub enum GuardError {
    /// The lease is over for its holder.
    Lost(Lost),
    /// The lease is over for the database, and another holder may have the resource.
    Over {
        /// The token of the lease.
        token: Token,
    },
    /// The database has not answered, or refuses the statement.
    Database(tokio_postgres::Error),
}

impl fmt::Display for GuardError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost(lost) => lost.fmt(f),
            Self::Over { token } => {
                write!(
                    f,
                    "the lease with token {token} is over: roll the transaction back, and stop"
                )
            }
            Self::Database(error) => write!(f, "the lease could not be checked: {}", reason(error)),
        }
    }
}

impl Error for GuardError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Lost(lost) => Some(lost),
            Self::Over { .. } => None,
            Self::Database(error) => Some(error),
        }
    }
}
