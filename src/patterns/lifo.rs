//! Keeps user code that blocks from stopping the tasks that a pattern has just woken.
//!
//! tokio puts a task that is woken or spawned on one of its threads into that thread's LIFO slot, from which no other thread
//! steals. If user code then blocks the thread, the task is stranded: a supervisor enforces no deadline, an idle worker
//! loses the job that was reserved for it, or a member its shards. There are two remedies:
//!
//! - A runner's worker spawns an empty task. That takes the slot, and moves the woken task to the run queue. A yield would
//!   not help once the handler runs, and before that the job's lease would run out while the worker is queued.
//! - A future without an executor to spawn on yields once, before it returns to the user's code.

use core::cell::Cell;
use core::future::poll_fn;
use core::pin::Pin;
use core::task::Waker;

use crate::sync::on_drop::OnDrop;
use crate::sync::std_arc::Arc;
use crate::sync::wake::wake_all;
use crate::sync::{locals, panics};

/// Spawns an empty task on a runner's executor.
pub(super) type SpawnEmpty = Arc<dyn Fn() + Send + Sync>;

locals! {
    /// Is set while this thread polls a runner's worker. At other times it may be outside the executor, and must not spawn.
    static SPAWN_EMPTY: Cell<Option<SpawnEmpty>> = Cell::new(None);
    /// [`wake`] may have left a task in this thread's slot.
    static HAS_WOKEN: Cell<bool> = Cell::new(false);
}

/// Wakes tasks on which others depend.
pub(super) fn wake(wakers: impl IntoIterator<Item = Waker>) {
    let mut wakers = wakers.into_iter().peekable();
    if wakers.peek().is_some() {
        wake_all(wakers);
        vacate();
    }
}

/// Moves the task that was woken last out of the slot, or else leaves that to the caller of [`with_wakes`].
fn vacate() {
    if let Some(spawn_empty) = replace_spawn(None) {
        panics::catch(|| spawn_empty());
        replace_spawn(Some(spawn_empty));
    } else {
        replace_has_woken(true);
    }
}

/// Runs the task of a runner's worker, so that [`wake`] spawns an empty task during its polls.
pub(super) async fn run_worker(
    spawn_empty: SpawnEmpty,
    mut work: Pin<&mut (dyn Future<Output = ()> + Send)>,
) {
    let mut own = Some(spawn_empty);
    poll_fn(|cx| {
        let mut outer = replace_spawn(own.take());
        let _restore = OnDrop(|| own = replace_spawn(outer.take()));
        work.as_mut().poll(cx)
    })
    .await;
}

/// Calls `poll`, and also returns whether it has woken a task, so that the caller must yield before user code runs.
pub(super) fn with_wakes<R>(poll: impl FnOnce() -> R) -> (R, bool) {
    replace_has_woken(false);
    (poll(), replace_has_woken(false))
}

fn replace_spawn(spawn: Option<SpawnEmpty>) -> Option<SpawnEmpty> {
    SPAWN_EMPTY.try_with(|current| current.replace(spawn)).ok()?
}

fn replace_has_woken(has_woken: bool) -> bool {
    HAS_WOKEN.try_with(|current| current.replace(has_woken)).unwrap_or(false)
}
