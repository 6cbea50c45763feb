//! Random steps with one lease of a random kind, checked against the guarantees of `docs/guide.md`.
//!
//! After each step, [`Promises`] knows until when the lease must be valid, and by when its watchers must be woken and its
//! key be free. Between those times either outcome is right, so nothing here depends on when a probe comes.
//!
//! A check of an expired lease ends it and wakes its watchers, which would hide a missing timer. So the model checks a lease
//! unasked only while it must be valid.

mod job;
mod promises;
mod worker;

use std::time::Duration;

use fastrand::Rng;
use leasehold::{Cause, Token};

use self::job::LentJob;
use self::promises::{Activity, Keeping, Promises, Traits};
use self::worker::{Order, Returned, Worker};
use super::held::{Held, Outcome, Watching};
use super::kinds::{Kind, Request, Role, Subject};
use crate::support::schedules::{Draw, for_each_seed};
use crate::support::tiers::{Log, PrintOnFailure};
use crate::support::{ALL_TIERS, DISTANT_TIERS, RECLAIMED, TERM, TICK, Task, Tier};

const OF_HOLDERS: [Kind; 4] = [Kind::Plain, Kind::Permit, Kind::Shared, Kind::Exclusive];
const STEPS: usize = 40;
/// The longest time between two sweeps, except in a pause.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
enum Step {
    Order(Order),
    Message,
    Block,
    Resume,
    AddWatcher,
    DropWatcher,
    AddRival {
        timeout: Option<Duration>,
    },
    DropRival,
    Revoke {
        grace: Duration,
    },
    Check,
    Pass(Duration),
    /// Time passes while no thread runs.
    Pause(Duration),
}

impl Subject {
    /// Runs a request until it waits. A remote one can take several round trips.
    fn finish(&self, request: &mut Request) -> Option<Option<Box<dyn Held>>> {
        for _ in 0..10 {
            if !request.is_woken() {
                return None;
            }
            if let Some(result) = request.run() {
                return Some(result);
            }
            self.base.sweep();
        }
        panic!("the request spins");
    }
}

/// The life of one lease. Only its worker's executor ever blocks.
struct Life<'a> {
    subject: &'a Subject,
    log: &'a Log,
    /// The time since the grant.
    now: Duration,
    promises: Promises,
    token: Token,
    watch: Box<dyn Watching>,
    worker: Worker,
    is_in_run: bool,
    /// Whether anyone has been told of the end.
    is_lost: bool,
    watchers: Vec<Task<'static, Cause>>,
    rival: Option<Rival>,
    /// The lease that a rival was granted.
    heir: Option<Box<dyn Held>>,
    /// The time until the sweeper has work.
    sweep_in: Option<Duration>,
}

struct Rival {
    request: Request,
    deadline: Option<Duration>,
}

impl<'a> Life<'a> {
    fn new(subject: &'a Subject, log: &'a Log, lease: Box<dyn Held>, traits: Traits) -> Self {
        log.step(traits);
        Self {
            subject,
            log,
            now: Duration::ZERO,
            promises: Promises::new(traits),
            token: lease.token(),
            watch: lease.watch(),
            worker: Worker::new(lease),
            is_in_run: false,
            is_lost: false,
            watchers: Vec::new(),
            rival: None,
            heir: None,
            sweep_in: None,
        }
    }

    /// Takes random steps, and then lets the worker hang. Returns the next lease on the key.
    fn play(mut self, random: &mut Rng) -> Box<dyn Held> {
        if self.subject.kind == Kind::Shard {
            // The member receives all the time, on an executor of its own.
            self.take(Step::AddRival { timeout: None });
        }
        for _ in 0..random.usize(..=STEPS) {
            let step = std::iter::repeat_with(|| self.draw(random)).find(|&it| self.allows(it));
            self.take(step.unwrap());
            if self.heir.is_some() {
                break;
            }
        }
        self.hang(random);
        assert!(self.watch.check().is_err(), "a lease stays lost");
        self.heir.take().unwrap()
    }

