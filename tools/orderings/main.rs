//! Finds out which loom model fails without which ordering, and writes that into `tools/orderings/results.txt`.
//!
//! Each ordering of `src` is weakened alone, and the models that make the operation run until one fails: the fastest
//! first, on two threads. Every result is written at once. So the program can be stopped, and goes on the next time.

#[path = "../../tests/tidy/lexer.rs"]
#[allow(dead_code, reason = "`tests/tidy` uses more of it")]
mod lexer;
mod models;
#[path = "../../tests/tidy/orderings/mod.rs"]
mod orderings;
#[path = "../../tests/tidy/sources.rs"]
#[allow(dead_code, reason = "`tests/tidy` uses more of it")]
mod sources;

use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Instant;
use std::{fs, io, thread};

use models::Model;
use orderings::results::{self, Outcome, Results, Verdict, Weakening};
use orderings::sites::{self, Site};
use sources::{all, root};

const HELP: &str = "\
Finds out which loom model fails without which ordering.

cargo run -p tools --bin orderings -- [OPTIONS]

  --plan         only print what would be done
  --only TEXT    only operations whose file or name contains this, such as `hub.rs` or `Slot::claim`; may be repeated
  --models TEXT  only try models whose path contains this, such as `holder::`; may be repeated
  --secs N       how long each model may run [5]; orderings that no model needed in less are tried again
  --again        try again what is known already
  --sample       only verify the first recorded failure of each source file
  --verify       only verify every recorded failure
  --sync         only add new operations to the results as untried, and remove those that are gone
";
/// How many models run at a time.
const THREADS: usize = 2;
/// The limit for reproducing a recorded failure. Loom explores in a fixed order and found it within seconds, so only
/// a result that no longer holds takes this long.
const VERIFY_SECS: u64 = 120;

#[derive(Default)]
struct Args {
    plan: bool,
    only: Vec<String>,
    models: Vec<String>,
    secs: u64,
    again: bool,
    sample: bool,
    verify: bool,
    sync: bool,
}

impl Args {
    fn read() -> Result<Self, lexopt::Error> {
        use lexopt::prelude::*;

        let mut args = Self { secs: 5, ..Self::default() };
        let mut parser = lexopt::Parser::from_env();
        while let Some(arg) = parser.next()? {
            match arg {
                Long("plan") => args.plan = true,
                Long("only") => args.only.push(parser.value()?.string()?),
                Long("models") => args.models.push(parser.value()?.string()?),
                Long("secs") => args.secs = parser.value()?.parse()?,
                Long("again") => args.again = true,
                Long("sample") => args.sample = true,
                Long("verify") => args.verify = true,
                Long("sync") => args.sync = true,
                Long("help") | Short('h') => {
                    print!("{HELP}");
                    std::process::exit(0);
                }
                _ => return Err(arg.unexpected()),
            }
        }
        Ok(args)
    }

    fn selects(&self, site: &Site) -> bool {
        let name = format!("{} {}", site.file, site.name);
        self.only.is_empty() || self.only.iter().any(|text| name.contains(text))
    }
}

fn main() -> ExitCode {
    let done = Args::read().map_err(io::Error::other).and_then(|args| run(&args));
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether everything is as it should be.
fn run(args: &Args) -> io::Result<bool> {
    let sites = sites::find(&all(&["src"])).sites;
    let text = fs::read_to_string(root().join(results::PATH))?;
    let mut results = Results::parse(&text);
    results.update(&sites);
    if args.sync {
        write(&results)?;
        return Ok(true);
    }
    let (programs, number) = models::build(args.secs)?;
    let mut models = Vec::new();
    for program in programs {
        models.extend(models::list(&program)?);
    }
    if args.sample || args.verify {
        return verify(&sites, &results, &models, args);
    }
    if !args.models.is_empty() {
        models.retain(|model| args.models.iter().any(|text| model.name.contains(text)));
    }
    explore(&mut models, number, args)?;
    let plan = Plan::new(&sites, &results, &models, args);
    plan.print(args);
    if !args.plan {
        let results = Mutex::new(results);
        plan.run(&sites, &results, args)?;
        print_unexplained(&results.into_inner().expect("no thread panicked"));
    }
    Ok(true)
}

fn write(results: &Results) -> io::Result<()> {
    fs::write(root().join(results::PATH), results.to_text())
}

/// Calls a function for each item, on several threads. Ends early if one call fails.
fn for_each<T: Send>(
    items: impl Iterator<Item = T> + Send,
    act: impl Fn(T) -> io::Result<()> + Sync,
) -> io::Result<()> {
    let items = Mutex::new(items);
    let next = || items.lock().expect("no thread panicked").next();
    let work = || -> io::Result<()> {
        while let Some(item) = next() {
            act(item)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a thread panicked"))
    })
}

/// Finds out which operations each model makes, unless an earlier run has.
fn explore(models: &mut [Model], programs: u64, args: &Args) -> io::Result<()> {
    let mut new = Vec::new();
    for model in models {
        if !model.restore(programs) {
            new.push(model);
        }
    }
    if !new.is_empty() {
        let most = new.len() as u64 * args.secs / THREADS as u64 / 60 + 1;
        println!("Finding out what {} models do: about {most} minutes at most.", new.len());
    }
    for_each(new.into_iter(), |model| {
        if !model.explore(args.secs)? {
            println!("{} fails without any weakening, and is left out", model.name);
        }
        model.store(programs)
    })
}

// ---- weakening -------------------------------------------------------------------------------------

/// An operation to weaken, and the models that make it.
struct Task<'a> {
    site: &'a Site,
    parts: Vec<&'static str>,
    /// The fastest first.
    models: Vec<&'a Model>,
}

struct Plan<'a>(Vec<Task<'a>>);

