//! Messages that are dropped or arrive in the wrong order. They must cost little time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::clock::ManualClock;
use leasehold::grantor::{Grantor, Request, Timing};
use leasehold::table::LeaseTable;
use leasehold::testing::cluster::{Cluster, Process};
use leasehold::testing::faults::Trouble;
use leasehold::testing::store::{Connection, Store};
use leasehold::{AcquireError, Cause, Leases, Token};

use crate::support::Task;
use crate::support::erased::{AnyHash, on_clock};
use crate::support::keys::{Census, Odd, Op, meanwhile};

const TERM: Duration = Duration::from_secs(60);

fn timing() -> Timing {
    Timing::new(Duration::from_secs(10)).unwrap()
}

/// A grantor that drops as many requests as a test wants.
struct Drops {
    connection: Connection<u64>,
    left: Arc<AtomicUsize>,
}

impl Grantor<u64> for Drops {
    fn submit(&self, request: Request<u64>) {
        let fewer = |left: usize| left.checked_sub(1);
        let dropped = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, fewer);
        if dropped.is_err() {
            self.connection.submit(request);
        }
    }

    fn timing(&self) -> Timing {
        self.connection.timing()
    }
}

fn is_free(process: &Process<u64>) -> bool {
    process.leases().holder("a stranger", TERM).acquire(1).if_free().wait().is_ok()
}

#[test]
fn a_request_that_was_dropped_is_repeated_soon() {
    let (clock, left) = (ManualClock::new(), Arc::new(AtomicUsize::new(0)));
    let store = Store::by_hand(clock.clone());
    let (connections, drops) = (store.clone(), left.clone());
    let connect =
        move |timing| Drops { connection: connections.connect(timing), left: drops.clone() };
    let cluster = Cluster::of(connect, move || store.run(), clock, timing(), 1);
    let (here, there) = (cluster.process(), cluster.process());
    left.store(1, Ordering::Relaxed);
    let request = here.leases().holder("ann", TERM).acquire(1);
    let lease = cluster.wait(request, timing().attempt() / 2).expect("it was repeated").unwrap();
    left.store(1, Ordering::Relaxed);
    drop(lease); // The release is dropped.
    cluster.pass(timing().attempt() / 2);
    assert!(is_free(&there), "it was repeated");
    assert_eq!(here.leases().unanswered(), 1, "the request that waits need not be answered");
    here.faults().set(Trouble::none().repeat(100));
    left.store(2, Ordering::Relaxed);
    let mut twice = Task::new(here.leases().holder("ann", TERM).acquire(2));
    let _ = twice.poll();
    assert_eq!(left.load(Ordering::Relaxed), 0, "it has arrived twice");
}

#[test]
fn a_request_that_arrives_after_its_release_is_given_back() {
    for seed in 0..100 {
        let cluster = Cluster::<u64>::new(timing(), seed);
        let (here, there) = (cluster.process(), cluster.process());
        here.faults().set(Trouble::none().delay(timing().attempt() / 2));
        let mut request = Box::pin(here.leases().holder("ann", TERM).acquire(1));
        assert!(cluster.wait(&mut request, Duration::ZERO).is_none());
        drop(request);
        cluster.pass(timing().attempt() * 2);
        assert!(is_free(&there), "seed {seed}");
    }
}

#[test]
fn a_reply_that_is_dropped_while_the_grantor_is_silent_leaves_no_waker_behind() {
    let cluster = Cluster::<u64>::new(timing(), 1);
    let process = cluster.process();
    let lease = process.leases().holder("ann", TERM).acquire(1).wait().unwrap();
    process.faults().set(Trouble::blocked()); // The release does not arrive.
    drop(lease);
    let closed = Task::waiting(process.leases().close());
    assert_eq!(closed.cancel(), 0);
    let mut closed = Task::waiting(process.leases().close());
    process.faults().set(Trouble::none()); // The release arrives.
    assert_eq!(closed.run(), Some(Ok(())));
}

