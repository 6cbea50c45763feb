//! The registry: each rule of `docs/registry.md`, with a clock that the tests move.

mod changes;
mod entries;
mod lookups;
mod on_demand;
mod overdue;
mod reported;
mod simulation;
mod watchers;
