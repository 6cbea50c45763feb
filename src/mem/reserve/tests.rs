use std::cell::RefCell;
use std::collections::BTreeSet;

use super::*;
use crate::mem::os::IS_SUPPORTED;

/// Its size divides no OS page.
type Item = [AtomicU64; 25];

fn items(len: usize) -> Vec<Item> {
    Vec::from_iter((0..len).map(|_| core::array::from_fn(|_| AtomicU64::new(1))))
}

fn purge(reserve: &Reserve, items: &[Item]) {
    // SAFETY: the items are atomics that no other thread has.
    unsafe {
        reserve.purge(
            Items::of(items),
            &|at, named| items[at].iter().for_each(|it| named.atomic(it)),
            None,
        );
    }
}

/// Returns the bytes of the whole OS pages on which all items are in the reserve.
fn purgeable(inside: &BTreeSet<usize>, items: &[Item]) -> usize {
    let inside = Vec::from_iter(inside.iter().copied());
    let runs = inside.chunk_by(|a, b| a + 1 == *b);
    let bytes =
        runs.map(|run| Items::of(items).os_pages(run[0]..run[0] + run.len(), os_page()).len());
    if IS_SUPPORTED { bytes.sum() } else { 0 }
}

#[test]
fn a_visit_meets_old_and_new_items_while_none_can_be_taken() {
    let items = items(100);
    let reserve = Reserve::default();
    (10..20).for_each(|index| reserve.put(index, 100));
    purge(&reserve, &items);
    (70..80).for_each(|index| reserve.put(index, 100));

    let visited = RefCell::new(Vec::new());
    let visit = |run| {
        assert!(reserve.take(1, &|| ()).is_none());
        visited.borrow_mut().push(run);
    };
    // SAFETY: the items are atomics that no other thread has.
    unsafe { reserve.purge(Items::of(&items), &|_, _| (), Some(&visit)) };
    assert_eq!(visited.into_inner(), [10..20, 70..80]);
    assert_eq!(reserve.take(1, &|| ()).unwrap().next(), Some(10));
}

#[test]
fn a_reserve_agrees_with_a_set() {
    const LEN: usize = 9_001;
    for seed in 0..4 {
        let mut random = fastrand::Rng::with_seed(seed);
        let items = items(LEN);
        let reserve = Reserve::default();
        let mut inside = BTreeSet::new();
        for _ in 0..12 {
            let start = random.usize(..LEN);
            for index in start..LEN.min(start + random.usize(..4_000)) {
                if random.usize(..200) != 0 && inside.insert(index) {
                    reserve.put(index, LEN);
                }
            }
            purge(&reserve, &items);
            assert_eq!(reserve.purged_bytes(Items::of(&items)), purgeable(&inside, &items));
            for _ in 0..random.usize(..60) {
                for index in reserve.take(random.usize(1..40), &|| ()).into_iter().flatten() {
                    assert_eq!(Some(index), inside.pop_first(), "the lowest comes first");
                    // Relaxed: the test has only one thread.
                    items[index].iter().for_each(|word| word.store(1, Ordering::Relaxed));
                }
            }
            for (index, item) in items.iter().enumerate() {
                assert_eq!(reserve.contains(index), inside.contains(&index));
                // Relaxed: as above.
                let is_whole = item.iter().all(|word| word.load(Ordering::Relaxed) == 1);
                assert!(is_whole || inside.contains(&index), "item {index} is in use");
            }
        }
    }
}

#[test]
fn the_next_shrinker_recovers_the_batch_of_a_lost_one() {
    let items = items(GROUP);
    let reserve = Reserve::default();
    reserve.put(0, GROUP);
    let purging = Group { dirty: u32::MAX, purged: u32::MAX };
    // Relaxed: the test has only one thread.
    reserve.0.get().unwrap().groups[0].store(purging.pack(), Ordering::Relaxed);
    assert!(reserve.take(1, &|| ()).is_none());
    purge(&reserve, &items);
    assert_eq!(reserve.take(GROUP, &|| ()).unwrap().count(), GROUP);
}

#[cfg(all(target_os = "linux", not(leasehold_tiny)))]
#[test]
fn memory_that_the_os_keeps_is_not_counted_as_purged() {
    let items = items(100);
    let start = items.as_ptr();
    let bytes = size_of_val(&*items);
    let reserve = Reserve::default();
    (0..100).for_each(|index| reserve.put(index, 100));
    // SAFETY: locking changes no contents. Sanitizers replace `mlock` by a function that does nothing.
    assert_eq!(unsafe { libc::syscall(libc::SYS_mlock, start, bytes) }, 0);
    purge(&reserve, &items);
    // SAFETY: as above.
    unsafe { libc::syscall(libc::SYS_munlock, start, bytes) };
    assert_eq!(reserve.purged_bytes(Items::of(&items)), 0);
    assert!(reserve.take(1, &|| ()).is_some());
}
