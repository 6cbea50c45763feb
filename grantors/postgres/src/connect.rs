//! The way to leases in a database.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::marker::PhantomData;
use std::pin::Pin;
use std::thread;
use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::{Key, Leases, Reply};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{Config, NoTls, Socket};

use crate::claims::{self, Claims};
use crate::connection::Connection;
use crate::driver::exchange::Exchange;
use crate::driver::exit;
use crate::driver::worker::Worker;
use crate::error::{ConnectError, server};
use crate::leases::exchange;
use crate::link::{Address, Dial, dial};
use crate::schema::{DEFAULT, Schema};

/// Connects to a database, and returns leases that all programs share which do the same. Await the result, or call
/// [`wait`](Connect::wait) in a thread.
///
/// The URL has the form that all clients of PostgreSQL know, such as `postgres://user:password@host/database`. With
/// several hosts, the one is used that accepts writes. If a host or an address of its name is silent, the next one is
/// asked after a second at most.
///
/// The connection has a thread of its own, and needs no runtime of the program. It is made again if it is lost.
///
/// # Errors
///
/// [`ConnectError`], which says what to do.
///
/// # Example
///
/// ```no_run
/// use leasehold_postgres::connect;
/// use std::time::Duration;
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let leases = connect("postgres://app@localhost/app").migrate().await?;
/// let mut lease = leases.holder("worker 7", Duration::from_secs(30)).acquire("report").await?;
/// lease.renew()?;
/// # Ok(())
/// # }
/// ```
#[expect(clippy::missing_panics_doc, reason = "the default promise is long enough")]
pub fn connect(url: &str) -> Connect {
    // An @ in the password would make the rest of it a host, whose name errors show.
    let is_clear = !url.contains("://") || url.matches('@').count() < 2;
    let is_complete = |config: &Config| {
        let (hosts, ports) = (config.get_hosts().len(), config.get_ports().len());
        let addresses = config.get_hostaddrs().len();
        hosts > 0 && (ports <= 1 || ports == hosts) && (addresses == 0 || addresses == hosts)
    };
    let config = url.parse::<Config>().ok().filter(|config| is_clear && is_complete(config));
    Connect {
        config,
        dial: dial(NoTls),
        has_tls: false,
        schema: DEFAULT.into(),
        space: String::new(),
        timing: Timing::new(Duration::from_secs(10)).expect("10 s are long enough"),
        migrates: false,
        keys: PhantomData,
    }
}

/// The settings of a connection, which is made when this is awaited. [`connect`] returns it.
#[must_use = "the connection is made when this is awaited"]
pub struct Connect<K = String> {
    /// `None`: the URL is not valid.
    config: Option<Config>,
    dial: Dial,
    has_tls: bool,
    schema: String,
    space: String,
    timing: Timing,
    migrates: bool,
    keys: PhantomData<fn() -> K>,
}

impl<K: Key + fmt::Display> Connect<K> {
    /// Makes the tables first, if they are missing or older than this crate. Default: it does not, and the user of the
    /// database needs no right to do so.
    ///
    /// Leases that are held stay held. Several programs can do this at the same time. Programs with an older version of this
    /// crate go on, but cannot connect again if their connection is lost: replace them soon.
    pub fn migrate(self) -> Self {
        Self { migrates: true, ..self }
    }

    /// Sets the name space of the keys, one for each use of the same database. Default: the empty one.
    pub fn name_space(self, name: impl Into<String>) -> Self {
        Self { space: name.into(), ..self }
    }

    /// Sets the schema in which the tables are, of up to 63 letters, digits and `_`. Default: `leasehold`.
    pub fn schema(self, name: impl Into<String>) -> Self {
        Self { schema: name.into(), ..self }
    }

    /// Sets for how long the database keeps a lease after each renewal. If a program crashes, others wait for its
    /// leases for as long; a longer promise survives a longer outage of the database. Default: 10 s.
    pub fn timing(self, timing: Timing) -> Self {
        Self { timing, ..self }
    }

