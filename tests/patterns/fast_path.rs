//! The patterns behave the same on the fast path and on a shared table. `support::tiers` lists how the tiers may differ,
//! and `tests/holder/fast_path.rs` covers the permits.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use leasehold::claims::Claims;
use leasehold::flights::Flights;
use leasehold::leadership::Election;
use leasehold::map::LeasedMap;
use leasehold::reads::ReadLease;
use leasehold::registry::Registry;
use leasehold::{Key, Lease, Leases};
use support::schedules::{Draw, for_seeds, rounds};
use support::tiers::{Log, Subject, assert_agree};
use support::{Flag, TERM, TICK, Tier};

const KEYS: u64 = 2;

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Starts a task that takes a key, works until it is told to finish, and gives the key up.
    Start(Plan),
    /// Selects a task by its position, modulo the number of tasks.
    Finish(usize),
    Cancel(usize),
    RunWoken,
    /// Moves the clock forward, and sweeps.
    Pass(Duration),
    /// Moves the clock back by at most the retention, and forward again.
    Wobble(Duration),
    Revoke(u64, Duration),
    Close,
    /// Logs what the pattern shows of a key.
    Inspect(u64),
    /// Makes a call that only this pattern has.
    Disturb(u64),
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    key: u64,
    timeout: Duration,
    work: Work,
}

#[derive(Clone, Copy, Debug)]
enum Work {
    Unguarded,
    Run,
    RenewFor(Duration),
    RenewUntil,
}

fn random_action(random: &mut Rng) -> Action {
    let time = TERM / 8 * *random.pick(&[0, 1, 1, 2, 4, 8, 9, 10, 15]) + TICK * random.u32(..2);
    let (key, position) = (random.u64(..KEYS), random.usize(..2) * random.usize(..8));
    match random.u8(..100) {
        0..25 => Action::Start(Plan {
            key,
            timeout: if random.one_in(3) { time } else { 100 * TERM },
            work: *random.pick(&[
                Work::Unguarded,
                Work::Run,
                Work::RenewFor(time),
                Work::RenewUntil,
            ]),
        }),
        25..38 => Action::Finish(position),
        38..43 => Action::Cancel(position),
        43..65 => Action::RunWoken,
        65..80 => Action::Pass(time),
        80..82 => Action::Wobble(time / 5),
        82..86 => Action::Revoke(key, time),
        86 if random.one_in(4) => Action::Close,
        86..95 => Action::Inspect(key),
        _ => Action::Disturb(key),
    }
}

/// What a task shares with the script.
struct Control {
    number: u64,
    plan: Plan,
    is_finished: Cell<bool>,
    waker: Cell<Option<Waker>>,
    lines: RefCell<Vec<String>>,
}

impl Control {
    fn name(&self) -> String {
        format!("task {}", self.number)
    }

    fn note(&self, line: impl ToString) {
        self.lines.borrow_mut().push(line.to_string());
    }

    /// Logs an error, or returns the value.
    fn ok<T>(&self, result: Result<T, impl std::fmt::Debug>) -> Option<T> {
        result.map_err(|error| self.note(without_tokens(&format!("{error:?}")))).ok()
    }

    async fn work<K: Key>(&self, lease: &mut Lease<K>) {
        self.note(format_args!("works, and has {:?}", lease.remaining()));
        let finished = poll_fn(|cx| {
            self.waker.set(Some(cx.waker().clone()));
            if self.is_finished.get() { Poll::Ready(()) } else { Poll::Pending }
        });
        match self.plan.work {
            Work::Unguarded => finished.await,
            Work::Run => _ = self.ok(lease.run(async |_| finished.await).await),
            Work::RenewFor(limit) => {
                self.ok(lease.renew_for(limit));
                finished.await;
            }
            Work::RenewUntil => _ = self.ok(lease.renew_until(finished).await),
        }
    }
}

fn without_tokens(text: &str) -> String {
    let mut parts = text.split("Token(");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + part.trim_start_matches(|c: char| c.is_ascii_digit()))
}

trait Pattern: 'static {
    type Key: Key;

    fn new(leases: &Leases<Self::Key>) -> Self;
    fn key(number: u64) -> Self::Key;
    async fn task(&self, control: &Control) -> Option<()>;
    fn inspect(&self, key: u64) -> String;
    fn disturb(&self, key: u64);
}

struct Job {
    control: Rc<Control>,
    future: Pin<Box<dyn Future<Output = ()>>>,
    woken: Flag,
}

