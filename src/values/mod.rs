//! Values that local leases protect: leased maps and single flight.

pub mod flights;
pub mod map;
pub(crate) mod striped;
mod unwind;
