//! Randomised schedules with more threads than loom can explore. Run with `RUSTFLAGS="--cfg leasehold_shuttle"`.
#![cfg(leasehold_shuttle)]

mod reminders;
mod waiting;