    fn draw(&self, random: &mut Rng) -> Step {
        let up_to = |random: &mut Rng, terms: u32| random.up_to(TERM * terms);
        match random.u8(..32) {
            0 | 1 => Step::Order(Order::Renew),
            2 => Step::Order(Order::RenewFor(up_to(random, 4))),
            3 => Step::Order(Order::RenewFor(*random.pick(&[TERM / 3, TERM, Duration::MAX]))),
            4..=7 => Step::Order(Order::Wait),
            8 => Step::Order(Order::CancelWait),
            9 | 10 => Step::Order(if self.is_in_run { Order::LeaveRun } else { Order::EnterRun }),
            11 | 12 => Step::Message,
            13 => Step::Block,
            14 | 15 => Step::Resume,
            16 => Step::AddWatcher,
            17 | 18 => Step::DropWatcher,
            19 => Step::AddRival { timeout: None },
            20 => Step::AddRival { timeout: Some(up_to(random, 1) / random.u32(1..8) + TICK) },
            21 => Step::DropRival,
            22 if random.one_in(4) => Step::Revoke { grace: up_to(random, 3) },
            22 | 23 => Step::Check,
            24 => Step::Pause(up_to(random, 100)),
            25 if random.one_in(2) => Step::Pass(up_to(random, 2)),
            // Most of the time stays within what is promised, so that a lease lives for many steps.
            _ => {
                let promised = self.promises.valid_until().saturating_sub(self.now + TICK);
                let longest = *random.pick(&[TERM / 8, TERM, TERM * 3]);
                Step::Pass(random.up_to(longest).min(promised))
            }
        }
    }

    fn allows(&self, step: Step) -> bool {
        let Promises { traits, blocked_since, .. } = self.promises;
        let is_blocked = blocked_since.is_some();
        let is_valid_in = |time| self.now + time < self.promises.valid_until();
        match step {
            Step::Order(Order::EnterRun) if traits.is_job => false,
            Step::Order(order) => {
                !is_blocked && self.promises.is_waiting() == (order == Order::CancelWait)
            }
            Step::Block => !is_blocked,
            Step::Resume => is_blocked,
            Step::AddWatcher => self.watchers.len() < if traits.is_job { 1 } else { 3 },
            Step::DropWatcher => !self.watchers.is_empty(),
            Step::AddRival { .. } => self.rival.is_none(),
            Step::DropRival => self.rival.is_some() && self.subject.kind != Kind::Shard,
            Step::Revoke { .. } => is_valid_in(Duration::ZERO) && self.subject.kind != Kind::Claim,
            Step::Pause(time) => {
                traits.keeping == Keeping::DistantDeadline && !is_blocked && is_valid_in(time)
            }
            Step::Message | Step::Check | Step::Pass(_) => true,
        }
    }

    fn take(&mut self, step: Step) {
        self.log.step((self.now, step));
        match step {
            Step::Order(order) => self.order(order),
            Step::Message => self.worker.send_message(),
            Step::Block => self.promises.blocked_since = Some(self.now),
            Step::Resume => {
                self.promises.blocked_since = None;
                self.promises.timed_out_at = None;
            }
            Step::AddWatcher => {
                let mut watcher = self.watch.ended();
                match watcher.poll() {
                    Some(cause) => self.note_loss(cause),
                    None => self.watchers.push(watcher),
                }
            }
            Step::DropWatcher => drop(self.watchers.remove(0)),
            Step::AddRival { timeout } => {
                let mut request = (self.subject.start_as)("bob", Role::Rival { timeout }).0;
                let polled = request.poll();
                self.rival = Some(Rival { request, deadline: timeout.map(|it| self.now + it) });
                self.promises.queued_since = Some(self.now);
                self.note_rival(polled);
            }
            Step::DropRival => {
                self.rival = None;
                self.promises.queued_since = None;
            }
            Step::Revoke { grace } => {
                drop((self.subject.revoke)(grace));
                // A second grace only shortens the first.
                let former = self.promises.grace_end.unwrap_or(Duration::MAX);
                self.promises.grace_end = Some(former.min(self.now + grace));
            }
            Step::Check => _ = self.check(),
            Step::Pass(time) => self.pass(time),
            Step::Pause(time) => self.advance(time),
        }
        self.settle();
    }

