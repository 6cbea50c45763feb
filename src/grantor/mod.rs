//! Leases that several processes share: the contract between a program and the service that grants its leases, such as
//! a database.
//!
//! Users write `Leases::on(grantor)` in place of `Leases::new()`, and nothing else changes. This module is for authors
//! of a [`Grantor`]. [Writing a grantor](crate::docs::grantors) is the guide, and
//! [`testing::conformance`](crate::testing::conformance) checks the result.
//!
//! # Who does what
//!
//! | the leases of the process | the grantor |
//! |---|---|
//! | send a message for each request, and repeat it if there is no answer | answers each message, or drops it |
//! | renew each grant at a third of what was promised | keeps each promise |
//! | let a lease end early if there is no answer | grants a resource again late |
//! | look after queues, steps, waits and causes | has one queue for each resource |
//!
//! # The rules
//!
//! 1. **`submit` does not block.** It answers at once, or later from any thread.
//! 2. **No answer means "unknown".** A request that is dropped is repeated with the same id. Drop it if the connection
//!    is lost, or if your service gave no clear answer. Never guess.
//! 3. **A repeated id finds its own grant**, with the same token or a larger one. While it waits, it keeps its place,
//!    and the newest message gets the answer.
//! 4. **Tokens rise** with each grant of a resource, over restarts and expired grants too.
//! 5. **Requests that wait are granted in their order.** They stay with the grantor until they are granted or released.
//! 6. **A promise is kept.** No other request is granted the resource before the time that was promised last is over,
//!    unless the holder has released it. A revocation does not shorten a promise: the grantor refuses to renew, and
//!    waits.
//! 7. **A release ends only what has its id**, whether that was granted or waits. A second release does nothing, and a
//!    late renewal does not bring the grant back.
//! 8. **A grant expires by its own promise**, and not by the settings of the process that looks.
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
//! # Time
//!
//! A grantor says for how long a grant is kept, and not until when: clocks of two machines differ. The holder counts
//! from the moment at which the request was sent, and the service from the moment at which it arrived, which is later.
//! So no holder believes that it has more time than it was given, if its clock goes on while the process or the machine
//! is paused; otherwise a [fence](crate::Fence) rejects its writes once a successor has presented its token. [`Timing`]
//! has the settings, and takes a margin off the promise.

mod listed;
pub(crate) mod message;
mod pool;
mod request;
mod timing;

pub use listed::{Listed, Payload};
pub use message::RequestId;
pub use pool::Pool;
pub use request::{Ask, Find, List, Release, Renew, Request, Revoke};
pub use timing::{Timing, TimingError};

/// Grants leases to the processes that are connected to it. See the [rules](self#the-rules).
///
/// [`Leases::on`](crate::Leases::on) makes leases of it.
///
/// The last reference to a grantor may be dropped on any thread, also on one of its own. That thread cannot wait for
/// itself.
///
/// # Example
///
/// A grantor that passes all requests on to a thread, which has the connection:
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
    /// Takes a request, and does not block. The answer is given by the request's own methods, before this returns or
    /// later, on any thread.
    ///
    /// It may be called by any thread, and again while a request is answered.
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

    /// Returns where within its service the grantor stores leases, such as a database schema. Default: `None`.
    ///
    /// [`Lease::store_name`](crate::Lease::store_name) passes it on, so that a backend can find a lease's row from
    /// another connection. A grantor that wraps another one should forward this.
    fn store_name(&self) -> Option<&str> {
        None
    }
}
