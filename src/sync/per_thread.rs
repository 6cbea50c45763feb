//! A value for each thread that uses a structure, found by the thread's [number](thread_number).
//!
//! An *index* has a pointer for each number. A thread allocates its value on first use and installs it with a CAS. Values
//! never move, and pass to the next owner of the number. So memory follows the number of threads that are alive at once.
//!
//! If the index is too short for a number, the thread replaces it:
//!
//! 1. Seal every empty entry. No entry of that index changes afterwards, so all threads that replace it copy the same.
//! 2. Copy the values' pointers into a longer index, and publish that with a CAS.
//!
//! A thread that finds its entry sealed takes both steps itself, so none waits for another. Old indexes are freed with
//! the structure; together they are smaller than the newest.

use core::marker::PhantomData;
use core::ptr::{self, NonNull};

use crate::sync::atomic::{AtomicPtr, Ordering};
use crate::sync::std_atomic::AtomicU64;
use crate::sync::thread_number;

/// An entry that was empty when its index was replaced. Values have higher addresses.
const SEALED: *mut () = ptr::without_provenance_mut(1);

/// Returns the value of an entry, unless that is empty or sealed.
#[inline(always)]
fn value_of(entry: *mut ()) -> Option<NonNull<()>> {
    // SAFETY: an address above 1 is not null.
    (entry.addr() > SEALED.addr()).then(|| unsafe { NonNull::new_unchecked(entry) })
}

/// The entries of one cache line. A model has few threads, and must still replace an index.
const PER_LINE: usize =
    if cfg!(any(leasehold_loom, leasehold_shuttle)) { 1 } else { 64 / size_of::<usize>() };

#[cfg_attr(not(any(leasehold_loom, leasehold_shuttle)), repr(align(64)))]
#[repr(C)]
struct Line([AtomicPtr<()>; PER_LINE]);

const _: () = assert!(size_of::<Line>() == PER_LINE * size_of::<AtomicPtr<()>>());

/// Every request reads an index, so it shares no cache line with other allocations, which threads may write.
#[repr(align(64))]
struct Index {
    lines: Box<[Line]>,
    /// The number of entries in `lines`.
    len: usize,
    /// The index that this one replaced, or null.
    previous: *mut Index,
}

impl Index {
    /// Makes an index of `lines` cache lines, whose first entries are `values`.
    fn new(lines: usize, values: &[*mut ()], previous: *mut Self) -> *mut Self {
        let entry = |number: usize| AtomicPtr::new(*values.get(number).unwrap_or(&ptr::null_mut()));
        let line = |line| Line(core::array::from_fn(|at| entry(line * PER_LINE + at)));
        let index = Self { lines: (0..lines).map(line).collect(), len: lines * PER_LINE, previous };
        Box::into_raw(Box::new(index))
    }

    #[inline(always)]
    fn entries(&self) -> &[AtomicPtr<()>] {
        // SAFETY: a line is an array of entries without padding, and the lines have `len` in all.
        unsafe { core::slice::from_raw_parts(self.lines.as_ptr().cast(), self.len) }
    }
}

/// A lazily created `T` for each thread. Every thread may read all values.
///
/// The pointers are untyped, so that the code that grows the index is compiled once.
pub(crate) struct PerThread<T> {
    values: Untyped,
    owns: Owns<T>,
}

/// Owns the values, and keeps `T` invariant.
type Owns<T> = PhantomData<(Box<T>, fn(T))>;

// SAFETY: one thread creates a value, any thread may read it, and another one may drop it.
unsafe impl<T: Send + Sync> Sync for PerThread<T> {}

impl<T> PerThread<T> {
    pub(crate) fn new() -> Self {
        const { assert!(align_of::<T>() > 1, "the address of a value differs from `SEALED`") };
        Self { values: Untyped::new(), owns: PhantomData }
    }

    /// Returns the calling thread's value, if it has one.
    #[inline(always)]
    pub(crate) fn get(&self) -> Option<&T> {
        // SAFETY: entries point to boxes of `T`, which are freed with `self`.
        self.values.get(thread_number::number()).map(|value| unsafe { value.cast().as_ref() })
    }

    /// Returns the calling thread's value, which this creates if necessary. Returns `None` if the thread is ending.
    #[cold]
    pub(crate) fn get_or_create(&self) -> Option<&T>
    where
        T: Default,
    {
        self.get_or_create_with(T::default)
    }

    /// Like [`get_or_create`](Self::get_or_create), with the value that `make` returns.
    pub(crate) fn get_or_create_with(&self, make: impl FnOnce() -> T) -> Option<&T> {
        let number = thread_number::get_or_assign();
        if !thread_number::is_assigned(number) {
            return None;
        }
        if self.get().is_none() {
            let value = Box::into_raw(Box::new(make()));
            if !self.values.install(number, value.cast()) {
                // SAFETY: the box was never shared.
                drop(unsafe { Box::from_raw(value) });
            }
        }
        self.get()
    }

    /// Creates the value of a thread number that has none. No other thread does so for this number meanwhile.
    #[cfg(leasehold_loom)]
    pub(crate) fn create(&self, number: usize)
    where
        T: Default,
    {
        let is_installed = self.values.install(number, Box::into_raw(Box::<T>::default()).cast());
        assert!(is_installed);
    }

    /// Calls `visit` with every value, also those of threads that have ended.
    pub(crate) fn for_each<'a>(&'a self, mut visit: impl FnMut(&'a T)) {
        for entry in self.values.index().entries() {
            // Acquire: pairs with the CAS in `install`, so that the value is initialised.
            if let Some(value) = value_of(entry.load(Ordering::Acquire)) {
                // SAFETY: as in `get`.
                visit(unsafe { value.cast().as_ref() });
            }
        }
    }

