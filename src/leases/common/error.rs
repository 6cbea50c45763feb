//! Why a lease was not granted, and why it ended.

use core::error::Error;
use core::fmt;
use core::time::Duration;
use std::io;

use super::role::{MAX_PERMITS, MAX_REMOTE_HOLDERS};
use crate::error::TryAcquireError;
use crate::error::UNREACHABLE;
use crate::id::Token;
use crate::sync::std_arc::Arc;
use crate::timers::Timebase;

/// The error of a failed request for a lease. The request holds nothing and has left the queue.
///
/// # Example
///
/// ```
/// use leasehold::{AcquireError, Leases};
/// use std::time::Duration;
///
/// let leases = Leases::new();
/// let (ann, bob) = (leases.holder("ann", Duration::from_secs(5)), leases.holder("bob", Duration::from_secs(5)));
/// let lease = ann.acquire("report").wait()?;
/// let refused = bob.acquire("report").if_free().wait().unwrap_err();
/// assert_eq!(refused, AcquireError::Held { by: Some("ann".into()) });
/// # drop(lease);
/// # Ok::<(), AcquireError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AcquireError {
    /// The key is held or has waiters. Only requests with [`if_free`](crate::Acquire::if_free) return this.
    Held {
        /// The name of the holder; `None` if it is not known.
        by: Option<Arc<str>>,
    },
    /// The [timeout](crate::Acquire::timeout) elapsed before the lease was granted, or before a
    /// [flight](crate::flights::Run::timeout) had its result.
    TimedOut,
    /// The holder was [ended](crate::Holder::end).
    HolderEnded,
    /// The leases were [closed](crate::Leases::close).
    Closed,
    /// The [remote backend](crate::Leases::on) did not respond, so it is unknown whether the key is held. Any lease
    /// that it did grant is released. Only requests that do not queue return this.
    Unreachable,
    /// The request cannot be granted, for the reason in the message. For example, its term is zero or too long, the
    /// table is full, a thread could not be spawned, or a listener would have to wait for a lease of its own table.
    Failed(Arc<str>),
    /// The key already has as many waiters as [`max_waiters`](crate::Acquire::max_waiters) allows.
    QueueFull,
    /// A closure passed to [`Flights::run`](crate::Flights::run) waited for its own key, directly or through other flights.
    Deadlock,
    /// [`acquire_array`](crate::Holder::acquire_array) was given the same key twice.
    DuplicateKey,
}

impl AcquireError {
    #[cfg(feature = "distributed")]
    pub(in crate::leases) fn remote_max_waiters() -> Self {
        let reason =
            "`max_waiters` needs in-process leases: with remote ones, use `timeout` or `if_free`";
        Self::Failed(reason.into())
    }

    #[cfg(feature = "distributed")]
    #[cold]
    pub(in crate::leases) fn reserved_key(key: &str) -> Self {
        let reason = "has a shape that is reserved for the stored keys of other leases";
        Self::Failed(
            format!("the key {key:?} {reason}: give your keys a prefix of their own").into(),
        )
    }

    #[cold]
    pub(in crate::leases) fn invalid_limit(limit: usize) -> Self {
        let allowed = format!(
            "1 to {MAX_PERMITS} in process, or 1 to {MAX_REMOTE_HOLDERS} on a remote backend"
        );
        Self::Failed(format!("a limit of {limit} permits is out of range: use {allowed}").into())
    }
}

impl fmt::Display for AcquireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held { by: Some(name) } => write!(f, "the lease is held by {name}"),
            Self::Held { by: None } => f.write_str("the lease is held by another holder"),
            Self::TimedOut => {
                f.write_str("timed out waiting for a grant, or for a flight's fill to return")
            }
            Self::HolderEnded => {
                f.write_str("the provider, candidate or holder was ended: create a new one")
            }
            Self::Closed => f.write_str(
                "the registry, election or lease table is closed and no longer grants leases",
            ),
            Self::Unreachable => Unreachable.fmt(f),
            Self::Failed(reason) => f.write_str(reason),
            Self::Deadlock => f.write_str("a fill waits for its own key: break the cycle of calls"),
            Self::DuplicateKey => f.write_str("the same key was given twice: pass distinct keys"),
            Self::QueueFull => {
                f.write_str("too many requests are waiting for this key: retry later")
            }
        }
    }
}

