//! Errors. Each carries the data about what went wrong, and its message says what to do.

use core::error::Error;
use core::fmt;
use core::time::Duration;

use crate::id::{HolderId, Token};

/// The message of every error for a grantor that did not respond.
#[cfg(feature = "leases")]
pub(crate) const UNREACHABLE: &str = "the grantor cannot be reached";

/// The reason why a lease was not granted.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, TryAcquireError};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let nothing = table.try_acquire(&1, HolderId::mint(), Duration::ZERO);
/// assert_eq!(nothing.unwrap_err(), TryAcquireError::TermZero);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TryAcquireError {
    /// The resource is held, or others wait for it.
    Held(Held),
    /// The term is shorter than one tick of the table's clock, so the lease would expire at once.
    TermZero,
    /// The term is longer than the table's longest one.
    TermTooLong {
        /// The term of the request.
        requested: Duration,
        /// The longest term: [`max_term`](crate::table::Builder::max_term).
        max: Duration,
    },
    /// The table has [`max_capacity`](crate::table::Builder::max_capacity) resources, and all of them are held.
    Full {
        /// The largest number of resources.
        max_capacity: usize,
    },
    /// Too many keys have the same hash.
    Crowded,
    /// The tables of this process have [run out](crate::docs::limits) of fencing tokens.
    Exhausted,
    /// The table was [closed](crate::table::LeaseTable::close).
    Closed,
}

/// The error of a resource lookup when the key is new and the table has no room for it.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, ResourceError};
/// use std::time::Duration;
///
/// let table = LeaseTable::<u64>::builder().max_capacity(1).build()?;
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// assert_eq!(table.resource(&2).unwrap_err(), ResourceError::Full { max_capacity: 1 });
/// # drop(lease);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResourceError {
    /// The table has [`max_capacity`](crate::table::Builder::max_capacity) resources, and all of them are held.
    Full {
        /// The largest number of resources.
        max_capacity: usize,
    },
    /// Too many keys have the same hash.
    Crowded,
    /// The tables of this process have [run out](crate::docs::limits) of fencing tokens.
    Exhausted,
}

/// The current lease that caused a request to be rejected.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, TryAcquireError};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let (me, you, term) = (HolderId::mint(), HolderId::mint(), Duration::from_secs(5));
/// let _lease = table.try_acquire(&1, me, term)?;
/// let Err(TryAcquireError::Held(held)) = table.try_acquire(&1, you, term) else { panic!() };
/// assert_eq!(held.holder, Some(me));
/// assert!(held.retry_after <= term + Duration::from_millis(1));
/// # Ok::<(), TryAcquireError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Held {
    /// The holder. `None` if it is not known, usually because the lease was granted at this very moment.
    pub holder: Option<HolderId>,
    /// The token of the lease.
    pub token: Token,
    /// The time after which another holder can be granted the resource, unless the lease is renewed. The lease may be
    /// released earlier. Waiters come first.
    pub retry_after: Duration,
    /// The number of waiters for the resource. While there are any, only they are granted it.
    pub waiters: usize,
}

/// The reason why a lease was not renewed.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, RenewError};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// assert!(matches!(lease.renew(Duration::MAX), Err(RenewError::TermTooLong { .. })));
/// assert!(lease.check().is_ok()); // The lease did not change.
/// # Ok::<(), leasehold::table::TryAcquireError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RenewError {
    /// The term is shorter than one tick of the table's clock. The lease did not change.
    TermZero,
    /// The term is longer than the table's longest one. The lease did not change.
    TermTooLong {
        /// The term of the request.
        requested: Duration,
        /// The longest term: [`max_term`](crate::table::Builder::max_term).
        max: Duration,
    },
    /// The lease is being revoked. It can be released, but not renewed.
    Closing {
        /// The time for which the lease is still valid.
        remaining: Duration,
    },
    /// The lease has ended.
    Lost(Lost),
}

/// The reason why a lease of the table was lost. A [`Lease`](crate::Lease) uses [`leasehold::Lost`](crate::Lost)
/// instead.
///
/// # Example
///
/// ```
/// use leasehold::table::{HolderId, LeaseTable, Lost, Revoke};
/// use std::time::Duration;
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// let lease = table.try_acquire(&1, HolderId::mint(), Duration::from_secs(5))?;
/// table.revoke(&1, Revoke::Now)?;
/// assert_eq!(lease.check(), Err(Lost::Revoked));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lost {
    /// The lease has expired.
    Expired,
    /// The lease was revoked.
    Revoked,
    /// The lease was released through another handle, or by its key and token.
    Released,
    /// The resource was granted again: to another holder, after this lease had ended; or to the same holder, which
    /// ended this lease.
    GrantedAgain {
        /// The new holder, if it is known.
        holder: Option<HolderId>,
        /// The token of the newest grant, if that is known.
        token: Option<Token>,
    },
    /// The table has no record of the lease. Usually it ended long ago, or it was released and its key was evicted (see
    /// [`retention`](crate::table::Builder::retention)). It may also have been the last that its
    /// [slot](crate::docs::limits) could be granted, or be a [`Grant`](crate::table::Grant) of another table.
    Gone,
}

