use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Sender, channel};

use super::*;

const LONG: Duration = Duration::from_secs(60);
const EAGER: Policy = Policy {
    name: "crew",
    patience: Duration::from_micros(100),
    backlog_threads: 4,
    max_threads: 4,
    min_threads: 0,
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
fn block(crew: &Arc<Crew>, watcher: Watcher) -> Sender<()> {
    let (resume, resumed) = channel();
    crew.push(Box::new(move || _ = resumed.recv()), watcher);
    crew.staff();
    resume
}

#[test]
fn blocked_tasks_get_threads_up_to_the_limit() {
    let (crew, system) = crew(&EAGER);
    let _blocked = [(); 6].map(|()| block(&crew, Watcher::Standby));
    until(&crew, |state| state.running >= 4);
    assert_eq!(crew.staff(), Staffing::Settled);
    assert_eq!(system.started.load(SeqCst), 4);
}

#[test]
fn an_external_watcher_saves_the_standby() {
    let (crew, system) = crew(&Policy { patience: LONG, ..EAGER });
    let _first = block(&crew, Watcher::External);
    until(&crew, |state| state.running == 1);
    let _second = block(&crew, Watcher::External);
    assert!(matches!(crew.staff(), Staffing::Pending(_)));
    assert_eq!(system.started.load(SeqCst), 1);
}

#[test]
fn threads_rejoin_at_once_after_a_gap_in_a_backlog() {
    const HOUR: Duration = Duration::from_secs(3600);
    let (crew, _) = crew(&Policy { patience: HOUR, keep_alive: HOUR, ..EAGER });
    let mut blocked = Vec::new();
    for running in 1..=4 {
        // Skip the patience.
        crew.state.lock().next_join = None;
        blocked.push(block(&crew, Watcher::Standby));
        until(&crew, |state| state.running == running);
    }
    blocked.truncate(1);
    until(&crew, |state| state.running == 1);
    let _more = [(); 3].map(|()| block(&crew, Watcher::Standby));
    until(&crew, |state| state.running == 4);
}

#[test]
fn surplus_threads_exit_during_a_trickle_of_tasks() {
    const LINGERING: Policy =
        Policy { min_threads: 1, keep_alive: Duration::from_millis(200), ..EAGER };
    let (crew, _) = crew(&LINGERING);
    let blocked = [(); 4].map(|()| block(&crew, Watcher::Standby));
    until(&crew, |state| state.running == 4);
    drop(blocked);
    for _ in 0..1000 {
        until(&crew, |state| state.idle.len() == state.threads());
        drop(block(&crew, Watcher::External));
        if crew.state.lock().threads() == 1 {
            return;
        }
        thread::sleep(Duration::from_millis(1));
    }
    panic!("the tasks keep all threads alive");
}

/// Tasks that return, block or panic race with threads that exit or are refused.
#[test]
fn no_task_is_stranded() {
    for seed in 1..=20_u64 {
        let (crew, system) = crew(&EAGER);
        let mut blocked = VecDeque::new();
        let mut random = seed;
        for _ in 0..10 {
            for _ in 0..5 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let watcher = [Watcher::External, Watcher::Standby][(random >> 63) as usize];
                match (random >> 33) % 5 {
                    0 => system.refuses.store(true, SeqCst),
                    1 => crew.push(Box::new(|| std::panic::resume_unwind(Box::new(()))), watcher),
                    2 if blocked.len() < 3 => blocked.push_back(block(&crew, watcher)),
                    3 => drop(blocked.pop_front()),
                    _ => drop(block(&crew, watcher)),
                }
            }
            system.refuses.store(false, SeqCst);
            while crew.staff() != Staffing::Settled {
                thread::sleep(EAGER.patience);
            }
            // A settled crew needs no further call.
            until(&crew, |state| state.finished + blocked.len() as u64 == state.pushed);
            assert!(crew.state.lock().threads() <= EAGER.max_threads, "seed {seed}");
        }
        drop(blocked);
        until(&crew, |state| state.threads() == 0 && state.finished == state.pushed);
    }
}
