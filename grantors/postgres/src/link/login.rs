//! Finds the host that accepts writes, negotiates TLS with it, and logs in.

use std::collections::BTreeMap;
use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use log::Level;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_postgres::config::SslMode as Wire;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, Error, NoTls};

use super::dial::{Dial, LoggedIn, dial};
use super::settings::{Host, Settings, SslMode, Tls};
use crate::error::{ConnectError, HAS_TLS, is_handshake, reason};
use crate::logging::log_at;

/// How long a host may be silent before the next one is tried as well.
const TURN: Duration = Duration::from_secs(1);
/// Marks the session as this client's own. A pooler rejects the parameter, or ignores it.
const IS_DIRECT: &str = "-c leasehold.direct=on";
/// Follows the report of a failed handshake, if the user has not chosen to verify the server.
const VERIFICATION_ADVICE: &str = ". Without `sslmode`, the server's certificate is verified: set `sslrootcert=FILE` for a \
    private CA, or `sslmode=prefer` on a trusted network";

pub(super) struct Login {
    pub(super) settings: Settings,
    /// The user's TLS connector, which replaces the built-in one.
    pub(super) connector: Option<Dial>,
}

impl Login {
    /// Logs in to the host that accepts writes. When reconnecting, `retry` is the time after which the caller tries again.
    pub(super) async fn run(
        self: Arc<Self>,
        retry: Option<Duration>,
    ) -> Result<LoggedIn, ConnectError> {
        let Settings { hosts, timeout, .. } = &self.settings;
        // The last host has at least half of the time.
        let turn = (retry.unwrap_or(*timeout) / 2 / hosts.len() as u32).min(TURN);
        let limit = retry.unwrap_or_default().max(*timeout);
        let open = |index: usize| self.host(&hosts[index], turn, limit);
        self.race(hosts.len(), turn, open).await.map_err(|mut errors| {
            // During a failover, one host's rejection must not fail requests that another host will soon serve.
            let may_recover = retry.is_some() && errors.iter().any(ConnectError::is_temporary);
            match errors.iter().position(|error| !error.is_temporary()) {
                Some(index) if !may_recover => errors.swap_remove(index),
                _ => ConnectError::of_hosts(errors, self.settings.servers()),
            }
        })
    }

    /// Logs in to one host, and tries all its addresses within its turn.
    async fn host(
        &self,
        host: &Host,
        turn: Duration,
        limit: Duration,
    ) -> Result<LoggedIn, ConnectError> {
        let silent = |_| ConnectError::silent(host.server(), limit);
        let mut addresses = Vec::from_iter(host.address);
        if addresses.is_empty() && !host.is_socket() {
            // If the name does not resolve, the driver reports why.
            let found = timeout(limit, lookup_host((&*host.name, 0))).await.map_err(silent)?;
            addresses.extend(found.into_iter().flatten().map(|address| address.ip()));
        }
        let open = |index: usize| {
            let address = addresses.get(index).copied();
            let mut config = self.settings.config_for(host);
            address.map(|address| config.hostaddr(address));
            let tls = self.settings.tls_for(host, address);
            timeout(limit, self.negotiate(host, config, tls))
                .map(|opened| opened.map_err(silent)?)
        };
        let count = addresses.len().max(1);
        self.race(count, turn / count as u32, open).await.map_err(|errors| {
            // The server often listens on only one of the addresses, and that one knows the cause.
            let is_vague = |it: &ConnectError| matches!(it, ConnectError::Unreachable { .. });
            errors.into_iter().min_by_key(is_vague).expect("there was an attempt")
        })
    }

    /// Returns the first of several attempts that succeeds, or all errors in order.
    ///
    /// A host may drop all packets, or accept the connection and never respond. So the next attempt starts as soon as
    /// the previous one has failed, or has been silent for a turn.
    async fn race<F: Future<Output = Result<LoggedIn, ConnectError>>>(
        &self,
        count: usize,
        turn: Duration,
        open: impl Fn(usize) -> F,
    ) -> Result<LoggedIn, Vec<ConnectError>> {
        let random = self.settings.balances_load.then(|| RandomState::new().hash_one(()) as usize);
        let first = random.unwrap_or(0) % count;
        let mut order = (first..count).chain(0..first);
        let (mut opening, mut errors) = (FuturesUnordered::new(), BTreeMap::new());
        loop {
            if let Some(index) = order.next() {
                opening.push(open(index).map(move |opened| (index, opened)));
            }
            match timeout(turn, opening.next()).await {
                Ok(Some((_, Ok(session)))) => return Ok(session),
                Ok(Some((index, Err(error)))) => drop(errors.insert(index, error)),
                Ok(None) => return Err(errors.into_values().collect()),
                Err(_silent) => {}
            }
        }
    }

