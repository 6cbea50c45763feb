//! Opens connections to the database: `conninfo` parses, `settings` applies the defaults, and `login` and `tls` connect.

mod conninfo;
mod dial;
mod login;
mod settings;
#[cfg(any(feature = "rustls", feature = "native-tls"))]
mod tls;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::{Either, pending, select, try_join};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_postgres::{AsyncMessage, Client, Error};

use self::dial::LoggedIn;
pub(crate) use self::dial::{Dial, dial};
use self::login::Login;
pub(crate) use self::settings::Settings;
use crate::error::ConnectError;
use crate::logging::warn_always;
use crate::migration::{self, Installed};
use crate::schema::Schema;

/// The SQLSTATE of the warning with which `bury_lost` reports a burial.
const BURIAL: &str = "LH003";

/// What a connection reports by itself.
pub(crate) enum News {
    /// A notification, with the id of a grant or of a request that waits.
    Notification(String),
    /// The connection with this number is lost.
    Lost(u64),
}

/// Receives the [`News`] of a connection.
pub(crate) type Listener = Arc<dyn Fn(News) + Send + Sync>;

/// A connection that was opened, and has the right tables. Its drop closes it.
pub(crate) struct Link {
    pub(crate) client: Client,
    pub(crate) number: u64,
    /// The server reports when a resource is free.
    pub(crate) is_notified: bool,
    pub(crate) installed: Installed,
    /// How long a trivial query took when the connection was opened.
    pub(crate) latency: Duration,
    driver: AbortHandle,
}

