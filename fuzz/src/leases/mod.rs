//! Compares `Leases` with a model: every kind of lease, through the public API, on a manual clock.
//!
//! Checks and reports can change a lease's state, so they are operations of the input rather than done after each step.

mod input;
mod model;
mod scripted;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasherDefault, DefaultHasher};

use leasehold::clock::ManualClock;
use leasehold::permits::{Permit, SharedLease};
use leasehold::table::{Grant, HolderId, LeaseTable};
use leasehold::{AcquireError, Ends, Holder, Lease, Leases, Lost, Token};

pub use self::input::Input;

use self::input::{Calls, Key, Kind, Op};
use self::model::{Model, PERMITS, Request, Stage};
use crate::support::Task;
use crate::support::growth::active_level;
use crate::support::schedules::ticks;

/// Names and terms. The terms differ widely, so that some leases are short and others grow old.
const HOLDERS: [(&str, u64); 4] = [("ann", 2_400), ("bob", 2_400), ("cy", 80), ("di", 24_000_000)];
const TABLE_TERM: u64 = 3_000;
const OPS_MAX: usize = 200;

/// Performs the operations of the input, and panics where the model disagrees.
pub fn run(input: &Input) {
    match input {
        Input::Modelled(calls) => _ = run_calls(calls),
        Input::Scripted(script) => scripted::run(script),
    }
}

/// Returns how often the index went back to its first level while a lease was held.
fn run_calls(calls: &Calls) -> usize {
    let mut run = Run::new(calls);
    calls.ops.iter().take(OPS_MAX).for_each(|&op| run.step(op));
    let returns = run.returns;
    run.finish();
    returns
}

/// Spreads a byte over times from 0 ticks to a minute.
fn time(choice: u8) -> u64 {
    u64::from(choice % 32) * 8u64.pow(u32::from(choice / 32))
}

enum Held {
    Lease(Lease<Key>),
    Permit(Permit<Key>),
    Shared(SharedLease<Key>),
}

impl Held {
    fn lease(&self) -> &Lease<Key> {
        match self {
            Self::Lease(it) => it,
            Self::Permit(it) => it.as_lease(),
            Self::Shared(it) => it.as_lease(),
        }
    }

    fn renew(&mut self) -> Result<(), Lost> {
        match self {
            Self::Lease(it) => it.renew().map(drop),
            Self::Permit(it) => it.renew().map(drop),
            Self::Shared(it) => it.renew().map(drop),
        }
    }

    fn release(self) -> Result<(), Lost> {
        match self {
            Self::Lease(it) => it.release(),
            Self::Permit(it) => it.release(),
            Self::Shared(it) => it.release(),
        }
    }
}

type Outcome = Result<Held, AcquireError>;

async fn send(holder: Holder<Key>, key: Key, kind: Kind, queues: bool) -> Outcome {
    macro_rules! send {
        ($request:expr) => {
            if queues { $request } else { $request.if_free() }.await
        };
    }
    match kind {
        Kind::Plain => send!(holder.acquire(key)).map(Held::Lease),
        Kind::Reacquire => send!(holder.reacquire(key)).map(Held::Lease),
        Kind::Permit => send!(holder.permit(key, PERMITS)).map(Held::Permit),
        Kind::Shared => send!(holder.as_rw().shared(key)).map(Held::Shared),
        Kind::Exclusive => send!(holder.as_rw().exclusive(key)).map(Held::Lease),
    }
}

/// The maps are keyed by a request's index in the model.
struct Run<'a> {
    input: &'a Calls,
    model: Model,
    clock: ManualClock,
    table: LeaseTable<Key, BuildHasherDefault<DefaultHasher>, ManualClock>,
    leases: Leases<Key>,
    /// The holder that has each name at present, and its index in the model.
    holders: Vec<(Holder<Key>, usize)>,
    pending: BTreeMap<usize, Task<'static, Outcome>>,
    held: BTreeMap<usize, Held>,
    from_table: BTreeMap<usize, Grant>,
    tokens: BTreeMap<usize, Token>,
    /// The reader of ends, and the leases that had ended before it.
    ends: Option<(Ends<Key>, Vec<usize>)>,
    /// Whether the top of the index is active, and how often it was left while a lease was held.
    is_on_top: bool,
    returns: usize,
}

