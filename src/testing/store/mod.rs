//! An in-memory backend for tests, and the reference implementation of [`Grantor`].
//!
//! A [`Store`] holds the leases, and each [`Connection`] stands for one process. One lock serialises all requests, like
//! a database that runs one transaction at a time. Keys are hashed and compared under that lock, and responses are sent
//! after it is released.

mod pools;
mod silence;

use core::any::{Any, TypeId};
use core::fmt;
use core::task::Waker;
use core::time::Duration;
use std::collections::{BTreeMap, VecDeque};

use foldhash::fast::FixedState;

use super::conformance::Rule;
use crate::clock::token_base::{TokenBase, TokenCounter};
use crate::clock::{Clock, ManualClock, StdClock};
use crate::grantor::{
    Ask, Grantor, List, Listed, Payload, Release, Renew, Request, RequestId, Revoke, Timing,
};
use crate::id::Token;
use crate::key::Key;
use crate::sync::Mutex;
use crate::sync::std_arc::{Arc, Weak};
use crate::threads::shared_thread::{Job, JobId, SharedThread};

/// An in-memory lease store that simulated processes share. Clones share the store.
///
/// A waiter loses its place if, at its turn, its process has been silent for a promise:
/// [paused](super::cluster::Process::pause), unable to send through its [faults](super::faults), or dropped with all its
/// requests. If the process returns, it queues again.
///
/// A running process keeps its places, however far the clock jumps.
///
/// # Example
///
/// ```
/// use leasehold::grantor::Timing;
/// use leasehold::testing::store::Store;
/// use leasehold::{AcquireError, Leases};
/// use std::time::Duration;
///
/// let store = Store::new();
/// let timing = Timing::new(Duration::from_secs(10))?;
/// let (here, there) = (Leases::<String>::on(store.connect(timing)), Leases::on(store.connect(timing)));
///
/// let lease = here.holder("ann", Duration::from_secs(5)).acquire("report").wait()?;
/// let refused = there.holder("bob", Duration::from_secs(5)).acquire("report").if_free().wait();
/// assert_eq!(refused.unwrap_err(), AcquireError::Held { by: Some("ann".into()) });
/// # drop(lease);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Store<K: Key = String> {
    shared: Arc<Shared<K>>,
}

impl<K: Key> Clone for Store<K> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

struct Shared<K: Key> {
    clock: Arc<dyn Clock>,
    rows: Mutex<Rows<K>>,
    /// Looks at grants whose time is over. `None`: the test does so.
    job: Option<JobId>,
    flaw: Option<Rule>,
}

/// Its order is the same in each run, so that a seed gives the same run again.
type HashMap<K, V> = std::collections::HashMap<K, V, FixedState>;

struct Rows<K> {
    rows: HashMap<K, Row<K>>,
    tokens: TokenCounter,
    watchers: Vec<Watcher>,
}

/// A process that wants a notice of the next change under a prefix.
struct Watcher {
    prefix: String,
    notice: Waker,
    until: u64,
}

/// What the store knows of one resource.
struct Row<K> {
    grant: Option<Grant<K>>,
    queue: VecDeque<Waiting<K>>,
    /// Grants that were taken over, with the end of what they were promised.
    taken: BTreeMap<RequestId, u64>,
}

struct Waiting<K> {
    ask: Ask<K>,
    timing: Timing,
    /// When the store first found its process silent, if it still was at the last check.
    silent_since: Option<u64>,
}

impl<K> Waiting<K> {
    fn new(ask: Ask<K>, timing: Timing) -> Self {
        Self { ask, timing, silent_since: None }
    }
}

struct Grant<K> {
    id: RequestId,
    key: Arc<K>,
    value: Option<Payload>,
    holder: String,
    token: Token,
    is_pinned: bool,
    notice: Waker,
    /// When it was granted or renewed last. In ticks, as are all times here.
    since: u64,
    /// When the last promise is over.
    until: u64,
    /// For how long the holder may go on when it learns that its grant is being revoked.
    grace: Option<Duration>,
    /// When that time is over, if the holder knows.
    grace_until: Option<u64>,
    /// The requests that revoke it, and wait for its end.
    revokers: BTreeMap<RequestId, Revoke<K>>,
}

