//! The values of the sessions, each in a cell of its own.
//!
//! A value stays in its cell from its insert until it is removed or received. [`CellState`] says who may use it.

use core::alloc::Layout;
use core::marker::PhantomData;
use core::mem::MaybeUninit;
use core::ptr::NonNull;

use super::cells::Cells;
use super::state::CellState;
use super::waiters::Waiters;
use crate::mem::os::simulated::Words;
use crate::sync::panics::catch;
use crate::sync::{Lock, UnsafeCell};
use crate::table::engine::sessions::ValueId;
use crate::threads::wait_budget::WaitBudget;

/// Larger values are boxed. Only a shrink gives cells back, so this bounds what stays after a peak without one.
const INLINE_MAX: usize = 72;

#[repr(C)]
struct Layered<T> {
    state: CellState,
    /// It is initialised unless the cell is in a reserve. Zeros need not be a `None`.
    content: UnsafeCell<MaybeUninit<Option<T>>>,
}

type Inline<V> = Layered<V>;
type Boxed<V> = Layered<Box<Option<V>>>;

impl<T> Layered<T> {
    fn empty() -> Self {
        Self { state: CellState::owned(), content: UnsafeCell::new(MaybeUninit::new(None)) }
    }

    /// Returns the address of the content. A model counts that as a write.
    #[inline(always)]
    fn content(&self) -> *mut Option<T> {
        self.content.with_mut(|content| content.cast())
    }
}

pub(super) struct Values<V> {
    cells: Cells,
    waiters: Waiters,
    /// Threads take turns with a value, as with a mutex.
    owns: PhantomData<Lock<V>>,
}

/// A reference to a cell. It gives no right to the value.
pub(super) struct Cell<'a, V> {
    pub(super) id: ValueId,
    start: NonNull<CellState>,
    values: PhantomData<&'a Values<V>>,
}

impl<V> Clone for Cell<'_, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V> Copy for Cell<'_, V> {}

impl<'a, V> Cell<'a, V> {
    #[inline(always)]
    pub(super) fn state(self) -> &'a CellState {
        // SAFETY: the state word is initialised, and lives as long as its `Values`.
        unsafe { self.start.as_ref() }
    }

    /// Returns the value.
    ///
    /// # Safety
    ///
    /// The caller owns or has borrowed the cell for as long as it uses the result, and has no other reference to the value.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) unsafe fn value(self) -> &'a mut Option<V> {
        // SAFETY: the cell has the layout that `IS_BOXED` selects, and the access is exclusive by the contract.
        unsafe {
            if Values::<V>::IS_BOXED {
                (*self.start.cast::<Boxed<V>>().as_ref().content()).get_or_insert_default()
            } else {
                &mut *self.start.cast::<Inline<V>>().as_ref().content()
            }
        }
    }

    /// Empties the cell.
    ///
    /// # Safety
    ///
    /// As for [`value`](Self::value).
    #[cfg_attr(not(debug_assertions), inline(always))]
    unsafe fn take(self) -> Option<V> {
        // SAFETY: as in `value`.
        unsafe {
            if Values::<V>::IS_BOXED {
                *(*self.start.cast::<Boxed<V>>().as_ref().content()).take()?
            } else {
                self.value().take()
            }
        }
    }

    /// Makes a cell from a reserve empty and owned. Threads with a stale id may be reading its state word.
    ///
    /// # Safety
    ///
    /// The caller has taken the cell from its reserve.
    unsafe fn reinitialise(self) {
        // SAFETY: as in `value`. The old content may be invalid, and is not read.
        unsafe {
            if Values::<V>::IS_BOXED {
                self.start.cast::<Boxed<V>>().as_ref().content().write(None);
            } else {
                self.start.cast::<Inline<V>>().as_ref().content().write(None);
            }
        }
        self.state().leave_reserve();
    }

    /// Zeroes the content, as a purge would.
    ///
    /// # Safety
    ///
    /// The caller has marked the cell as purging.
    unsafe fn zero_content(self) {
        // SAFETY: as in `reinitialise`.
        unsafe {
            if Values::<V>::IS_BOXED {
                self.start.cast::<Boxed<V>>().as_ref().content().write_bytes(0, 1);
            } else {
                self.start.cast::<Inline<V>>().as_ref().content().write_bytes(0, 1);
            }
        }
    }
}

