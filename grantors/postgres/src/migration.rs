//! Installs and upgrades the tables and functions, and checks that this client can use them.
//!
//! Old and new clients share a schema during a rolling upgrade. So a change to the SQL raises [`REVISION`], keeps the
//! signatures and results of existing functions, and takes no lock that blocks an existing table: it adds a side table
//! rather than a column. A change that cannot keep old clients working also raises `oldest_client` in `version.sql`.
//!
//! A client that connected before a migration may go on using `claim_one.sql` and `finish_one.sql`, which change `item`
//! directly, and the sweep of `driver::sweep`, which repeats the rules of `maintenance.sql`.

use std::time::Duration;

use log::Level;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Error};

use crate::error::{ConnectError, reason};
use crate::logging::log_at;
use crate::planner;
use crate::schema::Schema;

/// The revision that [`sql`] installs.
const REVISION: i32 = 10;
/// The first revision with values, listings and the queue's current functions.
const COMPLETE: i32 = 5;
/// The first revision with pools, and with renewals during a grace.
pub(crate) const POOLS: i32 = 7;
/// The first revision with the table `pending_refund`.
pub(crate) const REFUNDS: i32 = 8;
/// The first revision with today's rules for claims and sweeps.
pub(crate) const RULES: i32 = 7;
/// The last schema without `revision()`, and the oldest that this client can use.
const BASELINE: i32 = 4;

/// How long a migration may take, including the wait for a concurrent one.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// They run in this order, inside the PL/pgSQL block of `migration.sql`.
const SCRIPTS: &[&str] = &[
    include_str!("sql/tokens.sql"),
    include_str!("sql/leases.sql"),
    include_str!("sql/pools.sql"),
    include_str!("sql/listing.sql"),
    include_str!("sql/guard.sql"),
    include_str!("sql/queue.sql"),
    include_str!("sql/claims.sql"),
    include_str!("sql/claims_v4.sql"),
    include_str!("sql/maintenance.sql"),
    include_str!("sql/operators.sql"),
    include_str!("sql/version.sql"),
];

/// Returns a row if the schema has this crate's `revision()`.
const HAS_REVISION: &str = "SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
        WHERE n.nspname = '{channel}' AND p.proname = 'revision' AND 'oldest_client' = ANY (p.proargnames)";

/// Returns the SQL that installs or upgrades the tables and functions in a schema, for applications that manage their own
/// migrations. Run it again after upgrading this crate. [`Connect::migrate`](crate::Connect::migrate) runs the same SQL.
///
/// It is one idempotent statement that keeps all leases and jobs. It fails, and changes nothing, if the schema is newer
/// (SQLSTATE `LH002`) or has an unrelated object with a name that it needs.
///
#[doc = include_str!("../docs/upgrading.md")]
///
/// # Panics
///
/// Panics unless the name consists of 1 to 63 ASCII letters, digits and `_`.
///
/// # Example
///
/// ```no_run
/// std::fs::write("migrations/0001_leases.sql", leasehold_postgres::sql("leasehold"))?;
/// # Ok::<(), std::io::Error>(())
/// ```
#[must_use]
pub fn sql(schema: &str) -> String {
    let schema = Schema::new(schema).unwrap_or_else(|error| panic!("{error}"));
    let objects = SCRIPTS.join("\n");
    let script = include_str!("sql/migration.sql")
        .replace("{relations}", &created(&objects, &["TABLE", "SEQUENCE", "INDEX", "VIEW"]))
        .replace("{functions}", &created(&objects, &["FUNCTION"]))
        .replace("{has_revision}", HAS_REVISION)
        .replace("{objects}", &objects)
        .replace("{by_index}", &planner::for_function())
        .replace("{revision}", &REVISION.to_string());
    schema.fill(&script)
}

/// Returns the comma-separated names of the objects of some kinds that a script creates.
fn created(script: &str, kinds: &[&str]) -> String {
    let names = script.lines().filter_map(|line| {
        let mut words = line.trim_start().strip_prefix("CREATE ")?.split([' ', '(', ';']);
        words.find(|word| kinds.contains(word))?;
        let name = words.find(|word| !["IF", "NOT", "EXISTS"].contains(word))?;
        Some(name.trim_start_matches("{schema}."))
    });
    names.collect::<Vec<_>>().join(", ")
}