/// An answer that is given when the lock is free: it may lead to the next request at once.
type Answer = Box<dyn FnOnce() + Send>;

// ---- the rules -----------------------------------------------------------------------------------------

/// One look at the store, under its lock.
struct Look<'a, K: Key> {
    store: &'a Shared<K>,
    now: u64,
    tokens: &'a mut TokenCounter,
    watchers: &'a mut Vec<Watcher>,
    answers: &'a mut Vec<Answer>,
}

impl<K: Key> Look<'_, K> {
    fn ticks(&self, time: Duration) -> u64 {
        self.store.clock.rate().ticks_floor(time)
    }

    /// Returns whether the store breaks a rule on purpose.
    fn breaks(&self, rule: Rule) -> bool {
        self.store.flaw == Some(rule)
    }

    /// Returns when a promise that is given now is over.
    fn promise(&self, timing: Timing) -> u64 {
        let promise = self.ticks(timing.promise());
        self.now.saturating_add(if self.breaks(Rule::KeepsPromises) {
            promise / 2
        } else {
            promise
        })
    }

    /// Ends a grant whose time is over, and serves the queue.
    fn bring_up_to_date(&mut self, row: &mut Row<K>) {
        row.taken.retain(|_, until| *until > self.now);
        let is_over = row.grant.as_ref().is_some_and(|grant| grant.until <= self.now);
        if is_over && !self.breaks(Rule::GrantsWhatExpired) {
            self.end(row);
        }
        if row.grant.is_none() {
            self.drop_silent_waiters(row);
        }
        // A pool's request waits for more than this row: see `serve_pool`.
        if row.grant.is_none() && row.queue.front().is_none_or(|it| it.ask.pool().is_none()) {
            let next = match self.store.flaw {
                Some(Rule::ServesInOrder) => row.queue.pop_back(),
                _ => row.queue.pop_front(),
            };
            if let Some(Waiting { ask, timing, .. }) = next {
                self.grant(row, ask, timing);
            }
        }
    }

    /// Ends the grant of a resource, and answers the requests that revoke it.
    fn end(&mut self, row: &mut Row<K>) {
        if let Some(grant) = row.grant.take() {
            self.notify(&grant);
            self.answers.extend(grant.revokers.into_values().map(answer(Revoke::over)));
        }
    }

    /// Grants a resource that is free.
    fn grant(&mut self, row: &mut Row<K>, ask: Ask<K>, timing: Timing) {
        self.grant_as(row, ask.message.key.clone(), None, Waiting::new(ask, timing));
    }

    /// Grants the resource with this key, which may be a slot of the request's pool.
    fn grant_as(&mut self, row: &mut Row<K>, key: Arc<K>, slot: Option<u16>, waiting: Waiting<K>) {
        let Waiting { mut ask, timing, .. } = waiting;
        // The holder counts from here, and not from when it began to wait.
        ask.sending();
        let token = if self.breaks(Rule::TokensRise) {
            TokenBase::ONE.issue(0)
        } else {
            self.tokens.draw()
        };
        let grant = row.grant.insert(Grant {
            id: ask.id(),
            key,
            value: None,
            holder: ask.holder().to_owned(),
            token,
            is_pinned: ask.pins(),
            // Before the answer: the holder may run, and lose the lease, while it is given.
            notice: ask.notice(),
            since: self.now,
            until: self.promise(timing),
            grace: None,
            grace_until: None,
            revokers: BTreeMap::new(),
        });
        self.store_value(grant, ask.value());
        self.granted(ask, slot, token, timing.keeps());
    }

    fn granted(&mut self, ask: Ask<K>, slot: Option<u16>, token: Token, keeps: Duration) {
        self.answers.push(Box::new(move || match slot {
            Some(slot) => ask.granted_slot(slot, token, keeps),
            None => ask.granted(token, keeps),
        }));
    }

    /// Answers a repeated request with its own grant.
    fn repeat(&mut self, grant: &mut Grant<K>, ask: Ask<K>, slot: Option<u16>, timing: Timing) {
        let keeps = if grant.grace.is_none() {
            (grant.since, grant.until) = (self.now, grant.until.max(self.promise(timing)));
            timing.keeps()
        } else {
            // It is not renewed. The holder learns why when it renews it.
            let left = self.store.clock.rate().duration_floor(grant.until - self.now);
            left.saturating_sub(timing.margin())
        };
        self.granted(ask, slot, grant.token, keeps);
    }

    /// Adds a request to the queue. Of repeated ones, the newest message gets the answer.
    fn enqueue(&mut self, row: &mut Row<K>, ask: Ask<K>, timing: Timing) {
        if let Some(waiting) = row.queue.iter_mut().find(|it| it.ask.id() == ask.id()) {
            waiting.silent_since = None;
            // Dropped when the lock is free.
            let older = core::mem::replace(&mut waiting.ask, ask);
            return self.answers.push(Box::new(move || drop(older)));
        }
        if self.breaks(Rule::DoesNotBlock) {
            std::thread::sleep(timing.attempt());
        }
        // `Ask::queued`, deferred like an answer until the lock is free.
        let mut message = ask.message.copy_for(ask.message.client.clone());
        message.needs_answer = false;
        self.answers.push(Box::new(move || message.queued()));
        row.queue.push_back(Waiting::new(ask, timing));
    }

    /// Handles a request for a resource: grants it, queues the request, or refuses it.
    fn ask(&mut self, row: &mut Row<K>, ask: Ask<K>, timing: Timing) {
        let promise = self.ticks(timing.promise());
        let is_over = |grant: &Grant<K>| grant.since.saturating_add(promise) <= self.now;
        if self.breaks(Rule::ExpiresByItsOwnPromise) && row.grant.as_ref().is_some_and(is_over) {
            self.end(row);
        }
        let Some(grant) = &mut row.grant else {
            return match (row.queue.is_empty(), ask.queues()) {
                (true, _) => self.grant(row, ask, timing),
                // The gate of a pool, at which requests wait for the slots.
                (false, true) => self.enqueue(row, ask, timing),
                (false, false) => self.answers.push(Box::new(move || ask.held(None))),
            };
        };
        let takes_over = ask.takes_over()
            && grant.holder == ask.holder()
            && grant.grace.is_none()
            && !self.breaks(Rule::TakesOver);
        let is_pinned = grant.is_pinned && !self.breaks(Rule::KeepsPins);
        if grant.id == ask.id() && !self.breaks(Rule::FindsItsOwnGrant) {
            self.repeat(grant, ask, None, timing);
        } else if row.queue.iter().any(|it| it.ask.id() == ask.id()) {
            self.enqueue(row, ask, timing);
        } else if takes_over && !is_pinned {
            let (former, notice) = ((grant.id, grant.until), grant.notice.clone());
            row.taken.extend([former]);
            self.answers.push(Box::new(move || notice.wake()));
            self.end(row);
            self.grant(row, ask, timing);
        } else if takes_over && ask.queues() {
            // The holder may serve reads until its promise ends. So revoke the grant, and wait at the front of the queue.
            grant.grace = Some(Duration::ZERO);
            self.answers.push(answer(Waker::wake)(grant.notice.clone()));
            self.enqueue(row, ask, timing);
            row.queue.rotate_right(1);
        } else if ask.queues() {
            self.enqueue(row, ask, timing);
        } else {
            let holder = grant.holder.clone();
            self.answers.push(Box::new(move || ask.held(Some(&holder))));
        }
    }

    /// Handles a renewal: the grant is kept for another promise, or its holder learns why it is not.
    fn renew(&mut self, row: &mut Row<K>, renew: Renew<K>, timing: Timing, drains: bool) {
        let until = self.promise(timing);
        let margin = self.ticks(timing.margin());
        let grant = row.grant.as_mut().filter(|grant| grant.id == renew.id());
        let Some(grant) = grant else {
            let is_taken = row.taken.contains_key(&renew.id());
            let revives = self.breaks(Rule::StaysReleased) && row.grant.is_none();
            self.answers.push(match is_taken {
                true => answer(Renew::taken)(renew),
                false if revives => Box::new(move || renew.kept(timing.keeps())),
                false => answer(Renew::over)(renew),
            });
            return;
        };
        if renew.pins() && grant.token != renew.token() {
            return self.answers.push(answer(Renew::taken)(renew));
        }
        grant.is_pinned |= renew.pins();
        self.store_value(grant, renew.value());
        let grace = grant.grace.filter(|_| self.store.flaw != Some(Rule::Revokes));
        let Some(grace) = grace else {
            (grant.since, grant.until) = (self.now, grant.until.max(until));
            self.answers.push(Box::new(move || renew.kept(timing.keeps())));
            return;
        };
        // The grace begins when the holder learns of it.
        let rate = self.store.clock.rate();
        let ends =
            *grant.grace_until.get_or_insert(self.now.saturating_add(rate.ticks_floor(grace)));
        let left = rate.duration_floor(ends.saturating_sub(self.now));
        let limit = if drains && !self.breaks(Rule::DrainsByItsPromise) { until } else { u64::MAX };
        grant.until = grant.until.max(ends.saturating_add(margin).min(limit));
        let keeps = if drains { timing.keeps() } else { left };
        self.answers.push(Box::new(move || renew.draining(left, keeps)));
    }

    /// Handles a release of a grant, or of a request that waits.
    fn release(&mut self, row: &mut Row<K>, release: Release<K>) {
        let is_its = |grant: &Grant<K>| grant.id == release.id();
        if row.grant.as_ref().is_some_and(is_its) || self.breaks(Rule::ReleasesOnlyItsOwn) {
            self.end(row);
        } else if let Some(at) = row.queue.iter().position(|it| it.ask.id() == release.id())
            && !self.breaks(Rule::ForgetsWhoLeft)
        {
            let waiting = row.queue.remove(at);
            self.answers.push(Box::new(move || drop(waiting)));
        }
        self.answers.push(answer(Release::released)(release));
    }

    /// Handles a revocation. It is answered when the grant is over.
    fn revoke(&mut self, row: &mut Row<K>, revoke: Revoke<K>) {
        let grant = row.grant.as_mut().filter(|grant| grant.token == revoke.token());
        let Some(grant) = grant else {
            return self.answers.push(answer(Revoke::over)(revoke));
        };
        let grace = revoke.grace();
        let end = self.now.saturating_add(self.store.clock.rate().ticks_floor(grace));
        grant.grace = Some(grant.grace.map_or(grace, |before| before.min(grace)));
        grant.grace_until = grant.grace_until.map(|before| before.min(end));
        if self.store.flaw == Some(Rule::RevokesGently) {
            grant.until = grant.until.min(end);
        }
        let (notice, id) = (grant.notice.clone(), revoke.message.id);
        let older = grant.revokers.insert(id, revoke);
        self.answers.push(Box::new(move || {
            drop(older);
            notice.wake();
        }));
    }

    /// Stores a value with a grant, unless the grant has a newer one.
    fn store_value(&mut self, grant: &mut Grant<K>, value: Option<&Payload>) {
        let Some(value) = value.filter(|_| !self.breaks(Rule::StoresValues)) else { return };
        let is_newer = grant.value.as_ref().is_none_or(|old| old.version() < value.version());
        if is_newer || self.breaks(Rule::KeepsTheNewestValue) {
            grant.value = Some(value.clone());
            self.notify(grant);
        }
    }

    /// Tells the watchers of a grant that it has changed, if it has a value.
    fn notify(&mut self, grant: &Grant<K>) {
        let Some(key) = text(&*grant.key).filter(|_| grant.value.is_some()) else { return };
        self.watchers.retain(|watcher| {
            let is_affected = key.starts_with(&watcher.prefix);
            if is_affected {
                self.answers.push(answer(Waker::wake)(watcher.notice.clone()));
            }
            !is_affected
        });
    }

    /// Responds with the live grants under a prefix.
    fn list(&mut self, rows: &HashMap<K, Row<K>>, list: List<K>, timing: Timing) {
        let prefix = text(list.key()).unwrap_or_default();
        let until = self.promise(timing);
        self.watchers.retain(|watcher| watcher.until > self.now);
        let watcher = |notice| Watcher { prefix: prefix.to_owned(), notice, until };
        self.watchers.extend(list.notice().map(watcher));
        let is_wanted = |key: &&str| key.starts_with(prefix) || self.breaks(Rule::ListsLiveGrants);
        let grants = rows.values().filter_map(|row| {
            let grant = row.grant.as_ref().filter(|grant| grant.until > self.now)?;
            let key = text(&*grant.key).filter(is_wanted)?.to_owned();
            let listed = Listed::new(grant.id.get(), key, &grant.holder, grant.token);
            Some(match &grant.value {
                Some(value) => listed.with_value(value.bytes()),
                None => listed,
            })
        });
        let grants = grants.collect();
        self.answers.push(Box::new(move || list.listed(grants)));
    }

    /// Handles a request about `key`.
    fn submit(
        &mut self,
        rows: &mut HashMap<K, Row<K>>,
        key: K,
        request: Request<K>,
        &Connection { timing, is_extended, .. }: &Connection<K>,
    ) {
        let Some(request) = self.submit_to_pool(rows, request, timing) else { return };
        let row = rows.entry(key.clone()).or_insert_with(Row::new);
        self.bring_up_to_date(row);
        match request {
            Request::Ask(ask) => self.ask(row, ask, timing),
            Request::Renew(renew) => self.renew(row, renew, timing, is_extended),
            Request::Release(release) => self.release(row, release),
            Request::Revoke(revoke) => self.revoke(row, revoke),
            Request::List(list) => return self.list(rows, list, timing),
            Request::Find(find) => {
                let grant = row.grant.as_ref().filter(|_| !self.breaks(Rule::FindsHolders));
                let held = grant.map(|grant| (grant.holder.clone(), grant.token));
                self.answers.push(Box::new(move || match held {
                    Some((holder, token)) => find.held(&holder, token),
                    None => find.not_held(),
                }));
            }
        }
        self.bring_up_to_date(row);
        self.serve_pool(rows, &key);
    }
}