impl<'a> Plan<'a> {
    fn new(sites: &'a [Site], results: &Results, models: &'a [Model], args: &Args) -> Self {
        let is_open = |site: &Site, part: &str| match results.get(site, part) {
            Some(Outcome { verdict: Verdict::Passes(secs), .. }) => *secs < args.secs,
            Some(Outcome { verdict: Verdict::Fails(_), .. }) => false,
            Some(_) => true,
            None => false,
        };
        let task = |site: &'a Site| {
            let mut parts = site.parts();
            parts.retain(|part| args.again || is_open(site, part));
            let mut models: Vec<&Model> =
                models.iter().filter(|model| model.reached.contains(&place(site))).collect();
            models.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
            (!parts.is_empty()).then_some(Task { site, parts, models })
        };
        Self(sites.iter().filter(|site| args.selects(site)).filter_map(task).collect())
    }

    fn print(&self, args: &Args) {
        let mut seconds = 0.0;
        for Task { site, parts, models } in &self.0 {
            let all: f64 = models.iter().map(|model| model.seconds).sum();
            seconds += all * parts.len() as f64;
            let (parts, models) = (parts.join(", "), models.len());
            println!("{} {}: without {parts}, {models} models", site.file, site.name);
        }
        let most = seconds / THREADS as f64 / 60.0;
        let (operations, secs) = (self.0.len(), args.secs);
        println!(
            "{operations} operations, {secs} s for each model: {most:.0} minutes if no model fails"
        );
    }

    fn run(&self, sites: &[Site], results: &Mutex<Results>, args: &Args) -> io::Result<()> {
        for_each(self.0.iter(), |task| {
            for part in &task.parts {
                let key: Weakening =
                    (task.site.file.clone(), task.site.name.clone(), (*part).to_owned());
                let is_needed = |results: &Results| results.is_half_needed(task.site);
                if *part == "both" && is_needed(&results.lock().expect("no thread panicked")) {
                    continue;
                }
                let verdict = task.weaken(part, args.secs)?;
                let mut results = results.lock().expect("no thread panicked");
                let outcome = results.0.entry(key);
                let outcome =
                    outcome.or_insert(Outcome { verdict: Verdict::Untried, reason: String::new() });
                // The first failure outdates the reason why no model failed. A note on an earlier failure stays.
                let has_failed_before = matches!(outcome.verdict, Verdict::Fails(_));
                if matches!(verdict, Verdict::Fails(_)) && !has_failed_before {
                    outcome.reason.clear();
                }
                outcome.verdict = verdict;
                results.update(sites);
                write(&results)?;
            }
            Ok(())
        })
    }
}

impl Task<'_> {
    /// Runs the models without a part of the ordering until one fails.
    fn weaken(&self, part: &str, secs: u64) -> io::Result<Verdict> {
        let Site { file, name, .. } = self.site;
        let (weakening, began) = (format!("{part} {}", place(self.site)), Instant::now());
        for model in &self.models {
            if model.run_weakened(&weakening, secs)?.failed {
                let (model, took) = (model.short_name(), began.elapsed());
                println!("{file} {name}, {part}: {model} fails, after {took:.1?}");
                return Ok(Verdict::Fails(model.into()));
            }
        }
        println!("{file} {name}, {part}: none of {} models fails", self.models.len());
        Ok(if self.models.is_empty() { Verdict::Unreached } else { Verdict::Passes(secs) })
    }
}

/// Returns where an operation is, as the models print it.
fn place(site: &Site) -> String {
    let (line, column) = site.place;
    format!("{}:{line}:{column}", site.file)
}

fn print_unexplained(results: &Results) {
    if results.unexplained().next().is_some() {
        println!(
            "\nNo model fails without these. Each needs a model, a weaker ordering in the source, or a reason:"
        );
        println!("add it to its line in {}, after a semicolon.", results::PATH);
    }
    results.unexplained().for_each(|open| println!("{open}"));
}

// ---- verifying -------------------------------------------------------------------------------------

/// Returns whether a model of that name fails with a weakening. A timeout is no failure.
fn reproduces(models: &[Model], name: &str, weakening: &str) -> io::Result<bool> {
    // A race divides its time among its starting threads. A short run reaches the later ones sooner.
    for secs in [2, 15, VERIFY_SECS] {
        for model in models.iter().filter(|model| model.short_name() == name) {
            if model.run_weakened(weakening, secs)?.failed {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns whether recorded failures still occur. The selection depends only on the source and the results.
fn verify(sites: &[Site], results: &Results, models: &[Model], args: &Args) -> io::Result<bool> {
    let mut known = Vec::new();
    for site in sites.iter().filter(|site| args.selects(site)) {
        for part in site.parts() {
            if let Some(Outcome { verdict: Verdict::Fails(name), .. }) = results.get(site, part) {
                known.push((site, part, name));
            }
        }
    }
    if known.is_empty() {
        return Err(io::Error::other("no recorded failure to verify"));
    }
    if args.sample {
        known.dedup_by_key(|(site, ..)| &site.file);
    }
    let wrong = Mutex::new(0);
    for_each(known.into_iter(), |(site, part, name)| {
        let is_wrong = !reproduces(models, name, &format!("{part} {}", place(site)))?;
        let verdict = if is_wrong { "DOES NOT FAIL" } else { "fails" };
        println!("{} {} without {part}: {name} {verdict}", site.file, site.name);
        *wrong.lock().expect("no thread panicked") += u32::from(is_wrong);
        Ok(())
    })?;
    let wrong = wrong.into_inner().expect("no thread panicked");
    if wrong > 0 {
        println!(
            "{wrong} results do not hold any more: run `cargo run -p tools --bin orderings -- --again --only NAME`"
        );
    }
    Ok(wrong == 0)
}
