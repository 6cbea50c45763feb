//! The handles of the patterns are [unwind safe](crate::sync::unwind) if the values that they share are.

use core::panic::RefUnwindSafe;

use super::changes::Changes;
use super::leadership::{Campaign, Candidate, Election, FindLeader};
use super::reads::{ReadLease, Reading};
use super::registry::{Entry, Find, FindOrRegister, Provider, Register, Registration, Registry};
use super::shards::{Member, Shards};
use crate::key::Key;
use crate::sync::unwind::unwind_safe;

unwind_safe! {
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
