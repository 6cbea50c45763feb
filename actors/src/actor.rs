//! The traits that a user implements.

use std::fmt::Debug;

use leasehold::Key;

use crate::context::Context;
use crate::failure::Fatal;

/// The state of one key. A running actor is an *instance*, and holds the lease on its key.
///
/// An instance runs one *step* at a time: [`start`](Self::start), [`Handler::handle`], [`on_timer`](Self::on_timer) or
/// [`on_stop`](Self::on_stop). Each step has one term, apart from its time in [`Context::wait`]. If it takes longer,
/// panics or returns an error, the instance ends with a [`Failure`](crate::Failure), and its unread messages and its timer
/// go to a successor.
///
/// Revoking the lease is a failure too, so it skips `on_stop`. Use [`Actors::stop`](crate::Actors::stop) instead.
///
/// Destructors must not block. An idle instance that loses its lease is dropped by the task that detects the hangs of
/// the whole set.
///
/// # Example
///
/// This actor saves behind its replies:
///
/// ```
/// use leasehold_actors::{Actor, Context, Fatal, Handler, StopReason, Token};
/// use std::time::Duration;
/// # struct Store;
/// # impl Store {
/// #     async fn load(&self, _: &str, _: Token) -> Result<String, Fatal> { Ok(String::new()) }
/// #     async fn save(&self, _: &str, _: Token, _: &str) -> Result<(), Fatal> { Ok(()) }
/// # }
///
/// struct Document(String);
///
/// impl Actor for Document {
///     type Key = String;
///     type Shared = Store;
///
///     async fn start(cx: &Context<Self>) -> Result<Self, Fatal> {
///         Ok(Self(cx.shared().load(cx.key(), cx.token()).await?))
///     }
///
///     async fn on_timer(&mut self, cx: &Context<Self>) -> Result<(), Fatal> {
///         cx.shared().save(cx.key(), cx.token(), &self.0).await
///     }
///
///     async fn on_stop(mut self, cx: &Context<Self>, _: StopReason) -> Result<(), Fatal> {
///         self.on_timer(cx).await
///     }
/// }
///
/// impl Handler<char> for Document {
///     type Reply = ();
///
///     async fn handle(&mut self, cx: &Context<Self>, typed: char) -> Result<(), Fatal> {
///         self.0.push(typed);
///         cx.set_timer_if_sooner(Duration::from_secs(3));
///         Ok(())
///     }
/// }
/// ```
pub trait Actor: Sized + Send + 'static {
    /// Identifies an actor, also in the log.
    type Key: Key + Debug;
    /// What all actors of a set share, such as a connection pool.
    type Shared: Send + Sync + 'static;

    /// Loads the state of `cx.key()`.
    ///
    /// # Errors
    ///
    /// An error fails the calls that wait for this instance, and the next call tries again at once. For one-way messages and
    /// a timer, `start` is retried with a backoff of up to ten seconds.
    fn start(cx: &Context<Self>) -> impl Future<Output = Result<Self, Fatal>> + Send;

    /// Runs when the [timer](Context::set_timer) is due. It waits for at most one further message.
    ///
    /// # Errors
    ///
    /// An error ends the instance without `on_stop`. A successor runs this again after a backoff, for up to an hour.
    fn on_timer(&mut self, _cx: &Context<Self>) -> impl Future<Output = Result<(), Fatal>> + Send {
        async { Ok(()) }
    }

    /// Runs last, and before a successor starts. It does not run after a [`Failure`](crate::Failure).
    ///
    /// In a shutdown, it has the rest of the grace period instead of a term.
    ///
    /// # Errors
    ///
    /// An error is reported as a failure.
    fn on_stop(
        self,
        _cx: &Context<Self>,
        _reason: StopReason,
    ) -> impl Future<Output = Result<(), Fatal>> + Send {
        async { Ok(()) }
    }
}

/// Handles one type of message. An actor can implement this for any number of types.
pub trait Handler<M: Send + 'static>: Actor {
    /// What the caller receives, including business errors.
    type Reply: Send + 'static;

    /// Handles a message. Once begun, this continues even if the caller leaves.
    ///
    /// A call runs in the `tracing` span of its caller. A one-way message runs in a span `send`, which follows from its
    /// sender's.
    ///
    /// # Errors
    ///
    /// An error ends the instance without `on_stop`, and the caller gets [`Failed`](crate::CallError::Failed).
    fn handle(
        &mut self,
        cx: &Context<Self>,
        message: M,
    ) -> impl Future<Output = Result<Self::Reply, Fatal>> + Send;
}

/// Why an instance stops. Passed to [`Actor::on_stop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// It has no timer, and has had no message for the idle timeout.
    Idle,
    /// It was idle, and another key needs its slot.
    Evicted,
    /// [`Context::stop`] or [`Actors::stop`](crate::Actors::stop) was called.
    Requested,
    /// The set is shutting down.
    Shutdown,
}
