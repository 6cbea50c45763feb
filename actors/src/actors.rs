//! The handle to a set of actors.

use std::borrow::Borrow;
use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::actor::{Actor, Handler};
use crate::call::Call;
use crate::error::{SendError, ShutdownError};
use crate::failure::Failure;
use crate::mailbox::Mailbox;
use crate::mailbox::envelope::{Envelope, Kind};
use crate::mailbox::inbox::StopResult;
use crate::set::Set;
use crate::stats::Stats;

/// A *set*: all actors of one type. Created by [`Actors::builder`].
///
/// Clones share the actors, and dropping the last one stops none. The [crate's manual](crate) has an example.
pub struct Actors<A: Actor> {
    pub(crate) set: Arc<Set<A>>,
}

impl<A: Actor> Actors<A> {
    /// Puts a message into the key's mailbox at once, and starts the actor if necessary. Await the result for the reply.
    ///
    /// If it is dropped instead, the message may or may not be handled. Use [`send`](Self::send) if you need no reply.
    pub fn call<Q, M>(&self, key: &Q, message: M) -> Call<M, A::Reply>
    where
        A: Handler<M, Key: Borrow<Q>>,
        Q: Hash + Eq + ToOwned<Owned: Into<A::Key>> + ?Sized,
        M: Send + 'static,
    {
        self.post_call(key, Kind::Call, message)
    }

    /// Sends a message like [`call`](Self::call), but fails with [`NotRunning`](crate::CallError::NotRunning) instead of
    /// starting the actor.
    ///
    /// Like any message, it restarts the idle timeout.
    pub fn call_if_running<Q, M>(&self, key: &Q, message: M) -> Call<M, A::Reply>
    where
        A: Handler<M, Key: Borrow<Q>>,
        Q: Hash + Eq + ToOwned<Owned: Into<A::Key>> + ?Sized,
        M: Send + 'static,
    {
        self.post_call(key, Kind::CallIfRunning, message)
    }

    fn post_call<Q, M>(&self, key: &Q, kind: Kind, message: M) -> Call<M, A::Reply>
    where
        A: Handler<M, Key: Borrow<Q>>,
        Q: Hash + Eq + ToOwned<Owned: Into<A::Key>> + ?Sized,
        M: Send + 'static,
    {
        let envelope = Envelope::new(kind, message);
        match self.set.post(key, kind, envelope.clone()) {
            Ok(mailbox) => Call::accepted(envelope, mailbox),
            Err(error) => Call::rejected(envelope, error),
        }
    }

    /// Puts a one-way message into the key's mailbox at once, from any thread, and starts the actor if necessary. The reply
    /// is dropped.
    ///
    /// If `start` fails, one-way messages wait in order until the newest has waited for an hour, or
    /// [less in a full set](crate::Builder::idle_timeout). A message that is dropped then, or in a shutdown, is
    /// [reported](crate::FailureKind::MessagesDropped) with its key, and counted in [`Stats::lost_messages`].
    ///
    /// A [distributed](crate::Builder::distributed) set starts no actor for a one-way message.
    ///
    /// # Errors
    ///
    /// `MailboxFull`, `TooManyActors`, `NotLocal` or `Closed`, with the message.
    #[expect(clippy::missing_panics_doc, reason = "a rejected envelope always has its message")]
    pub fn send<Q, M>(&self, key: &Q, message: M) -> Result<(), SendError<M>>
    where
        A: Handler<M, Key: Borrow<Q>>,
        Q: Hash + Eq + ToOwned<Owned: Into<A::Key>> + ?Sized,
        M: Send + 'static,
    {
        let envelope = Envelope::new(Kind::Send, message);
        let Err(error) = self.set.post(key, Kind::Send, envelope.clone()) else { return Ok(()) };
        let message = envelope.take_message().expect("the envelope is in no mailbox");
        Err(SendError::new(message, error))
    }

