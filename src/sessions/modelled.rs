//! Cells and values without sessions, so that a model can run more schedules.

use core::alloc::Layout;

use super::cells::Cells;
use super::state::CellState;
use super::values::Values;
use crate::id::Token;
use crate::sync::hazard::modelled::scan_count;
use crate::sync::lanes::Lanes;
use crate::sync::thread_number;
use crate::table::engine::sessions::ValueId;
use crate::threads::wait_budget::WaitBudget;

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

/// Values without a table. They are `char`s, as zeros are a `Some` of those.
#[allow(missing_debug_implementations, reason = "only for a model")]
pub struct ValuesModel(Values<char>);

/// What a lookup finds for a session. A copy can outlast the session.
#[derive(Clone, Copy, Debug)]
pub struct ValueModel {
    /// The number of the session's cell.
    pub cell: u32,
    token: Token,
}

impl ValuesModel {
    /// Makes values with one list of `count` free cells.
    pub fn new(count: usize) -> Self {
        let values = Values::new(1);
        for id in Vec::from_iter((0..count).map(|_| values.allocate().id)) {
            // SAFETY: this thread has allocated the cell.
            unsafe { values.free(id) };
        }
        Self(values)
    }

    /// Starts a session, whose token is its value.
    ///
    /// # Panics
    ///
    /// If its cell is not empty.
    pub fn insert(&self, value: char) -> ValueModel {
        let token = Token::new(value.into()).expect("the value is not zero");
        let cell = self.0.allocate();
        // SAFETY: this thread owns the new cell.
        assert_eq!(unsafe { cell.value() }.replace(value), None, "a new cell is empty");
        cell.state().offer(token);
        ValueModel { cell: cell.id.0, token }
    }

    /// Returns the value of a session, unless that has ended or is borrowed.
    pub fn read(&self, session: ValueModel) -> Option<char> {
        // SAFETY: a model has one arena, whose `insert` has returned the id.
        let cell = unsafe { self.0.cell(ValueId(session.cell)) };
        if !cell.state().try_borrow(session.token) {
            // A waiter does this next.
            cell.state().mark_waited();
            return None;
        }
        // SAFETY: this thread has borrowed the cell.
        let value = *unsafe { cell.value() };
        cell.state().give_back(session.token);
        value
    }

    /// Ends a session, and returns its value. Returns `None` if it has ended or is borrowed.
    pub fn remove(&self, session: ValueModel) -> Option<char> {
        // SAFETY: as in `read`.
        let cell = unsafe { self.0.cell(ValueId(session.cell)) };
        if !cell.state().try_borrow(session.token) {
            return None;
        }
        self.0.end(cell);
        // SAFETY: a borrower that ends a cell owns it.
        unsafe { self.0.free(cell.id) }
    }

    /// Gives the free cells back.
    pub fn shrink(&self) {
        self.0.shrink(0, &WaitBudget::new());
    }

    /// Returns the number of cells that were ever used.
    pub fn used(&self) -> u64 {
        self.0.used()
    }
}