impl<'a> Run<'a> {
    fn new(input: &'a Calls) -> Self {
        let clock = ManualClock::new();
        let builder = LeaseTable::builder().shards(1).hasher(BuildHasherDefault::default());
        let table = builder.clock(clock.clone()).sweep_by_hand().build().unwrap();
        let mut run = Self {
            input,
            model: Model::default(),
            clock,
            leases: match input.shares_table {
                true => table.clone().into(),
                false => Leases::with_private_table(&table),
            },
            table,
            holders: Vec::new(),
            pending: BTreeMap::new(),
            held: BTreeMap::new(),
            from_table: BTreeMap::new(),
            tokens: BTreeMap::new(),
            ends: None,
            is_on_top: false,
            returns: 0,
        };
        run.holders = (0..HOLDERS.len()).map(|name| run.new_holder(name)).collect();
        run
    }

    fn new_holder(&mut self, name: usize) -> (Holder<Key>, usize) {
        let (name, term) = HOLDERS[name];
        self.model.holders.push(model::Holder { name, is_ended: false });
        (self.leases.holder(name, ticks(term)), self.model.holders.len() - 1)
    }

    fn step(&mut self, op: Op) {
        let name = |choice: u8| usize::from(choice) % HOLDERS.len();
        let pick = |ids: Vec<&usize>, choice: u8| {
            ids.get(usize::from(choice) % ids.len().max(1)).map(|id| **id)
        };
        let held = |choice| pick(self.held.keys().collect(), choice);
        let any = |choice| {
            let ids = self.held.keys().chain(self.pending.keys()).chain(self.from_table.keys());
            pick(ids.collect(), choice)
        };
        match op {
            Op::Request { holder, key, kind, queues } => {
                self.request(name(holder), key, kind, queues);
            }
            Op::Acquire { holder, key } => _ = self.request(name(holder), key, Kind::Plain, true),
            Op::AcquireAndDrop { holder, key } => {
                let id = self.request(name(holder), key, Kind::Plain, false);
                self.drop(id);
            }
            Op::AcquireFromTable { key } if self.input.shares_table => self.acquire_from_table(key),
            Op::Poll(it) => {
                pick(self.pending.keys().collect(), it).into_iter().for_each(|id| self.poll(id));
            }
            Op::PollAll => self.poll_all(),
            Op::Drop(it) => any(it).into_iter().for_each(|id| self.drop(id)),
            Op::Release(it) => held(it).into_iter().for_each(|id| self.release(id)),
            Op::Renew(it) => held(it).into_iter().for_each(|id| self.renew(id)),
            Op::Check(it) => held(it).into_iter().for_each(|id| self.check(id)),
            Op::Revoke { key, grace, all } => {
                self.revoke(self.input.key(key), time(grace), if all { &[0, 1] } else { &[0] });
                if all {
                    self.revoke(self.input.key(key), time(grace), &[2]);
                }
            }
            Op::EndHolder(it) => {
                self.check_ended();
                let (holder, index) = &self.holders[name(it)];
                holder.end();
                self.model.end_holder(*index);
            }
            Op::Restart(it) => self.holders[name(it)] = self.new_holder(name(it)),
            Op::Advance { time: it, sweeps } => self.advance(time(it), sweeps),
            Op::AdvanceToEnd { of, for_others, offset } => {
                let Some(it) = any(of).map(|id| &self.model.requests[id]) else { return };
                let end = it.until + u64::from(for_others) * it.margin + u64::from(offset % 3);
                self.advance(end.saturating_sub(self.model.now + 1), offset < 128);
            }
            Op::Owner(key) => self.owner(self.input.key(key)),
            Op::Holdings => self.holdings(),
            Op::ChangeLevel(it) if !self.input.shares_table => self.change_level(it),
            Op::Shrink => self.shrink(),
            Op::ReadEnds(0..16) if self.ends.is_none() && !self.model.is_closed => {
                self.check_ended();
                let ended = self.model.select(|it| it.stage == Stage::Held && it.ended.is_some());
                self.ends = Some((self.leases.ends(), ended));
            }
            Op::Close(0..16) => {
                drop(self.leases.close());
                self.model.close();
            }
            Op::AcquireFromTable { .. } | Op::ChangeLevel(_) | Op::ReadEnds(_) | Op::Close(_) => {}
        }
    }

