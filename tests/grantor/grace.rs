//! The limit of a revocation's grace period.

use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::Timing;
use leasehold::table::LeaseTable;
use leasehold::testing::store::Store;
use leasehold::{Cause, Leases};

use crate::support::Task;

#[test]
fn the_grace_of_every_kind_of_lease_saturates_at_the_holders_max_term() {
    let ms = Duration::from_millis;
    // A short promise is renewed during the grace, and each response repeats the revocation.
    for (promise, grace) in
        [(ms(100), ms(5_000)), (ms(60_000), ms(5_000)), (ms(100), Duration::MAX)]
    {
        let (clock, timing) = (ManualClock::new(), Timing::new(promise).unwrap());
        let store = Store::<String>::by_hand(clock.clone());
        let table = LeaseTable::builder().clock(clock.clone()).max_term(ms(500)).sweep_by_hand();
        let table = table.build().unwrap();
        let leases = Leases::with_table(store.connect(timing), table.clone());
        let pass = |millis| {
            for _ in 0..millis {
                store.run();
                _ = table.sweep(100).unwrap();
                clock.advance(ms(1));
            }
        };
        let me = leases.holder("ann", ms(80));
        let (plain, permit) = (me.acquire("a").wait().unwrap(), me.permit("b", 2).wait().unwrap());
        let mut revoked = Task::waiting(leases.revoke_all(grace));
        pass(485);
        assert!(plain.check().is_ok() && permit.check().is_ok());
        pass(10);
        let causes =
            [plain.check().err(), permit.check().err()].map(|it| it.map(|lost| lost.cause));
        assert_eq!(causes, [Some(Cause::Revoked); 2], "{promise:?}, {grace:?}");
        // The grantor does not keep the keys for the rest of the grace.
        pass(100 + timing.margin().as_millis());
        assert_eq!(revoked.run(), Some(Ok(())));
    }
}
