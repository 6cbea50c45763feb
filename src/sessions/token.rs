//! The token of a session, and its text form.

use core::error::Error;
use core::fmt;
use core::str::FromStr;
use std::time::UNIX_EPOCH;

use crate::clock::wall;
use crate::id::Token;
use crate::sync::process;
use crate::sync::std_atomic::{AtomicU64, Ordering};

/// Identifies one session of one [`Sessions`](super::Sessions). The client sends it back with the key.
///
/// Another `Sessions` rejects it, in this process or in a later run. It is **not a secret**: tokens are easy to guess, so
/// authenticate clients separately.
///
/// The text form, which `serde` uses too, is 32 hexadecimal digits.
///
/// # Fencing
///
/// A later session of a key has a larger token, and the text forms sort the same way. This also holds across restarts,
/// unless the system's wall clock was set back between them.
///
/// # Example
///
/// ```
/// use leasehold::Sessions;
/// use leasehold::sessions::SessionToken;
/// use std::time::Duration;
///
/// let sessions = Sessions::<u64, ()>::new();
/// let first = sessions.try_insert(7, (), Duration::from_secs(30))?;
/// let from_client: SessionToken = first.to_string().parse()?;
/// sessions.remove(&7, from_client)?;
/// assert!(sessions.try_insert(7, (), Duration::from_secs(30))? > first);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionToken {
    pub(super) issuer: Issuer,
    pub(super) fence: Token,
}

impl SessionToken {
    /// A token that no session has. With `text.parse().unwrap_or(SessionToken::INVALID)`, a malformed token is rejected
    /// like a wrong one.
    pub const INVALID: Self = Self { issuer: Issuer(0), fence: Token::new(1).unwrap() };

    /// Returns the token's lower 64 bits, for a [`Fence`](crate::Fence) or a protocol with numeric tokens. They rise per
    /// key, also [across restarts](crate::docs::guide#persisting-tokens). They exceed 2^53, so send them to JavaScript as text.
    #[must_use]
    pub const fn fence(self) -> Token {
        self.fence
    }
}

/// Identifies a `Sessions`: the wall time of its creation in milliseconds, followed by 20 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Issuer(u64);

impl Issuer {
    /// Returns an id that is larger than all earlier ones of this process.
    pub(super) fn mint() -> Self {
        const RANDOM_BITS: u32 = 20;
        static LAST: AtomicU64 = AtomicU64::new(0);
        static LAST_PROCESS: AtomicU64 = AtomicU64::new(0);
        let now = wall::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut millis = now.as_millis() as u64;
        let process = process::id();
        let random = wall::nonce() >> (u64::BITS - RANDOM_BITS);
        // Forked siblings inherit `LAST`, and would all count on from it. So a process's first id is in a later millisecond.
        // Acquire: pairs with the store below, so that this thread counts on from that first id.
        if LAST_PROCESS.load(Ordering::Acquire) != process {
            // Relaxed: only the value matters.
            millis = millis.max((LAST.load(Ordering::Relaxed) >> RANDOM_BITS) + 1);
        }
        // Relaxed: only the value matters.
        LAST.fetch_max(millis << RANDOM_BITS | random, Ordering::Relaxed);
        // Release: publishes the maximum.
        LAST_PROCESS.store(process, Ordering::Release);
        // Relaxed: each call returns another value, at or above the maximum.
        Self(LAST.fetch_add(1, Ordering::Relaxed))
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.issuer.0, self.fence.get())
    }
}

impl fmt::Debug for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionToken({self})")
    }
}

impl FromStr for SessionToken {
    type Err = ParseTokenError;

    fn from_str(text: &str) -> Result<Self, ParseTokenError> {
        // `from_str_radix` alone would also accept a sign.
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bits = u128::from_str_radix(text, 16).ok().filter(|_| is_hex).ok_or(ParseTokenError)?;
        let fence = Token::new(bits as u64).ok_or(ParseTokenError)?;
        Ok(Self { issuer: Issuer((bits >> 64) as u64), fence })
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for SessionToken {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for SessionToken {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The error of parsing a text that is not a [`SessionToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParseTokenError;

impl fmt::Display for ParseTokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not a session token: send the 32 hexadecimal digits that the insert returned")
    }
}

impl Error for ParseTokenError {}
