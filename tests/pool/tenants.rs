//! The manual's limit per tenant.

use leasehold::pool::PoolError;

use super::{PATIENCE, Rig};
use crate::support::RECLAIMED;
use crate::support::channel::channel;

#[test]
fn a_tenant_keeps_to_its_limit_when_callers_leave_and_closures_hang() {
    let rig = Rig::new(8);
    let tenants = rig.world.holder("api");
    let (start, started) = channel();
    let mut gates = Vec::new();
    let mut submit = |tenant: u64| {
        let permit = tenants.permit(tenant, 2).if_free().wait().ok()?;
        let start = start.clone();
        let (open, opened) = channel::<()>();
        gates.push(open);
        Some(rig.pool.run_keyed((tenant, permit.slot()), move |_| {
            let _permit = permit;
            start.send(tenant).unwrap();
            _ = opened.recv();
        }))
    };
    for hangs_per_slot in 1..=8 {
        for _ in 0..2 {
            let _leaves = submit(1).unwrap();
            assert_eq!(started.recv_timeout(PATIENCE), Ok(1));
        }
        assert!(submit(1).is_none());

        rig.world.pass(RECLAIMED * 2);
        rig.reaches([0, 0, 2 * hangs_per_slot]);
    }
    assert_eq!(submit(1).unwrap().detach(), Err(PoolError::Exhausted));
    let _of_another = submit(2).unwrap();
    assert_eq!(started.recv_timeout(PATIENCE), Ok(2));
}