    /// Sets the connector for TLS, such as that of `tokio-postgres-rustls` or `postgres-native-tls`. Default: none, and
    /// the connection is not encrypted.
    pub fn tls<T>(self, connector: T) -> Self
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send + 'static,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        Self { dial: dial(connector), has_tls: true, ..self }
    }

    /// Sets the type of the keys. The database has their texts, so those of two keys must differ. Default: `String`.
    ///
    /// # Example
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let accounts = leasehold_postgres::connect("postgres://app@localhost/app").keys::<u64>().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn keys<L: Key + fmt::Display>(self) -> Connect<L> {
        let Self { config, dial, has_tls, schema, space, timing, migrates, .. } = self;
        Connect { config, dial, has_tls, schema, space, timing, migrates, keys: PhantomData }
    }

    /// Parks the thread until there is a connection, and returns the leases.
    ///
    /// # Errors
    ///
    /// [`ConnectError`], which says what to do.
    pub fn wait(self) -> Result<Leases<K>, ConnectError> {
        pollster::block_on(self.into_future())
    }

    /// Returns the connection without leases. `Leases::on` puts leases on it.
    ///
    /// # Errors
    ///
    /// [`ConnectError`], which says what to do.
    pub async fn connection(self) -> Result<Connection<K>, ConnectError> {
        self.open(|client, setting, batch| Box::pin(exchange(client, setting, batch))).await
    }

    async fn open(self, exchange: Exchange<K>) -> Result<Connection<K>, ConnectError> {
        let config = self.config.clone().ok_or(ConnectError::Url)?;
        let schema = Schema::new(&self.schema)?;
        if config.get_ssl_mode() == SslMode::Require && !self.has_tls {
            return Err(ConnectError::NoTls { server: server(&config) });
        }
        let (started, result) = oneshot::channel();
        let run = move || {
            let runtime = match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                // The sender is dropped, which the caller notices.
                Err(_) => return,
            };
            runtime.block_on(self.run(
                Address { config, dial: self.dial.clone(), schema },
                exchange,
                started,
            ));
        };
        let thread = thread::Builder::new().name("leasehold-postgres".into()).spawn(run);
        thread.map_err(|_| ConnectError::NoThread)?;
        result.await.unwrap_or(Err(ConnectError::NoThread))
    }

    /// Connects, returns the connection to the caller, and works for it.
    async fn run(
        &self,
        mut address: Address,
        exchange: Exchange<K>,
        started: oneshot::Sender<Result<Connection<K>, ConnectError>>,
    ) {
        if address.config.get_application_name().is_none() {
            address.config.application_name("leasehold");
        }
        if address.config.get_tcp_user_timeout().is_none() {
            // What is not received by then is sent again, and must not arrive after that.
            address.config.tcp_user_timeout(self.timing.attempt());
        }
        // The driver's default is longer than routers remember a silent connection.
        if address.config.get_keepalives_idle() == Duration::from_secs(7_200) {
            address.config.keepalives_idle(Duration::from_secs(60));
        }
        let (sender, events) = mpsc::unbounded_channel();
        let connection = Connection { events: sender.clone(), timing: self.timing };
        let starting = async {
            if self.migrates {
                address.migrate().await?;
            }
            let settings = (self.space.clone(), self.timing, exchange);
            Worker::start(address, settings, (sender, events)).await
        };
        match starting.await {
            Ok(worker) => {
                exit::wait_for_releases();
                // If the caller does not wait any more, the connection is dropped, and closes.
                let _ = started.send(Ok(connection));
                worker.run().await;
            }
            Err(error) => drop(started.send(Err(error))),
        }
    }
}

impl Connect {
    /// Returns a queue of items that several programs work on. Its [name space](Self::name_space) is its name.
    ///
    /// # Errors
    ///
    /// [`ConnectError`], which says what to do.
    ///
    /// # Example
    ///
    /// See [`claims`](crate::claims).
    pub fn claims(self) -> Reply<Result<Claims, ConnectError>> {
        Reply::new(async {
            let (schema, space) = (Schema::new(&self.schema)?, self.space.clone());
            let connection = self.keys().open(claims::exchange).await?;
            Ok(Claims::new(connection, schema, space))
        })
    }
}

impl<K: Key + fmt::Display> IntoFuture for Connect<K> {
    type Output = Result<Leases<K>, ConnectError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async { Ok(Leases::on(self.connection().await?)) })
    }
}

impl<K> fmt::Debug for Connect<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { schema, space, timing, migrates, .. } = self;
        let mut fields = f.debug_struct("Connect");
        fields.field("schema", schema).field("name_space", space).field("timing", timing);
        fields.field("migrates", migrates).finish_non_exhaustive()
    }
}