impl<V> Values<V> {
    const IS_BOXED: bool = size_of::<Option<V>>() > INLINE_MAX;

    /// `lists` is the number of free lists, and a power of two.
    pub(super) fn new(lists: usize) -> Self {
        let layout =
            if Self::IS_BOXED { Layout::new::<Boxed<V>>() } else { Layout::new::<Inline<V>>() };
        let waiters = Waiters::new();
        Self { cells: Cells::new(layout, lists), waiters, owns: PhantomData }
    }

    /// Returns a cell.
    ///
    /// # Safety
    ///
    /// `id` is from [`allocate`](Self::allocate) of these values, which happened before this call.
    #[inline(always)]
    pub(super) unsafe fn cell(&self, id: ValueId) -> Cell<'_, V> {
        // SAFETY: the contract is the same.
        Cell { id, start: unsafe { self.cells.get(id) }, values: PhantomData }
    }

    /// Prefetches a cell for a write. Any id is allowed.
    #[inline]
    pub(super) fn prefetch(&self, id: ValueId) {
        self.cells.prefetch(id);
    }

    /// See [`Cells::switch_list`].
    pub(super) fn switch_free_list(&self) {
        self.cells.switch_list();
    }

    /// Returns an empty cell, which the caller owns.
    #[inline]
    pub(super) fn allocate(&self) -> Cell<'_, V> {
        match self.cells.reuse() {
            // SAFETY: a free list has only ids of this function.
            Some(id) => unsafe { self.cell(id) },
            None => self.allocate_new(),
        }
    }

    #[cold]
    fn allocate_new(&self) -> Cell<'_, V> {
        if let Some(cell) = self.take_from_reserve() {
            return cell;
        }
        let mut run = self.cells.grow();
        let first = run.next().expect("a run has a cell");
        // SAFETY: the cells are new, and this thread owns them.
        unsafe {
            // In reverse, so that they are taken in the order of their addresses.
            for id in run.rev() {
                self.initialise(id);
                self.cells.recycle(id);
            }
            self.initialise(first)
        }
    }

    /// Takes a run of cells from the reserves, if they have any. Returns the first, and frees the others.
    fn take_from_reserve(&self) -> Option<Cell<'_, V>> {
        let mut run = self.cells.take_from_reserve()?;
        // SAFETY: a reserve has only ids of `allocate`, and this thread has taken these.
        unsafe {
            let first = self.cell(run.next()?);
            first.reinitialise();
            // In reverse, as in `allocate_new`.
            while let Some(id) = run.next_back() {
                self.cell(id).reinitialise();
                self.cells.recycle(id);
            }
            Some(first)
        }
    }

    /// Makes a cell empty and owned.
    ///
    /// # Safety
    ///
    /// The cell was never used, and no other thread has its id.
    unsafe fn initialise(&self, id: ValueId) -> Cell<'_, V> {
        // SAFETY: the access is exclusive by the contract, and the memory has the layout that `IS_BOXED` selects.
        unsafe {
            let start = self.cells.get(id);
            if Self::IS_BOXED {
                start.cast().write(Boxed::<V>::empty());
            } else {
                start.cast().write(Inline::<V>::empty());
            }
            self.cell(id)
        }
    }

    /// Frees a cell, and returns its value.
    ///
    /// # Safety
    ///
    /// The caller owns the cell, and gives it up.
    #[inline]
    pub(super) unsafe fn free(&self, id: ValueId) -> Option<V> {
        // SAFETY: an owner has exclusive access until it recycles the cell.
        unsafe {
            let value = self.cell(id).take();
            self.cells.recycle(id);
            value
        }
    }

    /// Ends the session of a cell that the caller has borrowed, and wakes the threads that wait for its value.
    #[inline(always)]
    pub(super) fn end(&self, cell: Cell<'_, V>) {
        self.waiters.wake(cell.id, cell.state().end());
    }

    /// Returns whether a cell still belongs to a session. No insert is running.
    pub(super) fn has_idle(&self) -> bool {
        // SAFETY: every cell that was used has a state word.
        self.cells.all().any(|id| unsafe { self.cell(id) }.state().load().is_idle())
    }

    /// Gives the memory of the free cells back to the OS. About `count` cells have a value. It runs no destructor.
    pub(super) fn shrink<'a>(&'a self, count: u64, budget: &WaitBudget) {
        let name_content = |id, words: &mut Words<'a>| {
            // SAFETY: a purge names a cell and stores its zeros only while that is purging.
            words.other(move || unsafe { self.cell(id).zero_content() });
        };
        // SAFETY: only an owner or a borrower accesses a value, and `free` has taken that of a free cell.
        unsafe { self.cells.shrink(count, budget, &name_content) };
    }

    /// Returns the heap memory in use, if `count` cells have a value.
    pub(super) fn bytes(&self, count: u64) -> usize {
        let box_bytes = if Self::IS_BOXED { size_of::<Option<V>>() } else { 0 };
        self.cells.bytes() + count as usize * box_bytes
    }

    /// Returns the number of cells that were ever used.
    #[cfg(any(test, leasehold_loom))]
    pub(super) fn used(&self) -> u64 {
        self.cells.used()
    }

    #[inline(always)]
    pub(super) fn waiters(&self) -> &Waiters {
        &self.waiters
    }
}

