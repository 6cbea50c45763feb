//! Backends for distributed leases: the [`Grantor`] trait and its contract.
//!
//! To use a backend, replace `Leases::new()` with `Leases::on(grantor)`: see [distributed
//! leases](crate::docs::distributed). To write one, follow [implementing a backend](crate::docs::grantors) and test it
//! with [`testing::conformance`](crate::testing::conformance). A *promise* is the server-side TTL of a grant.
//!
//! # Responsibilities
//!
//! | The client (`Leases`) | The grantor |
//! |---|---|
//! | sends each request, and retries if there is no response | responds to each request, or drops it |
//! | renews each grant after a third of its promise | keeps each promise |
//! | ends a lease early if there is no response | errs towards granting a resource again late |
//! | handles local queues, heartbeats, waits and causes | keeps one queue per resource |
//!
//! # The rules
//!
//! 1. **`submit` does not block.** Respond by calling a method on the [`Request`], immediately or later from any thread.
//! 2. **No response means "unknown".** A dropped request is retried with the same id. Drop a request if the connection
//!    is lost, the outcome is unclear, or you do not know its kind. Never guess.
//! 3. **Requests are idempotent.** A retried id finds its own grant, with the same token or a larger one. If it is
//!    still waiting, it keeps its place in the queue, and the newest message gets the response.
//! 4. **Tokens increase** with each grant of a resource, even across restarts and expiries.
//! 5. **Waiters are served in FIFO order.** They stay queued at the grantor until they are granted or released, or
//!    their process has gone silent. Drop the waiters of a silent process if you can: otherwise each is granted the
//!    resource in its turn, and blocks it for a promise.
//! 6. **A promise is kept.** Do not grant the resource to another request until the latest promise has elapsed or the
//!    holder has released it. A revocation does not shorten a promise: reject renewals, and wait.
//! 7. **A release affects only its own id**, whether granted or waiting. A second release does nothing, and a late
//!    renewal does not revive the grant.
//! 8. **A grant expires by its own promise**, not by the settings of the process that checks it.
//!
//! If an [`Ask`] has to wait, call [`queued`](Ask::queued) for the metrics, and [`sending`](Ask::sending) before each
//! statement that might grant it.
//!
//! A process is *silent* once your own heartbeat or poll for it has been missing for a promise. If you have none, use
//! the retries: a client repeats a waiting [`Ask`] once per promise, so allow two. A dropped waiter that returns joins
//! the end of the queue.
//!
//! # Values and listing
//!
//! Leader election, registries and shards need two more rules. A grantor with text keys opts in with
//! [`Grantor::lists`]; other grantors never receive a value or a [`List`].
//!
//! 9. **A value lives and ends with its grant.** Store [`Ask::value`] atomically with the grant, and [`Renew::value`]
//!    before responding, even during the grace of a revocation. The highest version wins.
//! 10. **A listing is one linearizable snapshot** of the live grants under a prefix. It reflects every response that
//!     any process received before the request was sent, so never serve it from a cache or an asynchronous replica.
//!
//! [`Leases::list`](crate::Leases::list) needs these rules too. You need no change log, as clients poll.
//!
//! # Pools
//!
//! Permits and shared leases are grants on the *slots* of a pool, and an exclusive lease is a grant on its *gate*. By
//! default a client takes the gate and then a slot, one request at a time. A grantor that opts in with
//! [`Grantor::pools`] gets one [`Ask`] for the gate's key with an [`Ask::pool`] instead, and grants a burst at once.
//!
//! 11. **A pool's request is granted atomically, in the order of the gate's queue.** A permit or reader gets a free slot
//!     while the gate is free, and may pass earlier requests with the same [`Pool`] if it leaves a slot for each. A
//!     writer gets the gate while all slots are free. A permit that does not queue needs only a slot.
//! 12. **The gate and the slots are ordinary resources**, so clients without the capability share the pool. Tokens
//!     rise over the whole pool. A release of the gate's key also ends a slot that was granted to its id.
//!
//! `Store::connect(..).extended()` in [`testing::store`](crate::testing::store) follows both rules. Without them, each
//! request takes the gate, then a slot, and releases the gate:
//!
//! - An uncontended request takes two round trips, and two more if the first slot that it tries is held. A writer acquires
//!   and releases all 64 reader slots, in batches.
//! - Requests that arrive within a round trip are unordered. One that hangs at the gate delays the others for up to 1.6
//!   terms.
//! - With `shared` or `exclusive`, `if_free` can fail while another reader is passing the gate.
//!
//! # Pins
//!
//! A [takeover](Ask::takes_over) does not wait for the promise, so a holder that is cut off finds its lease valid for a
//! while. Tokens fence its writes, but nothing fences its reads. So a holder *pins* a grant before it serves a [read
//! lease](crate::reads) under it. A grantor opts in with [`Grantor::pins`]. Clients ask no other grantor for a takeover, so
//! there [`reacquire`](crate::Holder::reacquire) waits as `acquire` does.
//!
//! 13. **A pinned grant is never taken over.** Store [`Ask::pins`] atomically with the grant, and [`Renew::pins`] before
//!     responding. The pin ends with the grant. A takeover that queues revokes a pinned grant with no grace period, and
//!     waits at the front of the queue. One that does not queue is rejected, and changes nothing.
//!
//! # Time
//!
//! A grantor responds with a duration, not a deadline, because the clocks of two machines differ. The holder counts
//! from when it sent the request, and the service from when the request arrived, which is later. So a holder never
//! overestimates its time, provided that its clock keeps running while the process or machine is paused. If it does
//! not, a [fence](crate::Fence) rejects its writes once a successor has presented its token. [`Timing`] subtracts a
//! safety margin from the promise.
//!
//! Respond with [`Timing::keeps`], the promise minus that margin. If the service imposes its own TTL (etcd's minimum is
//! about two seconds), respond with that minus the margin.
//!
//! # Storage
//!
//! For each resource, store the grant's id, holder name, token, expiry, pin and revocation flag in one atomically updated
//! record. Namespace the keys if applications share the service.
//!
//! - **Use the server's clock** for expiry, never a client's.
//! - **Store the expiry with the grant.** A statement that waited for a lock can see a stale session row and evict a live
//!   holder. If you need a session row, lock it too.
//! - **Draw the token after locking the record.** In PostgreSQL, use `ON CONFLICT DO UPDATE SET token = nextval(…)`.
//!   `excluded.token` is drawn before the lock wait, so a later grant could get a smaller token.
//! - **Keep a resource's last token** until every statement that could have seen it has finished.
//! - **Order waiters** globally, or at least fairly. Notifications can be lost, so keep polling and use them only to reduce
//!   latency.
//!
//! # Revocation
//!
//! Never shorten a promise, because the holder may not find out. The grace period begins with the first renewal after the
//! revocation. Respond to renewals during it with [`draining(left, timing.keeps())`](Renew::draining), and reserve the
//! resource for another promise, at most until the grace ends plus the margin.
//!
//! To notify the holder sooner, wake [`Ask::notice`]. Take that waker before responding `granted`, since the holder may run
//! immediately.
//!
//! # Batching and sessions
//!
//! Renewals that are due together arrive together. Drain your inbox and send them in one statement, sorted by key to avoid
//! deadlocks between processes.
//!
//! With a session-based service you can respond `kept` immediately, with the session's TTL minus the margin and the time
//! since it was last confirmed. This is safe only if the service never ends a confirmed session early.
//!
//! **With etcd, do not rely on one keepalive session per process.** An etcd leader that resumes from a pause longer than
//! the TTL can revoke freshly renewed leases. Move the keys to a new etcd lease at each renewal instead.

