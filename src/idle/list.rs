//! Passes relays to the sweeper, so that a message sets no timer of its own. Only the first after a quiet time sets one.
//!
//! A thread pushes a relay, and makes sure that a *round* is due. The round takes the whole stack, and visits each relay.

use core::task::Waker;

use crate::sync::arc_links::{Chain, Linked, Stack};
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::wake::waker_on_drop;
use crate::sync::{panics, seq_cst};

/// The most relays of one list that one turn of the sweeper visits.
const VISITS_PER_TURN: usize = if cfg!(leasehold_tiny) { 2 } else { 1024 };
/// The lower half of [`List::next_round`] if no timer is set.
const NO_ROUND: u64 = u32::MAX as u64;

/// What a list passes its entries to.
pub(super) trait Visitor<T>: Send + Sync {
    /// Returns the current tick.
    fn now(&self) -> u64;
    /// Makes the sweeper wake a waker after so many ticks.
    fn wake_after(&self, ticks: u64, waker: Waker);
    fn visit(&self, entry: &Arc<T>);
}

/// An entry of a [`List`].
pub(super) trait Listed: Linked + Send + Sync + 'static {
    /// Returns within how many ticks it must be visited.
    fn patience(&self) -> u64;
    /// Records that it has left the list. Returns whether it still needs its visit.
    fn unlist(self: &Arc<Self>) -> bool;
}

/// Its entries own it, and may outlive their leases. So it is small, and owns no visitor.
pub(super) struct List<T> {
    stack: Stack<T>,
    /// The upper half numbers the rounds. The lower half is the shortest delay with which a timer was set for the next.
    next_round: AtomicU64,
    patience_max: u64,
    visitor: Weak<dyn Visitor<T>>,
}

impl<T: Listed> List<T> {
    /// Returns a list whose entries are visited within `patience_max` ticks, whatever their own patience.
    pub(super) fn new(visitor: Weak<dyn Visitor<T>>, patience_max: u64) -> Arc<Self> {
        Arc::new(Self {
            stack: Stack::default(),
            next_round: AtomicU64::new(NO_ROUND),
            patience_max: patience_max.min(NO_ROUND - 1),
            visitor,
        })
    }

    pub(super) fn visitor(&self) -> Option<Arc<dyn Visitor<T>>> {
        self.visitor.upgrade()
    }

    /// Has an entry visited.
    ///
    /// # Safety
    ///
    /// The entry was never pushed, or was [unlisted](Listed::unlist) since.
    #[inline]
    pub(super) unsafe fn push(self: &Arc<Self>, entry: &Arc<T>) {
        // SAFETY: it is unlisted only after it has left its chain.
        unsafe { self.stack.push(entry.clone()) };
        self.visit_within(entry.patience());
    }

    /// Makes sure that a round visits what is listed by now within so many ticks.
    fn visit_within(self: &Arc<Self>, patience: u64) {
        let patience = patience.min(self.patience_max);
        seq_cst();
        // SeqCst: if this misses the start of a round, that round finds the caller's push.
        let seen = self.next_round.load(Ordering::SeqCst);
        if seen & NO_ROUND > patience {
            let list = self.clone();
            self.run_after(patience, move || list.run_round(seen | NO_ROUND));
            // Only now may others rely on the timer. Relaxed, both: after a failure, the next caller sets one too.
            let set = seen & !NO_ROUND | patience;
            let _ =
                self.next_round.compare_exchange(seen, set, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// Makes the sweeper call `act`. It is also called if the visitor or the timers are dropped, as a list and its entries
    /// own each other.
    fn run_after(&self, ticks: u64, act: impl FnOnce() + Send + Sync + 'static) {
        let act = waker_on_drop(act);
        if let Some(visitor) = self.visitor() {
            visitor.wake_after(ticks, act);
        }
    }

    /// Visits the entries, unless another timer has run this round.
    fn run_round(self: &Arc<Self>, round: u64) {
        let next = |word| (word | NO_ROUND == round).then_some(round.wrapping_add(NO_ROUND + 1));
        // SeqCst: comes before the stack is taken. Relaxed on failure.
        if self.next_round.try_update(Ordering::SeqCst, Ordering::Relaxed, next).is_err() {
            return;
        }
        seq_cst();
        let patience = self.visit_some(self.stack.take());
        // While messages keep coming, the sweeper sets the timer, so that no sender has to wake it.
        if let Some(patience) = patience.filter(|_| self.visitor.strong_count() > 0) {
            self.visit_within(patience);
        }
    }

    /// Visits the first entries of a chain, and leaves the rest to the next turn. Returns their least patience.
    fn visit_some(self: &Arc<Self>, mut chain: Chain<T>) -> Option<u64> {
        let visitor = self.visitor();
        let most = if visitor.is_some() { VISITS_PER_TURN } else { usize::MAX };
        let visit = |entry: Arc<T>| {
            // Most tasks have run by now.
            if let (true, Some(visitor)) = (entry.unlist(), &visitor) {
                visitor.visit(&entry);
            }
            let patience = entry.patience();
            // This may drop a waker. After a panic, the rest of the chain would stay listed.
            panics::catch(|| drop(entry));
            patience
        };
        let least = chain.by_ref().take(most).map(visit).min();
        if !chain.is_empty() {
            let list = self.clone();
            self.run_after(0, move || _ = list.visit_some(chain));
        }
        least
    }
}
