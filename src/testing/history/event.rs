//! One call on a lease table and what it answered.

use core::fmt;

use crate::id::{HolderId, Token};

/// One recorded call, with its timing, resource, holder and outcome.
///
/// A [`Log`](super::Log) creates these. The fields are public so that a history may also come from a server's log or a
/// test of the checker.
///
/// # Example
///
/// ```
/// use leasehold::testing::history::{Event, Outcome};
/// use leasehold::Token;
/// use leasehold::table::HolderId;
///
/// let token = Token::new(9).unwrap();
/// let event = Event {
///     before: 5,
///     after: 6,
///     began: 0,
///     returned: 1,
///     resource: "disk",
///     holder: HolderId::new(1)?,
///     outcome: Outcome::Checked { token },
/// };
/// assert!(event.to_string().starts_with("check that found token 9 valid"));
/// # Ok::<(), leasehold::table::InvalidHolder>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<R = u64> {
    /// Tick of the table's clock, read before the call.
    pub before: u64,
    /// Tick of the table's clock, read after the call.
    pub after: u64,
    /// How many calls had returned when this one began.
    pub began: u64,
    /// The place of this call in the order of returns, counted from 1.
    pub returned: u64,
    /// The resource.
    pub resource: R,
    /// The holder that made the call. Only that of a grant matters to the checker.
    pub holder: HolderId,
    /// The result of the call.
    pub outcome: Outcome,
}

impl<R> Event<R> {
    /// Returns whether this call had returned before `other` began, so that its effect came first.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::HolderId;
    /// use leasehold::testing::history::{Outcome, Recorder};
    ///
    /// let recorder = Recorder::<u64>::new(|| 0);
    /// let mut log = recorder.log();
    /// let holder = HolderId::mint();
    /// let (first, overlapping) = (log.begin(1, holder), log.begin(1, holder));
    /// log.end(first, Outcome::Refused { by: None });
    /// let last = log.begin(1, holder);
    /// log.end(overlapping, Outcome::Refused { by: None });
    /// log.end(last, Outcome::Refused { by: None });
    /// log.finish();
    ///
    /// let events = recorder.take();
    /// assert!(events[0].precedes(&events[2]));
    /// assert!(!events[0].precedes(&events[1]) && !events[1].precedes(&events[0]));
    /// ```
    #[must_use]
    pub const fn precedes(&self, other: &Self) -> bool {
        self.returned <= other.began
    }

    /// Returns the token that the call is about, if it named one.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::testing::history::{Outcome, Recorder};
    /// use leasehold::Token;
    /// use leasehold::table::HolderId;
    ///
    /// let recorder = Recorder::new(|| 0);
    /// let mut log = recorder.log();
    /// let token = Token::new(1).unwrap();
    /// for outcome in [Outcome::Granted { token, term_ticks: 10 }, Outcome::Released { token }] {
    ///     let call = log.begin("disk", HolderId::new(1)?);
    ///     log.end(call, outcome);
    /// }
    /// log.finish();
    /// assert!(recorder.take().iter().all(|event| event.token() == Some(token)));
    /// # Ok::<(), leasehold::table::InvalidHolder>(())
    /// ```
    #[must_use]
    pub const fn token(&self) -> Option<Token> {
        self.outcome.token()
    }
}

impl<R: fmt::Debug> fmt::Display for Event<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { before, after, began, returned, resource, holder, outcome } = self;
        write!(f, "{outcome} on {resource:?} by holder {holder} ")?;
        write!(
            f,
            "[ticks {before} to {after}; {began} had returned when it began, it was no. {returned}]"
        )
    }
}

