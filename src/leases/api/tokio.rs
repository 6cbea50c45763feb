//! Leases on tokio's clock.

use super::leases::Leases;
use crate::idle::Storage;
use crate::key::Key;
use crate::table::lease_table::LeaseTable;

impl<K: Key> Leases<K> {
    /// Returns in-process leases that follow the clock of the current tokio runtime, for tests with
    /// `#[tokio::test(start_paused = true)]`.
    ///
    /// Expiry, awaited timeouts and background renewal all use tokio's timers, and fire within a few milliseconds of
    /// their deadline. So do patterns that are built on these leases, such as the delays of
    /// `Claims::from(Leases::on_tokio())`.
    ///
    /// Pass time with `tokio::time::sleep`. `tokio::time::advance` jumps without running the renewals in between, so it
    /// also ends idle leases, which by default survive a real pause of the process. Timeouts of blocking calls such as
    /// `wait()` still use the system clock. A job runner cannot use threads while the clock is paused.
    ///
    /// In production, use [`Leases::new`], which works with tokio too. Here, timers keep idle leases. They and the handover
    /// of expired leases stop while the runtime is blocked, and when it shuts down.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime, or if its timers are disabled.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use tokio::time::{Duration, sleep};
    ///
    /// #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// async fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///     let leases: Leases = Leases::on_tokio();
    ///     let mut lease = leases.holder("ann", Duration::from_secs(30)).acquire("report").await?;
    ///
    ///     lease.renew_until(sleep(Duration::from_secs(3600))).await?; // Idle, but healthy.
    ///     sleep(Duration::from_secs(3600)).await; // Hung.
    ///     assert_eq!(lease.renew().unwrap_err().cause, Cause::Expired);
    ///     Ok(())
    /// }
    /// ```
    #[must_use]
    #[doc(alias = "start_paused")]
    #[cfg_attr(docsrs, doc(cfg(feature = "tokio")))]
    pub fn on_tokio() -> Self {
        let table =
            LeaseTable::<K>::builder().build_on_tokio().expect("the default settings are valid");
        Self::from_state(table.engine().leases(true, Storage::Private))
    }
}
