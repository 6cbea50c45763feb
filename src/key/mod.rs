//! The bounds of a key, and the cell in which a slot stores one.
//!
//! A key is read under a fenced hazard pointer, so that its page cannot begin another life meanwhile. A 64-bit integer,
//! the most common key, needs no such fence. It is stored as an atomic, and can be *peeked at* at any time. The result
//! may be of another life of the page. It is a valid integer in any case, and the caller finds out by the slot's word
//! whether it counts.

pub(crate) mod hasher;
pub(crate) mod into_key;
#[cfg(feature = "leases")]
pub(crate) mod sited;
#[cfg(feature = "leases")]
pub(crate) mod text;

use core::any::TypeId;
use core::hash::Hash;
use core::mem::MaybeUninit;

#[cfg(feature = "leases")]
use self::sited::Sited;
use crate::mem::os::simulated::Words;
use crate::sync::UnsafeCell;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::Arc;

/// The trait bounds of a key. Every type that meets them implements this trait.
///
/// The table clones a key when it inserts the key, and when it replaces the key's page. So cheap clones (integers,
/// `Arc<str>`) make a growing table faster.
///
/// A key's `Clone` can always call the table's `inspect`, `waiters` and `len`. Other operations may clone keys again, so
/// guard against recursion, for example with a thread-local flag. The manual has the [other rules](crate::docs::limits#keys).
///
/// # Example
///
/// ```
/// fn assert_key<K: leasehold::Key>() {}
///
/// assert_key::<u64>();
/// assert_key::<std::path::PathBuf>();
/// assert_key::<(u32, String)>();
/// ```
pub trait Key: Hash + Eq + Clone + Send + Sync + 'static {}

impl<K: Hash + Eq + Clone + Send + Sync + 'static> Key for K {}

/// The memory of a key, which may be uninitialised. It has the alignment of an `AtomicU64`, which a `u64` lacks on some targets.
#[repr(C, align(8))]
#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
pub(crate) struct KeyCell<K>(UnsafeCell<MaybeUninit<K>>);

/// In a model an atomic is more than its value, so the integer is stored beside the cell.
#[cfg(any(leasehold_loom, leasehold_shuttle))]
pub(crate) struct KeyCell<K>(UnsafeCell<MaybeUninit<K>>, AtomicU64);

impl<K> KeyCell<K> {
    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    pub(crate) fn new() -> Self {
        Self(UnsafeCell::new(MaybeUninit::uninit()), AtomicU64::new(0))
    }

    /// Writes a key.
    ///
    /// # Safety
    ///
    /// The cell has no key. No other thread uses it, except to peek at it.
    pub(crate) unsafe fn write(&self, key: K)
    where
        K: 'static,
    {
        if let Some(bits) = to_integer(&key) {
            // Release: a thread that peeks at the key, after a word of the page's last life, does not find that word
            // again at its second look (invariant P4).
            // SAFETY: the key is an integer, and by the contract other threads only peek.
            unsafe { self.with_integer(|integer| integer.store(bits, Ordering::Release)) };
            if !cfg!(any(leasehold_loom, leasehold_shuttle)) {
                return;
            }
        }
        // SAFETY: by the contract no other thread uses the cell. In a model, peeks use the atomic beside it.
        self.0.with_mut(|cell| unsafe { (*cell).write(key) });
    }

    /// Takes the key out.
    ///
    /// # Safety
    ///
    /// The cell has a key, which is not used again. No other thread uses the cell, except to peek at it.
    pub(crate) unsafe fn take(&self) -> K {
        // SAFETY: by the contract the key is initialised, and no thread writes it.
        self.0.with_mut(|cell| unsafe { (*cell).assume_init_read() })
    }

    /// Reads the key.
    ///
    /// # Safety
    ///
    /// The cell has a key, and no thread writes it meanwhile.
    #[inline(always)]
    pub(crate) unsafe fn with<R>(&self, read: impl FnOnce(&K) -> R) -> R {
        // SAFETY: by the contract the key is initialised, and no thread writes it.
        self.0.with(|cell| read(unsafe { (*cell).assume_init_ref() }))
    }

    /// Returns whether keys of this type can be peeked at.
    #[inline(always)]
    pub(crate) fn can_peek() -> bool
    where
        K: 'static,
    {
        is_integer::<K>()
    }

