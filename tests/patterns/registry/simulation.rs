//! Random schedules of owners that work, hang, panic, end and come back, of revocations, jumps of the clock and
//! closing, while readers look on. After every step the registry is compared with a plain model. A failure names its
//! seed.
//!
//! All that is done happens at a multiple of four ticks. Between two steps the clock stands still for a moment at the
//! first tick after: then the registry decides about the entries that have just expired.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use fastrand::Rng;
use leasehold::registry::{Entry, FindError, Provider, Registration, Registry};
use leasehold::{AcquireError, Cause};

use super::watchers::{Known, Watcher};
use crate::support::model::{Answer, KEYS, Model, TERM};
use crate::support::schedules::{for_each_seed, forget, ticks};
use crate::support::vec_map::VecMap;
use crate::support::{Task, World};

const STEPS: usize = 50;
const NAMES: [&str; 3] = ["ann", "bob", "carl"];
const KEEP: u64 = TERM * 3;

/// Returns a time below `limit` that is a multiple of four ticks.
fn time_below(random: &mut Rng, limit: u64) -> u64 {
    random.u64(..limit / 4) * 4
}

/// What the registry must show for a key.
#[derive(Clone, Copy)]
struct Shown {
    lease: usize,
    known: Known,
    /// The time at which the entry is removed, if it is overdue and that was decided.
    until: Option<u64>,
}

type Outcome = Result<Registration<u64, u64>, AcquireError>;
type Request = Task<'static, Outcome>;
type Search = Task<'static, Result<Entry<u64, u64>, FindError>>;

