//! The free list of a `Sessions` against ABA. In a model, its count of pops has two bits.

use std::cell::Cell;
use std::rc::Rc;

use leasehold::{CellsModel, TakenCell, fence_hazard_pointers, stall_after_loads};
use loom::thread;

use crate::support::explore;

const CELLS: usize = 4;
const POPS_PER_ERA: usize = 4;
/// A pop has reached its CAS within this many loads.
const LOADS_MAX: usize = 20;

/// Pops the top cell and pushes it back, so many times.
fn cycle(list: &CellsModel, times: usize) {
    for _ in 0..times {
        list.push(list.pop().unwrap());
    }
}

/// Takes the second cell of the list, and puts `spare` in its place. The top and the length are as before.
fn swap_second(list: &CellsModel, spare: TakenCell) -> TakenCell {
    let top = list.pop().unwrap();
    let second = list.pop().unwrap();
    list.push(spare);
    list.push(top);
    second
}

/// Asserts that each cell is either among `taken` or in the list, once.
fn assert_one_owner_each(list: &CellsModel, taken: [TakenCell; 2]) {
    let mut all = Vec::from(taken);
    all.extend(std::iter::from_fn(|| list.pop()).take(CELLS));
    assert!((0..all.len()).all(|at| !all[..at].contains(&all[at])), "two owners: {all:?}");
    assert_eq!(all.len(), CELLS, "no cell is lost");
}

/// Stalls a pop after each of its loads, while another thread goes through one to three eras.
/// Its own thread has popped `earlier` times.
fn stall_pop(earlier: usize) {
    fence_hazard_pointers();
    for loads in 0..LOADS_MAX {
        for eras in 1..=3 {
            explore(0, &["one owner"], move |outcomes| {
                stall_once(earlier, loads, eras);
                outcomes.reach("one owner");
            });
        }
    }
}

fn stall_once(earlier: usize, loads: usize, eras: usize) {
    let list = Rc::new(CellsModel::new(CELLS));
    let spare = list.pop().unwrap();
    cycle(&list, earlier - 1);
    let other = list.clone();
    // Spawned before the pop, so that its scans may miss an announcement. It runs only when it is joined.
    let rival = thread::spawn(move || {
        cycle(&other, eras * POPS_PER_ERA - 2);
        swap_second(&other, spare)
    });
    let theirs = Rc::new(Cell::new(None));
    let result = theirs.clone();
    stall_after_loads(loads, Box::new(move || result.set(Some(rival.join().unwrap()))));
    let mine = list.pop().unwrap();
    // The pop may have had fewer loads.
    let empty = CellsModel::new(0);
    loop {
        match theirs.take() {
            Some(theirs) => return assert_one_owner_each(&list, [mine, theirs]),
            None => _ = empty.pop(),
        }
    }
}

/// The thread has yet to announce the era.
#[test]
fn first_pop_of_an_era_against_aba() {
    stall_pop(POPS_PER_ERA);
}

/// The thread relies on its earlier announcement, and has no fence.
#[test]
fn repeated_pop_of_an_era_against_aba() {
    stall_pop(1);
}

/// The thread also stalls after it has chosen the next era.
#[test]
fn last_pop_of_an_era_against_aba() {
    stall_pop(POPS_PER_ERA - 1);
}

/// A pop without a fence must find the cell's new link, and not the one from its last time on the list.
#[test]
fn repeated_pop_of_an_era_against_a_push() {
    explore(2, &["one owner"], |outcomes| {
        let list = Rc::new(CellsModel::new(CELLS));
        let top = list.pop().unwrap();
        let second = list.pop().unwrap();
        let other = list.clone();
        let pusher = thread::spawn(move || other.push(top));
        // Lets the pusher run first. After a yield, loom would not return a link that this thread has seen before.
        thread::spawn(|| ()).join().unwrap();
        let popped = list.pop().unwrap();
        pusher.join().unwrap();
        assert_one_owner_each(&list, [second, popped]);
        outcomes.reach("one owner");
    });
}

/// Both threads end eras.
#[test]
fn two_threads_pop_across_eras() {
    fence_hazard_pointers();
    explore(2, &["one owner"], |outcomes| {
        let list = Rc::new(CellsModel::new(CELLS));
        let spare = list.pop().unwrap();
        cycle(&list, POPS_PER_ERA - 2);
        let slow = list.clone();
        let fast = list.clone();
        let taken = outcomes.race_two(
            move || {
                cycle(&slow, 1);
                slow.pop().unwrap()
            },
            move || {
                cycle(&fast, 2 * POPS_PER_ERA - 2);
                swap_second(&fast, spare)
            },
        );
        assert_one_owner_each(&list, taken.into());
        outcomes.reach("one owner");
    });
}
