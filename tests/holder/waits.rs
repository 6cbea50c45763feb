//! Long calls, and work that waits for events, whether distant deadlines or timers keep their leases.

use std::cell::{Cell, RefCell};
use std::future::{Future, pending, poll_fn, ready};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold::{Cause, Lost};

use super::in_each_world;
use crate::support::{LIMIT, RECLAIMED, TERM, TICK, Task};

#[test]
fn a_long_call_keeps_its_lease_until_the_limit() {
    in_each_world(|world| {
        let mut lease = world.acquire("ann", 1);
        lease.renew_for(TERM * 5).unwrap();
        world.pass(TERM * 5);
        assert!(lease.check().is_ok());
        // If it hangs, others are granted the resource within 1.25 terms from the limit.
        world.pass(RECLAIMED + TICK);
        assert!(lease.check().is_err() && world.is_free(1));
    });
}

#[test]
fn the_next_renewal_ends_those_in_the_background() {
    in_each_world(|world| {
        let mut lease = world.acquire("ann", 1);
        lease.renew_for(Duration::MAX).unwrap();
        world.pass(TERM * 10);
        lease.renew().unwrap();
        world.pass(TERM);
        assert!(lease.check().is_ok());
        world.pass(LIMIT - TERM);
        assert_eq!(lease.check().unwrap_err().cause, Cause::Expired);
    });
}

#[test]
fn an_event_that_is_there_already_is_taken_at_once() {
    in_each_world(|world| {
        let mut lease = world.acquire("ann", 1);
        assert_eq!(Task::new(lease.renew_until(ready(7))).poll(), Some(Ok(7)));
        world.jump(LIMIT);
        assert!(matches!(Task::new(lease.renew_until(ready(7))).poll(), Some(Err(Lost { .. }))));
    });
}

#[test]
fn an_event_that_yields_makes_its_task_yield() {
    in_each_world(|world| {
        let mut lease = world.acquire("ann", 1);
        let watch = lease.watch();
        let mut polls = 0;
        let yields_once = poll_fn(|cx| {
            polls += 1;
            cx.waker().wake_by_ref();
            if polls == 1 { Poll::Pending } else { Poll::Ready(()) }
        });
        let task = Task::waiting(lease.renew_until(yields_once));
        assert!(task.is_woken());
        // It was woken, so it has a term to run.
        world.pass(TERM * 2);
        assert!(watch.check().is_err());
    });
}

#[test]
fn a_wait_that_is_cancelled_leaves_one_term_and_no_waker() {
    in_each_world(|world| {
        let mut lease = world.acquire("ann", 1);
        let task = Task::waiting(lease.renew_until(pending::<()>()));
        world.pass(TERM * 2);
        assert_eq!(task.cancel(), 0);
        assert!(lease.remaining() >= TERM);
        world.pass(LIMIT);
        assert!(lease.check().is_err());
    });
}

#[test]
fn a_wait_is_woken_through_the_latest_waker() {
    in_each_world(|world| {
        let ann = world.holder("ann");
        let mut lease = ann.acquire(1).wait().unwrap();
        let mut task = Task::new(lease.renew_until(pending::<()>()));
        assert!(task.poll_with(Waker::noop()).is_none() && task.poll().is_none());
        ann.end();
        assert!(task.run().is_some());
    });
}

#[test]
fn a_wait_for_a_second_lease_keeps_the_first_one() {
    in_each_world(|world| {
        let ann = world.holder("ann");
        let mut first = ann.acquire(1).wait().unwrap();
        let other = world.holder("bob").acquire(2).wait().unwrap();
        let mut task = Task::waiting(first.renew_until(ann.acquire(2)));
        let mut alive = other;
        for _ in 0..20 {
            world.pass(TERM / 2);
            alive.renew().unwrap();
        }
        drop(alive);
        let second = task.run().unwrap().unwrap().unwrap();
        drop(task);
        assert!(first.check().is_ok() && second.check().is_ok());
    });
}

