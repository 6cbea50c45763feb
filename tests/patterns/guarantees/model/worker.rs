//! A task that holds a lease, and does with it what the model orders.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::patterns::guarantees::held::{Held, Local, Outcome};
use crate::support::Task;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Order {
    Renew,
    RenewFor(Duration),
    /// Receives one message in `renew_until`.
    Wait,
    CancelWait,
    /// Takes the next orders within `run`.
    EnterRun,
    LeaveRun,
}

/// A call that has returned.
#[derive(Clone, Copy, Debug)]
pub(super) enum Returned {
    Renew(Outcome),
    RenewFor(Duration, Outcome),
    Wait(Outcome),
    CancelledWait,
    Run(Outcome),
}

#[derive(Default)]
struct Shared {
    order: Cell<Option<Order>>,
    returned: RefCell<Vec<Returned>>,
    messages: Cell<u32>,
    /// Like a channel of tokio, the inbox keeps this after a wait is cancelled.
    receiver: RefCell<Option<Waker>>,
}

pub(super) struct Worker {
    task: Task<'static, ()>,
    shared: Rc<Shared>,
}

impl Worker {
    pub(super) fn new(mut lease: Box<dyn Held>) -> Self {
        let shared = Rc::new(Shared::default());
        let own = shared.clone();
        Self { task: Task::waiting(async move { serve(&mut *lease, own).await }), shared }
    }

    pub(super) fn obey(&mut self, order: Order) {
        self.shared.order.set(Some(order));
        assert!(self.task.poll().is_none() && self.shared.order.get().is_none());
    }

    pub(super) fn send_message(&self) {
        self.shared.messages.set(self.shared.messages.get() + 1);
        if let Some(receiver) = self.shared.receiver.take() {
            receiver.wake();
        }
    }

    pub(super) fn has_message(&self) -> bool {
        self.shared.messages.get() > 0
    }

    pub(super) fn is_woken(&self) -> bool {
        self.task.is_woken()
    }

    /// Polls the task for as long as it is woken, and returns the calls that have returned since the last time.
    pub(super) fn run(&mut self) -> Vec<Returned> {
        for _ in 0..10 {
            assert!(self.task.run().is_none());
        }
        assert!(!self.is_woken(), "the task spins");
        self.shared.returned.take()
    }
}

fn serve(lease: &mut dyn Held, shared: Rc<Shared>) -> Local<'_, ()> {
    Box::pin(async move {
        loop {
            // `Worker::obey` polls the task, so this needs no waker.
            let order = poll_fn(|_| shared.order.take().map_or(Poll::Pending, Poll::Ready)).await;
            let returned = match order {
                Order::Renew => Returned::Renew(lease.renew()),
                Order::RenewFor(limit) => Returned::RenewFor(limit, lease.renew_for(limit)),
                Order::Wait => wait(lease, &shared).await,
                Order::CancelWait => unreachable!("the task does not wait"),
                Order::EnterRun => {
                    let shared = shared.clone();
                    Returned::Run(lease.run(Box::new(|lease| serve(lease, shared))).await)
                }
                Order::LeaveRun => return,
            };
            shared.returned.borrow_mut().push(returned);
        }
    })
}

async fn wait(lease: &mut dyn Held, shared: &Rc<Shared>) -> Returned {
    let inbox = shared.clone();
    let mut wait = lease.renew_until(Box::pin(poll_fn(move |cx| {
        let Some(left) = inbox.messages.get().checked_sub(1) else {
            inbox.receiver.replace(Some(cx.waker().clone()));
            return Poll::Pending;
        };
        inbox.messages.set(left);
        Poll::Ready(())
    })));
    poll_fn(|cx| match shared.order.take() {
        Some(_) => Poll::Ready(Returned::CancelledWait),
        None => wait.as_mut().poll(cx).map(Returned::Wait),
    })
    .await
}