/// The result of a call on a lease table. Durations are in ticks of the table's clock.
///
/// # Example
///
/// ```
/// use leasehold::Token;
/// use leasehold::testing::history::Outcome;
///
/// let outcome = Outcome::Granted { token: Token::new(7).unwrap(), term_ticks: 30 };
/// assert_eq!(outcome.to_string(), "grant of token 7 for 30 ticks");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// A lease was granted.
    Granted {
        /// The fencing token.
        token: Token,
        /// How long from the grant to the deadline.
        term_ticks: u64,
    },
    /// A lease was granted to a holder that may have taken it over from itself.
    Reacquired {
        /// The fencing token.
        token: Token,
        /// How long from the grant to the deadline.
        term_ticks: u64,
    },
    /// No lease was granted.
    Refused {
        /// The conflicting lease, if the error named one.
        by: Option<Token>,
    },
    /// A renewal succeeded.
    Renewed {
        /// The lease.
        token: Token,
        /// How long from the renewal to the deadline, unless that was later already.
        term_ticks: u64,
    },
    /// A renewal failed, and not because the lease had ended: it is closing, or the term was too long. Says nothing
    /// about the lease.
    RenewRefused {
        /// The lease.
        token: Token,
    },
    /// A renewal failed because the lease had ended.
    RenewLost {
        /// The lease.
        token: Token,
    },
    /// A release succeeded: it ended the lease.
    Released {
        /// The lease.
        token: Token,
    },
    /// A release failed because the lease had ended.
    ReleaseLost {
        /// The lease.
        token: Token,
    },
    /// A guard was dropped, which is a release with an unknown result.
    Dropped {
        /// The lease.
        token: Token,
    },
    /// A check found the lease valid.
    Checked {
        /// The lease.
        token: Token,
    },
    /// A check found that the lease had ended.
    CheckLost {
        /// The lease.
        token: Token,
    },
    /// The lease was revoked at once.
    Revoked {
        /// The lease.
        token: Token,
    },
    /// The lease was revoked with grace: it is closing, and ends by itself.
    Closing {
        /// The lease.
        token: Token,
        /// How long from the revocation to the deadline, unless that was earlier already.
        grace_ticks: u64,
    },
}

impl Outcome {
    /// Returns the token that the outcome names, if there is one.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Token;
    /// use leasehold::testing::history::Outcome;
    ///
    /// let token = Token::new(7).unwrap();
    /// assert_eq!(Outcome::Checked { token }.token(), Some(token));
    /// assert_eq!(Outcome::Refused { by: None }.token(), None);
    /// ```
    #[must_use]
    pub const fn token(&self) -> Option<Token> {
        match *self {
            Self::Refused { by } => by,
            Self::Granted { token, .. }
            | Self::Reacquired { token, .. }
            | Self::Renewed { token, .. }
            | Self::RenewRefused { token }
            | Self::RenewLost { token }
            | Self::Released { token }
            | Self::ReleaseLost { token }
            | Self::Dropped { token }
            | Self::Checked { token }
            | Self::CheckLost { token }
            | Self::Revoked { token }
            | Self::Closing { token, .. } => Some(token),
        }
    }

    /// Returns the term, if the call was granted a lease.
    pub(super) const fn granted_ticks(&self) -> Option<u64> {
        match *self {
            Self::Granted { term_ticks, .. } | Self::Reacquired { term_ticks, .. } => {
                Some(term_ticks)
            }
            _ => None,
        }
    }

    /// Returns whether the call answered that a lease was the current one.
    pub(super) const fn says_current(&self) -> bool {
        matches!(
            self,
            Self::Renewed { .. }
                | Self::Released { .. }
                | Self::Checked { .. }
                | Self::Revoked { .. }
                | Self::Closing { .. }
                | Self::Refused { by: Some(_) }
        )
    }

    /// Returns whether the call answered that the lease was over before.
    pub(super) const fn says_lost(&self) -> bool {
        matches!(self, Self::RenewLost { .. } | Self::ReleaseLost { .. } | Self::CheckLost { .. })
    }

    /// Returns whether the call may have ended the lease.
    pub(super) const fn may_end(&self) -> bool {
        matches!(self, Self::Released { .. } | Self::Dropped { .. } | Self::Revoked { .. })
    }
}

impl fmt::Display for Outcome {
    #[inline]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Granted { token, term_ticks } => {
                write!(f, "grant of token {token} for {term_ticks} ticks")
            }
            Self::Reacquired { token, term_ticks } => {
                write!(f, "grant of token {token} to a former holder for {term_ticks} ticks")
            }
            Self::Refused { by: Some(token) } => write!(f, "refusal because of token {token}"),
            Self::Refused { by: None } => write!(f, "refusal"),
            Self::Renewed { token, term_ticks } => {
                write!(f, "renewal of token {token} for {term_ticks} ticks")
            }
            Self::RenewRefused { token } => write!(f, "refused renewal of token {token}"),
            Self::RenewLost { token } => write!(f, "renewal that found token {token} over"),
            Self::Released { token } => write!(f, "release of token {token}"),
            Self::ReleaseLost { token } => write!(f, "release that found token {token} over"),
            Self::Dropped { token } => write!(f, "drop of the guard of token {token}"),
            Self::Checked { token } => write!(f, "check that found token {token} valid"),
            Self::CheckLost { token } => write!(f, "check that found token {token} over"),
            Self::Revoked { token } => write!(f, "revocation of token {token}"),
            Self::Closing { token, grace_ticks } => {
                write!(f, "revocation of token {token} with a grace of {grace_ticks} ticks")
            }
        }
    }
}
