//! Which tasks count as spare workers.

use std::thread;

use leasehold::claims::Claims;
use leasehold::runner::Job;

use super::Work;
use crate::support::channel::channel;
use crate::support::hazards::{OnDrop, Trap};
use crate::support::{TERM, Task, World};

/// The executor can stay healthy meanwhile, as with tokio's `block_in_place`.
#[test]
fn a_task_that_blocks_in_the_destructor_of_an_item_is_no_spare() {
    let jobs = Claims::from(World::new().table);
    let (spawned, tasks) = channel();
    let runner = jobs.runner("ann", TERM).concurrency(400);
    let finish = |_: Job<OnDrop, u64>| Box::pin(async { Ok(()) }) as Work;
    let _running = runner.spawn_tasks(move |task| _ = spawned.send(task), finish).unwrap();
    let mut supervisor = Task::waiting(tasks.try_recv().unwrap());

    let mut blocked = Vec::new();
    for key in 0..80 {
        let (item, trap) = Trap::new();
        jobs.push(key, item).unwrap();
        supervisor.run();
        let worker = tasks.try_recv().expect("no worker is left for a ready job");
        let thread = thread::spawn(|| pollster::block_on(worker));
        trap.entered();
        blocked.push((trap, thread));
    }

    jobs.close();
    for (trap, thread) in blocked {
        drop(trap);
        thread.join().unwrap();
    }
}
