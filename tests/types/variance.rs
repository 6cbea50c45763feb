//! The coercions and drop orders that programs may rely on.

use leasehold::lock::{Guard, LimitedRequest, Request};
use leasehold::{KeyedLock, flights, reads, registry, runner};

type Requests<'a> = (Request<'a, Guard>, LimitedRequest<'a, Guard>, flights::Run<'a, String, ()>);
type Values<V> = (reads::Reading<V>, registry::Entry<String, V>, runner::Job<V>);

fn requests_are_covariant_in_their_lifetime<'a>(requests: Requests<'static>) -> Requests<'a> {
    requests
}

fn read_only_handles_are_covariant_in_their_value<'a>(
    values: Values<&'static str>,
) -> Values<&'a str> {
    values
}

fn a_request_may_be_dropped_after_its_lock() {
    let mut requests = Vec::new();
    let lock: KeyedLock = KeyedLock::new();
    for key in ["a", "b"] {
        requests.push(lock.lock(key));
    }
}