    /// Stops the key's instance after the messages that it has by now, and ends its timer. Later messages go to a successor.
    ///
    /// The request is made at once. Await the result to wait for `on_stop`, and to learn whether there was an instance. An
    /// actor stops itself with [`Context::stop`](crate::Context::stop).
    ///
    /// # Errors
    ///
    /// [`Failure`] if the instance failed instead. Its unread messages then go to a successor, which is not stopped. So does
    /// its timer, unless `on_stop` has begun.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the request.
    #[expect(clippy::missing_panics_doc, reason = "every request gets a result")]
    pub fn stop<Q: Hash + Eq + ?Sized>(
        &self,
        key: &Q,
    ) -> impl Future<Output = Result<bool, Failure<A::Key>>> + Send + use<A, Q>
    where
        A::Key: Borrow<Q>,
    {
        let requested = self.set.directory.get(key).and_then(|mailbox| {
            let result = self.request_stop(&mailbox)?;
            Some((mailbox.key.clone(), result))
        });
        async move {
            let Some((key, result)) = requested else { return Ok(false) };
            let result = result.await.expect("a mailbox settles all requests before its removal");
            result.map_err(|failure| failure.with_key(key))
        }
    }

    /// Returns `None` if the mailbox has been removed.
    fn request_stop(&self, mailbox: &Arc<Mailbox<A>>) -> Option<oneshot::Receiver<StopResult>> {
        let mut state = mailbox.state.lock();
        if state.is_removed {
            return None;
        }
        let result = state.inbox.request_stop();
        let action = state.wake_urgently(&self.set.watchdog);
        drop(state);
        self.set.perform(mailbox, action);
        Some(result)
    }

    /// Returns whether the key has an instance, including one that starts, stops or waits for a backoff.
    pub fn contains<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        A::Key: Borrow<Q>,
    {
        self.set.directory.get(key).is_some()
    }

    /// Returns the keys for which [`contains`](Self::contains) is true, in no particular order.
    pub fn keys(&self) -> Vec<A::Key> {
        self.set.directory.all().map(|mailbox| mailbox.key.clone()).collect()
    }

    /// Returns what the actors share.
    pub fn shared(&self) -> &A::Shared {
        &self.set.shared
    }

    /// Returns the metrics.
    pub fn stats(&self) -> Stats {
        self.set.stats()
    }

    /// Publishes the metrics to the recorder of the [`metrics`](https://docs.rs/metrics) crate, version 0.25. Call it on
    /// each scrape, or every few seconds.
    ///
    /// The names are `leasehold.actors.running` and so on, with the name of the set as the label `actors`. A new set of the
    /// same name continues the counters.
    #[cfg(feature = "metrics")]
    #[cfg_attr(docsrs, doc(cfg(feature = "metrics")))]
    pub fn report_metrics(&self) {
        // Take the snapshot under the lock, so that concurrent scrapes report each increment once.
        let mut reported = self.set.reported.lock();
        let stats = self.stats();
        crate::export::report(&self.set.settings.name, reported.replace(stats), stats);
    }

    /// Rejects new messages, also those between actors, and stops every instance.
    ///
    /// Unread messages are handled during the first half of `grace`. Then the rest are rejected, and each
    /// [`wait`](crate::Context::wait) outside `on_stop` times out. `on_stop` has until the end of `grace` instead of a term,
    /// and ends the timer. Instances that still run then are cancelled. A grace of over a year is cut to that.
    ///
    /// # Errors
    ///
    /// [`ShutdownError`], with the failures, and the lost one-way messages and timers, since the first call.
    ///
    /// # Cancel safety
    ///
    /// The first poll closes the set. If the future is then dropped, the instances still finish their messages and stop,
    /// but without a deadline.
    pub async fn shutdown(&self, grace: Duration) -> Result<(), ShutdownError<A::Key>> {
        self.set.shutdown(grace).await
    }
}

impl<A: Actor> Clone for Actors<A> {
    fn clone(&self) -> Self {
        Self { set: self.set.clone() }
    }
}

impl<A: Actor> fmt::Debug for Actors<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Actors")
            .field("name", &self.set.settings.name)
            .field("stats", &self.stats())
            .finish()
    }
}
