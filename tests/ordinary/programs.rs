//! The programs. Each returns how many of its requests were served.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until};

use super::scene::Scene;
use crate::stalled::queues::Held;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns requests for different keys. Each key is free 50 ms after its request begins.
fn requests(
    scene: &Rc<Scene>,
    keys: u64,
) -> impl Stream<Item = impl Future<Output = Option<Held>>> {
    stream::iter(0..keys).map(move |key| async move {
        scene.occupy(key, ms(50)).await;
        scene.acquire(key).await
    })
}

/// Works on each result for some time, during which it polls no request.
async fn consume(results: impl Stream<Item = Option<Held>>, work: Duration) -> u32 {
    let mut results = pin!(results);
    let mut served = 0;
    while let Some(held) = results.next().await {
        served += u32::from(held.is_some());
        sleep(work).await;
    }
    served
}

pub(super) async fn buffered<const KEYS: u64, const WORK_MS: u64>(scene: Rc<Scene>) -> u32 {
    consume(requests(&scene, KEYS).buffered(8), ms(WORK_MS)).await
}

pub(super) async fn buffer_unordered<const KEYS: u64, const WORK_MS: u64>(scene: Rc<Scene>) -> u32 {
    consume(requests(&scene, KEYS).buffer_unordered(8), ms(WORK_MS)).await
}

/// The key comes free, and the timeout passes, while the loop's other branch works.
pub(super) async fn select_with_a_pinned_request(scene: Rc<Scene>) -> u32 {
    let mut served = 0;
    for _ in 0..3 {
        scene.occupy(1, ms(500)).await;
        let mut request = pin!(scene.acquire(1));
        let held = loop {
            tokio::select! {
                biased;
                held = &mut request => break held,
                () = sleep(ms(20)) => sleep(ms(1_500)).await,
            }
        };
        served += u32::from(held.is_some());
    }
    served
}

/// The loop cancels its request in each turn, also after the key was offered to it.
pub(super) async fn select_with_new_requests(scene: Rc<Scene>) -> u32 {
    let mut served = 0;
    for key in 0..3 {
        scene.occupy(key, ms(1_500)).await;
        let held = loop {
            tokio::select! {
                biased;
                () = sleep(ms(300)) => {}
                held = scene.acquire(key) => break held,
            }
        };
        served += u32::from(held.is_some());
    }
    served
}

/// Three requests of one task take turns on a key, and a fourth may time out on another.
pub(super) async fn join(scene: Rc<Scene>) -> u32 {
    let work = async |key| {
        let held = scene.acquire(key).await;
        sleep(ms(20)).await;
        u32::from(held.is_some())
    };
    scene.occupy(2, ms(3_000)).await;
    let (a, b, c, d) = tokio::join!(work(1), work(1), work(1), work(2));
    a + b + c + d
}

/// Tasks queue for one key in groups of four. The first of each is aborted while it waits, and the second while it holds the
/// key. The third is aborted at the same time, so that the key is offered to it in vain. The fourth runs to its end.
pub(super) async fn aborted_tasks(scene: Rc<Scene>) -> u32 {
    let mut served = 0;
    for _ in 0..4 {
        scene.occupy(1, ms(100)).await;
        let spawn = |hold| {
            let own = scene.clone();
            scene.spawn(async move {
                let held = own.acquire(1).await;
                sleep(hold).await;
                u32::from(held.is_some())
            })
        };
        let [waiter, holder, heir] = [(); 3].map(|()| spawn(ms(10_000)));
        let survivor = spawn(ms(10));
        sleep(ms(50)).await;
        waiter.abort();
        sleep(ms(200)).await;
        holder.abort();
        heir.abort();
        served += survivor.await.unwrap();
    }
    served
}

/// Ten tasks arrive in each pass of the run queue, but at most 100 a second. Each holds the key across one await. Only the
/// grants until the last arrival count.
pub(super) async fn hot_key(scene: Rc<Scene>, tasks: u32) -> u32 {
    let start = Instant::now();
    let step = (scene.setup.lag / 10).max(ms(10));
    let served = Rc::new(Cell::new(0));
    for number in 0..tasks {
        let own = scene.clone();
        let served = served.clone();
        scene.spawn(async move {
            sleep_until(start + number * step).await;
            if let Some(_held) = own.acquire(1).await {
                served.set(served.get() + 1);
                sleep(ms(5)).await;
            }
        });
    }
    sleep_until(start + tasks * step).await;
    served.get()
}
