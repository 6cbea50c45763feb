//! Figures, their text for monitoring systems, and recordings. The tests move the clock.

mod figures;
mod recording;
mod remote;
mod text;
