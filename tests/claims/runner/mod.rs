//! The runner, on the manual clock.

mod handlers;
mod simulation;
mod tasks;
mod threads;

use std::sync::mpsc::{Receiver, Sender, channel};

use fastrand::Rng;
use leasehold::runner;

use crate::support::Task;

type Job = runner::Job<u64, u64>;

/// Polls tasks only when they were woken, in a seeded random order.
struct Executor {
    spawned: (Sender<runner::Task>, Receiver<runner::Task>),
    tasks: Vec<Task<'static, ()>>,
    random: Rng,
}

impl Executor {
    fn new(seed: u64) -> Self {
        Self { spawned: channel(), tasks: Vec::new(), random: Rng::with_seed(seed) }
    }

    fn spawner(&self) -> impl Fn(runner::Task) + use<> {
        let sender = self.spawned.0.clone();
        move |task| drop(sender.send(task))
    }

    fn round(&mut self) {
        self.random.shuffle(&mut self.tasks);
        self.tasks.retain_mut(|task| task.run().is_none());
        for mut task in self.spawned.1.try_iter().map(Task::new) {
            if task.poll().is_none() {
                self.tasks.push(task);
            }
        }
    }

    /// Runs more rounds than any chain of wakeups in these tests is long.
    fn settle(&mut self) {
        (0..20).for_each(|_| self.round());
    }
}
