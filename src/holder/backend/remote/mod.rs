//! Leases that a grantor elsewhere grants: the table of this process, behind which each lease has a grant of its own.
//!
//! # Why a table of this process
//!
//! The work renews its lease at each step, and looks at it before each write. That must not take a round trip. So the
//! lease is in a table of this process as if that had granted it, and the parts above do not know the difference:
//! steps, long calls, waits, watches and ends are the same code. Its deadline in the table is the earlier one of two
//! times:
//!
//! - the term of its work, which the work moves;
//! - the promise of the grantor, which this module moves with each renewal that was answered.
//!
//! One word in the table decides whether the lease is over. So an answer that comes too late finds it over, and does
//! not bring it back.
//!
//! # Why the queue is the grantor's
//!
//! The table could have a queue too, and ask the grantor for the first in line only. Then a process with a hundred
//! waiters would wait as long as one with a single waiter, a lease that goes on to the next waiter would keep its
//! grant, and so its token, and a request that [takes over](crate::Holder::reacquire) would have to pass two queues. So
//! each request is sent to the grantor, and gets a grant and a token of its own, also if another holder of this process
//! had the resource before. The table then only has leases that the grantor has granted, and nothing waits in it.
//!
//! If the table still has a lease on a resource that the grantor grants again, the grantor is right: the former lease
//! ends.
//!
//! # Who does what
//!
//! - `state`: all requests, grants and releases of the process, as plain data under a lock
//! - `tenure`: one request and its grant, with the rules for its end
//! - `call`: the messages of one request; `due_queue`: when to send the next one
//! - this file: the table, and the threads
//!
//! Answers arrive on the grantor's threads, and what is due is done on the thread that [renews
//! leases](crate::holder::time::renewal_thread). Neither runs code of the user's: wakers and reports of ends run on the thread that sweeps
//! the table, so that one that blocks costs no other holder its lease.
//!
//! The grantor is called when no lock is held, as it may answer at once.

mod call;
mod due_queue;
mod state;
mod tenure;

use core::future::Future;
use core::hash::BuildHasher;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use std::io;
use std::task::Wake;

use self::call::{RemoteCall, SendContext, TimingTicks};
use self::state::{Change, Effects, Found, RemoteState, end};
use self::tenure::{RemoteTenure, Stage};
use super::{
    AnyTable, BaseTable, QueuePlace, RemoteTable, RenewalTimer, Request, Turn, acquire_error,
};
use crate::clock::Clock;
use crate::engine::inspect::{LeaseInfo, Revoke};
use crate::engine::state::Engine;
use crate::error::{Held, Lost as TableLost, RenewError, TryAcquireError};
use crate::grantor::message::{Answer, Client, Message};
use crate::grantor::{Grantor, RequestId};
use crate::holder::error::{AcquireError, Cause, RevokeError, Unreachable};
use crate::holder::reply::Reply;
use crate::holder::state::LeasesState;
use crate::holder::time::reminder::Reminder;
use crate::id::{HolderId, Token};
use crate::monitor::stats::Stats;
use crate::store::handle::{Handle, Valid};
use crate::store::key::Key;
use crate::sync::Lock;
use crate::sync::std_arc::{Arc, Weak};
use crate::sync::std_once::OnceLock;
use crate::sync::wakers::wake_all;
use crate::table::lease_table::LeaseTable;

/// A table whose leases are granted elsewhere.
pub(crate) struct Remote<K: Key, S, C> {
    local: Arc<Engine<K, S, C>>,
    grantor: Box<dyn Grantor<K>>,
    timing: TimingTicks,
    own: Weak<Self>,
    leases: OnceLock<Weak<LeasesState<K>>>,
    state: Lock<RemoteState<K>>,
    /// When [`run`](Self::run) is called next.
    next_run: Lock<Reminder<u64, RenewalTimer>>,
}

/// Returns the state of `Leases` that a grantor grants, with a table of this process for what it has granted.
pub(crate) fn leases_state<K: Key, S, C>(
    table: &LeaseTable<K, S, C>,
    grantor: Box<dyn Grantor<K>>,
) -> Arc<LeasesState<K>>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    let local = table.engine().clone();
    local.stripes.start_measuring(local.rate);
    let timing = TimingTicks::new(grantor.timing(), local.rate);
    let remote = Arc::new_cyclic(|own| Remote {
        state: Lock::new(RemoteState::new(local.rate)),
        local,
        grantor,
        timing,
        own: own.clone(),
        leases: OnceLock::new(),
        next_run: Lock::new(Reminder::default()),
    });
    let leases = LeasesState::new(remote.clone());
    let _ = remote.leases.set(Arc::downgrade(&leases));
    leases
}

