//! Building the test programs, and running them.

use std::collections::HashSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use crate::source::{REACHED, VARIABLE};

/// Test programs that are built together.
pub(crate) struct Suite {
    pub(crate) name: &'static str,
    /// The `--cfg` that they are built with.
    cfg: &'static str,
    targets: &'static [&'static str],
    /// Whether a panic shows that a test has failed. After it a model may not end.
    are_models: bool,
}

/// In the order in which they are run, until one finds the mutant.
pub(crate) const SUITES: [Suite; 4] = [
    Suite { name: "tests", cfg: "", targets: &["--lib", "--tests"], are_models: false },
    Suite {
        name: "tiny",
        cfg: "leasehold_tiny",
        targets: &["--lib", "--tests"],
        are_models: false,
    },
    Suite {
        name: "loom",
        cfg: "leasehold_loom",
        targets: &["--profile=model", "--test=loom"],
        are_models: true,
    },
    Suite {
        name: "shuttle",
        cfg: "leasehold_shuttle",
        targets: &["--profile=model", "--test=shuttle"],
        are_models: true,
    },
];

/// Reads the source and not the library, so that it finds every mutant.
const LEFT_OUT: [&str; 1] = ["tidy"];

/// The modules of the binary `leases`. Each counts as a program, so that a mutant runs only those that reach it.
const MODULES: [&str; 12] = [
    "cancellation",
    "grantor",
    "holder",
    "lock",
    "monitor",
    "ordinary",
    "patterns",
    "pool",
    "process",
    "sessions",
    "stalled",
    "waiting",
];

/// The longest time without output for a program that has not been measured.
const SLOWEST: Duration = Duration::from_secs(1800);

#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) name: String,
    file: PathBuf,
    /// The only one of the [`MODULES`] that it runs.
    module: Option<&'static str>,
    is_model: bool,
    /// How long it takes without a mutant.
    pub(crate) takes: Duration,
    /// The longest time without output in that run, which is about that of its slowest test.
    silence: Duration,
    /// The mutants that it came past in one run without any.
    pub(crate) reached: HashSet<u32>,
}

/// How a run of a program ended.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    Passed,
    /// These tests failed.
    Failed(Vec<String>),
    /// No test ended for too long.
    Late,
}

fn cargo(copy: &Path, target: &Path, cfg: &str) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(copy).env("CARGO_TARGET_DIR", target).env("CARGO_PROFILE_DEV_DEBUG", "0");
    cargo.env("CARGO_INCREMENTAL", "0");
    if !cfg.is_empty() {
        cargo.env("RUSTFLAGS", format!("--cfg {cfg}"));
    }
    cargo
}

/// Where the compiler has found an error.
pub(crate) struct Mistake {
    pub(crate) path: String,
    pub(crate) line: usize,
    pub(crate) column: usize,
}

/// Compiles the library, and returns the errors.
pub(crate) fn check(copy: &Path, target: &Path) -> io::Result<Vec<Mistake>> {
    let arguments =
        ["check", "--locked", "--quiet", "--lib", "-p", "leasehold", "--message-format=short"];
    let done = cargo(copy, target, "").args(arguments).output()?;
    if done.status.success() {
        return Ok(Vec::new());
    }
    let text = String::from_utf8_lossy(&done.stderr);
    let errors: Vec<_> = text
        .lines()
        .filter(|line| line.contains(": error"))
        .filter_map(|line| {
            let mut parts = line.splitn(4, ':');
            let (path, line) = (parts.next()?.into(), parts.next()?.parse().ok()?);
            Some(Mistake { path, line, column: parts.next()?.parse().ok()? })
        })
        .collect();
    if errors.is_empty() { Err(io::Error::other(text.into_owned())) } else { Ok(errors) }
}

impl Suite {
    /// Builds the programs. Each suite has a folder of its own, so that none is built twice.
    ///
    /// If `only` names some, no others are built. `lib` has the unit tests.
    pub(crate) fn build(
        &self,
        copy: &Path,
        target: &Path,
        only: &[String],
    ) -> io::Result<Vec<Program>> {
        let mut cargo = cargo(copy, &target.join(self.name), self.cfg);
        cargo.args(["test", "--no-run", "--locked", "-p", "leasehold"]);
        let is_program = |target: &&&str| **target != "--profile=model";
        if only.is_empty() {
            cargo.args(self.targets);
        } else {
            cargo.args(self.targets.iter().filter(|target| !is_program(target)));
            let target = |name: &String| match name.as_str() {
                "lib" => "--lib".into(),
                module if MODULES.contains(&module) => "--test=leases".into(),
                _ => format!("--test={name}"),
            };
            cargo.args(only.iter().map(target));
        }
        let done = cargo.stdout(Stdio::null()).output()?;
        let text = String::from_utf8_lossy(&done.stderr);
        if !done.status.success() {
            return Err(io::Error::other(text.into_owned()));
        }
        let program = |line: &str| {
            // For example `  Executable tests/dropped.rs (target/debug/build/leasehold/1234/out/dropped-1234)`.
            let (_, file) = line.trim().strip_prefix("Executable ")?.rsplit_once(" (")?;
            let file = copy.join(file.trim_end_matches(')'));
            let (name, _) = file.file_name()?.to_str()?.rsplit_once('-')?;
            let name = name.to_string();
            let (is_model, takes, reached) = (self.are_models, Duration::ZERO, HashSet::new());
            Some(Program { name, file, module: None, is_model, takes, silence: takes, reached })
        };
        let mut programs = Vec::new();
        for program in text.lines().filter_map(program) {
            if program.name == "leases" {
                let is_chosen = |module: &&str| {
                    only.is_empty() || only.iter().any(|it| it == module || it == "leases")
                };
                let module = |name: &'static str| Program {
                    name: name.into(),
                    module: Some(name),
                    ..program.clone()
                };
                programs.extend(MODULES.into_iter().filter(is_chosen).map(module));
            } else if !LEFT_OUT.contains(&&*program.name) {
                programs.push(program);
            }
        }
        Ok(programs)
    }
}

