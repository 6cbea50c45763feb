//! A lease that is checked in the transaction that it protects.

use std::error::Error;
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;

use leasehold::{Key, Lease, Lost, Token, Watch};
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
/// With the feature `sqlx` there is `guard_sqlx`. Other clients call the same function: `SELECT leasehold.guard($1, $2)` with the key and the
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
    Guard { transaction, check: Check::new(lease.watch()) }
}

/// Does what [`guard`] does, in an sqlx transaction.
///
/// # Errors
///
/// [`GuardError`]. Roll the transaction back then.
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
    Check::new(lease.watch()).run_sqlx(transaction).await
}

/// The check of a lease, which is made when it is awaited. [`guard`] returns it.
#[must_use = "the lease is checked when this is awaited"]
pub struct Guard<'a, K: Key> {
    pub(crate) transaction: &'a Transaction<'a>,
    pub(crate) check: Check<K>,
}

impl<'a, K: Key + fmt::Display> Guard<'a, K> {
    /// Sets the schema that the leases are kept in. Default: `leasehold`.
    ///
    /// # Panics
    ///
    /// When it is awaited, if [`connect`](crate::connect()) does not accept the name.
    pub fn schema(self, schema: &'a str) -> Self {
        Self { check: Check { schema: schema.into(), ..self.check }, ..self }
    }
}

/// A call of an SQL function that fails with `LH001` unless a lease is valid.
#[derive(Clone)]
pub(crate) struct Check<K: Key> {
    pub(crate) lease: Watch<K>,
    pub(crate) schema: String,
    pub(crate) function: &'static str,
    pub(crate) on_success: fn(&K),
}

impl<K: Key + fmt::Display> Check<K> {
    pub(crate) fn new(lease: Watch<K>) -> Self {
        Self { lease, schema: DEFAULT.into(), function: "guard", on_success: |_| () }
    }

    /// Checks the lease locally, and returns the statement and its parameters.
    fn statement(&self) -> Result<(String, String, i64), GuardError> {
        let schema = Schema::new(&self.schema).unwrap_or_else(|error| panic!("{error}"));
        let token = self.lease.check().map_err(GuardError::Lost)?;
        let statement = schema.fill(&format!("SELECT {{schema}}.{}($1, $2)", self.function));
        Ok((statement, self.lease.key().to_string(), token.get() as i64))
    }

    pub(crate) async fn run(self, transaction: &Transaction<'_>) -> Result<(), GuardError> {
        let (statement, key, token) = self.statement()?;
        let values: [(&(dyn ToSql + Sync), Type); 2] = [(&key, Type::TEXT), (&token, Type::INT8)];
        let done = transaction.query_typed(&statement, &values).await;
        done.map(|_| (self.on_success)(self.lease.key())).map_err(|error| {
            match error.code().map(SqlState::code) {
                Some("LH001") => GuardError::Over { token: self.lease.token() },
                _ => GuardError::Database(error),
            }
        })
    }

    #[cfg(feature = "sqlx")]
    pub(crate) async fn run_sqlx(
        self,
        transaction: &mut sqlx::PgConnection,
    ) -> Result<(), GuardError> {
        let (statement, key, token) = self.statement()?;
        // The one way to pass SQL that is not a literal to both sqlx 0.8 and 0.9.
        let mut query = sqlx::QueryBuilder::new(statement);
        let done = query.build().bind(key).bind(token).execute(transaction).await;
        done.map(|_| (self.on_success)(self.lease.key())).map_err(|error| match error {
            sqlx::Error::Database(error) if error.code().as_deref() == Some("LH001") => {
                GuardError::Over { token: self.lease.token() }
            }
            error => GuardError::Sqlx(error),
        })
    }
}

impl<'a, K: Key + fmt::Display> IntoFuture for Guard<'a, K> {
    type Output = Result<(), GuardError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.check.run(self.transaction))
    }
}

impl<K: Key> fmt::Debug for Guard<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("schema", &self.check.schema).finish_non_exhaustive()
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
    /// The same, in an sqlx transaction.
    #[cfg(feature = "sqlx")]
    Sqlx(sqlx::Error),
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
            #[cfg(feature = "sqlx")]
            Self::Sqlx(error) => write!(f, "the lease could not be checked: {error}"),
        }
    }
}

impl Error for GuardError {}
