//! Loom models of leases that a grantor elsewhere grants: the real code, under every schedule that loom explores within
//! its bound on preemptions. Run with `RUSTFLAGS="--cfg leasehold_loom"`, in release.

use std::future::Future;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::{Grantor, Renew, Request, Timing};
use leasehold::table::LeaseTable;
use leasehold::{AcquireError, Cause, Lease, Leases, Token};
use loom::sync::atomic::{AtomicU64, Ordering::Relaxed};
use loom::thread;

use crate::support::{Identity, explore};

const PROMISE: Duration = Duration::from_millis(10);
const KEEPS: Duration = Duration::from_millis(8);
const TERM: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_micros(1);

/// A resource that is never granted.
const HELD: u64 = 2;

/// Grants at once, even a key that is held, and keeps renewals until the model answers them.
#[derive(Clone, Default)]
struct Slow(Arc<Mutex<Vec<Renew<u64>>>>, Arc<std::sync::atomic::AtomicU64>);

impl Grantor<u64> for Slow {
    fn submit(&self, request: Request<u64>) {
        match request {
            Request::Ask(ask) if *ask.key() != HELD => {
                ask.granted(Token::new(self.1.fetch_add(1, Relaxed) + 1).unwrap(), KEEPS);
            }
            Request::Renew(renew) => self.0.lock().unwrap().push(renew),
            Request::Release(release) => release.released(),
            _ => {}
        }
    }

    fn timing(&self) -> Timing {
        Timing::new(PROMISE).unwrap()
    }
}

struct World {
    clock: ManualClock,
    table: LeaseTable<u64, Identity, ManualClock>,
    leases: Leases<u64>,
    renewals: Slow,
}

impl World {
    fn new() -> Self {
        let (clock, renewals) = (ManualClock::new(), Slow::default());
        let table = LeaseTable::builder().shards(1).hasher(Identity).clock(clock.clone());
        let table = table.sweep_by_hand().build().unwrap();
        let leases = Leases::with_table(renewals.clone(), table.clone());
        Self { clock, table, leases, renewals }
    }

    /// Returns a lease whose renewal was sent at half of its time, and not answered.
    fn lease_in_renewal(&self) -> (Lease<u64>, Renew<u64>) {
        let lease = self.leases.holder("ann", TERM).acquire(1).wait().unwrap();
        (lease, self.next_renewal())
    }

    /// Lets half of the promise pass, and returns the renewal that is sent then.
    fn next_renewal(&self) -> Renew<u64> {
        self.clock.advance(KEEPS / 2);
        let _swept = self.table.sweep(1).unwrap();
        self.renewals.0.lock().unwrap().pop().expect("a renewal is due")
    }

    /// Races a response that extends the promise with a check at the tick when the former promise ends. Returns
    /// whether the lease was kept. Otherwise it has ended with `cause`, and stays so.
    fn is_kept(&self, lease: &Lease<u64>, cause: Cause, respond: impl FnOnce() + 'static) -> bool {
        self.clock.advance(KEEPS / 2 - TICK);
        // Loom does not see the clock: by this it finds that the order of the two matters.
        let order = loom::sync::Arc::new(AtomicU64::new(0));
        let first = order.clone();
        let answering = thread::spawn(move || {
            first.store(1, Relaxed);
            respond();
        });
        order.load(Relaxed);
        self.clock.advance(TICK);
        let seen = lease.check();
        answering.join().unwrap();
        assert_eq!(lease.check(), seen, "what a holder has learned stays true");
        let is_kept = seen.map_err(|lost| assert_eq!(lost.cause, cause)).is_ok();
        assert_eq!(lease.remaining(), if is_kept { KEEPS / 2 } else { Duration::ZERO });
        // The connection agrees with the holder: it renews the lease only if that was kept.
        let _swept = self.table.sweep(1).unwrap();
        assert_eq!(self.renewals.0.lock().unwrap().len(), usize::from(is_kept));
        is_kept
    }
}

/// The grantor answers a renewal as the promise runs out: the lease is longer, or it has ended and stays so.
#[test]
fn the_answer_to_a_renewal_against_the_end_of_the_promise() {
    explore(3, &["kept", "surrendered"], |outcomes| {
        let world = World::new();
        let (lease, renew) = world.lease_in_renewal();
        let is_kept = world.is_kept(&lease, Cause::Unreachable, || renew.kept(KEEPS));
        outcomes.reach(if is_kept { "kept" } else { "surrendered" });
    });
}