#[test]
fn two_holders_that_wait_for_each_other_are_freed_by_the_end_of_a_term() {
    in_each_world(|world| {
        let (ann, bob) = (world.holder("ann"), world.holder("bob"));
        let (one, two) = (ann.acquire(1).wait().unwrap(), bob.acquire(2).wait().unwrap());
        let (mut anns, mut bobs) = (Task::waiting(ann.acquire(2)), Task::waiting(bob.acquire(1)));
        world.pass(RECLAIMED + TICK);
        assert!(anns.run().unwrap().is_ok() && bobs.run().unwrap().is_ok());
        assert!(one.check().is_err() && two.check().is_err());
    });
}

#[test]
fn a_task_that_does_not_run_after_its_event_loses_its_lease() {
    in_each_world(|world| {
        let ann = world.holder("ann");
        let mut lease = ann.acquire(1).wait().unwrap();
        let watch = lease.watch();
        let mut other = world.acquire("bob", 2);
        other.renew_for(Duration::MAX).unwrap();
        let mut task = Task::waiting(lease.renew_until(ann.acquire(2)));
        world.pass(TERM * 5);
        drop(other); // The event: the task is woken, but its runtime hangs.
        world.pass(TERM);
        assert!(watch.check().is_ok());
        world.pass(TERM);
        assert_eq!(watch.check().unwrap_err().cause, Cause::Expired);
        assert!(task.run().unwrap().is_err());
    });
}

/// An event that never comes. Like a channel of tokio, it leaves its wakers behind when it is dropped.
fn inbox(wakers: &RefCell<Vec<Waker>>) -> impl Future<Output = ()> + '_ {
    poll_fn(|cx| {
        wakers.borrow_mut().push(cx.waker().clone());
        Poll::Pending
    })
}

#[test]
fn an_event_after_the_wait_does_not_end_the_renewals_of_a_long_call() {
    in_each_world(|world| {
        let wakers = RefCell::default();
        let mut lease = world.acquire("ann", 1);
        drop(Task::waiting(lease.renew_until(inbox(&wakers))));
        lease.renew_for(TERM * 10).unwrap();
        wakers.take().into_iter().for_each(Waker::wake);
        world.pass(TERM * 9);
        assert!(lease.check().is_ok());
    });
}

#[test]
fn a_wait_that_has_moved_to_another_task_keeps_its_renewals_when_the_former_one_is_woken() {
    in_each_world(|world| {
        let wakers = RefCell::default();
        let mut lease = world.acquire("ann", 1);
        let watch = lease.watch();
        let mut task = Task::new(lease.renew_until(inbox(&wakers)));
        assert!(task.poll_with(Waker::noop()).is_none());
        let former = wakers.take();
        assert!(task.poll().is_none());
        former.into_iter().for_each(Waker::wake);
        // With a distant deadline, the wake-up reaches the present task.
        assert!(task.run().is_none());
        world.pass(TERM * 9);
        assert!(watch.check().is_ok());
    });
}

#[test]
fn a_wait_ends_when_its_event_completes_or_panics_although_its_future_is_kept() {
    in_each_world(|world| {
        for panics in [false, true] {
            let mut lease = world.acquire("ann", 1);
            let watch = lease.watch();
            let has_come = Rc::new(Cell::new(false));
            let captured = has_come.clone();
            let event = poll_fn(move |_| match captured.get() {
                false => Poll::Pending,
                true if panics => resume_unwind(Box::new(())),
                true => Poll::Ready(()),
            });
            let mut wait = pin!(lease.renew_until(event));
            let mut poll = || wait.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            assert!(poll().is_pending());

            has_come.set(true);
            assert_eq!(catch_unwind(AssertUnwindSafe(poll)).is_err(), panics);
            assert_eq!(Rc::strong_count(&has_come), 1, "the event was not dropped");
            world.pass(RECLAIMED + TICK);
            assert!(watch.check().is_err());
        }
    });
}
