//! Bursts of keys: the memory that they leave, how much of it `shrink_to_fit` gives back, and the speed afterwards.
//!
//! It measures the whole process, so each subject needs a [process of its own](process::command).

pub mod process;
mod stores;
mod subject;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use self::process::Memory;
use self::stores::Store;
pub use self::stores::TERM;
pub use self::subject::Subject;
use crate::workload::BenchKey;

/// The number of keys that are held between the bursts. A *step* releases the oldest of them, and takes a new key.
const STEADY_KEYS: u64 = 300;
const ROUNDS: usize = 40;
const STEPS_PER_ROUND: u32 = 5_000;

/// The shape of a run.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The number of keys that a burst holds at once.
    pub size: u64,
    /// One in so many of them outlives its burst.
    pub survivor_interval: usize,
    /// The number of threads that share each burst.
    pub threads: u64,
    pub bursts: usize,
    /// How long the last burst waits before it measures [`Burst::later`]. It is shorter than [`TERM`].
    pub wait: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            size: 1_000_000,
            survivor_interval: 10_000,
            threads: 1,
            bursts: 3,
            wait: Duration::ZERO,
        }
    }
}

/// The memory at one moment, in MiB.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// The resident memory, above that before the first burst.
    pub resident: f64,
    /// The address space of the whole process.
    pub address_space: f64,
    /// What `memory_bytes` returns, if the subject has that method.
    pub reported: Option<f64>,
}

/// The results of one burst.
#[derive(Clone, Copy, Debug, Default)]
pub struct Burst {
    /// While all keys are held, without the caller's list of guards.
    pub peak: Sample,
    /// When only the survivors are left.
    pub released: Sample,
    /// Right after the call.
    pub shrunk: Sample,
    /// After the steps that follow the call, and the wait.
    pub later: Sample,
    /// The MiB in huge pages that the call has purged only in part, and that stay allocated, if the kernel tells.
    pub partly_purged: Option<f64>,
    /// The time to take all keys.
    pub fill: Duration,
    pub call: Duration,
    /// The time of a second call, which has nothing to do.
    pub idle_call: Duration,
    /// The time of a step before the call, over that before the first burst.
    pub step_before_call: f64,
    /// The same after the call.
    pub step_after_call: f64,
}

/// Runs the bursts on a new instance of a subject, and returns the results of each.
pub fn measure<K: BenchKey>(subject: Subject, settings: Settings) -> Vec<Burst> {
    match subject {
        Subject::Table => run(&stores::Table::<K>::new(), settings),
        Subject::Sessions => run(&leasehold::Sessions::<K, u64>::new(), settings),
        Subject::Leases => run(&stores::OneHolder::<K>::new(), settings),
        Subject::Holders => run(&leasehold::Leases::<K>::default(), settings),
        Subject::Lock => run(&leasehold::KeyedLock::<K>::new(), settings),
        Subject::RwLock => run(&leasehold::KeyedRwLock::<K>::new(), settings),
        Subject::LockedMap => run(&leasehold::LockedMap::<K, u64>::new(), settings),
        Subject::Lockmap => run(&lockmap::LockMap::<K, ()>::new(), settings),
        Subject::Dashmap => run(&stores::Dashmap::<K>::default(), settings),
        Subject::Moka => run(&stores::moka::<K>(), settings),
    }
}

fn run<S: Store>(store: &S, settings: Settings) -> Vec<Burst> {
    let mut run = Run::new(store, settings);
    let wait = |number| if number == settings.bursts { settings.wait } else { Duration::ZERO };
    (1..=settings.bursts).map(|number| run.burst(wait(number))).collect()
}

/// The moments at which all threads of a burst pause.
enum Stage {
    Peak,
    Released,
}

struct Run<'a, S: Store> {
    store: &'a S,
    settings: Settings,
    steady: VecDeque<S::Held<'a>>,
    /// No key is used twice.
    next_key: u64,
    /// The time of a step before the first burst.
    fresh_step: Duration,
    /// The resident MiB before the first burst.
    baseline: f64,
}

impl<'a, S: Store> Run<'a, S> {
    fn new(store: &'a S, settings: Settings) -> Self {
        let mut run = Self {
            store,
            settings,
            steady: (0..STEADY_KEYS)
                .map(|number| store.take(S::Key::from_number(number)))
                .collect(),
            next_key: STEADY_KEYS,
            fresh_step: Duration::ZERO,
            baseline: 0.0,
        };
        run.fresh_step = run.time_steps();
        run.baseline = Memory::read().resident;
        run
    }

