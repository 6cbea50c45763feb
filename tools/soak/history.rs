//! Threads that use the table itself, and write down the answers that they get.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use leasehold::clock::{Clock, ManualClock};
use leasehold::table::{
    DefaultHashBuilder, HolderId, LeaseGuard, RenewError, Revoke, TryAcquireError,
};
use leasehold::testing::history::{Call, Checker, Event, Log, Outcome, Summary, Violation};
use leasehold::{Acquire, AcquireError, Lease, Leases, Token};

use crate::plan::{Plan, Table};

type Guard<'t> = LeaseGuard<'t, u64, DefaultHashBuilder, ManualClock>;
type Answer<'t> = Result<Guard<'t>, TryAcquireError>;

/// The grants that were waited for: resource, token, and a tick not later than that from which the term counts.
///
/// The thread that ends a lease grants the next one, and may have read the clock before the next holder even asked. So the
/// call does not say when the term begins; the time that is left does.
pub(crate) type Since = Mutex<HashMap<(u64, Token), u64>>;

/// A request that waits, and is polled now and then.
struct Waiting {
    key: u64,
    /// An eighth of the holder's term. The table grants ten of these, and the holder counts on nine.
    eighth: u64,
    /// Stands for the holder in the history.
    id: HolderId,
    call: Call,
    request: Acquire<u64>,
}

pub(crate) struct Worker<'t> {
    table: &'t Table,
    /// Shares the table, and makes the requests that wait.
    queue: &'t Leases<u64>,
    plan: &'t Plan,
    since: &'t Since,
    random: Rng,
    log: Log,
    leases: Vec<(u64, Guard<'t>)>,
    waiting: Vec<Waiting>,
    /// The last lease that each holder was granted.
    newest: HashMap<HolderId, Token>,
    /// The next key that no other thread uses.
    own_key: u64,
}

impl<'t> Worker<'t> {
    pub(crate) fn new(
        (table, queue, plan, since): (&'t Table, &'t Leases<u64>, &'t Plan, &'t Since),
        random: Rng,
        log: Log,
        number: u64,
    ) -> Self {
        let (leases, waiting, newest) = (Vec::new(), Vec::new(), HashMap::new());
        Self {
            table,
            queue,
            plan,
            since,
            random,
            log,
            leases,
            waiting,
            newest,
            own_key: (1 + number) << 40,
        }
    }

    pub(crate) fn run(mut self) {
        for _ in 0..self.plan.steps {
            self.step();
        }
        // The requests that wait are cancelled, and some leases are forgotten.
        self.waiting.clear();
        while !self.leases.is_empty() {
            self.end();
        }
    }

    fn step(&mut self) {
        match self.random.u64(..64) {
            0..=15 => self.acquire(),
            16..=17 => self.wait(),
            18..=21 => {
                let waiting = self.request();
                self.waiting.push(waiting);
            }
            22..=29 => self.poll(),
            30 => drop((!self.waiting.is_empty()).then(|| self.waiting.remove(0))),
            31..=36 => self.check(),
            37..=42 => self.renew(),
            43..=51 => self.end(),
            52 => self.revoke(),
            53..=54 => self.reacquire(),
            55..=59 => self.churn(),
            60 => drop((self.table.iter().count(), self.table.waiting())),
            61 => drop(self.table.subscribe(1 + self.random.u64(..20) as usize)),
            62 => drop(self.table.sweep(1 + self.random.u64(..50) as usize)),
            _ if self.random.u64(..4) == 0 => self.table.shrink_to_fit(),
            _ => std::thread::yield_now(),
        }
    }

    /// Returns a resource and a term.
    fn draw(&mut self) -> (u64, u64) {
        (self.random.u64(..self.plan.keys), 1 + self.random.u64(..self.plan.term_max))
    }

    /// Keeps a lease that was granted.
    fn keep(&mut self, key: u64, lease: Guard<'t>) {
        self.newest.insert(lease.holder(), lease.token());
        self.leases.push((key, lease));
    }

    /// Writes down the answer to a request, and keeps the lease.
    fn answered(&mut self, (key, ticks): (u64, u64), call: Call, answer: Answer<'t>) {
        match answer {
            Ok(lease) => {
                self.log.end(call, Outcome::Granted { token: lease.token(), term_ticks: ticks });
                self.keep(key, lease);
            }
            Err(TryAcquireError::Held(held)) => {
                self.log.end(call, Outcome::Refused { by: Some(held.token) });
            }
            Err(TryAcquireError::Full { .. } | TryAcquireError::Closed) => {}
            Err(other) => panic!("{other}"),
        }
    }

    /// Writes down the grant to a request that has waited, and drops the lease.
    fn waited(&mut self, waiting: Waiting, answer: Result<Lease<u64>, AcquireError>) {
        let lease = match answer {
            Ok(lease) => lease,
            // The table is full, or closed.
            Err(AcquireError::Failed(_) | AcquireError::Closed) => return,
            Err(other) => panic!("{other}"),
        };
        let (Waiting { key, eighth, id, call, .. }, token) = (waiting, lease.token());
        let now = self.table.clock().now();
        let left = lease.remaining().as_micros() as u64;
        let since = if left > 0 { (now + left).saturating_sub(9 * eighth) } else { 0 };
        self.since.lock().unwrap().insert((key, token), since);
        self.log.end(call, Outcome::Granted { token, term_ticks: 10 * eighth });
        let call = self.log.begin(key, id);
        drop(lease);
        self.log.end(call, Outcome::Dropped { token });
    }

    fn acquire(&mut self) {
        let (key, ticks) = self.draw();
        let me = HolderId::mint();
        let call = self.log.begin(key, me);
        let answer = self.table.try_acquire(&key, me, Duration::from_micros(ticks));
        self.answered((key, ticks), call, answer);
    }

