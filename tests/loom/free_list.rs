//! The free list of a `Sessions` against ABA. In a model, its count of pops has two bits.

use std::cell::Cell;
use std::rc::Rc;

use leasehold::{CellsModel, TakenCell, fence_hazard_pointers, stall_after_loads};
use loom::thread;

use crate::stalls::{Stall, at_each_load};
use crate::support::explore;

const CELLS: usize = 4;
const POPS_PER_ERA: usize = 4;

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

/// Pops as often as so many eras have pops, and ends with [`swap_second`].
fn swap_second_after(list: &CellsModel, eras: usize, spare: TakenCell) -> TakenCell {
    cycle(list, eras * POPS_PER_ERA - 2);
    swap_second(list, spare)
}

/// Returns a list that the calling thread has popped `earlier` times, and the one cell that it has kept.
fn list_after(earlier: usize) -> (Rc<CellsModel>, TakenCell) {
    let list = Rc::new(CellsModel::new(CELLS));
    let spare = list.pop().unwrap();
    cycle(&list, earlier - 1);
    (list, spare)
}

/// Stalls a pop after each of its loads, while another thread goes through one to three eras.
/// Its own thread has popped `earlier` times.
fn stall_pop(earlier: usize) {
    fence_hazard_pointers();
    for eras in 1..=3 {
        at_each_load(move |stall| stall_once(stall, earlier, eras));
    }
}

fn stall_once(stall: Stall, earlier: usize, eras: usize) {
    let (list, spare) = list_after(earlier);
    let other = list.clone();
    let rival = stall.spawn(move || swap_second_after(&other, eras, spare));
    let mine = list.pop().unwrap();
    assert_one_owner_each(&list, [mine, rival.join()]);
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

/// A spare announcement must last until the CAS.
#[test]
fn pop_of_an_exiting_thread_against_aba() {
    fence_hazard_pointers();
    for earlier in [1, POPS_PER_ERA - 1] {
        for eras in 1..=3 {
            at_each_load(move |stall| {
                CellsModel::begin_thread_exit();
                stall_once(stall, earlier, eras);
            });
        }
    }
}

/// The era ends before the thread announces it. That announcement does not protect the head that it loads next.
#[test]
fn pop_that_announces_an_ended_era_against_aba() {
    fence_hazard_pointers();
    for eras in 1..=3 {
        at_each_load(move |second_stall| {
            let (list, spare) = list_after(POPS_PER_ERA);
            let other = list.clone();
            let rival = Rc::new(Cell::new(None));
            let spawned = rival.clone();
            let first_stall = move || {
                // 1. End the era that the pop has loaded.
                let ender = other.clone();
                thread::spawn(move || cycle(&ender, POPS_PER_ERA)).join().unwrap();
                // 2. Let the pop continue, and then try to bring the new era's head back.
                let swap = move || swap_second_after(&other, eras, spare);
                spawned.set(Some(second_stall.spawn(swap)));
            };
            stall_after_loads(0, Box::new(first_stall));
            let mine = list.pop().unwrap();
            let theirs = rival.take().unwrap().join();
            assert_one_owner_each(&list, [mine, theirs]);
        });
    }
}

/// A push fails the CAS of an era's last pop. If the retry scanned again, a stream of pushes could starve it.
#[test]
fn a_pop_scans_once_per_era() {
    fence_hazard_pointers();
    at_each_load(|stall| {
        let (list, spare) = list_after(POPS_PER_ERA - 1);
        let before = CellsModel::scans();
        let other = list.clone();
        let pusher = stall.spawn(move || other.push(spare));
        let mine = list.pop().unwrap();
        pusher.join();
        assert_eq!(CellsModel::scans() - before, 1);
        assert_one_owner_each(&list, [mine, list.pop().unwrap()]);
    });
}

/// The retry is the last pop of a later era. The era that it had chosen may have been announced since.
#[test]
fn a_pop_scans_again_in_another_era() {
    fence_hazard_pointers();
    at_each_load(|stall| {
        let (list, _spare) = list_after(POPS_PER_ERA - 1);
        let other = list.clone();
        let rival = stall.spawn(move || {
            cycle(&other, POPS_PER_ERA);
            CellsModel::scans()
        });
        list.pop().unwrap();
        let after_pop = CellsModel::scans();
        let after_rival = rival.join();
        assert_ne!(after_pop, after_rival, "the thread that finishes last has the last scan");
    });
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
        let (list, spare) = list_after(POPS_PER_ERA - 1);
        let slow = list.clone();
        let fast = list.clone();
        let taken = outcomes.race_two(
            move || {
                cycle(&slow, 1);
                slow.pop().unwrap()
            },
            move || swap_second_after(&fast, 2, spare),
        );
        assert_one_owner_each(&list, taken.into());
        outcomes.reach("one owner");
    });
}
