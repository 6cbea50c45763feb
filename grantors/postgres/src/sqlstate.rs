//! What an error of the server means for the client. Nothing else in the crate interprets an SQLSTATE as an outage.
//!
//! The classes follow appendix A of PostgreSQL's manual. A code that is not listed counts as transient, so an error
//! that a later version adds never ends a member or buries a job.

use tokio_postgres::Error;

/// PgBouncer reports every error as a protocol violation. These texts mark the ones that a retry does not fix.
const POOLER_REJECTIONS: &[&str] = &[
    "authentication failed",
    "login rejected",
    "no such ",
    "not allowed",
    " required",
    "unsupported startup",
    "wrong password",
];

/// `program_limit_exceeded` usually means that a value is too large. These routines raise it for a limit of the whole
/// server, which passes: transaction ids or multixacts are about to wrap around, or the queue of notifications is full.
/// The routine identifies the error in any language, and the text if a proxy has dropped the routine.
const SERVER_LIMITS: &[(&str, &str)] = &[
    ("GetNewTransactionId", "wraparound"),
    ("GetNewMultiXactId", "multixact"),
    ("PreCommit_Notify", "NOTIFY queue"),
];

/// Who is at fault, and what a retry needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// The session has ended, or is about to. The statement may have committed. Retry on a new connection.
    Disconnected,
    /// The session cannot run the statement: the server is read-only, or is not in the state that the client found when
    /// it connected. Nothing was written. Retry on a new connection.
    Unusable,
    /// The statement was rolled back, because of a conflict, a timeout or an internal error. Retry it.
    Transient,
    /// The statement was rolled back, because the server lacks disk space, memory or transaction ids. Retry it. The
    /// application's own statements probably fail too.
    Exhausted,
    /// The role may not log in, or lacks a privilege, or the database is missing. An operator can end that at any time.
    Denied,
    /// The schema, a table or a function is missing.
    Missing,
    /// The statement or one of its values is at fault. A retry fails the same way.
    Invalid,
}

impl Class {
    /// Classifies an error of the driver. One without a code is a lost connection, or a value that it cannot convert.
    pub(crate) fn of(error: &Error) -> Self {
        let is_io = || std::error::Error::source(error).is_some_and(|it| it.is::<std::io::Error>());
        match error.as_db_error() {
            Some(error) => Self::of_report(error.code().code(), error.routine(), error.message()),
            None if error.is_closed() || is_io() => Self::Disconnected,
            None => Self::Invalid,
        }
    }

    /// Classifies the SQLSTATE of a failed login, where a few codes have another meaning.
    pub(crate) fn of_login(code: &str, message: &str) -> Self {
        match code {
            "08P01" if POOLER_REJECTIONS.iter().any(|text| message.contains(text)) => Self::Denied,
            // `ALLOW_CONNECTIONS false`, or a mistake in `options`: neither passes by itself.
            "55000" | "55P02" => Self::Denied,
            // Supavisor's pool is full: "Max client connections reached", or "max clients reached".
            "XX000" if message.to_lowercase().contains("max client") => Self::Exhausted,
            // Some poolers report a failed login as an internal error.
            "XX000" => Self::Denied,
            _ => Self::of_report(code, None, message),
        }
    }

    /// Classifies an error of the server by its SQLSTATE, and by its origin where that code is ambiguous.
    fn of_report(code: &str, routine: Option<&str>, message: &str) -> Self {
        let is_it = |&(name, text)| routine == Some(name) || message.contains::<&str>(text);
        if code == "54000" && SERVER_LIMITS.iter().any(is_it) {
            return Self::Exhausted;
        }
        Self::of_code(code)
    }

    /// Classifies an SQLSTATE.
    pub(crate) fn of_code(code: &str) -> Self {
        match (code.get(..2).unwrap_or_default(), code) {
            // query_canceled, which includes `statement_timeout`.
            (_, "57014") => Self::Transient,
            // Connection exception, operator intervention; statement_completion_unknown, and the timeouts that end a
            // session in a transaction.
            ("08" | "57", _) | (_, "40003" | "25P03" | "25P04") => Self::Disconnected,
            // Invalid transaction state, which includes read_only_sql_transaction. A standby rejects BEGIN READ WRITE
            // with feature_not_supported. A function that an old script has overwritten fails with case_not_found.
            // A pooler loses or mixes up prepared statements.
            ("25" | "0A" | "20" | "26", _) | (_, "42P05") => Self::Unusable,
            // Invalid authorization, invalid catalog name; insufficient_privilege.
            ("28" | "3D", _) | (_, "42501") => Self::Denied,
            // Invalid schema name; undefined_table, undefined_function; undefined_object, for the row type of a table.
            ("3F", _) | (_, "42P01" | "42883" | "42704") => Self::Missing,
            // A primary key is missing until a restore has ended: see `primary_keys`.
            (_, "42P10" | "42803") => Self::Transient,
            // Data exception, integrity constraint, syntax error, program limit; this crate's own codes, and a
            // trigger's RAISE.
            ("22" | "23" | "42" | "54" | "LH", _) | (_, "P0001") => Self::Invalid,
            // Insufficient resources.
            ("53", _) => Self::Exhausted,
            // Transaction rollback (40), object not in prerequisite state (55), system error (58), internal error (XX),
            // and the rest.
            _ => Self::Transient,
        }
    }
}

#[test]
fn outages_are_told_from_the_faults_of_a_statement() {
    for (class, codes) in [
        (Class::Disconnected, "08006 08P01 57P01 57P02 57P03 57P04 57P05 25P03 25P04 40003"),
        (Class::Unusable, "25006 25P02 0A000 20000 26000 42P05"),
        (Class::Transient, "57014 40001 40P01 42803 42P10 55000 55P03 58030 XX000 ZZ999"),
        (Class::Exhausted, "53100 53200 53300"),
        (Class::Denied, "28000 28P01 3D000 42501"),
        (Class::Missing, "3F000 42P01 42883 42704"),
        (Class::Invalid, "22P05 22021 23505 42601 54000 LH001 P0001"),
    ] {
        codes.split(' ').for_each(|code| assert_eq!(Class::of_code(code), class, "{code}"));
    }
}

#[test]
fn a_limit_of_the_server_is_told_from_a_value_that_is_too_large() {
    for (class, routine, message) in [
        (Class::Exhausted, Some("GetNewTransactionId"), "in another language"),
        (Class::Exhausted, Some("GetNewMultiXactId"), "in another language"),
        (Class::Exhausted, Some("PreCommit_Notify"), "in another language"),
        (Class::Exhausted, None, "multixact \"members\" limit exceeded"),
        (Class::Exhausted, None, "too many notifications in the NOTIFY queue"),
        (
            Class::Invalid,
            Some("_bt_check_third_page"),
            "index row size 2712 exceeds btree version 4 maximum",
        ),
    ] {
        assert_eq!(Class::of_report("54000", routine, message), class, "{routine:?}: {message}");
    }
}

#[test]
fn a_full_pool_is_told_from_a_rejected_login() {
    for (class, message) in [
        (Class::Exhausted, "Max client connections reached"),
        (Class::Exhausted, "MaxClientsInSessionMode: max clients reached"),
        (Class::Denied, "Tenant or user not found"),
    ] {
        assert_eq!(Class::of_login("XX000", message), class, "{message}");
    }
}
