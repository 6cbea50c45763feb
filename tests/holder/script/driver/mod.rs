//! Runs a script.

mod calls;
mod reports;
mod tasks;

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::support::keys::Odd;
use crate::support::panics::Trial;
use crate::support::tiers::{Log, Subject};
use crate::support::{Flag, TERM};
use leasehold::clock::Clock;
use leasehold::permits::Mode;
use leasehold::{Cause, Ends, Holder, Key, Lost, Recording, Token, Watch};

use super::guarantees::{Guarantees, Who};
use super::held::{Granted, Held};
use super::{Action, HOLDERS, KEYS, Kind, Limit, Request};

pub(crate) trait Numbered: Key + Ord + Debug {
    fn number(&self) -> u64;
}

impl Numbered for u64 {
    fn number(&self) -> u64 {
        *self
    }
}

impl Numbered for Odd {
    fn number(&self) -> u64 {
        self.id
    }
}

enum Output<K: Key> {
    Granted(Granted<K>),
    Ended(Cause),
    Returned(Result<(), Lost>),
    Reply(String),
}

/// What a task waits for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    One(Who, Request),
    All(Who, Request),
    End(usize),
    Run(usize),
    RenewUntil(usize),
    Reply,
}

struct Job<K: Key> {
    number: usize,
    purpose: Purpose,
    future: Pin<Box<dyn Future<Output = Output<K>>>>,
    woken: Flag,
    event: Rc<Event>,
    /// The numbers of its first poll, and of the last one at which it may have queued again.
    queued: Option<(usize, usize)>,
    times_out: Option<Duration>,
}

impl<K: Key> Job<K> {
    fn is_asleep(&self) -> bool {
        self.queued.is_some() && !self.woken.is_set()
    }
}

#[derive(Default)]
struct Event {
    is_complete: Cell<bool>,
    waker: Cell<Option<Waker>>,
}

impl Event {
    fn wait(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            self.waker.set(Some(cx.waker().clone()));
            if self.is_complete.get() { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}

/// A lease and its number. A task of `Run` or `RenewUntil` has a second reference.
type Slot<K> = (usize, Rc<RefCell<Held<K>>>);

pub(crate) struct Driver<'a, K: Key> {
    subject: Subject<K>,
    make_key: &'a dyn Fn(u64) -> K,
    /// Makes keys panic while it is set.
    pub(crate) trial: Option<&'a Trial>,
    /// A key may have panicked. A lease can then have lost its guard, and a wake-up can be late.
    is_shaken: bool,
    log: &'a Log,
    guarantees: Guarantees,
    holders: Vec<(Holder<K>, Who)>,
    leases: Vec<Slot<K>>,
    watches: Vec<(usize, Watch<K>)>,
    jobs: Vec<Job<K>>,
    hoard: Vec<leasehold::Lease<K>>,
    ends: Option<Ends<K>>,
    recording: Option<Recording<K>>,
    /// Numbers holders, tasks, polls and new keys.
    serial: usize,
    /// The clock has not moved forward since the last sweep.
    is_swept: bool,
    /// The latest time from which the clock has stepped back before a sweep.
    unswept_peak: Duration,
    /// So far, only sweeps have run while that was not so.
    is_prompt: bool,
    /// A call has asked for renewals in the background.
    has_kept: bool,
    is_closed: bool,
    /// A lease was leaked while it was renewed in the background.
    has_leaked: bool,
    /// The number of the last revocation.
    revoked: usize,
}

impl<'a, K: Numbered> Driver<'a, K> {
    /// `make_key` returns a key with the given [number](Numbered).
    pub(crate) fn new(subject: Subject<K>, make_key: &'a dyn Fn(u64) -> K, log: &'a Log) -> Self {
        let mut driver = Self {
            subject,
            make_key,
            trial: None,
            is_shaken: false,
            log,
            guarantees: Guarantees::default(),
            holders: Vec::new(),
            leases: Vec::new(),
            watches: Vec::new(),
            jobs: Vec::new(),
            hoard: Vec::new(),
            ends: None,
            recording: None,
            serial: 0,
            is_swept: true,
            unswept_peak: Duration::ZERO,
            is_prompt: true,
            has_kept: false,
            is_closed: false,
            has_leaked: false,
            revoked: 0,
        };
        driver.holders = (0..HOLDERS.len()).map(|name| driver.new_holder(name)).collect();
        driver.clock_moved();
        driver
    }

    /// Records a lease that the table granted before it had `Leases`, for 1.25 terms.
    pub(crate) fn inherit(&mut self, key: u64, token: Token, is_held: bool) {
        let lease =
            self.guarantees.granted(Who { name: 0, serial: 0 }, key, Mode::Plain, token.get());
        if !is_held {
            self.guarantees.releasing(lease);
        }
    }

    pub(crate) fn run(&mut self, script: &[Action]) {
        for &action in script {
            self.log.step(action);
            self.act(action);
            if self.is_swept && !self.is_shaken {
                self.jobs.iter().for_each(|job| self.assert_has_reason_to_sleep(job));
            }
        }
    }

