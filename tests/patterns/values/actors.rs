//! One actor per key, built as in `examples/actors.rs`. An actor's state is the list of the messages that it has handled.

use std::error::Error;
use std::future::pending;

use leasehold::{AcquireError, Cause, Holder, LeasedMap, Lost};

use crate::support::{RECLAIMED, TERM, TICK, Task, World};

const HANG: u64 = 0;

type Response = Result<Vec<u64>, Box<dyn Error>>;

struct Actors {
    world: World,
    me: Holder<u64>,
    active: LeasedMap<u64, Vec<u64>>,
}

impl Actors {
    fn new() -> Self {
        let world = World::new();
        Self { me: world.holder("node"), active: LeasedMap::new(&world.leases), world }
    }

    /// Starts a call, whose handler takes two polls.
    fn call(&self, id: u64, message: u64, mailbox: usize) -> Task<'_, Response> {
        Task::new(async move {
            let mut turn = self.me.acquire(id).max_waiters(mailbox).await?;
            let mut log = self.active.get(&id)?.unwrap_or_default();
            let handler = turn.run(async |_| {
                log.push(message);
                if message == HANG { pending().await } else { tokio::task::yield_now().await }
            });
            handler.await?;
            self.active.insert(&turn, log.clone())?;
            Ok(log)
        })
    }

    fn send(&self, id: u64, message: u64, mailbox: usize) -> Task<'_, Response> {
        let mut call = self.call(id, message, mailbox);
        assert!(call.poll().is_none());
        call
    }

    /// Unloads every actor that it can, as if all had been idle for too long.
    fn unload(&self) {
        self.active.retain(&self.me, |_, _| false).unwrap();
    }
}

fn finish(call: &mut Task<'_, Response>) -> Vec<u64> {
    call.run().or_else(|| call.run()).expect("it is this call's turn").unwrap()
}

/// dotnet/orleans#1383 and #2387: one stuck call blocked its actor forever.
#[test]
fn orleans_1383_calls_behind_a_hung_one_run_in_order_on_the_committed_state() {
    let actors = Actors::new();
    finish(&mut actors.send(1, 1, 9));
    let mut hung = actors.send(1, HANG, 9);
    let mut calls: Vec<_> = (2..=10).map(|message| actors.send(1, message, 9)).collect();
    actors.world.pass(RECLAIMED + TICK);
    let lost = hung.run().unwrap().unwrap_err().downcast::<Lost>().unwrap();
    assert_eq!(lost.cause, Cause::Expired);
    assert!(calls[1..].iter_mut().all(|call| call.poll().is_none()));
    for (last, call) in (2..).zip(&mut calls) {
        assert_eq!(finish(call), Vec::from_iter(1..=last));
    }
}

/// akkadotnet/akka.net#7395: an actor was passivated as idle while it was working through its backlog.
#[test]
fn akka_7395_an_actor_with_a_backlog_is_not_unloaded() {
    let actors = Actors::new();
    let mut calls: Vec<_> = (1..=20).map(|message| actors.send(1, message, 20)).collect();
    for (last, call) in (1..).zip(&mut calls) {
        actors.world.pass(TERM / 2);
        actors.unload();
        assert_eq!(finish(call), Vec::from_iter(1..=last));
    }
    actors.unload();
    assert!(actors.active.is_empty());
}

#[test]
fn the_turn_after_a_hung_save_gets_the_state() {
    let actors = Actors::new();
    finish(&mut actors.send(1, 1, 1));
    let _unload = Task::waiting(async {
        let turn = actors.me.acquire(1).if_free().await.unwrap();
        let _saved = (actors.active.get(&1), pending::<()>().await);
        actors.active.remove(&turn)
    });
    let mut next = actors.send(1, 2, 1);
    actors.world.pass(RECLAIMED + TICK);
    assert_eq!(finish(&mut next), [1, 2]);
}

/// slawlor/ractor#445: idle workers were taken for stuck ones.
#[test]
fn ractor_445_an_idle_actor_does_not_expire() {
    let actors = Actors::new();
    let mut ends = actors.world.leases.ends();
    finish(&mut actors.send(1, 1, 0));
    (0..100).for_each(|_| actors.world.jump(TERM));
    assert_eq!(finish(&mut actors.send(1, 2, 0)), [1, 2]);
    let causes: Vec<_> = std::iter::from_fn(|| ends.try_recv()).map(|end| end.cause).collect();
    assert_eq!(causes, [Cause::Released; 2]);
}

/// slawlor/ractor#84: mailboxes were unbounded.
#[test]
fn ractor_84_a_full_mailbox_rejects_at_once_and_affects_no_other() {
    let actors = Actors::new();
    let _turn_and_mail: Vec<_> = (0..=8).map(|message| actors.send(1, message, 8)).collect();
    let rejected = actors.call(1, 9, 8).poll().unwrap().unwrap_err();
    assert_eq!(rejected.downcast_ref(), Some(&AcquireError::QueueFull));
    assert_eq!(finish(&mut actors.send(2, 1, 8)), [1]);
}
