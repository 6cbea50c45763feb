//! Identifiers of a holder ([`HolderId`]), a grant ([`Token`]) and a table ([`TableId`]).

#[cfg(feature = "serde")]
mod serialized;

use core::fmt;
use core::num::{NonZeroU64, ParseIntError};
use core::str::FromStr;

use crate::sync::process;

/// Identifies the holder of a lease: a number from 1 to 2^46 − 1.
///
/// The table compares holders only by this number: two workers that use the same number are one holder. Use your own
/// number with [`HolderId::new`] (a worker's index plus one, as 0 is rejected), or get a new one from
/// [`HolderId::mint`]. Minted ids begin at 2^45, so they never equal a smaller number of your own.
///
/// # Example
///
/// ```
/// use leasehold::table::HolderId;
///
/// let worker = HolderId::new(7)?;
/// assert_eq!(worker.get(), 7);
/// assert_ne!(HolderId::mint(), HolderId::mint());
/// assert!(HolderId::new(0).is_err());
/// # Ok::<(), leasehold::table::InvalidHolder>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(try_from = "u64", into = "u64"))]
pub struct HolderId(NonZeroU64);

impl HolderId {
    /// The number of bits of an id.
    pub(crate) const BITS: u32 = 46;
    /// The largest id: 2^46 − 1.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::HolderId;
    ///
    /// assert!(HolderId::new(HolderId::MAX).is_ok());
    /// assert!(HolderId::new(HolderId::MAX + 1).is_err());
    /// ```
    pub const MAX: u64 = (1 << Self::BITS) - 1;
    /// The smallest id that [`mint`](Self::mint) returns: 2^45.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::HolderId;
    ///
    /// assert!(HolderId::mint().get() >= HolderId::FIRST_MINTED);
    /// ```
    pub const FIRST_MINTED: u64 = 1 << (Self::BITS - 1);

    /// Creates a holder id from your own number.
    ///
    /// # Errors
    ///
    /// [`InvalidHolder`] if `id` is 0 or above [`HolderId::MAX`].
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::{HolderId, InvalidHolder};
    ///
    /// assert_eq!(HolderId::new(7)?.get(), 7);
    /// assert!(HolderId::new(0).is_err());
    /// # Ok::<(), InvalidHolder>(())
    /// ```
    pub const fn new(id: u64) -> Result<Self, InvalidHolder> {
        match NonZeroU64::new(id) {
            Some(id) if id.get() <= Self::MAX => Ok(Self(id)),
            _ => Err(InvalidHolder { id }),
        }
    }

    /// Returns a new holder id. No other call in this process returns the same one.
    ///
    /// # Panics
    ///
    /// If 2^45 ids were minted. At a million ids a second, that takes a year: mint an id for each worker or actor, not
    /// for each task. The counter does not wrap, as two holders would then have the same id.
    #[must_use]
    pub fn mint() -> Self {
        Self::mint_many(1)
    }

    /// Mints `count` consecutive ids, and returns the first.
    pub(crate) fn mint_many(count: usize) -> Self {
        let first = Self::FIRST_MINTED + process::next_holders(count as u64);
        let id = Self::new(first + (count as u64 - 1)).and(Self::new(first));
        id.expect("2^45 holder ids were minted: mint one for each worker, not for each task")
    }

    /// Returns a later id of the same call of [`mint_many`](Self::mint_many).
    #[cfg(feature = "leases")]
    #[inline]
    pub(crate) fn plus(self, offset: usize) -> Self {
        Self(self.0.saturating_add(offset as u64))
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }

    /// Returns the holder with a number that was unpacked from a slot; `None` for 0, which stands for no holder.
    pub(crate) const fn from_bits(bits: u64) -> Option<Self> {
        match Self::new(bits) {
            Ok(holder) => Some(holder),
            Err(_) => None,
        }
    }
}

impl fmt::Debug for HolderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HolderId({})", self.get())
    }
}

impl fmt::Display for HolderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl From<HolderId> for u64 {
    fn from(id: HolderId) -> Self {
        id.get()
    }
}

impl TryFrom<u64> for HolderId {
    type Error = InvalidHolder;

    fn try_from(id: u64) -> Result<Self, InvalidHolder> {
        Self::new(id)
    }
}

/// The error of [`HolderId::new`]: the number is 0 or above [`HolderId::MAX`].
///
/// # Example
///
/// ```
/// use leasehold::table::HolderId;
///
/// let error = HolderId::new(u64::MAX).unwrap_err();
/// assert_eq!(error.id, u64::MAX);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidHolder {
    /// The rejected number.
    pub id: u64,
}

impl fmt::Display for InvalidHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is not a holder id: use 1 to {}, or HolderId::mint()", self.id, HolderId::MAX)
    }
}

impl core::error::Error for InvalidHolder {}

