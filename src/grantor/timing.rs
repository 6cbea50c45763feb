//! For how long a grantor promises a lease, and how often that is renewed.

use core::error::Error;
use core::fmt;
use core::time::Duration;

/// The timeouts of a connection to a grantor. Choose the promise (the server-side TTL), and the rest is derived from
/// it.
///
/// ```text
///  0                 1/3 of the rest                    8 s       10 s
///  |-----------------|------------|------------|--------|---------|
///  promised          first        second       ...      holder    another holder
///                    attempt      attempt               stops     can be granted it
///                                                       |- margin -|
/// ```
///
/// A longer promise survives a longer outage, but a crashed process also blocks its keys for that long.
///
/// # Example
///
/// ```
/// use leasehold::grantor::Timing;
/// use std::time::Duration;
///
/// let timing = Timing::new(Duration::from_secs(10))?;
/// assert_eq!(timing.margin(), Duration::from_secs(2));
/// assert_eq!(timing.keeps(), Duration::from_secs(8));
/// assert_eq!((timing.attempts(), timing.attempt()), (2, Duration::from_secs(2)));
///
/// let refused = timing.with_attempts(3, Duration::from_secs(2)).unwrap_err();
/// assert!(refused.to_string().starts_with("3 attempts of 2s do not fit before the margin"));
/// # Ok::<(), leasehold::grantor::TimingError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    promise: Duration,
    margin: Duration,
    attempts: u32,
    attempt: Duration,
}

impl Timing {
    /// Creates the timing for a server-side TTL of `promise`. The margin is a fifth of it, and two renewal attempts fit
    /// before the margin.
    ///
    /// # Errors
    ///
    /// [`TimingError::TooShort`] if the promise is shorter than a millisecond.
    pub fn new(promise: Duration) -> Result<Self, TimingError> {
        if promise < Duration::from_millis(1) {
            return Err(TimingError::TooShort { promise });
        }
        let margin = promise / 5;
        Ok(Self { promise, margin, attempts: 2, attempt: (promise - margin) / 4 })
    }

    /// Sets the safety margin between a lease's end for its holder and the next grant. An operation that the holder
    /// started in time has this long to finish. The attempts' timeouts are adjusted to fit.
    ///
    /// # Errors
    ///
    /// [`TimingError::MarginTooLong`] if it leaves less than half of the promise, and [`TimingError::TooManyAttempts`]
    /// if it leaves no time for the attempts.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::grantor::Timing;
    /// use std::time::Duration;
    ///
    /// let timing = Timing::new(Duration::from_secs(10))?.with_margin(Duration::from_secs(4))?;
    /// assert_eq!(timing.keeps(), Duration::from_secs(6));
    /// assert!(timing.with_margin(Duration::from_secs(6)).is_err());
    /// # Ok::<(), leasehold::grantor::TimingError>(())
    /// ```
    pub fn with_margin(self, margin: Duration) -> Result<Self, TimingError> {
        if margin > self.promise / 2 {
            return Err(TimingError::MarginTooLong { margin, promise: self.promise });
        }
        let room = (self.promise - margin) / 2;
        let (attempts, each) = (self.attempts, room / self.attempts);
        if each.is_zero() {
            return Err(TimingError::TooManyAttempts { attempts, each, room });
        }
        Ok(Self { margin, attempt: each, ..self })
    }

    /// Sets how many renewal attempts must fit before the margin, and the timeout of each. A slow attempt does not
    /// shorten the next one.
    ///
    /// # Errors
    ///
    /// [`TimingError::TooManyAttempts`] if they do not fit, or if there are none.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::grantor::Timing;
    /// use std::time::Duration;
    ///
    /// let timing = Timing::new(Duration::from_secs(10))?.with_attempts(5, Duration::from_secs(1))?;
    /// assert_eq!(timing.attempt(), Duration::from_secs(1));
    /// # Ok::<(), leasehold::grantor::TimingError>(())
    /// ```
    pub fn with_attempts(self, attempts: u32, each: Duration) -> Result<Self, TimingError> {
        // The first attempt begins at a third.
        let room = self.keeps() - self.keeps() / 3;
        let fits = each.checked_mul(attempts).is_some_and(|all| all <= room);
        if attempts == 0 || each.is_zero() || !fits {
            return Err(TimingError::TooManyAttempts { attempts, each, room });
        }
        Ok(Self { attempts, attempt: each, ..self })
    }

