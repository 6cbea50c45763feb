//! Support code shared by the test binaries and the fuzz targets.
#![allow(dead_code, unused_imports, unused_macros, reason = "each binary uses a part")]

pub(crate) mod ends;
pub(crate) mod keys;
pub(crate) mod ledger;
pub(crate) mod model;
#[allow(unsafe_code, reason = "it keeps a guard and its table together")]
pub(crate) mod owned;
pub(crate) mod process;
pub(crate) mod schedules;
pub(crate) mod slow_key;
pub(crate) mod table;
mod world;

pub(crate) use process::own_process;
pub(crate) use world::*;