    /// The model knows no levels, so this must change no outcome.
    fn change_level(&mut self, choice: u8) {
        self.is_on_top = !self.is_on_top || choice < 32;
        if self.is_on_top {
            self.leases.grow_index();
        } else {
            self.leases.return_index();
            self.returns += usize::from(!self.held.is_empty());
        }
        assert_eq!(active_level(&self.leases) > 0, self.is_on_top);
    }

    /// The model knows no memory, so this must change no outcome.
    fn shrink(&mut self) {
        self.leases.shrink_to_fit();
        assert!(self.leases.memory_bytes() > 0);
        // The index has returned if few keys are held.
        self.is_on_top = active_level(&self.leases) > 0;
    }

    fn request(&mut self, name: usize, key: u8, kind: Kind, queues: bool) -> usize {
        let kind = match kind {
            // After the last grant of a slot, waiters come before a takeover. In the tiny build that is every third.
            Kind::Reacquire if cfg!(leasehold_tiny) => Kind::Plain,
            kind => kind,
        };
        if matches!(kind, Kind::Reacquire) {
            self.check_ended();
        }
        let (key, (holder, index)) = (self.input.key(key), self.holders[name].clone());
        let id = self.model.request(*key.number, kind, (Some(index), HOLDERS[name].1), queues);
        let mut task = Task::new(send(holder, key, kind, queues));
        let outcome = task.poll();
        self.pending.insert(id, task);
        self.compare_outcome(id, outcome);
        id
    }

    fn acquire_from_table(&mut self, key: u8) {
        let key = self.input.key(key);
        let id = self.model.request(*key.number, Kind::Plain, (None, TABLE_TERM), false);
        let lease = self.table.try_acquire(&key, HolderId::new(1).unwrap(), ticks(TABLE_TERM));
        assert_eq!(lease.is_ok(), self.model.requests[id].stage == Stage::Held, "{lease:?}");
        if let Ok((token, grant)) = lease.map(|lease| (lease.token(), lease.into_grant())) {
            self.from_table.insert(id, grant);
            self.compare_token(id, token);
        }
    }

    fn poll(&mut self, id: usize) {
        if matches!(self.model.requests[id].kind, Kind::Reacquire) {
            self.check_ended();
        }
        let task = self.pending.get_mut(&id).unwrap();
        // A request that has a result must have been woken.
        let is_queued = self.model.requests[id].stage == Stage::Queued;
        let outcome = if is_queued { task.poll() } else { task.run() };
        self.model.poll(id);
        self.compare_outcome(id, outcome);
    }

    fn poll_all(&mut self) {
        for id in Vec::from_iter(self.pending.keys().copied()) {
            self.poll(id);
        }
    }

    fn compare_outcome(&mut self, id: usize, outcome: Option<Outcome>) {
        let expected = self.model.requests[id].clone();
        match (outcome, expected.stage) {
            (None, Stage::Queued) => return,
            (Some(Ok(held)), Stage::Held) => {
                if let Held::Permit(permit) = &held {
                    let others = self.model.excluding(expected.key, Kind::Permit);
                    let is_taken = others.iter().filter_map(|other| self.held.get(other)).any(
                        |other| matches!(other, Held::Permit(it) if it.slot() == permit.slot()),
                    );
                    assert!(permit.slot() < PERMITS && !is_taken, "{permit:?}");
                }
                self.compare_token(id, held.lease().token());
                self.held.insert(id, held);
            }
            (Some(Err(AcquireError::HolderEnded)), Stage::Rejected) => {
                assert!(self.model.is_holder_ended(id));
            }
            (Some(Err(AcquireError::Closed)), Stage::Rejected) => assert!(self.model.is_closed),
            (Some(Err(AcquireError::Held { by })), Stage::Rejected) => {
                assert!(!self.model.is_closed && !self.model.is_holder_ended(id));
                let plain = self.model.excluding(expected.key, expected.kind).pop();
                let plain = plain.filter(|_| expected.kind.resource() == 0);
                assert_eq!(by.as_deref(), plain.and_then(|it| self.model.name(it)));
            }
            (outcome, _) => panic!("{:?} for {expected:?}", outcome.map(|it| it.map(drop))),
        }
        self.pending.remove(&id);
    }

