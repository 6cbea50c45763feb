//! Runtimes and clocks. Each runtime fails a test that hangs.

use std::future::poll_fn;
use std::io::{Write, stderr};
use std::pin::{Pin, pin};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Condvar, Mutex};
use std::task::Poll;
use std::time::Duration;
use std::{process, thread};

use leasehold::Leases;
use leasehold::clock::ManualClock;
use leasehold::testing::cluster::Cluster;
use tokio::runtime::{self, Runtime};
use tokio::time::{sleep, timeout};

use super::Name;

/// How long a test waits for an event in real time.
pub(crate) const PATIENCE: Duration = secs(60);

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Runs a test on one thread and the paused clock.
pub(crate) fn paused<T>(test: impl Future<Output = T>) -> T {
    paused_for(secs(3_600), test)
}

/// Runs a test like [`paused`], which may take this long on that clock.
pub(crate) fn paused_for<T>(limit: Duration, test: impl Future<Output = T>) -> T {
    let _watchdog = watchdog();
    let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let test: Pin<&mut dyn Future<Output = T>> = pin!(test);
    runtime.unwrap().block_on(async { timeout(limit, test).await.expect("the test hangs") })
}

/// Aborts the process unless the result is dropped in time. No timer of tokio can end a deadlock of its own thread.
fn watchdog() -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    let test = thread::current();
    thread::spawn(move || {
        if dropped.recv_timeout(5 * PATIENCE) == Err(RecvTimeoutError::Timeout) {
            // `eprintln` would be captured, and lost.
            _ = writeln!(stderr(), "{:?} is deadlocked", test.name());
            process::abort();
        }
    });
    guard
}

/// Awaits `test`, and keeps the cluster's clock in step with tokio's.
pub(crate) async fn on_cluster<T>(cluster: &Cluster<String>, test: impl Future<Output = T>) -> T {
    let keep_time = async {
        loop {
            sleep(ms(25)).await;
            cluster.pass(ms(25));
        }
    };
    tokio::select! {
        biased;
        never = keep_time => never,
        output = test => output,
    }
}

/// Polls a future once.
pub(crate) async fn poll_once<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    poll_fn(|cx| Poll::Ready(Pin::new(&mut *future).poll(cx))).await
}

/// A runtime with worker threads. The test's own thread has a second one, whose timers no blocked worker delays.
pub(crate) struct Threads {
    workers: Option<Runtime>,
    own: Runtime,
    _watchdog: mpsc::Sender<()>,
}

impl Threads {
    pub(crate) fn new(count: usize) -> Self {
        let workers =
            runtime::Builder::new_multi_thread().worker_threads(count).enable_time().build();
        let own = runtime::Builder::new_current_thread().enable_time().build();
        Self { workers: Some(workers.unwrap()), own: own.unwrap(), _watchdog: watchdog() }
    }

    pub(crate) fn workers(&self) -> &Runtime {
        self.workers.as_ref().unwrap()
    }

    /// Runs `code` in the context of the workers' runtime.
    pub(crate) fn enter<T>(&self, code: impl FnOnce() -> T) -> T {
        let _entered = self.workers().enter();
        code()
    }

    /// Awaits a future on the calling thread.
    #[track_caller]
    pub(crate) fn wait<T>(&self, future: impl Future<Output = T>) -> T {
        self.own.block_on(async { timeout(PATIENCE, future).await }).expect("the test hangs")
    }

    /// Blocks one worker until the gate is opened. This leaves tokio no choice of worker for other tasks.
    pub(crate) fn occupy_a_worker(&self) -> Gate {
        let gate = Gate::default();
        let inside = gate.clone();
        self.workers().spawn(async move { inside.block() });
        gate.wait_for_arrival();
        gate
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A test that fails may have left a worker blocked.
        if thread::panicking() {
            self.workers.take().unwrap().shutdown_background();
        }
    }
}

/// Blocks a thread until the test opens it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gate(Arc<(Mutex<GateState>, Condvar)>);

#[derive(Debug, Default)]
struct GateState {
    has_arrival: bool,
    is_open: bool,
}

impl Gate {
    pub(crate) fn block(&self) {
        let (state, changed) = &*self.0;
        let mut state = state.lock().unwrap();
        state.has_arrival = true;
        changed.notify_all();
        drop(changed.wait_while(state, |state| !state.is_open));
    }

    #[track_caller]
    pub(crate) fn wait_for_arrival(&self) {
        let (state, changed) = &*self.0;
        let waited =
            changed.wait_timeout_while(state.lock().unwrap(), PATIENCE, |it| !it.has_arrival);
        let has_arrival = waited.unwrap().0.has_arrival;
        assert!(has_arrival, "nothing has reached the gate");
    }

    pub(crate) fn open(&self) {
        let (state, changed) = &*self.0;
        state.lock().unwrap().is_open = true;
        changed.notify_all();
    }
}

/// Leases that expire only when the test says so.
#[derive(Clone)]
pub(crate) struct LeaseClock {
    pub(crate) clock: ManualClock,
    pub(crate) leases: Leases<Name>,
}

impl LeaseClock {
    pub(crate) fn new() -> Self {
        let clock = ManualClock::new();
        let leases = Leases::builder().clock(clock.clone()).sweep_by_hand().build();
        Self { clock, leases }
    }

    /// Lets `time` pass for the leases, and at least as much for tokio, whose clock cannot be paused on real threads.
    pub(crate) fn pass(&self, time: Duration) {
        thread::sleep(time);
        // In small steps, as on a manual clock the sweeps keep the leases of waiting actors.
        for _ in 0..time.as_millis() {
            self.clock.advance(ms(1));
            while self.leases.sweep() == Some(Duration::ZERO) {}
        }
    }
}
