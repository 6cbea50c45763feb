//! Small numbers for threads. No two living threads have the same, and the number of a thread that has ended is used
//! again.

use crate::sync::std_atomic::{AtomicU64, Ordering};
use crate::sync::std_once::OnceLock;

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
pub(crate) use local::{get_or_assign, number};
#[cfg(any(leasehold_loom, leasehold_shuttle))]
pub(crate) use modelled::{get_or_assign, number};

/// The number of copies among which threads choose, so that they write different cache lines.
pub(crate) const LANES: usize = if cfg!(any(leasehold_loom, leasehold_shuttle)) { 2 } else { 32 };

/// Once set, a holder splits into lanes when its roster grows. For `benches/sharing`, whose threads never collide.
pub static EAGER_LANES: OnceLock<()> = OnceLock::new();

/// Returns the calling thread's choice among [`LANES`] copies. Takes a number first if the thread has none.
#[inline(always)]
pub(crate) fn lane() -> usize {
    Some(number()).filter(|number| *number < NUMBERS).unwrap_or_else(get_or_assign) % LANES
}

/// The number of numbers. Further threads have none, nor do threads that are ending.
pub(crate) const NUMBERS: usize = 64 * WORDS;
/// Stands for the number of a thread that can have none.
#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
const NONE: usize = usize::MAX;
/// Stands for the number of a thread that has not needed one yet.
#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
const UNASSIGNED: usize = usize::MAX - 1;
const WORDS: usize = 4;

/// A bit for each number, which is set while the number is in use.
#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
static TAKEN: [AtomicU64; WORDS] = [const { AtomicU64::new(0) }; WORDS];

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
mod local {
    use core::cell::Cell;

    use super::{NONE, NUMBERS, Ordering, TAKEN, UNASSIGNED, take};

    thread_local! {
        /// It has no destructor, so that it can be read as long as the thread runs.
        static NUMBER: Cell<usize> = const { Cell::new(UNASSIGNED) };
        static OWNED: Owned = const { Owned };
    }

    /// Gives the number back when the thread ends.
    struct Owned;

    impl Drop for Owned {
        fn drop(&mut self) {
            let number = NUMBER.replace(NONE);
            if number < NUMBERS {
                // Release: pairs with the Acquire of the number's next owner, which then sees all that this thread
                // wrote to its counters.
                TAKEN[number / 64].fetch_and(!(1 << (number % 64)), Ordering::Release);
            }
        }
    }

    /// Returns the calling thread's number. If the thread has none, the result is far above [`NUMBERS`].
    #[inline(always)]
    pub(crate) fn number() -> usize {
        NUMBER.get()
    }

    /// Returns the calling thread's number. Takes one first if the thread has not needed one yet.
    #[cold]
    pub(crate) fn get_or_assign() -> usize {
        if NUMBER.get() == UNASSIGNED {
            // The access registers the destructor, which gives the number back. It fails after the destructor has run,
            // and then the thread takes no number.
            let number = OWNED.try_with(|_| take()).ok().flatten().unwrap_or(NONE);
            NUMBER.set(number);
        }
        NUMBER.get()
    }
}

/// Numbers for the threads of a model, which all run on one thread of the system.
#[cfg(any(leasehold_loom, leasehold_shuttle))]
mod modelled {
    crate::sync::model::lazy_static! {
        static ref NEXT: super::AtomicU64 = super::AtomicU64::new(0);
    }
    crate::sync::model::thread_local! {
        // Relaxed: no two threads may get the same number, and any read-modify-write ensures that.
        static NUMBER: usize = NEXT.fetch_add(1, super::Ordering::Relaxed) as usize;
    }

    pub(crate) fn number() -> usize {
        NUMBER.with(|number| *number)
    }

    pub(crate) fn get_or_assign() -> usize {
        number()
    }
}

/// Takes a free number. Returns `None` if all are in use.
#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
fn take() -> Option<usize> {
    TAKEN.iter().enumerate().find_map(|(index, word)| {
        // Relaxed: the exchange fails if the word has changed.
        let mut seen = word.load(Ordering::Relaxed);
        while seen != u64::MAX {
            let bit = seen.trailing_ones();
            // Acquire: pairs with the Release of the number's last owner. Relaxed on failure: as for the load.
            match word.compare_exchange_weak(
                seen,
                seen | 1 << bit,
                Ordering::Acquire,
                Ordering::Relaxed,
            ) {
                Ok(_) => return Some(index * 64 + bit as usize),
                Err(found) => seen = found,
            }
        }
        None
    })
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn living_threads_have_numbers_of_their_own_and_give_them_back() {
        let mine = get_or_assign();
        assert_eq!(number(), mine);
        let others: Vec<usize> =
            (0..8).map(|_| std::thread::spawn(get_or_assign).join().unwrap()).collect();
        assert!(others.iter().all(|&other| other != mine));
        let barrier = std::sync::Barrier::new(8);
        let together: std::collections::HashSet<usize> = std::thread::scope(|s| {
            let asking = || {
                barrier.wait();
                let number = get_or_assign();
                barrier.wait();
                number
            };
            let threads: Vec<_> = (0..8).map(|_| s.spawn(asking)).collect();
            threads.into_iter().map(|t| t.join().unwrap()).collect()
        });
        assert_eq!(together.len(), 8);
    }

    /// More threads than there are numbers, one after another. Each has one number, however often it asks.
    #[test]
    fn the_number_of_a_thread_that_has_ended_is_used_again() {
        for _ in 0..2 * NUMBERS {
            let thread = std::thread::spawn(|| [get_or_assign(), get_or_assign()]);
            let [first, second] = thread.join().unwrap();
            assert!(first < NUMBERS && first == second, "{first}, then {second}");
        }
    }
}
