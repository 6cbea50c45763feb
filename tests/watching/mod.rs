//! Figures, their text for monitoring systems, and recordings. The tests move the clock.

mod elsewhere;
mod figures;
mod recording;
mod text;
