//! Random requests, cancellations and hangs: in process against an exact model, and remotely against the invariants.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use leasehold::permits::{Permit, SharedLease};
use leasehold::testing::faults::Trouble;
use leasehold::{Holder, Key, Lease, Token};

use super::{PROMISE, cluster, extended};
use crate::support::schedules::{Draw, for_seeds, full};
use crate::support::{TERM, Task, World, stalls};

const PERMITS: usize = 3;
/// In ticks.
const SECOND: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Permit,
    Shared,
    Exclusive,
}

impl Kind {
    /// Even seeds simulate a semaphore, odd ones a read-write lock.
    fn draw(seed: u64, rng: &mut Rng) -> Self {
        if seed.is_multiple_of(2) {
            Self::Permit
        } else {
            *rng.pick(&[Self::Shared, Self::Shared, Self::Exclusive])
        }
    }
}

enum Held<K: Key> {
    Permit(Permit<K>),
    Shared(SharedLease<K>),
    Exclusive(Lease<K>),
}

impl<K: Key> Held<K> {
    fn request(holder: Holder<K>, key: K, kind: Kind) -> Task<'static, Self> {
        Task::new(async move {
            match kind {
                Kind::Permit => Self::Permit(holder.permit(key, PERMITS).await.unwrap()),
                Kind::Shared => Self::Shared(holder.as_rw().shared(key).await.unwrap()),
                Kind::Exclusive => Self::Exclusive(holder.as_rw().exclusive(key).await.unwrap()),
            }
        })
    }

    fn renew(&mut self) -> bool {
        match self {
            Self::Permit(it) => it.renew().is_ok(),
            Self::Shared(it) => it.renew().is_ok(),
            Self::Exclusive(it) => it.renew().is_ok(),
        }
    }

    /// Returns the fencing token, and whether the lease is valid.
    fn state(&self) -> (Token, bool) {
        match self {
            Self::Permit(it) => (it.token().into_parts().1, it.check().is_ok()),
            Self::Shared(it) => (it.token().into_inner(), it.check().is_ok()),
            Self::Exclusive(it) => (it.token(), it.check().is_ok()),
        }
    }

    /// Asserts that a valid lease has replaced, and fences out, each lease with which it conflicts.
    fn assert_succeeds(&self, earlier: &Self) {
        let conflicts = match (self, earlier) {
            (Self::Permit(new), Self::Permit(old)) => new.slot() == old.slot(),
            (Self::Shared(_), Self::Shared(_)) => false,
            _ => true,
        };
        if let (true, (new, true), (old, is_valid)) = (conflicts, self.state(), earlier.state()) {
            assert!(!is_valid && new > old, "{new} after {old}, which is valid: {is_valid}");
        }
    }
}

/// A request in the model. Times are ticks, and `eighth` is an eighth of its term.
#[derive(Clone, Copy)]
struct Entry {
    id: usize,
    kind: Kind,
    eighth: u64,
    deadline: u64,
    is_collected: bool,
    /// When it is skipped, if it has a roll call to answer.
    due: Option<u64>,
}

#[derive(Default)]
struct Model {
    now: u64,
    granted: Vec<Entry>,
    queue: VecDeque<Entry>,
    /// When the queue has begun, called the roll or had an answer.
    active_at: u64,
}

impl Model {
    /// Reclaims the expired grants, earliest first.
    fn expire(&mut self) {
        while let Some(&first) = self.granted.iter().min_by_key(|it| it.deadline)
            && first.deadline < self.now
        {
            if !first.is_collected
                && stalls::may_call_roll(self.active_at, self.now, 10 * first.eighth)
            {
                self.active_at = self.now;
                for waiter in &mut self.queue {
                    waiter.due = stalls::due(waiter.due, self.now, 10 * waiter.eighth);
                }
            }
            self.remove(first.id);
        }
    }

    fn settle(&mut self) {
        while let Some(&next) = self.queue.front() {
            let has_room = match next.kind {
                Kind::Permit => self.granted.len() < PERMITS,
                Kind::Shared => self.granted.iter().all(|it| it.kind == Kind::Shared),
                Kind::Exclusive => self.granted.is_empty(),
            };
            match stalls::offer(next.due, self.now, 10 * next.eighth) {
                Some(_) if !has_room => return,
                Some(offer) => self.granted.push(Entry { deadline: self.now + offer, ..next }),
                None => {}
            }
            self.queue.pop_front();
        }
    }

    fn remove(&mut self, id: usize) {
        let count = self.granted.len() + self.queue.len();
        self.granted.retain(|it| it.id != id);
        self.queue.retain(|it| it.id != id);
        if self.granted.len() + self.queue.len() < count {
            self.settle();
        }
    }

    fn renew(&mut self, id: usize) -> bool {
        let valid =
            self.granted.iter_mut().find(|it| it.id == id && it.deadline > self.now + it.eighth);
        let Some(entry) = valid else { return false };
        entry.is_collected = true;
        if entry.deadline < self.now + 9 * entry.eighth {
            entry.deadline = self.now + 10 * entry.eighth;
        }
        true
    }

