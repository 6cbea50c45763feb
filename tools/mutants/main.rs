//! Mutation tests: small changes of the library's core, and the tests that notice them.
//!
//! ```sh
//! cargo run --release -p tools --bin mutants                          # a hundred, by seed 1
//! cargo run --release -p tools --bin mutants -- --seed 7 --count 20
//! cargo run --release -p tools --bin mutants -- --at src/threads/alarm.rs:72
//! cargo run --release -p tools --bin mutants -- --in src/leases --suites tests
//! ```
//!
//! 1. The seed draws mutants from all places where an operator, a condition or a result can be changed, or a statement
//!    left out. They are compiled into one copy of the source, below `target/mutants`. A change of the source leaves most of
//!    the drawn ones as they were.
//! 2. Each suite of test programs is built once, and run once without a mutant, to see how long each program takes and which
//!    mutants it comes past. Tests that fail then are no help, and their program is left out.
//! 3. For each mutant, the programs that come past it are run until one fails or takes too long. With `--all` all are run.
//!
//! Results are written to `target/mutants/results.txt`. The command goes on from there if it was interrupted; `--fresh`
//! begins again, as is right after larger changes. `survivors.txt` beside this file says why known survivors survive.

mod programs;
mod sites;
mod source;

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::exit;
use std::sync::Mutex;
use std::time::Instant;

use lexopt::Arg::Long;
use lexopt::ValueExt;

use programs::{Ended, Mistake, Program, SUITES};
use sites::Drawn;
use source::Source;

struct Options {
    seed: u64,
    count: usize,
    jobs: usize,
    /// Only the mutants of these lines.
    at: Vec<(String, usize)>,
    /// Only the mutants of the files whose paths begin with this.
    prefix: String,
    suites: Vec<String>,
    /// Only these programs, if there are any.
    tests: Vec<String>,
    all: bool,
    fresh: bool,
    list: bool,
}

const USAGE: &str = "usage: mutants [--seed N] [--count N] [--jobs N] [--at PATH:LINE] [--in PATH]
               [--suites tests,tiny,loom,shuttle] [--tests NAME,NAME] [--all] [--fresh] [--list]";

fn options() -> Result<Options, lexopt::Error> {
    let suites = SUITES.iter().map(|suite| suite.name.to_string()).collect();
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let (at, prefix, tests, seed, count) = (Vec::new(), String::new(), Vec::new(), 1, 100);
    let mut options = Options {
        seed,
        count,
        jobs,
        at,
        prefix,
        suites,
        tests,
        all: false,
        fresh: false,
        list: false,
    };
    let mut args = lexopt::Parser::from_env();
    while let Some(arg) = args.next()? {
        match arg {
            Long("seed") => options.seed = args.value()?.parse()?,
            Long("count") => options.count = args.value()?.parse()?,
            Long("jobs") => options.jobs = args.value()?.parse()?,
            Long("at") => {
                let place = args.value()?.string()?;
                let (path, line) = place.split_once(':').ok_or("--at takes PATH:LINE")?;
                options.at.push((path.into(), line.parse().map_err(|_| "--at takes PATH:LINE")?));
            }
            Long("in") => options.prefix = args.value()?.string()?,
            Long("suites") => {
                options.suites = args.value()?.string()?.split(',').map(Into::into).collect();
            }
            Long("tests") => {
                options.tests = args.value()?.string()?.split(',').map(Into::into).collect();
            }
            Long("all") => options.all = true,
            Long("fresh") => options.fresh = true,
            Long("list") => options.list = true,
            other => return Err(other.unexpected()),
        }
    }
    Ok(options)
}

/// Mutants with the numbers that they have in the copy.
type Chosen = Vec<(u32, Drawn)>;