/// The error of an operation on the lease of a resource that is not held.
///
/// # Example
///
/// ```
/// use leasehold::table::{LeaseTable, NotHeld, Revoke};
///
/// let table: LeaseTable<u64> = LeaseTable::new();
/// assert_eq!(table.revoke(&1, Revoke::Now), Err(NotHeld));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotHeld;

impl fmt::Display for TryAcquireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held(held) => held.fmt(f),
            Self::TermZero => f.write_str(TERM_ZERO),
            Self::TermTooLong { requested, max } => term_too_long(f, *requested, *max),
            Self::Full { max_capacity } => {
                ResourceError::Full { max_capacity: *max_capacity }.fmt(f)
            }
            Self::Crowded => ResourceError::Crowded.fmt(f),
            Self::Exhausted => ResourceError::Exhausted.fmt(f),
            Self::Closed => f.write_str("the table is closed and no longer grants leases"),
        }
    }
}

impl fmt::Display for ResourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full { max_capacity } => write!(
                f,
                "all {max_capacity} resources of the table are held: release some, or build the table \
                 with a larger max_capacity"
            ),
            Self::Crowded => f.write_str(
                "too many keys have the same hash: check the `Hash` of the key type, and any custom hasher",
            ),
            Self::Exhausted => f.write_str(
                "the tables of this process have no fencing tokens left for new keys: restart it",
            ),
        }
    }
}

const TERM_ZERO: &str = "the term is shorter than one tick of the table's clock: use a longer one";

fn term_too_long(f: &mut fmt::Formatter<'_>, requested: Duration, max: Duration) -> fmt::Result {
    write!(
        f,
        "a term of {requested:?} is longer than the table's max_term of {max:?}: use a shorter one, \
         and renew the lease"
    )
}

/// Names a holder in a message.
struct HolderName(Option<HolderId>);

impl fmt::Display for HolderName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(holder) => write!(f, "holder {holder}"),
            None => f.write_str("an unknown holder"),
        }
    }
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { holder, token, retry_after, waiters } = *self;
        let holder = HolderName(holder);
        write!(f, "the resource is held by {holder} with token {token}")?;
        match waiters {
            0 => write!(f, ": retry after {retry_after:?}"),
            1 => f.write_str(", and another request waits for it: wait with `Holder::acquire`"),
            _ => write!(f, ", and {waiters} requests wait for it: wait with `Holder::acquire`"),
        }
    }
}

impl fmt::Display for RenewError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TermZero => f.write_str(TERM_ZERO),
            Self::TermTooLong { requested, max } => term_too_long(f, *requested, *max),
            Self::Closing { remaining } => {
                write!(f, "the lease is being revoked: finish and release it within {remaining:?}")
            }
            Self::Lost(lost) => lost.fmt(f),
        }
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => {
                f.write_str("the lease has expired: acquire it again before using the resource")
            }
            Self::Revoked => f.write_str("the lease was revoked: stop using the resource"),
            Self::Released => f.write_str(
                "the lease was released through another handle: stop using the resource",
            ),
            Self::GrantedAgain { holder, token: Some(token) } => {
                let holder = HolderName(*holder);
                write!(f, "the resource was granted to {holder} with token {token}: stop using it")
            }
            Self::GrantedAgain { holder, token: None } => {
                let holder = HolderName(*holder);
                write!(f, "the resource was granted to {holder}: stop using it")
            }
            Self::Gone => f.write_str(
                "the table has no record of the lease: acquire it again before using the resource",
            ),
        }
    }
}

impl fmt::Display for NotHeld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the resource is not held: there is no lease to revoke")
    }
}

impl Error for TryAcquireError {}
impl Error for ResourceError {}
impl Error for Held {}
impl Error for RenewError {}
impl Error for Lost {}
impl Error for NotHeld {}

impl From<ResourceError> for TryAcquireError {
    fn from(error: ResourceError) -> Self {
        match error {
            ResourceError::Full { max_capacity } => Self::Full { max_capacity },
            ResourceError::Crowded => Self::Crowded,
            ResourceError::Exhausted => Self::Exhausted,
        }
    }
}

impl From<Lost> for RenewError {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
    }
}
