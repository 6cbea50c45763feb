//! The lease table as the backend of plain leases. It has those that are not in the [index](super::index).

mod backend;
mod keeper;
