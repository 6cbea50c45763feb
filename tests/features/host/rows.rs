//! The types that own or use a background thread, and what is expected of each.
//!
//! The patterns, such as `Flights` and `Claims`, have no thread but those of their `Leases`.

use std::error::Error;
use std::pin::pin;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Barrier, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use leasehold::claims::Claims;
use leasehold::clock::{Clock, CoarseClock, StdClock};
use leasehold::pool::PoolError;
use leasehold::table::{HolderId, LeaseTable, Sweeper};
use leasehold::{KeyedLock, Leases, PauseMonitor, Pool, Sessions};

use super::system::{PATIENCE, threads_named, until};

pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;
/// Begins some work that needs the type's threads.
pub(super) type Instance = Box<dyn Fn() -> Outcome<Finish>>;
/// Waits for that work.
pub(super) type Finish = Box<dyn FnOnce() -> Outcome>;

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) create: fn() -> Outcome<Instance>,
    pub(super) inherited: Inherited,
    /// How many instances the parent has at a fork, and how many the child creates.
    pub(super) crowd: usize,
    /// `None` if its threads log nothing that a caller could wait for.
    pub(super) event: Option<Event>,
    pub(super) refusal: Refusal,
    /// The most threads that an idle instance keeps for itself.
    pub(super) own_threads: usize,
    /// How many wake-ups a second the settings of an idle instance require.
    pub(super) idle_wakeups: u32,
}