    /// Returns the key that is in the cell, or one that was or will be.
    ///
    /// # Safety
    ///
    /// [`can_peek`](Self::can_peek) returns `true`, and the cell's memory was initialised, at least with zeroes.
    #[inline(always)]
    pub(crate) unsafe fn peek(&self) -> K {
        // Acquire: the second look at the word, by which the caller finds out whether the key counts, comes after this
        // load.
        // SAFETY: by the contract `K` is a 64-bit integer.
        let bits = unsafe { self.with_integer(|integer| integer.load(Ordering::Acquire)) };
        // SAFETY: by the contract `K` is a 64-bit integer.
        unsafe { core::mem::transmute_copy::<u64, K>(&bits) }
    }

    /// Names the key's word if it can be peeked at. No thread reads any other key while its memory is purged.
    pub(crate) fn name_word<'a>(&'a self, words: &mut Words<'a>)
    where
        K: 'static,
    {
        if Self::can_peek() {
            // Release: as the kernel is assumed to store its zeros.
            let zero = |integer: &AtomicU64| integer.store(0, Ordering::Release);
            // SAFETY: the key is an integer.
            words.other(move || unsafe { self.with_integer(zero) });
        }
    }

    /// Lends the key as an atomic.
    ///
    /// # Safety
    ///
    /// `K` is a 64-bit integer. A store through the atomic is concurrent only with other atomic accesses.
    #[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
    #[inline(always)]
    unsafe fn with_integer<R>(&self, f: impl FnOnce(&AtomicU64) -> R) -> R {
        const { assert!(align_of::<Self>() >= align_of::<AtomicU64>()) };
        // SAFETY: the cell is aligned, and by the contract has the size of the atomic. Only the atomic writes such a key.
        self.0.with_mut(|cell| f(unsafe { AtomicU64::from_ptr(cell.cast()) }))
    }

    #[cfg(any(leasehold_loom, leasehold_shuttle))]
    unsafe fn with_integer<R>(&self, f: impl FnOnce(&AtomicU64) -> R) -> R {
        f(&self.1)
    }
}

/// The wrapper of a key that has none.
type Bare<K> = K;

/// Expands to whether a type is a string or a common integer in this wrapper.
macro_rules! is_string_or_integer {
    ($key:ty, $wrapper:ident) => {
        is_string_or_integer!(
            $key, $wrapper: String, &'static str, Arc<str>, u32, i32, u64, i64, usize, u128
        )
    };
    ($key:ty, $wrapper:ident: $($type:ty),*) => {
        $(TypeId::of::<$key>() == TypeId::of::<$wrapper<$type>>())||*
    };
}

/// Returns whether the key's methods are known to be consistent, and neither to panic nor to call back.
/// The optimiser folds this.
#[cfg(feature = "leases")]
#[inline(always)]
pub(crate) fn is_standard<K: 'static>() -> bool {
    is_string_or_integer!(K, Bare) || is_standard_of_lock::<K>()
}

/// Returns whether looking up a `K` by a `Q` runs no code of the user's. The optimiser folds this.
///
/// `Q` matters, as a user can implement `Borrow<Q>` for `String`.
#[inline]
pub(crate) fn is_standard_lookup<K: 'static, Q: ?Sized>() -> bool {
    let borrowed = typeid::of::<Q>();
    (borrowed == TypeId::of::<K>() || borrowed == TypeId::of::<str>())
        && (is_integer::<K>() || is_string_or_integer!(K, Bare))
}

/// Returns whether the key is a [standard](is_standard) one of a keyed lock. The optimiser folds this.
#[cfg(feature = "leases")]
#[inline]
pub(crate) fn is_standard_of_lock<K: 'static>() -> bool {
    is_string_or_integer!(K, Sited)
}

/// Returns whether `K` is a 64-bit integer. The optimiser replaces the call by its result.
#[inline(always)]
fn is_integer<K: 'static>() -> bool {
    let integers = [TypeId::of::<u64>(), TypeId::of::<i64>()];
    let words = [TypeId::of::<usize>(), TypeId::of::<isize>()];
    let is = |of: [TypeId; 2]| of.contains(&TypeId::of::<K>());
    align_of::<K>() == align_of::<u64>()
        && (is(integers) || size_of::<usize>() == size_of::<u64>() && is(words))
}

/// Returns the bits of a key that is a 64-bit integer.
#[inline(always)]
fn to_integer<K: 'static>(key: &K) -> Option<u64> {
    // SAFETY: `K` is a 64-bit integer.
    is_integer::<K>().then(|| unsafe { core::mem::transmute_copy::<K, u64>(key) })
}
