//! The actions that call `Leases`, a holder or a lease, or move the clock.

use std::fmt::Debug;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use crate::support::TICK;
use crate::support::keys::planned_panic;
use crate::support::schedules::forget;
use leasehold::permits::Mode;
use leasehold::{Cause, Leases};

use super::super::held::{self, Held, with_lease};
use super::super::{Action, KEYS, Limit, Request};
use super::{Driver, Event, Numbered, Output, Purpose};

impl<K: Numbered> Driver<'_, K> {
    pub(super) fn request(&mut self, action: Action) {
        match action {
            Action::Ask(request) | Action::Prepare(request) => {
                let Request(name, key, kind, limit) = request;
                let (holder, who) = &self.holders[name];
                if let Some(asking) = self.call(|| held::ask(holder, self.key(key), kind, limit)) {
                    let future = async { Output::Granted(asking.await) };
                    let position = self.add(Purpose::One(*who, request), Rc::default(), future);
                    if let Action::Ask(_) = action {
                        self.poll(position);
                    }
                }
            }
            Action::Block(request @ Request(name, key, kind, limit)) => {
                let limit = match limit {
                    Limit::Unlimited => Limit::Timeout(TICK),
                    Limit::IfFree => limit,
                    Limit::Timeout(_) => Limit::Timeout(Duration::ZERO),
                    Limit::MaxWaiters(_) => Limit::MaxWaiters(0),
                };
                let who = self.holders[name].1;
                self.asking(who, request);
                let holder = &self.holders[name].0;
                if let Some(granted) = self.call(|| held::block(holder, self.key(key), kind, limit))
                {
                    self.answered(Purpose::One(who, request), usize::MAX, granted);
                }
            }
            Action::AskAll(request @ Request(name, bits, kind, limit)) => {
                let keys = (0..KEYS).rev().filter(|key| bits >> key & 1 == 1);
                let keys = keys.map(self.make_key).collect();
                let (holder, who) = &self.holders[name];
                if let Some(asking) = self.call(|| held::ask_all(holder, keys, kind, limit)) {
                    self.spawn(Purpose::All(*who, request), async {
                        Output::Granted(asking.await)
                    });
                }
            }
            _ => unreachable!(),
        }
    }

    #[expect(
        clippy::await_holding_refcell_ref,
        reason = "no action selects a lease that a task has"
    )]
    pub(super) fn act_on_lease(&mut self, action: Action, position: usize) {
        let (lease, cell) = self.leases[position].clone();
        match action {
            Action::Check(_) => {
                let held = cell.borrow();
                let held = held.as_lease();
                let checked = self.call(|| (held.check().map(drop), held.remaining()));
                self.checked(lease, checked);
            }
            Action::Renew(_) | Action::RenewFor(..) => {
                let limit =
                    if let Action::RenewFor(_, limit) = action { Some(limit) } else { None };
                self.guarantees.renewing(lease, limit.unwrap_or_default());
                let renewed = self.call(|| {
                    with_lease!(&mut *cell.borrow_mut(), it => match limit {
                        Some(limit) => (it.renew_for(limit).map(drop), it.remaining()),
                        None => (it.renew().map(drop), it.remaining()),
                    })
                });
                if self.checked(lease, renewed) {
                    self.guarantees.renewed(lease);
                    limit.into_iter().for_each(|limit| self.guarantees.kept(lease, limit));
                }
            }
            Action::RenewUntil(_) | Action::Run(_) => {
                let (event, runs) = (Rc::<Event>::default(), matches!(action, Action::Run(_)));
                let purpose = if runs { Purpose::Run(lease) } else { Purpose::RenewUntil(lease) };
                let position = self.add(purpose, event.clone(), async move {
                    Output::Returned(with_lease!(&mut *cell.borrow_mut(), it => match runs {
                        true => it.run(async |_| event.wait().await).await,
                        false => it.renew_until(event.wait()).await,
                    }))
                });
                self.poll(position);
            }
            Action::Ended(_) => {
                let ended = cell.borrow().as_lease().ended();
                self.spawn(Purpose::End(lease), async { Output::Ended(ended.await) });
            }
            Action::Watch(_) => self.watches.push((lease, cell.borrow().as_lease().watch())),
            _ => {
                self.leases.remove(position);
                self.give_up(action, lease, Rc::into_inner(cell).unwrap().into_inner());
            }
        }
    }

    pub(super) fn give_up(&mut self, action: Action, lease: usize, held: Held<K>) {
        match action {
            Action::Leak(_) => {
                self.has_leaked |= self.guarantees.is_kept(lease);
                return forget(held);
            }
            Action::Release(_) => {
                let released = self.call(|| with_lease!(held, it => it.release()));
                self.checked(lease, released.map(|result| (result, Duration::ZERO)));
            }
            // No container survives a second panic in a destructor.
            Action::Unwind(_) if self.trial.is_none() => {
                _ = catch_unwind(AssertUnwindSafe(move || {
                    let _held = held;
                    planned_panic()
                }));
            }
            _ => _ = self.call(|| drop(held)),
        }
        self.guarantees.releasing(lease);
    }

    pub(super) fn act_on_watch(&mut self, action: Action, n: usize) {
        let Some(position) = n.checked_rem(self.watches.len()) else { return };
        let (lease, watch) = &self.watches[position];
        let lease = *lease;
        if let Action::CheckWatch(_) = action {
            let checked = self.call(|| (watch.check().map(drop), watch.remaining()));
            self.checked(lease, checked);
        } else if let Action::AwaitWatch(_) = action {
            let ended = watch.ended();
            self.spawn(Purpose::End(lease), async { Output::Ended(ended.await) });
        } else {
            let watch = self.watches.remove(position);
            self.call(|| drop(watch));
        }
    }

    pub(super) fn operate(&mut self, action: Action) {
        match action {
            Action::EndHolder(name) => {
                let ended = self.holders[name].1;
                self.guarantees.threaten(Cause::HolderEnded, |_, who| who == ended);
                self.call(|| self.holders[name].0.end());
            }
            Action::Restart(name) => {
                let new = self.new_holder(name);
                let old = mem::replace(&mut self.holders[name], new);
                self.call(|| drop(old));
            }
            Action::Revoke(key, grace) => {
                self.revoking(grace, |it, mode| (it, mode) == (key, Mode::Plain));
                self.send(self.key(key), |leases, key| leases.revoke(key, grace));
            }
            Action::RevokeOwners(key, grace) => {
                self.revoking(grace, |it, _| it == key);
                self.send(self.key(key), |leases, key| leases.revoke_owners(key, grace));
                self.send(self.key(key), |leases, key| leases.as_rw().revoke(key, grace));
            }
            Action::RevokeAll(grace) => {
                self.revoking(grace, |_, _| true);
                self.send((), |leases, ()| leases.revoke_all(grace));
            }
            Action::Close => {
                self.is_closed = true;
                self.send((), |leases, ()| leases.close());
            }
            Action::Owner(key) => self.send(self.key(key), |leases, key| leases.owner(key)),
            Action::Owners(key) => {
                self.send(self.key(key), |leases, key| leases.owners(key));
                self.send(self.key(key), |leases, key| leases.as_rw().owners(key));
            }
            _ => unreachable!(),
        }
    }

    pub(super) fn revoking(&mut self, grace: Duration, applies: impl Fn(u64, Mode) -> bool) {
        self.revoked = self.next();
        self.guarantees.revoking(grace, applies);
    }

    /// Sends an operator's request, and awaits the reply in a task.
    pub(super) fn send<A, F>(&mut self, argument: A, send: impl FnOnce(&Leases<K>, A) -> F)
    where
        F: Future<Output: Debug> + 'static,
    {
        if let Some(reply) = self.call(|| send(&self.subject.leases, argument)) {
            self.spawn(Purpose::Reply, async { Output::Reply(format!("{:?}", reply.await)) });
        }
    }

    pub(super) fn move_time(&mut self, action: Action) {
        match action {
            Action::Advance(time) => {
                self.subject.clock.advance(time);
                self.is_swept = false;
                self.clock_moved();
            }
            Action::StepBack(time) => {
                if !self.is_swept {
                    self.unswept_peak = self.unswept_peak.max(self.guarantees.now);
                }
                self.subject.clock.step_back(time);
                self.clock_moved();
                if self.subject.may_be_before_a_floor(self.guarantees.peak) {
                    self.log.stop_comparing();
                }
            }
            Action::Sweep => {
                self.is_swept =
                    self.call(|| self.subject.sweep()).is_some() && self.subject.can_sweep();
                if self.is_swept && !self.is_shaken {
                    self.forget_woken_waits();
                    self.guarantees.swept();
                }
            }
            Action::Pass(time) => {
                let step = TICK * u32::try_from(time.as_micros() / 8).unwrap();
                for step in [step; 7].into_iter().chain([time - step * 7]) {
                    self.act(Action::Advance(step));
                    self.act(Action::Sweep);
                }
            }
            _ => unreachable!(),
        }
    }

    pub(super) fn use_other_keys(&mut self, action: Action) {
        match action {
            Action::Hoard(name, count) => {
                for _ in 0..count {
                    let key = self.new_key();
                    let request = self.holders[name].0.acquire(self.key(key)).if_free();
                    self.hoard.extend(self.call(|| request.wait()).and_then(Result::ok));
                }
            }
            Action::DropHoard => {
                for lease in mem::take(&mut self.hoard) {
                    self.call(|| drop(lease));
                }
            }
            Action::Churn(count) => {
                for _ in 0..count {
                    let key = self.new_key();
                    let take = || self.holders[0].0.acquire(self.key(key)).if_free().wait();
                    let both = [self.call(take), self.call(take)];
                    assert!(!matches!(both, [Some(Ok(_)), Some(Ok(_))]), "granted twice");
                    both.into_iter().for_each(|lease| _ = self.call(|| drop(lease)));
                }
            }
            _ => unreachable!(),
        }
    }

    pub(super) fn new_key(&mut self) -> u64 {
        KEYS + self.next() as u64
    }
}
