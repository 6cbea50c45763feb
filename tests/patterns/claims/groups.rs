//! Ordering groups.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use leasehold::claims::{Claim, PushError, PushOptions};
use support::schedules::{Draw, for_seeds, full};
use support::{RECLAIMED, TERM, TICK, Task};

use crate::patterns::claims::{Queue, claim, ready, try_claim};

fn push(queue: &Queue, key: u64, group: u64, options: PushOptions) {
    queue.jobs.push_with(key, group, options.group(group)).unwrap();
}

#[test]
fn neither_delays_nor_priorities_reorder_a_group() {
    let queue = Queue::new();
    let me = queue.worker("ann");
    push(&queue, 1, 0, PushOptions::new().delay(TERM));
    push(&queue, 2, 0, PushOptions::new().priority(9));
    push(&queue, 3, 0, PushOptions::new().delay(TERM * 2));
    assert_eq!((ready(&me), queue.jobs.stats().delayed), (vec![], 3));
    queue.world.jump(TERM);
    let (first, mut second) = (claim(&me), Task::waiting(me.next()));
    queue.world.clock.advance(TERM / 2);
    first.finish().unwrap();
    let second = second.run().unwrap().unwrap();
    assert_eq!(*second.key(), 2);
    let mut third = Task::waiting(me.next());
    second.finish().unwrap();
    assert!(third.run().is_none());
    queue.world.jump(TERM / 2 + TICK);
    assert_eq!(*third.run().unwrap().unwrap().key(), 3);
}

#[test]
fn equal_numbers_are_one_group() {
    let new = PushOptions::new();
    let sevens = [new.group(7_u8), new.group(7_i16), new.group(7_u32), new.group(7_usize)];
    assert_eq!(sevens, [new.group(7_u64); 4]);
    assert_eq!(new.group(("shop", -7_i32)), new.group(("shop", -7_i128)));
    for other in [new.group(1), new.group(u64::MAX), new.group(u128::MAX), new.group("-1")] {
        assert_ne!(new.group(-1), other);
    }
}

#[test]
fn a_repeated_item_goes_to_the_back_of_its_group() {
    let queue = Queue::new();
    let me = queue.worker("ann");
    (1..=2).for_each(|key| push(&queue, key, 0, PushOptions::new()));
    for key in [1, 2, 1, 2] {
        let job = claim(&me);
        assert_eq!((*job.key(), ready(&me)), (key, vec![]));
        job.repeat_in(Duration::ZERO).unwrap();
    }
}

#[test]
fn an_item_is_ready_only_since_it_was_unblocked() {
    let queue = Queue::new();
    (1..=2).for_each(|key| push(&queue, key, 0, PushOptions::new()));
    let first = claim(&queue.worker("ann"));
    queue.world.clock.advance(TERM / 2);
    first.finish().unwrap();
    assert_eq!(queue.jobs.stats().oldest, Some(Duration::ZERO));
}

/// apache/pulsar#25706: the backlog of one stuck key kept the messages of all other keys from being delivered.
#[test]
fn pulsar_25706_a_hung_group_with_a_backlog_delays_no_other() {
    let queue = Queue::new();
    let me = queue.worker("ann");
    (0..10_000).for_each(|key| push(&queue, key, 0, PushOptions::new()));
    (10_000..10_100).for_each(|key| push(&queue, key, 1 + key % 10, PushOptions::new()));
    let _hung = claim(&me);
    for key in 10_000..10_100 {
        let job = claim(&me);
        assert_eq!(*job.key(), key);
        job.finish().unwrap();
    }
    assert_eq!(ready(&me), [0; 0]);
    queue.world.jump(RECLAIMED + TICK);
    assert_eq!(ready(&me), [0]);
}

#[test]
fn a_group_that_keeps_failing_leaves_the_capacity_to_the_others() {
    let queue = Queue::new();
    let jobs = queue.jobs.clone().max_capacity(100).max_group_capacity(10).max_attempts(u32::MAX);
    let me = queue.worker("ann");
    for key in 0..2_000 {
        let group = key % 10;
        let expected = if group == 0 && key >= 100 { Err(PushError::GroupFull(0)) } else { Ok(()) };
        assert_eq!(jobs.push_with(key, group, PushOptions::new().group(group)), expected);
        while let Ok(job) = try_claim(&me) {
            if *job.item() == 0 { job.retry_in(TERM, "failed") } else { job.finish() }.unwrap();
        }
    }
    assert_eq!(jobs.metrics().finished, 1_800);
}

