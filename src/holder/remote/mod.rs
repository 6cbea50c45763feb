//! Leases that a grantor elsewhere grants: the table of this process, behind which each lease has a grant of its own.
//!
//! # Why a table of this process
//!
//! The work renews its lease at each step, and looks at it before each write. That must not take a round trip. So the
//! lease is in a table of this process as if that had granted it, and the parts above do not know the difference:
//! steps, long calls, waits, watches and ends are the same code. Its deadline in the table is the earlier one of two
//! times:
//!
//! - the term of its work, which the work moves;
//! - the promise of the grantor, which this module moves with each renewal that was answered.
//!
//! One word in the table decides whether the lease is over. So an answer that comes too late finds it over, and does
//! not bring it back.
//!
//! # Why the queue is the grantor's
//!
//! The table could have a queue too, and ask the grantor for the first in line only. Then a process with a hundred
//! waiters would wait as long as one with a single waiter, a lease that goes on to the next waiter would keep its
//! grant, and so its token, and a request that [takes over](crate::Holder::reacquire) would have to pass two queues. So
//! each request is sent to the grantor, and gets a grant and a token of its own, also if another holder of this process
//! had the resource before. The table then only has leases that the grantor has granted, and nothing waits in it.
//!
//! If the table still has a lease on a resource that the grantor grants again, the grantor is right: the former lease
//! ends.
//!
//! # Who does what
//!
//! - `state`: all requests, grants and releases of the process, as plain data under a lock
//! - `tenure`: one request and its grant, with the rules for its end; `publication`: its value
//! - `call`: the messages of one request; `due_queue`: when to send the next one
//! - `driver`: changes the state and performs the effects; receives responses and timers
//! - `backend`: what `Leases` call; `host`: what that calls in turn; `connection`, `replies`: its implementation
//! - `mirror`: keeps plain leases in the table; `slots`: keeps the other kinds; `gate`: requests those
//! - `scope`: the leases of a pattern on a connection; `listing`: leases as the grantor stores them
//! - `metrics`: counts what happens to the leases
//!
//! Answers arrive on the grantor's threads, and what is due is done on the thread that [renews
//! leases](crate::sync::shared_thread). Neither runs code of the user's: wakers and reports of ends run on the thread that sweeps
//! the table, so that one that blocks costs no other holder its lease.
//!
//! The grantor is called when no lock is held, as it may answer at once.

mod backend;
mod call;
mod connection;
mod driver;
mod due_queue;
pub(super) mod gate;
pub(super) mod host;
pub(super) mod listing;
mod metrics;
mod mirror;
mod publication;
mod replies;
pub(super) mod scope;
mod slots;
mod state;
mod tenure;

pub(crate) use self::connection::leases_state;

#[cfg(all(test, not(any(leasehold_loom, leasehold_shuttle))))]
mod tests {
    use core::time::Duration;

    use crate::Leases;
    use crate::clock::{BootClock, Clock};
    use crate::grantor::Timing;
    use crate::testing::store::Store;

    #[test]
    fn remote_leases_use_the_clock_that_counts_suspension() {
        let timing = Timing::new(Duration::from_secs(10)).unwrap();
        let leases = Leases::<u64>::on(Store::new().connect(timing));
        assert!([BootClock.now(), leases.now(), BootClock.now()].is_sorted());
    }
}