struct Simulation {
    world: World,
    registry: Registry<u64, u64>,
    /// Of the leases alone.
    model: Model,
    random: Rng,
    /// The provider that has each name at present, and its number in the model.
    providers: Vec<(Provider<u64, u64>, usize)>,
    requests: Vec<Option<(Request, u64)>>,
    /// By the lease's number in the model.
    owned: Vec<Option<Registration<u64, u64>>>,
    shown: VecMap<u64, Shown>,
    /// Until when each lease counts that expired lately.
    expired: Vec<u64>,
    /// The leases that were shown, by their keys and tokens.
    entered: VecMap<(u64, u64), usize>,
    searches: Vec<(u64, Search)>,
    /// The first reads everything at once. The others are slow, and keep little.
    watchers: Vec<Watcher>,
    values: u64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let world = World::for_seed(seed);
        let registry = Registry::from(world.leases.clone()).keep_overdue(ticks(KEEP));
        let watchers = [usize::MAX, 3, 0].map(|unread| Watcher::new(&registry, unread)).into();
        let mut simulation = Self {
            model: Model::of(&world),
            world,
            registry,
            random: Rng::with_seed(seed),
            providers: Vec::new(),
            requests: Vec::new(),
            owned: Vec::new(),
            shown: VecMap::new(),
            expired: Vec::new(),
            entered: VecMap::new(),
            searches: Vec::new(),
            watchers,
            values: 0,
        };
        for name in NAMES {
            let provider = simulation.new_provider(name);
            simulation.providers.push(provider);
        }
        simulation
    }

    fn new_provider(&mut self, name: &str) -> (Provider<u64, u64>, usize) {
        (self.registry.provider(name, ticks(TERM)), self.model.add_holder())
    }

    fn new_value(&mut self) -> u64 {
        self.values += 1;
        self.values
    }

    fn register(&mut self) {
        let (key, name) = (self.random.usize(..KEYS), self.random.usize(..NAMES.len()));
        let (waits, value) = (self.random.usize(..4) > 0, self.new_value());
        let (provider, number) = &self.providers[name];
        let request = provider.register(key as u64, value);
        let task = Task::new(if waits { request } else { request.if_free() });
        self.model.ask(self.requests.len(), key, *number, waits, |_| false);
        self.requests.push(Some((task, value)));
        self.poll_request(self.requests.len() - 1, Task::poll);
    }

    fn poll_request(&mut self, request: usize, poll: fn(&mut Request) -> Option<Outcome>) {
        let Some((task, value)) = &mut self.requests[request] else { return };
        let (Some(answer), value) = (poll(task), *value) else { return };
        self.requests[request] = None;
        let at = self.model.answers.iter().position(|(other, _)| *other == request);
        let (_, expected) = self.model.answers.swap_remove(at.expect("the model has it wait"));
        match (answer, expected) {
            (Ok(owned), Answer::Granted(lease)) => {
                let known = Known { value, token: owned.token().get(), is_overdue: false };
                self.entered.insert((*owned.key(), known.token), lease);
                self.shown.insert(*owned.key(), Shown { lease, known, until: None });
                if self.owned.len() <= lease {
                    self.owned.resize_with(lease + 1, || None);
                }
                self.owned[lease] = Some(owned);
            }
            (Err(AcquireError::Held { .. }), Answer::HeldBy(_)) => {}
            (Err(AcquireError::HolderEnded), Answer::HolderEnded) => {}
            (Err(AcquireError::Closed), Answer::Closed) => {}
            (answer, expected) => panic!("{answer:?}, and not {expected:?}"),
        }
    }

    /// One of the registrations that the program still has, valid or not.
    fn any_owned(&mut self) -> Option<usize> {
        let owned: Vec<_> = (0..self.owned.len()).filter(|&it| self.owned[it].is_some()).collect();
        (!owned.is_empty()).then(|| owned[self.random.usize(..owned.len())])
    }

    fn work(&mut self) {
        let Some(lease) = self.any_owned() else { return };
        let (value, is_over) = (self.new_value(), self.model.leases[lease].ended.is_some());
        let owned = self.owned[lease].as_mut().unwrap();
        match self.random.usize(..10) {
            0..3 => {
                self.model.renew(lease);
                let _ = owned.renew();
            }
            3..6 => {
                // A late act of a former owner changes nothing.
                assert_eq!(owned.set(value).is_err(), is_over);
                if !is_over {
                    self.shown.get_mut(owned.key()).unwrap().known.value = value;
                }
            }
            6 => {
                let limit = time_below(&mut self.random, 5 * TERM);
                self.model.renew(lease);
                if owned.renew_for(ticks(limit)).is_ok() {
                    self.model.keep(lease, limit);
                }
            }
            7 => {
                self.model.renew(lease);
                let _ = owned.renew();
                forget(self.owned[lease].take());
            }
            8 => {
                drop(self.owned[lease].take());
                self.model.release(lease);
            }
            _ => {
                let owned = self.owned[lease].take().unwrap();
                let panics = move || {
                    let _held = owned;
                    resume_unwind(Box::new("the work fails"))
                };
                assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
                self.model.release(lease);
            }
        }
    }

    fn interfere(&mut self) {
        let name = self.random.usize(..NAMES.len());
        match self.random.usize(..12) {
            0..5 => {
                let (key, grace) =
                    (self.random.usize(..KEYS), time_below(&mut self.random, 2 * TERM));
                drop(self.registry.revoke(key as u64, ticks(grace)));
                self.model.revoke(key, grace);
            }
            5..8 => {
                self.providers[name].0.end();
                self.model.end_holder(self.providers[name].1);
            }
            8..11 => self.providers[name] = self.new_provider(NAMES[name]),
            _ => {
                drop(self.registry.close());
                self.model.close();
                self.shown.retain(|_, shown| !shown.known.is_overdue);
            }
        }
    }

    fn look(&mut self) {
        let key = self.random.usize(..KEYS) as u64;
        match self.random.usize(..4) {
            0 => {
                let mut search = Task::new(self.registry.find(key));
                let found = search.poll();
                match found {
                    Some(found) => self.check_found(key, found),
                    None => self.searches.push((key, search)),
                }
            }
            1 if !self.searches.is_empty() => {
                let search = self.random.usize(..self.searches.len());
                assert_eq!(self.searches.swap_remove(search).1.cancel(), 0);
            }
            2 => {
                let request = self.random.usize(..self.requests.len().max(1));
                if self.requests.get_mut(request).is_some_and(|request| request.take().is_some()) {
                    self.model.cancel(request);
                }
            }
            _ => {
                let watcher = 1 + self.random.usize(..self.watchers.len() - 1);
                let most = self.random.usize(..5);
                self.watchers[watcher].receive(most);
            }
        }
    }

    /// Lets time pass, and the sweeper run once.
    fn jump(&mut self, time: u64) {
        self.world.jump(ticks(time));
        let now = self.model.now + time;
        for (held, owned) in self.model.leases.iter_mut().zip(&self.owned) {
            let Some(owned) = owned else { continue };
            if held.keep_until > now && held.limit > now && !held.revoked && held.ended.is_none() {
                held.limit = now + owned.remaining().as_micros() as u64;
            }
        }
        self.model.pass(time);
        self.end_entries();
        self.run_requests();
    }

    /// Returns whether the next step may follow.
    fn pass(&mut self, time: u64) -> bool {
        let is_undecided = |shown: &Shown| shown.known.is_overdue && shown.until.is_none();
        let undecided = self.shown.values().filter(|shown| is_undecided(shown)).count();
        let expired = self.expired.len();
        self.jump(1);
        // A lease that ends at this very tick may come before the decision, or after it.
        let is_defined = undecided == 0 || expired == self.expired.len();
        self.decide();
        self.jump(time + 3);
        let now = self.model.now;
        self.shown.retain(|_, shown| shown.until.is_none_or(|until| until >= now));
        is_defined
    }

    /// Removes the entries whose leases are over, or marks them as overdue.
    fn end_entries(&mut self) {
        let Self { model, expired, .. } = self;
        self.shown.retain(|_, shown| match model.leases[shown.lease].ended {
            None => true,
            Some(Cause::Expired) if !model.closed => {
                if !shown.known.is_overdue {
                    shown.known.is_overdue = true;
                    expired.push(model.now + TERM);
                }
                true
            }
            Some(_) => false,
        });
    }

    /// Decides whether the entries that have just expired are kept.
    fn decide(&mut self) {
        let now = self.model.now;
        self.expired.retain(|until| *until > now);
        let valid = self.shown.values().filter(|shown| !shown.known.is_overdue).count();
        let are_many = self.expired.len() >= 3 && self.expired.len() >= valid;
        self.shown.retain(|_, shown| {
            if shown.known.is_overdue && shown.until.is_none() {
                // They expired one tick ago.
                shown.until = are_many.then_some(now - 1 + KEEP);
                return are_many;
            }
            shown.until.is_none_or(|until| until >= now)
        });
    }

    fn run_requests(&mut self) {
        for request in 0..self.requests.len() {
            self.poll_request(request, Task::run);
        }
        assert_eq!(self.model.answers, [], "requests that wait, and should not");
        for (key, mut search) in std::mem::take(&mut self.searches) {
            match search.run() {
                Some(found) => self.check_found(key, found),
                None => {
                    assert!(self.valid(key).is_none() && !self.model.closed, "it still waits");
                    self.searches.push((key, search));
                }
            }
        }
    }

    fn valid(&self, key: u64) -> Option<Known> {
        self.shown.get(&key).map(|shown| shown.known).filter(|known| !known.is_overdue)
    }

    fn check_found(&self, key: u64, found: Result<Entry<u64, u64>, FindError>) {
        match found {
            Ok(entry) => assert_eq!(Some(*entry.value()), self.valid(key).map(|it| it.value)),
            Err(error) => {
                assert!(error == FindError::Closed && self.model.closed);
                assert!(self.valid(key).is_none());
            }
        }
    }

    fn step(&mut self) -> bool {
        let may_go_on = match self.random.usize(..18) {
            0..5 => {
                self.register();
                true
            }
            5..9 => {
                self.work();
                true
            }
            9 => {
                self.interfere();
                true
            }
            10..13 => {
                self.look();
                true
            }
            13 => {
                let jump = time_below(&mut self.random, 4 * TERM);
                self.pass(jump)
            }
            _ => {
                let time = time_below(&mut self.random, TERM / 3);
                self.pass(time)
            }
        };
        self.end_entries();
        self.run_requests();
        self.compare();
        may_go_on
    }

    fn compare(&mut self) {
        let expected: VecMap<u64, Known> =
            self.shown.iter().map(|(key, shown)| (*key, shown.known)).collect();
        let watcher = &mut self.watchers[0];
        watcher.receive(usize::MAX);
        assert_eq!(watcher.known, expected);
        for key in 0..KEYS as u64 {
            let value = self.registry.get(&key).map(|entry| *entry.value());
            assert_eq!(value, self.valid(key).map(|known| known.value));
            let any = self.registry.get_or_overdue(&key).map(|entry| *entry.value());
            assert_eq!(any, expected.get(&key).map(|known| known.value));
        }
        assert_eq!(self.registry.entries().len(), self.shown.len());
        assert_eq!(self.registry.len(), self.shown.len());
        assert_eq!(self.registry.is_empty(), self.shown.is_empty());
        // A registration finds only its own entry, whoever has the key by now.
        for (lease, owned) in self.owned.iter().enumerate() {
            let Some(owned) = owned else { continue };
            let own = self.shown.get(owned.key()).filter(|shown| shown.lease == lease);
            assert_eq!(owned.entry().map(|entry| *entry.value()), own.map(|it| it.known.value));
        }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            if !self.step() {
                return;
            }
        }
        // All work ends, and nothing is left.
        drop(self.registry.close());
        self.model.close();
        self.run_requests();
        for name in 0..NAMES.len() {
            self.providers[name].0.end();
            self.model.end_holder(self.providers[name].1);
        }
        self.pass(TERM * 12);
        for watcher in &mut self.watchers {
            watcher.assert_over();
        }
        // The watcher that was never late has seen each end, with its cause.
        let first = &self.watchers[0];
        assert_eq!((first.missed, first.ends.len()), (0, self.entered.len()));
        for (entry, lease) in self.entered.iter() {
            assert_eq!(Some(first.ends[entry]), self.model.leases[*lease].ended);
        }
        drop((self.owned, self.requests));
        assert!(self.world.is_empty() && self.world.table.waiting().is_empty());
    }
}

#[test]
fn random_schedules_go_as_in_a_plain_model() {
    for_each_seed(|seed| Simulation::new(seed).run());
}
