//! The parsers of PostgreSQL connection strings.
#![no_main]

#[path = "../../grantors/postgres/src/link/conninfo.rs"]
mod conninfo;

libfuzzer_sys::fuzz_target!(|text: &str| conninfo::properties::check(text));