/// Returns a key as text, if the store has text keys.
fn text(key: &dyn Any) -> Option<&str> {
    key.downcast_ref().map(String::as_str)
}

/// Returns a function that makes an [`Answer`] of a request.
fn answer<R: Send + 'static>(how: fn(R)) -> impl Fn(R) -> Answer {
    move |request| Box::new(move || how(request))
}

// ---- the store -----------------------------------------------------------------------------------------

impl<K: Key> Shared<K> {
    /// Calls a function under the lock, and then gives the answers.
    fn with<R>(&self, act: impl FnOnce(&mut Look<'_, K>, &mut HashMap<K, Row<K>>) -> R) -> R {
        let mut answers = Vec::new();
        let mut guard = self.rows.lock();
        let Rows { rows, tokens, watchers } = &mut *guard;
        let now = self.clock.now();
        let done =
            act(&mut Look { store: self, now, tokens, watchers, answers: &mut answers }, rows);
        drop(guard);
        answers.into_iter().for_each(|answer| answer());
        done
    }

    /// Returns for how long there is nothing to do.
    fn run(&self) -> Duration {
        let next = self.with(|look, rows| {
            for row in rows.values_mut() {
                look.note_silence(row);
                look.bring_up_to_date(row);
            }
            let is_stalled = |row: &Row<K>| row.grant.is_none() && !row.queue.is_empty();
            let gates = rows.iter().filter(|(_, row)| is_stalled(row)).map(|(key, _)| key.clone());
            gates.collect::<Vec<_>>().iter().for_each(|gate| look.serve_pool(rows, gate));
            let ends = rows.values().filter_map(|row| row.grant.as_ref());
            ends.map(|grant| grant.until).min().map(|until| until.saturating_sub(look.now))
        });
        next.map_or(Duration::MAX, |ticks| self.clock.rate().duration_ceil(ticks))
    }
}

impl<K: Key> Job for Shared<K> {
    fn run(&self) -> Option<Duration> {
        Some(Self::run(self))
    }
}

impl<K: Key> Drop for Shared<K> {
    fn drop(&mut self) {
        if let Some(job) = &self.job {
            job.remove();
        }
    }
}

impl<K: Key> Store<K> {
    /// Creates a store that uses the system clock.
    ///
    /// # Panics
    ///
    /// Panics if its thread cannot be spawned.
    #[must_use]
    pub fn new() -> Self {
        let shared = Arc::new_cyclic(|own: &Weak<Shared<K>>| {
            let job = SharedThread::add(own.clone()).expect("a thread looks after the store");
            Self::shared(Arc::new(StdClock::new()), TokenBase::new(), Some(job), None)
        });
        Self { shared }
    }