    fn order(&mut self, order: Order) {
        self.worker.obey(order);
        match order {
            Order::EnterRun => self.is_in_run = true,
            Order::Wait => return self.run_worker(Some(Activity::Waiting)),
            _ => {}
        }
        self.run_worker(None);
    }

    /// Lets the worker make no more calls, until a rival has the key.
    fn hang(&mut self, random: &mut Rng) {
        let is_kept = |life: &Self| life.promises.free_by() > life.now + TERM * 8;
        let ways_out = [
            Step::Block,
            Step::AddRival { timeout: None },
            Step::Message,
            Step::Resume,
            Step::Order(Order::Renew),
        ];
        while self.heir.is_none() {
            let time_left = self.promises.free_by().saturating_sub(self.now);
            let step = if is_kept(self) {
                *random.pick(&ways_out)
            } else if time_left.is_zero() {
                Step::AddRival { timeout: None }
            } else {
                Step::Pass(time_left)
            };
            if self.allows(step) {
                self.take(step);
            }
        }
    }

    /// Lets time pass. It stops whenever the sweeper has work, and around each promised time.
    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end && self.heir.is_none() {
            let promises = &self.promises;
            let last_valid = promises.valid_until().saturating_sub(TICK);
            let ended_by = promises.ended_by();
            let stops =
                [last_valid, ended_by.saturating_sub(TICK), ended_by, promises.free_by(), end];
            let next = stops.into_iter().filter(|&stop| stop > self.now).min().unwrap();
            let sweep_in = self.sweep_in.unwrap_or(SWEEP_INTERVAL).clamp(TICK, SWEEP_INTERVAL);
            self.advance(sweep_in.min(next - self.now));
            self.settle();
        }
    }

    fn advance(&mut self, time: Duration) {
        self.subject.clock.advance(time);
        self.now += time;
    }

    /// Runs what is due at this moment, and asserts what is promised for it.
    fn settle(&mut self) {
        // The tasks of the first round may give the sweeper more work.
        self.run_round();
        self.run_round();
        self.assert_promises();
    }

    /// Runs the sweeper, and then the tasks that are woken.
    fn run_round(&mut self) {
        self.sweep_in = self.subject.base.sweep();
        if let Some(rival) = &mut self.rival {
            let polled = self.subject.finish(&mut rival.request);
            self.note_rival(polled);
        }
        if self.promises.activity == Activity::Waiting && self.worker.is_woken() {
            self.promises.activity = Activity::Woken { at: self.now };
        }
        if self.promises.blocked_since.is_none() {
            let is_woken = matches!(self.promises.activity, Activity::Woken { .. });
            self.run_worker(is_woken.then_some(Activity::Waiting));
        }
        for mut watcher in std::mem::take(&mut self.watchers) {
            match (0..4).find_map(|_| watcher.run()) {
                Some(cause) => self.note_loss(cause),
                None => self.watchers.push(watcher),
            }
        }
    }

    fn assert_promises(&self) {
        let promises = &self.promises;
        if self.now < promises.valid_until() {
            self.assert(self.watch.check().is_ok(), "the lease is still valid");
        }
        let has_ended = self.now >= promises.ended_by();
        if has_ended {
            self.assert(self.watchers.is_empty(), "the watchers are woken");
            self.assert(!self.is_in_run || self.worker.is_woken(), "`run` cancels the work");
        }
        if has_ended || promises.grace_end.is_some() || self.worker.has_message() {
            self.assert(!promises.is_waiting() || self.worker.is_woken(), "the wait is woken");
        }
        if self.now >= promises.free_by() {
            self.assert(self.rival.is_none(), "the rival gets the key");
        }
    }

    #[track_caller]
    fn assert(&self, holds: bool, promise: &str) {
        assert!(holds, "broken at {:?}: {promise}\n{:?}", self.now, self.promises);
    }

    /// Runs the worker's task. If no call returns, its activity becomes `if_pending`.
    fn run_worker(&mut self, if_pending: Option<Activity>) {
        let returned = self.worker.run();
        if let Some(activity) = if_pending.filter(|_| returned.is_empty()) {
            self.note_renewal(Ok(()), self.limit_after_wait());
            self.promises.activity = activity;
        }
        for call in returned {
            self.log.note(format_args!("{:?}: {call:?}", self.now));
            match call {
                Returned::Renew(outcome) => self.note_renewal(outcome, None),
                Returned::RenewFor(limit, outcome) => {
                    self.note_renewal(outcome, Some(self.now.saturating_add(limit)));
                }
                Returned::Wait(outcome) => self.note_renewal(outcome, self.limit_after_wait()),
                // A healthy executor has polled the wait until now, so the lease is valid.
                Returned::CancelledWait => self.note_renewal(Ok(()), self.limit_after_wait()),
                Returned::Run(outcome) => {
                    self.is_in_run = false;
                    if let Err(cause) = outcome {
                        self.note_loss(cause);
                        self.note_renewal(outcome, None);
                    }
                }
            }
        }
    }

    fn limit_after_wait(&self) -> Option<Duration> {
        self.promises.limit.filter(|_| self.promises.traits.is_job)
    }

    fn note_renewal(&mut self, outcome: Outcome, limit: Option<Duration>) {
        match outcome {
            Ok(()) => {
                self.note_valid();
                self.assert(self.promises.grace_end.is_none(), "a revoked lease is not renewed");
                self.promises.activity = Activity::Working { renewed_at: self.now };
                self.promises.limit = limit;
            }
            Err(cause) => {
                if cause != Cause::Revoked || self.promises.grace_end.is_none() {
                    self.note_loss(cause);
                }
                if self.promises.is_waiting() {
                    self.promises.activity = Activity::Failed { at: self.now };
                }
            }
        }
    }

    fn check(&mut self) -> Outcome {
        let outcome = self.watch.check();
        match outcome {
            Ok(()) => self.note_valid(),
            Err(cause) => self.note_loss(cause),
        }
        outcome
    }

    fn note_valid(&self) {
        self.assert(!self.is_lost, "a lease stays lost");
        self.assert(self.now < self.promises.ended_by(), "the lease has ended");
    }

    fn note_loss(&mut self, cause: Cause) {
        self.assert(self.now >= self.promises.valid_until(), "the lease is still valid");
        let is_revoked = self.promises.grace_end.is_some();
        assert_eq!(cause, if is_revoked { Cause::Revoked } else { Cause::Expired });
        self.is_lost = true;
    }

    fn note_rival(&mut self, polled: Option<Option<Box<dyn Held>>>) {
        let Some(granted) = polled else { return };
        let deadline = self.rival.take().unwrap().deadline;
        let arrival = self.promises.queued_since.take().unwrap();
        match granted {
            Some(heir) => {
                self.log.note(format_args!("{:?}: the rival has the key", self.now));
                let former = self.check();
                self.assert(former.is_err(), "a key has one valid lease");
                self.assert(heir.token() > self.token, "tokens rise");
                self.heir = Some(heir);
            }
            None => {
                self.log.note(format_args!("{:?}: the rival times out", self.now));
                self.assert(deadline.is_some_and(|it| it <= self.now), "a request waits on");
                if self.promises.blocked_since.is_some_and(|block| block < arrival) {
                    self.promises.timed_out_at.get_or_insert(self.now);
                }
            }
        }
    }
}