impl Link {
    fn new((client, mut messages): LoggedIn, number: u64, report: Listener) -> Self {
        let driver = tokio::spawn(async move {
            while let Some(Ok(message)) = messages.next().await {
                match message {
                    AsyncMessage::Notification(notification) => {
                        report(News::Notification(notification.payload().into()));
                    }
                    AsyncMessage::Notice(notice) if notice.code().code() == BURIAL => {
                        warn_always(notice.message(), || ());
                    }
                    _ => {}
                }
            }
            report(News::Lost(number));
        });
        let driver = driver.abort_handle();
        let (installed, latency) = Default::default();
        Self { client, number, is_notified: false, installed, latency, driver }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Opens a session for the user's own statements. A task on the current runtime drives it until the client is dropped.
pub(crate) async fn open_client(
    settings: Settings,
    connector: Option<Dial>,
) -> Result<Client, ConnectError> {
    let (client, mut messages) = Arc::new(Login { settings, connector }).run(None).await?;
    tokio::spawn(async move { while let Some(Ok(_)) = messages.next().await {} });
    Ok(client)
}

/// Where to connect to, and how.
pub(crate) struct Address {
    pub(crate) schema: Schema,
    login: Arc<Login>,
    /// At most one login that has outlasted its attempt to reconnect, and continues in the background.
    slow_login: JoinSet<Result<LoggedIn, ConnectError>>,
    /// The last connection went through a pooler.
    is_pooled: bool,
}

impl Address {
    /// `attempt` is the time after which an unanswered request is sent again.
    pub(crate) fn new(
        mut settings: Settings,
        connector: Option<Dial>,
        schema: Schema,
        attempt: Duration,
    ) -> Self {
        if settings.config.get_tcp_user_timeout().is_none() {
            // What is not received by then is sent again, and must not arrive after that.
            settings.config.tcp_user_timeout(attempt);
        }
        Self {
            schema,
            login: Arc::new(Login { settings, connector }),
            slow_login: JoinSet::new(),
            is_pooled: false,
        }
    }

    /// Returns the same address for another connection, which reconnects independently.
    pub(crate) fn fork(&self) -> Self {
        Self {
            schema: self.schema.clone(),
            login: self.login.clone(),
            slow_login: JoinSet::new(),
            is_pooled: self.is_pooled,
        }
    }

    /// Opens a connection. A caller that will try again sets a `limit` for each step. The default is `connect_timeout`.
    pub(crate) async fn open(
        &mut self,
        number: u64,
        limit: Option<Duration>,
        listener: Listener,
    ) -> Result<Link, ConnectError> {
        let logged_in = match limit {
            Some(limit) => self.log_in_again(limit).await?,
            None => self.login.clone().run(None).await?,
        };
        let limit = limit.unwrap_or(self.login.settings.timeout);
        let mut link = Link::new(logged_in, number, listener);
        // A migration can commit between the two queries, and a second read then finds its result.
        for _ in 0..2 {
            let query = self.answer(limit, Installed::query(&link.client, &self.schema)).await?;
            link.installed = self.answer(limit, Installed::read(&link.client, &query)).await?;
            if !link.installed.is_torn() {
                break;
            }
        }
        link.installed.check(&self.schema)?;
        // Behind a pooler, the session that listens would be another one than that of the next statement.
        let is_direct = "SELECT WHERE current_setting('leasehold.direct', true) = 'on'";
        let began = Instant::now();
        let rows = self.answer(limit, link.client.query_typed(is_direct, &[])).await?;
        link.latency = began.elapsed();
        self.is_pooled = rows.is_empty();
        if self.is_pooled {
            // A pooler in statement mode closes the connection at BEGIN, with an error that names the mode.
            let transaction =
                try_join(link.client.batch_execute("BEGIN"), link.client.batch_execute("COMMIT"));
            self.answer(limit, transaction).await?;
        } else {
            let listen = self.schema.fill("LISTEN {schema}");
            self.answer(limit, link.client.batch_execute(&listen)).await?;
            link.is_notified = true;
        }
        Ok(link)
    }

    /// Logs in, or fails after `limit`.
    ///
    /// A login without a response is either slow, and needs all of `connect_timeout`, or lost, and must be replaced
    /// before the leases run out. The two look alike, so the oldest login continues while later calls try new ones.
    async fn log_in_again(&mut self, limit: Duration) -> Result<LoggedIn, ConnectError> {
        let mut oldest = std::mem::take(&mut self.slow_login);
        let login = self.login.clone().run(Some(limit));
        let new = if oldest.is_empty() {
            oldest.spawn(login);
            Either::Left(pending())
        } else {
            Either::Right(login)
        };
        let opened = match timeout(limit, select(pin!(oldest.join_next()), pin!(new))).await {
            Ok(Either::Left((Some(Ok(opened)), _)) | Either::Right((opened, _))) => opened,
            // Timed out, or the user's connector has panicked.
            _ => Err(self.silent(limit)),
        };
        if opened.is_err() {
            self.slow_login = oldest;
        }
        opened
    }

    /// Returns the error for a server that has not answered in time. A login ends with a query, so it too waits for a pool.
    fn silent(&self, limit: Duration) -> ConnectError {
        let server = self.login.settings.servers();
        if self.is_pooled {
            ConnectError::silent_pool(server, limit)
        } else {
            ConnectError::silent(server, limit)
        }
    }

    /// Returns the answer of the server, or why there is none.
    async fn answer<T>(
        &self,
        limit: Duration,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, ConnectError> {
        let server = || self.login.settings.servers();
        let answer = timeout(limit, answer).await.map_err(|_| self.silent(limit));
        answer?.map_err(|error| ConnectError::of(&error, server(), self.schema.name()))
    }

    /// Makes the tables, unless they are there and have the right version.
    pub(crate) async fn migrate(&self) -> Result<(), ConnectError> {
        let link = Link::new(self.login.clone().run(None).await?, 0, Arc::new(drop));
        let limit = migration::RESPONSE_TIMEOUT;
        let result = timeout(limit, migration::run(&link.client, &self.schema)).await;
        result.map_err(|_| self.silent(limit))?.map_err(|error| {
            ConnectError::of_migration(&error, self.login.settings.servers(), self.schema.name())
        })
    }
}
