//! Sweeps, the listener, and the subscriptions: every end is reported to all of them.

use std::collections::VecDeque;
use std::future::Future;
use std::mem;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::RecvTimeoutError;
use leasehold::clock::Clock;
use leasehold::table::{Causes, EndEvent, SubscribeError, Subscription, Swept};

use super::model::ends::Report;
use super::subject::Subject;
use super::{Play, TICK_MAX, Table};

/// More ends than one operation can cause: each key has at most one lease.
const WITNESS_CAPACITY: usize = 300;
/// The most sweeps that visit the whole table, with room to spare.
const SWEEPS_MAX: usize = 10_000;
/// The cost of a sweep, in operations.
const SWEEP_WORK: usize = 4;

/// The ends that the listener received.
#[derive(Clone)]
pub(super) struct Heard<K>(Arc<Mutex<Vec<EndEvent<K>>>>);

impl<K> Default for Heard<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Subject> Heard<K> {
    pub(super) fn listener(&self) -> impl Fn(&EndEvent<K>) + Send + Sync + 'static {
        let heard = self.0.clone();
        move |ended| heard.lock().expect("nothing panics under it").push(ended.clone())
    }

    fn take(&self) -> Vec<EndEvent<K>> {
        mem::take(&mut self.0.lock().expect("as above"))
    }
}

/// A subscription, and the ends that it must receive.
struct Reader<K> {
    subscription: Subscription<K>,
    expected: VecDeque<EndEvent<K>>,
    capacity: usize,
    lost: u64,
}

impl<K: Subject> Reader<K> {
    fn post(&mut self, ended: &EndEvent<K>) {
        if self.expected.len() < self.capacity {
            self.expected.push_back(ended.clone());
        } else {
            self.lost += 1;
        }
    }

    /// Receives one end. `way` selects one of the methods that do not wait.
    fn receive(&mut self, way: u8) -> Option<EndEvent<K>> {
        let received = match way % 3 {
            0 => self.subscription.try_recv(),
            1 => {
                let mut next = pin!(self.subscription.recv_async());
                let mut cx = Context::from_waker(Waker::noop());
                // The first poll may only yield.
                (0..2).find_map(|_| match next.as_mut().poll(&mut cx) {
                    Poll::Ready(ended) => Some(ended.expect("the table is still there")),
                    Poll::Pending => None,
                })
            }
            _ => match self.subscription.recv_timeout(Duration::ZERO) {
                Ok(ended) => Some(ended),
                Err(error) => {
                    assert_eq!(error, RecvTimeoutError::Timeout, "the table is still there");
                    None
                }
            },
        };
        assert_eq!(received, self.expected.pop_front(), "the end that a subscription received");
        received
    }

    fn check_lost(&self) {
        assert_eq!(self.subscription.lost(), self.lost, "lost to a reader of {}", self.capacity);
    }
}

/// The listener and all subscriptions.
pub(super) struct Ends<K> {
    causes: Causes,
    /// Receives every end, and is read after each operation.
    witness: Option<Subscription<K>>,
    heard: Heard<K>,
    /// The ends that later sweeps must pass to the listener.
    queue: VecDeque<EndEvent<K>>,
    readers: [Option<Reader<K>>; 2],
}

impl<K: Subject> Ends<K> {
    pub(super) fn new(table: &Table<K>, heard: Heard<K>, causes: Causes) -> Self {
        let witness = (causes != Causes::NONE).then(|| {
            table
                .subscribe(WITNESS_CAPACITY)
                .expect("ends are reported, and the capacity is not zero")
        });
        Self { causes, witness, heard, queue: VecDeque::new(), readers: [None, None] }
    }

    pub(super) fn subscribe(&mut self, table: &Table<K>, which: u8, capacity: u8) {
        if self.causes == Causes::NONE {
            return;
        }
        let reader = &mut self.readers[usize::from(which % 2)];
        // The old subscription goes first, so that its place in the list is free.
        *reader = None;
        let capacity = usize::from(capacity % 9);
        *reader = match table.subscribe(capacity) {
            Ok(subscription) => {
                assert!(capacity > 0, "a useless subscription");
                Some(Reader { subscription, expected: VecDeque::new(), capacity, lost: 0 })
            }
            Err(error) => {
                assert_eq!((error, capacity), (SubscribeError::CapacityZero, 0));
                None
            }
        };
    }

