//! Other key types, including keys that panic or stall.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use leasehold::{AcquireError, IntoKey, Key, Leases};

use crate::support::keys::{Census, Odd, Op, meanwhile};
use crate::support::table::table;
use crate::support::{TERM, Task};

#[test]
fn text_keys_of_any_kind_are_found_by_their_text() {
    let leases = Leases::<Arc<str>>::default();
    let ann = leases.holder("ann", TERM);
    let job: Arc<str> = "job".into();
    let lease = ann.acquire("job").wait().unwrap();
    assert!(ann.acquire(&job).if_free().wait().is_err());
    assert!(ann.acquire(job).if_free().wait().is_err());
    assert_eq!(&**lease.key(), "job");
    assert_eq!(&*IntoKey::<Box<str>>::into_key("job"), "job");
}

#[test]
fn no_ends_are_kept_for_a_reader_that_is_gone() {
    let leases = Leases::<Arc<str>>::default();
    let (ann, key) = (leases.holder("ann", TERM), Arc::<str>::from("job"));
    drop(leases.ends());
    for _ in 0..2 {
        drop(ann.acquire(key.clone()).wait().unwrap());
    }
    assert_eq!(Arc::strong_count(&key), 1);
}

#[test]
fn a_request_whose_holder_ends_while_it_is_granted_leaves_nothing_behind() {
    let (leases, key) = (Leases::<Odd>::from(table().0), Odd::new(1, &Census::new()));
    let (mut ends, ann) = (leases.ends(), leases.holder("ann", TERM));
    let same = ann.clone();
    meanwhile(Op::Hash, move || same.end());
    assert_eq!(ann.acquire(&key).wait().unwrap_err(), AcquireError::HolderEnded);
    assert!(leases.holder("bob", TERM).acquire(&key).if_free().wait().is_ok());
    drop((ann, leases));
    assert_eq!(ends.try_recv().map(|end| end.holder), Some("bob".into()));
    let over = ends.recv_timeout(Duration::ZERO).map(drop);
    assert_eq!(over, Err(leasehold::RecvTimeoutError::Closed));
}

/// Makes one operation of the keys panic during `call`, and checks that the panic reaches the caller.
fn panicking_in(census: &Census, fatal: Op, call: impl FnOnce()) {
    census.plan(move |op, _| assert_ne!(op, fatal, "planned"));
    assert!(catch_unwind(AssertUnwindSafe(call)).is_err());
    census.unplan();
}

#[test]
fn a_key_that_panics_leaves_no_request_behind() {
    let (leases, census) = (Leases::<Odd>::from(table().0), Census::new());
    let ann = leases.holder("ann", TERM);
    panicking_in(&census, Op::Hash, || drop(ann.acquire(Odd::new(1, &census)).wait()));
    let lease = ann.acquire(Odd::new(1, &census)).if_free().wait().unwrap();
    let mut closed = Task::waiting(leases.close());
    drop(lease);
    assert_eq!(closed.run(), Some(Ok(())));
}

#[test]
fn a_key_that_panics_while_its_holder_ends_keeps_no_other_lease() {
    let (leases, census) = (Leases::<Odd>::from(table().0), Census::new());
    let _ends = leases.ends(); // Each end is sent with a clone of its key.
    let (ann, bob) = (leases.holder("ann", TERM), leases.holder("bob", TERM));
    let held = [1, 2].map(|key| ann.acquire(Odd::new(key, &census)).wait().unwrap());
    panicking_in(&census, Op::Clone, || ann.end());
    for key in [1, 2] {
        assert!(bob.acquire(Odd::new(key, &census)).if_free().wait().is_ok());
    }
    drop(held);
}

/// After a run of new keys, a request expects another one and skips the search for a known key.
#[test]
fn a_known_key_is_found_after_a_run_of_new_keys() {
    fn check<K: Key>(key: impl Fn(u64) -> K) {
        let leases = Leases::<K>::from(table().0);
        let (ann, bob) = (leases.holder("ann", TERM), leases.holder("bob", TERM));
        let mut new_keys = (1..).map(&key);
        let mut use_new_keys = |count| {
            new_keys.by_ref().take(count).for_each(|key| drop(bob.acquire(key).wait().unwrap()));
        };
        let mut last = None;
        for count in [1, 10, 100, 1_000] {
            use_new_keys(count);
            let held = ann.acquire(key(0)).if_free().wait().unwrap();
            assert!(Some(held.token()) > last);
            use_new_keys(count);
            let rejected = bob.acquire(key(0)).if_free().wait().err();
            assert_eq!(rejected, Some(AcquireError::Held { by: Some("ann".into()) }));
            use_new_keys(count);
            let (mut waiter, token) = (Task::waiting(bob.acquire(key(0))), held.token());
            drop(held);
            last = Some(waiter.poll().unwrap().unwrap().token());
            assert!(last > Some(token));
        }
    }
    check(|number| number);
    check(|number| number.to_string());
}
