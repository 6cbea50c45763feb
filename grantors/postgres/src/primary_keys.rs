//! Stops grants, pushes and claims while a table lacks its primary key, as it does during `pg_restore --clean`.
//!
//! The server checks that when it plans a statement, and plans it again whenever a key is dropped. So it costs nothing at
//! run time, and does not depend on the names of constraints.
//!
//! - An insertion names its unique columns in `ON CONFLICT`. It fails with SQLSTATE 42P10 if no index enforces them.
//! - A statement that hands out an existing row has the condition `{lease_has_key}` or `{item_has_key}`. It fails with 42803.
//!
//! Renewals and releases have no such condition, so holders keep what they have.

/// Replaces the placeholders of both conditions.
pub(crate) fn fill(sql: &str) -> String {
    sql.replace("{lease_has_key}", &has_key("lease")).replace("{item_has_key}", &has_key("item"))
}

/// Returns a condition that is always true, and that the planner removes. But the parser accepts its ungrouped column only
/// if the grouped ones are the table's primary key.
fn has_key(table: &str) -> String {
    format!("(true OR EXISTS (SELECT k.token FROM {{schema}}.{table} k GROUP BY k.key, k.space))")
}
