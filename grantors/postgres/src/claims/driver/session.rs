//! A connection that is reopened, with backoff, whenever it is needed and missing.

use std::time::Duration;

use leasehold::grantor::Timing;
use log::Level;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;

use crate::claims::item::now;
use crate::error::ConnectError;
use crate::link::{Address, Link, News};

pub(super) struct Session {
    address: Address,
    timing: Timing,
    news: UnboundedSender<News>,
    link: Option<Link>,
    /// How many attempts to connect there have been.
    attempts: u64,
    /// The time before the next one.
    pause: Duration,
    /// When an attempt last failed, by [`now`].
    pub(super) failed_at: Duration,
}

impl Session {
    pub(super) fn new(
        address: Address,
        timing: Timing,
        news: UnboundedSender<News>,
        link: Option<Link>,
    ) -> Self {
        Self {
            address,
            timing,
            news,
            link,
            attempts: 0,
            pause: Duration::ZERO,
            failed_at: Duration::ZERO,
        }
    }

    /// Returns the connection, after one attempt to open it if necessary.
    pub(super) async fn link(&mut self) -> Result<&Link, ConnectError> {
        if self.link.as_ref().is_some_and(|link| link.client.is_closed()) {
            self.lose("the server closed it");
        }
        let link = match self.link.take() {
            Some(link) => link,
            None => self.open().await?,
        };
        Ok(self.link.insert(link))
    }

    async fn open(&mut self) -> Result<Link, ConnectError> {
        sleep(self.pause).await;
        self.attempts += 1;
        let attempt = self.timing.attempt();
        let link = self.address.open((self.attempts, Some(attempt)), &self.news, |news| news).await;
        self.pause = match &link {
            Ok(_) => Duration::ZERO,
            Err(error) => {
                self.failed_at = now();
                let level = if self.pause.is_zero() { Level::Warn } else { Level::Debug };
                log::log!(level, "a job queue cannot connect: {error}");
                (self.pause * 2).max(Duration::from_millis(50)).min(attempt / 4)
            }
        };
        link
    }

    /// Closes the connection, and abandons a login that continues in the background.
    pub(super) fn close(&mut self) {
        (self.link, self.address) = (None, self.address.fork());
    }

    pub(super) fn lose(&mut self, reason: &str) {
        log::warn!("a job queue lost its connection and will reconnect: {reason}");
        self.link = None;
    }
}
