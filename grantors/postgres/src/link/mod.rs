//! One connection to the database.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::net::lookup_host;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{AsyncMessage, Client, Config, Error, Socket};

use crate::error::ConnectError;
use crate::migration::{self, Installed};
use crate::schema::Schema;

/// What a connection reports by itself.
pub(crate) enum News {
    /// A notification, with the id of a grant or of a request that waits.
    Notification(String),
    /// The connection with this number is lost.
    Lost(u64),
}

type Report = Box<dyn Fn(News) + Send>;
type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;
type Dialling = Pin<Box<dyn Future<Output = Result<(Client, Driver), Error>> + Send>>;

/// Opens a connection with the user's kind of TLS, whose types it hides.
pub(crate) type Dial = Arc<dyn Fn(Config, u64, Report) -> Dialling + Send + Sync>;

pub(crate) fn dial<T>(tls: T) -> Dial
where
    T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
    T::Stream: Send + 'static,
    T::TlsConnect: Send,
    <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
{
    Arc::new(move |config, number, report| {
        let tls = tls.clone();
        Box::pin(async move {
            let (client, mut connection) = config.connect(tls).await?;
            let driver = async move {
                while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                    if let AsyncMessage::Notification(notification) = message {
                        report(News::Notification(notification.payload().into()));
                    }
                }
                report(News::Lost(number));
            };
            Ok((client, Box::pin(driver) as Driver))
        })
    })
}

/// Where to connect to, and how.
pub(crate) struct Address {
    pub(crate) config: Config,
    pub(crate) dial: Dial,
    pub(crate) schema: Schema,
}

/// A connection that was opened, and has the right tables. Its drop closes it.
pub(crate) struct Link {
    pub(crate) client: Client,
    pub(crate) number: u64,
    /// The server reports when a resource is free.
    pub(crate) is_notified: bool,
    pub(crate) installed: Installed,
    driver: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// The time to connect, if the URL does not set it.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a host may be silent before the next one is asked, too.
const TURN: Duration = Duration::from_secs(1);
/// Says that the session is this client's own. A pooler refuses the parameter, or ignores it.
const IS_DIRECT: &str = "-c leasehold.direct=on";

impl Address {
    /// Opens a connection, and sends what it reports to the worker.
    pub(crate) async fn open<E: Send + 'static>(
        &self,
        (number, limit): (u64, Option<Duration>),
        events: &UnboundedSender<E>,
        event: fn(News) -> E,
    ) -> Result<Link, ConnectError> {
        let limit = limit.unwrap_or_else(|| self.patience());
        let opening = async {
            let report = || {
                let events = events.clone();
                Box::new(move |news| drop(events.send(event(news)))) as Report
            };
            let (client, driver) = self.connect(limit, (number, &report)).await?;
            let driver = tokio::spawn(driver).abort_handle();
            let mut link = Link {
                client,
                number,
                is_notified: false,
                installed: Installed::default(),
                driver,
            };
            link.installed = Installed::read(&link.client, &self.schema).await?;
            let asked = "SELECT current_setting('leasehold.direct', true) = 'on'";
            let row = link.client.query_typed_one(asked, &[]).await?;
            // Behind a pooler, the session that listens would be another one than that of the next statement.
            if row.try_get::<_, Option<bool>>(0)? == Some(true) {
                link.client.batch_execute(&self.schema.fill("LISTEN {schema}")).await?;
                link.is_notified = true;
            }
            Ok(link)
        };
        let link = self.answer(limit, opening).await?;
        link.installed.check(&self.schema)?;
        Ok(link)
    }

    /// Returns how long the first connection may take.
    fn patience(&self) -> Duration {
        self.config.get_connect_timeout().copied().unwrap_or(PATIENCE)
    }

