//! A paused tokio runtime on one thread, whose clock the manual clock of a queue follows.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::{Builder, LocalOptions};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, advance, sleep};

use crate::stalled::queues::{ASK, Ask, Held, Queue};

/// Longer than any task of a program is late.
const TERM: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// How long one pass of the run queue takes.
    pub(super) lag: Duration,
    /// How many busy tasks share that time.
    pub(super) busy_tasks: u32,
    pub(super) timeout: Option<Duration>,
}

thread_local! {
    static IS_SWEEPING: Cell<bool> = const { Cell::new(false) };
}

/// Makes the wake-ups of a sweep come from another thread, as a sweeper's do. tokio has a separate queue for those.
struct Relay(Waker);

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        if IS_SWEEPING.get() {
            thread::spawn(move || self.0.wake_by_ref()).join().unwrap();
        } else {
            self.0.wake_by_ref();
        }
    }
}

pub(super) type Program = fn(Rc<Scene>) -> LocalBoxFuture<'static, u32>;

pub(super) struct Scene {
    pub(super) setup: Setup,
    queue: Queue,
    /// The time that the queue's clock has reached.
    swept_at: Cell<Instant>,
}

impl Scene {
    /// Waits for a key, with the setup's timeout. Returns `None` if that passes.
    pub(super) async fn acquire(&self, key: u64) -> Option<Held> {
        self.request(key, self.setup.timeout).await
    }

    /// Takes all slots of a free key, and has another task release them after `time`.
    pub(super) async fn occupy(self: &Rc<Self>, key: u64, time: Duration) {
        let mut held = Vec::new();
        for _ in 0..self.queue.slots {
            held.push(self.request(key, None).await);
        }
        let released = sleep(time);
        self.spawn(released.map(|()| drop(held)));
    }

    async fn request(&self, key: u64, timeout: Option<Duration>) -> Option<Held> {
        let mut request = self.queue.request(Ask { key, term: TERM, timeout, ..ASK });
        poll_fn(|cx| request.poll_with(cx.waker()).map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Spawns a task. The queue is swept after each of its polls, and before one if time has passed.
    pub(super) fn spawn<T: 'static>(
        self: &Rc<Self>,
        task: impl Future<Output = T> + 'static,
    ) -> JoinHandle<T> {
        let scene = self.clone();
        spawn_local(async move {
            let mut task = pin!(task);
            let waker =
                poll_fn(|cx| Poll::Ready(Waker::from(Arc::new(Relay(cx.waker().clone()))))).await;
            poll_fn(|_| {
                if scene.swept_at.get() < Instant::now() {
                    scene.sweep();
                }
                let polled = task.as_mut().poll(&mut Context::from_waker(&waker));
                scene.sweep();
                polled
            })
            .await
        })
    }

    fn sweep(&self) {
        let now = Instant::now();
        IS_SWEEPING.set(true);
        self.queue.jump(now - self.swept_at.replace(now));
        IS_SWEEPING.set(false);
    }

    /// Spawns the tasks that keep the run queue behind. Without a lag, one task causes the sweeps.
    fn spawn_background(self: &Rc<Self>) {
        let Setup { lag, busy_tasks, .. } = self.setup;
        if lag.is_zero() {
            self.spawn(async {
                loop {
                    sleep(Duration::from_millis(100)).await;
                }
            });
            return;
        }
        for _ in 0..busy_tasks {
            self.spawn(poll_fn(move |cx| {
                // Its first poll advances the clock.
                advance(lag / busy_tasks).now_or_never();
                cx.waker().wake_by_ref();
                Poll::<()>::Pending
            }));
        }
    }
}

/// Runs a program, and returns how many of its requests were served.
pub(super) fn run(program: Program, queue: Queue, setup: Setup) -> u32 {
    let mut builder = Builder::new_current_thread();
    // The poll of a busy task is long, so tokio checks its timers after each.
    builder.enable_time().start_paused(true).event_interval(1);
    builder.build_local(LocalOptions::default()).unwrap().block_on(async {
        let scene = Rc::new(Scene { setup, queue, swept_at: Cell::new(Instant::now()) });
        scene.spawn_background();
        let main = scene.spawn(program(scene.clone()));
        tokio::time::timeout(10 * TERM, main).await.expect("the program ends").unwrap()
    })
}