    fn request(&mut self) -> Waiting {
        let (key, ticks) = self.draw();
        let (eighth, id) = (ticks.div_ceil(8), HolderId::mint());
        let request = self.queue.holder("waiter", Duration::from_micros(8 * eighth)).acquire(key);
        Waiting { key, eighth, id, call: self.log.begin(key, id), request }
    }

    fn wait(&mut self) {
        let mut waiting = self.request();
        let answer = pollster::block_on(&mut waiting.request);
        self.waited(waiting, answer);
    }

    fn poll(&mut self) {
        let Some(mut waiting) = self.waiting.pop() else { return };
        match Pin::new(&mut waiting.request).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(answer) => self.waited(waiting, answer),
            Poll::Pending => self.waiting.insert(0, waiting),
        }
    }

    fn check(&mut self) {
        let Some((key, lease)) = self.leases.last() else { return };
        let (call, token) = (self.log.begin(*key, lease.holder()), lease.token());
        let is_valid = lease.check().is_ok();
        let outcome =
            if is_valid { Outcome::Checked { token } } else { Outcome::CheckLost { token } };
        self.log.end(call, outcome);
    }

    fn renew(&mut self) {
        let (_, term_ticks) = self.draw();
        let Some((key, lease)) = self.leases.first() else { return };
        let (call, token) = (self.log.begin(*key, lease.holder()), lease.token());
        let outcome = match lease.renew(Duration::from_micros(term_ticks)) {
            Ok(()) => Outcome::Renewed { token, term_ticks },
            Err(RenewError::Lost(_)) => Outcome::RenewLost { token },
            Err(_) => Outcome::RenewRefused { token },
        };
        self.log.end(call, outcome);
    }

    fn end(&mut self) {
        let Some((key, lease)) = self.leases.pop() else { return };
        let (call, token) = (self.log.begin(key, lease.holder()), lease.token());
        match self.random.u64(..8) {
            // It expires.
            0 => _ = lease.into_grant(),
            1 => {
                drop(lease);
                self.log.end(call, Outcome::Dropped { token });
            }
            _ => {
                let is_released = lease.release().is_ok();
                let (ended, lost) = (Outcome::Released { token }, Outcome::ReleaseLost { token });
                self.log.end(call, if is_released { ended } else { lost });
            }
        }
    }

    fn revoke(&mut self) {
        let (key, grace_ticks) = self.draw();
        let at_once = self.random.u32(..2) == 0;
        let grace = Revoke::After(Duration::from_micros(grace_ticks));
        let call = self.log.begin(key, HolderId::mint());
        if let Ok(info) = self.table.revoke(&key, if at_once { Revoke::Now } else { grace }) {
            let token = info.token;
            let closing = Outcome::Closing { token, grace_ticks };
            self.log.end(call, if at_once { Outcome::Revoked { token } } else { closing });
        }
    }

    fn reacquire(&mut self) {
        let (_, ticks) = self.draw();
        let Some((key, lease)) = self.leases.last() else { return };
        let (key, me) = (*key, lease.holder());
        let (given_up, call) = (self.log.begin(key, me), self.log.begin(key, me));
        match self.table.reacquire(&key, me, Duration::from_micros(ticks)) {
            Ok(lease) => {
                self.log.end(call, Outcome::Reacquired { token: lease.token(), term_ticks: ticks });
                self.keep(key, lease);
            }
            refused => {
                // A slot whose stamps are used up gives the holder's lease up, and others may come first then. That
                // lease may be one that this thread has forgotten since. Or it has expired, and could yet be released:
                // so its guard is dropped here.
                let token = self.newest[&me];
                if self.table.inspect(&key).is_none_or(|info| info.token != token) {
                    self.leases.retain(|(_, lease)| lease.token() != token);
                    self.log.end(given_up, Outcome::Dropped { token });
                }
                self.answered((key, ticks), call, refused);
            }
        }
    }

    /// Uses new resources, so that pages fill, and are replaced and split.
    fn churn(&mut self) {
        for _ in 0..self.random.u64(..30) {
            self.own_key += 1;
            let term = Duration::from_micros(1 + self.random.u64(..self.plan.term_max));
            match self.table.try_acquire(&self.own_key, HolderId::mint(), term) {
                Ok(lease) if self.random.u32(..4) == 0 => _ = lease.into_grant(),
                Ok(_) | Err(TryAcquireError::Full { .. } | TryAcquireError::Closed) => {}
                Err(other) => panic!("{other}"),
            }
        }
    }
}

/// Checks what the threads wrote down.
pub(crate) fn check(mut events: Vec<Event>, since: &Since) -> Summary {
    for event in &mut events {
        if let Outcome::Granted { token, .. } = event.outcome {
            let since = since.lock().unwrap().get(&(event.resource, token)).copied();
            event.before = event.before.min(since.unwrap_or(u64::MAX));
        }
    }
    // A request that was cancelled may have been granted just before. No thread knows of such a lease, but others may
    // have been refused because of it, or have revoked it.
    let is_grant = |event: &&Event| {
        matches!(event.outcome, Outcome::Granted { .. } | Outcome::Reacquired { .. })
    };
    let granted: HashSet<_> =
        events.iter().filter(is_grant).map(|event| (event.resource, event.token())).collect();
    events.retain(|event| granted.contains(&(event.resource, event.token())));
    Checker::new().check(&events).unwrap_or_else(|violation| {
        if let Violation::Overlap { grant, next, .. } = &*violation {
            let between = |event: &&Event| {
                event.resource == grant.resource
                    && event.returned >= grant.returned
                    && event.began < next.returned
            };
            events.iter().filter(between).for_each(|event| eprintln!("{event}"));
        }
        panic!("{violation}")
    })
}
