//! What can go wrong, and what to do about it. No message has a password.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::Host;
use tokio_postgres::error::SqlState;

/// Why [`connect`](crate::connect) has no leases to return.
///
/// # Example
///
/// ```
/// use leasehold_postgres::{ConnectError, connect};
///
/// let error = connect("postgres://app:secret@127.0.0.1:1/app").wait().unwrap_err();
/// assert!(matches!(error, ConnectError::Unreachable { .. }));
/// assert!(error.to_string().starts_with("PostgreSQL at 127.0.0.1:1 cannot be reached: "));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectError {
    /// The URL has a form that PostgreSQL's clients do not know.
    Url,
    /// The name of the schema has other characters than letters, digits and `_`, or more than 63.
    Schema {
        /// The name.
        schema: String,
    },
    /// There is no answer from the server.
    Unreachable {
        /// The address.
        server: String,
        /// What the system reports.
        reason: String,
    },
    /// The URL demands TLS, and no connector was set.
    NoTls {
        /// The address.
        server: String,
    },
    /// The server refuses the user, or the user may not use the tables.
    Refused {
        /// The address.
        server: String,
        /// What the server answers.
        reason: String,
    },
    /// The database does not have the tables.
    NotMigrated {
        /// The schema in which they are missing.
        schema: String,
    },
    /// The tables are of another version of this crate.
    WrongVersion {
        /// The schema.
        schema: String,
        /// The version of the tables.
        found: i32,
        /// The version that this crate needs.
        needed: i32,
    },
    /// The system refuses to start a thread.
    NoThread,
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url => f.write_str(
                "the URL is not valid: write postgres://user:password@host:5432/database, with %40 for an @ in the \
                 password",
            ),
            Self::Schema { schema } => {
                write!(f, "{schema:?} is no name for a schema: use up to 63 letters, digits and _")
            }
            Self::Unreachable { server, reason } => write!(
                f,
                "PostgreSQL at {server} cannot be reached: {reason}. Look whether it runs, and whether the address is \
                 right"
            ),
            Self::NoTls { server } => {
                write!(f, "PostgreSQL at {server} is to be reached by TLS: set a connector with `tls`")
            }
            Self::Refused { server, reason } => write!(f, "PostgreSQL at {server} refuses: {reason}"),
            Self::NotMigrated { schema } => write!(
                f,
                "the database has no tables for leases in the schema {schema}: call `migrate` once, or run what \
                 `leasehold_postgres::sql` returns"
            ),
            Self::WrongVersion { schema, found, needed } if found < needed => write!(
                f,
                "the tables in the schema {schema} have version {found}, and this program needs {needed}: call \
                 `migrate` once"
            ),
            Self::WrongVersion { schema, found, needed } => write!(
                f,
                "the tables in the schema {schema} have version {found}, and this program only knows {needed}: use a \
                 newer `leasehold-postgres`"
            ),
            Self::NoThread => f.write_str("the system refuses to start a thread for the connection"),
        }
    }
}

impl Error for ConnectError {}

impl ConnectError {
    /// Returns what an error means that came while the connection was made.
    pub(crate) fn of(error: &tokio_postgres::Error, config: &Config, schema: &str) -> Self {
        let (server, reason) = (server(config), reason(error));
        let Some(code) = error.code() else {
            return Self::Unreachable { server, reason };
        };
        match *code {
            SqlState::INVALID_SCHEMA_NAME
            | SqlState::UNDEFINED_FUNCTION
            | SqlState::UNDEFINED_TABLE => Self::NotMigrated { schema: schema.into() },
            // It starts or stops, or has too many connections.
            _ if ["57", "53", "08"].contains(&&code.code()[..2]) => {
                Self::Unreachable { server, reason }
            }
            _ => Self::Refused { server, reason },
        }
    }

    /// Returns the error for a server that has not answered in time.
    pub(crate) fn silent(config: &Config, limit: Duration) -> Self {
        Self::Unreachable { server: server(config), reason: format!("no answer within {limit:?}") }
    }

    /// Returns whether it may be over soon, and without a change by people.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }
}

/// Returns the addresses of a configuration.
pub(crate) fn server(config: &Config) -> String {
    let hosts = config.get_hosts().iter().enumerate().map(|(number, host)| {
        let ports = config.get_ports();
        let port = ports.get(number).or(ports.first()).copied().unwrap_or(5432);
        match host {
            Host::Tcp(name) => format!("{name}:{port}"),
            #[cfg(unix)]
            Host::Unix(path) => format!("{}/.s.PGSQL.{port}", path.display()),
        }
    });
    hosts.collect::<Vec<_>>().join(", ")
}

/// Returns the text of an error with its cause, which has what the driver leaves out.
pub(crate) fn reason(error: &tokio_postgres::Error) -> String {
    if let Some(answer) = error.as_db_error() {
        return format!("{} ({})", answer.message(), answer.code().code());
    }
    match error.source() {
        Some(cause) => cause.to_string(),
        None => error.to_string(),
    }
}
