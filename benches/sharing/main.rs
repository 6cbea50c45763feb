//! Models how far requests scale beyond this machine's CPUs: `cargo bench --bench sharing -- [KIND]...`.
//!
//! Threads take turns on keys of their own, while valgrind's `lackey` records every memory access. The model gives each
//! thread an unbounded cache, and counts the lines that must come from another one. It fails if one line moves in more
//! than [`LIMIT`] of the requests, other than that of the [clock's window](moves_clock_window).
//! Each thread has a different head start, so that their periodic work does not coincide.

mod kinds;
mod model;

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering::SeqCst};
use std::sync::{Barrier, OnceLock};
use std::thread::{self, Thread};

use kinds::{CONTROL, KINDS, Request};
use model::Model;

const LIMIT: f64 = 0.07;
const THREADS: usize = 32;
/// Per thread.
const KEYS: usize = 16;
const WARM_ROUNDS: usize = 2 * KEYS;
/// Enough for periodic work, such as a step that follows every 128th operation.
const ROUNDS: usize = 64;

/// Stores to these bytes show in the trace. Byte `t` begins a request of thread `t`, and the last two end one.
static MARKS: [AtomicU8; THREADS + 2] = [const { AtomicU8::new(0) }; THREADS + 2];
const WARMED: usize = THREADS;
const COUNTED: usize = THREADS + 1;

/// Replaces the C library's function, so that tables size themselves for a machine with [`THREADS`] CPUs.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
extern "C" fn sched_getaffinity(_pid: i32, _size: usize, set: &mut [u8; 128]) -> i32 {
    set.fill(0);
    set[..THREADS / 8].fill(u8::MAX);
    0
}

/// The program that valgrind runs.
fn take_turns(make: fn() -> Request) {
    let key = |thread: usize, round: usize| (thread * KEYS + round % KEYS) as u64;
    let request = make();
    // Threads that take turns never collide, which is what splits a shared holder into lanes. So nested requests do.
    leasehold::__EAGER_LANES.set(()).unwrap();
    request(10_000, &|| request(10_001, &|| request(10_002, &|| request(10_003, &|| ()))));

    // One write, so that the trace cannot split the line.
    io::stderr().write_all(format!("marks {:x}\n", MARKS.as_ptr().addr()).as_bytes()).unwrap();
    let (turn, done) = (AtomicUsize::new(usize::MAX), Barrier::new(THREADS));
    let threads = OnceLock::<Vec<Thread>>::new();
    let pass_to = |next: usize| {
        turn.store(next, SeqCst);
        threads.get().expect("all have started")[next].unpark();
    };
    let work = |me: usize| {
        for round in 0..WARM_ROUNDS + ROUNDS {
            while turn.load(SeqCst) != me {
                thread::park();
            }
            MARKS[me].store(1, SeqCst);
            if round == 0 {
                (0..2 * me).for_each(|extra| request(key(me, extra), &|| ()));
            }
            request(key(me, round), &|| ());
            MARKS[if round < WARM_ROUNDS { WARMED } else { COUNTED }].store(1, SeqCst);
            pass_to((me + 1) % THREADS);
        }
        done.wait();
    };
    thread::scope(|scope| {
        let spawn = |me| scope.spawn(move || work(me)).thread().clone();
        threads.get_or_init(|| (0..THREADS).map(spawn).collect());
        pass_to(0);
    });
}

fn measure(kind: &str) -> io::Result<Model> {
    let mut child = Command::new("valgrind")
        .args(["-q", "--tool=lackey", "--trace-mem=yes", "--basic-counts=no", "--fair-sched=yes"])
        .arg(env::current_exe()?)
        .args(["--run", kind])
        // An arena for each thread, as on a large machine.
        .env("MALLOC_ARENA_MAX", "64")
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::other(format!("cannot run valgrind: {error}")))?;
    let mut trace = BufReader::new(child.stderr.take().expect("it is piped"));
    let (mut model, mut line) = (Model::default(), String::new());
    while trace.read_line(&mut line)? > 0 {
        model.read(line.trim_end());
        line.clear();
    }
    if !child.wait()?.success() || model.requests() != THREADS * ROUNDS {
        return Err(io::Error::other(format!("`--run {kind}` failed, or its trace is incomplete")));
    }
    Ok(model)
}

/// Returns the function at an address, if `addr2line` knows it.
fn function_at(instruction: usize) -> Option<String> {
    /// Where valgrind loads a position-independent program on x86-64.
    const BASE: usize = 0x10_8000;
    let mut command = Command::new("addr2line");
    command.arg("-Cfe").arg(env::current_exe().ok()?);
    let output = command.arg(format!("{:x}", instruction.checked_sub(BASE)?)).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).lines().next()?.to_owned())
}

/// Returns whether an instruction moves the default clock's window, after which all threads fetch its line again.
///
/// That happens every 100 ms: once in millions of requests, but once in a few hundred at most under valgrind.
/// If the function is inlined, this misses it, and the bench fails.
fn moves_clock_window(instruction: usize) -> bool {
    function_at(instruction).is_some_and(|name| name.ends_with("Window::read"))
}

fn main() -> io::Result<ExitCode> {
    let arguments = Vec::from_iter(env::args().skip(1).filter(|it| it != "--bench"));
    let find = |name: &String| {
        let kind = KINDS.iter().find(|(other, _)| other == name);
        kind.ok_or_else(|| io::Error::other(format!("no kind of request is named {name}")))
    };
    let kinds = match &arguments[..] {
        [flag, name] if flag == "--run" => {
            take_turns(find(name)?.1);
            return Ok(ExitCode::SUCCESS);
        }
        [] => KINDS.iter().collect(),
        names => names.iter().map(find).collect::<io::Result<Vec<_>>>()?,
    };
    println!("{:20} lines per request, and moves of the busiest line per request", "kind");
    let mut status = ExitCode::SUCCESS;
    for &(kind, _) in kinds {
        let model = measure(kind)?;
        let (busiest, instructions) = model.busiest(moves_clock_window);
        print!("{kind:20} {:5.2} {busiest:6.3}", model.moves_per_request());
        if if kind == CONTROL { busiest < 1.0 } else { busiest > LIMIT } {
            let [writer, fetcher] = instructions.map(|it| function_at(it).unwrap_or_default());
            print!("   FAILED, written by {writer}, fetched by {fetcher}");
            status = ExitCode::FAILURE;
        }
        println!();
    }
    Ok(status)
}
