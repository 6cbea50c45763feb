//! The futures under several executors: a runtime with one thread, one with several, a plain `block_on`, and tasks that
//! move between threads.

use async_executor::Executor;
use tokio::runtime;

use super::*;

const TASKS: u64 = 8;
const ROUNDS: u64 = 100;

/// Works under the lease, excludes other tasks, and counts how often.
async fn work(leases: Leases<u64>, inside: Arc<AtomicU64>, total: Arc<AtomicU64>, n: u64) {
    let me = leases.holder("ann", HOUR);
    for round in 0..ROUNDS {
        if (round + n).is_multiple_of(3) {
            let leases = me.acquire_all([2, 1, 3]).await.unwrap();
            assert_eq!(leases.len(), 3);
            visit(&inside, &total).await;
        } else if (round + n) % 3 == 1 {
            let mut lease = me.acquire(1).timeout(HOUR).await.unwrap();
            lease.renew_until(visit(&inside, &total)).await.unwrap();
        } else {
            let lease = me.acquire(1).await.unwrap();
            visit(&inside, &total).await;
            lease.release().unwrap();
        }
    }
}

/// Returns leases on the system's clock: with the fast path, and on a shared table.
fn both_tiers() -> [Leases<u64>; 2] {
    let table = LeaseTable::new();
    [Leases::default(), table.clone().into()]
}

async fn visit(inside: &AtomicU64, total: &AtomicU64) {
    assert_eq!(inside.fetch_add(1, SeqCst), 0);
    // Lets the other tasks run meanwhile, which find the resource held.
    Yield(false).await;
    total.fetch_add(1, SeqCst);
    assert_eq!(inside.fetch_sub(1, SeqCst), 1);
}

struct Yield(bool);

impl Future for Yield {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Runs the tasks with an executor, and checks what they did.
fn runs(run: fn(Vec<BoxedTask>)) {
    for leases in both_tiers() {
        watched(move || {
            let (inside, total) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
            let task = |n| {
                let work = work(leases.clone(), inside.clone(), total.clone(), n);
                Box::pin(work) as BoxedTask
            };
            let tasks = (0..TASKS).map(task).collect();
            // Held until all tasks wait. How often they meet after that depends on the executor.
            let first = leases.holder("bob", HOUR).acquire(1).wait().unwrap();
            std::thread::scope(|scope| {
                spawn_in(scope, || {
                    wait_for("all of them", || leases.stats().waiting == TASKS);
                    first.release().unwrap();
                });
                run(tasks);
            });
            assert_eq!(total.load(SeqCst), TASKS * ROUNDS);
            let stats = leases.stats();
            assert!((stats.held, stats.waiting) == (0, 0) && stats.waits >= TASKS, "{stats:?}");
        });
    }
}

fn on_tokio(builder: &mut runtime::Builder, tasks: Vec<BoxedTask>) {
    builder.build().unwrap().block_on(async {
        let tasks: Vec<_> = tasks.into_iter().map(tokio::spawn).collect();
        for task in tasks {
            task.await.unwrap();
        }
    });
}

#[test]
fn on_a_runtime_of_one_thread() {
    runs(|tasks| on_tokio(&mut runtime::Builder::new_current_thread(), tasks));
}

#[test]
fn on_a_runtime_of_several_threads() {
    runs(|tasks| on_tokio(runtime::Builder::new_multi_thread().worker_threads(3), tasks));
}

#[test]
fn on_an_executor_that_threads_share() {
    runs(|tasks| {
        let executor = Executor::new();
        let tasks: Vec<_> = tasks.into_iter().map(|task| executor.spawn(task)).collect();
        let (stop, stopped) = (Arc::new(AtomicU64::new(0)), TASKS);
        std::thread::scope(|scope| {
            for _ in 0..2 {
                let (executor, stop) = (&executor, stop.clone());
                spawn_in(scope, move || {
                    pollster::block_on(executor.run(async {
                        while stop.load(SeqCst) < stopped {
                            Yield(false).await;
                        }
                    }));
                });
            }
            for task in tasks {
                pollster::block_on(task);
                stop.fetch_add(1, SeqCst);
            }
        });
    });
}

#[test]
fn each_on_a_thread_of_its_own() {
    runs(|tasks| {
        std::thread::scope(|scope| {
            for task in tasks {
                spawn_in(scope, || pollster::block_on(task));
            }
        });
    });
}

/// The runtime's time-out drops the future.
#[test]
fn inv_30_a_time_out_of_the_runtime_drops_the_future() {
    watched(|| {
        let runtime = runtime::Builder::new_current_thread().enable_time().build().unwrap();
        for leases in both_tiers() {
            runtime.block_on(async {
                let me = leases.holder("ann", HOUR);
                let lease = me.acquire(2).await.unwrap();
                assert!(tokio::time::timeout(MS, me.acquire(2)).await.is_err());
                assert!(tokio::time::timeout(MS, me.acquire_all([2, 1, 3])).await.is_err());
                assert_eq!((leases.stats().held, leases.stats().waiting), (1, 0));
                assert_eq!(lease.check(), Ok(lease.token()));
            });
        }
    });
}
