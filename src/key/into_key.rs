//! What can be given as a key.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::path::{Path, PathBuf};

use crate::sync::std_arc::Arc;

/// Conversion into a key of type `K`, from the key itself, a reference to it, or a borrowed form such as `&str`.
///
/// Borrowed forms are implemented for `String`, `Vec<T>`, `PathBuf`, `OsString` and `CString`, and for a `Box` or `Arc`
/// of their `Deref` targets. A pair accepts `&str` for a `String`, as in `("shard", 3)` for `(String, u32)`. For your
/// own key type, implement this trait for a reference to its borrowed form.
///
/// [`Holder::acquire`](crate::Holder::acquire) takes the value.
/// [`LeaseTable::try_acquire`](crate::table::LeaseTable::try_acquire) takes a reference, and converts it only if the
/// resource is new.
///
/// # Example
///
/// ```
/// use leasehold::Leases;
/// use leasehold::table::{HolderId, LeaseTable};
/// use std::sync::Arc;
/// use std::time::Duration;
///
/// let by_name = Leases::<Arc<str>>::default();
/// let lease = by_name.holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
/// let by_number = Leases::<u64>::default();
/// let lease = by_number.holder("ann", Duration::from_secs(5)).acquire(7).wait()?;
/// assert_eq!(lease.key(), &7);
///
/// let table: LeaseTable<Arc<str>> = LeaseTable::new();
/// let lease = table.try_acquire("report", HolderId::mint(), Duration::from_secs(5))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait IntoKey<K> {
    /// Returns the key.
    fn into_key(self) -> K;
}

impl<K> IntoKey<K> for K {
    fn into_key(self) -> K {
        self
    }
}

impl<K: Clone> IntoKey<K> for &K {
    fn into_key(self) -> K {
        self.clone()
    }
}

macro_rules! borrowed_forms {
    ($($borrowed:ty => $($key:ty),+;)+) => {
        $($(
            impl IntoKey<$key> for &$borrowed {
                #[inline]
                fn into_key(self) -> $key {
                    self.into()
                }
            }

            // As an iterator over borrowed forms has it.
            impl IntoKey<$key> for &&$borrowed {
                fn into_key(self) -> $key {
                    (*self).into()
                }
            }
        )+)+
    };
}

borrowed_forms! {
    str => String, Box<str>, Arc<str>;
    Path => PathBuf, Box<Path>, Arc<Path>;
    OsStr => OsString, Box<OsStr>, Arc<OsStr>;
    CStr => CString, Box<CStr>, Arc<CStr>;
}

impl<T> IntoKey<(String, T)> for (&str, T) {
    fn into_key(self) -> (String, T) {
        (self.0.into(), self.1)
    }
}

impl<T> IntoKey<(T, String)> for (T, &str) {
    fn into_key(self) -> (T, String) {
        (self.0, self.1.into())
    }
}

impl IntoKey<(String, String)> for (&str, &str) {
    fn into_key(self) -> (String, String) {
        (self.0.into(), self.1.into())
    }
}

macro_rules! slices {
    ($($key:ty),+) => {
        $(
            impl<T: Clone> IntoKey<$key> for &[T] {
                fn into_key(self) -> $key {
                    self.into()
                }
            }
        )+
    };
}

slices!(Vec<T>, Box<[T]>, Arc<[T]>);