impl Job {
    fn new(pattern: Rc<impl Pattern>, number: u64, plan: Plan) -> Self {
        let (is_finished, waker, lines) = Default::default();
        let control = Rc::new(Control { number, plan, is_finished, waker, lines });
        let own = control.clone();
        let future = Box::pin(async move {
            pattern.task(&own).await;
            own.note("ends");
        });
        Self { control, future, woken: Flag::new(false) }
    }

    /// Returns whether the task is still pending.
    fn poll(&mut self, log: &Log) -> bool {
        self.woken.clear();
        let polled = self.future.as_mut().poll(&mut Context::from_waker(&self.woken.waker()));
        for line in self.control.lines.take() {
            log.note(format_args!("{}: {line}", self.control.name()));
        }
        polled.is_pending()
    }
}

fn holdings<K: Key>(leases: &Leases<K>) -> String {
    let all = leases.holdings().into_iter();
    let mut all: Vec<_> =
        all.map(|it| (it.holder, it.held_for, it.remaining, it.waiting)).collect();
    all.sort();
    format!("{all:?}")
}

fn run<P: Pattern>(subject: &Subject<P::Key>, script: &[Action], log: &Log) {
    let (leases, mut jobs) = (&subject.leases, Vec::<Job>::new());
    let pattern = Rc::new(P::new(leases));
    let last = [Action::RunWoken, Action::Inspect(0), Action::Inspect(1)];
    for &action in script.iter().chain(&last) {
        log.step(action);
        match action {
            Action::Start(plan) => {
                let mut job = Job::new(pattern.clone(), log.number() as u64, plan);
                if job.poll(log) {
                    jobs.push(job);
                }
            }
            Action::Finish(_) | Action::Cancel(_) if jobs.is_empty() => {}
            Action::Finish(position) => {
                let control = &jobs[position % jobs.len()].control;
                control.is_finished.set(true);
                control.waker.take().into_iter().for_each(Waker::wake);
            }
            Action::Cancel(position) => drop(jobs.remove(position % jobs.len())),
            Action::RunWoken => {
                for polls in 0.. {
                    let Some(position) = jobs.iter().position(|job| job.woken.is_set()) else {
                        break;
                    };
                    assert!(polls < 10_000, "a task keeps waking itself");
                    if !jobs[position].poll(log) {
                        jobs.remove(position);
                    }
                }
            }
            Action::Pass(time) => {
                subject.clock.advance(time);
                subject.sweep();
            }
            Action::Wobble(time) => {
                subject.clock.step_back(time);
                subject.sweep();
                subject.clock.advance(time);
            }
            Action::Revoke(key, grace) => drop(leases.revoke(P::key(key), grace)),
            Action::Close => drop(leases.close()),
            Action::Inspect(key) => {
                log.note(without_tokens(&pattern.inspect(key)));
                log.note(holdings(leases));
            }
            Action::Disturb(key) => pattern.disturb(key),
        }
    }
}

fn check<P: Pattern>() {
    compare(|tier, script, log| run::<P>(&Subject::new(tier), script, log));
}

fn compare(run: fn(Tier, &[Action], &Log)) {
    for_seeds(rounds(100, 20_000), |seed| {
        let random = &mut Rng::with_seed(seed);
        let script: Vec<_> = (0..60).map(|_| random_action(random)).collect();
        assert_agree(&script, run);
    });
}

impl Pattern for (Leases<u64>, LeasedMap<u64, Vec<u64>>) {
    type Key = u64;

    fn new(leases: &Leases<u64>) -> Self {
        (leases.clone(), LeasedMap::new(leases))
    }

    fn key(number: u64) -> u64 {
        number
    }

    async fn task(&self, control: &Control) -> Option<()> {
        let (holder, plan) = (self.0.holder(control.name(), TERM), control.plan);
        let mut lease = control.ok(holder.acquire(plan.key).timeout(plan.timeout).await)?;
        control.work(&mut lease).await;
        control
            .ok(self.1.update(&lease, |value| value.get_or_insert_default().push(control.number)))
    }

    fn inspect(&self, key: u64) -> String {
        format!("{:?}", self.1.get(&key))
    }

    fn disturb(&self, key: u64) {
        _ = self.1.retain(&self.0.holder("cleaner", TERM), |other, _| *other != key);
    }
}

#[test]
fn a_leased_map() {
    check::<(Leases<u64>, LeasedMap<u64, Vec<u64>>)>();
}

impl Pattern for Flights<u64, u64> {
    type Key = u64;

    fn new(leases: &Leases<u64>) -> Self {
        Self::new(leases, "fill", TERM).max_waiters(4)
    }

    fn key(number: u64) -> u64 {
        number
    }