    /// Returns the answer of the server, or why there is none.
    async fn answer<T>(
        &self,
        limit: Duration,
        answer: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, ConnectError> {
        match timeout(limit, answer).await {
            Ok(answer) => {
                answer.map_err(|error| ConnectError::of(&error, &self.config, self.schema.name()))
            }
            Err(_) => Err(ConnectError::silent(&self.config, limit)),
        }
    }

    /// Opens a connection to the host that accepts writes: after a failover, that is another one of the URL's.
    async fn connect(
        &self,
        limit: Duration,
        (number, report): (u64, &impl Fn() -> Report),
    ) -> Result<(Client, Driver), Error> {
        let count = self.config.get_hosts().len();
        // The last one has half of the time at least.
        let turn = (limit / 2 / count as u32).min(TURN);
        let open = |host| {
            let mut config = only(&self.config, host);
            config.target_session_attrs(TargetSessionAttrs::ReadWrite).connect_timeout(limit / 2);
            self.connect_host(config, turn, (number, report))
        };
        self.first((count, turn), number, open).await
    }

    /// Opens a connection to one host. All addresses of its name are asked in its turn.
    async fn connect_host(
        &self,
        config: Config,
        turn: Duration,
        (number, report): (u64, &impl Fn() -> Report),
    ) -> Result<(Client, Driver), Error> {
        let addresses: Vec<_> = match (config.get_hosts(), config.get_hostaddrs()) {
            ([Host::Tcp(name)], []) => {
                lookup_host((&**name, 0)).await.map(Iterator::collect).unwrap_or_default()
            }
            _ => vec![],
        };
        if addresses.is_empty() {
            // The URL has the address, or the name has none. Then the driver says why.
            return self.dial(config, (number, report)).await;
        }
        let open = |place: usize| {
            let mut config = config.clone();
            config.hostaddr(addresses[place].ip());
            self.dial(config, (number, report))
        };
        self.first((addresses.len(), turn / addresses.len() as u32), number, open).await
    }

    /// Opens a connection to the first one of several places that accepts it.
    ///
    /// A place may drop all packets, or accept the connection and never answer. So the next one is asked as soon as the
    /// one before it has failed, or was silent for the time of a turn.
    async fn first<F: Future<Output = Result<(Client, Driver), Error>>>(
        &self,
        (count, turn): (usize, Duration),
        number: u64,
        open: impl Fn(usize) -> F,
    ) -> Result<(Client, Driver), Error> {
        let first = match self.config.get_load_balance_hosts() {
            LoadBalanceHosts::Random => RandomState::new().hash_one(number) as usize % count,
            _ => 0,
        };
        let mut places = 0..count;
        let mut opening = FuturesUnordered::new();
        let mut errors = BTreeMap::new();
        loop {
            if let Some(place) = places.next() {
                opening.push(open((first + place) % count).map(move |opened| (place, opened)));
            }
            match timeout(turn, opening.next()).await {
                Ok(Some((_, Ok(opened)))) => return Ok(opened),
                Ok(Some((place, Err(error)))) => drop(errors.insert(place, error)),
                // All have failed, and the last one says why there is no connection.
                Ok(None) => return Err(errors.pop_last().expect("there is a place").1),
                // Those that were asked are silent.
                Err(_) => {}
            }
        }
    }

    /// Opens a connection to one address.
    async fn dial(
        &self,
        config: Config,
        (number, report): (u64, &impl Fn() -> Report),
    ) -> Result<(Client, Driver), Error> {
        let mut direct = config.clone();
        let options = config.get_options().unwrap_or_default();
        direct.options(format!("{options} {IS_DIRECT}"));
        // PgBouncer answers with the first one, and the proxy of Amazon RDS with the second one.
        let refusals = [SqlState::PROTOCOL_VIOLATION, SqlState::FEATURE_NOT_SUPPORTED];
        match (self.dial)(direct, number, report()).await {
            Err(error) if error.code().is_some_and(|code| refusals.contains(code)) => {
                (self.dial)(config, number, report()).await
            }
            opened => opened,
        }
    }

    /// Makes the tables, unless they are there and have the right version.
    pub(crate) async fn migrate(&self) -> Result<(), ConnectError> {
        let limit = self.patience();
        let opening = async {
            let unheard = || Box::new(|_| ()) as Report;
            let (client, driver) = self.connect(limit, (0, &unheard)).await?;
            let driver = tokio::spawn(driver).abort_handle();
            Ok(Link {
                client,
                number: 0,
                is_notified: false,
                installed: Installed::default(),
                driver,
            })
        };
        let link = self.answer(limit, opening).await?;
        self.answer(migration::TIMEOUT, migration::run(&link.client, &self.schema)).await
    }
}

/// Returns the settings for one of the hosts. The driver would ask the next one only after an error, and a host that
/// accepts the connection and is silent reports none.
fn only(config: &Config, host: usize) -> Config {
    if config.get_hosts().len() == 1 {
        return config.clone();
    }
    let mut one = Config::new();
    match &config.get_hosts()[host] {
        Host::Tcp(name) => one.host(name),
        #[cfg(unix)]
        Host::Unix(path) => one.host_path(path),
    };
    let ports = config.get_ports();
    ports.get(host).or(ports.first()).map(|port| one.port(*port));
    config.get_hostaddrs().get(host).map(|address| one.hostaddr(*address));
    config.get_user().map(|user| one.user(user));
    config.get_password().map(|password| one.password(password));
    config.get_dbname().map(|name| one.dbname(name));
    config.get_options().map(|options| one.options(options));
    config.get_application_name().map(|name| one.application_name(name));
    config.get_tcp_user_timeout().map(|limit| one.tcp_user_timeout(*limit));
    config.get_keepalives_interval().map(|interval| one.keepalives_interval(interval));
    config.get_keepalives_retries().map(|retries| one.keepalives_retries(retries));
    one.ssl_mode(config.get_ssl_mode())
        .ssl_negotiation(config.get_ssl_negotiation())
        .channel_binding(config.get_channel_binding())
        .keepalives(config.get_keepalives())
        .keepalives_idle(config.get_keepalives_idle())
        .load_balance_hosts(config.get_load_balance_hosts());
    one
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_keeps_all_settings() {
        let rest = "user=ann password=secret dbname=app options='-c a=b' application_name=tests sslmode=disable \
            keepalives=0 keepalives_idle=1 keepalives_interval=2 keepalives_retries=3 tcp_user_timeout=4 \
            channel_binding=disable load_balance_hosts=random";
        let several: Config =
            format!("host=one,/two hostaddr=1.1.1.1,2.2.2.2 port=1,2 {rest}").parse().unwrap();
        let hosts = ["host=one hostaddr=1.1.1.1 port=1", "host=/two hostaddr=2.2.2.2 port=2"];
        for (place, host) in hosts.iter().enumerate() {
            let expected: Config = format!("{host} {rest}").parse().unwrap();
            assert_eq!(format!("{:?}", only(&several, place)), format!("{expected:?}"));
        }
    }
}
