//! A thread that blocks for a task's lease. It waits outside the queue at first, where it causes no probe.

use std::future::pending;
use std::thread;

use leasehold::{AcquireError, Holder, Lease};
use support::TERM;
use support::hazards::eventually;

use super::LEASE_MODES;
use super::runtime::Load;
use super::service::Service;

const NEIGHBOURS: usize = 1_000;
const BUSY: Load = Load::Busy(TERM.checked_div(1_000).unwrap());
/// The lower one is the task's.
const KEYS: [u64; 2] = [u64::MAX - 1, u64::MAX];

/// Blocks the thread, and returns the lease on the lower key.
type Request = fn(&Holder<u64>) -> Result<Lease<u64>, AcquireError>;

const REQUESTS: [(&str, Request); 3] = [
    ("array", |me| me.acquire_array(KEYS).wait().map(|[lower, _]| lower)),
    ("exclusive_all", |me| me.as_rw().exclusive_all(KEYS).wait().map(|mut all| all.remove(0))),
    ("exclusive", |me| me.as_rw().exclusive(KEYS[0]).wait()),
];

#[test]
fn a_blocking_request_takes_a_lease_from_a_blocked_executor_but_not_from_a_busy_one() {
    for mode in LEASE_MODES {
        for (name, request) in REQUESTS {
            println!("{mode:?}, {name}");
            let mut service = Service::new(mode, NEIGHBOURS);
            let mut lease = request(&service.leases.holder("cat", TERM)).unwrap();
            let watch = lease.watch();
            let token = lease.token();
            let idle = async move { _ = lease.renew_until(pending::<()>()).await };
            service.runtime.spawn(|_| Box::pin(idle));

            let dan = service.leases.holder("dan", TERM);
            let waits = thread::spawn(move || request(&dan));
            eventually("dan queues", || {
                let holdings = service.leases.holdings();
                holdings.iter().any(|it| it.key == KEYS[0] && !it.waiting.is_empty())
            });
            // The thread tells the holder only after it has queued.
            eventually("the task is probed", || {
                service.run(BUSY, TERM / 8);
                service.runtime.queues().tasks[NEIGHBOURS].probes > 0
            });
            service.run(BUSY, TERM * 4);
            assert_eq!(service.lost(), []);
            assert!(watch.check().is_ok());
            assert!(!waits.is_finished());

            service.run(Load::Blocked, TERM * 3);
            assert!(watch.check().is_err());
            assert!(waits.join().unwrap().unwrap().token() > token);
        }
    }
}