impl Error for AcquireError {}

/// Wraps the error, which [`io::Error`]'s `downcast` returns. A key that is held, or whose queue is full, has the kind
/// [`ResourceBusy`](io::ErrorKind::ResourceBusy), and a timeout [`TimedOut`](io::ErrorKind::TimedOut).
impl From<AcquireError> for io::Error {
    fn from(error: AcquireError) -> Self {
        use AcquireError as E;
        let kind = match error {
            // Not `WouldBlock`, which async I/O takes for a promise of a wake-up.
            E::Held { .. } | E::QueueFull => io::ErrorKind::ResourceBusy,
            E::TimedOut => io::ErrorKind::TimedOut,
            E::Unreachable => io::ErrorKind::NotConnected,
            E::Deadlock => io::ErrorKind::Deadlock,
            E::DuplicateKey => io::ErrorKind::InvalidInput,
            E::HolderEnded | E::Closed | E::Failed(_) => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// The reason why a lease ended.
///
/// # Example
///
/// ```
/// use leasehold::{Cause, Leases};
/// use std::time::Duration;
///
/// let lease = Leases::new().holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
/// let ended = lease.ended();
/// drop(lease);
/// assert_eq!(ended.wait(), Cause::Released);
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Cause {
    /// The holder released or dropped the lease. A panic or an early return drops it too, so the work may be
    /// unfinished.
    Released,
    /// The lease was not renewed within its term.
    Expired,
    /// The lease was [revoked](crate::Leases::revoke). If the holder releases it within the grace period, it ends as
    /// [`Released`](Self::Released) instead.
    Revoked,
    /// A holder of the same name [reacquired](crate::Holder::reacquire) the key.
    Taken,
    /// The remote backend confirmed no renewal, and its server-side TTL was about to expire. This can happen long before
    /// the term ends. In-process leases never end this way.
    Unreachable,
    /// The holder was [ended](crate::Holder::end).
    HolderEnded,
    /// The lease belonged to another process, and the grantor no longer lists it. Only observers of an election or a
    /// registry see this; they do not learn the actual cause.
    Gone,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Released => "it was released",
            Self::Expired => "it was not renewed within its term",
            Self::Revoked => "it was revoked",
            Self::Taken => "a holder of the same name has taken it over",
            Self::Unreachable => "its grantor could not be reached",
            Self::Gone => "the grantor no longer lists it",
            Self::HolderEnded => "its holder was ended",
        })
    }
}

/// The error of using a lease that has ended or is being revoked. The holder must stop its work.
///
/// The message names the holder and the token, so log the [key](crate::Lease::key) with it. The lease table has its
/// own error, [`table::Lost`](crate::table::Lost).
///
/// # Example
///
/// ```
/// use leasehold::{Cause, Leases};
/// use std::time::Duration;
///
/// let leases = Leases::new();
/// let mut lease = leases.holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
/// leases.revoke("report", Duration::from_secs(2)); // The holder has two seconds to finish.
/// let lost = lease.renew().unwrap_err();
/// assert_eq!(lost.cause, Cause::Revoked);
/// assert!(!lost.left().is_zero() && lease.check().is_ok()); // It can still write its last results.
/// println!("{}: {lost}", lease.key()); // report: ann is losing the lease with token 3145730 because it was revoked: finish within 2s
/// # Ok::<(), leasehold::AcquireError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lost {
    /// The reason why the lease was lost.
    pub cause: Cause,
    /// The name of the holder that lost the lease.
    pub holder: Arc<str>,
    /// The token of the lease.
    pub token: Token,
    left: Duration,
}

