//! Ends from threads that have taken turns for long enough to get outboxes of their own.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use leasehold::Ends;

use crate::support::channel::channel;
use crate::support::schedules::{for_seeds, rounds};
use crate::support::threads::spawn_in;
use crate::support::{Task, World};

const THREADS: usize = 3;

/// Runs a script, whose argument ends a lease on a key in one of the threads and waits for that.
fn with_threads(world: &World, script: impl FnOnce(&dyn Fn(usize, u64))) {
    thread::scope(|scope| {
        let threads = [(); THREADS].map(|()| {
            let ((ask, asked), (confirm, confirmed)) = (channel(), channel());
            spawn_in(scope, move || {
                while let Ok(key) = asked.recv() {
                    drop(world.acquire("ann", key));
                    confirm.send(()).unwrap();
                }
            });
            (ask, confirmed)
        });
        script(&|thread, key| {
            threads[thread].0.send(key).unwrap();
            threads[thread].1.recv().unwrap();
        });
    });
}

struct Reader {
    ends: Ends<u64>,
    capacity: usize,
    unread: VecDeque<u64>,
    missed: u64,
}

#[test]
fn readers_agree_with_a_single_queue() {
    for_seeds(rounds(5, 200), |seed| {
        let (mut rng, world) = (fastrand::Rng::with_seed(seed), World::new());
        let mut readers = Vec::<Reader>::new();
        with_threads(&world, |end| {
            for key in 0..700 {
                match (rng.u8(..40), rng.choice(0..readers.len())) {
                    (0, _) | (_, None) => {
                        let capacity = [0, 1, 5, usize::MAX][rng.usize(..4)];
                        let ends = world.leases.ends_bounded(capacity);
                        readers.push(Reader { ends, capacity, unread: VecDeque::new(), missed: 0 });
                    }
                    (1, Some(at)) => drop(readers.swap_remove(at)),
                    (2, Some(at)) => assert_eq!(readers[at].ends.missed(), readers[at].missed),
                    (3..15, Some(at)) => {
                        let Reader { ends, unread, .. } = &mut readers[at];
                        assert_eq!(ends.try_recv().map(|it| it.key), unread.pop_front());
                    }
                    _ => {
                        end(rng.usize(..THREADS), key);
                        for reader in &mut readers {
                            reader.unread.push_back(key);
                            if reader.unread.len() > reader.capacity {
                                reader.unread.pop_front();
                                reader.missed += 1;
                            }
                        }
                    }
                }
            }
        });
        drop(world.leases.close());
        for mut reader in readers {
            assert_eq!(
                Vec::from_iter(reader.ends.iter().map(|it| it.key)),
                Vec::from(reader.unread)
            );
            assert_eq!(reader.ends.missed(), reader.missed);
        }
    });
}

#[test]
fn every_thread_wakes_a_waiting_reader() {
    let world = World::new();
    let mut ends = world.leases.ends();
    with_threads(&world, |end| {
        for key in 0..200 {
            let mut reader = Task::waiting(ends.recv_async());
            end(key as usize % THREADS, key);
            assert_eq!(reader.run().flatten().map(|it| it.key), Some(key));
        }
    });
}

/// Each thread's holders reach the leases through a reference of that thread.
#[test]
fn the_stream_closes_with_the_last_holder_of_any_thread() {
    let world = World::new();
    let mut ends = world.leases.ends();
    with_threads(&world, |end| (0..THREADS).for_each(|thread| end(thread, 1)));
    let last = thread::scope(|scope| spawn_in(scope, || world.holder("bob")).join().unwrap());
    drop(world);
    drop(last.leases().holder("cy", crate::support::TERM).acquire(2).wait());
    assert_eq!(ends.iter().take(THREADS + 1).last().map(|it| it.key), Some(2));
    let mut reader = Task::waiting(ends.recv_async());
    drop(last);
    assert_eq!(reader.run(), Some(None));
}

/// The tokens of a key give the true order. The reader receives one half while the threads send, and then the backlog.
#[test]
fn the_ends_of_a_contended_key_arrive_once_each_and_in_order() {
    let (world, count) = (World::new(), 2_000);
    let (mut ends, mut last) = (world.leases.ends(), [None; 2]);
    let mut receive = |count| {
        for _ in 0..count {
            let end = ends.recv_timeout(Duration::from_secs(60)).unwrap();
            assert!(last[end.key as usize].replace(end.token) < Some(end.token));
        }
    };
    thread::scope(|scope| {
        for _ in 0..THREADS {
            spawn_in(scope, || {
                let holder = world.holder("ann");
                for round in 0..count {
                    drop(holder.acquire(round % 2).wait().unwrap());
                    if round % 8 == 0 {
                        thread::yield_now();
                    }
                }
            });
        }
        receive(THREADS as u64 * count / 2);
    });
    receive(THREADS as u64 * count / 2);
    assert_eq!(ends.try_recv(), None);
}
