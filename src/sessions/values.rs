//! The values of the sessions, each in a cell of its own.
//!
//! A value stays in its cell from its insert until it is removed or received. [`CellState`] says who may use it.

use core::alloc::Layout;
use core::marker::PhantomData;
use core::ptr::NonNull;

use super::cells::Cells;
use super::state::CellState;
use super::waiters::Waiters;
use crate::sync::panics::catch;
use crate::sync::{Lock, UnsafeCell};
use crate::table::engine::bound::ValueId;

/// Larger values are boxed. Cells are reused but never freed, so this bounds what stays after a peak.
const INLINE_MAX: usize = 72;

#[repr(C)]
struct Layered<T> {
    state: CellState,
    content: UnsafeCell<T>,
}

type Inline<V> = Layered<Option<V>>;
type Boxed<V> = Layered<Option<Box<Option<V>>>>;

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
        // SAFETY: the cell is initialised, and lives as long as its `Values`.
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
                let content = &self.start.cast::<Boxed<V>>().as_ref().content;
                content.with_mut(|boxed| &mut **(*boxed).get_or_insert_default())
            } else {
                self.start.cast::<Inline<V>>().as_ref().content.with_mut(|value| &mut *value)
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
                *self.start.cast::<Boxed<V>>().as_ref().content.with_mut(|boxed| (*boxed).take())?
            } else {
                self.value().take()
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

    fn allocate_new(&self) -> Cell<'_, V> {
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

    /// Makes a cell empty and owned.
    ///
    /// # Safety
    ///
    /// The cell was never used, and no other thread has its id.
    unsafe fn initialise(&self, id: ValueId) -> Cell<'_, V> {
        let state = CellState::owned();
        // SAFETY: the access is exclusive by the contract, and the memory has the layout that `IS_BOXED` selects.
        unsafe {
            let start = self.cells.get(id);
            if Self::IS_BOXED {
                start.cast().write(Boxed::<V> { state, content: UnsafeCell::new(None) });
            } else {
                start.cast().write(Inline::<V> { state, content: UnsafeCell::new(None) });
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
        // SAFETY: every cell that was used is initialised.
        self.cells.all().any(|id| unsafe { self.cell(id) }.state().load().is_idle())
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
            // SAFETY: every cell that was used is initialised, and `self` is borrowed mutably.
            let value = unsafe { self.cell(id).take() };
            if value.is_some() {
                catch(|| drop(value));
            }
        }
    }
}
