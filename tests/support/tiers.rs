//! Runs a script on the fast path and on a shared table, and compares all that it logs.
//!
//! The tiers may differ only in these ways:
//!
//! - **The values of tokens.** Scripts log the number of a lease instead, and check the order of tokens.
//! - **The order of reports that promise none**: holdings of one age, and ends that are read together.
//! - **Spurious wake-ups.** Scripts log what a task returns once it was woken, and check that no wake-up is missing.
//! - **A postponed wake-up for an expiry.** If the clock steps back before a sweep, a task that watches an expired lease may
//!   sleep until the clock has returned. What it returns is still compared.
//! - **Time before a page's floor**, where the table's time stands still and the index's does not. A script
//!   [stops comparing](Log::stop_comparing) if the clock steps back that far, and still checks the guarantees.
//! - **What depends on the hasher's random seed**, such as which request finds another key's permit expired before the
//!   sweep does, or the order in which `revoke_all` awaits permits. Such a difference is allowed only if each tier, with
//!   other seeds, also writes exactly the other's log. So this excuses no grant or error that only one tier can return.
//! - **Metrics of the storage**: `evictions`, and `expiration_delay`, which the table does not measure for every expiry.
//! - **When an expiry is counted**: by the next sweep at the latest, so metrics are compared only after one. A lease
//!   that is given back before anything has found it expired can count as released.
//! - **A background renewal that is overdue.** A call before the sweep can replace it on the fast path, and within a late
//!   sweep it can come before or after the lease's end. That shows in the metrics of renewals, and in `stale`.

use std::cell::{Cell, RefCell};
use std::fmt::{Debug, Display};
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::time::Duration;

use leasehold::clock::{Clock, ManualClock};
use leasehold::metrics::Stats;
use leasehold::{Key, Leases};

use super::table::Table;
use super::{Tier, World};

/// How many seeds a tier gets to write the other's log. That may need keys which share one of 64 shards.
const RUNS: usize = 4_000;
/// The same while a script is minimised, which tries hundreds that really differ.
const RUNS_TO_MINIMISE: usize = 32;

/// The leases that a script runs on.
pub struct Subject<K: Key> {
    pub clock: ManualClock,
    pub leases: Leases<K>,
    table: Option<Table<K>>,
}

impl<K: Key> Subject<K> {
    pub fn new(tier: Tier) -> Self {
        Self::of(World::of(tier))
    }

    pub fn of(World { clock, table, leases, .. }: World<K>) -> Self {
        Self { clock, leases, table: Some(table) }
    }

    /// Passes a table to `Leases::from`: its only handle for the fast path, and one of two otherwise.
    pub fn from_table(tier: Tier, table: Table<K>, clock: ManualClock) -> Self {
        let _other = (tier == Tier::Shared).then(|| table.clone());
        Self { clock, leases: table.into(), table: None }
    }

    /// Returns whether the clock is before the table's creation, or more than the retention before its `peak`.
    pub fn may_be_before_a_floor(&self, peak: Duration) -> bool {
        let now = self.clock.now();
        now < ManualClock::START || Duration::from_micros(now) + Duration::from_secs(10) < peak
    }

    pub fn can_sweep(&self) -> bool {
        self.table.is_some()
    }

    pub fn sweep(&self) {
        if let Some(table) = &self.table {
            super::ends::sweep_all(table, 1_000);
        }
    }
}

/// What a script has seen.
#[derive(Default)]
pub struct Log {
    lines: RefCell<Vec<String>>,
    numbers: Cell<usize>,
    /// How many lines are compared, if not all.
    compared: Cell<Option<usize>>,
}

impl Log {
    pub fn step(&self, action: impl Debug) {
        self.lines.borrow_mut().push(format!("{action:?}"));
    }

    pub fn note(&self, what: impl Display) {
        self.lines.borrow_mut().push(format!("    {what}"));
    }

    pub fn stop_comparing(&self) {
        self.compared.set(self.compared.get().or(Some(self.lines.borrow().len())));
    }

    /// Returns a new number, by which the log can name something.
    pub fn number(&self) -> usize {
        self.numbers.replace(self.numbers.get() + 1)
    }
}

/// Prints the log if a test fails.
pub struct PrintOnFailure<'a>(pub &'a Log);

impl Drop for PrintOnFailure<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let lines = self.0.lines.borrow();
            eprintln!("{}", lines[..lines.len().min(200)].join("\n"));
        }
    }
}