// ---- changes of the state, and their effects ---------------------------------------------------------

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    /// Returns what messages are made with at present.
    fn ctx(&self) -> SendContext<K> {
        SendContext { client: self.own.clone(), now: self.local.clock.now(), timing: self.timing }
    }

    /// Changes the state under its lock, and then performs the effects.
    fn update(&self, change: impl FnOnce(&mut RemoteState<K>, &SendContext<K>) -> Effects<K>) {
        let ctx = self.ctx();
        let mut state = self.state.lock();
        let mut effects = change(&mut state, &ctx);
        if !state.settling.is_empty() && state.is_settled() {
            effects.wakers.extend(state.settling.take());
        }
        let next = state.next();
        drop(state);
        self.perform(effects);
        if let Some(next) = next {
            self.run_at(next);
        }
    }

    /// Changes the leases in the table, wakes tasks, and sends messages.
    fn perform(&self, effects: Effects<K>) {
        let Effects { changes, requests, wakers, notices, dropped } = effects;
        for (grant, change) in changes {
            // A lease that is over by now stays so.
            match change {
                Change::Extend { until, ahead } => {
                    let _ = self.local.renew_until(grant, until, None, ahead);
                }
                Change::Revoke(until) => self.local.revoke_grant(grant, until),
                Change::End => {
                    let _ = self.local.release_slow(grant, None);
                }
            }
        }
        wakers.into_iter().for_each(|waker| self.wake(waker));
        for id in notices {
            self.wake(Waker::from(Arc::new(EndNotice { id, leases: self.leases.get().cloned() })));
        }
        drop(dropped);
        requests.into_iter().for_each(|request| self.grantor.submit(request));
    }

    /// Wakes a task on the thread that sweeps the table. If there is none, this thread wakes it.
    fn wake(&self, waker: Waker) {
        let sweeper = &self.local.sweeper_thread;
        if sweeper.is_started() && !sweeper.is_by_hand() {
            self.local.timers.set(0, waker);
        } else {
            wake_all(vec![waker]);
        }
    }

    /// Sets a timer that calls [`run`](Self::run) at a tick, or before.
    fn run_at(&self, tick: u64) {
        let mut next_run = self.next_run.lock();
        if next_run.timer().is_some_and(|renewal| !renewal.will_fire()) {
            next_run.clear();
        }
        let Some(reserved) = next_run.reserve(tick) else { return };
        drop(next_run);
        let ticks = tick.saturating_sub(self.local.clock.now());
        let renewal = self.local.renew_after(ticks, Waker::from(Arc::new(Run(self.own.clone()))));
        let unneeded = self.next_run.lock().keep(reserved, renewal);
        if let Some(renewal) = unneeded {
            self.local.cancel_renewal(renewal);
        }
    }

    /// Sends the messages that are due, and ends the leases that are over.
    fn run(&self) {
        self.next_run.lock().clear();
        self.update(RemoteState::run);
    }
}

/// Calls [`Remote::run`] when it is woken.
struct Run<K: Key, S, C>(Weak<Remote<K, S, C>>);

impl<K: Key, S, C> Wake for Run<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn wake(self: Arc<Self>) {
        if let Some(remote) = self.0.upgrade() {
            remote.run();
        }
    }
}

/// Notifies a holder that its lease was revoked or is over, when it is woken.
struct EndNotice<K: Key> {
    id: HolderId,
    leases: Option<Weak<LeasesState<K>>>,
}

impl<K: Key> Wake for EndNotice<K> {
    fn wake(self: Arc<Self>) {
        let leases = self.leases.as_ref().and_then(Weak::upgrade);
        let tenure = leases.and_then(|leases| leases.tenure(self.id));
        if let Some(tenure) = tenure.filter(|tenure| tenure.granted().is_some()) {
            // If it is over, this ends the tenure, and wakes the futures that wait for its end.
            if tenure.left().is_ok() {
                // It is being revoked, and ends earlier.
                tenure.report_end();
            }
        }
    }
}

impl<K: Key, S, C> Client<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn now(&self) -> u64 {
        self.local.clock.now()
    }

    fn receive(&self, message: &Message<K>, answer: Answer) {
        self.update(|state, ctx| state.receive(message, answer, ctx));
    }

    fn renew_now(&self, message: &Message<K>) {
        self.update(|state, ctx| state.renew_now(message, ctx));
    }
}

// ---- requests ----------------------------------------------------------------------------------------

