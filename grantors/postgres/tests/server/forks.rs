//! A forked child has none of its parent's leases and claims, and cannot end them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use leasehold::{Cause, Leases};
use leasehold_postgres::claims::EndError;

use crate::processes::{Process, role};
use crate::support::{LONG, server, to};

const TEST: &str = "forks::a_child_has_no_lease_or_claim_and_its_exit_ends_none";

fn hold_and_fork(port: u16) {
    let leases: Leases = to(port, LONG).name_space("forks").wait().unwrap();
    let queue = pollster::block_on(to(port, LONG).name_space("forks").claims()).unwrap();
    let lease = leases.holder("ann", LONG).acquire("report").wait().unwrap();
    queue.push("job", "item").wait().unwrap();
    let claim = pollster::block_on(queue.worker("ann", LONG).next()).unwrap();

    // SAFETY: the child takes no lock that the threads of the drivers share with it, and does not return.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "no child process");
    if child == 0 {
        let done = catch_unwind(AssertUnwindSafe(|| {
            assert_eq!(lease.check().unwrap_err().cause, Cause::Unreachable);
            assert_eq!(claim.check().unwrap_err().cause, Cause::Unreachable);
            assert!(matches!(claim.finish().wait(), Err(EndError::Lost(_))));
            drop((lease, leases));
        }));
        std::process::exit(i32::from(done.is_err()));
    }
    let mut status = 0;
    // SAFETY: the child belongs to this function, which waits for it once.
    assert_eq!(unsafe { libc::waitpid(child, &raw mut status, 0) }, child);
    assert_eq!(status, 0);
    assert_eq!(leases.owner("report").wait().unwrap().as_deref(), Some("ann"));
    assert!(lease.check().is_ok());
    claim.finish().wait().unwrap();
}

/// The fork is in a process of its own, where no other test can hold a lock.
#[test]
fn a_child_has_no_lease_or_claim_and_its_exit_ends_none() {
    match role() {
        Some(port) => hold_and_fork(port.parse().unwrap()),
        None => Process::start(TEST, &server().port().to_string()).join(),
    }
}
