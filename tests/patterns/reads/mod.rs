//! Values that are read under a lease, with a clock that the tests move.

mod reading;
mod reports;
mod revoking;
mod simulation;
mod threads;