impl<K: Key, S, C> Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    /// Puts a grant into the table of this process, as a lease. `None`: it is over already, and the request must be
    /// sent again.
    fn begin(&self, id: HolderId) -> Result<Option<Handle<K>>, AcquireError> {
        let mut strangers = 0;
        loop {
            let now = self.local.clock.now();
            let state = self.state.lock();
            let tenure = state.tenures.get(&id).filter(|tenure| !tenure.is_over(now));
            let Some((tenure, Stage::Granted(token))) =
                tenure.map(|tenure| (tenure, &tenure.stage))
            else {
                drop(state);
                self.release_tenure(id);
                return Ok(None);
            };
            let (key, token, margin) = (tenure.call.key.clone(), *token, tenure.margin);
            drop(state);
            // For its holder the lease is not valid before `hold` makes it longer: this thread may be suspended here
            // until the promise is over.
            let term = self.local.rate.duration_ceil(margin.max(1));
            match self.local.acquire(&*key, id, term, |handle| handle) {
                Ok(handle) => {
                    self.hold(id, token, &handle);
                    return Ok(Some(handle.with_token(token)));
                }
                Err(TryAcquireError::Held(held))
                    if held.holder.is_some_and(|it| self.is_newer(it, token)) =>
                {
                    // Another request took the resource over before this one had its lease.
                    self.release_tenure(id);
                    return Ok(None);
                }
                Err(TryAcquireError::Held(held))
                    if held.holder.is_some_and(|it| self.displace(it)) =>
                {
                    // The thread of that request may not have noted yet that the table has the lease.
                    let is_same = |found: &LeaseInfo| found.token == held.token;
                    let _ = self.local.revoke_if(&*key, Revoke::Now, is_same);
                }
                // A release has come in between, at most once.
                Err(TryAcquireError::Held(_)) if strangers == 0 => strangers += 1,
                Err(refusal) => {
                    self.release_tenure(id);
                    return Err(match refusal {
                        TryAcquireError::Held(_) => AcquireError::Failed(
                            "the table of this process has leases of its own: give the grantor another one".into(),
                        ),
                        refusal => acquire_error(refusal),
                    });
                }
            }
        }
    }

    /// Records that the table has the lease, and brings it up to date with answers that came meanwhile.
    fn hold(&self, id: HolderId, token: Token, handle: &Handle<K>) {
        let grant = handle.local_id();
        self.update(|state, ctx| state.hold(id, (token, grant), ctx));
    }

    /// Returns whether the grantor has granted a request its lease after the one with a token.
    fn is_newer(&self, id: HolderId, token: Token) -> bool {
        let state = self.state.lock();
        let stage = state.tenures.get(&id).map(|tenure| &tenure.stage);
        matches!(stage, Some(Stage::Granted(own) | Stage::Held(own, _)) if *own > token)
    }

    /// Ends the lease of a request whose resource the grantor has granted again. `false`: there is no such request.
    fn displace(&self, former: HolderId) -> bool {
        let mut is_held = false;
        self.update(|state, ctx| {
            let mut effects = Effects::new();
            if let Some(tenure) = state.tenures.get_mut(&former) {
                is_held = matches!(tenure.stage, Stage::Granted(_) | Stage::Held(..));
                end(tenure, Cause::Taken, ctx.now, &mut effects);
            }
            effects
        });
        if is_held {
            Arc::new(EndNotice { id: former, leases: self.leases.get().cloned() }).wake();
        }
        is_held
    }

    /// Removes a request, and releases its grant at the grantor.
    fn release_tenure(&self, id: HolderId) {
        self.update(|state, ctx| {
            let mut effects = Effects::new();
            state.release(id, ctx, &mut effects);
            effects
        });
    }

    /// Asks the grantor which holder has a resource, and returns a future for the answer. With a grace, this also
    /// revokes the lease: [`RemoteState::question`] explains the tokens.
    fn question(
        &self,
        key: K,
        grace: Option<Duration>,
        tokens: (Option<Token>, Option<Token>),
    ) -> Answered<K, S, C> {
        if !self.local.sweeper_thread.is_started() {
            // If there is no thread for the waker, it is called by the grantor's.
            let _ = self.local.ensure_sweeper();
        }
        let call = RemoteCall::new(Arc::new(key), None);
        let id = call.id;
        self.update(|state, ctx| state.question(call, grace, tokens, ctx));
        let remote = self.own.upgrade().expect("it was called by a reference");
        Answered { remote, id }
    }
}

/// Waits for the answer to a question.
struct Answered<K: Key, S, C> {
    remote: Arc<Remote<K, S, C>>,
    id: RequestId,
}