/// Plays a lease, and then the one that has replaced it.
fn play(subject: &Subject, log: &Log, first: Box<dyn Held>, traits: Traits, random: &mut Rng) {
    let heir = Life::new(subject, log, first, traits).play(random);
    // A job's heir is a claim.
    Life::new(subject, log, heir, Traits { is_job: false, ..traits }).play(random);
}

/// Runs `test` with each seed, and prints its steps if it fails.
fn with_each_seed(test: impl Fn(&Log, &mut Rng)) {
    for_each_seed(|seed| {
        let log = Log::default();
        let _print = PrintOnFailure(&log);
        test(&log, &mut Rng::with_seed(seed));
    });
}

/// Returns a random tier. Three in four have distant deadlines.
fn draw_tier(random: &mut Rng) -> (Tier, Keeping) {
    let tiers: &[Tier] = if random.bool() { &ALL_TIERS } else { &DISTANT_TIERS };
    let tier = *random.pick(tiers);
    (tier, if DISTANT_TIERS.contains(&tier) { Keeping::DistantDeadline } else { Keeping::Timer })
}

fn play_in_any_tier(kinds: &[Kind]) {
    with_each_seed(|log, random| {
        let kind = *random.pick(kinds);
        let (tier, keeping) = draw_tier(random);
        log.step((kind, tier));
        let subject = Subject::new((kind, tier));
        let traits = Traits { keeping, is_job: false, late_release: Duration::ZERO };
        play(&subject, log, subject.acquire("ann"), traits, random);
    });
}