/// What a database has installed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Installed {
    revision: i32,
    /// `None` if the schema does not state it. Then only clients of exactly that schema can rely on it.
    oldest_client: Option<i32>,
    /// No older script has replaced functions since.
    is_intact: bool,
}

impl Installed {
    /// Returns the query for [`read`](Self::read). Each of the two is one round trip.
    pub(crate) async fn query(client: &Client, schema: &Schema) -> Result<String, Error> {
        let query = if client.query_typed(&schema.fill(HAS_REVISION), &[]).await?.is_empty() {
            "SELECT {schema}.version(), NULL::int, true"
        } else {
            "SELECT revision, oldest_client, is_intact FROM {schema}.revision()"
        };
        Ok(schema.fill(query))
    }

    pub(crate) async fn read(client: &Client, query: &str) -> Result<Self, Error> {
        let row = client.query_typed_one(query, &[]).await?;
        Ok(Self {
            revision: row.try_get(0)?,
            oldest_client: row.try_get(1)?,
            is_intact: row.try_get(2)?,
        })
    }

    /// Returns whether everything exists that this client uses beyond schema 4.
    pub(crate) fn is_complete(self) -> bool {
        self.revision >= COMPLETE && self.oldest_client.is_some()
    }

    /// Returns whether the functions of a revision are there, and were not overwritten by an older script.
    pub(crate) fn has(self, revision: i32) -> bool {
        self.is_complete() && self.is_intact && self.revision >= revision
    }

    /// Returns whether the schema has the rules that the queue's fast path and the sweep repeat.
    pub(crate) fn has_known_rules(self) -> bool {
        self.has(RULES) && self.revision <= REVISION
    }

    fn is_usable(self) -> bool {
        self.oldest_client.map_or(self.revision == BASELINE, |oldest| oldest <= REVISION)
    }

    /// Fails if this client cannot use the schema, and logs a warning if it should be migrated.
    pub(crate) fn check(self, schema: &Schema) -> Result<(), ConnectError> {
        let (schema, found) = (schema.name(), self.revision);
        if !self.is_usable() {
            let needed = if self.oldest_client.is_some() { REVISION } else { BASELINE };
            return Err(ConnectError::WrongVersion { schema: schema.into(), found, needed });
        }
        if !(self.is_complete() && self.is_intact) {
            let state =
                if self.is_intact { "is outdated" } else { "was downgraded by an older migration" };
            log_at!(
                Level::Warn,
                "schema {schema} {state}, so fencing tokens can repeat after a failover: call `migrate` once"
            );
        }
        Ok(())
    }
}

/// Brings the schema up to date, or repairs a downgrade. A newer schema is left alone.
pub(crate) async fn run(client: &Client, schema: &Schema) -> Result<(), Error> {
    let installed =
        async { Installed::read(client, &Installed::query(client, schema).await?).await };
    let installed = installed.await.unwrap_or_default();
    if installed.has(REVISION) {
        return Ok(());
    }
    // One message is one transaction. It must see a concurrent migration's result, whatever the user's defaults are.
    let script = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {}; SET LOCAL lock_timeout = 0;
        SET LOCAL client_min_messages = warning; SET LOCAL leasehold.if_outdated = on;\n{}{}",
        TIMEOUT.as_millis(),
        sql(schema.name()),
        schema.fill("SELECT {schema}.durable()"),
    );
    let Err(error) = client.batch_execute(&script).await else { return Ok(()) };
    match error.code() {
        // The schema is newer. Connecting decides whether this client can use it.
        Some(code) if code.code() == "LH002" => Ok(()),
        // An application may call `migrate` on a schema that only its administrator can change.
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) if installed.is_usable() => {
            log_at!(
                Level::Warn,
                "only its owner can migrate schema {}: {}",
                schema.name(),
                reason(&error)
            );
            Ok(())
        }
        _ => Err(error),
    }
}