impl<K: Key, S, C> Future for Answered<K, S, C> {
    type Output = Found;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Found> {
        let waker = cx.waker().clone();
        let mut state = self.remote.state.lock();
        let (found, replaced) = state.poll_answer(self.id, waker);
        drop(state);
        drop(replaced);
        found.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<K: Key, S, C> Drop for Answered<K, S, C> {
    fn drop(&mut self) {
        let mut state = self.remote.state.lock();
        let dropped = state.abandon(self.id);
        drop(state);
        drop(dropped);
    }
}

/// Waits until the grantor has confirmed all releases.
struct Settled<K: Key, S, C> {
    remote: Arc<Remote<K, S, C>>,
    /// The index of its waker, which is woken when all releases are confirmed.
    waker_index: Option<usize>,
}

impl<K: Key, S, C> Future for Settled<K, S, C> {
    type Output = Result<(), Unreachable>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let waker = cx.waker().clone();
        let mut state = this.remote.state.lock();
        let is_settled = state.is_settled();
        let unused = if is_settled {
            state.settling.leave(&mut this.waker_index)
        } else {
            state.settling.keep(&mut this.waker_index, waker)
        };
        let has_lost_release = state.has_lost_release;
        drop(state);
        drop(unused);
        match (is_settled, has_lost_release) {
            (false, _) => Poll::Pending,
            (true, true) => Poll::Ready(Err(Unreachable)),
            (true, false) => Poll::Ready(Ok(())),
        }
    }
}

impl<K: Key, S, C> Drop for Settled<K, S, C> {
    fn drop(&mut self) {
        let mut state = self.remote.state.lock();
        let waker = state.settling.leave(&mut self.waker_index);
        drop(state);
        drop(waker);
    }
}

impl<K: Key, S, C> RemoteTable<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn owner(&self, key: K) -> Reply<Result<Option<Arc<str>>, Unreachable>> {
        let answered = self.question(key, None, (None, None));
        Reply::new(async {
            match answered.await {
                Found::HeldBy(holder) => Ok(Some(holder)),
                Found::NotHeld | Found::Over => Ok(None),
                Found::Unreachable => Err(Unreachable),
            }
        })
    }

    fn revoke(
        &self,
        key: K,
        token: Option<Token>,
        grace: Duration,
    ) -> Reply<Result<(), RevokeError>> {
        let answered = self.question(key, Some(grace), (None, token));
        Reply::new(async {
            match answered.await {
                Found::Over | Found::HeldBy(_) => Ok(()),
                Found::NotHeld => Err(RevokeError::NotHeld),
                Found::Unreachable => Err(RevokeError::Unreachable),
            }
        })
    }

    fn settled(&self) -> Reply<Result<(), Unreachable>> {
        let remote = self.own.upgrade().expect("it was called by a reference");
        // What was lost before is over by now.
        remote.state.lock().has_lost_release = false;
        Reply::new(Settled { remote, waker_index: None })
    }

    fn unanswered(&self) -> u64 {
        self.state.lock().unanswered
    }
}

// ---- the table ---------------------------------------------------------------------------------------