pub(crate) mod error;
mod listed;
pub(crate) mod message;
mod pool;
mod request;
mod timing;

pub use error::{ListError, OpenError};
pub use listed::Listed;
pub use message::RequestId;
pub use pool::Pool;
pub use request::{Ask, Find, List, Release, Renew, Request, Revoke};
pub use timing::{Timing, TimingError};

pub use crate::payload::Payload;

/// A connection to a service that grants leases to several processes. It must follow the [rules](self#the-rules).
///
/// Pass it to [`Leases::on`](crate::Leases::on).
///
/// A grantor may be dropped on any thread, including one that it spawned, so its `Drop` must not join the current
/// thread.
///
/// # Example
///
/// A grantor that forwards all requests to a thread that owns the connection:
///
/// ```
/// use leasehold::grantor::{Grantor, Request, Timing};
/// use std::sync::mpsc::{Receiver, Sender, channel};
/// use std::time::Duration;
///
/// struct Connection {
///     requests: Sender<Request<String>>,
///     timing: Timing,
/// }
///
/// impl Grantor<String> for Connection {
///     fn submit(&self, request: Request<String>) {
///         // If the thread is gone, the request is dropped: that means "unknown".
///         let _ = self.requests.send(request);
///     }
///
///     fn timing(&self) -> Timing {
///         self.timing
///     }
/// }
///
/// fn run(requests: Receiver<Request<String>>) {
///     while let Ok(first) = requests.recv() {
///         // One statement for all that have arrived: a database renews hundreds of rows as quickly as one.
///         let batch: Vec<_> = std::iter::once(first).chain(requests.try_iter()).collect();
///         # drop(batch);
///     }
/// }
///
/// let (requests, inbox) = channel();
/// std::thread::spawn(move || run(inbox));
/// let connection = Connection { requests, timing: Timing::new(Duration::from_secs(10))? };
/// # let _ = leasehold::Leases::on(connection);
/// # Ok::<(), leasehold::grantor::TimingError>(())
/// ```
#[doc(alias("backend"))]
pub trait Grantor<K>: Send + Sync + 'static {
    /// Accepts a request without blocking. Respond through the request's methods, before this returns or later from any
    /// thread.
    ///
    /// This can be called from any thread, and reentrantly from within a response.
    fn submit(&self, request: Request<K>);

    /// Returns the settings of the connection.
    fn timing(&self) -> Timing;

    /// Returns the text under which a key is stored. Default: `None`.
    ///
    /// [Permits and shared leases](crate::permits) derive their keys from it, unless `K` is `String`. A grantor that
    /// implements this must honour [`Request::stored_key`]. One that wraps another should forward it.
    fn key_text(&self, _key: &K) -> Option<String> {
        None
    }

    /// Returns whether the grantor supports [values and listing](self#values-and-listing). Default: `false`.
    ///
    /// A grantor that wraps another one should forward this.
    fn lists(&self) -> bool {
        false
    }

    /// Returns whether the grantor supports [pools](self#pools). Default: `false`.
    ///
    /// A grantor that wraps another one should forward this.
    fn pools(&self) -> bool {
        false
    }

    /// Returns whether the grantor supports [pins](self#pins), which takeovers need. Default: `false`.
    ///
    /// A grantor that wraps another one should forward this.
    fn pins(&self) -> bool {
        false
    }

    /// Returns where within its service the grantor stores leases, such as a database schema. Default: `None`.
    ///
    /// [`Lease::store_name`](crate::Lease::store_name) passes it on, so that a backend can find a lease's row from
    /// another connection. A grantor that wraps another one should forward this.
    fn store_name(&self) -> Option<&str> {
        None
    }
}
