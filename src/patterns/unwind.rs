//! The handles of the patterns are [unwind safe](crate::sync::unwind) if the values that they share are.

use core::panic::RefUnwindSafe;

use super::changes::Changes;
use super::flights::{Flights, Follower, Join, Leader};
use super::leadership::{Campaign, Candidate, Election, FindLeader};
use super::map::LeasedMap;
use super::reads::{ReadLease, Reading};
use super::registry::{Entry, Find, FindOrRegister, Provider, Register, Registration, Registry};
use super::shards::{Member, Shards};
use crate::key::Key;
use crate::sync::unwind::unwind_safe;

unwind_safe! {
    [K: Key, T: RefUnwindSafe] Flights<K, T>;
    [K: Key, T: RefUnwindSafe] Join<K, T>;
    [K: Key, T: RefUnwindSafe] Leader<K, T>;
    [K: Key, T: RefUnwindSafe] Follower<K, T>;

    // An update that panics poisons its key. A read does not.
    [K: Key, V: RefUnwindSafe] LeasedMap<K, V>;

    [T: RefUnwindSafe, K: Key] ReadLease<T, K>;
    [T: RefUnwindSafe, K: Key] Reading<T, K>;

    [K: Key, V: Send + Sync + RefUnwindSafe] Registry<K, V>;
    [K: Key, V: Send + Sync + RefUnwindSafe] Provider<K, V>;
    [K: Key, V: Send + Sync + RefUnwindSafe] Register<K, V>;
    [K: Key, V: Send + Sync + RefUnwindSafe] Registration<K, V>;
    [K: Key, V: Send + Sync + RefUnwindSafe] Find<K, V>;
    [K: Key, V: Send + Sync + RefUnwindSafe] FindOrRegister<K, V>;
    [K: Key, V: RefUnwindSafe] Entry<K, V>;
    [T: RefUnwindSafe] Changes<T>;

    [V: Send + Sync + RefUnwindSafe] Election<V>;
    [V: Send + Sync + RefUnwindSafe] Candidate<V>;
    [V: Send + Sync + RefUnwindSafe] Campaign<V>;
    [V: Send + Sync + RefUnwindSafe] FindLeader<V>;

    [] Shards;
    [] Member;
}
