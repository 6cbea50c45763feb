//! Support code shared by the test binaries and the fuzz targets.
//!
//! This is a crate, not a module, because unoptimised builds reuse the generic code that a dependency has instantiated.
//! The table and `Leases` with `u64` keys are therefore compiled once instead of once per binary.

pub mod ends;
pub mod keys;
pub mod ledger;
pub mod model;
#[allow(unsafe_code, reason = "it keeps a guard and its table together")]
pub mod owned;
pub mod process;
pub mod schedules;
pub mod slow_key;
pub mod table;
mod world;

pub use world::*;

/// Instantiates the generic code that most test binaries need. It is never called.
pub fn instantiate(world: &World) {
    use leasehold::table::{LeaseTable, Revoke};
    use leasehold::testing::cluster::Cluster;
    use leasehold::{Leases, grantor::Timing};

    let (table, mut lease) = (&world.table, world.acquire("", 0));
    _ = (lease.renew(), lease.watch(), lease.release());
    _ = (world.leases.revoke(0, TERM).wait(), world.leases.ends());
    _ = table
        .try_acquire(&0, table::holder(1), TERM)
        .map(|lease| (lease.renew(TERM), lease.release()));
    _ = (table.subscribe(1), table.revoke(&0, Revoke::Now), table.stats());
    _ = Leases::<u64>::from(LeaseTable::new());
    _ = table::build_fixed::<u64>(&world.clock, |setup| setup);
    _ = table::table::<keys::Odd>();
    _ = Timing::new(TERM).map(|timing| Cluster::<u64>::new(timing, 0).process());
}
