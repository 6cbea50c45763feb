use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Sender, channel};
use std::thread;

use super::*;

const LONG: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const EAGER: Policy = Policy {
    name: "crew",
    patience: Duration::from_micros(100),
    backlog_threads: 4,
    max_threads: 4,
    keeps_standby: true,
    keep_alive: Duration::from_micros(100),
};

#[derive(Default)]
struct System {
    refuses: AtomicBool,
    started: AtomicUsize,
}

fn crew(policy: &'static Policy) -> (Arc<Crew>, Arc<System>) {
    let system = Arc::new(System::default());
    let shared = system.clone();
    let spawn = move |_: &str, work: Task| {
        if shared.refuses.load(SeqCst) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        shared.started.fetch_add(1, SeqCst);
        thread::Builder::new().spawn(work).map(drop)
    };
    (Crew::new(policy, Box::new(spawn)), system)
}

#[track_caller]
fn until(crew: &Crew, is_reached: impl Fn(&State) -> bool) {
    let give_up = Instant::now() + LONG;
    while !is_reached(&crew.state.lock()) {
        assert!(Instant::now() < give_up);
        thread::sleep(Duration::from_micros(100));
    }
}

/// Queues a task that blocks until the result is dropped.
fn block(crew: &Arc<Crew>) -> Sender<()> {
    let (resume, resumed) = channel();
    crew.push(Box::new(move || _ = resumed.recv()));
    crew.staff();
    resume
}

#[test]
fn blocked_tasks_get_threads_up_to_the_limit() {
    let (crew, system) = crew(&EAGER);
    let _blocked = [(); 6].map(|()| block(&crew));
    until(&crew, |state| state.running >= 4);
    assert_eq!(crew.staff(), Staffing::Settled);
    assert_eq!(system.started.load(SeqCst), 4);
}

#[test]
fn an_external_watcher_saves_the_standby() {
    let (crew, system) = crew(&Policy { patience: LONG, keeps_standby: false, ..EAGER });
    let _first = block(&crew);
    until(&crew, |state| state.running == 1);
    let _second = block(&crew);
    assert!(matches!(crew.staff(), Staffing::Pending(_)));
    assert_eq!(system.started.load(SeqCst), 1);
}

#[test]
fn a_task_that_expects_to_block_lets_another_thread_join_at_once() {
    let (crew, _) = crew(&Policy { patience: HOUR, keeps_standby: false, ..EAGER });
    let _blocked = [(); 4].map(|()| {
        let (resume, resumed) = channel::<()>();
        let own = crew.clone();
        crew.push(Box::new(move || {
            own.join_after(Duration::ZERO);
            _ = resumed.recv();
        }));
        resume
    });
    crew.staff();
    until(&crew, |state| state.running == 4);
}

#[test]
fn an_owner_has_one_task_queued_and_may_queue_the_next_once_it_has_started() {
    let (crew, _) = crew(&EAGER);
    for owner in [1, 2, 1] {
        crew.push_once(owner, Box::new(|| ()));
    }
    crew.stand_in();
    until(&crew, |state| state.running == 0);
    crew.push_once(1, Box::new(|| ()));
    let state = crew.state.lock();
    assert_eq!(state.started + state.queue.len() as u64, 3);
}

#[test]
fn only_a_worker_and_a_standby_outlive_a_backlog() {
    let (crew, _) = crew(&Policy { keep_alive: HOUR, ..EAGER });
    let blocked = [(); 4].map(|()| block(&crew));
    until(&crew, |state| state.running == 4);
    drop(blocked);
    until(&crew, |state| state.running == 0 && state.spare() == 2);
}

/// Tasks that return, block or panic race with threads that exit or are refused.
#[test]
fn no_task_is_stranded() {
    for seed in 1..=20_u64 {
        const WATCHED: Policy = Policy { keeps_standby: false, ..EAGER };
        let (crew, system) = crew(if seed % 2 == 0 { &EAGER } else { &WATCHED });
        let mut blocked = VecDeque::new();
        let mut random = seed;
        for _ in 0..10 {
            for _ in 0..5 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                match (random >> 33) % 5 {
                    0 => system.refuses.store(true, SeqCst),
                    1 => crew.push(Box::new(|| std::panic::resume_unwind(Box::new(())))),
                    2 if blocked.len() < 3 => blocked.push_back(block(&crew)),
                    3 => drop(blocked.pop_front()),
                    _ => drop(block(&crew)),
                }
            }
            system.refuses.store(false, SeqCst);
            while crew.staff() != Staffing::Settled {
                thread::sleep(EAGER.patience);
            }
            // A settled crew needs no further call.
            until(&crew, |state| state.queue.is_empty() && state.running == blocked.len());
        }
        drop(blocked);
        until(&crew, |state| state.running + state.spare() == 0 && state.finished == state.started);
    }
}
