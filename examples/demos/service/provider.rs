//! A stand-in for a remote service, such as a bank or a mail server.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc, oneshot};
use tokio::time::{error::Elapsed, timeout};

/// The size of a provider's connection pool.
pub(crate) const CONNECTIONS: usize = 64;

/// Well below `Config::payment_timeout`, so that a payment that gets a connection has time to use it.
const POOL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct Provider {
    calls: mpsc::Sender<Call>,
    pool: Arc<Semaphore>,
    /// The longest wait for a connection.
    pub(crate) pool_timeout: Duration,
}

/// A connection from a provider's pool.
pub(crate) struct Connection<'a> {
    calls: &'a mpsc::Sender<Call>,
    _permit: SemaphorePermit<'a>,
}

#[derive(Debug)]
pub(crate) enum ProviderError {
    /// A later call may succeed.
    Unavailable,
    /// The same call will always fail.
    Rejected,
}

/// A call that has reached a provider. Its caller waits until it gets a response, and panics if this is dropped first.
pub(crate) struct Call {
    pub(crate) key: String,
    pub(crate) text: String,
    response: oneshot::Sender<Result<String, ProviderError>>,
}

/// The calls of a provider, in their order of arrival.
pub(crate) struct Calls(mpsc::Receiver<Call>);

impl Provider {
    /// Returns a provider and its calls. Whoever has those decides when and how each call ends.
    pub(crate) fn scripted() -> (Self, Calls) {
        let (calls, receiver) = mpsc::channel(CONNECTIONS);
        let pool = Arc::new(Semaphore::new(CONNECTIONS));
        (Self { calls, pool, pool_timeout: POOL_TIMEOUT }, Calls(receiver))
    }

    /// Returns a provider that prints each call, and responds with its number.
    pub(crate) fn printing(name: &'static str) -> Self {
        let (provider, mut calls) = Self::scripted();
        tokio::spawn(async move {
            let mut number = 0_u64;
            while let Some(call) = calls.try_next().await {
                number += 1;
                println!("{name}: {} for {}", call.text, call.key);
                call.succeed(&format!("confirmation {number}"));
            }
        });
        provider
    }

    /// Waits for a free connection, and fails after the pool's timeout.
    pub(crate) async fn connect(&self) -> Result<Connection<'_>, Elapsed> {
        let permit = timeout(self.pool_timeout, self.pool.acquire()).await?;
        Ok(Connection { calls: &self.calls, _permit: permit.expect("the pool is never closed") })
    }
}

impl Connection<'_> {
    /// Sends a request. A real provider would use `key` to recognise a repeated one.
    pub(crate) async fn call(self, key: &str, text: &str) -> Result<String, ProviderError> {
        let (response, responded) = oneshot::channel();
        let call = Call { key: key.to_owned(), text: text.to_owned(), response };
        self.calls.send(call).await.map_err(|_| ProviderError::Unavailable)?;
        responded.await.expect("a check makes this caller panic")
    }
}

impl Calls {
    pub(crate) async fn next(&mut self) -> Call {
        self.try_next().await.expect("the provider exists")
    }

    /// Returns `None` once the provider has been dropped.
    pub(crate) async fn try_next(&mut self) -> Option<Call> {
        self.0.recv().await
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Call {
    pub(crate) fn succeed(self, text: &str) {
        _ = self.response.send(Ok(text.to_owned())); // The caller may have gone.
    }

    pub(crate) fn fail(self, error: ProviderError) {
        _ = self.response.send(Err(error));
    }

    /// Waits until the caller has been cancelled.
    pub(crate) async fn cancelled(mut self) {
        self.response.closed().await;
    }
}

impl fmt::Display for ProviderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unavailable => "the provider is unavailable",
            Self::Rejected => "the provider has rejected the request",
        })
    }
}

impl Error for ProviderError {}
