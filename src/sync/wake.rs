//! Makes wakers of closures, and runs wakers.
//!
//! A waker may be user code. So it runs with no lock held, and its panic is caught. The two ways to run one differ only
//! if the thread is already inside a waker:
//!
//! - [`WakeOnDrop`] defers it until that waker has returned, which bounds the recursion of a chain of handovers.
//! - [`wake_all`] runs it at once. The end of a lease relies on that: a registry removes its entry in a waker, which
//!   must have run before the key is granted again.
#![cfg_attr(
    not(all(feature = "leases", feature = "sessions")),
    allow(dead_code, reason = "`Leases` and `Sessions` use the rest")
)]

use core::cell::Cell;
use core::mem::DropGuard;
use core::task::Waker;
use std::task::Wake;

use crate::sync::std_arc::{Arc, Weak};
use crate::sync::{locals, panics};

/// Returns a waker that calls `act`.
pub(crate) fn waker_fn(act: impl Fn() + Send + Sync + 'static) -> Waker {
    struct Call<F>(F);
    impl<F: Fn()> Wake for Call<F> {
        fn wake(self: Arc<Self>) {
            self.0();
        }
    }
    Arc::new(Call(act)).into()
}

/// Returns a waker that calls `act` on `target`, unless that was dropped.
pub(crate) fn weak_waker<T: ?Sized + Send + Sync + 'static>(
    target: Weak<T>,
    act: impl Fn(&Arc<T>) + Send + Sync + 'static,
) -> Waker {
    waker_fn(move || {
        if let Some(target) = target.upgrade() {
            act(&target);
        }
    })
}

/// Returns a waker that calls `act` once: when it is woken by value, or else when it is dropped. It must not be cloned.
pub(crate) fn waker_on_drop(act: impl FnOnce() + Send + Sync + 'static) -> Waker {
    struct Call<G>(G);
    impl<G> Wake for Call<G> {
        fn wake(self: Arc<Self>) {
            drop(self);
        }
    }
    Arc::new(Call(DropGuard::new((), |()| act()))).into()
}

/// Runs wakers, and returns when all of them have run.
pub(crate) fn wake_all(wakers: impl IntoIterator<Item = Waker>) {
    wakers.into_iter().for_each(run);
}

/// Wakes waiters in order, each as a [`WakeOnDrop`] does.
pub(crate) fn wake_tasks(wakers: Vec<Waker>) {
    wakers.into_iter().for_each(wake_task);
}

/// Wakes a waiter when it is dropped. So the waiter is woken even if the code in between panics.
#[must_use = "dropped under a lock, it would run code of the user's there"]
pub(crate) struct WakeOnDrop(Option<Waker>);

impl WakeOnDrop {
    /// Wraps the waker of a waiter, if it has one. The caller drops the result when it holds no lock.
    #[inline]
    pub(crate) fn new(waker: impl Into<Option<Waker>>) -> Self {
        Self(waker.into())
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        if let Some(waker) = self.0.take() {
            wake_task(waker);
        }
    }
}

/// Whether the calling thread is in a task's waker.
#[derive(Clone, Copy, PartialEq)]
enum Waking {
    Nothing,
    /// The thread is in a task's waker.
    Task,
    /// The thread is in a task's waker, and there are more tasks in [`NEXT`].
    More,
}

locals! {
    static WAKING: Cell<Waking> = Cell::new(Waking::Nothing);
    /// The tasks that are woken when the present waker has returned.
    static NEXT: Cell<Vec<Waker>> = Cell::new(Vec::new());
}

/// Returns whether the calling thread is inside a waker that a [`WakeOnDrop`] runs.
pub(crate) fn is_waking() -> bool {
    WAKING.with(Cell::get) != Waking::Nothing
}

/// Wakes a task. If the thread is in a waker already, the task is woken when that one has returned.
///
/// A waker may drop its future. That hands the lease over to the next waiter, whose task must be woken, too. If each
/// waker ran within the one before, many waiters would overflow the stack.
fn wake_task(waker: Waker) {
    if WAKING.with(Cell::get) != Waking::Nothing {
        return wake_next(waker);
    }
    WAKING.with(|waking| waking.set(Waking::Task));
    run(waker);
    while WAKING.with(|waking| waking.replace(Waking::Task)) == Waking::More {
        NEXT.with(Cell::take).into_iter().for_each(run);
    }
    WAKING.with(|waking| waking.set(Waking::Nothing));
}

/// Leaves a task to the call of [`wake_task`] that the thread is in.
#[cold]
fn wake_next(waker: Waker) {
    let mut waker = Some(waker);
    let queued = NEXT.try_with(|next| {
        let mut wakers = next.take();
        wakers.extend(waker.take());
        next.set(wakers);
    });
    match queued {
        Ok(()) => WAKING.with(|waking| waking.set(Waking::More)),
        // The thread is ending, and its queue is gone.
        Err(_) => waker.into_iter().for_each(run),
    }
}

/// Runs a waker. A panic harms only the waker's own task.
fn run(waker: Waker) {
    let _ = panics::catch(|| waker.wake());
}
