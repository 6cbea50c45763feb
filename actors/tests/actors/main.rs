//! Tests of `leasehold-actors`, through its public API.
//!
//! Most run on tokio's paused clock. Those that block a worker use real threads, and leases on a manual clock, so that
//! a slow machine expires none. All use one key type and two actor types, as each further one compiles the crate again.

mod calls;
mod distributed;
mod eviction;
mod failures;
mod harness;
mod hostile;
mod metrics;
mod restarts;
mod retries;
mod shutdown;
mod simulation;
mod stalls;
mod stops;
mod timers;
mod types;