fn play_remote(kinds: &[Kind]) {
    with_each_seed(|log, random| {
        let kind = *random.pick(kinds);
        log.step(kind);
        let subject = Subject::remote(kind);
        let traits = Traits { keeping: Keeping::Timer, is_job: false, late_release: TERM / 8 };
        let mut request = subject.start("ann").0;
        let granted = request.poll().or_else(|| subject.finish(&mut request));
        play(&subject, log, granted.flatten().expect("the resource is free"), traits, random);
    });
}

#[test]
fn plain_leases() {
    play_in_any_tier(&[Kind::Plain]);
}

#[test]
fn permits_and_shared_leases() {
    play_in_any_tier(&[Kind::Permit, Kind::Shared, Kind::Exclusive]);
}

#[test]
fn leaderships_and_registrations() {
    play_in_any_tier(&[Kind::Leadership, Kind::Registration]);
}

#[test]
fn shards() {
    play_in_any_tier(&[Kind::Shard]);
}

#[test]
fn jobs_and_claims() {
    with_each_seed(|log, random| {
        let (tier, keeping) = (!random.one_in(3)).then(|| draw_tier(random)).unzip();
        log.step(tier);
        let (subject, jobs) = Subject::in_queue(tier);
        let keeping = keeping.unwrap_or(Keeping::DistantDeadline);
        let traits = Traits { keeping, is_job: true, late_release: RECLAIMED };
        play(&subject, log, Box::new(LentJob::claim(&jobs)), traits, random);
    });
}

#[test]
fn leases_with_probed_timers() {
    with_each_seed(|log, random| {
        let kind = *random.pick(&OF_HOLDERS);
        log.step(kind);
        let subject = Subject::with_probed_timers(kind);
        let traits =
            Traits { keeping: Keeping::ProbedTimer, is_job: false, late_release: Duration::ZERO };
        play(&subject, log, subject.acquire("ann"), traits, random);
    });
}

#[test]
fn remote_leases() {
    play_remote(&[Kind::Plain]);
}

#[test]
fn remote_permits_and_shared_leases() {
    play_remote(&[Kind::Permit, Kind::Shared, Kind::Exclusive]);
}
