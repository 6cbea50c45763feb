//! Refuses fencing tokens that are older than the newest one seen, on the side that a lease protects.

use core::fmt;

use crate::id::Token;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};

/// Tracks the highest fencing token of a resource, and rejects lower ones.
///
/// Call [`admit`](Self::admit) before each write to the protected resource.
///
/// # Limits
///
/// - **The check and the write are not atomic.** A holder that is paused after its check can write after its successor.
///   The fence narrows this race but does not close it. For a value in memory, use [`Fenced`], which checks and writes
///   under one lock. For a database, compare the token in the same transaction or statement as the write.
/// - **A fence is not persistent.** A new fence admits any token. If the data outlives the process, first admit the
///   highest token that is [stored with it](crate::docs::guide#persisting-tokens).
/// - **Use one fence per resource.** Tokens of different resources are not comparable.
/// - **Only earlier writes are synchronised.** A thread that reads a token from the fence sees what the admitting
///   thread did before `admit`. Later writes need their own synchronisation.
///
/// # Example
///
/// ```
/// use leasehold::{Fence, Token};
///
/// static DISK: Fence = Fence::new();
///
/// let (old, new) = (Token::new(7).unwrap(), Token::new(8).unwrap());
/// assert!(DISK.admit(old).is_ok());
/// assert!(DISK.admit(old).is_ok()); // A token is admitted any number of times.
/// assert!(DISK.admit(new).is_ok());
///
/// let stale = DISK.admit(old).unwrap_err();
/// assert_eq!((stale.offered, stale.highest), (old, new));
/// ```
#[derive(Default)]
pub struct Fence {
    /// The highest admitted token; 0 if there is none.
    highest: AtomicU64,
}

impl Fence {
    /// Creates a fence that has admitted no token yet.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Fence;
    ///
    /// static DISK: Fence = Fence::new();
    /// assert_eq!(DISK.highest(), None);
    /// ```
    #[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
    #[must_use]
    pub const fn new() -> Self {
        Self { highest: AtomicU64::new(0) }
    }

    /// Creates a fence that has admitted no token yet.
    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    #[must_use]
    pub fn new() -> Self {
        Self { highest: AtomicU64::new(0) }
    }

    /// Admits a token, unless a higher one was admitted before.
    ///
    /// This is lock-free. Admitting the highest token again stores nothing.
    ///
    /// # Errors
    ///
    /// [`StaleToken`] if a higher token was admitted before. The caller's lease has ended, and it must not write.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Fence, Token};
    ///
    /// let fence = Fence::new();
    /// fence.admit(Token::new(2).unwrap())?;
    /// assert!(fence.admit(Token::new(1).unwrap()).is_err());
    /// # Ok::<(), leasehold::StaleToken>(())
    /// ```
    #[inline]
    pub fn admit(&self, token: Token) -> Result<(), StaleToken> {
        // Acquire: pairs with the Release of the admission that stored the token that this load reads.
        let mut highest = self.highest.load(Ordering::Acquire);
        if highest < token.get() {
            // AcqRel: Acquire as above; Release hands what this thread did so far to threads that read the new token.
            // This is one step, so it never replaces a higher token by a lower one.
            highest = self.highest.fetch_max(token.get(), Ordering::AcqRel);
        }
        match Token::new(highest) {
            Some(highest) if highest > token => Err(StaleToken { offered: token, highest }),
            _ => Ok(()),
        }
    }

    /// Returns the highest admitted token; `None` if there is none. Another thread may admit a higher one at any time.
    #[must_use]
    pub fn highest(&self) -> Option<Token> {
        // Acquire: pairs with the Release in `admit`.
        Token::new(self.highest.load(Ordering::Acquire))
    }
}

impl fmt::Debug for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fence").field("highest", &self.highest()).finish()
    }
}

/// A value that rejects writes with stale fencing tokens. It checks the token and writes under one lock.
///
/// # Limits
///
/// - **An expired lease can still write**, until a successor presents its token here.
/// - **Use one `Fenced` per resource.** Tokens of different resources are not comparable.
/// - **It is not lock-free.** If a thread is suspended within its closure, all other calls wait. Compute before the
///   call, and only store within the closure.
/// - **There is no rollback or poisoning.** If a closure panics, the value stays as the closure left it, the token
///   stays admitted, and the lock is released.
/// - **Calls cannot be nested.** A closure that uses the same `Fenced` deadlocks.
///
/// # Example
///
/// ```
/// use leasehold::{Fenced, Token};
///
/// let balance = Fenced::new(100);
/// let (old, new) = (Token::new(7).unwrap(), Token::new(8).unwrap());
///
/// balance.write(old, |b| *b -= 30)?;
/// balance.write(new, |b| *b -= 20)?;
/// // The first holder was paused, and does not know that it has lost its lease.
/// assert!(balance.write(old, |b| *b -= 30).is_err());
/// assert_eq!(balance.read(|b| *b), 50);
/// # Ok::<(), leasehold::StaleToken>(())
/// ```
#[doc(alias("fencing", "split brain"))]
pub struct Fenced<T> {
    inner: Mutex<Inner<T>>,
}