/// Hashes a name to a place in the order of a seed.
fn rank(seed: u64, name: &str) -> u64 {
    // FNV-1a, and the last step of SplitMix64 (Steele, Lea and Flood, 2014), as FNV mixes its upper bits badly.
    let hash = name.bytes().fold(0xCBF2_9CE4_8422_2325 ^ seed, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3)
    });
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    hash ^ (hash >> 31)
}

/// Brings all mutants into an order that depends on the seed and on their names.
fn shuffled(sources: &[Source], options: &Options) -> VecDeque<Drawn> {
    let (mut all, mut seen) = (Vec::new(), BTreeMap::<String, usize>::new());
    for (file, source) in sources.iter().enumerate() {
        for mutant in sites::mutants(source) {
            let mut name =
                format!("{} {}: {}", source.path, mutant.function, mutant.describe(source));
            let times = seen.entry(name.clone()).or_default();
            *times += 1;
            if *times > 1 {
                name = format!("{name} ({times})");
            }
            all.push(Drawn { file, mutant, name });
        }
    }
    all.retain(|drawn| sources[drawn.file].path.starts_with(&options.prefix));
    if !options.at.is_empty() {
        all.retain(|drawn| {
            options.at.contains(&(sources[drawn.file].path.clone(), drawn.mutant.line))
        });
    }
    all.sort_by_cached_key(|drawn| rank(options.seed, &drawn.name));
    all.into()
}

/// Makes the copy with as many mutants as asked for. Those that do not compile are replaced by the next ones.
fn choose(root: &Path, work: &Path, sources: &[Source], options: &Options) -> io::Result<Chosen> {
    let mut rest = shuffled(sources, options);
    let count = if options.at.is_empty() { options.count } else { rest.len() };
    println!("{} places in {} files", rest.len(), sources.len());
    let (mut chosen, mut number): (Chosen, u32) = (Vec::new(), 0);
    loop {
        while chosen.len() < count {
            let Some(drawn) = rest.pop_front() else { break };
            number += 1;
            chosen.push((number, drawn));
        }
        if options.list {
            return Ok(chosen);
        }
        source::copy(root, &work.join("source"), sources, &chosen)?;
        let errors = programs::check(&work.join("source"), &work.join("check"))?;
        if errors.is_empty() {
            return Ok(chosen);
        }
        let before = chosen.len();
        for Mistake { path, line, column } in errors {
            let text = fs::read_to_string(work.join("source").join(&path))?;
            let start: usize = text.split_inclusive('\n').take(line - 1).map(str::len).sum();
            // The error is in the mutant whose switch comes last before it.
            let text = &text[..text.len().min(start + column)];
            let wrong = text
                .rsplit_once("mutant::is(")
                .and_then(|(_, rest)| rest.split(')').next()?.parse().ok());
            chosen.retain(|(number, ..)| Some(*number) != wrong);
        }
        if chosen.len() == before {
            return Err(io::Error::other("the copy does not compile, and no mutant is the reason"));
        }
    }
}

/// Builds the suites, and measures the programs without a mutant. The fastest come first within a suite.
fn prepare(work: &Path, options: &Options) -> io::Result<Vec<Program>> {
    let copy = work.join("source");
    let mut programs = Vec::new();
    for suite in SUITES.iter().filter(|suite| options.suites.iter().any(|name| name == suite.name))
    {
        let start = Instant::now();
        let mut built = suite.build(&copy, work, &options.tests)?;
        println!("{}: {} programs, built in {:.0?}", suite.name, built.len(), start.elapsed());
        let start = Instant::now();
        for program in &mut built {
            let ended = program.measure(&copy, work)?;
            program.name = format!("{}/{}", suite.name, program.name);
            if let Ended::Passed = ended {
                continue;
            }
            println!("left out, as it fails without a mutant: {}: {ended:?}", program.name);
            program.name.clear();
        }
        println!("{}: takes {:.0?} without a mutant", suite.name, start.elapsed());
        built.retain(|program| !program.name.is_empty());
        built.sort_by_key(|program| program.takes);
        programs.extend(built);
    }
    Ok(programs)
}

