//! A sort whose bulk is compiled once. The standard sorts are compiled again for each element type and closure.

use core::time::Duration;

/// Sorts by ascending rank. It is stable, and allocates.
pub(crate) fn sort_by_rank<T>(items: &mut [T], rank: impl Fn(&T) -> u64) {
    let mut order = Vec::with_capacity(items.len());
    for item in &*items {
        order.push((rank(item), order.len()));
    }
    rearrange(&mut order, &mut |a, b| items.swap(a, b));
}

/// Returns the rank of a duration. Those above 584 years have the same.
pub(crate) fn rank_of(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Sorts pairs of a rank and an index, and swaps the indexed items into that order.
fn rearrange(order: &mut [(u64, usize)], swap: &mut dyn FnMut(usize, usize)) {
    order.sort_unstable();
    for start in 0..order.len() {
        // Follows one cycle of the permutation. A position that is settled points to itself.
        let mut at = start;
        loop {
            let from = core::mem::replace(&mut order[at].1, at);
            if from == start {
                break;
            }
            swap(at, from);
            at = from;
        }
    }
}

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn it_agrees_with_the_standard_stable_sort() {
        let mut random = fastrand::Rng::with_seed(1);
        for len in 0..100 {
            let mut items = Vec::from_iter((0..len).map(|number| (random.u64(..10), number)));
            let mut expected: Vec<(u64, usize)> = items.clone();
            expected.sort_unstable();
            sort_by_rank(&mut items, |item| item.0);
            assert_eq!(items, expected);
        }
    }
}