#[test]
fn a_paused_process_loses_its_resource_when_the_promise_is_over() {
    let cluster = Cluster::<u64>::new(timing(), 1);
    let (here, there) = (cluster.process(), cluster.process());
    let lease = here.leases().holder("ann", TERM).acquire(1).wait().unwrap();
    here.pause();
    cluster.pass(timing().promise() * 11 / 10);
    assert!(is_free(&there));
    here.resume();
    assert!(lease.check().is_err());
}

#[test]
fn one_holder_can_be_cut_off() {
    let cluster = Cluster::<u64>::new(timing(), 1);
    let process = cluster.process();
    let ask = |name: &str, key: u64| Box::pin(process.leases().holder(name, TERM).acquire(key));
    process.faults().set_for("ann", Some(Trouble::blocked()));
    let (mut ann, bob) = (ask("ann", 1), ask("bob", 2));
    assert!(cluster.wait(&mut ann, timing().attempt()).is_none());
    assert!(cluster.wait(bob, timing().attempt()).unwrap().is_ok());
    process.faults().set_for("ann", None);
    assert!(cluster.wait(ann, timing().promise()).unwrap().is_ok());
}

#[test]
#[ignore = "slow: it needs its full size"]
fn a_large_backlog_arrives_without_overflowing_the_stack() {
    let cluster = Cluster::<u64>::new(timing(), 1);
    let (here, there) = (cluster.process(), cluster.process());
    let (ann, bob) = (here.leases().holder("ann", TERM), there.leases().holder("bob", TERM));
    let leases = Vec::from_iter((0..2_000).map(|key| ann.acquire(key).wait().unwrap()));
    here.faults().set(Trouble::blocked());
    drop(leases);
    here.faults().set(Trouble::none());
    assert!((0..2_000).all(|key| bob.acquire(key).if_free().wait().is_ok()));
}

/// A grantor that answers when the test does.
#[derive(Clone, Default)]
struct ByHand(Arc<Mutex<Vec<Request<u64>>>>);

impl Grantor<u64> for ByHand {
    fn submit(&self, request: Request<u64>) {
        self.0.lock().unwrap().push(request);
    }

    fn timing(&self) -> Timing {
        timing()
    }
}

#[test]
fn a_request_that_is_queued_after_its_release_is_withdrawn_again() {
    let (clock, grantor) = (ManualClock::new(), ByHand::default());
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_table(grantor.clone(), table.clone());
    let next = || grantor.0.lock().unwrap().pop();
    drop(Task::waiting(leases.holder("ann", TERM).acquire(1)));
    let Some(Request::Release(release)) = next() else { panic!("it is withdrawn") };
    let Some(Request::Ask(late)) = next() else { panic!("it asks first") };
    release.released();

    late.queued();
    assert!(next().is_none(), "`queued` must not call the grantor");
    clock.advance(timing().attempt() / 2);
    while table.sweep(100).unwrap().more {}
    let Some(Request::Release(release)) = next() else { panic!("it stays queued") };
    assert_eq!(release.id(), late.id());
}

#[test]
fn a_grant_that_arrives_a_promise_after_the_cancellation_is_released() {
    let (clock, grantor) = (ManualClock::new(), ByHand::default());
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_table(grantor.clone(), table.clone());
    let next = || grantor.0.lock().unwrap().pop();
    drop(Task::waiting(leases.holder("ann", TERM).acquire(1)));
    let Some(Request::Release(_unanswered)) = next() else { panic!("it is withdrawn") };
    let Some(Request::Ask(late)) = next() else { panic!("it asks first") };

    clock.advance(timing().promise() * 11 / 10);
    late.granted(Token::new(1).unwrap(), timing().keeps());
    clock.advance(timing().attempt() / 2);
    while table.sweep(100).unwrap().more {}
    assert!(matches!(next(), Some(Request::Release(_))), "the grant stays");
}

type Interlude = Box<dyn FnOnce() + Send>;

/// A grantor whose caller is preempted before its next message arrives. The interlude runs meanwhile.
#[derive(Clone, Default)]
struct Preempted(ByHand, Arc<Mutex<Option<Interlude>>>);

impl Grantor<u64> for Preempted {
    fn submit(&self, request: Request<u64>) {
        let interlude = self.1.lock().unwrap().take();
        if let Some(interlude) = interlude {
            interlude();
        }
        self.0.submit(request);
    }

