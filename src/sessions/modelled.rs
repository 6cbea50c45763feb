//! A free list of cells without sessions, so that a model can run more schedules.

use core::alloc::Layout;

use super::cells::Cells;
use super::state::CellState;
use crate::table::engine::bound::ValueId;

/// Cells without values, and one free list.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct CellsModel(Cells);

/// A cell that its thread owns.
#[derive(Debug, PartialEq, Eq)]
pub struct TakenCell(u32);

impl CellsModel {
    /// Makes a list of `count` free cells.
    pub fn new(count: usize) -> Self {
        let cells = Cells::new(Layout::new::<CellState>(), 1);
        for id in (0..count).flat_map(|_| cells.grow()) {
            // SAFETY: the cell is new, and has that layout.
            unsafe {
                cells.get(id).write(CellState::owned());
                cells.recycle(id);
            }
        }
        Self(cells)
    }

    /// Takes a cell off the list.
    pub fn pop(&self) -> Option<TakenCell> {
        self.0.reuse().map(|id| TakenCell(id.0))
    }

    /// Gives a cell back.
    pub fn push(&self, cell: TakenCell) {
        // SAFETY: a model has one list, whose `pop` has made the caller the owner.
        unsafe { self.0.recycle(ValueId(cell.0)) };
    }
}