    async fn task(&self, control: &Control) -> Option<()> {
        let fill = async |lease: &mut Lease<u64>| {
            control.work(lease).await;
            control.number
        };
        let filled_by =
            control.ok(self.run(control.plan.key, fill).timeout(control.plan.timeout).await)?;
        control.note(format_args!("has the result of task {filled_by}"));
        Some(())
    }

    fn inspect(&self, _: u64) -> String {
        self.len().to_string()
    }

    fn disturb(&self, key: u64) {
        self.forget(&key);
    }
}

#[test]
fn flights() {
    check::<Flights<u64, u64>>();
}

impl Pattern for Claims<u64, u64> {
    type Key = u64;

    fn new(leases: &Leases<u64>) -> Self {
        Self::from(leases.clone()).max_attempts(3)
    }

    fn key(number: u64) -> u64 {
        number
    }

    async fn task(&self, control: &Control) -> Option<()> {
        control.ok(self.push(control.plan.key, control.number));
        let worker = self.worker(control.name(), TERM);
        let mut claim = control.ok(worker.next().timeout(control.plan.timeout).await)?;
        control.note(format_args!("has attempt {} of job {}", claim.attempt(), claim.item()));
        control.work(&mut claim).await;
        control.ok(if control.number.is_multiple_of(3) {
            claim.retry_in(TERM / 8, "busy")
        } else {
            claim.finish()
        })
    }

    fn inspect(&self, _: u64) -> String {
        format!("{:?}", self.stats())
    }

    fn disturb(&self, key: u64) {
        self.unbury(key);
    }
}

#[test]
fn a_job_queue() {
    check::<Claims<u64, u64>>();
}

type Observed =
    (Election<u64>, RefCell<leasehold::leadership::Changes<leasehold::leadership::Change<u64>>>);

impl Pattern for Observed {
    type Key = ();

    fn new(leases: &Leases<()>) -> Self {
        let election = Election::from(leases.clone());
        let changes = election.observe();
        (election, changes.into())
    }

    fn key(_: u64) {}

    async fn task(&self, control: &Control) -> Option<()> {
        let campaign = self.0.candidate(control.name(), TERM).campaign(control.number);
        let mut lead = control.ok(campaign.timeout(control.plan.timeout).await)?;
        control.work(&mut lead).await;
        control.ok(lead.proclaim(0))?;
        control.ok(lead.resign())
    }

    fn inspect(&self, _: u64) -> String {
        let changes = super::leadership::seen(&mut self.1.borrow_mut());
        format!("{:?} after {changes:?}", self.0.leader().map(|leader| *leader.value()))
    }

    fn disturb(&self, _: u64) {
        drop(self.0.revoke(Duration::ZERO));
    }
}

#[test]
fn an_election() {
    check::<Observed>();
}

impl Pattern for Registry<u64, u64> {
    type Key = u64;

    fn new(leases: &Leases<u64>) -> Self {
        Self::from(leases.clone()).keep_overdue(TERM)
    }

    fn key(number: u64) -> u64 {
        number
    }

    async fn task(&self, control: &Control) -> Option<()> {
        let register =
            self.provider(control.name(), TERM).register(control.plan.key, control.number);
        let mut entry = control.ok(register.timeout(control.plan.timeout).await)?;
        control.work(&mut entry).await;
        control.ok(entry.release())
    }

    fn inspect(&self, key: u64) -> String {
        format!(
            "{:?}",
            [self.get(&key), self.get_or_overdue(&key)].map(|it| it.map(|it| *it.value()))
        )
    }

    fn disturb(&self, key: u64) {
        drop(self.revoke(key, Duration::ZERO));
    }
}

#[test]
fn a_registry() {
    check::<Registry<u64, u64>>();
}

impl Pattern for (Leases<u64>, ReadLease<u64, u64>) {
    type Key = u64;

    fn new(leases: &Leases<u64>) -> Self {
        (leases.clone(), ReadLease::new())
    }

    fn key(_: u64) -> u64 {
        0
    }

    async fn task(&self, control: &Control) -> Option<()> {
        let holder = self.0.holder(control.name(), TERM);
        let mut lease = control.ok(holder.acquire(0).timeout(control.plan.timeout).await)?;
        control.ok(self.1.serve(&lease, control.number))?;
        control.work(&mut lease).await;
        self.1.drain(&lease).await;
        Some(())
    }

    fn inspect(&self, _: u64) -> String {
        format!("{:?}", self.1.read(|value| *value))
    }

    fn disturb(&self, _: u64) {
        drop(self.1.revoke(TERM / 8));
    }
}

#[test]
fn a_read_lease() {
    check::<(Leases<u64>, ReadLease<u64, u64>)>();
}
