//! The resident memory of each type and its peers: at the peak of a burst, after it, and after the call that shrinks it.

use std::process::Stdio;

use bench_support::bursts::{self, Settings, Subject, process};

use crate::measure::Pace;
use crate::report::Report;

/// The ends of the names of a subject's cells, in the order in which its process prints them.
const MOMENTS: [&str; 3] = ["peak", "released", "shrunk"];

pub(crate) fn bursts(report: &Report, pace: Pace) {
    for subject in Subject::ALL.map(Subject::name) {
        let cells = MOMENTS.map(|moment| format!("burst_{subject}_{moment}"));
        if !cells.iter().any(|cell| report.wants(cell)) {
            continue;
        }
        let mut command = process::command(&format!("{subject} {}", pace.burst_keys));
        let output = command.stderr(Stdio::inherit()).output().expect("the process starts");
        assert!(output.status.success(), "the burst of `{subject}` failed: {}", output.status);
        let sizes = String::from_utf8(output.stdout).expect("it prints numbers");
        for (cell, size) in cells.iter().zip(sizes.split_whitespace()) {
            report.amount(cell, "mib", size.parse().expect("it prints numbers"));
        }
    }
}

/// Measures one subject and exits, if this process was started for that.
pub(crate) fn run_if_child() {
    let Some(order) = process::order() else { return };
    let parse = |(subject, size): (&str, &str)| Subject::named(subject).zip(size.parse().ok());
    let (subject, size) = order.split_once(' ').and_then(parse).expect("it is `SUBJECT KEYS`");
    let settings = Settings { size, bursts: 1, ..Settings::default() };
    let burst = bursts::measure::<u64>(subject, settings)[0];
    for sample in [burst.peak, burst.released, burst.shrunk] {
        println!("{:.2}", sample.resident);
    }
    std::process::exit(0);
}
