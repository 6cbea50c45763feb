//! Tests with a real server, which they start in a temporary folder. They need the programs of PostgreSQL and PgBouncer,
//! and fail without.
#![allow(clippy::too_many_lines, reason = "an exchange with the server reads best in one piece")]

mod actors;
mod cancelled;
mod claims;
mod cluster;
mod conformance;
mod crashes;
mod errors;
mod failover;
mod faults;
#[cfg(target_os = "linux")]
mod forks;
mod guarding;
mod hosts;
mod invariants;
mod latency;
mod limits;
mod logged;
mod login;
mod neighbours;
mod operators;
mod outages;
mod overload;
mod parity;
mod patterns;
mod permits;
mod pins;
mod pooler;
mod processes;
mod proxy;
#[cfg(all(unix, feature = "rustls"))]
mod psql;
#[cfg(feature = "serde")]
mod queue;
mod races;
mod reads;
mod removals;
mod reruns;
mod restores;
mod rolling;
mod session;
mod sharing;
mod slow;
mod stalled;
#[cfg(target_os = "linux")]
mod stalls;
mod support;
mod sweeps;
#[cfg(feature = "rustls")]
mod tls;
mod upgrade;
#[cfg(unix)]
mod wallets;