impl<V> Drop for Values<V> {
    /// Values are left only if a key or the clock panicked while the last `Sessions` was dropped.
    fn drop(&mut self) {
        if cfg!(leasehold_loom) {
            // A model does not see that the `Arc` orders this after all other accesses.
            return;
        }
        for id in self.cells.all() {
            // SAFETY: every cell that was used has a state word.
            let cell = unsafe { self.cell(id) };
            // A cell in a reserve has no valid content, and a write would make its memory resident again.
            if cell.state().load().is_in_reserve() {
                continue;
            }
            // SAFETY: the other cells are initialised, and `self` is borrowed mutably.
            let value = unsafe { cell.take() };
            if value.is_some() {
                catch(|| drop(value));
            }
        }
    }
}

#[cfg(all(test, target_os = "linux", not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    /// They lie in ten chunks.
    const CELLS: u32 = 10_000;

    fn allocate_all(values: &Values<u64>, count: u32) -> Vec<u32> {
        Vec::from_iter((0..count).map(|_| values.allocate().id.0))
    }

    /// Frees some cells that the test has allocated, and shrinks.
    fn give_back(values: &Values<u64>, ids: impl IntoIterator<Item = u32>) {
        for id in ids {
            // SAFETY: the test owns the cell.
            unsafe { values.free(ValueId(id)) };
        }
        values.shrink(0, &WaitBudget::new());
    }

    #[test]
    fn purged_cells_come_back_lowest_first_before_the_arena_grows() {
        let values = Values::new(2);
        let mut ids = allocate_all(&values, CELLS);
        let peak = values.bytes(0);
        fastrand::Rng::with_seed(0).shuffle(&mut ids);
        give_back(&values, ids);
        assert!(values.bytes(0) < peak * 3 / 4, "{peak}, then {}", values.bytes(0));
        assert!(!values.has_idle());

        assert_eq!(allocate_all(&values, CELLS), Vec::from_iter(0..CELLS));
        assert_eq!(values.used(), CELLS.into());
        assert!(values.bytes(0) >= peak);
    }

    #[test]
    fn parallel_bursts_take_no_new_cells_while_there_are_purged_ones() {
        let values = Values::new(2);
        give_back(&values, allocate_all(&values, CELLS));
        for _ in 0..10 {
            // Each list may keep a run from the other threads.
            let share = || allocate_all(&values, CELLS / 4 - 16);
            let ids = std::thread::scope(|scope| {
                [(); 4].map(|()| scope.spawn(share)).map(|thread| thread.join().unwrap())
            });
            give_back(&values, ids.concat());
        }
        assert_eq!(values.used(), CELLS.into());
    }
}
