//! Checks the memory and the speed after bursts of keys against their targets: `cargo bench --bench bursts -- [OPTIONS]`.
//!
//! [`bench_support::bursts`] has the workload, and [`targets`] the limits. A run fails if a subject does not do its
//! work, but never because of a result.

mod targets;

use std::error::Error;
use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use bench_support::bursts::{self, Burst, Settings, Subject, TERM, process};
use lexopt::Arg::{Long, Short};
use lexopt::ValueExt;

const HELP: &str = "\
Measures the memory and the speed after bursts of keys, and prints each result beside its target. It needs Linux.

Usage: bursts [--only SUBJECT]... [--keys u64|string] [--size N] [--survivors N] [--threads N] [--bursts N]
              [--wait SECONDS] [--huge-pages]

  --only SUBJECT  table, sessions, leases, holders (a holder per request), lock, rw_lock, locked_map,
                  or one of the peers lockmap, dashmap and moka; all by default
  --keys TYPE     only integers or only strings; both by default
  --size N        the keys that a burst holds at once; 1000000 by default
  --survivors N   one in N of them outlives its burst; 10000 by default
  --threads N     the threads that share each burst; 1 by default
  --bursts N      3 by default; with more, it also compares the last with the third
  --wait SECONDS  how long the last burst waits before it measures again; 0 by default, and at most 500
  --huge-pages    gives the heap transparent huge pages, and reports those that the call leaves allocated;
                  it needs glibc 2.35, and Linux 6.12 on a quiet machine

The targets are for the default size and survivors. Two of them take minutes for each subject and key type:

  --bursts 100 --threads 4   the resident memory stays flat
  --wait 300                 the kernel does not take the memory back";

/// The keys that are held during the wait must outlast it.
const WAIT_MAX: Duration = TERM.saturating_sub(Duration::from_secs(100));

#[derive(Clone, Copy)]
enum Keys {
    Integers,
    Strings,
}

impl Keys {
    const ALL: [Self; 2] = [Self::Integers, Self::Strings];

    fn name(self) -> &'static str {
        match self {
            Self::Integers => "u64",
            Self::Strings => "string",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|keys| keys.name() == name)
    }
}

struct Options {
    subjects: Vec<Subject>,
    keys: Vec<Keys>,
    settings: Settings,
    huge_pages: bool,
}

impl Options {
    fn from_arguments() -> Result<Self, lexopt::Error> {
        let mut subjects = Vec::new();
        let mut keys = Vec::from(Keys::ALL);
        let mut settings = Settings::default();
        let mut huge_pages = false;
        let mut arguments = lexopt::Parser::from_env();
        while let Some(argument) = arguments.next()? {
            match argument {
                Long("only") => {
                    let subject = |name: &str| Subject::named(name).ok_or("see `--help`");
                    subjects.push(arguments.value()?.parse_with(subject)?);
                }
                Long("keys") => {
                    let named = |name: &str| Keys::named(name).ok_or("use `u64` or `string`");
                    keys = vec![arguments.value()?.parse_with(named)?];
                }
                Long("size") => settings.size = arguments.value()?.parse::<NonZeroU64>()?.get(),
                Long("survivors") => {
                    settings.survivor_interval = arguments.value()?.parse::<NonZeroUsize>()?.get();
                }
                Long("threads") => {
                    settings.threads = arguments.value()?.parse::<NonZeroU64>()?.get();
                }
                Long("bursts") => {
                    settings.bursts = arguments.value()?.parse::<NonZeroUsize>()?.get();
                }
                Long("wait") => settings.wait = Duration::from_secs(arguments.value()?.parse()?),
                Long("huge-pages") => huge_pages = true,
                // Cargo passes this to every bench.
                Long("bench") => {}
                Short('h') | Long("help") => {
                    println!("{HELP}");
                    std::process::exit(0);
                }
                other => return Err(other.unexpected()),
            }
        }
        if settings.wait > WAIT_MAX {
            return Err(format!("`--wait` is at most {}", WAIT_MAX.as_secs()).into());
        }
        if subjects.is_empty() {
            subjects = Subject::ALL.into();
        }
        Ok(Self { subjects, keys, settings, huge_pages })
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::from_arguments()?;
    if let Some(order) = process::order() {
        let parse = |(subject, keys)| Subject::named(subject).zip(Keys::named(keys));
        let (subject, keys) = order.split_once(' ').and_then(parse).ok_or("an invalid order")?;
        measure(subject, keys, &options);
        return Ok(());
    }
    println!("# {:?}", options.settings);
    println!("# Sizes are resident MiB above those before the first burst.");
    println!("# A step's time is over that before the first burst.");
    for subject in &options.subjects {
        for keys in &options.keys {
            let order = format!("{} {}", subject.name(), keys.name());
            println!("\n{order}");
            let mut command = process::command(&order);
            if options.huge_pages {
                process::use_huge_pages(&mut command);
            }
            let status = command.status()?;
            if !status.success() {
                return Err(format!("`{order}` failed: {status}").into());
            }
        }
    }
    Ok(())
}

fn measure(subject: Subject, keys: Keys, options: &Options) {
    let bursts = match keys {
        Keys::Integers => bursts::measure::<u64>(subject, options.settings),
        Keys::Strings => bursts::measure::<String>(subject, options.settings),
    };
    print_bursts(&bursts);
    for check in targets::checks(subject, keys, &bursts) {
        println!("  {check}");
    }
    if options.huge_pages {
        match targets::partly_purged(&bursts) {
            Some(check) => println!("  {check}"),
            None => println!("  this kernel does not count the huge pages that stay allocated"),
        }
    }
}

/// Prints the first three bursts, and every tenth and the last of the others.
fn print_bursts(bursts: &[Burst]) {
    println!(
        "  burst    peak  released  shrunk   later  address space  fill ms  call ms  step before, after the call"
    );
    for (number, burst) in (1_usize..).zip(bursts) {
        if number > 3 && !number.is_multiple_of(10) && number < bursts.len() {
            continue;
        }
        println!(
            "  {number:5} {:7.1} {:9.1} {:7.1} {:7.1} {:14.1} {:8} {:8} {:12.2} {:6.2}",
            burst.peak.resident,
            burst.released.resident,
            burst.shrunk.resident,
            burst.later.resident,
            burst.later.address_space,
            burst.fill.as_millis(),
            burst.call.as_millis(),
            burst.step_before_call,
            burst.step_after_call,
        );
    }
}