struct Inner<T> {
    highest: Option<Token>,
    /// The highest token of a shared lease that has read.
    reader: Option<Token>,
    value: T,
}

impl<T> Fenced<T> {
    /// Creates a fenced value that accepts any token for its first write.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Fenced;
    ///
    /// static LEADER: Fenced<Option<u64>> = Fenced::new(None);
    /// assert_eq!(LEADER.read(|leader| *leader), None);
    /// ```
    pub const fn new(value: T) -> Self {
        Self { inner: Mutex::new(Inner { highest: None, reader: None, value }) }
    }

    /// Calls `write` with the value, unless a token higher than `token` wrote before.
    ///
    /// If `write` panics, the panic propagates to the caller. `token` stays admitted, and the value stays as `write`
    /// left it.
    ///
    /// # Errors
    ///
    /// [`StaleToken`] if a higher token wrote or [read](Self::read_shared) before. The caller's lease has ended, and
    /// `write` was not called.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::{Fenced, Token};
    ///
    /// let log = Fenced::new(Vec::new());
    /// let length = log.write(Token::new(1).unwrap(), |log| {
    ///     log.push("started");
    ///     log.len()
    /// })?;
    /// assert_eq!(length, 1);
    /// # Ok::<(), leasehold::StaleToken>(())
    /// ```
    pub fn write<R>(&self, token: Token, write: impl FnOnce(&mut T) -> R) -> Result<R, StaleToken> {
        let mut inner = self.inner.lock();
        match inner.highest.max(inner.reader) {
            Some(highest) if highest > token => Err(StaleToken { offered: token, highest }),
            _ => {
                inner.highest = Some(token);
                Ok(write(&mut inner.value))
            }
        }
    }

    /// Calls `read` with the value. This needs no token.
    ///
    /// The value may change as soon as `read` has returned. For a read-modify-write, use one call of
    /// [`write`](Self::write).
    pub fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.inner.lock().value)
    }

    /// Calls `read` with the value on behalf of a [shared lease](crate::RwHolder::shared). From then on, earlier writers are
    /// rejected, so all successful reads under one lease see the same value. Readers never reject each other.
    ///
    /// # Errors
    ///
    /// [`StaleToken`] if a later writer has written. `read` was not called.
    pub fn read_shared<R>(
        &self,
        token: SharedToken,
        read: impl FnOnce(&T) -> R,
    ) -> Result<R, StaleToken> {
        let mut inner = self.inner.lock();
        if let Some(highest) = inner.highest.filter(|highest| *highest > token.0) {
            return Err(StaleToken { offered: token.0, highest });
        }
        inner.reader = inner.reader.max(Some(token.0));
        Ok(read(&inner.value))
    }

    /// Returns the highest token that wrote; `None` if there is none. Another thread may write with a higher one at any
    /// time.
    #[must_use]
    pub fn highest(&self) -> Option<Token> {
        self.inner.lock().highest
    }

    /// Returns the value, and drops the fence.
    #[must_use]
    pub fn into_inner(self) -> T {
        self.inner.into_inner().value
    }

    /// Returns a mutable reference to the value. This needs neither a token nor the lock, as the caller has the only
    /// reference.
    #[must_use]
    pub fn get_mut(&mut self) -> &mut T {
        &mut self.inner.get_mut().value
    }
}

impl<T: Default> Default for Fenced<T> {
    fn default() -> Self {
        Self::new(T::default())
    }
}

impl<T: fmt::Debug> fmt::Debug for Fenced<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct("Fenced");
        match self.inner.try_lock() {
            Some(inner) => {
                out.field("highest", &inner.highest).field("value", &inner.value).finish()
            }
            // Waiting for the lock could deadlock, as the closure of a write may print this.
            None => out.finish_non_exhaustive(),
        }
    }
}

/// The fencing token of a [shared lease](crate::RwHolder::shared). It can [read](Fenced::read_shared), but not write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct SharedToken(pub(crate) Token);

impl SharedToken {
    /// Returns the token for an external resource. It is above those of the key's earlier writers, and below those of
    /// its later ones. Compare it only with writers' tokens.
    #[must_use]
    pub fn into_inner(self) -> Token {
        self.0
    }
}

/// The error of presenting a fencing token that is lower than one already admitted. The token's lease has ended.
///
/// It contains only tokens, so log the key with it. To find a token's holder, see [`Lost`](crate::Lost) or the `Debug`
/// output of a [`Lease`](crate::Lease).
///
/// # Example
///
/// ```
/// use leasehold::{Fence, StaleToken, Token};
///
/// let fence = Fence::new();
/// fence.admit(Token::new(2).unwrap())?;
/// let stale = fence.admit(Token::new(1).unwrap()).unwrap_err();
/// assert_eq!((stale.offered.get(), stale.highest.get()), (1, 2));
/// # Ok::<(), StaleToken>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StaleToken {
    /// The rejected token.
    pub offered: Token,
    /// The highest token that was admitted before.
    pub highest: Token,
}

impl fmt::Display for StaleToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { offered, highest } = self;
        write!(f, "fencing token {offered} is stale: a newer holder has presented token {highest}")
    }
}

impl core::error::Error for StaleToken {}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests;