    fn burst(&mut self, wait: Duration) -> Burst {
        let store = self.store;
        let Settings { size, survivor_interval, threads, .. } = self.settings;
        let first = self.next_key;
        self.next_key += size;

        // Guards need not be `Send`, so each thread keeps its own while the calling thread measures.
        let barrier = Barrier::new(threads as usize);
        let run_share = |thread: u64, observe: &mut dyn FnMut(Stage)| {
            let mut pause = |stage| {
                barrier.wait();
                observe(stage);
                barrier.wait();
            };
            let start_of = |thread| first + size * thread / threads;
            let held = take_all(store, start_of(thread)..start_of(thread + 1));
            pause(Stage::Peak);
            let survivors = release_most(store, held, survivor_interval);
            pause(Stage::Released);
            for survivor in survivors {
                store.release(survivor);
            }
        };

        let mut burst = Burst::default();
        let start = Instant::now();
        thread::scope(|scope| {
            for thread in 1..threads {
                scope.spawn(move || run_share(thread, &mut |_| ()));
            }
            run_share(0, &mut |stage| match stage {
                Stage::Peak => {
                    burst.fill = start.elapsed();
                    burst.peak = self.sample();
                    burst.peak.resident -= process::mib(size as usize * size_of::<S::Held<'_>>());
                }
                Stage::Released => self.measure_aftermath(&mut burst, wait),
            });
        });
        burst
    }

    fn measure_aftermath(&mut self, burst: &mut Burst, wait: Duration) {
        burst.released = self.sample();
        burst.step_before_call = self.time_steps().div_duration_f64(self.fresh_step);

        let before = process::partly_purged();
        burst.call = time(|| self.store.shrink());
        burst.partly_purged =
            process::partly_purged().zip(before).map(|(after, before)| (after - before).max(0.0));
        burst.shrunk = self.sample();
        burst.idle_call = time(|| self.store.shrink());
        burst.step_after_call = self.time_steps().div_duration_f64(self.fresh_step);

        // Meanwhile, the kernel may fill the released ranges again, to make huge pages of them.
        thread::sleep(wait);
        burst.later = self.sample();
    }

    /// Returns the time of a round of steps: the lower quartile of many short ones, which a busy machine disturbs least.
    fn time_steps(&mut self) -> Duration {
        let mut round = || {
            for _ in 0..STEPS_PER_ROUND {
                self.store.release(self.steady.pop_front().expect("each step adds a key"));
                self.steady.push_back(self.store.take(S::Key::from_number(self.next_key)));
                self.next_key += 1;
            }
        };
        let mut times = [(); ROUNDS].map(|()| time(&mut round));
        times.sort_unstable();
        times[ROUNDS / 4]
    }

    fn sample(&self) -> Sample {
        let Memory { resident, address_space } = Memory::read();
        let reported = self.store.reported_bytes().map(process::mib);
        // A subject that has freed everything can end just below the baseline.
        Sample { resident: (resident - self.baseline).max(0.0), address_space, reported }
    }
}

fn take_all<S: Store>(store: &S, numbers: Range<u64>) -> Vec<S::Held<'_>> {
    let mut held = Vec::with_capacity(capacity_outside_heap::<S::Held<'_>>(&numbers));
    held.extend(numbers.map(|number| store.take(S::Key::from_number(number))));
    held
}

/// Returns a capacity for the caller's list of guards with which glibc maps it apart, and unmaps it when it is dropped.
///
/// Otherwise the lists of later bursts come from the heap, where any small block above them keeps their address space.
fn capacity_outside_heap<T>(numbers: &Range<u64>) -> usize {
    /// glibc raises its `M_MMAP_THRESHOLD` to the size of each mapped block that is freed, but no further than this.
    const THRESHOLD_MAX: usize = 32 << 20;
    let len = (numbers.end - numbers.start) as usize;
    len.max(THRESHOLD_MAX / size_of::<T>().max(1) + 1)
}

/// Releases all keys but one in `interval`, and returns those.
fn release_most<'a, S: Store>(
    store: &'a S,
    held: Vec<S::Held<'a>>,
    interval: usize,
) -> Vec<S::Held<'a>> {
    let mut survivors = Vec::new();
    for (index, held) in held.into_iter().enumerate() {
        if (index + 1).is_multiple_of(interval) {
            survivors.push(held);
        } else {
            store.release(held);
        }
    }
    survivors
}

fn time(action: impl FnOnce()) -> Duration {
    let start = Instant::now();
    action();
    start.elapsed()
}
