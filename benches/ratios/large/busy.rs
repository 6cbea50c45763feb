//! Peak memory while all threads of a pool acquire and release one-off keys. Each cell runs in a process of its own.

use std::process::Command;
use std::sync::Barrier;
use std::{env, thread};

use super::kinds::{Kind, SESSION_NEW_KEYS, TABLE_NEW_KEYS, key};
use crate::measure::Pace;
use crate::memory::peak_kib;
use crate::report::Report;

const KINDS: [Kind; 2] = [TABLE_NEW_KEYS, SESSION_NEW_KEYS];
const THREADS: usize = 512;
/// Tells a child process what to measure: the kind, the number of threads, and the number of requests.
const CHILD: &str = "LEASEHOLD_BUSY_POOL";

pub(crate) fn peak_memory(report: &Report, pace: Pace) {
    if !cfg!(target_os = "linux") {
        return println!("# large_busy_*: skipped, because the peak is read from /proc");
    }
    for (kind, _) in KINDS {
        let cell = format!("large_busy_{kind}_{THREADS}/peak");
        if !report.wants(&cell) {
            continue;
        }
        let mut child = Command::new(env::current_exe().unwrap());
        child.env(CHILD, format!("{kind} {THREADS} {}", pace.one_off_keys));
        let output = child.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mib = String::from_utf8(output.stdout).unwrap();
        report.amount(&cell, "mib", mib.trim().parse().unwrap());
    }
}

/// In a child process of [`peak_memory`], prints the peak in MiB, and exits.
pub(crate) fn run_if_child() {
    let Ok(order) = env::var(CHILD) else { return };
    let [kind, threads, requests] = order.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{CHILD} is not `KIND THREADS REQUESTS`: {order}");
    };
    let threads: usize = threads.parse().unwrap();
    let requests: u64 = requests.parse().unwrap();
    let (_, create) = KINDS.into_iter().find(|(name, _)| *name == kind).unwrap();
    let request = &create();
    let start = &Barrier::new(threads);
    thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || {
                start.wait();
                for index in 0..requests / threads as u64 {
                    request(key(thread, index));
                }
            });
        }
    });
    println!("{}", peak_kib() >> 10);
    std::process::exit(0);
}
