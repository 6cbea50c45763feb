//! What can go wrong, and what to do about it. No message has a password.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::time::Duration;
use std::{fmt, iter};

use tokio_postgres::error::SqlState;

use crate::sqlstate::Class;

/// Whether TLS is built in.
pub(crate) const HAS_TLS: bool = cfg!(any(feature = "rustls", feature = "native-tls"));

/// Follows the report of a timeout that a pooler may have caused.
pub(crate) const POOL_ADVICE: &str = ". Behind a pooler, all server connections of the pool may be busy: give leasehold a \
    pool of its own, such as a second database alias in PgBouncer";

/// Follows the report of a migration that the server has cancelled. Only a wait for a lock makes one last that long.
const LOCK_ADVICE: &str = ". It has probably waited for a lock, which a running pg_dump, an open transaction that has \
    read `queue_depths`, or another migration can hold: migrate again after that has ended";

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
    /// The connection string is malformed.
    Url,
    /// The name of the schema has other characters than letters, digits and `_`, or more than 63.
    Schema {
        /// The name.
        schema: String,
    },
    /// There is no answer from the server, or a migration has timed out waiting for a lock. A retry may succeed.
    Unreachable {
        /// The address.
        server: String,
        /// What the system reports.
        reason: String,
    },
    /// TLS is required, as it is by default for a remote host. But the server does not offer it, or there is neither a
    /// TLS feature nor a connector.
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
    /// A connection parameter is unsupported or has an invalid value.
    Parameter {
        /// The parameter, or the environment variable that set it.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The server's certificate was rejected, the handshake failed, or a certificate file is unusable.
    Tls {
        /// The address.
        server: String,
        /// The cause.
        reason: String,
    },
    /// The server is a standby, or the database is read-only. During a failover, a retry may succeed.
    ReadOnly {
        /// The address.
        server: String,
    },
    /// The name space or the promise is beyond what the database can store.
    Limit {
        /// The setting and its limit.
        reason: String,
    },
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url => f.write_str(
                "the URL is not valid: write postgres://user:password@host:5432/database, with %40 for an @ in the \
                 password",
            ),
            Self::Schema { schema } => {
                write!(f, "invalid schema name {schema:?}: use up to 63 letters, digits and _")
            }
            Self::Unreachable { server, reason } if reason.ends_with(LOCK_ADVICE) => {
                write!(f, "PostgreSQL at {server} has stopped the migration: {reason}")
            }
            Self::Unreachable { server, reason } if reason.ends_with(POOL_ADVICE) => {
                write!(f, "PostgreSQL at {server} cannot be reached: {reason}")
            }
            Self::Unreachable { server, reason } => write!(
                f,
                "PostgreSQL at {server} cannot be reached: {reason}. Check the address, and that the server is running"
            ),
            Self::NoTls { server } if HAS_TLS => write!(
                f,
                "PostgreSQL at {server} does not offer TLS: enable it there, with `sslrootcert=FILE` for a private CA, or \
                 set `sslmode=disable` on a trusted network"
            ),
            Self::NoTls { server } => write!(
                f,
                "TLS to PostgreSQL at {server} is required: the server must offer it, and the client needs a connector \
                 set with `tls`, or the `rustls` feature with `sslrootcert=FILE` for a private CA. On a trusted network, \
                 set `sslmode=disable`"
            ),
            Self::Parameter { name, reason } => write!(f, "connection parameter `{name}` {reason}"),
            Self::Tls { server, reason } => write!(f, "TLS to PostgreSQL at {server} failed: {reason}"),
            Self::ReadOnly { server } => {
                write!(f, "PostgreSQL at {server} is read-only: leases need a primary that allows writes")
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
                 `migrate` once, as the schema's owner"
            ),
            Self::WrongVersion { schema, found, needed } => write!(
                f,
                "the tables in the schema {schema} have version {found}, and this program only knows {needed}: use a \
                 newer `leasehold-postgres`"
            ),
            Self::Limit { reason } => f.write_str(reason),
            Self::NoThread => f.write_str("the system refuses to start a thread for the connection"),
        }
    }
}

impl Error for ConnectError {}

impl ConnectError {
    /// Classifies the error of a statement that sets up a connection.
    pub(crate) fn of(error: &tokio_postgres::Error, server: String, schema: &str) -> Self {
        match Class::of(error) {
            Class::Missing => Self::NotMigrated { schema: schema.into() },
            _ => Self::of_login(error, server),
        }
    }

    /// Classifies the error of a migration.
    pub(crate) fn of_migration(
        error: &tokio_postgres::Error,
        server: String,
        schema: &str,
    ) -> Self {
        if error.code() == Some(&SqlState::QUERY_CANCELED) {
            return Self::Unreachable { server, reason: reason(error) + LOCK_ADVICE };
        }
        Self::of(error, server, schema)
    }

