//! Keeps the plans of statements independent of the planner's statistics.
//!
//! A queue's tables are nearly empty most of the time, so that is what their statistics say when a burst arrives. A
//! session also keeps the plans that it has made while a table was small. The planner then rates a scan of a whole table
//! or index as cheap as a lookup. So the statements leave it no choice:
//!
//! 1. They run with [`DISABLED`] turned off. A function that clients or users call has `{by_index}` in its header, and
//!    the functions that it calls inherit that.
//! 2. If the conditions suit several indexes, `ORDER BY` names the right one, as any other would need a sort. `=` would
//!    make the order trivial, so a lookup of an item is `key = ANY (ARRAY[k]) AND space = q ORDER BY key`. `EXISTS`,
//!    `UPDATE` and `DELETE` have no order: they follow such a query, or hide the other conditions in `(...) IS TRUE`.
//! 3. They do not join two tables, also not by `IN` or `EXISTS`: a hash join reads a whole index. They use a subquery for
//!    each row, or `= ANY (ARRAY (...))`.
//! 4. A function that users call compares its parameters with `COLLATE "C"`, the collation of the columns. All its text
//!    parameters take the collation of the caller's arguments, so a plain comparison could skip the index and fail.
//!    For the same reason, one argument with `COLLATE "C"` covers a whole call of an internal function.
//!
//! `tests/server/reads` checks this for every function and message.

/// The settings to turn off. A statement that needs a disabled step gets a huge cost, which would start the JIT compiler.
const DISABLED: [&str; 4] = ["enable_seqscan", "enable_bitmapscan", "enable_sort", "jit"];

/// How the server plans a statement of the client.
#[derive(Clone, Copy)]
pub(crate) enum Planning {
    /// As the server is configured. This suits a call of a function, which has its own settings.
    Default,
    /// As in a function with `{by_index}`.
    ByIndex,
}

impl Planning {
    /// Returns the statements that apply this to the current transaction.
    pub(crate) fn for_transaction(self) -> String {
        match self {
            Self::Default => String::new(),
            Self::ByIndex => for_each("SET LOCAL {} = off;"),
        }
    }
}

/// Returns the clauses that `{by_index}` stands for.
pub(crate) fn for_function() -> String {
    for_each("SET {} = off")
}

/// Returns the statements that apply [`Planning::ByIndex`] to the session.
pub(crate) fn for_session() -> String {
    for_each("SET {} = off;")
}

/// Returns the statements that suspend [`for_session`] in the current transaction.
pub(crate) fn suspended() -> String {
    for_each("SET LOCAL {} TO DEFAULT;")
}

fn for_each(template: &str) -> String {
    DISABLED.map(|setting| template.replace("{}", setting)).join(" ")
}