/// Returns which tests find a mutant; `None` if none does.
fn find(mutant: u32, programs: &[Program], work: &Path, all: bool) -> io::Result<Option<String>> {
    let mut found = Vec::new();
    for program in programs.iter().filter(|program| program.reached.contains(&mutant)) {
        match program.try_mutant(mutant, &work.join("source"), work)? {
            Ended::Passed => continue,
            Ended::Failed(tests) => found.push(format!("{}: {}", program.name, tests.join(", "))),
            Ended::Late => found.push(format!("{}: takes too long", program.name)),
        }
        if !all {
            break;
        }
    }
    Ok((!found.is_empty()).then(|| found.join("; ")))
}

fn run(options: &Options) -> io::Result<bool> {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let work = root.join("target/mutants");
    let sources = source::read(&root)?;
    let chosen = choose(&root, &work, &sources, options)?;
    if options.list {
        chosen
            .iter()
            .for_each(|(_, drawn)| println!("{} (line {})", drawn.name, drawn.mutant.line));
        return Ok(true);
    }
    let programs = prepare(&work, options)?;
    let survivors = try_all(&chosen, &programs, &work, options)?;
    Ok(report(chosen.len(), &survivors))
}

/// Runs the programs with each mutant, unless the result is known. Returns the survivors.
fn try_all(
    mutants: &[(u32, Drawn)],
    programs: &[Program],
    work: &Path,
    options: &Options,
) -> io::Result<Vec<String>> {
    let results = work.join("results.txt");
    if options.fresh && results.exists() {
        fs::remove_file(&results)?;
    }
    let text = fs::read_to_string(&results).unwrap_or_default();
    let done: BTreeMap<_, _> = text.lines().filter_map(|line| line.split_once('\t')).collect();
    let file = Mutex::new(OpenOptions::new().create(true).append(true).open(&results)?);
    let (queue, survivors) = (Mutex::new(mutants.iter()), Mutex::new(Vec::new()));
    let work_off = || -> io::Result<()> {
        loop {
            let Some((number, Drawn { name, mutant, .. })) = queue.lock().unwrap().next() else {
                return Ok(());
            };
            let found = match done.get(&**name) {
                Some(found) => Some((*found).to_string()).filter(|found| found != "-"),
                None => {
                    let found = find(*number, programs, work, options.all)?;
                    writeln!(file.lock().unwrap(), "{name}\t{}", found.as_deref().unwrap_or("-"))?;
                    found
                }
            };
            println!(
                "{name}\n    line {}: {}",
                mutant.line,
                found.as_deref().unwrap_or("SURVIVES")
            );
            if found.is_none() {
                survivors.lock().unwrap().push(name.clone());
            }
        }
    };
    std::thread::scope(|threads| {
        let threads: Vec<_> = (0..options.jobs.max(1)).map(|_| threads.spawn(work_off)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    })?;
    Ok(survivors.into_inner().unwrap())
}

/// Prints the survivors. Returns whether at most one mutant in twenty survives without a known reason.
fn report(all: usize, survivors: &[String]) -> bool {
    let known: BTreeMap<&str, &str> =
        include_str!("survivors.txt").lines().filter_map(|line| line.split_once(" = ")).collect();
    println!("\n{} of {all} mutants were found. Survivors:", all - survivors.len());
    let mut unknown = 0;
    for name in survivors {
        let reason = known.get(&**name).copied();
        unknown += usize::from(reason.is_none());
        println!("{name}\n    {}", reason.unwrap_or("no reason is known"));
    }
    unknown * 20 <= all
}

fn main() {
    let options = options().unwrap_or_else(|error| {
        eprintln!("{error}\n{USAGE}");
        exit(2);
    });
    match run(&options) {
        Ok(true) => {}
        Ok(false) => exit(1),
        Err(error) => {
            eprintln!("{error}");
            exit(2);
        }
    }
}
