//! The recorder and the checker of histories.
//!
//! - `rules`: written histories for each rule: the last one that can be explained, and the first that cannot.
//! - `random`: random histories of a correct table never have a violation. If one is corrupted, it always has.
//! - `threads`: threads on small grantors, which are correct or have a fault.

mod random;
mod rules;
mod simulator;
mod story;
mod text;
mod threads;
