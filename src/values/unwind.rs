//! Leased maps and flights are [unwind safe](crate::sync::unwind) if the values that they share are.

use core::panic::RefUnwindSafe;

use super::flights::{Flights, Follower, Join, Leader};
use super::map::LeasedMap;
use crate::key::Key;
use crate::sync::unwind::unwind_safe;

unwind_safe! {
    [K: Key, T: RefUnwindSafe] Flights<K, T>;
    [K: Key, T: RefUnwindSafe] Join<K, T>;
    [K: Key, T: RefUnwindSafe] Leader<K, T>;
    [K: Key, T: RefUnwindSafe] Follower<K, T>;

    // An update that panics poisons its key. A read does not.
    [K: Key, V: RefUnwindSafe] LeasedMap<K, V>;
}