/// The same for a response that both revokes the lease and extends its promise. The cause tells which came first.
#[test]
fn a_revocation_against_the_end_of_the_promise() {
    explore(3, &["kept", "surrendered"], |outcomes| {
        let world = World::new();
        let (lease, renew) = world.lease_in_renewal();
        let is_kept = world.is_kept(&lease, Cause::Unreachable, || renew.draining(TERM, KEEPS));
        assert_eq!(world.leases.stats().notices, u64::from(is_kept));
        outcomes.reach(if is_kept { "kept" } else { "surrendered" });
    });
}

/// The same for a lease that is being revoked already, with a grace period that is longer than the promise.
#[test]
fn the_renewal_of_a_revoked_lease_against_the_end_of_the_promise() {
    explore(3, &["kept", "surrendered"], |outcomes| {
        let world = World::new();
        let (mut lease, renew) = world.lease_in_renewal();
        renew.draining(TERM, KEEPS);
        let renew = world.next_renewal();
        let is_kept = world.is_kept(&lease, Cause::Revoked, || renew.draining(TERM, KEEPS));
        assert_eq!(lease.renew().unwrap_err().cause, Cause::Revoked);
        outcomes.reach(if is_kept { "kept" } else { "surrendered" });
    });
}

/// Two requests of one process collect grants of the same key at once: only the later grant is valid.
#[test]
fn a_grant_against_a_later_one_of_the_same_key() {
    explore(2, &["taken over", "asked again"], |outcomes| {
        let world = World::new();
        let acquire = || {
            let holder = world.leases.holder("ann", TERM);
            move || holder.reacquire(1).wait().unwrap()
        };
        let mut leases = <[_; 2]>::from(outcomes.race_two(acquire(), acquire()));
        leases.sort_by_key(Lease::token);
        let [earlier, later] = leases;
        assert_eq!(earlier.check().unwrap_err().cause, Cause::Taken);
        assert!(later.check().is_ok());
        assert_eq!(world.leases.stats().held, 1);
        outcomes.reach(if later.token().get() == 2 { "taken over" } else { "asked again" });
    });
}

/// The work releases its lease while the answer to a renewal arrives: the resource is free, and stays so.
#[test]
fn release_against_the_answer_to_a_renewal() {
    explore(3, &["renewed before", "released before"], |outcomes| {
        let world = World::new();
        let (lease, renew) = world.lease_in_renewal();
        let (watch, own, before) = (lease.watch(), lease.watch(), lease.remaining());
        let answer = move || {
            renew.kept(KEEPS);
            own.remaining() > before
        };
        let (released, renewed) = outcomes.race_two(|| lease.release(), answer);
        assert_eq!(released, Ok(()));
        assert_eq!(watch.check().unwrap_err().cause, Cause::Released);
        assert_eq!(world.leases.stats().held, 0, "the renewal did not bring it back");
        outcomes.reach(if renewed { "renewed before" } else { "released before" });
        assert!(world.leases.holder("bob", TERM).acquire(1).wait().is_ok());
    });
}

/// A grantor that takes a grant back answers while the work releases it: there is one end.
#[test]
fn release_against_the_news_of_a_take_over() {
    explore(2, &["released", "taken"], |outcomes| {
        let world = World::new();
        let (lease, renew) = world.lease_in_renewal();
        let ended = lease.ended();
        let order = loom::sync::Arc::new(AtomicU64::new(0));
        let first = order.clone();
        let answering = thread::spawn(move || {
            first.store(1, Relaxed);
            renew.taken();
        });
        order.load(Relaxed);
        let released = lease.release();
        answering.join().unwrap();
        let cause = ended.wait();
        assert_eq!(released.err().map_or(Cause::Released, |lost| lost.cause), cause);
        assert_eq!(world.leases.stats().held, 0);
        outcomes.reach(if cause == Cause::Taken { "taken" } else { "released" });
    });
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// The leases are closed while a request is sent: it is refused, although the grantor never answers.
#[test]
fn closing_against_a_request() {
    explore(2, &["refused at once", "woken"], |outcomes| {
        let world = World::new();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut request = Box::pin(world.leases.holder("ann", TERM).acquire(HELD));
        // It does not park: loom forgets that a thread was unparked if that thread is about to take a lock.
        let asking = thread::spawn(move || {
            let polled = request.as_mut().poll(&mut Context::from_waker(&waker));
            (request, polled)
        });
        drop(world.leases.close());
        let (mut request, mut polled) = asking.join().unwrap();
        if polled.is_pending() {
            assert!(woken.0.load(Relaxed), "nothing else would wake it");
            polled = request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            outcomes.reach("woken");
        } else {
            outcomes.reach("refused at once");
        }
        assert!(matches!(polled, Poll::Ready(Err(AcquireError::Closed))));
    });
}
