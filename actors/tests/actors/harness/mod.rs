//! What the tests share: a scripted actor, its key, runtimes and seeds.

mod key;
mod probe;
mod runtimes;
mod seeds;

pub(crate) use key::Name;
pub(crate) use probe::{Act, Event, Probe, World, build, builder, probes};
pub(crate) use runtimes::{
    Gate, LeaseClock, PATIENCE, Threads, ms, on_cluster, paused, paused_for, poll_once, secs,
};
pub(crate) use seeds::{for_seeds, is_full, repeats};

/// The term of the tests on the paused clock.
pub(crate) const TERM: std::time::Duration = secs(1);

/// Asserts that a value matches a pattern, and shows the value otherwise.
macro_rules! assert_matches {
    ($value:expr, $pattern:pat $(if $guard:expr)?) => {
        match $value {
            $pattern $(if $guard)? => {}
            other => panic!("{other:?} does not match {}", stringify!($pattern $(if $guard)?)),
        }
    };
}
pub(crate) use assert_matches;
