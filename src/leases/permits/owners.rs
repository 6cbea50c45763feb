//! The operator's calls that reach every kind of lease on a key.

use core::time::Duration;

use super::backend;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::api::leases::Leases;
use crate::leases::common::error::{AcquireError, RevokeError, Unreachable};
use crate::leases::common::reply::Reply;
use crate::leases::common::role::Mode;
use crate::leases::state::LeasesState;
use crate::leases::state::seam::{Owners, Source};
use crate::mem::spaced::Spaced;

/// Returns the source of permits and shared leases, and creates it at its first use.
pub(super) fn source<K: Key>(leases: &LeasesState<K>) -> Result<&Source<K>, AcquireError> {
    if let Some(source) = leases.permits.get() {
        return Ok(source);
    }
    let source = match leases.local() {
        Some(table) => backend::source(&leases.time, &table.clone().permit_host()),
        None if leases.remote().is_some_and(|it| it.permits().is_some()) => leases.plain.clone(),
        None => {
            let reason = "permits and shared leases need the connection's own `Leases`";
            return Err(AcquireError::Failed(reason.into()));
        }
    };
    Ok(leases.permits.get_or_init(|| Spaced::new(source)))
}

impl<K: Key> Leases<K> {
    /// Returns the name and mode of every holder of a key: that of the plain lease, then readers or the writer, then
    /// permits. [`owner`](Self::owner) sees only the plain lease.
    ///
    /// A remote backend is asked about each of the key's 130 possible leases.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Leases, permits::Mode};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let _writer = leases.holder("ann", Duration::from_secs(5)).exclusive("price").wait()?;
    /// assert_eq!(leases.owners("price").wait()?, [("ann".into(), Mode::Exclusive)]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn owners(&self, key: impl IntoKey<K>) -> Reply<Result<Owners, Unreachable>> {
        let (leases, key) = (self.state(), key.into_key());
        let others = source(leases).ok().map(|source| source.backend.owners(leases, &key));
        let plain = leases.control.owner(leases, key);
        Reply::new(async {
            let mut owners = Vec::from_iter(plain.await?.map(|name| (name, Mode::Plain)));
            if let Some(others) = others {
                owners.extend(others.await?);
            }
            Ok(owners)
        })
    }

    /// [Revokes](Self::revoke) every lease on a key, whatever its kind, each with the same grace. The reply is ready when
    /// the last of them has ended. Waiters are not affected.
    ///
    /// # Errors
    ///
    /// The reply is [`RevokeError::NotHeld`] if the key has no valid lease, and [`RevokeError::Unreachable`] if a remote
    /// backend did not respond.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Cause, Leases};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let mut writer = leases.holder("ann", Duration::from_secs(5)).exclusive("price").wait()?;
    /// let revoked = leases.revoke_owners("price", Duration::from_secs(60));
    /// assert_eq!(writer.renew().unwrap_err().cause, Cause::Revoked);
    /// drop(writer);
    /// revoked.wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn revoke_owners(
        &self,
        key: impl IntoKey<K>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        let (leases, key) = (self.state(), key.into_key());
        let others = source(leases).map(|source| source.backend.revoke_owners(leases, &key, grace));
        let mut replies = others.unwrap_or_default();
        replies.push(leases.control.revoke(leases, key, grace));
        Reply::new(async {
            let mut result = Err(RevokeError::NotHeld);
            for reply in replies {
                match reply.await {
                    Err(RevokeError::NotHeld) => {}
                    revoked => result = Ok(revoked?),
                }
            }
            result
        })
    }
}
