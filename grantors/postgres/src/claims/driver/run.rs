//! The loop of the claim connection: wait for work, send one statement, distribute the response.

use std::hash::{BuildHasher, RandomState};
use std::mem::take;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use leasehold::claims::NextError;
use leasehold::grantor::{Request, Timing};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout, timeout_at};

use super::asks::Backlog;
use super::calls::{Calls, SLOWEST_LINK};
use super::exchange::{Effect, Exchange, Executor, Response};
use super::handle::{Handle, ItemGrantor, State};
use super::load::load;
use super::session::Session;
use super::updates::Update;
use crate::claims::error::EndError;
use crate::claims::item::Outcome;
use crate::claims::options::MAX_BATCH;
use crate::driver::exchange::{Failure, Setting, shielded, sweep};
use crate::error::ConnectError;
use crate::link::{Address, News};

/// The first polling interval. It is short because a push that crosses a request finds nobody to notify.
const FIRST_POLL: Duration = Duration::from_millis(20);
/// The time between two sweeps for rows that crashed clients have left behind.
const SWEEP: Duration = Duration::from_secs(600);
/// The least to which the number of items per statement shrinks on a slow server.
const MIN_BATCH: usize = 50;
/// The most text that one statement transfers in each direction.
const MAX_BYTES: usize = 256 * 1024;

pub(crate) struct Driver {
    handle: Arc<Handle>,
    session: Session,
    executor: Executor,
    /// Identifies this driver across reconnects.
    process: i64,
    /// The first 88 bits of the ids of the last statement's claims. It starts at random and counts up.
    prefix: u128,
    /// The prefix of the first statement that may have claimed items without a response.
    unanswered: Option<u128>,
    /// The database may list this driver among those to notify.
    is_waiting: bool,
    /// How many claims and how many updates the next statement has at most.
    limit: usize,
    poll_interval: Duration,
    poll_at: Instant,
    sweep_at: Instant,
    /// Since when no statement has succeeded.
    failing_since: Option<Instant>,
    /// The position up to which ends of claims have been sent.
    flushed: watch::Sender<u64>,
}

impl Driver {
    /// Connects. The caller then has to [run](Self::run) the driver on the same runtime.
    pub(crate) async fn start(
        address: Address,
        space: String,
        timing: Timing,
    ) -> Result<(ItemGrantor, Self), ConnectError> {
        let (sender, news) = unbounded_channel();
        let link = address.open((0, None), &sender, |news| news).await?;
        let ((calls, incoming), (flushed, barrier)) = (unbounded_channel(), watch::channel(0));
        let handle = Arc::new(Handle {
            schema: address.schema.clone(),
            space,
            timing,
            state: Mutex::default(),
            changed: Notify::new(),
            calls,
            reads: Arc::default(),
            writes: Arc::default(),
            runtime: tokio::runtime::Handle::current(),
        });
        handle.lock(|state| state.is_migrated = link.installed.is_current());
        let [process, low] = [0, 1].map(|n| RandomState::new().hash_one((n, std::process::id())));
        let unheard = Session::new(address.fork(), timing, unbounded_channel().0, None);
        tokio::spawn(Calls::new(timing).run(unheard, incoming, barrier));
        tokio::spawn(listen(handle.clone(), news, process));
        let driver = Self {
            handle: handle.clone(),
            session: Session::new(address, timing, sender, Some(link)),
            executor: Executor::default(),
            process: process as i64,
            prefix: (u128::from(process) << 64 | u128::from(low)) >> 41,
            unanswered: None,
            is_waiting: false,
            limit: MAX_BATCH,
            poll_interval: FIRST_POLL,
            poll_at: Instant::now(),
            sweep_at: Instant::now() + SWEEP,
            failing_since: None,
            flushed,
        };
        Ok((ItemGrantor(handle), driver))
    }

    /// Serves the queue until it is dropped, and then for up to one promise while anything is left to send.
    pub(crate) async fn run(mut self) {
        let (handle, mut dropped) = (self.handle.clone(), None);
        loop {
            let (send_at, expiry, is_dropped) = handle.lock(|state| self.schedule(state));
            let now = Instant::now();
            if is_dropped {
                let is_idle = send_at.is_none() && Arc::strong_count(&handle.reads) == 1;
                let is_late = now - *dropped.get_or_insert(now) > handle.timing.promise();
                if is_late || is_idle && handle.is_settled() {
                    return;
                }
            }
            if send_at.is_none() {
                self.failing_since = None;
            }
            if now >= self.sweep_at {
                self.sweep().await;
            } else if send_at.is_some_and(|at| at <= now) {
                self.exchange().await;
            } else {
                let times = [send_at, expiry, is_dropped.then(|| now + FIRST_POLL)];
                let until = times.into_iter().flatten().fold(self.sweep_at, Instant::min);
                let _ = timeout_at(until.into(), handle.changed.notified()).await;
            }
        }
    }

