//! A free list of cells without sessions, so that a model can run more schedules.

use core::alloc::Layout;

use super::cells::Cells;
use super::state::CellState;
use crate::sync::hazard::modelled::scan_count;
use crate::sync::lanes::Lanes;
use crate::sync::thread_number;
use crate::table::engine::bound::ValueId;

const LISTS: usize = 2;

/// Moves the calling thread to the second list. On the first, code that ignores the list's number would pass.
fn use_second_list() {
    if Lanes::SessionCells.current(LISTS) == 0 {
        Lanes::SessionCells.leave(LISTS);
    }
}

/// Cells without values. All threads use the same free list.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct CellsModel(Cells);

/// A cell that its thread owns.
#[derive(Debug, PartialEq, Eq)]
pub struct TakenCell(u32);

impl CellsModel {
    /// Makes a list of `count` free cells.
    pub fn new(count: usize) -> Self {
        let cells = Cells::new(Layout::new::<CellState>(), LISTS);
        use_second_list();
        for id in (0..count).flat_map(|_| cells.grow()) {
            // SAFETY: the cell is new, and has that layout.
            unsafe {
                cells.get(id).write(CellState::owned());
                cells.recycle(id);
            }
        }
        Self(cells)
    }

    /// Makes the calling thread pop as an exiting one does, with a spare hazard pointer.
    pub fn begin_thread_exit() {
        thread_number::give_up();
    }

    /// Returns how many scans the models of the calling test have begun.
    pub fn scans() -> u64 {
        scan_count()
    }

    /// Takes a cell off the list.
    pub fn pop(&self) -> Option<TakenCell> {
        use_second_list();
        self.0.reuse().map(|id| TakenCell(id.0))
    }

    /// Gives a cell back.
    pub fn push(&self, cell: TakenCell) {
        use_second_list();
        // SAFETY: a model has one arena, whose `pop` has made the caller the owner.
        unsafe { self.0.recycle(ValueId(cell.0)) };
    }
}
