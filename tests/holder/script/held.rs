//! One type for every kind of lease, and for the requests that return them.

use std::pin::Pin;

use leasehold::permits::{Mode, Permit, SharedLease};
use leasehold::{AcquireError, Holder, Key, Lease};

use super::{Kind, Limit, PERMITS};

pub(crate) enum Held<K: Key> {
    Plain(Lease<K>),
    Permit(Permit<K>),
    Shared(SharedLease<K>),
    Exclusive(Lease<K>),
}

/// Evaluates an expression for whichever kind of lease is held.
macro_rules! with_lease {
    ($held:expr, $lease:pat => $body:expr) => {
        match $held {
            Held::Plain($lease) | Held::Exclusive($lease) => $body,
            Held::Permit($lease) => $body,
            Held::Shared($lease) => $body,
        }
    };
}
pub(crate) use with_lease;

/// Evaluates an expression for a request of any kind, and the function that wraps its lease.
macro_rules! with_request {
    ($holder:ident, $key:ident, $kind:ident, $limit:ident, |$request:ident, $wrap:ident| $body:expr) => {{
        macro_rules! case {
            ($made:expr, $variant:path) => {{
                let $request = match ($made, $limit) {
                    (request, Limit::Unlimited) => request,
                    (request, Limit::IfFree) => request.if_free(),
                    (request, Limit::Timeout(limit)) => request.timeout(limit),
                    (request, Limit::MaxWaiters(limit)) => request.max_waiters(limit),
                };
                let $wrap = $variant;
                $body
            }};
        }
        match $kind {
            Kind::Plain => case!($holder.acquire($key), Held::Plain),
            Kind::Reacquire => case!($holder.reacquire($key), Held::Plain),
            Kind::Permit => case!($holder.permit($key, PERMITS), Held::Permit),
            Kind::Shared => case!($holder.as_rw().shared($key), Held::Shared),
            Kind::Exclusive => case!($holder.as_rw().exclusive($key), Held::Exclusive),
        }
    }};
}

pub(crate) type Granted<K> = Result<Vec<Held<K>>, AcquireError>;
pub(crate) type Asking<K> = Pin<Box<dyn Future<Output = Granted<K>>>>;

pub(crate) fn ask<K: Key>(holder: &Holder<K>, key: K, kind: Kind, limit: Limit) -> Asking<K> {
    with_request!(holder, key, kind, limit, |request, wrap| {
        Box::pin(async move { Ok(vec![wrap(request.await?)]) })
    })
}

pub(crate) fn block<K: Key>(holder: &Holder<K>, key: K, kind: Kind, limit: Limit) -> Granted<K> {
    with_request!(holder, key, kind, limit, |request, wrap| Ok(vec![wrap(request.wait()?)]))
}

pub(crate) fn ask_all<K: Key + Ord>(
    holder: &Holder<K>,
    keys: Vec<K>,
    kind: Kind,
    limit: Limit,
) -> Asking<K> {
    let (request, wrap): (_, fn(_) -> _) = match kind {
        Kind::Plain | Kind::Reacquire => (holder.acquire_all(keys), Held::Plain),
        _ => (holder.as_rw().exclusive_all(keys), Held::Exclusive),
    };
    let request = match limit {
        Limit::Unlimited => request,
        Limit::IfFree => request.timeout(std::time::Duration::ZERO),
        Limit::Timeout(limit) => request.timeout(limit),
        Limit::MaxWaiters(limit) => request.max_waiters(limit),
    };
    Box::pin(async move { Ok(request.await?.into_iter().map(wrap).collect()) })
}

impl<K: Key> Held<K> {
    pub(crate) fn as_lease(&self) -> &Lease<K> {
        match self {
            Self::Plain(lease) | Self::Exclusive(lease) => lease,
            Self::Permit(permit) => permit.as_lease(),
            Self::Shared(shared) => shared.as_lease(),
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        match self {
            Self::Plain(_) => Mode::Plain,
            Self::Permit(permit) => Mode::Permit { slot: permit.slot() },
            Self::Shared(_) => Mode::Shared,
            Self::Exclusive(_) => Mode::Exclusive,
        }
    }
}
