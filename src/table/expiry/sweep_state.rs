//! What the sweeper keeps from one sweep to the next.

use crate::sync::hazard::Protected;
use crate::table::events::backpressure::Progress;
use crate::table::events::ended::EndEvent;
use crate::table::expiry::schedule::Schedule;
use crate::table::store::cursor::Cursor;
use crate::table::store::due_pages::TakenDuePages;

/// The state of the sweeper. The thread that sweeps has it alone.
pub(crate) struct SweepState<K> {
    /// Made at the first sweep.
    pub(crate) schedules: Option<Schedule>,
    /// The due pages that were beyond the budget of the sweep that took them off the stack.
    pub(crate) unscheduled: TakenDuePages<K>,
    /// The leases that this sweep has ended and not yet reported.
    pub(crate) ended: Vec<EndEvent<K>>,
    pub(crate) progress: Progress,
    /// When the table is closed: the first hash that may still have a lease.
    pub(crate) over_before: Cursor,
    /// The pins that may still report an end; `None` until the last lease has ended.
    pub(crate) reporting: Option<Protected>,
}

impl<K> SweepState<K> {
    pub(crate) fn new() -> Self {
        Self {
            schedules: None,
            unscheduled: TakenDuePages::NONE,
            ended: Vec::new(),
            progress: Progress::default(),
            over_before: Cursor::START,
            reporting: None,
        }
    }

    pub(crate) fn schedules(&mut self, now: u64) -> &mut Schedule {
        self.schedules.get_or_insert_with(|| Schedule::starting_at(now))
    }
}
