//! Shards that are shared out among members, with a clock that the tests move.

mod group;
mod members;
mod model;
mod plans;
mod reports;
mod simulation;
mod threads;
