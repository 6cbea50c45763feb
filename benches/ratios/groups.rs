//! Runs each group of cells in a process of its own.
//!
//! So no group inherits the threads or the heap of another, and one that fails or hangs loses only its own cells.

use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, process, thread};

use crate::keyed::replay::{self, Trace};
use crate::keyed::{cold, contended, footprint, guarded, queued};
use crate::large::pairs;
use crate::measure::Pace;
use crate::report::Report;
use crate::{
    actors, bursts, busy, calls, cells, claims, convoy, everyday, goodput, growth, handover, held,
    lapse, lasting, million, observed, on_demand, one_off, permits, plain, pool, registry,
    requests, runner, session_values, tail, transfers, turnover, values,
};

/// Tells a child process the file of its group. It has the arguments of its parent.
const CHILD: &str = "LEASEHOLD_GROUP";

/// The cells of one source file.
#[derive(Clone, Copy)]
pub(crate) struct Group {
    file: &'static str,
    measure: Measure,
    /// What the names of the cells that `--publish` repeats contain, if the group has any.
    pub(crate) repeated_cells: Option<&'static str>,
}

#[derive(Clone, Copy)]
enum Measure {
    Plain(fn(&Report, Pace)),
    OnTraces(fn(&Report, Pace, &[Trace])),
}

pub(crate) const GROUPS: &[Group] = &[
    Group::plain("calls.rs", calls::calls).repeated(),
    Group::plain("lasting.rs", lasting::lasting),
    Group::plain("actors.rs", actors::actors),
    Group::plain("on_demand/calls.rs", on_demand::calls::calls),
    Group::plain("on_demand/scaling.rs", on_demand::scaling::scaling),
    Group::plain("on_demand/idle.rs", on_demand::idle::million),
    Group::plain("held.rs", held::held).repeated_in("_t1/"),
    Group::plain("tail.rs", tail::tail).repeated(),
    Group::on_traces("keyed/replay.rs", replay::scenarios).repeated_in("keyed_typical_"),
    Group::on_traces("keyed/contended.rs", |report, pace, traces| {
        contended::contended(report, pace, traces);
    }),
    Group::plain("keyed/queued.rs", queued::queued),
    Group::plain("goodput.rs", |report, _| goodput::goodput(report)),
    Group::plain("cells.rs", cells::recurring_keys).repeated(),
    Group::plain("plain.rs", plain::plain).repeated(),
    Group::plain("observed.rs", observed::observed).repeated(),
    Group::plain("one_off.rs", one_off::one_off_keys).repeated(),
    Group::plain("everyday/mod.rs", everyday::everyday),
    Group::plain("values.rs", values::values),
    Group::plain("session_values.rs", session_values::session_values),
    Group::plain("pool.rs", pool::pool),
    Group::plain("runner/mod.rs", runner::jobs),
    Group::plain("million.rs", million::idle_leases),
    Group::on_traces("keyed/guarded.rs", |report, pace, traces| {
        guarded::guarded(report, pace, traces);
    })
    .repeated(),
    Group::plain("keyed/cold.rs", cold::cold),
    Group::plain("requests.rs", requests::requests),
    Group::plain("transfers.rs", transfers::transfers),
    Group::plain("registry.rs", registry::registry),
    Group::plain("permits.rs", permits::permits),
    Group::plain("claims.rs", claims::claims),
    Group::plain("handover.rs", handover::handover),
    Group::plain("convoy.rs", convoy::convoys),
    Group::plain("busy.rs", |report, _| busy::busy(report)),
    Group::plain("growth.rs", growth::growth).repeated_in("grow_max/"),
    Group::plain("lapse.rs", lapse::lapses),
    Group::plain("large/pairs.rs", pairs::time_in_pools),
    Group::plain("keyed/footprint.rs", footprint::footprint),
    Group::plain("turnover.rs", |report, _| turnover::turnover(report)),
    Group::plain("bursts.rs", bursts::bursts),
];

/// What the process of a group has printed.
pub(crate) struct Output {
    pub(crate) text: String,
    pub(crate) has_failed: bool,
}

impl Output {
    fn print(&mut self, line: &str) {
        println!("{line}");
        self.text.extend([line, "\n"]);
    }
}

impl Group {
    const fn plain(file: &'static str, measure: fn(&Report, Pace)) -> Self {
        Self { file, measure: Measure::Plain(measure), repeated_cells: None }
    }

    const fn on_traces(file: &'static str, measure: fn(&Report, Pace, &[Trace])) -> Self {
        Self { file, measure: Measure::OnTraces(measure), repeated_cells: None }
    }

    const fn repeated(self) -> Self {
        self.repeated_in("")
    }

    const fn repeated_in(self, substring: &'static str) -> Self {
        Self { repeated_cells: Some(substring), ..self }
    }

    /// Returns the group that this process was started for.
    pub(crate) fn of_this_process() -> Option<Self> {
        let file = env::var(CHILD).ok()?;
        GROUPS.iter().copied().find(|group| group.file == file)
    }

    /// Measures the selected cells in this process, and ends it if they exceed the pace's timeout.
    pub(crate) fn measure(self, report: &Report, pace: Pace, traces: &[Trace]) {
        exit_after(pace.timeout);
        match self.measure {
            Measure::Plain(measure) => measure(report, pace),
            Measure::OnTraces(measure) => measure(report, pace, traces),
        }
    }

    /// Measures the selected cells in a child process, and prints them under the name of their file.
    pub(crate) fn run_in_child(self, is_repeated_only: bool) -> io::Result<Output> {
        let start = Instant::now();
        let mut child = Command::new(env::current_exe()?)
            .args(env::args_os().skip(1))
            .args(is_repeated_only.then_some("--repeated"))
            .env(CHILD, self.file)
            .stdout(Stdio::piped())
            .spawn()?;
        let mut output = Output { text: String::new(), has_failed: false };
        for line in BufReader::new(child.stdout.take().expect("it is piped")).lines() {
            if output.text.is_empty() {
                output.print(&format!("\n# benches/ratios/{}", self.file));
            }
            output.print(&line?);
        }
        let status = child.wait()?;
        output.has_failed = !status.success();
        if output.has_failed {
            output.print(&format!("# FAILED: benches/ratios/{} ({status})", self.file));
        }
        if !output.text.is_empty() {
            output.print(&format!("# took {:.0} s", start.elapsed().as_secs_f64()));
        }
        Ok(output)
    }
}

fn exit_after(timeout: Duration) {
    thread::spawn(move || {
        thread::sleep(timeout);
        println!("# timed out after {timeout:?}");
        process::exit(1);
    });
}