    /// Returns the server-side TTL: how long the service reserves a resource after each renewal.
    #[must_use]
    pub fn promise(&self) -> Duration {
        self.promise
    }

    /// Returns the part of the promise that the holder does not use.
    #[must_use]
    pub fn margin(&self) -> Duration {
        self.margin
    }

    /// Returns how long the holder may rely on a renewal: the promise minus the margin. A grantor responds with this
    /// value.
    #[must_use]
    pub fn keeps(&self) -> Duration {
        self.promise - self.margin
    }

    /// Returns how many attempts to renew a lease fit before the margin.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Returns the timeout of one attempt.
    #[must_use]
    pub fn attempt(&self) -> Duration {
        self.attempt
    }
}

/// The error of an invalid [`Timing`].
///
/// # Example
///
/// ```
/// use leasehold::grantor::{Timing, TimingError};
/// use std::time::Duration;
///
/// let promise = Duration::from_micros(1);
/// assert_eq!(Timing::new(promise), Err(TimingError::TooShort { promise }));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimingError {
    /// The promise is shorter than a millisecond.
    TooShort {
        /// The promise.
        promise: Duration,
    },
    /// The margin is more than half of the promise.
    MarginTooLong {
        /// The margin.
        margin: Duration,
        /// The promise.
        promise: Duration,
    },
    /// The attempts to renew a lease do not fit before the margin, or there are none.
    TooManyAttempts {
        /// The number of attempts.
        attempts: u32,
        /// The timeout of each.
        each: Duration,
        /// The time available for all of them.
        room: Duration,
    },
}

impl fmt::Display for TimingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooShort { promise } => {
                write!(f, "a promise of {promise:?} is too short: use 1 ms or more")
            }
            Self::MarginTooLong { margin, promise } => {
                write!(
                    f,
                    "a margin of {margin:?} leaves less than half of the promise of {promise:?}"
                )
            }
            Self::TooManyAttempts { attempts: 0, .. } => {
                f.write_str("a lease cannot be renewed in 0 attempts: use 1 or more")
            }
            Self::TooManyAttempts { each, .. } if each.is_zero() => {
                f.write_str("an attempt of 0 s has no time for an answer: use a longer one")
            }
            Self::TooManyAttempts { attempts, each, room } => write!(
                f,
                "{attempts} attempts of {each:?} do not fit before the margin: there are {room:?} for them. Use a \
                 longer promise, or shorter attempts"
            ),
        }
    }
}

impl Error for TimingError {}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn times_that_fit_are_kept_and_others_are_refused() {
        let (secs, nano) = (Duration::from_secs, Duration::from_nanos(1));
        let (least, timing) = (Duration::from_millis(1), Timing::new(secs(15)).unwrap());
        let times = |it: Timing| (it.margin(), it.keeps(), it.attempts(), it.attempt());
        assert_eq!(times(timing), (secs(3), secs(12), 2, secs(3)));
        let longer = timing.with_margin(secs(5)).unwrap();
        assert_eq!(times(longer), (secs(5), secs(10), 2, secs(5) / 2));
        let more = timing.with_attempts(4, secs(2)).unwrap();
        assert_eq!(times(more), (secs(3), secs(12), 4, secs(2)));
        assert!(timing.with_margin(secs(15) / 2).is_ok());
        let many = Timing::new(least).unwrap().with_attempts(300_000, nano).unwrap();
        for (refused, text) in [
            (Timing::new(least - nano), "too short"),
            (timing.with_margin(secs(15) / 2 + nano), "less than half"),
            (many.with_margin(least / 2), "an attempt of 0 s"),
            (timing.with_attempts(4, secs(2) + nano), "do not fit"),
            (timing.with_attempts(0, secs(1)), "in 0 attempts"),
            (timing.with_attempts(1, Duration::ZERO), "an attempt of 0 s"),
        ] {
            let error = refused.unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }
}
