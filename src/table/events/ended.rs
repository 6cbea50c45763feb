//! The report of a lease that ended.

use core::fmt;
use core::ops::BitOr;
use core::time::Duration;

use crate::id::{HolderId, Token};

/// Why a lease ended: the field [`cause`](EndEvent::cause) of a report. It displays as the label `cause` of the metrics.
///
/// # Example
///
/// ```
/// use leasehold::table::EndCause::{Expired, Released, Revoked, Taken};
///
/// let names = [Released, Expired, Revoked, Taken].map(|cause| cause.to_string());
/// assert_eq!(names, ["released", "expired", "revoked", "taken"]);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum EndCause {
    /// The holder released the lease or dropped its guard. **A panic drops the guard too**, so this does not mean that
    /// the work has finished.
    Released,
    /// The lease expired. Its holder hung, leaked its guard, dropped a [`Grant`](crate::table::Grant), or was still in a
    /// slow panic hook.
    ///
    /// This is reported when a sweep finds it or when another operation needs the resource, such as the next grant.
    Expired,
    /// The lease was revoked with [`Revoke::Now`](crate::table::Revoke::Now). After a
    /// [`Revoke::After`](crate::table::Revoke::After) it ends as `Released` or `Expired`.
    Revoked,
    /// The holder called [`reacquire`](crate::table::LeaseTable::reacquire), and still has the key.
    Taken,
}

impl fmt::Display for EndCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Released => "released",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::Taken => "taken",
        })
    }
}

/// Selects which ends of leases a table reports: a set of [`EndCause`]s. Passed to
/// [`Builder::events`](crate::table::Builder::events).
///
/// # Example
///
/// ```
/// use leasehold::table::{Causes, EndCause};
///
/// assert!(Causes::ALL.contains(EndCause::Taken));
/// assert!(!Causes::NONE.contains(EndCause::Expired));
/// assert_eq!(Causes::NONE | EndCause::Expired, Causes::of(EndCause::Expired));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Causes(u8);

impl Causes {
    /// No cause.
    pub const NONE: Self = Self(0);
    /// Every cause.
    pub const ALL: Self = Self(0b1111);

    const fn bit(cause: EndCause) -> u8 {
        1 << cause as u8
    }

    /// Returns a bit for each cause in the set.
    #[inline(always)]
    pub(crate) const fn bits(self) -> u64 {
        self.0 as u64
    }

    /// Returns the set of one cause.
    #[must_use]
    pub const fn of(cause: EndCause) -> Self {
        Self(Self::bit(cause))
    }

    /// Returns the set without one of its causes.
    #[must_use]
    pub const fn without(self, cause: EndCause) -> Self {
        Self(self.0 & !Self::bit(cause))
    }

    /// Returns whether a cause is in the set.
    #[inline]
    #[must_use]
    pub const fn contains(self, cause: EndCause) -> bool {
        self.0 & Self::bit(cause) != 0
    }
}

impl BitOr for Causes {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOr<EndCause> for Causes {
    type Output = Self;

    fn bitor(self, cause: EndCause) -> Self {
        Self(self.0 | Self::bit(cause))
    }
}

impl fmt::Debug for Causes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use EndCause::{Expired, Released, Revoked, Taken};
        let all = [Released, Expired, Revoked, Taken];
        f.debug_set().entries(all.into_iter().filter(|cause| self.contains(*cause))).finish()
    }
}

/// An event for a lease that has ended, with its key, holder and cause.
///
/// Received from a [`Subscription`](crate::table::Subscription), or passed to the
/// [listener](crate::table::Builder::listener).
///
/// # Example
///
/// ```
/// use leasehold::table::{EndCause, HolderId, LeaseTable};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let mut ends = table.subscribe(100)?;
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// let token = lease.token();
/// lease.release()?;
/// let ended = ends.try_recv().unwrap();
/// assert_eq!((ended.key, ended.token, ended.cause), (1, token, EndCause::Released));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct EndEvent<K> {
    /// The resource.
    pub key: K,
    /// The holder. `None` if the thread that was granted the lease was suspended before it had stored the holder.
    pub holder: Option<HolderId>,
    /// The fencing token of the lease.
    pub token: Token,
    /// Why the lease ended.
    pub cause: EndCause,
    /// The time from the grant to the end, which for an expired lease is its deadline.
    ///
    /// This is `None` unless the table was built with [`events`](crate::table::Builder::events) or a
    /// [`listener`](crate::table::Builder::listener), which make it store grant times. It is also `None` if `holder`
    /// is, or if the event raced with the first subscription.
    pub held_for: Option<Duration>,
    /// The time from the deadline until the expired lease was found. Zero for all other causes.
    pub late: Duration,
}