    /// Returns about how many cache lines [`for_each`](Self::for_each) reads, if it reads one of each value.
    pub(crate) fn lines(&self) -> usize {
        self.values.count() + size_of_val(self.values.index().entries()) / 64
    }

    /// Returns the heap memory in use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        // The old indexes together take at most as much as the newest.
        self.values.count() * size_of::<T>() + 2 * size_of_val(self.values.index().entries())
    }
}

impl<T> Drop for PerThread<T> {
    fn drop(&mut self) {
        for entry in self.values.index().entries() {
            // Relaxed: dropping comes after all that other threads did.
            if let Some(value) = value_of(entry.load(Ordering::Relaxed)) {
                // SAFETY: it is a box of `create`, which the newest index has once.
                drop(unsafe { Box::<T>::from_raw(value.cast().as_ptr()) });
            }
        }
    }
}

/// The pointers of a [`PerThread`]. It owns the indexes, but not the values.
struct Untyped {
    newest: AtomicPtr<Index>,
    /// The number of values.
    count: AtomicU64,
}

impl Untyped {
    fn new() -> Self {
        let empty = Index::new(0, &[], ptr::null_mut());
        Self { newest: AtomicPtr::new(empty), count: AtomicU64::new(0) }
    }

    #[inline(always)]
    fn index(&self) -> &Index {
        // Acquire: pairs with the CAS in `grow`, so that the index is filled.
        // SAFETY: indexes are freed with `self`.
        unsafe { &*self.newest.load(Ordering::Acquire) }
    }

    #[inline(always)]
    fn get(&self, number: usize) -> Option<NonNull<()>> {
        // Relaxed: this thread or an earlier owner of its number created the value.
        value_of(self.index().entries().get(number)?.load(Ordering::Relaxed))
    }

    fn count(&self) -> usize {
        // Relaxed: only sizes and estimates use it.
        self.count.load(Ordering::Relaxed) as usize
    }

    /// Stores the value of a number. Returns `false` if it has one already.
    fn install(&self, number: usize, value: *mut ()) -> bool {
        loop {
            // SeqCst: another thread may have published this index. A scan that must find the value must not read an
            // older one. It also acquires, as in `index`.
            let newest = self.newest.load(Ordering::SeqCst);
            // SAFETY: indexes are freed with `self`.
            let index = unsafe { &*newest };
            if let Some(entry) = index.entries().get(number) {
                let empty = ptr::null_mut();
                // SeqCst: a thread that scans after a fence finds the value if it can find a later sequentially
                // consistent store to it. Relaxed on failure: a seal hands nothing over, and a value is this thread's.
                match entry.compare_exchange(empty, value, Ordering::SeqCst, Ordering::Relaxed) {
                    Ok(_) => {
                        // Relaxed: only sizes and estimates use it.
                        self.count.fetch_add(1, Ordering::Relaxed);
                        return true;
                    }
                    // The allocator has used the structure while this thread allocated the value or an index.
                    Err(found) if found != SEALED => return false,
                    // The index is being replaced.
                    Err(_) => {}
                }
            }
            // SAFETY: it was loaded above.
            unsafe { self.grow(newest, number) };
        }
    }

    /// Replaces an index by a longer one that has an entry for `number`, unless another thread replaces it first.
    ///
    /// # Safety
    ///
    /// `previous` was loaded from `self.newest`.
    unsafe fn grow(&self, previous: *mut Index, number: usize) {
        // SAFETY: it was the newest index, and indexes are freed with `self`.
        let old = unsafe { &*previous };
        let lines = (number / PER_LINE + 1).next_power_of_two().max(2 * old.lines.len());
        let mut values = Vec::with_capacity(old.len);
        // 1. Seal the empty entries, and copy the others.
        for entry in old.entries() {
            // Acquire, both: the new index hands on the value that this finds.
            let sealed = entry.compare_exchange(
                ptr::null_mut(),
                SEALED,
                Ordering::Acquire,
                Ordering::Acquire,
            );
            let value = sealed.err().and_then(value_of);
            values.push(value.map_or(ptr::null_mut(), NonNull::as_ptr));
        }
        // 2. Publish the copy.
        let new = Index::new(lines, &values, previous);
        // SeqCst: as in `install`; it also releases the copy. Relaxed on failure: the caller loads the newest index.
        let published =
            self.newest.compare_exchange(previous, new, Ordering::SeqCst, Ordering::Relaxed);
        if published.is_err() {
            // SAFETY: no other thread has seen it.
            drop(unsafe { Box::from_raw(new) });
        }
    }
}

impl Drop for Untyped {
    fn drop(&mut self) {
        // Relaxed: dropping comes after all that other threads did.
        let mut next = self.newest.swap(ptr::null_mut(), Ordering::Relaxed);
        while !next.is_null() {
            // SAFETY: every index is a box, and is in this chain once.
            next = unsafe { Box::from_raw(next) }.previous;
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;
    use crate::sync::std_arc::Arc;

    /// The nested call stands for an allocator that uses the structure.
    #[test]
    fn a_value_from_a_nested_call_is_kept() {
        let values = PerThread::new();
        let outer = Arc::new("outer");
        let kept = values.get_or_create_with(|| {
            values.get_or_create_with(|| Arc::new("nested"));
            outer.clone()
        });
        assert_eq!(**kept.unwrap(), "nested");
        assert_eq!(Arc::strong_count(&outer), 1, "the other value is dropped");
        assert_eq!(values.values.count(), 1);
    }
}
