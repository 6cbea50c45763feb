//! Support code shared by the test binaries and the fuzz targets.
//!
//! This is a crate, not a module, because unoptimised builds reuse the generic code that a dependency has instantiated.
//! The table and `Leases` with the common key types are therefore compiled once instead of once per binary.

pub mod channel;
mod encoding;
pub mod ends;
pub mod erased;
pub mod growth;
pub mod hazards;
pub mod keys;
pub mod ledger;
pub mod model;
#[allow(unsafe_code, reason = "it keeps a guard and its table together")]
pub mod owned;
pub mod panics;
pub mod pausing;
pub mod process;
pub mod schedules;
pub mod table;
pub mod threads;
pub mod tiers;
pub mod vec_map;
mod world;

pub use world::*;

/// Instantiates the generic code that several test binaries need. It is never called.
pub fn instantiate(world: &World, odd: keys::Odd) {
    use leasehold::table::{LeaseTable, Revoke};
    use leasehold::{Key, Leases};

    fn on_manual_clock<K: Key>(key: K) {
        let (table, _) = table::table::<K>();
        _ = table
            .try_acquire(&key, table::holder(1), TERM)
            .map(|lease| (lease.renew(TERM), lease.release()));
        _ = (table.subscribe(1), table.revoke(&key, Revoke::Now), table.stats());
        _ = Leases::from(table).holder("", TERM).acquire(key).wait();
    }

    on_manual_clock(0_u64);
    on_manual_clock(odd);
    let mut lease = world.acquire("", 0);
    _ = (lease.renew(), lease.watch(), lease.release());
    _ = (world.leases.revoke(0, TERM).wait(), world.leases.ends());
    _ = Leases::<u64>::from(LeaseTable::new());
    _ = LeaseTable::<std::sync::Arc<str>>::new();
    _ = erased::on_clock(world.clock.clone()).build().map(Leases::from);
}