/// Returns the metrics on which the tiers must agree after a sweep. `is_prompt`: every expiry was found by a sweep.
/// `has_kept`: a lease was renewed in the background.
pub fn comparable(stats: &Stats, is_prompt: bool, has_kept: bool) -> Vec<String> {
    macro_rules! lines {
        ($($name:ident),*) => { vec![$(format!("{}: {:?}", stringify!($name), stats.$name)),*] };
    }
    let mut lines = lines!(grants, refusals, revocations, notices, takeovers, overruns);
    lines.extend(lines!(waits, hand_overs, held, waiting, longest_held));
    lines.push(format!("ended: {}", stats.releases + stats.expirations));
    let (waited, renewed) = (&stats.wait_duration, &stats.renewal_remaining);
    lines.push(format!("waited: {:?}", (waited.count(), waited.sum())));
    if is_prompt || !has_kept {
        lines.push(format!("renewed: {:?}", (stats.renewals, renewed.count(), renewed.sum())));
    }
    if is_prompt {
        lines.extend(lines!(expirations));
    }
    if is_prompt && !has_kept {
        lines.extend(lines!(stale));
    }
    lines
}

/// Returns the spans of a recording's trace, without tokens and dates, and with the name of each one's lane.
pub fn events(trace: &str) -> Vec<String> {
    fn field<'a>(line: &'a str, name: &str) -> &'a str {
        let rest = line.rsplit_once(&format!("\"{name}\":")).map_or("", |(_, rest)| rest);
        rest.split([',', '}']).next().unwrap()
    }
    let (mut lane, mut spans) = ("", Vec::new());
    for line in trace.lines() {
        if line.contains("\"thread_name\"") {
            lane = field(line, "name");
        } else if field(line, "ph") == "\"X\"" {
            spans.push(format!(
                "{lane} {}",
                ["name", "ts", "dur", "end"].map(|it| field(line, it)).join(" ")
            ));
        }
    }
    spans
}

/// Runs a script on both tiers. If a run panics or their logs differ, this panics with a minimised script and its logs.
pub fn assert_agree<A: Clone + Debug>(script: &[A], run: impl Fn(Tier, &[A], &Log)) {
    let Some(first_report) = difference(script, &run, RUNS) else { return };
    let first_report = format!("script: {script:?}\n{first_report}");
    let mut script = script.to_vec();
    let mut size = script.len().div_ceil(2).max(1);
    loop {
        let (mut start, before) = (0, script.len());
        while start < script.len() {
            let mut shorter = script.clone();
            shorter.drain(start..script.len().min(start + size));
            match difference(&shorter, &run, RUNS_TO_MINIMISE) {
                Some(_) => script = shorter,
                None => start += size,
            }
        }
        if size == 1 && script.len() == before {
            // With few runs, minimising can stray to a difference that is allowed.
            let report = difference(&script, &run, RUNS);
            let Some(report) = report else { panic!("{first_report}") };
            panic!("minimised script: {script:?}\n{report}");
        }
        size = size.div_ceil(2);
    }
}

/// Describes a failure, or a log of one tier that the other does not write in so many runs.
fn difference<A>(script: &[A], run: &impl Fn(Tier, &[A], &Log), runs: usize) -> Option<String> {
    let log_of = |tier| {
        let log = Log::default();
        let outcome = quietly(|| run(tier, script, &log));
        let mut lines = log.lines.into_inner();
        if let Err(message) = outcome {
            return Err(format!("{}\nFAILED on {tier:?}: {message}", last(&lines)));
        }
        lines.truncate(log.compared.get().unwrap_or(usize::MAX));
        Ok(lines)
    };
    let writes = |tier, wanted: &Vec<String>| {
        let mut logs = (0..runs).map(|_| log_of(tier).map(|log| log == *wanted));
        logs.find(|is_equal| *is_equal != Ok(false)).unwrap_or(Ok(false))
    };
    let compare = || {
        let (fast, shared) = (log_of(Tier::Fast)?, log_of(Tier::Shared)?);
        if fast == shared || writes(Tier::Fast, &shared)? && writes(Tier::Shared, &fast)? {
            return Ok(());
        }
        let common = fast.iter().zip(&shared).take_while(|(a, b)| a == b).count();
        let before = last(&fast[..common]);
        let [fast, shared] =
            [fast, shared].map(|log| log[common..log.len().min(common + 4)].join("\n"));
        Err(format!("{before}\n-- fast path:\n{fast}\n-- shared table:\n{shared}"))
    };
    compare().err()
}

fn last(lines: &[String]) -> String {
    lines[lines.len().saturating_sub(60)..].join("\n")
}

/// Returns the message of a panic instead of printing it.
fn quietly(run: impl FnOnce()) -> Result<(), String> {
    thread_local!(static MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) });
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            MESSAGE.with_borrow_mut(|message| match message {
                Some(message) if message.is_empty() => *message = info.to_string(),
                // A second panic may abort the process.
                _ => previous(info),
            });
        }));
    });
    MESSAGE.set(Some(String::new()));
    let outcome = catch_unwind(AssertUnwindSafe(run));
    let message = MESSAGE.take().unwrap_or_default();
    // The sweeper catches the panics of the library's own assertions.
    if outcome.is_ok() && message.is_empty() { Ok(()) } else { Err(message) }
}
