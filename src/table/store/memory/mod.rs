//! The memory of pages: allocated in chunks, and mapped until the table is dropped. A page is used for many lives.

pub(crate) mod arena;
pub(crate) mod chunk;
pub(crate) mod grant_times;
#[cfg(leasehold_loom)]
pub(crate) mod modelled;
mod page_list;
mod retired;
