//! A soak: everything that a lease table can do, at the same time, for as long as you like.
//!
//! ```sh
//! cargo run --release -p tools --bin soak                                   # a minute
//! cargo run --release -p tools --bin soak -- --minutes 600
//! cargo run --release -p tools --bin soak -- --threads 64                   # a large pool
//! RUSTFLAGS="--cfg leasehold_tiny" cargo run --release --target-dir target/tiny -p tools --bin soak
//! ```
//!
//! It makes one table after another. The seed chooses the settings of a table, and what its threads and tasks do: acquire,
//! wait, renew, revoke, cancel, forget, subscribe, and sweep, while the clock jumps. The table is checked in these ways:
//!
//! - the answers that the threads got are a [history](leasehold::testing::history) that a correct table can have;
//! - tokens rise, as every thread and task sees them;
//! - at the end each grant has ended once, each end was reported once, and a sweep has nothing left to do;
//! - leases are handed over, and their hangs are noticed, outside the table too;
//! - everything is done in time. A table that takes too long ends the program.
//!
//! Before each table its seed is stored in a line that `--verbose` prints, and that a failure prints in any case.
//! `--seed N --tables 1` makes that table again. Threads are not replayed, so a failure may take some tries.

mod history;
mod holders;
mod life;
mod plan;

use std::num::NonZeroU64;
use std::process::exit;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use lexopt::Arg::Long;
use lexopt::ValueExt;

use plan::Plan;

/// The number of seconds that a table may take. One takes some tenths of a second.
const SECS_MAX: u64 = 60;

/// A run of more tables must have handed over and stopped leases outside the table.
const TABLES_FOR_COVERAGE: u64 = 50;

struct Options {
    seed: u64,
    time: Duration,
    tables: u64,
    /// Replaces the number of threads that the seed chooses, which is at most four.
    threads: Option<u64>,
    verbose: bool,
}

fn options() -> Result<Options, lexopt::Error> {
    let now = std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_nanos() as u64);
    let (seed, time) = (now % 1_000_000_000, Duration::from_secs(60));
    let mut options = Options { seed, time, tables: u64::MAX, threads: None, verbose: false };
    let mut args = lexopt::Parser::from_env();
    while let Some(arg) = args.next()? {
        match arg {
            Long("seed") => options.seed = args.value()?.parse()?,
            Long("minutes") => {
                options.time = Duration::from_secs(60 * args.value()?.parse::<u64>()?);
            }
            Long("tables") => options.tables = args.value()?.parse()?,
            Long("threads") => options.threads = Some(args.value()?.parse::<NonZeroU64>()?.get()),
            Long("verbose") => options.verbose = true,
            other => return Err(other.unexpected()),
        }
    }
    Ok(options)
}

/// The seed of the present table, and when it was begun, in seconds since the start.
struct Watch {
    start: Instant,
    seed: AtomicU64,
    begun: AtomicU64,
    threads: Option<u64>,
}

impl Watch {
    /// Returns the options that make the present table again, and its plan.
    fn replay(&self) -> String {
        let seed = self.seed.load(Relaxed);
        let threads = self.threads.map_or(String::new(), |threads| format!(" --threads {threads}"));
        format!("--tables 1 --seed {seed}{threads}\n{:?}", Plan::of(seed, self.threads))
    }

    /// Ends the program if a table takes too long.
    fn look(&self) {
        loop {
            std::thread::sleep(Duration::from_secs(1));
            let begun = self.begun.load(Relaxed);
            if self.start.elapsed().as_secs() > begun + SECS_MAX {
                eprintln!("not done after {SECS_MAX} s: {}", self.replay());
                exit(1);
            }
        }
    }
}

fn main() {
    let options = options().unwrap_or_else(|error| {
        eprintln!(
            "{error}\nusage: soak [--seed N] [--minutes N] [--tables N] [--threads N] [--verbose]"
        );
        exit(2);
    });
    println!("--seed {}", options.seed);
    let start = Instant::now();
    let watch = Watch {
        start,
        seed: AtomicU64::new(options.seed),
        begun: AtomicU64::new(0),
        threads: options.threads,
    };
    let watch: &'static Watch = Box::leak(Box::new(watch));
    std::thread::spawn(|| watch.look());
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        eprintln!("{}", watch.replay());
        exit(1);
    }));
    let (mut total, mut printed) = (life::Totals::default(), start);
    for number in 0..options.tables {
        let seed = options.seed.wrapping_add(number);
        watch.seed.store(seed, Relaxed);
        watch.begun.store(start.elapsed().as_secs(), Relaxed);
        let plan = Plan::of(seed, options.threads);
        if options.verbose {
            println!("{seed}: {plan:?}");
        }
        total.add(life::live(&plan));
        let is_over = start.elapsed() >= options.time || number + 1 == options.tables;
        if is_over || printed.elapsed() > Duration::from_secs(10) {
            println!("{:.0?}: {} tables, {total}", start.elapsed(), number + 1);
            printed = Instant::now();
        }
        if is_over {
            // The tiny build's index is so small that the other leases can fill it.
            let is_exempt = number < TABLES_FOR_COVERAGE || cfg!(leasehold_tiny);
            assert!(
                is_exempt || total.has_reached_the_fast_path(),
                "the fast path was not reached"
            );
            break;
        }
    }
}
