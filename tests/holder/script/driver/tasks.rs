//! The executor: polls tasks, takes their results, and checks their order and their wake-ups.

use std::cell::RefCell;
use std::mem;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::support::Flag;
use leasehold::permits::Mode;
use leasehold::{AcquireError, Cause};

use super::super::guarantees::Who;
use super::super::held::Granted;
use super::super::{Action, Kind, Limit, Request};
use super::{Driver, Event, Job, Numbered, Output, Purpose};

impl<K: Numbered> Driver<'_, K> {
    /// Adds a task, and returns its position.
    pub(super) fn add(
        &mut self,
        purpose: Purpose,
        event: Rc<Event>,
        future: impl Future<Output = Output<K>> + 'static,
    ) -> usize {
        let (number, future, woken) = (self.log.number(), Box::pin(future), Flag::new(false));
        self.jobs.push(Job {
            number,
            purpose,
            future,
            woken,
            event,
            queued: None,
            times_out: None,
        });
        self.jobs.len() - 1
    }

    pub(super) fn spawn(
        &mut self,
        purpose: Purpose,
        future: impl Future<Output = Output<K>> + 'static,
    ) {
        let position = self.add(purpose, Rc::default(), future);
        self.poll(position);
    }

    pub(super) fn remove(&mut self, position: usize) {
        let job = self.jobs.remove(position);
        if let Purpose::RenewUntil(lease) = job.purpose {
            self.guarantees.stopping(lease, self.trial.is_none());
        }
        self.call(|| drop(job));
    }

    pub(super) fn act_on_job(&mut self, action: Action, position: usize) {
        let job = &mut self.jobs[position];
        match action {
            Action::Cancel(_) => {
                self.log.note(format_args!("task {}", job.number));
                self.remove(position);
            }
            Action::Complete(_) => {
                job.event.is_complete.set(true);
                let (waker, purpose) = (job.event.waker.take(), job.purpose);
                if let Purpose::RenewUntil(lease) = purpose {
                    self.guarantees.renewing(lease, Duration::ZERO);
                }
                self.call(|| waker.map(Waker::wake));
            }
            _ => {
                if let Action::Migrate(_) = action {
                    job.woken = Flag::new(job.woken.is_set());
                }
                self.poll(position);
            }
        }
    }

    /// Records that a wait no longer keeps its lease once its task was woken, if only by a probe.
    pub(super) fn forget_woken_waits(&mut self) {
        for job in self.jobs.iter().filter(|job| job.woken.is_set()) {
            if let Purpose::RenewUntil(lease) = job.purpose {
                self.guarantees.renewing(lease, Duration::ZERO);
            }
        }
    }

    pub(super) fn run_woken(&mut self) {
        for polls in 0.. {
            let is_due = |job: &Job<K>| !job.is_asleep();
            let Some(position) = self.jobs.iter().position(is_due) else { break };
            assert!(polls < 10_000, "a task keeps waking itself");
            self.poll(position);
        }
    }

    pub(super) fn poll(&mut self, position: usize) {
        let (poll, now) = (self.next(), self.guarantees.now);
        let job = &mut self.jobs[position];
        let (number, purpose, was_asleep) = (job.number, job.purpose, job.is_asleep());
        let (first, last) = job.queued.unwrap_or((poll, poll));
        job.queued = Some((first, if was_asleep { last } else { poll }));
        job.woken.clear();
        if let Purpose::One(_, Request(.., Limit::Timeout(limit)))
        | Purpose::All(_, Request(.., Limit::Timeout(limit))) = purpose
        {
            job.times_out.get_or_insert(now + limit);
        }
        let (waker, times_out) = (job.woken.waker(), job.times_out);
        match purpose {
            Purpose::One(who, request) => self.asking(who, request),
            Purpose::RenewUntil(lease) => self.guarantees.renewing(lease, Duration::MAX),
            _ => {}
        }

        let mut jobs = mem::take(&mut self.jobs);
        let polled =
            self.call(|| jobs[position].future.as_mut().poll(&mut Context::from_waker(&waker)));
        self.jobs = jobs;
        let output = match polled {
            None => return self.remove(position),
            Some(Poll::Ready(output)) => output,
            Some(Poll::Pending) => {
                if let Purpose::RenewUntil(lease) = purpose {
                    self.guarantees.renewed(lease);
                    self.guarantees.kept(lease, Duration::MAX);
                }
                return;
            }
        };
        self.log.note(format_args!("task {number} is ready"));
        let may_be_late = !self.is_swept || self.is_shaken || self.is_expiry_postponed(&output);
        assert!(!was_asleep || may_be_late, "task {number} was not woken");
        match (output, purpose) {
            (Output::Granted(granted), _) => {
                if let (Err(AcquireError::TimedOut), Some(limit)) = (&granted, times_out) {
                    assert!(self.guarantees.has_been(limit), "task {number} timed out early");
                }
                self.remove(position);
                return self.answered(purpose, first, granted);
            }
            (Output::Ended(cause), Purpose::End(lease)) => {
                self.log.note(format_args!("lease {lease}: {cause:?}"));
                self.guarantees.verify_cause(lease, cause);
            }
            (Output::Returned(Err(lost)), Purpose::Run(lease) | Purpose::RenewUntil(lease)) => {
                self.checked(lease, Some((Err(lost), Duration::ZERO)));
            }
            (Output::Reply(text), _) => self.log.note(text),
            _ => {}
        }
        self.remove(position);
    }

    /// Returns whether a task has found an expiry whose timer a step back of the clock may have postponed.
    ///
    /// A call can find a lease expired before the sweep does, which is final. A timer then wakes the lease's watchers. If the
    /// clock steps back first, that timer is not due until the clock has returned.
    fn is_expiry_postponed(&self, output: &Output<K>) -> bool {
        let cause = match output {
            Output::Ended(cause) => *cause,
            Output::Returned(Err(lost)) => lost.cause,
            _ => return false,
        };
        cause == Cause::Expired && self.guarantees.now < self.unswept_peak
    }

    /// Records what a request may do when it is polled.
    pub(super) fn asking(&mut self, asker: Who, Request(_, key, kind, _): Request) {
        if kind == Kind::Reacquire {
            self.guarantees.threaten(Cause::Taken, |grant, who| {
                (grant.key, grant.mode, who.name) == (key, Mode::Plain, asker.name)
            });
        }
    }

    /// Takes the result of a request whose first poll had the number `arrival`.
    pub(super) fn answered(&mut self, purpose: Purpose, arrival: usize, granted: Granted<K>) {
        let (Purpose::One(who, request) | Purpose::All(who, request)) = purpose else {
            unreachable!()
        };
        let leases = match granted {
            Ok(leases) => leases,
            Err(error) => return self.log.note(format_args!("{error:?}")),
        };
        for held in leases {
            let (key, token) = (held.as_lease().key().number(), held.as_lease().token().get());
            let lease = self.guarantees.granted(who, key, held.mode(), token);
            if arrival < self.revoked {
                self.guarantees.inherit_revocation(lease);
            }
            self.log.note(format_args!("lease {lease}: {key} {:?}", held.mode()));
            self.leases.push((lease, Rc::new(RefCell::new(held))));
        }
        // A waiter that was woken may have had its turn.
        let Request(_, key, kind, _) = request;
        if matches!(purpose, Purpose::One(..)) && kind != Kind::Reacquire && !self.is_shaken {
            for job in self.jobs.iter().filter(|job| job.is_asleep()) {
                if let (Purpose::One(_, other), Some((_, queued))) = (job.purpose, job.queued) {
                    let is_rival = (other.1, other.2.resource()) == (key, kind.resource());
                    assert!(!is_rival || queued > arrival, "task {} was passed over", job.number);
                }
            }
        }
    }

    /// Checks, after a sweep, that a task has been woken if its wait must be over.
    pub(super) fn assert_has_reason_to_sleep(&self, job: &Job<K>) {
        let has_reason = match job.purpose {
            _ if !job.is_asleep() => true,
            _ if job.times_out.is_some_and(|limit| self.guarantees.now > limit) => false,
            Purpose::One(_, Request(_, key, kind, _)) => {
                let may_hold = |other: &Job<K>| match other.purpose {
                    Purpose::One(_, it) => it.1 == key && other.woken.is_set(),
                    Purpose::All(_, it) => it.1 >> key & 1 == 1,
                    _ => false,
                };
                !self.is_closed
                    && (self.guarantees.may_block(key, kind) || self.jobs.iter().any(may_hold))
            }
            Purpose::End(lease) | Purpose::Run(lease) => !self.guarantees.has_ended(lease),
            _ => true,
        };
        assert!(has_reason, "task {} still sleeps: {:?}", job.number, job.purpose);
    }
}