#[test]
fn the_age_of_the_oldest_blocked_item_shows_how_far_a_group_is_behind() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let queue = Queue::new();
    let ages = || (queue.jobs.stats().oldest, queue.jobs.metrics().oldest_blocked);
    push(&queue, 0, 0, PushOptions::new());
    claim(&queue.worker("ann")).retry_in(HOUR * 9, "failed").unwrap();
    push(&queue, 1, 0, PushOptions::new().delay(HOUR));
    assert_eq!(ages(), (None, None), "its own delay holds it back");
    push(&queue, 2, 0, PushOptions::new());
    queue.world.jump(HOUR);
    push(&queue, 2, 0, PushOptions::new().rerun());
    assert_eq!(ages(), (None, Some(HOUR)));
    let text = queue.jobs.metrics().to_text(leasehold::metrics::Format::OpenMetrics, "jobs");
    assert!(
        text.contains(r#"leasehold_queue_oldest_blocked_age_seconds{queue="jobs"} 3600"#),
        "{text}"
    );
    queue.jobs.remove(2).unwrap();
    assert_eq!(ages(), (None, Some(Duration::ZERO)));
    queue.jobs.remove(0).unwrap();
    assert_eq!(ages(), (Some(Duration::ZERO), None));
}

const GROUP_CAPACITY: usize = 3;

/// A FIFO of keys per group. An item's value is its group.
#[derive(Default)]
struct Model {
    groups: [VecDeque<u64>; 3],
    claims: Vec<Claim<u64, u64>>,
    buried: Vec<(u64, u64)>,
}

impl Model {
    fn is_claimed(&self, key: u64) -> bool {
        self.claims.iter().any(|claim| *claim.key() == key)
    }

    fn forget(&mut self, key: u64) {
        self.groups.iter_mut().for_each(|group| group.retain(|other| *other != key));
        self.buried.retain(|(other, _)| *other != key);
    }

    fn step(&mut self, queue: &Queue, random: &mut Rng) {
        let (key, group) = (random.u64(..12), random.u64(..3));
        match random.u8(..16) {
            0..5 if !self.is_claimed(key) => {
                let pushed =
                    queue.jobs.push_with(key, group, PushOptions::new().rerun().group(group));
                let members = &self.groups[group as usize];
                let is_full = members.len() >= GROUP_CAPACITY && !members.contains(&key);
                assert_eq!(pushed.err(), is_full.then_some(PushError::GroupFull(group)));
                if !is_full && !members.contains(&key) {
                    self.forget(key);
                    self.groups[group as usize].push_back(key);
                }
            }
            5 if queue.jobs.remove(key).is_some() => self.forget(key),
            6 if !self.buried.is_empty() => {
                let (key, group) = self.buried.remove(0);
                assert!(queue.jobs.unbury(key));
                self.groups[group as usize].push_back(key);
            }
            7 => {
                // All workers hang.
                queue.world.jump(RECLAIMED + TICK);
                self.claims.drain(..).for_each(|late| assert!(late.finish().is_err()));
            }
            8..12 => self.claims.extend(try_claim(&queue.worker("ann"))),
            12.. if !self.claims.is_empty() => {
                let claim = self.claims.swap_remove(random.usize(..self.claims.len()));
                let (key, group) = (*claim.key(), *claim.item());
                assert_eq!(self.groups[group as usize][0], key);
                if random.one_in(4) {
                    return claim.retry_in(Duration::ZERO, "again").unwrap();
                }
                self.forget(key);
                if random.one_in(4) {
                    self.buried.push((key, group));
                    return claim.bury("invalid").unwrap();
                }
                claim.finish().unwrap();
            }
            _ => {}
        }
    }
}

#[test]
fn groups_agree_with_their_model() {
    for_seeds(if full() { 20_000 } else { 200 }, |seed| {
        let (queue, mut model, mut random) = (Queue::new(), Model::default(), Rng::with_seed(seed));
        let _ = queue.jobs.clone().max_attempts(u32::MAX).max_group_capacity(GROUP_CAPACITY);
        for _ in 0..120 {
            model.step(&queue, &mut random);
            let heads = model.groups.iter().filter(|group| !group.is_empty()).count();
            let (all, stats) = (model.groups.iter().flatten().count(), queue.jobs.stats());
            assert_eq!((stats.ready + stats.claimed, stats.delayed), (heads, all - heads));
            assert_eq!(stats.oldest_blocked.is_some(), all > heads);
        }
        model.claims.clear();
        let rest = queue.jobs.drain().wait();
        for (group, keys) in (0..).zip(model.groups) {
            assert!(rest.iter().filter(|it| *it.item == group).map(|it| it.key).eq(keys));
        }
    });
}