    /// Logs in to one address, with or without TLS as `sslmode` says.
    async fn negotiate(
        &self,
        host: &Host,
        config: Config,
        tls: &Tls,
    ) -> Result<LoggedIn, ConnectError> {
        // As in libpq, a Unix socket is never encrypted.
        let mode = if host.is_socket() { SslMode::Disable } else { tls.mode };
        let wire = match mode {
            SslMode::Disable | SslMode::Allow => Wire::Disable,
            SslMode::Prefer => Wire::Prefer,
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => Wire::Require,
        };
        let first = match self.start(host, &config, tls, wire).await? {
            Ok(session) => return Ok(session),
            Err(error) => error,
        };
        let is_by_hba = first.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION);
        // If the user's own connector rejects a certificate, plaintext is not what the user wants.
        let is_built_in = HAS_TLS && self.connector.is_none();
        let failed = self.classify(&first, host, &config);
        let wire = match mode {
            SslMode::Allow if matches!(failed, ConnectError::Refused { .. }) => Wire::Prefer,
            SslMode::Prefer if is_built_in && (is_by_hba || is_handshake(&first)) => Wire::Disable,
            _ if is_built_in && tls.is_default => return Err(with_advice(failed)),
            _ => return Err(failed),
        };
        let second = self.start(host, &config, tls, wire).await?;
        if second.is_ok() && wire == Wire::Disable {
            log_at!(Level::Warn, "connected to {} without TLS: {failed}", host.server());
        }
        second.map_err(|second| match self.classify(&second, host, &config) {
            // The handshake was only interrupted, and the server accepts nothing but TLS.
            _ if failed.is_temporary() => failed,
            ConnectError::Refused { server, reason: then } if reason(&second) != reason(&first) => {
                ConnectError::Refused { server, reason: format!("{}; then {then}", reason(&first)) }
            }
            second => second,
        })
    }

    /// Classifies the error of a login. Like libpq, it names the file that a rejected password came from.
    fn classify(&self, error: &Error, host: &Host, config: &Config) -> ConnectError {
        let is_password = error.code() == Some(&SqlState::INVALID_PASSWORD);
        match (ConnectError::of_login(error, host.server()), self.settings.passfile_of(config)) {
            (ConnectError::Refused { server, reason }, Some(path)) if is_password => {
                let reason = format!("{reason}; the password is from the file {}", path.display());
                ConnectError::Refused { server, reason }
            }
            (error, _) => error,
        }
    }

    /// Starts a session with the first connector whose handshake succeeds. If none does, returns the first one's error.
    async fn start(
        &self,
        host: &Host,
        config: &Config,
        tls: &Tls,
        wire: Wire,
    ) -> Result<Result<LoggedIn, Error>, ConnectError> {
        let mut connectors = self.connectors(tls, wire);
        let Some(first) = connectors.next() else {
            return Err(ConnectError::NoTls { server: host.server() });
        };
        let error = match start(first, config.clone(), wire).await {
            Err(error) if is_handshake(&error) => error,
            started => return Ok(started),
        };
        for next in connectors {
            match start(next, config.clone(), wire).await {
                Err(error) if is_handshake(&error) => {
                    log_at!(Level::Warn, "native-tls has failed too: {}", reason(&error));
                }
                started => return Ok(started),
            }
        }
        Ok(Err(error))
    }

    #[cfg_attr(
        not(any(feature = "rustls", feature = "native-tls")),
        expect(unused_variables, reason = "a connector has its own settings")
    )]
    fn connectors<'a>(
        &self,
        tls: &'a Tls,
        wire: Wire,
    ) -> Box<dyn Iterator<Item = Dial> + Send + 'a> {
        match &self.connector {
            _ if wire == Wire::Disable => Box::new(once(dial(NoTls))),
            Some(connector) => Box::new(once(connector.clone())),
            #[cfg(any(feature = "rustls", feature = "native-tls"))]
            None => Box::new(super::tls::connectors(tls)),
            #[cfg(not(any(feature = "rustls", feature = "native-tls")))]
            None => Box::new((wire == Wire::Prefer).then(|| dial(NoTls)).into_iter()),
        }
    }
}

/// Adds the parameters that can cure a failed handshake to its error.
fn with_advice(mut error: ConnectError) -> ConnectError {
    if let ConnectError::Tls { reason, .. } = &mut error {
        reason.push_str(VERIFICATION_ADVICE);
    }
    error
}

/// Starts a session that is marked as direct, or an unmarked one if a pooler rejects the mark.
async fn start(dial: Dial, mut config: Config, wire: Wire) -> Result<LoggedIn, Error> {
    let mut direct = config.ssl_mode(wire).clone();
    direct.options(format!("{} {IS_DIRECT}", config.get_options().unwrap_or_default()));
    // The codes of PgBouncer, Amazon RDS Proxy and Neon's proxy.
    let rejections =
        [SqlState::PROTOCOL_VIOLATION, SqlState::FEATURE_NOT_SUPPORTED, SqlState::INTERNAL_ERROR];
    match dial(direct).await {
        Err(error) if error.code().is_some_and(|code| rejections.contains(code)) => {
            dial(config).await
        }
        opened => opened,
    }
}