    /// Gives back uncollected items. Returns when a statement is due, when to do this again, and whether to stop.
    fn schedule(&mut self, state: &mut State) -> (Option<Instant>, Option<Instant>, bool) {
        let mut patience = self.handle.timing.keeps() / 4;
        if state.is_closed {
            patience = Duration::ZERO;
            state.asks.fail(|_, _| Some(NextError::Closed));
        }
        let (items, expiry) = state.asks.expire(patience);
        state.give_back(items);
        state.is_in_flight = self.unanswered.is_some();
        let (now, has_asks) = (Instant::now(), state.asks.queued().next().is_some());
        if take(&mut state.must_poll) {
            (self.poll_at, self.poll_interval) = (now, FIRST_POLL);
        }
        // A driver that is listed without a waiting worker would swallow notifications.
        let must_clean_up = self.unanswered.is_some() || self.is_waiting && !has_asks;
        let times =
            [state.updates.next(), has_asks.then_some(self.poll_at), must_clean_up.then_some(now)];
        (times.into_iter().flatten().min(), expiry, state.is_dropped)
    }

    async fn exchange(&mut self) {
        let (handle, timing) = (self.handle.clone(), self.handle.timing);
        self.failing_since.get_or_insert_with(Instant::now);
        let link = match self.session.link().await {
            Ok(link) => link,
            Err(error) => return self.fail_asks(&error.to_string(), error.is_temporary()),
        };
        self.prefix += 1;
        let budget = (timing.attempt().as_secs_f64() * SLOWEST_LINK) as usize;
        let budget = budget.min(self.limit * 256).clamp(1, MAX_BYTES);
        let (exchange, covered) = handle.lock(|state| {
            (state.is_in_flight, state.is_migrated) = (true, link.installed.is_current());
            let (updates, covered) = state.updates.take(self.limit, budget);
            let waits = state.asks.queued().any(|wish| wish.waits);
            let checks_empty =
                state.asks.queued().any(|wish| wish.until_empty) && !handle.has_writes();
            // Claim no more while the updates of earlier claims are piling up.
            let is_behind = updates.len() == self.limit;
            let asks = if is_behind { Vec::new() } else { state.asks.send(self.limit, budget) };
            let Self { prefix, unanswered, is_waiting: was_waiting, .. } = *self;
            (
                Exchange {
                    updates,
                    asks,
                    prefix,
                    unanswered,
                    budget,
                    waits,
                    was_waiting,
                    checks_empty,
                },
                covered,
            )
        });
        // Nobody announces that the queue has become empty.
        let is_notified = link.is_notified && link.installed.is_current() && !exchange.checks_empty;
        let longest = if is_notified { timing.promise() / 10 } else { timing.promise() / 50 };
        let setting =
            Setting { schema: &handle.schema, space: &handle.space, timing, process: self.process };
        let began = Instant::now();
        match timeout(timing.attempt(), exchange.send(&mut self.executor, link, setting)).await {
            Ok(Ok(response)) if response.is_locked => {
                handle.lock(|state| {
                    exchange.updates.into_iter().for_each(|it| state.updates.retry(it));
                });
                self.fail_asks("an earlier statement is still running", true);
                sleep(FIRST_POLL).await;
            }
            Ok(Ok(response)) => {
                if began.elapsed() < timing.attempt() / 3 {
                    self.limit = (self.limit * 2).min(MAX_BATCH);
                }
                self.poll_interval = self.poll_interval.min(longest);
                self.distribute(exchange, response);
                self.flushed.send_modify(|flushed| *flushed = covered.max(*flushed));
            }
            Ok(Err(failure)) => self.recover(exchange, failure).await,
            Err(_) => self.recover(exchange, Failure::Lost("a statement timed out".into())).await,
        }
    }

    /// Hands the parts of a response to those who wait for them.
    fn distribute(&mut self, exchange: Exchange, response: Response) {
        let Response { effects, batches, backlog, next_due, burials, valid_until, .. } = response;
        (self.unanswered, self.failing_since, self.poll_at) = (None, None, Instant::now());
        self.is_waiting = exchange.waits && backlog != Backlog::Unknown;
        if backlog != Backlog::Unknown {
            self.poll_at += next_due.map_or(self.poll_interval, |due| due.min(self.poll_interval));
            self.poll_interval *= 2;
        }
        for (update, effect) in exchange.updates.into_iter().zip(effects) {
            shielded(|| self.confirm(update, effect, valid_until));
        }
        self.handle.lock(|state| {
            state.updates.metrics.dead_letters += burials;
            for ((ticket, _), batch) in exchange.asks.into_iter().zip(batches) {
                if batch.missing_bytes > 0 {
                    state.asks.mark_loading(ticket);
                    tokio::spawn(load(self.handle.clone(), ticket, batch));
                } else if !batch.items.is_empty() {
                    state.asks.deliver(ticket, batch.items);
                }
            }
            state.asks.conclude(backlog);
        });
    }

