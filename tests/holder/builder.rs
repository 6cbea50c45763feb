//! Building leases, and the small conveniences around them.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use leasehold::clock::{Clock, ManualClock};
use leasehold::{AcquireError, Leases};

use crate::support::erased::{AnyHash, mix};
use crate::support::{RECLAIMED, TERM, TICK, Task, World};

#[test]
fn built_leases_have_the_fast_path_and_are_swept_by_hand() {
    let clock = ManualClock::new();
    let leases = Leases::<u64>::builder().clock(clock.clone()).sweep_by_hand().build();
    assert_eq!(leases.sweep(), None);
    let _hung = leases.holder("ann", TERM).acquire(1).wait().unwrap();
    let mut waiter = Task::waiting(leases.holder("bob", TERM).acquire(1));
    let fields = "held: 1, waiting: 1, overruns: 0, closed: false, remote: false, fast_path: true";
    assert_eq!(format!("{leases:?}"), format!("Leases {{ {fields}, .. }}"));
    assert_eq!(leases.sweep(), Some(RECLAIMED + TICK));

    clock.advance(RECLAIMED + TICK);
    assert!(waiter.run().is_none());
    leases.sweep();
    assert!(waiter.run().unwrap().is_ok());
    assert!(format!("{:?}", World::shared().leases).contains("fast_path: false"));
}

#[test]
fn keys_that_overflow_the_index_use_the_given_hasher() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let counting = AnyHash::new(|key| {
        CALLS.fetch_add(1, Relaxed);
        mix(key)
    });
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::new());
    let builder = Leases::<u64>::builder().hasher(counting).clock(clock);
    let me = builder.sweep_by_hand().build().holder("ann", TERM);
    let held = Vec::from_iter((0..5_000).map(|key| me.acquire(key).wait().unwrap()));
    assert!(CALLS.load(Relaxed) >= held.len() / 500);
}

#[test]
fn a_holder_leads_back_to_its_leases() {
    let world = World::new();
    drop(world.holder("ann").leases().close());
    assert_eq!(world.holder("bob").acquire(1).wait().unwrap_err(), AcquireError::Closed);
}

#[test]
fn an_error_converts_to_io_and_back() {
    for (error, kind) in [
        (AcquireError::TimedOut, ErrorKind::TimedOut),
        (AcquireError::Held { by: None }, ErrorKind::ResourceBusy),
        (AcquireError::Closed, ErrorKind::Other),
    ] {
        let converted = io::Error::from(error.clone());
        assert_eq!((converted.kind(), converted.downcast().ok()), (kind, Some(error)));
    }
}