/// What an instance does in a child that is forked after its creation.
pub(super) enum Inherited {
    Works,
    Fails(&'static str),
    /// The table of forks in `docs/limits.md` has this text.
    Limit(&'static str),
}

/// What work does that is begun while the system refuses threads.
pub(super) enum Refusal {
    Fails,
    /// The call has no error to return.
    Panics,
    /// It finishes once the system allows threads again.
    Resumes,
    /// The same, for a thread that the sweeper starts.
    ResumesBesideTheSweeper,
}

pub(super) struct Event {
    /// Returns or exits as soon as the program can know of the event.
    pub(super) cause: fn(),
    /// The end of its line, which has the target and the message.
    pub(super) line: &'static str,
}

pub(super) const SHORT: Duration = Duration::from_millis(20);
pub(super) const EXPIRED: &str = "leasehold::holder::state::tenure::trace: a lease expired";

const fn row(name: &'static str, create: fn() -> Outcome<Instance>) -> Row {
    Row {
        name,
        create,
        inherited: Inherited::Works,
        crowd: 1,
        event: None,
        refusal: Refusal::Fails,
        own_threads: 0,
        idle_wakeups: 0,
    }
}

pub(super) const ROWS: &[Row] = &[
    Row {
        event: Some(Event { cause: || succeed(Leases::default()), line: EXPIRED }),
        ..row("shared sweeper", || Ok(expiry(Leases::default())))
    },
    Row {
        event: Some(Event { cause: || succeed(with_own_sweeper().unwrap()), line: EXPIRED }),
        own_threads: 1,
        ..row("own sweeper", || with_own_sweeper().map(expiry))
    },
    row("background renewal", background_renewal),
    Row { inherited: Inherited::Limit("A subscription"), ..row("subscription", subscription) },
    Row { refusal: Refusal::Resumes, ..row("sessions", || Ok(received(Sessions::new()))) },
    Row {
        refusal: Refusal::Resumes,
        ..row("sessions on a given clock", || Ok(received(Sessions::with_clock(StdClock::new()))))
    },
    Row {
        inherited: Inherited::Limit("`Sessions` on tokio's clock"),
        refusal: Refusal::Resumes,
        ..row("sessions on tokio's clock", || Ok(received(Sessions::on_tokio())))
    },
    Row { refusal: Refusal::ResumesBesideTheSweeper, ..row("destructors", destructors) },
    Row { refusal: Refusal::Panics, ..row("lock timeout", lock_timeout) },
    Row {
        refusal: Refusal::Panics,
        inherited: Inherited::Limit("A lock with `warn_after`"),
        event: Some(Event {
            cause: abort_in_a_report,
            line: "leasehold::patterns::lock::report: a key has been locked for too long",
        }),
        // Ten scans, each of which wakes the sweeper and a reporter.
        idle_wakeups: 20,
        ..row("lock reports", lock_reports)
    },
    Row {
        inherited: Inherited::Fails("shut down"),
        // Enough threads that those of the child meet any trace of the parent's sleeping ones.
        crowd: 16,
        event: Some(Event {
            cause: hang_a_closure,
            line: "leasehold::patterns::pool::task: the pool has given up on a closure",
        }),
        own_threads: 1 + WORKERS,
        ..row("pool", pool)
    },
    Row {
        inherited: Inherited::Limit("A runner"),
        event: Some(Event { cause: || hang_a_job(|| std::process::exit(0)), line: EXPIRED }),
        own_threads: 2,
        ..row("runner", runner)
    },
    Row {
        inherited: Inherited::Limit("`CoarseClock`"),
        own_threads: 1,
        idle_wakeups: 50,
        ..row("clock", clock)
    },
    Row {
        inherited: Inherited::Limit("`PauseMonitor`"),
        own_threads: 1,
        idle_wakeups: 100,
        ..row("pauses", pauses)
    },
];

fn instance<F>(begin: impl Fn() -> Outcome<F> + 'static) -> Instance
where
    F: FnOnce() -> Outcome + 'static,
{
    Box::new(move || Ok(Box::new(begin()?)))
}

/// Waits for a key whose lease is never released.
fn expiry(leases: Leases<u64>) -> Instance {
    instance(move || {
        let holder = leases.holder("ann", SHORT);
        let stuck = holder.acquire(1).wait()?;
        let next = leases.holder("bob", SHORT);
        Ok(move || {
            drop(next.acquire(1).wait()?);
            drop(stuck);
            Ok(())
        })
    })
}

pub(super) fn with_own_sweeper() -> Outcome<Leases<u64>> {
    Ok(Leases::from(LeaseTable::builder().sweeper(Sweeper::new()).build()?))
}

/// Exits when the sweeper has woken the waiter for an expired lease, and is then preempted.
fn succeed(leases: Leases<u64>) {
    struct Preempted(Sender<()>);
    impl Wake for Preempted {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(());
            thread::sleep(SHORT);
        }
    }
    let (wake, woken) = channel();
    let waker = Waker::from(Arc::new(Preempted(wake)));
    let holders = [leases.holder("ann", 5 * SHORT), leases.holder("bob", PATIENCE)];
    let _stuck = holders[0].acquire(1).wait().unwrap();
    let mut request = pin!(holders[1].acquire(1).into_future());
    while request.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        woken.recv().unwrap();
    }
    // Before the drops, which could log too.
    std::process::exit(0);
}

fn background_renewal() -> Outcome<Instance> {
    let holder = Leases::<u64>::default().holder("ann", Duration::from_millis(300));
    let start = move || -> Outcome<_> {
        let mut lease = holder.acquire(1).wait()?;
        // If the machine stalls for a term, this fails, and the wait below starts anew.
        let _ = lease.renew_for(PATIENCE);
        let remaining = lease.remaining();
        Ok((lease, Instant::now() + remaining))
    };
    let start = Arc::new(start);
    Ok(instance(move || {
        let (mut lease, mut deadline) = start()?;
        let start = start.clone();
        Ok(move || {
            until("a renewal", || {
                if lease.check().is_err() {
                    (lease, deadline) = start().unwrap();
                }
                Instant::now() + lease.remaining() > deadline + SHORT && lease.check().is_ok()
            });
            Ok(())
        })
    }))
}

fn subscription() -> Outcome<Instance> {
    let table = LeaseTable::<u64>::new();
    let ends = Arc::new(Mutex::new(table.subscribe(1)?));
    Ok(instance(move || {
        std::mem::forget(table.try_acquire(&1, HolderId::mint(), SHORT)?);
        let ends = ends.clone();
        Ok(move || Ok(ends.lock().unwrap().recv_timeout(PATIENCE).map(drop)?))
    }))
}

/// Waits for the expiry of a session.
fn received(sessions: Sessions<u64, u64>) -> Instance {
    instance(move || {
        let mut expired = sessions.expired();
        sessions.try_insert(1, 7, 5 * SHORT).unwrap();
        Ok(move || {
            let start = Instant::now();
            assert_eq!(expired.recv_timeout(PATIENCE)?.value, 7);
            // The receiver itself sweeps when its timeout wakes it.
            assert!(start.elapsed() < PATIENCE, "nothing swept");
            Ok(())
        })
    })
}

/// Waits for the drop of a value that has expired without a receiver.
fn destructors() -> Outcome<Instance> {
    let sessions = Sessions::<u64, Arc<()>>::new();
    Ok(instance(move || {
        let value = Arc::new(());
        let expirations = sessions.stats().expirations;
        sessions.try_insert(1, value.clone(), Duration::from_millis(1)).unwrap();
        until("the sweep", || sessions.stats().expirations > expirations);
        super::system::until_idle();
        assert!(threads_named("leasehold-drop") < 20);
        Ok(move || {
            until("the destructor", || Arc::strong_count(&value) == 1);
            Ok(())
        })
    }))
}

fn lock_timeout() -> Outcome<Instance> {
    let lock = KeyedLock::<u64>::new();
    Ok(instance(move || {
        let _guard = lock.lock(1).wait();
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        assert!(runtime.block_on(lock.lock(1).timeout(Duration::from_millis(2))).is_err());
        Ok(|| Ok(()))
    }))
}

fn lock_reports() -> Outcome<Instance> {
    let (send, reports) = channel();
    let reports = Arc::new(Mutex::new(reports));
    let lock = KeyedLock::<u64>::new().warn_after(Duration::from_millis(400));
    let lock = lock.on_report_with(move |report| _ = send.send(report.is_released));
    Ok(instance(move || {
        let guard = lock.lock(1).wait();
        let reports = reports.clone();
        Ok(move || {
            while reports.lock().unwrap().recv_timeout(PATIENCE)? {}
            drop(guard);
            Ok(())
        })
    }))
}

fn abort_in_a_report() {
    let lock = KeyedLock::<u64>::new().warn_after(SHORT).on_report(|_| super::system::exit_now(0));
    let _guard = lock.lock(1).wait();
    thread::sleep(PATIENCE);
}

const WORKERS: usize = 3;

/// Occupies all workers at once.
fn pool() -> Outcome<Instance> {
    let pool = Pool::new(WORKERS, PATIENCE)?;
    Ok(instance(move || {
        let all = Arc::new(Barrier::new(WORKERS));
        let submit = |_| {
            let all = all.clone();
            let (finish, finished) = channel::<()>();
            (finish, pool.run(move |_| _ = (finished.recv(), all.wait())))
        };
        let (finishes, runs): (Vec<_>, Vec<_>) = (0..WORKERS).map(submit).unzip();
        Ok(move || {
            drop(finishes);
            Ok(runs.into_iter().try_for_each(|run| run.wait())?)
        })
    }))
}

pub(super) fn hang_a_closure() {
    let pool = Pool::new(1, SHORT).unwrap();
    assert_eq!(pool.run(|_| thread::sleep(Duration::MAX)).wait(), Err(PoolError::Hung));
}

fn runner() -> Outcome<Instance> {
    let jobs = Claims::<String, _>::new();
    let running = jobs.runner("ann", PATIENCE).spawn_threads(|job| {
        let done: &Sender<()> = job.item();
        done.send(())
    })?;
    let running = StopOnDrop(Some(move || drop(running.shutdown(Duration::ZERO))));
    Ok(instance(move || {
        let _running = &running;
        let (done, finished) = channel();
        jobs.push("job", done).map_err(|error| error.to_string())?;
        Ok(move || Ok(finished.recv_timeout(PATIENCE)?))
    }))
}

/// Ends the process when the runner reports a job that hangs.
pub(super) fn hang_a_job(exit: fn()) {
    let jobs = Claims::<String, ()>::new();
    let runner = jobs.runner("ann", 5 * SHORT).on_failure(move |_| exit());
    let _running = runner.spawn_threads(|_| {
        thread::sleep(Duration::MAX);
        Ok::<(), String>(())
    });
    jobs.push("job", ()).unwrap();
    thread::sleep(PATIENCE);
}

struct StopOnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Drop for StopOnDrop<F> {
    fn drop(&mut self) {
        if let Some(stop) = self.0.take() {
            stop();
        }
    }
}

fn clock() -> Outcome<Instance> {
    let clock = CoarseClock::with_period(SHORT)?;
    Ok(instance(move || {
        let clock = clock.clone();
        let start = clock.now();
        Ok(move || {
            until("a tick", || clock.now() > start);
            Ok(())
        })
    }))
}

fn pauses() -> Outcome<Instance> {
    let monitor = Arc::new(PauseMonitor::start()?);
    Ok(instance(move || {
        let monitor = monitor.clone();
        Ok(move || {
            until("a sample", || monitor.longest() > Duration::ZERO);
            Ok(())
        })
    }))
}
