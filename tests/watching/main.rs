//! Figures, their text for monitoring systems, and recordings. The tests move the clock.
#![cfg(not(any(leasehold_loom, leasehold_shuttle)))]

extern crate support;

mod elsewhere;
mod figures;
mod recording;
mod text;
