//! The encoding of values that other processes read.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use core::str;

/// A value that a leader or a provider publishes to other processes, in at most 4,096 bytes.
///
/// Strings, integers and network addresses are stored as UTF-8 text, so operators can read them. During a rolling
/// upgrade, old and new processes decode each other's values: choose a format that allows it.
///
/// # Example
///
/// ```
/// use leasehold::Value;
///
/// struct Endpoint { url: String, weight: u32 }
///
/// impl Value for Endpoint {
///     fn encode(&self) -> Vec<u8> {
///         format!("{} {}", self.weight, self.url).into_bytes() // Or `serde_json::to_vec`.
///     }
///
///     fn decode(bytes: &[u8]) -> Option<Self> {
///         let (weight, url) = std::str::from_utf8(bytes).ok()?.split_once(' ')?;
///         Some(Self { url: url.to_owned(), weight: weight.parse().ok()? })
///     }
/// }
///
/// assert_eq!(Endpoint::decode(b"3 http://10.0.0.1").unwrap().weight, 3);
/// ```
pub trait Value: Sized + Send + Sync + 'static {
    /// Returns the bytes to store with the lease.
    fn encode(&self) -> Vec<u8>;

    /// Parses what another process stored. On `None` or a panic the entry is skipped, although its key is still held.
    ///
    /// This runs on a background thread, and must not block.
    fn decode(bytes: &[u8]) -> Option<Self>;
}

/// Stores nothing, and ignores what others store.
impl Value for () {
    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Option<Self> {
        Some(())
    }
}

impl Value for Vec<u8> {
    fn encode(&self) -> Vec<u8> {
        self.clone()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Some(bytes.to_vec())
    }
}

// The methods are `#[inline]`, so that a program compiles only the parsers that it uses.
macro_rules! as_text {
    ($($type:ty),*) => {$(
        impl Value for $type {
            #[inline]
            fn encode(&self) -> Vec<u8> {
                self.to_string().into_bytes()
            }

            #[inline]
            fn decode(bytes: &[u8]) -> Option<Self> {
                str::from_utf8(bytes).ok()?.parse().ok()
            }
        }
    )*};
}

as_text!(String, bool, u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);
as_text!(IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6);