    /// Checks that a key's tokens rise. On a shared table, the kinds are ordered only where they do not overlap.
    fn compare_token(&mut self, id: usize, token: Token) {
        let new = &self.model.requests[id];
        for (&other, &older) in &self.tokens {
            let old = &self.model.requests[other];
            let is_ordered = (old.kind.resource() == 0) == (new.kind.resource() == 0);
            if old.key == new.key && (is_ordered || !self.input.shares_table) {
                assert!(token > older, "{new:?} {old:?}");
            }
        }
        self.tokens.insert(id, token);
    }

    fn drop(&mut self, id: usize) {
        self.held.remove(&id);
        self.pending.remove(&id);
        if let Some(grant) = self.from_table.remove(&id) {
            let is_released = self.table.release(grant).is_ok();
            assert!(is_released || self.model.requests[id].ended.is_some());
        }
        self.model.release(id);
    }

    fn release(&mut self, id: usize) {
        let released = self.held.remove(&id).unwrap().release();
        assert_eq!(released.err().map(|lost| lost.cause), self.model.requests[id].ended);
        self.model.release(id);
    }

    fn renew(&mut self, id: usize) {
        let renewed = self.held.get_mut(&id).unwrap().renew();
        let it = &self.model.requests[id];
        let expected = it.ended.or(it.is_revoked.then_some(leasehold::Cause::Revoked));
        assert_eq!(renewed.err().map(|lost| lost.cause), expected, "{it:?}");
        self.model.renew(id, Some(self.held[&id].lease().remaining().as_micros() as u64));
    }

    fn check(&self, id: usize) {
        let (lease, it) = (self.held[&id].lease(), &self.model.requests[id]);
        let expected = it.ended.map_or(Ok(self.tokens[&id]), Err);
        assert_eq!(lease.check().map_err(|lost| lost.cause), expected, "{it:?}");
        let left = if it.ended.is_some() { 0 } else { it.until - self.model.now };
        assert_eq!(lease.remaining(), ticks(left), "{it:?}");
    }

    /// Checks the leases that have ended. An expiry that nobody has noticed gives way to a later cause.
    fn check_ended(&self) {
        let ended = self.held.keys().filter(|&&id| self.model.requests[id].ended.is_some());
        ended.for_each(|&id| self.check(id));
    }

    /// Makes the call that revokes these [resources](Kind::resource) of a key.
    fn revoke(&mut self, key: Key, grace: u64, resources: &[usize]) {
        let leases = self.model.select(|it| {
            it.key == *key.number
                && it.ended.is_none()
                && it.excludes
                && resources.contains(&it.kind.resource())
        });
        // Within its margin, a lease that was not collected may or may not be known to have ended.
        let is_unsure = |it: &Request| it.stage == Stage::HandedOver && it.ended.is_some();
        if !self.model.select(|it| it.key == *key.number && is_unsure(it)).is_empty() {
            return;
        }
        let reply = match resources {
            [0] => self.leases.revoke(key, ticks(grace)),
            [0, 1] => self.leases.revoke_owners(key, ticks(grace)),
            _ => self.leases.as_rw().revoke(key, ticks(grace)),
        };
        let reply = Task::new(reply).poll();
        assert_eq!(matches!(reply, Some(Err(_))), leases.is_empty(), "{reply:?}");
        assert!(reply != Some(Ok(())) || grace == 0);
        leases.into_iter().for_each(|id| self.model.revoke(id, grace));
    }

    fn advance(&mut self, time: u64, sweeps: bool) {
        while let Some(id) = self.model.tied_offer() {
            self.poll(id);
        }
        // Without waiters, the next request must find an expiry by itself.
        let sweeps = sweeps || !self.pending.is_empty();
        self.clock.advance(ticks(time));
        while sweeps && self.table.sweep(100).unwrap().more {}
        self.model.advance(time);
    }

