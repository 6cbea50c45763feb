//! The handles and requests of leases are [unwind safe](crate::sync::unwind).

use super::permits::{AcquireExclusive, AcquirePermit, AcquireShared};
use super::{
    Acquire, AcquireAll, AcquireArray, Ended, Ends, Holder, Lease, Leases, RwHolder, RwLeases,
    Watch,
};
use crate::key::Key;
use crate::sync::unwind::unwind_safe;

unwind_safe! {
    [K: Key] Leases<K>;
    [K: Key] Holder<K>;
    [K: Key] RwLeases<K>;
    [K: Key] RwHolder<K>;
    [K: Key] Lease<K>;
    [K: Key] Watch<K>;
    [K: Key] Ended<K>;
    [K] Ends<K>;
    [K: Key] Acquire<K>;
    [K: Key] AcquireAll<K>;
    [K: Key, const N: usize] AcquireArray<K, N>;
    [K: Key] AcquirePermit<K>;
    [K: Key] AcquireShared<K>;
    [K: Key] AcquireExclusive<K>;
}