    /// Reports the effect of an update to the metrics, the lease and the caller, in that order.
    fn confirm(&self, update: Update, effect: Effect, valid_until: Duration) {
        let (item, outcome) = (&update.item, update.outcome());
        let result = match (effect, &outcome) {
            (Effect::Busy, _) => return self.handle.lock(|state| state.updates.retry(update)),
            (Effect::Over, _) => item.result_if_gone(),
            (Effect::Applied | Effect::Buried, Some(_)) => Ok(()),
            (Effect::Applied | Effect::Buried, None) => {
                item.extend(valid_until);
                if let Some(Request::Renew(renew)) = update.request {
                    renew.kept(self.handle.timing.keeps());
                }
                return;
            }
        };
        let applied = match effect {
            Effect::Over if item.may_be_finished() => Some(Outcome::Finished),
            _ => outcome.filter(|_| result.is_ok()),
        };
        if let Some(outcome) = applied.filter(|_| !item.is_resolved()) {
            let is_buried = effect == Effect::Buried;
            self.handle.lock(|state| state.updates.record(item.key(), &outcome, is_buried));
        }
        match update.request {
            Some(Request::Renew(renew)) => renew.over(),
            Some(Request::Release(release)) => release.released(),
            _ => {}
        }
        item.resolve(result);
    }

    /// Handles a statement that has failed, or whose response is lost.
    async fn recover(&mut self, exchange: Exchange, failure: Failure) {
        let Exchange { updates, asks, waits, .. } = exchange;
        let (reason, pause) = match failure {
            Failure::Value(reason) | Failure::Refused(reason) => {
                log::warn!("PostgreSQL rejects the requests of a job queue: {reason}");
                (self.unanswered, self.is_waiting) = (None, false);
                // The schema may have changed. A new connection checks it, and the leases repeat their requests.
                self.session.lose(&reason);
                self.fail_asks(&format!("PostgreSQL rejected the request: {reason}"), false);
                self.flushed.send_replace(self.handle.lock(|state| state.updates.last_end));
                for update in updates.iter().filter(|update| update.outcome().is_some()) {
                    shielded(|| update.item.resolve(Err(EndError::Failed(reason.clone()))));
                }
                return sleep(FIRST_POLL).await;
            }
            Failure::Temporary(reason) => {
                log::warn!("a job queue retries its requests: {reason}");
                (reason, self.handle.timing.attempt() / 8)
            }
            Failure::Lost(reason) => {
                self.session.lose(&reason);
                let ends = updates.iter().filter(|update| update.outcome().is_some());
                ends.for_each(|update| update.item.mark_in_doubt());
                (reason, Duration::ZERO)
            }
        };
        if !asks.is_empty() {
            self.unanswered.get_or_insert(self.prefix);
        }
        self.is_waiting |= waits;
        // The server or the link may be too slow for so many.
        let size = updates.len().max(asks.iter().map(|(_, wish)| wish.max).sum());
        self.limit = (size / 4).max(MIN_BATCH);
        self.handle
            .lock(|state| updates.into_iter().for_each(|update| state.updates.retry(update)));
        self.fail_asks(&reason, true);
        sleep(pause).await;
    }

    /// Fails the requests for items. A temporary error fails only those that do not wait, and only if it persists.
    fn fail_asks(&mut self, reason: &str, is_temporary: bool) {
        let patience = self.handle.timing.attempt() * self.handle.timing.attempts();
        let persists = self.failing_since.is_some_and(|since| since.elapsed() >= patience);
        let error = NextError::Failed(reason.into());
        self.poll_at = Instant::now();
        self.handle.lock(|state| {
            state
                .asks
                .fail(|wish, _| (!is_temporary || persists && !wish.waits).then(|| error.clone()));
        });
    }

    async fn sweep(&mut self) {
        self.sweep_at = Instant::now() + SWEEP;
        let (schema, attempt) = (&self.handle.schema, self.handle.timing.attempt());
        let Ok(link) = self.session.link().await else { return };
        if timeout(attempt, sweep(&link.client, schema, attempt / 8)).await.is_err() {
            self.session.lose("a statement timed out");
        }
    }
}

/// Makes the driver poll when it is notified, or may have missed a notification.
async fn listen(handle: Arc<Handle>, mut news: UnboundedReceiver<News>, process: u64) {
    let own = format!("{process:032x}");
    while let Some(news) = news.recv().await {
        if !matches!(news, News::Notification(id) if id.replace('-', "") != own) {
            handle.submit(|state| state.must_poll = true);
        }
    }
}