    pub(super) fn receive(&mut self, which: u8, at_most: u8) {
        if let Some(reader) = &mut self.readers[usize::from(which % 2)] {
            for way in 0..at_most % 12 {
                if reader.receive(way.wrapping_add(at_most)).is_none() {
                    break;
                }
            }
        }
    }

    pub(super) fn unsubscribe(&mut self, which: u8) {
        self.readers[usize::from(which % 2)] = None;
    }

    /// Returns the ends that were reported since the last call, and expects that every reader receives them, too.
    fn take(&mut self) -> Vec<EndEvent<K>> {
        let Some(witness) = &mut self.witness else { return Vec::new() };
        let ended: Vec<_> = std::iter::from_fn(|| witness.try_recv()).collect();
        assert_eq!(witness.lost(), 0, "there was room for all of them");
        for reader in self.readers.iter_mut().flatten() {
            ended.iter().for_each(|ended| reader.post(ended));
            reader.check_lost();
        }
        ended
    }

    /// Returns the ends that an operation other than a sweep reported. The next sweep passes them to the listener.
    fn take_for_later(&mut self, has_listener: bool) -> Vec<Report> {
        let ended = self.take();
        if has_listener {
            self.queue.extend(ended.iter().cloned());
        }
        assert_eq!(self.heard.take(), [], "the listener was called without a sweep");
        ended.iter().map(report_of).collect()
    }

    /// Returns the ends that a sweep reported. The listener must have received them, after some of the earlier ones.
    fn take_of_sweep(&mut self, budget: usize, swept: &Swept, has_listener: bool) -> Vec<Report> {
        let ended = self.take();
        let heard = self.heard.take();
        let waited = self.queue.len().min(budget.max(1).saturating_mul(64));
        assert_eq!(swept.delivered, waited as u64, "ends that waited for a sweep");
        if has_listener {
            let expected: Vec<_> =
                self.queue.drain(..waited).chain(ended.iter().cloned()).collect();
            assert_eq!(heard, expected, "the ends that the listener received");
        } else {
            assert_eq!(heard, [], "there is no listener");
        }
        ended.iter().map(report_of).collect()
    }

    /// Checks that the subscriptions end when the table is dropped, and that the drop reports no lease.
    pub(super) fn outlive(self) {
        let Some(mut witness) = self.witness else { return };
        assert_eq!(witness.recv(), None, "the table is gone");
    }
}

fn report_of<K: Subject>(ended: &EndEvent<K>) -> Report {
    Report {
        key: ended.key.number(),
        holder: ended.holder,
        token: ended.token,
        cause: ended.cause,
        held_for: ended.held_for.expect("the table stores when leases are granted"),
        late: ended.late,
    }
}

impl<K: Subject> Play<'_, K> {
    /// Compares the ends that the table reported for an operation with the model.
    pub(super) fn settle(&mut self) {
        let reports = self.ends.take_for_later(self.model.has_listener());
        self.model.check_reports(&reports, &self.table.stats(), false);
    }

    pub(super) fn sweep(&mut self, budget: u8) -> Swept {
        self.work += SWEEP_WORK;
        let budget = usize::from(budget);
        self.settle();
        self.model.begin();
        let swept = self.table.sweep(budget).expect("no other thread sweeps");
        let reports = self.ends.take_of_sweep(budget, &swept, self.model.has_listener());
        self.model.check_reports(&reports, &self.table.stats(), true);
        let queued = !self.ends.queue.is_empty();
        self.model.swept(budget, &swept, queued, self.table.resource_count());
        swept
    }

    pub(super) fn sweep_all(&mut self, budget: u8) {
        for _ in 0..SWEEPS_MAX {
            if !self.sweep(budget).more {
                return;
            }
        }
        panic!("sweeps with a budget of {budget} come to no end");
    }

    /// Sleeps as long as each sweep allows, `times` times.
    pub(super) fn follow(&mut self, times: u8) {
        for _ in 0..times {
            let swept = self.sweep(u8::MAX);
            if swept.more {
                continue;
            }
            let Some(next_in) = swept.next_in else { return };
            let ticks = self.rate.ticks_floor(next_in);
            let tick = self.table.clock().now().saturating_add(ticks).min(TICK_MAX);
            self.table.clock().manual.set(tick);
            self.model.clock_moved(tick);
        }
    }
}