impl Program {
    /// Runs the program without a mutant, and notes how long it takes and which mutants it comes past.
    pub(crate) fn measure(&mut self, copy: &Path, scratch: &Path) -> io::Result<Ended> {
        let path = scratch.join("reached.bin");
        File::create(&path)?;
        let begun = Instant::now();
        let (ended, silence) = self.run(0, SLOWEST, copy, scratch, Some(&path))?;
        (self.takes, self.silence) = (begun.elapsed(), silence);
        let numbers = fs::read(&path)?;
        self.reached = numbers.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        Ok(ended)
    }

    /// Runs the program with a mutant. If a test takes too long, the program is measured again without one, as the machine
    /// may be busier than before: then the mutant gets more time.
    pub(crate) fn try_mutant(&self, mutant: u32, copy: &Path, scratch: &Path) -> io::Result<Ended> {
        let mut usual = self.silence;
        loop {
            let limit = Duration::from_secs(10) + usual * 3;
            let (ended, _) = self.run(mutant, limit, copy, scratch, None)?;
            if !matches!(ended, Ended::Late) {
                return Ok(ended);
            }
            let (_, silence) = self.run(0, SLOWEST, copy, scratch, None)?;
            if silence < usual * 2 {
                return Ok(ended);
            }
            usual = silence;
        }
    }

    /// Runs the program with a mutant, or with none if the number is 0, until it has printed nothing for `limit`. Also
    /// returns the longest time without output.
    fn run(
        &self,
        mutant: u32,
        limit: Duration,
        copy: &Path,
        scratch: &Path,
        reached: Option<&Path>,
    ) -> io::Result<(Ended, Duration)> {
        let thread = std::thread::current().id();
        let path = scratch.join(format!("{}-{mutant}-{thread:?}.txt", self.name.replace('/', "-")));
        let output = File::create(&path)?;
        let mut command = Command::new(&self.file);
        command.current_dir(copy).env(VARIABLE, mutant.to_string()).env("RUST_BACKTRACE", "0");
        command.envs(reached.map(|path| (REACHED, path)));
        command.env("LEASEHOLD_ALL_SEEDS", "1");
        // Models are explored for as long as it takes to reach their outcomes.
        command.env("LEASEHOLD_LOOM_SECS", "1");
        command.env("RUST_TEST_THREADS", std::env::var("RUST_TEST_THREADS").unwrap_or("2".into()));
        command.args(self.module.map(|module| format!("{module}::")));
        if self.is_model {
            command.arg("--nocapture");
        }
        let child =
            command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn()?;
        let ended = self.watch(child, limit, &path)?;
        fs::remove_file(path)?;
        Ok(ended)
    }

    fn watch(
        &self,
        mut child: Child,
        limit: Duration,
        output: &Path,
    ) -> io::Result<(Ended, Duration)> {
        let (mut nap, mut silence) = (Duration::from_millis(5), Duration::ZERO);
        let (mut length, mut printed) = (0, Instant::now());
        loop {
            let status = child.try_wait()?;
            let text = String::from_utf8_lossy(&fs::read(output)?).into_owned();
            silence = silence.max(printed.elapsed());
            if text.len() > length {
                (length, printed) = (text.len(), Instant::now());
            }
            let names = if self.is_model { panicked(&text) } else { failed(&text) };
            let ended = match status {
                Some(status) if status.success() => Ended::Passed,
                // The first failure is enough, and the mutant may make a later test hang.
                _ if !names.is_empty() => Ended::Failed(names),
                Some(_) => Ended::Failed(vec!["(the program ended early)".into()]),
                None if silence > limit => Ended::Late,
                None => {
                    std::thread::sleep(nap);
                    nap = (nap * 2).min(Duration::from_millis(200));
                    continue;
                }
            };
            child.kill()?;
            child.wait()?;
            return Ok((ended, silence));
        }
    }
}

/// Returns the tests that the test harness reports as failed.
fn failed(output: &str) -> Vec<String> {
    let name = |line: &str| Some(line.strip_prefix("test ")?.split_once(" ... ")?.0.to_string());
    output.lines().filter(|line| line.ends_with("FAILED")).filter_map(name).collect()
}

/// Returns the tests whose threads have panicked.
fn panicked(output: &str) -> Vec<String> {
    let name = |line: &str| {
        let (thread, rest) = line.split_once("thread '")?.1.split_once('\'')?;
        rest.contains("panicked at").then(|| thread.to_string())
    };
    output.lines().filter_map(name).take(1).collect()
}
