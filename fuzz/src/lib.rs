//! The fuzz targets. Each one turns an input into calls of `leasehold`, and compares the results with a model;
//! `fuzz_targets/` only starts them. See `README.md`.

mod choice;
pub mod clock;
pub mod leases;
pub mod packing;
#[path = "../../tests/holder/script/mod.rs"]
#[allow(dead_code, reason = "it is written for the tests")]
mod script;
pub mod sessions;
// A module here, so that only the parts in use are compiled with instrumentation.
#[path = "../../tests/support/lib.rs"]
#[allow(dead_code, unreachable_pub, unused_imports, reason = "it is written as a crate")]
mod support;
pub mod table;
pub mod waiting;
pub mod wheel;
