//! tokio's types behind the interface of ours. Each key has an instance of its own.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::{Mutex, RwLock, Semaphore, mpsc};
use tokio::time::timeout;

use crate::stalled::queues::{Held, OnDrop, Queue, for_each_key};
use crate::support::Task;

/// Returns a queue whose requests await `acquire` on the instance of their key, under tokio's `timeout`.
fn peer<T: Clone + 'static, G: 'static, F: Future<Output = G> + 'static>(
    make: fn() -> T,
    acquire: fn(T) -> F,
) -> Queue {
    let instance_of = for_each_key(move |_| make());
    Queue::new(drop, move |ask| {
        let request = acquire(instance_of(ask.key));
        Task::new(async move {
            let guard = match ask.timeout {
                Some(limit) => timeout(limit, request).await.ok()?,
                None => request.await,
            };
            Some(Box::new(guard) as Held)
        })
    })
}

pub(super) fn mutex() -> Queue {
    peer(Arc::<Mutex<()>>::default, Mutex::lock_owned)
}

pub(super) fn rw_lock() -> Queue {
    peer(Arc::<RwLock<()>>::default, RwLock::write_owned)
}

pub(super) fn semaphore() -> Queue {
    peer(|| Arc::new(Semaphore::new(2)), Semaphore::acquire_owned).with_slots(2)
}

/// The resource is the room for one message.
pub(super) fn channel() -> Queue {
    let make = || {
        let (sender, receiver) = mpsc::channel::<()>(1);
        (sender, Rc::new(RefCell::new(receiver)))
    };
    peer(make, |(sender, receiver)| async move {
        sender.send(()).await.unwrap();
        OnDrop(Some(move || receiver.borrow_mut().try_recv().unwrap()))
    })
}
