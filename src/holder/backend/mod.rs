//! The in-process [backends](super::state::backend): the table for plain leases, and one for the other kinds.

pub(super) mod no_requests;
pub(super) mod permits;
mod revoked;
mod table;
mod table_keeper;
