//! Waits in a `FuturesUnordered` whose consumer awaits something else: the pitfall in `docs/mistakes.md`, and its remedies.

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use leasehold::{Cause, Lease, Lost};
use support::{TERM, Task, Tier, World};
use tokio::sync::oneshot;

use super::runtime::STEP;

const COUNT: usize = 100;

#[derive(Clone, Copy)]
enum Wait {
    RenewUntil,
    RenewFor,
}

async fn receive(
    mut lease: Lease<u64>,
    inbox: oneshot::Receiver<()>,
    wait: Wait,
) -> Result<(), Lost> {
    match wait {
        Wait::RenewUntil => lease.renew_until(inbox).await?.unwrap(),
        Wait::RenewFor => {
            lease.renew_for(TERM * 8)?;
            inbox.await.unwrap();
            lease.renew()?;
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
enum Place {
    InTheSet,
    /// The set has only the handle of the task.
    OwnTask,
}

/// Returns how many wanted leases expire while the consumer takes four terms to handle the first result.
fn expired_beside_slow_consumer(wait: Wait, place: Place) -> usize {
    let world = World::of(Tier::Distant);
    let executor = async_executor::LocalExecutor::new();
    let mut set = FuturesUnordered::new();
    let mut senders = Vec::new();
    let mut standbys = Vec::new();
    for key in 0..COUNT as u64 {
        let (sender, inbox) = oneshot::channel();
        let actor = receive(world.acquire("actor", key), inbox, wait);
        set.push(match place {
            Place::InTheSet => actor.boxed_local(),
            Place::OwnTask => executor.spawn(actor).boxed_local(),
        });
        senders.push(sender);
        standbys.push(Task::waiting(world.holder("standby").acquire(key)));
    }
    let (finish_handling, handled) = oneshot::channel();
    let mut consumer = Task::waiting(async {
        set.next().await.unwrap().unwrap();
        handled.await.unwrap();
        set.collect::<Vec<_>>().await
    });
    // The executor is healthy: it polls the consumer in every step, and each other task as soon as it is woken.
    let mut step = || {
        world.jump(STEP);
        while executor.try_tick() {}
        consumer.poll()
    };

    senders.pop().unwrap().send(()).unwrap();
    for _ in 0..(TERM * 4).div_duration_f64(STEP) as usize {
        assert!(step().is_none());
    }

    finish_handling.send(()).unwrap();
    for sender in senders {
        _ = sender.send(());
    }
    let results = (0..COUNT).find_map(|_| step()).expect("every actor has its message");
    let losses = Vec::from_iter(results.into_iter().filter_map(Result::err));
    assert!(losses.iter().all(|lost| lost.cause == Cause::Expired));
    losses.len()
}

#[test]
fn waits_that_are_not_polled_lose_their_leases_although_their_task_runs() {
    assert_eq!(expired_beside_slow_consumer(Wait::RenewUntil, Place::InTheSet), COUNT - 1);
}

#[test]
fn renew_for_needs_no_poll() {
    assert_eq!(expired_beside_slow_consumer(Wait::RenewFor, Place::InTheSet), 0);
}

#[test]
fn spawned_waits_do_not_depend_on_the_consumer() {
    assert_eq!(expired_beside_slow_consumer(Wait::RenewUntil, Place::OwnTask), 0);
}