    fn owner(&self, key: Key) {
        let lease = self.model.excluding(*key.number, Kind::Plain).pop();
        let owner = self.leases.owner(key).wait().unwrap();
        // Within the margin, the lease may or may not be known to have ended.
        let may_be_none = lease.is_some_and(|id| self.model.requests[id].ended.is_some());
        let expected = lease.and_then(|id| self.model.name(id));
        assert!(owner.as_deref() == expected || may_be_none && owner.is_none(), "{owner:?}");
    }

    fn holdings(&self) {
        self.check_ended();
        let valid = self.held.keys().filter(|&&id| self.model.requests[id].ended.is_none());
        let mut expected: BTreeSet<_> = valid.copied().collect();
        for holding in self.leases.holdings() {
            let is_it = |id: &&usize| {
                let it = &self.model.requests[**id];
                let is_plain = holding.mode == leasehold::permits::Mode::Plain;
                (it.key, self.tokens[id]) == (*holding.key.number, holding.token)
                    && is_plain == (it.kind.resource() == 0)
            };
            let id = *expected.iter().find(is_it).unwrap_or_else(|| panic!("{holding:?}"));
            expected.remove(&id);
            let it = &self.model.requests[id];
            assert_eq!(Some(&*holding.holder), self.model.name(id));
            assert_eq!(holding.remaining, ticks(it.until - self.model.now));
            // Of several permits or readers, only one lists the waiters.
            if it.kind.resource() == 0 || !holding.waiting.is_empty() {
                let queue = self.model.queue(it.key, it.kind).into_iter();
                let names = holding.waiting.iter().map(|name| Some(&**name));
                assert!(names.eq(queue.map(|id| self.model.name(id))), "{holding:?}");
            }
        }
        assert!(expected.is_empty(), "{expected:?} are not listed");
        let queued = self.model.select(|it| it.stage == Stage::Queued);
        assert_eq!(self.leases.stats().waiting, queued.len() as u64);
    }

    /// Lets every lease expire. Each end must have been reported once, and nothing may be left.
    fn finish(mut self) {
        self.poll_all();
        self.held.keys().for_each(|&id| self.check(id));
        Vec::from_iter(self.pending.keys().copied()).into_iter().for_each(|id| self.drop(id));
        self.advance(2 * time(u8::MAX), true);
        assert_eq!((self.leases.stats().held, self.table.len()), (0, 0));
        let Some((mut ends, earlier)) = self.ends.take() else { return };
        let mut expected = self.model.select(|it| it.stage == Stage::Held && it.holder.is_some());
        expected.retain(|id| !earlier.contains(id));
        while let Some(end) = ends.try_recv() {
            let is_it = |id: &usize| {
                let it = &self.model.requests[*id];
                (it.key, self.tokens[id], it.ended) == (*end.key.number, end.token, Some(end.cause))
            };
            expected.remove(expected.iter().position(is_it).unwrap_or_else(|| panic!("{end:?}")));
        }
        assert!(expected.is_empty(), "the ends of {expected:?} were not reported");
    }
}

/// Runs the model without a fuzzer. The scripts have such tests in `tests/holder`.
#[test]
fn random_calls_agree_with_the_model() {
    use std::cell::Cell;

    use arbitrary::{Arbitrary, Unstructured};

    let runs = Cell::new(0);
    let regrown = Cell::new(0);
    crate::support::schedules::for_seeds(2_000, |seed| {
        let mut bytes = [0; 8 * OPS_MAX];
        fastrand::Rng::with_seed(seed).fill(&mut bytes);
        let bytes = &mut Unstructured::new(&bytes);
        let mut calls = Calls::arbitrary(bytes).unwrap();
        // From random bytes, `arbitrary` would end the list after one operation on average.
        calls.ops.resize_with(OPS_MAX, || Op::arbitrary(bytes).unwrap());
        runs.set(runs.get() + 1);
        // A new growth lies between two returns.
        regrown.set(regrown.get() + usize::from(run_calls(&calls) >= 2));
    });
    assert!(regrown.get() >= runs.get() / 10, "{regrown:?} of {runs:?} runs have returned twice");
}