impl<K: Key, S, C> AnyTable<K> for Remote<K, S, C>
where
    S: BuildHasher + Send + Sync + 'static,
    C: Clock,
{
    fn base(&self) -> &dyn BaseTable<K> {
        &*self.local
    }

    fn remote(&self) -> Option<&dyn RemoteTable<K>> {
        Some(self)
    }

    fn cause(&self, lease: &Handle<K>, lost: TableLost) -> Cause {
        let state = self.state.lock();
        let tenure = state.tenures.get(&lease.holder());
        tenure.map_or_else(|| self.local.cause(lease, lost), RemoteTenure::cause)
    }

    fn start_sweeper(self: Arc<Self>) -> io::Result<()> {
        self.local.ensure_sweeper()
    }

    /// Grants nothing: that takes an answer of the grantor.
    fn try_acquire(&self, _: &K, _: HolderId, _: Duration) -> Result<Handle<K>, TryAcquireError> {
        let token = Token::new(1).expect("not 0");
        Err(TryAcquireError::Held(Held {
            holder: None,
            token,
            retry_after: Duration::ZERO,
            waiters: 0,
        }))
    }

    fn ask(&self, request: Request<'_, K>, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        // It is not allowed here either, and the grantor need not be asked to find that out.
        let term = self.local.term_ticks(request.term).map_err(acquire_error)?;
        let tenure = RemoteTenure {
            call: RemoteCall::new(Arc::new(request.key.clone()), Some(request.id)),
            holder: request.holder.clone(),
            queues: request.queues,
            takes_over: request.takes_over,
            stage: Stage::Asked,
            waker: None,
            term,
            margin: request.margin,
            began: 0,
            work_until: 0,
            promised_until: 0,
            is_revoked: false,
            over: None,
            is_released: false,
        };
        let mut refused = None;
        self.update(|state, ctx| {
            // `close` may have refused already what was in the state.
            if self.local.is_closed() {
                refused = Some(tenure);
                return Effects::new();
            }
            state.ask(request.id, tenure, ctx)
        });
        if refused.is_some() {
            return Err(AcquireError::Closed);
        }
        self.turn(QueuePlace::Remote(request.id), waker)
    }

    fn turn(&self, place: QueuePlace, waker: &Waker) -> Result<Turn<K>, AcquireError> {
        let QueuePlace::Remote(id) = place else { unreachable!("nothing waits in the table") };
        let waker = waker.clone();
        let mut state = self.state.lock();
        let Some(tenure) = state.tenures.get_mut(&id) else { return Ok(Turn::Again) };
        match &tenure.stage {
            Stage::Asked => {
                let replaced = tenure.waker.replace(waker);
                drop(state);
                drop(replaced);
                Ok(Turn::Waits(place))
            }
            Stage::Refused(error) => {
                let error = error.clone();
                drop(state);
                self.release_tenure(id);
                Err(error)
            }
            Stage::Granted(_) | Stage::Held(..) => {
                drop(state);
                Ok(self.begin(id)?.map_or(Turn::Again, Turn::Granted))
            }
        }
    }

    fn leave(&self, place: QueuePlace) -> Option<Handle<K>> {
        let QueuePlace::Remote(id) = place else { unreachable!("nothing waits in the table") };
        let state = self.state.lock();
        let is_granted = matches!(state.tenures.get(&id)?.stage, Stage::Granted(_));
        drop(state);
        if is_granted {
            return self.begin(id).ok().flatten();
        }
        self.release_tenure(id);
        None
    }

    fn valid_for(&self, lease: &Handle<K>) -> u64 {
        self.local.valid_for(lease)
    }

    fn renewable_for(&self, lease: &Handle<K>) -> u64 {
        self.local.renewable_for(lease)
    }

    fn excludes_for(&self, lease: &Handle<K>) -> u64 {
        let ctx = self.ctx();
        let state = self.state.lock();
        let tenure = state.tenures.get(&lease.holder()).filter(|tenure| !tenure.is_released);
        tenure.map_or(0, |tenure| tenure.free_at(&ctx).saturating_sub(ctx.now))
    }

    fn check(&self, lease: &Handle<K>, ahead: u64) -> Result<Valid, TableLost> {
        self.local.check_ahead(lease.local_id(), Some(lease), ahead)
    }

    fn began(&self, lease: &Handle<K>, _: u64) -> Option<u64> {
        self.state.lock().tenures.get(&lease.holder()).map(|tenure| tenure.began)
    }

    fn renew(&self, lease: &Handle<K>, term: Duration, ahead: u64) -> Result<(), RenewError> {
        let now = self.local.clock.now();
        let until = now.saturating_add(self.local.renewal_ticks_at_most(term)?);
        let mut state = self.state.lock();
        let tenure = state.tenures.get_mut(&lease.holder());
        let until = tenure.map_or(now, |tenure| {
            if !tenure.is_over(now) && !tenure.is_revoked {
                tenure.work_until = tenure.work_until.max(until);
            }
            tenure.deadline()
        });
        drop(state);
        // Past its end, this says why.
        self.local.renew_until(lease.local_id(), until, Some(lease), ahead)
    }

    fn release(&self, lease: &Handle<K>) {
        let grant = lease.local_id();
        // Lost already: then there is nothing to release.
        let _ = self.local.release_slow(grant, None);
        self.update(|state, ctx| {
            let mut effects = Effects::new();
            // The id may belong to another request by now.
            if state.has(lease.holder(), grant) {
                state.release(lease.holder(), ctx, &mut effects);
            }
            effects
        });
    }

    /// Asks the grantor to revoke the lease. The holder learns of it by the grantor's notice.
    fn revoke_own(&self, lease: &Handle<K>, key: &K, grace: Duration) -> bool {
        drop(self.question(key.clone(), Some(grace), (Some(lease.token()), None)));
        false
    }

    fn stats(&self) -> Stats {
        self.local.read_stats()
    }

    fn close(&self) {
        self.local.close();
        self.update(|state, _| state.close());
    }
}
