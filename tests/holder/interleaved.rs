//! Calls that arrive after a lease has ended for its holder, and before the table knows.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Wake, Waker};

use leasehold::{Cause, Lease};

use crate::support::{TERM, Task, World};

struct Hook(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Wake for Hook {
    fn wake(self: Arc<Self>) {
        self.0.lock().unwrap().take().unwrap()();
    }
}

/// Runs `act`, and `hook` at the moment at which that ends the lease. Returns both results.
fn at_the_end<A, H: Send + 'static>(
    lease: &Lease<u64>,
    hook: impl FnOnce() -> H + Send + 'static,
    act: impl FnOnce() -> A,
) -> (H, A) {
    let (sender, receiver) = mpsc::channel();
    let hook = Hook(Mutex::new(Some(Box::new(move || sender.send(hook()).unwrap()))));
    let mut ended = Task::new(lease.ended());
    assert_eq!(ended.poll_with(&Arc::new(hook).into()), None);
    let acted = act();
    (receiver.try_recv().unwrap(), acted)
}

fn is_ready(future: &mut (impl Future + Unpin)) -> bool {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[test]
fn replies_wait_for_the_release_after_a_holder_has_ended() {
    let world = World::new();
    let ann = world.holder("ann");
    let lease = ann.acquire(1).wait().unwrap();
    let (mut revoked, mut closed) = (world.leases.revoke(1, TERM), world.leases.close());
    let hook = move || ([is_ready(&mut revoked), is_ready(&mut closed)], revoked, closed);
    let ((early, mut revoked, mut closed), ()) = at_the_end(&lease, hook, || ann.end());
    assert_eq!(early, [false, false]);
    assert!(is_ready(&mut revoked) && is_ready(&mut closed) && world.table.is_empty());
}

#[test]
fn closing_during_a_takeover_waits_for_the_new_lease() {
    let world = World::new();
    let (old, leases) = (world.acquire("ann", 1), world.leases.clone());
    let take_over = || world.holder("ann").reacquire(1).wait();
    let (closed, new) = at_the_end(&old, move || leases.close(), take_over);
    assert_eq!(old.check().unwrap_err().cause, Cause::Taken);
    assert!(new.as_ref().unwrap().check().unwrap() > old.token());
    let mut closed = Task::waiting(closed);
    drop(new);
    assert_eq!(closed.run(), Some(Ok(())));
}