/// A fencing token: the number of a grant. It is larger than that of every earlier grant of the same resource.
///
/// Send the token with every request to the protected system, which must reject tokens below the highest that it has
/// seen. [`Fence`](crate::Fence) and [`Fenced`](crate::Fenced) do this in memory. A paused holder then cannot overwrite
/// its successor's writes.
///
/// A renewal keeps the token. Tokens of different resources cannot be compared and are often equal, so only the key and
/// the token together identify a grant. A token is never 0.
///
/// The tokens of a table exceed 2^53, where JavaScript and Lua round numbers. So in a human-readable format, `serde` writes
/// a token of 2^53 or more as a string of digits, and reads both forms.
///
/// The idea comes from the leases of Gray and Cheriton (SOSP 1989) and the sequencers of Chubby (Burrows, OSDI 2006).
///
/// # Example
///
/// ```
/// use leasehold::Token;
///
/// let token = Token::new(3).unwrap();
/// assert!(token > Token::new(2).unwrap());
/// assert_eq!(Token::new(0), None);
/// assert_eq!(token.get(), 3);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(alias = "fencing token")]
pub struct Token(NonZeroU64);

impl Token {
    /// Returns the token with this number, for a token that was stored or sent. Returns `None` for 0.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Token;
    ///
    /// assert_eq!(Token::new(3).map(Token::get), Some(3));
    /// assert_eq!(Token::new(0), None);
    /// ```
    #[must_use]
    pub const fn new(token: u64) -> Option<Self> {
        match NonZeroU64::new(token) {
            Some(token) => Some(Self(token)),
            None => None,
        }
    }

    /// Returns the number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.get())
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl FromStr for Token {
    type Err = ParseIntError;

    /// Parses a token from the decimal number that its `Display` writes.
    ///
    /// # Errors
    ///
    /// [`ParseIntError`] if the text is not a number from 1 to `u64::MAX`.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::Token;
    ///
    /// let token: Token = "7".parse()?;
    /// assert_eq!(token.to_string(), "7");
    /// assert!("0".parse::<Token>().is_err());
    /// # Ok::<(), std::num::ParseIntError>(())
    /// ```
    #[inline]
    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

/// Identifies the table of a [`Grant`](crate::table::Grant). No other table in this process has the same id.
///
/// # Example
///
/// ```
/// use leasehold::table::LeaseTable;
///
/// let (one, two) = (LeaseTable::<u64>::new(), LeaseTable::<u64>::new());
/// assert_ne!(one.id(), two.id());
/// assert_eq!(one.id(), one.clone().id());
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TableId(NonZeroU64);

impl TableId {
    /// Returns the id of a new table.
    pub(crate) fn mint() -> Self {
        let id = NonZeroU64::MIN.saturating_add(process::next_table());
        Self(id)
    }

    /// Returns the number.
    ///
    /// # Example
    ///
    /// ```
    /// use leasehold::table::LeaseTable;
    ///
    /// assert!(LeaseTable::<u64>::new().id().get() > 0);
    /// ```
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Debug for TableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TableId({})", self.get())
    }
}

/// Identifies what a snapshot of metrics has counted, so that a reporter can tell a late snapshot from a new source.
///
/// It is no metric, so it does not affect whether two snapshots are equal. The default is an unknown source.
#[derive(Clone, Copy, Default, Eq)]
#[cfg_attr(not(feature = "metrics"), allow(dead_code))]
pub(crate) struct SourceId(pub(crate) Option<TableId>);

impl SourceId {
    /// Returns the id of a source that is not a table.
    pub(crate) fn mint() -> Self {
        Self(Some(TableId::mint()))
    }
}

impl PartialEq for SourceId {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for SourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_holder_is_within_its_bits() {
        assert_eq!(HolderId::new(0), Err(InvalidHolder { id: 0 }));
        assert_eq!(HolderId::new(1).unwrap().get(), 1);
        assert_eq!(HolderId::new(HolderId::MAX).unwrap().get(), HolderId::MAX);
        let beyond = HolderId::MAX + 1;
        assert_eq!(HolderId::new(beyond), Err(InvalidHolder { id: beyond }));
        assert_eq!(HolderId::new(u64::MAX), Err(InvalidHolder { id: u64::MAX }));
        assert_eq!(HolderId::from_bits(0), None);
    }

    #[test]
    fn minted_ids_differ_and_start_high() {
        let (a, b) = (HolderId::mint(), HolderId::mint());
        assert_ne!(a, b);
        assert!(a.get() >= HolderId::FIRST_MINTED);
    }

    #[test]
    fn a_token_is_parsed_from_its_display() {
        for number in [1, 7, 1 << 63, u64::MAX] {
            let token = Token::new(number).unwrap();
            assert_eq!(token.to_string().parse(), Ok(token));
        }
    }

    #[test]
    fn text_that_is_no_token_is_rejected() {
        use core::num::IntErrorKind::{Empty, InvalidDigit, PosOverflow, Zero};

        let cases = [
            ("0", Zero),
            ("", Empty),
            ("-1", InvalidDigit),
            (" 7", InvalidDigit),
            ("Token(7)", InvalidDigit),
            ("18446744073709551616", PosOverflow),
        ];
        for (text, kind) in cases {
            assert_eq!(text.parse::<Token>().unwrap_err().kind(), &kind, "{text:?}");
        }
    }

    #[test]
    fn tables_differ() {
        assert_ne!(TableId::mint(), TableId::mint());
    }
}