    /// Classifies the error of a login. The driver exposes the kinds of its own errors only as text.
    pub(crate) fn of_login(error: &tokio_postgres::Error, server: String) -> Self {
        let reason = reason(error);
        let io = iter::successors(error.source(), |it| (*it).source())
            .find_map(|cause| cause.downcast_ref().map(io::Error::kind));
        let is_temporary = match error.code() {
            Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => return Self::ReadOnly { server },
            Some(code) => matches!(
                Class::of_login(code.code(), &reason),
                Class::Disconnected | Class::Transient | Class::Exhausted
            ),
            None if reason == "database does not allow writes" => return Self::ReadOnly { server },
            None if reason == "server does not support TLS" => return Self::NoTls { server },
            // In TLS 1.3, the server rejects a client certificate after the client has finished the handshake.
            None if is_handshake(error) || reason.contains("fatal alert") => match io {
                Some(ErrorKind::InvalidData | ErrorKind::InvalidInput) => {
                    return Self::Tls { server, reason: with_remedy(reason) };
                }
                // Other TLS libraries report a closed connection without an I/O error, too.
                None if ["certificate", "alert"].iter().any(|it| reason.contains(it)) => {
                    return Self::Tls { server, reason };
                }
                _ => true,
            },
            None => {
                !["authentication error", "invalid configuration"].contains(&&*error.to_string())
            }
        };
        if is_temporary {
            Self::Unreachable { server, reason }
        } else {
            Self::Refused { server, reason }
        }
    }

    /// Combines the errors of all hosts, of which at least one is temporary.
    pub(crate) fn of_hosts(mut errors: Vec<Self>, server: String) -> Self {
        if errors.iter().all(|error| matches!(error, Self::ReadOnly { .. })) {
            return Self::ReadOnly { server };
        } else if errors.len() == 1 {
            return errors.remove(0);
        }
        let reasons = errors.iter().map(|error| match error {
            Self::Unreachable { server, reason } => format!("{server}: {reason}"),
            other => other.to_string(),
        });
        Self::Unreachable { server, reason: reasons.collect::<Vec<_>>().join("; ") }
    }

    /// Returns the error for a server that has not answered in time.
    pub(crate) fn silent(server: String, limit: Duration) -> Self {
        Self::Unreachable { server, reason: format!("no answer within {limit:?}") }
    }

    /// Returns the same for a pooler.
    pub(crate) fn silent_pool(server: String, limit: Duration) -> Self {
        Self::Unreachable { server, reason: format!("no answer within {limit:?}{POOL_ADVICE}") }
    }

    /// Returns whether a retry may succeed without an operator's help. A standby may be about to be promoted.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::ReadOnly { .. })
    }

    /// Returns whether a failed reconnect fails the requests that wait. Anything else is an outage: the same settings
    /// have worked before, and passwords, roles and certificates change while clients run. A restore drops the schema.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, Self::WrongVersion { .. })
    }
}

/// Adds the remedy to an error of rustls that OpenSSL may not have.
fn with_remedy(reason: String) -> String {
    let limits = ["Unsupported", "HandshakeFailure", "incompatible", "CaUsedAsEndEntity"];
    if cfg!(feature = "native-tls") || !limits.iter().any(|it| reason.contains(it)) {
        return reason;
    }
    reason + ". If `psql` can connect, enable the feature `native-tls` of `leasehold-postgres`"
}

/// Returns whether an error occurred in the TLS handshake.
pub(crate) fn is_handshake(error: &tokio_postgres::Error) -> bool {
    error.to_string().starts_with("error performing TLS handshake")
}

/// Returns the text of an error with its cause, which has what the driver leaves out.
pub(crate) fn reason(error: &tokio_postgres::Error) -> String {
    if let Some(answer) = error.as_db_error() {
        return server_reason(answer.code().code(), answer.message());
    }
    match error.source() {
        Some(cause) => cause.to_string(),
        None => error.to_string(),
    }
}

/// Returns the text of an error that the server has reported with this SQLSTATE and message.
pub(crate) fn server_reason(code: &str, message: &str) -> String {
    let message = match code {
        // The server's message has the bytes of the character, which may be part of an item. It names the encoding last.
        "22P05" | "22021" => {
            let encoding = message.rsplit('"').nth(1).unwrap_or("of the database");
            &format!("a text has a character that the encoding {encoding} lacks")
        }
        // The server's message is about the form of our statement: see `primary_keys`.
        "42P10" | "42803" => {
            "a table of leasehold has no primary key: wait for the restore to end, or add the key again"
        }
        _ => message,
    };
    format!("{message} ({code})")
}
