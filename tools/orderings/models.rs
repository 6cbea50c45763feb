//! The models: building them, running one, and which operations each of them makes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::sources::root;

/// How long a model may take to end after it has panicked. One that hangs has failed, too.
const AFTER_PANIC: Duration = Duration::from_secs(3);

pub(crate) struct Model {
    program: PathBuf,
    pub(crate) name: String,
    /// How long it takes if nothing is weakened.
    pub(crate) seconds: f64,
    /// The operations that it makes, such as `src/table/store/slot.rs:82:14`.
    pub(crate) reached: BTreeSet<String>,
}

/// How a run of a model ended.
pub(crate) struct Run {
    pub(crate) failed: bool,
    pub(crate) seconds: f64,
    output: String,
}

fn folder() -> PathBuf {
    root().join("target/loom/orderings")
}

/// Builds the models, and copies the programs: so their places in the source stay those of now. Returns the copies, and
/// a number that changes with them and with the time that a model has.
pub(crate) fn build(seconds: u64) -> io::Result<(Vec<PathBuf>, u64)> {
    let mut cargo = Command::new(env!("CARGO"));
    let flags = "--cfg leasehold_loom";
    cargo.args(["test", "--profile=model", "--locked", "--no-run", "--message-format=json"]);
    cargo.args(["-p", "leasehold", "--target-dir", "target/loom", "--test", "loom"]);
    let built =
        cargo.current_dir(root()).env("RUSTFLAGS", flags).stderr(Stdio::inherit()).output()?;
    if !built.status.success() {
        return Err(io::Error::other("the models do not build"));
    }
    let messages = String::from_utf8_lossy(&built.stdout);
    let programs = messages.lines().filter_map(|line| {
        let (_, rest) = line.split_once("\"executable\":\"")?;
        rest.split('"').next().map(PathBuf::from)
    });
    fs::create_dir_all(folder())?;
    let (mut copies, mut hasher) = (Vec::new(), DefaultHasher::new());
    seconds.hash(&mut hasher);
    for program in programs {
        let copy = folder().join(program.file_name().expect("a program has a name"));
        let bytes = fs::read(&program)?;
        bytes.hash(&mut hasher);
        // Another run of this tool may have it open.
        if fs::read(&copy).ok().as_ref() != Some(&bytes) {
            let _ = fs::remove_file(&copy);
            fs::copy(&program, &copy)?;
        }
        copies.push(copy);
    }
    Ok((copies, hasher.finish()))
}

/// Returns the models of a program, which have not run yet.
pub(crate) fn list(program: &Path) -> io::Result<Vec<Model>> {
    let listed = Command::new(program).args(["--list", "--format", "terse"]).output()?;
    let names = String::from_utf8_lossy(&listed.stdout).into_owned();
    let names = names.lines().filter_map(|line| line.strip_suffix(": test"));
    let model = |name: &str| Model {
        program: program.into(),
        name: name.into(),
        seconds: 0.0,
        reached: BTreeSet::new(),
    };
    Ok(names.map(model).collect())
}

impl Model {
    /// Returns its name without the module.
    pub(crate) fn short_name(&self) -> &str {
        self.name.rsplit("::").next().unwrap_or(&self.name)
    }

    /// Runs the model with one operation weakened: `release src/table/store/slot.rs:82:14`.
    pub(crate) fn run_weakened(&self, weakening: &str, seconds: u64) -> io::Result<Run> {
        self.run(("LEASEHOLD_WEAKEN", weakening), seconds)
    }

    /// Finds out which operations the model makes, and how long it takes. Returns whether it passes.
    pub(crate) fn explore(&mut self, seconds: u64) -> io::Result<bool> {
        let run = self.run(("LEASEHOLD_REACHED", "1"), seconds)?;
        // The first one may come behind the name of the test.
        let reached = run.output.split("reached ").skip(1).filter_map(|rest| rest.lines().next());
        self.reached =
            reached.filter(|place| place.starts_with("src/")).map(str::to_owned).collect();
        self.seconds = run.seconds;
        Ok(!run.failed)
    }

    fn run(&self, (name, value): (&str, &str), seconds: u64) -> io::Result<Run> {
        let output = folder().join(format!("output-{:?}", thread::current().id()));
        let file = File::create(&output)?;
        let mut command = Command::new(&self.program);
        command.args(["--exact", &self.name, "--nocapture", "--test-threads=1"]);
        command.env(name, value).env("RUST_BACKTRACE", "0").current_dir(root());
        let limit = seconds.to_string();
        command.env("LEASEHOLD_LOOM_SECS", &limit).env("LOOM_MAX_DURATION", &limit);
        let began = Instant::now();
        let child = command.stdout(file.try_clone()?).stderr(file).spawn()?;
        // A model looks at the time only now and then.
        let failed = wait(child, &output, Duration::from_secs(3 * seconds + 5))?;
        let (seconds, text) = (began.elapsed().as_secs_f64(), fs::read(&output)?);
        fs::remove_file(&output)?;
        Ok(Run { failed, seconds, output: String::from_utf8_lossy(&text).into_owned() })
    }
}

/// Waits until a model ends. Returns whether it failed.
fn wait(mut child: Child, output: &Path, limit: Duration) -> io::Result<bool> {
    let (began, mut panicked) = (Instant::now(), None);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(!status.success());
        }
        if panicked.is_none() && String::from_utf8_lossy(&fs::read(output)?).contains("panicked at")
        {
            panicked = Some(Instant::now());
        }
        let hangs = panicked.is_some_and(|since: Instant| since.elapsed() > AFTER_PANIC);
        if hangs || began.elapsed() > limit {
            child.kill()?;
            child.wait()?;
            return Ok(panicked.is_some());
        }
        thread::sleep(Duration::from_millis(10));
    }
}

// ---- what is known of these programs ---------------------------------------------------------------

fn path(programs: u64) -> PathBuf {
    folder().join(format!("reached-{programs:016x}"))
}

impl Model {
    /// Fills in what an earlier run has stored. Returns whether there was anything.
    pub(crate) fn restore(&mut self, programs: u64) -> bool {
        let text = fs::read_to_string(path(programs)).unwrap_or_default();
        let name = format!("{} ", self.name);
        let Some(known) = text.lines().find_map(|line| line.strip_prefix(&name)) else {
            return false;
        };
        let mut words = known.split(' ');
        self.seconds = words.next().and_then(|seconds| seconds.parse().ok()).unwrap_or(0.0);
        self.reached = words.map(str::to_owned).collect();
        true
    }

    /// Stores what is known of the model.
    pub(crate) fn store(&self, programs: u64) -> io::Result<()> {
        let reached: Vec<&str> = self.reached.iter().map(String::as_str).collect();
        let line = format!("{} {:.2} {}\n", self.name, self.seconds, reached.join(" "));
        let mut file = File::options().create(true).append(true).open(path(programs))?;
        file.write_all(line.as_bytes())
    }
}