    fn timing(&self) -> Timing {
        timing()
    }
}

#[test]
fn a_repeated_request_that_its_release_overtakes_is_released_again() {
    let (clock, grantor) = (ManualClock::new(), Preempted::default());
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_table(grantor.clone(), table.clone());
    let mut request = leases.holder("ann", TERM).acquire(1);
    drop(Task::waiting(&mut request));
    let repeat = || {
        clock.advance(timing().promise() * 11 / 10);
        while table.sweep(100).unwrap().more {}
    };
    repeat();
    // Without the leases, nothing can react to a response.
    *grantor.1.lock().unwrap() = Some(Box::new(|| drop((request, leases))));
    repeat();

    let sent = grantor.0.0.lock().unwrap().split_off(0);
    let is_release = |request| matches!(request, &Request::Release(_));
    assert_eq!(Vec::from_iter(sent.iter().map(is_release)), [false, false, true, false, true]);
    assert!(sent.iter().all(|request| request.id() == sent[0].id()));
}

#[test]
fn the_release_that_has_overtaken_a_request_does_not_confirm_its_end() {
    let (clock, grantor) = (ManualClock::new(), Preempted::default());
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_table(grantor.clone(), table.clone());
    let mut request = leases.holder("ann", TERM).acquire(1);
    drop(Task::waiting(&mut request));
    let pass = |time| {
        clock.advance(time);
        while table.sweep(100).unwrap().more {}
    };
    let stall = clock.clone();
    *grantor.1.lock().unwrap() = Some(Box::new(move || {
        drop(request);
        stall.advance(timing().promise() * 2);
    }));
    pass(timing().promise() * 11 / 10);

    let sent = grantor.0.0.lock().unwrap().split_off(0);
    let Ok([_, Request::Release(early), _, Request::Release(last)]) = <[_; 4]>::try_from(sent)
    else {
        panic!("a release follows each request")
    };
    early.released();
    let mut closed = Task::waiting(leases.close());
    drop(last);
    pass(timing().attempt() / 2);
    let again = grantor.0.0.lock().unwrap().pop();
    let Some(Request::Release(again)) = again else { panic!("a lost release is repeated") };
    again.released();
    pass(timing().attempt() / 2);
    assert_eq!(closed.run(), Some(Ok(())));
}