    /// Returns whether a poll yields the lease. A request that is new, or has slept through its grant, joins the queue.
    fn poll(&mut self, entry: Entry) -> bool {
        if let Some(waiter) = self.queue.iter_mut().find(|it| it.id == entry.id) {
            if waiter.due.take().is_some() {
                self.active_at = self.now;
            }
        } else if !self.renew(entry.id) {
            self.remove(entry.id);
            self.queue.push_back(entry);
            if self.queue.len() == 1 {
                self.active_at = self.now;
                self.settle();
            }
        }
        self.renew(entry.id)
    }
}

#[test]
fn in_process_leases_follow_the_model() {
    for_seeds(if full() { 20_000 } else { 200 }, |seed| {
        let (world, mut rng, mut model) =
            (World::for_seed(seed), Rng::with_seed(seed), Model::default());
        let (mut tasks, mut held) = (Vec::new(), Vec::<(usize, Held<u64>)>::new());
        for id in 0..150 {
            let (task, lease) = (rng.usize(..tasks.len().max(1)), rng.usize(..held.len().max(1)));
            let mut polled = None;
            match rng.u8(..10) {
                0 | 1 => {
                    let entry = Entry {
                        id,
                        kind: Kind::draw(seed, &mut rng),
                        // No two deadlines are equal, as the order of their expiries is not defined.
                        eighth: rng.u64(1..4) * SECOND + 100 * id as u64,
                        deadline: 0,
                        is_collected: false,
                        due: None,
                    };
                    let holder =
                        world.leases.holder("worker", Duration::from_micros(8 * entry.eighth));
                    let mut task = Held::request(holder, 1, entry.kind);
                    polled = Some((task.poll(), entry, task));
                }
                2..5 if !tasks.is_empty() => {
                    let (entry, mut task): (Entry, Task<'_, _>) = tasks.swap_remove(task);
                    polled = Some((task.run(), entry, task));
                }
                5 if !tasks.is_empty() => model.remove(tasks.swap_remove(task).0.id),
                6 if !held.is_empty() => model.remove(held.swap_remove(lease).0),
                7 if !held.is_empty() => {
                    assert_eq!(held[lease].1.renew(), model.renew(held[lease].0));
                }
                _ => {
                    let seconds = rng.u64(..8);
                    world.jump(Duration::from_secs(seconds));
                    model.now += seconds * SECOND;
                    model.expire();
                }
            }
            if let Some((result, entry, task)) = polled {
                assert_eq!(result.is_some(), model.poll(entry), "step {id}");
                if let Some(new) = result {
                    held.iter().for_each(|(_, old)| new.assert_succeeds(old));
                    held.push((entry.id, new));
                } else {
                    tasks.push((entry, task));
                }
            }
            if id % 16 == 0 {
                let stats = world.leases.stats();
                assert_eq!(
                    (stats.held as usize, stats.waiting as usize),
                    (model.granted.len(), model.queue.len())
                );
                assert_eq!(stats.grants, stats.held + stats.releases + stats.expirations);
            }
        }
    });
}

#[test]
fn remote_leases_never_conflict_and_every_request_is_served() {
    let slow = Trouble::none().delay(Duration::from_millis(300));
    let troubles = [
        Trouble::none(),
        slow,
        slow.lose_requests(10).lose_answers(10).repeat(10),
        Trouble::blocked(),
    ];
    for_seeds(if full() { 2_000 } else { 20 }, |seed| {
        // Through the gate, with pools, and with processes of both kinds.
        let cluster = if seed % 3 == 0 { cluster(seed) } else { extended(seed, seed % 3) };
        let mut rng = Rng::with_seed(seed);
        let processes = [(); 3].map(|()| cluster.process());
        let (mut tasks, mut held) = (Vec::new(), Vec::<Held<String>>::new());
        for _ in 0..120 {
            let (process, lease) = (rng.pick(&processes), rng.usize(..held.len().max(1)));
            match rng.u8(..16) {
                0..3 if tasks.len() < 5 => {
                    let holder = process.leases().holder("worker", TERM / 2);
                    tasks.push(Held::request(holder, "key".to_owned(), Kind::draw(seed, &mut rng)));
                }
                3 if !tasks.is_empty() => drop(tasks.swap_remove(rng.usize(..tasks.len()))),
                4 if !held.is_empty() => drop(held.swap_remove(lease)),
                5..8 if !held.is_empty() => drop(held[lease].renew()),
                8 => process.faults().set(*rng.pick(&troubles)),
                9 => cluster.pass(rng.up_to(PROMISE * 2)),
                _ => cluster.pass(PROMISE / 20),
            }
            tasks.retain_mut(|task| {
                let Some(new) = rng.bool().then(|| task.poll()).flatten() else { return true };
                held.iter().for_each(|old| new.assert_succeeds(old));
                held.push(new);
                false
            });
        }
        processes.iter().for_each(|process| process.faults().set(Trouble::none()));
        tasks.retain_mut(|task| task.poll().is_none());
        for _ in 0..60 {
            cluster.pass(PROMISE / 5);
            tasks.retain_mut(|task| task.run().is_none());
        }
        assert_eq!(tasks.len(), 0);
        assert_eq!(processes[0].leases().list("").wait().unwrap().len(), 0, "nothing has leaked");
    });
}