    /// Stops the panics, and checks that every task ends without being polled in vain, and that every key is free then.
    /// If the holders `hang`, they keep their leases until these expire.
    pub(crate) fn finish(mut self, hang: bool) {
        self.trial = None;
        for position in 0..self.jobs.len() {
            self.act(Action::Complete(position));
        }
        self.run(&[Action::RunWoken, Action::DropHoard]);
        // A leaked lease may be renewed without a limit.
        if self.has_leaked {
            self.run(&[Action::RevokeAll(Duration::ZERO)]);
        }
        for position in 0..self.leases.len() {
            self.run(&[if hang { Action::Renew(position) } else { Action::Release(0) }]);
        }
        for round in 0.. {
            self.run(&[Action::RunWoken]);
            if self.jobs.is_empty() {
                break;
            }
            let stuck: Vec<_> = self.jobs.iter().map(|job| (job.number, job.purpose)).collect();
            assert!(round < 1_000, "never woken: {stuck:?}");
            while !self.leases.is_empty() && (round > 1 || !hang) {
                self.run(&[Action::Release(0)]);
            }
            if !self.jobs.iter().any(|job| job.woken.is_set()) {
                self.run(&[Action::Advance(TERM * 3), Action::Sweep]);
                if !self.subject.can_sweep() {
                    self.run(&[Action::Cancel(0)]);
                }
            }
        }
        while !self.leases.is_empty() {
            self.run(&[Action::Release(0)]);
        }
        self.run(&[Action::Advance(self.guarantees.until_all_reclaimed()), Action::Sweep]);
        self.run(&[Action::Restart(0)]);
        for key in 0..KEYS {
            for kind in [Kind::Plain, Kind::Permit, Kind::Permit, Kind::Exclusive] {
                let held = self.leases.len();
                self.act(Action::Block(Request(0, key, kind, Limit::IfFree)));
                assert!(
                    self.is_closed || self.leases.len() > held,
                    "{key} is not free for {kind:?}"
                );
            }
        }
        self.leases.clear();
        assert!(self.subject.leases.holdings().is_empty());
        self.run(&[Action::Stats, Action::Ends, Action::Record, Action::Close, Action::RunWoken]);
        if self.subject.can_sweep() {
            let stats = self.subject.leases.stats();
            assert_eq!((stats.held, stats.waiting), (0, 0));
            assert!(self.jobs.is_empty(), "closing waits for a lease");
        }
    }

    fn act(&mut self, action: Action) {
        self.is_shaken |= self.trial.is_some();
        self.has_kept |= matches!(action, Action::RenewFor(..) | Action::RenewUntil(_));
        self.is_prompt &= self.is_swept
            || matches!(
                action,
                Action::Advance(_) | Action::Sweep | Action::Pass(_) | Action::Shrink
            );
        match action {
            Action::Poll(n) | Action::Migrate(n) | Action::Cancel(n) | Action::Complete(n) => {
                if let Some(position) = n.checked_rem(self.jobs.len()) {
                    self.act_on_job(action, position);
                }
            }
            Action::Check(n)
            | Action::Renew(n)
            | Action::RenewFor(n, _)
            | Action::RenewUntil(n)
            | Action::Run(n)
            | Action::Ended(n)
            | Action::Watch(n)
            | Action::Release(n)
            | Action::Drop(n)
            | Action::Unwind(n)
            | Action::Leak(n) => {
                let is_here = |position: &usize| Rc::strong_count(&self.leases[*position].1) == 1;
                let here: Vec<_> = (0..self.leases.len()).filter(is_here).collect();
                if let Some(n) = n.checked_rem(here.len()) {
                    self.act_on_lease(action, here[n]);
                }
            }
            Action::Ask(_) | Action::Prepare(_) | Action::Block(_) | Action::AskAll(_) => {
                self.request(action);
            }
            Action::RunWoken => self.run_woken(),
            Action::CheckWatch(n) | Action::AwaitWatch(n) | Action::DropWatch(n) => {
                self.act_on_watch(action, n);
            }
            Action::Holdings
            | Action::Deadlocks
            | Action::Stats
            | Action::Ends
            | Action::Record => self.report(action),
            Action::Advance(_) | Action::StepBack(_) | Action::Sweep | Action::Pass(_) => {
                self.move_time(action);
            }
            Action::Hoard(..) | Action::DropHoard | Action::Churn(_) => self.use_other_keys(action),
            Action::Shrink => {
                self.call(|| self.subject.leases.shrink_to_fit());
                assert!(self.subject.leases.memory_bytes() > 0);
            }
            Action::DropEnds => {
                let ends = self.ends.take();
                self.call(|| drop(ends));
            }
            _ => self.operate(action),
        }
    }

    /// Makes a call in which keys may panic, and returns `None` if one did.
    fn call<T>(&self, call: impl FnOnce() -> T) -> Option<T> {
        let Some(trial) = self.trial else { return Some(call()) };
        let output = trial.run(call);
        if output.is_none() {
            self.log.note("a key panicked");
        }
        output
    }

    fn key(&self, number: u64) -> K {
        (self.make_key)(number)
    }

    fn next(&mut self) -> usize {
        self.serial += 1;
        self.serial
    }

    fn new_holder(&mut self, name: usize) -> (Holder<K>, Who) {
        let (text, term) = HOLDERS[name];
        (self.subject.leases.holder(text, term), Who { name, serial: self.next() })
    }

    fn clock_moved(&mut self) {
        self.guarantees.set_time(Duration::from_micros(self.subject.clock.now()));
    }

    /// Logs and verifies the result of a call on a lease, with the time that remains. Returns whether it succeeded.
    fn checked(&mut self, lease: usize, outcome: Option<(Result<(), Lost>, Duration)>) -> bool {
        let Some((result, remaining)) = outcome else { return false };
        let shown = result.as_ref().map_err(|lost| (lost.cause, lost.left()));
        self.log.note(format_args!("lease {lease}: {shown:?}, {remaining:?} remain"));
        self.guarantees.verify(lease, result.as_ref().copied());
        result.is_ok()
    }
}
