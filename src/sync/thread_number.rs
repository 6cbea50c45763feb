//! Small numbers for threads. No two living threads have the same one.
//!
//! A thread takes the lowest free number when it first needs one, and gives it back when it ends. So memory that is
//! indexed by number grows with the threads that live at one time, however many come and go.
//!
//! In a forked child, the parent's other threads never end, so their numbers stay taken. No new thread inherits what one
//! of them has left half written.

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
pub(crate) use local::{get_or_assign, number};
#[cfg(leasehold_loom)]
pub(crate) use modelled::give_up;
#[cfg(any(leasehold_loom, leasehold_shuttle))]
pub(crate) use modelled::{get_or_assign, number};

/// Returns whether a result of [`number`] or [`get_or_assign`] is a number, and not the lack of one.
#[inline(always)]
pub(crate) fn is_assigned(number: usize) -> bool {
    number <= usize::MAX / 2
}

#[cfg(not(any(leasehold_loom, leasehold_shuttle)))]
mod local {
    use core::cell::{Cell, OnceCell};

    use crate::sync::number_set::NumberSet;

    /// Stands for the number of a thread that is ending.
    const NONE: usize = usize::MAX;
    /// Stands for the number of a thread that has not needed one yet.
    pub(super) const UNASSIGNED: usize = usize::MAX - 1;

    static TAKEN: NumberSet = NumberSet::new();

    thread_local! {
        /// Caches the number in [`OWNED`]. It has no destructor, so that it can be read as long as the thread runs.
        /// Without native thread-locals, as on Android, an exiting thread still destroys it, and then reads a new one.
        pub(super) static NUMBER: Cell<usize> = const { Cell::new(UNASSIGNED) };
        static OWNED: Owned = const { Owned(OnceCell::new()) };
    }

    /// Gives the number back when the thread ends.
    struct Owned(OnceCell<usize>);

    impl Drop for Owned {
        fn drop(&mut self) {
            NUMBER.set(NONE);
            if let Some(number) = self.0.take() {
                TAKEN.give_back(number);
            }
        }
    }

    /// Returns the calling thread's number, or a value near `usize::MAX` if it has none yet or is ending.
    #[inline(always)]
    pub(crate) fn number() -> usize {
        NUMBER.get()
    }

    /// Like [`number`], but takes a number first if the thread has not needed one yet.
    #[cold]
    pub(crate) fn get_or_assign() -> usize {
        if NUMBER.get() == UNASSIGNED {
            // The next step may allocate. An allocator that calls this crate must not take a second number.
            NUMBER.set(NONE);
            // The access registers the destructor, which gives the number back. It fails after the destructor has run,
            // and then the thread takes no number.
            let number = OWNED.try_with(|owned| *owned.0.get_or_init(|| TAKEN.take()));
            NUMBER.set(number.unwrap_or(NONE));
        }
        NUMBER.get()
    }
}

/// Numbers for the threads of a model, which all run on one thread of the system.
#[cfg(any(leasehold_loom, leasehold_shuttle))]
mod modelled {
    use core::cell::Cell;

    use crate::sync::std_atomic::{AtomicU64, Ordering};

    crate::sync::model::lazy_static! {
        static ref NEXT: AtomicU64 = AtomicU64::new(0);
    }
    crate::sync::model::thread_local! {
        // Relaxed: no two threads may get the same number, and any read-modify-write ensures that.
        static NUMBER: Cell<usize> = Cell::new(NEXT.fetch_add(1, Ordering::Relaxed) as usize);
    }

    pub(crate) fn number() -> usize {
        NUMBER.with(Cell::get)
    }

    /// Leaves the calling thread without a number, as if it were ending.
    #[cfg(leasehold_loom)]
    pub(crate) fn give_up() {
        NUMBER.with(|number| number.set(usize::MAX));
    }

    pub(crate) fn get_or_assign() -> usize {
        number()
    }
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

    /// Without native thread-locals, an exiting thread may destroy the cache first. The next access initialises it anew.
    #[test]
    fn a_number_outlives_its_cache() {
        let assign_and_destroy = || {
            let number = get_or_assign();
            local::NUMBER.set(local::UNASSIGNED);
            number
        };
        for _ in 0..1100 {
            let thread = std::thread::spawn(move || [assign_and_destroy(), assign_and_destroy()]);
            let [first, second] = thread.join().unwrap();
            assert!(first < 1000 && first == second, "{first}, then {second}");
        }
    }

    /// Each thread has one number, however often it asks. The bound leaves room for the threads of other tests.
    #[test]
    fn the_number_of_a_thread_that_has_ended_is_used_again() {
        for _ in 0..2000 {
            let thread = std::thread::spawn(|| [get_or_assign(), get_or_assign()]);
            let [first, second] = thread.join().unwrap();
            assert!(first < 1000 && first == second, "{first}, then {second}");
        }
    }
}
