//! The one wait queue against a model of vectors. Three queues share their entries, as under one lock of an owner.

#[allow(dead_code, unused_imports, reason = "only owners use some of it")]
#[path = "../../src/wait_queue/mod.rs"]
mod wait_queue;

use std::task::Waker;

use fastrand::Rng;

use self::wait_queue::{DenseStore, NotGranted, Polled, Request, Ticket, WaitQueue, Waiters};
use crate::support::schedules::{for_seeds, rounds};
use crate::support::stalls;

#[derive(Clone, Copy, PartialEq, Debug)]
struct Ask {
    number: u32,
    granted: u64,
}

impl Request for Ask {
    type Grant = u32;
    type Store = DenseStore<Self>;

    fn granted_for(&self) -> u64 {
        self.granted
    }
}

struct Queued {
    ticket: Ticket,
    ask: Ask,
    /// When it is skipped, if it has a roll call to answer. It has no waker then.
    due: Option<u64>,
    is_visited: bool,
}

/// A queue and its model.
struct Pair {
    real: WaitQueue<Ask>,
    model: Vec<Queued>,
    active_at: u64,
}

/// What the queues share.
struct Shared {
    waiters: Waiters<Ask>,
    /// The waiters that have left their queues, and are not collected.
    left: Vec<(Ticket, Result<u32, NotGranted>)>,
    collected: Vec<Ticket>,
    waker: Waker,
    now: u64,
}

impl Pair {
    fn push(&mut self, shared: &mut Shared, ask: Ask) {
        if self.model.is_empty() {
            self.active_at = shared.now;
        }
        let ticket = self.real.push(&mut shared.waiters, ask, shared.waker.clone(), shared.now);
        self.model.push(Queued { ticket, ask, due: None, is_visited: false });
    }

    fn offer(&mut self, shared: &mut Shared) {
        let now = shared.now;
        let mut skipped = Vec::new();
        let next = self.real.next(&mut shared.waiters, now, |it| skipped.push(it.request));
        let offer = |it: &Queued| stalls::offer(it.due, now, it.ask.granted);
        let stalled = self.model.iter().take_while(|it| offer(it).is_none()).count();
        assert!(self.model[..stalled].iter().map(|it| it.ask).eq(skipped));
        shared
            .left
            .extend(self.model.drain(..stalled).map(|it| (it.ticket, Err(NotGranted::Skipped))));
        assert_eq!(next, self.model.first().map(|it| (it.ask, offer(it).unwrap())));

        let Some((ask, _)) = next else { return };
        let heir = self.real.offer(&mut shared.waiters, ask.number);
        let expected = self.model.remove(0);
        assert!(heir.ticket == expected.ticket && self.real.is_heir(heir.ticket));
        assert_eq!(heir.waker.is_some(), expected.due.is_none());
        assert_eq!(heir.is_visited, expected.is_visited);
        assert_eq!(self.real.offered(&shared.waiters), Some(&ask.number));
        shared.left.push((heir.ticket, Ok(ask.number)));
    }

    fn withdraw(&mut self, shared: &mut Shared, at: usize) {
        let Queued { ticket, ask, due, .. } = self.model.remove(at);
        let removed = self.real.remove(&mut shared.waiters, ticket, NotGranted::TimedOut);
        assert_eq!((removed.request, removed.waker.is_some()), (ask, due.is_none()));
        shared.left.push((ticket, Err(NotGranted::TimedOut)));
    }

    fn drain(&mut self, shared: &mut Shared) {
        let mut wakers = Vec::new();
        self.real.drain(&mut shared.waiters, NotGranted::Closed, &mut wakers);
        assert_eq!(wakers.len(), self.model.iter().filter(|it| it.due.is_none()).count());
        shared.left.extend(self.model.drain(..).map(|it| (it.ticket, Err(NotGranted::Closed))));
    }