#[test]
fn a_grantor_may_refuse_a_request_for_good_and_take_a_grant_back() {
    let (clock, grantor) = (ManualClock::new(), ByHand::default());
    let table = LeaseTable::<u64>::builder().clock(clock.clone()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_table(grantor.clone(), table.clone());
    let ann = leases.holder("ann", TERM);
    let next = || grantor.0.lock().unwrap().pop().expect("a message was sent");
    let mut request = Task::waiting(ann.acquire(1));
    let Request::Ask(ask) = next() else { panic!("it asks first") };
    ask.failed("no such resource");
    let refused = request.run().expect("it was woken").unwrap_err();
    assert_eq!(refused, AcquireError::Failed("no such resource".into()));

    let mut request = Task::waiting(ann.acquire(1));
    let Request::Ask(ask) = next() else { panic!("it asks again") };
    ask.granted(Token::new(7).unwrap(), timing().keeps());
    let lease = request.run().unwrap().unwrap();
    clock.advance(timing().keeps() / 2);
    while table.sweep(100).unwrap().more {}
    let Request::Renew(renew) = next() else { panic!("a renewal is due") };
    renew.over();
    assert_eq!(lease.check().unwrap_err().cause, Cause::Revoked);
}

#[test]
fn the_capacity_of_the_table_bounds_the_valid_leases() {
    let (clock, table) = (ManualClock::new(), LeaseTable::builder().max_capacity(2));
    let table = table.clock(clock.clone()).sweep_by_hand().build().unwrap();
    let store = leasehold::testing::store::Store::by_hand(clock);
    let ann = Leases::<u64>::with_table(store.connect(timing()), table).holder("ann", TERM);
    let [first, _second] = [1, 2].map(|key| ann.acquire(key).wait().unwrap());
    let error = ann.acquire(3).wait().unwrap_err().to_string();
    assert!(error.contains("max_capacity"), "{error}");
    drop(first);
    assert!(ann.acquire(3).if_free().wait().is_ok());
}

/// Returns leases whose keys all have one hash. Hashing the key 0 panics.
fn with_colliding_keys(grantor: &ByHand) -> Leases<u64> {
    let hasher = AnyHash::new(|key| {
        assert_ne!(key, 0);
        0
    });
    let table = on_clock(ManualClock::new()).hasher(hasher).sweep_by_hand().build().unwrap();
    Leases::with_table(grantor.clone(), table)
}

#[test]
fn a_grant_is_released_if_its_key_panics_while_it_is_collected() {
    let grantor = ByHand::default();
    let leases = with_colliding_keys(&grantor);
    let next = || grantor.0.lock().unwrap().pop();
    let mut request = Task::waiting(leases.holder("ann", TERM).acquire(0));
    let Some(Request::Ask(ask)) = next() else { panic!("it asks") };
    ask.granted(Token::new(7).unwrap(), timing().keeps());
    assert!(catch_unwind(AssertUnwindSafe(|| request.run())).is_err());
    assert!(matches!(next(), Some(Request::Release(_))));
    assert_eq!(leases.stats().held, 0);
}

/// The grantor sends no notice here, and the former holder hangs.
#[test]
fn a_key_that_is_granted_again_ends_and_releases_the_former_lease_of_the_process() {
    let grantor = ByHand::default();
    let leases = with_colliding_keys(&grantor);
    let (ann, mut ends) = (leases.holder("ann", TERM), leases.ends());
    let next = || grantor.0.lock().unwrap().pop().expect("a message was sent");
    let [former, other, later] = [(1, 7), (2, 8), (1, 9)].map(|(key, token)| {
        let mut request = Task::waiting(ann.reacquire(key));
        let Request::Ask(ask) = next() else { panic!("it asks") };
        ask.granted(Token::new(token).unwrap(), timing().keeps());
        request.run().unwrap().unwrap()
    });
    let end = ends.try_recv().expect("it is reported before the later grant");
    assert_eq!((end.token, end.cause), (former.token(), Cause::Taken));
    assert!(other.check().is_ok() && later.check().is_ok());
    drop((other, later));
    for _ in 0..3 {
        let Request::Release(release) = next() else { panic!("each grant is released") };
        release.released();
    }
    assert_eq!(Task::new(leases.close()).poll(), Some(Ok(())));
}

/// Grants each request at once, with a token that counts the grants of its key.
#[derive(Default)]
struct CountsPerKey(Mutex<[u64; 2]>);

impl Grantor<Odd> for CountsPerKey {
    fn submit(&self, request: Request<Odd>) {
        match request {
            Request::Ask(ask) => {
                let mut counts = self.0.lock().unwrap();
                let count = &mut counts[ask.key().id as usize];
                *count += 1;
                let token = Token::new(*count).unwrap();
                drop(counts);
                ask.granted(token, timing().keeps());
            }
            Request::Release(release) => release.released(),
            _ => panic!("no time passes"),
        }
    }

    fn timing(&self) -> Timing {
        timing()
    }
}

/// The takeover stalls once it has found the former lease. That lease's id then gets another key, with the same token.
#[test]
fn a_stalled_takeover_leaves_the_lease_on_another_key_alone() {
    let census = Census::new();
    let table = LeaseTable::builder().clock(ManualClock::new()).sweep_by_hand().build().unwrap();
    let leases = Leases::with_table(CountsPerKey::default(), table);
    let ann = leases.holder("ann", TERM);
    let former = ann.acquire(Odd::new(0, &census)).wait().unwrap();
    let other_key = Odd::new(1, &census);
    let other = Arc::new(Mutex::new(None));
    let result = other.clone();
    meanwhile(Op::Eq, move || {
        drop(former);
        *result.lock().unwrap() = Some(ann.acquire(other_key).wait().unwrap());
    });
    let later = leases.holder("ann", TERM).reacquire(Odd::new(0, &census)).wait().unwrap();
    let other = other.lock().unwrap().take().expect("the takeover has compared the keys");
    assert!(other.check().is_ok(), "{:?}", other.check());
    assert!(later.check().is_ok());
}
