//! An ordered set for elements that mostly arrive in order and leave at the front.
//!
//! It is a list of sorted runs of bounded length. Unlike a B-tree, it appends and pops in constant time, and counts a prefix without
//! visiting its elements. Unlike a single deque or heap, it never copies more than one run of elements.

use std::collections::VecDeque;

use super::shrink::Shrink;

const IS_TINY: bool = cfg!(any(test, leasehold_tiny));
/// The length to which a run grows while elements arrive in order.
///
/// A full run takes over 64 KiB. Freeing such a block makes glibc merge the small blocks that were freed before it. If a
/// draining queue freed none, one late call would merge those of all its items, which takes 40 ms for a million.
const RUN_MAX: usize = if IS_TINY { 32 } else { 4096 };
/// An insertion elsewhere halves a run of this length or more, so that the next ones move fewer elements. So does a removal
/// that moves this many.
const SPLIT_MIN: usize = if IS_TINY { 8 } else { 256 };
/// A run, and the list of runs, keep room for this many elements.
const KEPT: usize = 16;

pub(crate) struct SortedList<T> {
    /// The run with the smallest elements. It is empty only if the list is.
    head: VecDeque<T>,
    /// The other runs, in order. None is empty.
    tail: VecDeque<VecDeque<T>>,
    len: usize,
}

impl<T> Default for SortedList<T> {
    fn default() -> Self {
        Self { head: VecDeque::new(), tail: VecDeque::new(), len: 0 }
    }
}

impl<T: Copy + Ord> SortedList<T> {
    #[inline(always)]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline(always)]
    pub(crate) fn first(&self) -> Option<T> {
        self.head.front().copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = T> {
        self.head.iter().chain(self.tail.iter().flatten()).copied()
    }

    /// Returns the number of elements up to and including `last`.
    pub(crate) fn count_up_to(&self, last: T) -> usize {
        let number = self.run_of(last);
        let before: usize = (0..number).map(|earlier| self.run(earlier).len()).sum();
        before + self.run(number).partition_point(|other| *other <= last)
    }

    /// Adds an element that is not in the list.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn insert(&mut self, element: T) {
        self.len += 1;
        let last = self.tail.back_mut().unwrap_or(&mut self.head);
        if last.len() < RUN_MAX && last.back().is_none_or(|back| *back < element) {
            last.push_back(element);
        } else {
            self.insert_slow(element);
        }
    }

    #[inline(never)]
    fn insert_slow(&mut self, element: T) {
        let number = self.run_of(element);
        let is_last = number == self.tail.len();
        let run = self.run_mut(number);
        let at = run.partition_point(|other| *other < element);
        if run.len() < SPLIT_MIN {
            return run.insert(at, element);
        }
        // Split the run. Elements that arrive in order leave it full.
        let kept = if is_last && at == run.len() { at } else { run.len() / 2 };
        self.split(number, kept);
        match at.checked_sub(kept) {
            Some(at) => self.tail[number].insert(at, element),
            None => self.run_mut(number).insert(at, element),
        }
    }

    /// Moves all but the first `kept` elements of a run to a new one. If there are none, the caller adds one.
    fn split(&mut self, number: usize, kept: usize) {
        let run = self.run_mut(number);
        let mut next = VecDeque::with_capacity(SPLIT_MIN);
        next.extend(run.drain(kept..));
        if kept < RUN_MAX {
            run.shrink_to(SPLIT_MIN.max(kept + 1));
        }
        self.tail.insert(number, next);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn pop_first(&mut self) -> Option<T> {
        let first = self.head.pop_front()?;
        self.len -= 1;
        if self.head.is_empty() {
            if !self.tail.is_empty() {
                self.remove_run(0);
            } else if self.head.capacity() > SPLIT_MIN {
                // An empty list keeps room for a batch, but not for a burst.
                self.head = VecDeque::new();
            }
        }
        Some(first)
    }

    /// Removes an element that is in the list.
    #[inline(always)]
    pub(crate) fn remove(&mut self, element: T) {
        if self.first() == Some(element) {
            self.pop_first();
        } else {
            self.remove_slow(element);
        }
    }

    #[inline(never)]
    fn remove_slow(&mut self, element: T) {
        self.len -= 1;
        let number = self.run_of(element);
        let run = self.run_mut(number);
        let at = run.partition_point(|other| *other < element);
        let removed = run.remove(at);
        assert!(removed == Some(element), "the element is not in the list");
        if run.is_empty() {
            self.remove_run(number);
        } else if at.min(run.len() - at) >= SPLIT_MIN {
            let kept = run.len() / 2;
            self.split(number, kept);
        } else if number > 0 {
            run.shrink_beyond(KEPT);
        }
    }

    /// Removes an empty run that is not the only one.
    #[cold]
    fn remove_run(&mut self, number: usize) {
        match number.checked_sub(1) {
            Some(at) => drop(self.tail.remove(at)),
            None => self.head = self.tail.pop_front().expect("there is another run"),
        }
        self.tail.shrink_beyond(KEPT);
    }

    /// Returns the number of the run to which an element belongs. The head is number 0.
    fn run_of(&self, element: T) -> usize {
        self.tail.partition_point(|run| run[0] <= element)
    }

    fn run(&self, number: usize) -> &VecDeque<T> {
        number.checked_sub(1).map_or(&self.head, |at| &self.tail[at])
    }

    fn run_mut(&mut self, number: usize) -> &mut VecDeque<T> {
        number.checked_sub(1).map_or(&mut self.head, |at| &mut self.tail[at])
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_removal_from_the_middle_halves_a_long_run() {
        let mut list = SortedList::default();
        (0..RUN_MAX).for_each(|element| list.insert(element));
        list.remove(1);
        assert!(list.tail.is_empty(), "a removal near an end moves little");
        list.remove(RUN_MAX / 2);
        assert_eq!(list.head.len(), RUN_MAX / 2 - 1);
        assert!(list.iter().eq((0..RUN_MAX).filter(|it| ![1, RUN_MAX / 2].contains(it))));
    }

    #[test]
    fn it_agrees_with_a_b_tree_and_keeps_its_runs_short() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut list = SortedList::default();
        let mut expected = BTreeSet::new();
        for step in 0..20_000 {
            // Phases that fill the list in order, fill it at random, and drain it.
            let phase = step / 1_000 % 4;
            let element = if phase == 0 { step } else { random.u64(..=step) };
            if phase < 2 && random.u8(..4) > 0 {
                if expected.insert(element) {
                    list.insert(element);
                }
            } else if let Some(&present) = expected.range(element..).next() {
                expected.remove(&present);
                list.remove(present);
            } else {
                assert_eq!(list.pop_first(), expected.pop_first());
            }
            assert_eq!((list.len(), list.first()), (expected.len(), expected.first().copied()));
            if step % 50 == 0 {
                assert!(list.iter().eq(expected.iter().copied()));
                assert_eq!(list.count_up_to(element), expected.range(..=element).count());
                assert!((0..=list.tail.len()).all(|run| list.run(run).len() <= RUN_MAX));
            }
        }
    }
}