    fn poll(&mut self, shared: &mut Shared, at: usize) {
        let waiter = &mut self.model[at];
        let was_called = waiter.due.take().is_some();
        let expected = if was_called { Polled::NeedsWaker } else { Polled::Parked };
        assert_eq!(shared.waiters.poll(waiter.ticket, &shared.waker), expected);
        let former =
            self.real.park(&mut shared.waiters, waiter.ticket, shared.waker.clone(), shared.now);
        assert_eq!(former.is_none(), was_called);
        if was_called {
            self.active_at = shared.now;
        }
    }

    fn call_roll(&mut self, shared: &mut Shared, granted: u64) {
        let mut woken = 0;
        if stalls::may_call_roll(self.active_at, shared.now, granted) {
            self.active_at = shared.now;
            for waiter in &mut self.model {
                woken += usize::from(waiter.due.is_none());
                waiter.due = stalls::due(waiter.due, shared.now, waiter.ask.granted);
            }
        }
        assert_eq!(self.real.call_roll(&mut shared.waiters, granted, shared.now).len(), woken);
    }

    fn visit_new(&mut self, shared: &mut Shared) {
        let mut expected = self.model.iter().rev().filter(|it| !it.is_visited);
        self.real.visit_new(&mut shared.waiters, |ticket, ask| {
            assert!(expected.next().is_some_and(|it| it.ticket == ticket && it.ask == *ask));
        });
        assert!(expected.next().is_none());
        for waiter in &mut self.model {
            waiter.is_visited = true;
        }
    }
}

impl Shared {
    fn collect(&mut self, at: usize) {
        let (ticket, outcome) = self.left.swap_remove(at);
        assert_eq!(self.waiters.poll(ticket, &self.waker), Polled::Left);
        assert_eq!(self.waiters.collect(ticket), outcome);
        self.waiters.store.free_after_burst();
        self.collected.push(ticket);
    }

    fn check(&self, pairs: &[Pair]) {
        for Pair { real, model, .. } in pairs {
            assert_eq!(real.len(), model.len());
            assert!(real.iter(&self.waiters).eq(model.iter().map(|it| &it.ask)));
            assert!(model.iter().all(|it| self.waiters.queued(it.ticket) == Some(&it.ask)));
        }
        assert_eq!(self.waiters.len(), pairs.iter().map(|it| it.model.len()).sum());
        // Newer waiters have the entries of these.
        let mut stale = self.collected.iter().rev().take(20);
        assert!(stale.all(|ticket| self.waiters.queued(*ticket).is_none()));
    }
}

#[test]
fn the_wait_queue_agrees_with_its_model() {
    for_seeds(rounds(20, 5_000), |seed| {
        let mut random = Rng::with_seed(seed);
        let mut pairs =
            [(); 3].map(|()| Pair { real: WaitQueue::EMPTY, model: Vec::new(), active_at: 0 });
        let waker = crate::support::Flag::new(false).waker();
        let waiters = Waiters::default();
        let mut shared = Shared { waiters, left: Vec::new(), collected: Vec::new(), waker, now: 0 };
        for number in 0..2_000 {
            shared.now += random.u64(..4);
            let pair = &mut pairs[random.usize(..3)];
            let granted = random.u64(1..300);
            // A burst, and then a time in which it drains.
            let arrivals = if number % 1_000 < 200 { 12 } else { 1 };
            match (random.u8(..10 + arrivals), random.choice(0..pair.model.len())) {
                (0..2, _) => pair.offer(&mut shared),
                (2, Some(at)) => pair.withdraw(&mut shared, at),
                (3, Some(at)) => pair.poll(&mut shared, at),
                (4, _) if random.u8(..4) == 0 => pair.call_roll(&mut shared, granted),
                (4, _) => pair.visit_new(&mut shared),
                (5, _) if random.u8(..50) == 0 => pair.drain(&mut shared),
                (5, _) => shared.waiters.store.shrink(),
                (6..10, _) if !shared.left.is_empty() => {
                    shared.collect(random.usize(..shared.left.len()));
                }
                (10.., _) => {
                    let ask = Ask { number, granted };
                    pair.push(&mut shared, ask);
                }
                _ => {}
            }
            shared.check(&pairs);
        }
    });
}
