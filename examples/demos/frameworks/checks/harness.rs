//! Runs the checks of a recipe. A program's argument selects those whose names contain it.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{env, process, thread};

/// A term or a grace period that no check reaches, however slow the machine is.
pub(crate) const LONG: Duration = Duration::from_secs(3600);

/// How long a check may take.
const PATIENCE: Duration = Duration::from_secs(60);

/// Ends the process unless the result is dropped in time. A timer would not fire on an executor that spins.
pub(crate) fn start_deadline() -> Sender<()> {
    let (running, finished) = mpsc::channel();
    thread::spawn(move || {
        if finished.recv_timeout(PATIENCE) == Err(RecvTimeoutError::Timeout) {
            eprintln!("the check is stuck");
            process::exit(1);
        }
    });
    running
}

pub(crate) fn is_selected(name: &str) -> bool {
    env::args().nth(1).is_none_or(|filter| name.contains(&filter))
}

/// Makes each call that is selected, and returns the first error.
macro_rules! run_checks {
    ($($call:expr),* $(,)?) => {$(
        let name = stringify!($call).trim_end_matches(".await");
        if $crate::harness::is_selected(name) {
            println!("{name}");
            let _deadline = $crate::harness::start_deadline();
            $call?;
        }
    )*};
}

pub(crate) use run_checks;
