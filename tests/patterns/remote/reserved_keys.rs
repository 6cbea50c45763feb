//! A plain key cannot stand in the way of a lease whose key the crate derives.

use leasehold::{AcquireError, Leases};

use super::*;

const OF_POOLS: [&str; 5] =
    ["shared/docs/7", "shared/docs/gate", "shared/a/b/63", "permit/gpu/0", "permit/gpu/gate"];
const OF_NAMES: [&str; 6] = [
    "registry/services/1",
    "registry/services/a/b",
    "election/boss/leader",
    "shards/orders/0-of-1",
    "shards/orders/member/0",
    "scope/orders/3",
];

#[track_caller]
fn assert_rejected(leases: &Leases, key: &str) {
    let me = leases.holder("ann", LONG);
    let errors = [
        now(me.acquire(key)).unwrap_err(),
        now(me.acquire(key).if_free()).unwrap_err(),
        now(me.reacquire(key)).unwrap_err(),
        now(me.acquire_all(["a", key])).unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, AcquireError::Failed(_)), "{key}: {error:?}");
        let reason = error.to_string();
        assert!(reason.contains(key) && reason.contains("reserved"), "{reason}");
    }
    assert_eq!(now(leases.list("")).unwrap().len(), 0);
}

#[test]
fn a_plain_key_of_a_reserved_shape_is_rejected() {
    let (_cluster, [process]) = cluster(0);
    for key in OF_POOLS.into_iter().chain(OF_NAMES) {
        assert_rejected(process.leases(), key);
    }
    drop(now(process.leases().holder("bob", LONG).as_rw().exclusive("docs").if_free()).unwrap());
    drop(now(registry(&process).provider("bob", LONG).register(1, "b".into())).unwrap());
}

#[test]
fn a_scope_reserves_the_keys_of_what_it_can_contain() {
    let (_cluster, [process]) = cluster(0);
    let outer: Leases = process.leases().scope("a/é").unwrap();
    for scope in [outer.scope("b").unwrap(), outer] {
        for key in OF_NAMES {
            assert_rejected(&scope, key);
        }
        for key in OF_POOLS {
            drop(now(scope.holder("ann", LONG).acquire(key)).unwrap());
        }
    }
}

#[test]
fn keys_that_only_resemble_reserved_ones_are_granted() {
    let (_cluster, [process]) = cluster(0);
    let me = process.leases().holder("ann", LONG);
    let similar = ["shared", "shared/docs", "shared/docs/readme", "registry/mail", "scopes/a/b"];
    let no_slots = ["permit/7", "shared/gate", "shared/docs/64", "shared/docs/07", "permit/a/+1"];
    let others = ["", "scope//a", "files/shared/docs/7", "election/2024/results", "shards/eu/7"];
    for key in [similar, no_slots, others].concat() {
        assert_eq!(now(me.acquire(key)).unwrap().key(), key);
    }
    // These are stored under derived keys, or not at all.
    for key in OF_POOLS.into_iter().chain(OF_NAMES) {
        drop(now(me.permit(key, 1)).unwrap());
        drop(now(me.as_rw().exclusive(key)).unwrap());
        drop(now(Leases::new().holder("ann", LONG).acquire(key)).unwrap());
    }
}