impl Lost {
    pub(crate) fn new(cause: Cause, left: Duration, holder: Arc<str>, token: Token) -> Self {
        Self { cause, holder, token, left }
    }

    /// Returns the time that the holder had left when this error occurred: the rest of the grace period after a
    /// revocation, or zero if the lease has ended.
    #[must_use]
    pub fn left(&self) -> Duration {
        self.left
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cause, holder, token, left } = self;
        if left.is_zero() {
            write!(
                f,
                "{holder} lost the lease with token {token} because {cause}: stop using the resource"
            )
        } else {
            write!(
                f,
                "{holder} is losing the lease with token {token} because {cause}: finish within {left:?}"
            )
        }
    }
}

impl Error for Lost {}

/// The error of [`Leases::revoke`](crate::Leases::revoke), [`Leases::revoke_owners`](crate::Leases::revoke_owners) and
/// [`RwLeases::revoke`](crate::RwLeases::revoke).
///
/// # Example
///
/// ```
/// use leasehold::{Leases, RevokeError};
/// use std::time::Duration;
///
/// assert_eq!(Leases::new().revoke("report", Duration::ZERO).wait(), Err(RevokeError::NotHeld));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RevokeError {
    /// No holder has a valid lease on the resource.
    NotHeld,
    /// The remote backend did not respond. In-process leases never return this.
    Unreachable,
}

impl fmt::Display for RevokeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotHeld => f.write_str("the resource is not held"),
            Self::Unreachable => Unreachable.fmt(f),
        }
    }
}

impl Error for RevokeError {}

/// The error returned when a remote backend does not respond. In-process leases never return this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreachable;

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(UNREACHABLE)
    }
}

impl Error for Unreachable {}

/// The checks of a request that depend only on its time.
impl dyn Timebase + '_ {
    /// Converts the term of a request to ticks. Fails if it is out of range, or the leases are closed.
    #[inline]
    pub(crate) fn term_ticks(&self, term: Duration) -> Result<u64, AcquireError> {
        self.driver().term_ticks(term).map_err(acquire_error)
    }

    /// Fails if the calling thread must not queue.
    #[inline]
    pub(crate) fn may_wait(&self) -> Result<(), AcquireError> {
        // The thread that calls the listener is the one that hands expired leases over.
        if self.is_in_listener() { Err(wait_in_listener()) } else { Ok(()) }
    }
}

#[cold]
fn wait_in_listener() -> AcquireError {
    AcquireError::Failed(
        "a listener cannot wait for a lease of its own table: use `if_free`, or wait in another thread".into(),
    )
}

/// Converts a rejection that waiting would not overcome.
pub(crate) fn acquire_error(refusal: TryAcquireError) -> AcquireError {
    match refusal {
        TryAcquireError::Closed => AcquireError::Closed,
        TryAcquireError::TermTooLong { max, requested } => {
            // The table's term includes the margins, a quarter.
            let mut reason = format!("the term is longer than {:?}", max - max / 5);
            // No table grants so much, so it probably stands for "forever".
            if requested > Duration::from_hours(13 * 24) {
                reason += ": use a `KeyedLock`, or an ordinary term and `renew_for(Duration::MAX)` for a lease that must not expire";
            }
            AcquireError::Failed(reason.into())
        }
        TryAcquireError::TermZero => AcquireError::Failed(
            "the term is zero or shorter than one clock tick: use a longer term".into(),
        ),
        other => AcquireError::Failed(other.to_string().into()),
    }
}

/// Converts the system's refusal to start the sweeper's thread.
pub(crate) fn sweeper_error(error: io::Error) -> AcquireError {
    let reason = format!("the thread that looks after leases did not start: {error}");
    AcquireError::Failed(reason.into())
}
