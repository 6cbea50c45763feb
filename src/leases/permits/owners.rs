//! The operator's calls that reach the many holders of a key.

use core::time::Duration;

use super::backend;
use crate::key::Key;
use crate::key::into_key::IntoKey;
use crate::leases::api::leases::Leases;
use crate::leases::common::error::{AcquireError, RevokeError, Unreachable};
use crate::leases::common::reply::Reply;
use crate::leases::common::role::{Group, Mode};
use crate::leases::state::LeasesState;
use crate::leases::state::seam::{Owners, Source};
use crate::mem::spaced::Spaced;

type Revoked = Reply<Result<(), RevokeError>>;

/// Returns the source of permits and shared leases, and creates it at its first use.
pub(super) fn source<K: Key>(leases: &LeasesState<K>) -> Result<&Source<K>, AcquireError> {
    if let Some(source) = leases.permits.get() {
        return Ok(source);
    }
    let source = match leases.local() {
        Some(table) => backend::source(&leases.time, &table.clone().permit_host()),
        None if leases.remote().is_some_and(|it| it.permits().is_some()) => leases.plain.clone(),
        None => {
            let reason = "permits need the connection's own `Leases`";
            return Err(AcquireError::Failed(reason.into()));
        }
    };
    Ok(leases.permits.get_or_init(|| Spaced::new(source)))
}

impl<K: Key> Leases<K> {
    /// Returns the name and mode of every holder of a key: that of its plain lease, and then those of its permits.
    /// [`owner`](Self::owner) asks only about the plain lease.
    ///
    /// A remote backend is asked about each of the key's 65 possible leases.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Leases, permits::Mode};
    /// use std::time::Duration;
    ///
    /// let leases = Leases::new();
    /// let _permit = leases.holder("ann", Duration::from_secs(5)).permit("gpu", 1).wait()?;
    /// assert_eq!(leases.owners("gpu").wait()?, [("ann".into(), Mode::Permit { slot: 0 })]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn owners(&self, key: impl IntoKey<K>) -> Reply<Result<Owners, Unreachable>> {
        let key = key.into_key();
        let permits = self.owners_in(Group::Permits, &key);
        let plain = self.state().control.owner(self.state(), key);
        Reply::new(async {
            let mut owners = Vec::from_iter(plain.await?.map(|name| (name, Mode::Plain)));
            owners.extend(permits.await?);
            Ok(owners)
        })
    }

    /// [Revokes](Self::revoke) the plain lease and every permit of a key, each with the same grace. The reply is ready when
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
    /// let mut permit = leases.holder("ann", Duration::from_secs(5)).permit("gpu", 4).wait()?;
    /// let revoked = leases.revoke_owners("gpu", Duration::from_secs(60));
    /// assert_eq!(permit.renew().unwrap_err().cause, Cause::Revoked);
    /// drop(permit);
    /// revoked.wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn revoke_owners(
        &self,
        key: impl IntoKey<K>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        let key = key.into_key();
        let mut replies = self.revoke_in(Group::Permits, &key, grace);
        replies.push(self.state().control.revoke(self.state(), key, grace));
        all_ended(replies)
    }

    /// Returns the holders in one group of a key.
    pub(in crate::leases) fn owners_in(
        &self,
        group: Group,
        key: &K,
    ) -> Reply<Result<Owners, Unreachable>> {
        match source(self.state()) {
            Ok(source) => source.backend.owners(self.state(), key, group),
            Err(_) => Reply::new(async { Ok(Vec::new()) }),
        }
    }

    /// Revokes the leases in one group of a key.
    pub(in crate::leases) fn revoke_in(
        &self,
        group: Group,
        key: &K,
        grace: Duration,
    ) -> Vec<Revoked> {
        let revoke =
            |source: &Source<K>| source.backend.revoke_owners(self.state(), key, group, grace);
        source(self.state()).map(revoke).unwrap_or_default()
    }
}

/// Returns one reply for several revocations. It is `NotHeld` only if all of them are.
#[inline] // Not generic, so the library would compile it for every program.
pub(in crate::leases) fn all_ended(replies: Vec<Revoked>) -> Revoked {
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