    /// Creates a store that uses a manual clock. Call [`run`](Self::run) after advancing it.
    ///
    /// Its tokens count from 1, so that a simulation can be replayed.
    #[must_use]
    pub fn by_hand(clock: ManualClock) -> Self {
        Self { shared: Arc::new(Self::shared(Arc::new(clock), TokenBase::ONE, None, None)) }
    }

    /// Creates a store that deliberately breaks a rule, to check that a test detects it.
    #[must_use]
    pub fn breaking(rule: Rule, clock: ManualClock) -> Self {
        Self { shared: Arc::new(Self::shared(Arc::new(clock), TokenBase::ONE, None, Some(rule))) }
    }

    fn shared(
        clock: Arc<dyn Clock>,
        base: TokenBase,
        job: Option<JobId>,
        flaw: Option<Rule>,
    ) -> Shared<K> {
        let rows = Mutex::new(Rows {
            rows: HashMap::default(),
            tokens: TokenCounter::new(base),
            watchers: Vec::new(),
        });
        Shared { clock, rows, job, flaw }
    }

    /// Returns a connection for one process.
    #[must_use]
    pub fn connect(&self, timing: Timing) -> Connection<K> {
        Connection { store: self.shared.clone(), timing, is_extended: false }
    }

    /// Ends expired grants, and passes their resources to the next waiters. Only a store with a manual clock needs
    /// this.
    pub fn run(&self) {
        self.shared.run();
    }
}

impl<K: Key> Default for Store<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Key> fmt::Debug for Store<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// The connection of one process to a [`Store`].
pub struct Connection<K: Key = String> {
    store: Arc<Shared<K>>,
    timing: Timing,
    is_extended: bool,
}

impl<K: Key> Connection<K> {
    /// Turns on what PostgreSQL offers beyond the basic rules: [pools](crate::grantor#pools), and
    /// [renewals during a grace](Renew::draining). Connections with and without them can share a store.
    #[must_use]
    pub fn extended(self) -> Self {
        Self { is_extended: true, ..self }
    }
}

impl<K: Key> Grantor<K> for Connection<K> {
    fn submit(&self, request: Request<K>) {
        let key = request.key().clone();
        self.store.with(|look, rows| look.submit(rows, key, request, self));
        if let Some(job) = &self.store.job {
            job.wake();
        }
    }

    fn timing(&self) -> Timing {
        self.timing
    }

    fn lists(&self) -> bool {
        TypeId::of::<K>() == TypeId::of::<String>()
    }

    fn pins(&self) -> bool {
        true
    }

    fn pools(&self) -> bool {
        self.is_extended && self.lists()
    }
}

impl<K: Key> fmt::Debug for Connection<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("timing", &self.timing).finish_non_exhaustive()
    }
}

impl<K> Row<K> {
    fn new() -> Self {
        Self { grant: None, queue: VecDeque::new(), taken: BTreeMap::new() }
    }
}
