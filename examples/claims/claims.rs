//! A pool of unreliable workers hashes every file below a directory, each file under a lease.
//!
//! By seeded chance workers crash in mid-file, hang past their term and commit late, or forget to release. Their leases
//! expire, and other workers take the files over. The store rejects a late commit once it has seen a newer token. At the
//! end every file has been committed exactly once, and the digest of all files is that of a plain loop.
//!
//! ```text
//! cargo run --release --example claims -- --crash 5 --hang 5 --forget 5 DIR
//! ```
//!
//! The workers claim files with plain `Leases`. For the job queue `Claims`, see `examples/runner.rs`.
//!
//! `DIR` defaults to the crate sources that cargo has downloaded; `--help` lists the options. The program
//! prints the outcome in words, and then its counters as `name: value` lines:
//!
//! | Field | Meaning |
//! |---|---|
//! | `stale_rejected` | late commits rejected by their token |
//! | `late_admitted` | late commits accepted because no successor had opened the file yet |
//! | `grant_p999_ns` | tail latency: after a lease expires, the next request waits another 1/8 term |
//! | `lost_files`, `committed_twice` | must be 0, or the exit status is 1 |
//! | `digest`, `sequential_digest` | must be equal, or the exit status is 1 |
//!
//! The use of leases is in `worker.rs`, that of fencing tokens in `store.rs`, and that of the ends of leases in
//! `lost.rs`.

mod args;
mod corpus;
mod faults;
mod lost;
mod pool;
mod queue;
mod report;
mod store;
mod worker;

use std::io::{self, Write};
use std::panic;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use leasehold::Leases;

use crate::args::{Args, Command, HELP};
use crate::corpus::{CHUNK_BYTES, Corpus, Hashed, hash_file};
use crate::lost::Deadlines;
use crate::pool::{Failure, Job};
use crate::queue::Queue;
use crate::report::{Course, Summary};
use crate::store::Store;

fn main() -> ExitCode {
    let args = match args::parse(lexopt::Parser::from_env()) {
        Ok(Command::Run(args)) => args,
        Ok(Command::Help) => return print(HELP, ExitCode::SUCCESS),
        Err(sentence) => return complain(&sentence, 2),
    };
    if print(&introduction(&args), ExitCode::SUCCESS) != ExitCode::SUCCESS {
        return ExitCode::FAILURE;
    }
    match claims(&args) {
        Ok(summary) => match summary.complaint() {
            None => print(&format!("{}\n{summary}", summary.story()), ExitCode::SUCCESS),
            Some(complaint) => print(&summary.to_string(), complain(&complaint, 1)),
        },
        Err(failure) => complain(&failure.to_string(), 1),
    }
}

/// Says what the run is about to do.
fn introduction(args: &Args) -> String {
    let (workers, term) = (args.workers, args.term);
    format!(
        "Hashing every file in the directory on {workers} threads, some of which crash or hang on purpose.\n\
         A worker holds a lease on its file. If it sends no heartbeat for {term:?}, another takes over.\n\n"
    )
}

/// Does the job twice, with leases and then without, and compares.
fn claims(args: &Args) -> Result<Summary, Failure> {
    let corpus = Corpus::below(&args.dir);
    let leases = Leases::default();
    let job = Job {
        faults: &args.faults,
        term: args.term,
        holder: leases.holder("pool", args.term),
        store: Store::new(corpus.len()),
        queue: Queue::new(corpus.len()),
        deadlines: Deadlines::default(),
        corpus,
    };
    let began = Instant::now();
    let (tally, late) = thread::scope(|scope| {
        let ends = leases.ends();
        let late = scope.spawn(|| lost::put_back(&job, ends));
        let tally = pool::run(&job, args.workers);
        leases.close();
        job.holder.end(); // The thread that reads the ends stops, too.
        (tally, late.join().unwrap_or_else(|payload| panic::resume_unwind(payload)))
    });
    let elapsed = began.elapsed();
    let course = Course { workers: args.workers, tally: tally?, late, elapsed };

    let sequential = hash_sequentially(&job.corpus)?;
    Ok(Summary::new(&job.corpus, &job.store, &sequential, course))
}

/// Does the same job in a plain loop. The pool must have the same result.
fn hash_sequentially(corpus: &Corpus) -> Result<Vec<Hashed>, Failure> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let hash = |file| {
        let path = corpus.path(file);
        hash_file(&path, &mut buffer, || Ok(())).map_err(|error| Failure::Read { path, error })
    };
    (0..corpus.len()).map(hash).collect()
}

/// Writes `text` to stdout. `status` is the exit status, unless the text cannot be written.
fn print(text: &str, status: ExitCode) -> ExitCode {
    status_after(io::stdout().lock().write_all(text.as_bytes()), status)
}

fn status_after(written: io::Result<()>, status: ExitCode) -> ExitCode {
    match written {
        Ok(()) => status,
        // A reader such as `head` has all that it wants.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => status,
        Err(error) => complain(&format!("the result could not be written: {error}"), 1),
    }
}

fn complain(sentence: &str, status: u8) -> ExitCode {
    eprintln!("claims: {sentence}");
    ExitCode::from(status)
}

#[test]
fn a_closed_pipe_does_not_change_the_exit_status() {
    for status in [ExitCode::SUCCESS, ExitCode::FAILURE] {
        assert_eq!(status_after(Err(io::ErrorKind::BrokenPipe.into()), status), status);
        assert_eq!(status_after(Err(io::ErrorKind::StorageFull.into()), status), ExitCode::FAILURE);
    }
}
