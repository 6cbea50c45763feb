//! Installs and upgrades the tables and functions, and checks that this client can use them.

use std::time::Duration;

use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error};

use crate::error::ConnectError;
use crate::schema::Schema;

/// Of the tables and functions. [`sql`] makes this version.
pub(crate) const VERSION: i32 = 4;

/// How long a migration may take, including the wait for a concurrent one.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

const SCRIPTS: &[&str] = &[
    include_str!("sql/setup.sql"),
    include_str!("sql/tokens.sql"),
    include_str!("sql/leases.sql"),
    include_str!("sql/claims.sql"),
    include_str!("sql/maintenance.sql"),
    include_str!("sql/version.sql"),
];

/// Waits for other programs that make the tables. Fails if one has done so: its version may be newer.
const IS_FIRST: &str = "SELECT pg_advisory_xact_lock(hashtext('leasehold.migrate'));
DO $leasehold$
BEGIN
    IF to_regprocedure('{schema}.version()') IS NOT NULL THEN
        IF {schema}.version() >= {version} THEN
            RAISE EXCEPTION 'the tables are there' USING ERRCODE = 'LH002';
        END IF;
    END IF;
END
$leasehold$;";

/// Returns the statements that make the tables and functions in a schema of this name, for programs that have
/// migrations of their own. They can be run again, and keep the leases that are held. Run them again when
/// [`ConnectError::WrongVersion`] asks for newer tables.
///
/// [`Connect::migrate`](crate::Connect::migrate) runs them.
///
/// # Panics
///
/// If the name has other characters than letters, digits and `_`, or more than 63.
///
/// # Example
///
/// ```no_run
/// // As the first migration of a program:
/// std::fs::write("migrations/0001_leases.sql", leasehold_postgres::sql("leasehold"))?;
/// # Ok::<(), std::io::Error>(())
/// ```
#[must_use]
pub fn sql(schema: &str) -> String {
    let schema = Schema::new(schema).unwrap_or_else(|error| panic!("{error}"));
    schema.fill(&SCRIPTS.join("\n"))
}

/// What a database has installed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Installed {
    version: i32,
}

impl Installed {
    pub(crate) async fn read(client: &Client, schema: &Schema) -> Result<Self, Error> {
        let row = client.query_typed_one(&schema.fill("SELECT {schema}.version()"), &[]).await?;
        Ok(Self { version: row.try_get(0)? })
    }

    /// Fails if this client cannot use the schema.
    pub(crate) fn check(self, schema: &Schema) -> Result<(), ConnectError> {
        match self.version {
            VERSION => Ok(()),
            found => Err(ConnectError::WrongVersion {
                schema: schema.name().into(),
                found,
                needed: VERSION,
            }),
        }
    }
}

/// Brings the schema up to date. A newer one is left alone.
pub(crate) async fn run(client: &Client, schema: &Schema) -> Result<(), Error> {
    if Installed::read(client, schema).await.is_ok_and(|found| found.version >= VERSION) {
        return Ok(());
    }
    // One transaction, as it is one message. The user's own limits may be too short for it.
    let begin = format!(
        "SET LOCAL statement_timeout = {}; SET LOCAL lock_timeout = 0;",
        TIMEOUT.as_millis()
    );
    let first = schema.fill(IS_FIRST).replace("{version}", &VERSION.to_string());
    match client.batch_execute(&[begin, first, sql(schema.name())].join("\n")).await {
        Err(error) if error.code() == Some(&SqlState::from_code("LH002")) => Ok(()),
        made => made,
    }
}
