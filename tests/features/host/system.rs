//! What the tests ask of the operating system.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// The stack size of a process whose threads are to be refused. The C library caches no stack this large.
pub(super) const HUGE_STACK: u64 = 1 << 30;

pub(super) fn until(what: &str, mut is_true: impl FnMut() -> bool) {
    let give_up = Instant::now() + PATIENCE;
    while !is_true() {
        assert!(Instant::now() < give_up, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub(super) fn status(field: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Counts the threads by the start of their names, of which Linux keeps 15 bytes.
pub(super) fn threads_named(prefix: &str) -> usize {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = threads.filter_map(|it| fs::read_to_string(it.path().join("comm")).ok());
    names.filter(|name| name.starts_with(prefix)).count()
}

/// Returns how many threads the process starts during `run`. It relies on `std` numbering them consecutively.
pub(super) fn threads_started_during(run: impl FnOnce()) -> u64 {
    let next_id = || -> u64 {
        let id = std::thread::spawn(|| format!("{:?}", std::thread::current().id()));
        id.join().unwrap().trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap()
    };
    let before = next_id();
    run();
    next_id() - before - 1
}

/// Returns how often the other threads have gone to sleep, including those that have exited.
pub(super) fn sleeps_of_other_threads() -> i64 {
    // SAFETY: all zeros are a valid `rusage`, and the call only writes it.
    let sleeps = |who| unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        assert_eq!(libc::getrusage(who, &raw mut usage), 0);
        usage.ru_nvcsw
    };
    sleeps(libc::RUSAGE_SELF) - sleeps(libc::RUSAGE_THREAD)
}

/// Waits until all other threads sleep.
pub(super) fn until_idle() {
    until("idle threads", || {
        let threads = fs::read_dir("/proc/self/task").unwrap();
        let stats = threads.map(|it| fs::read_to_string(it.unwrap().path().join("stat")));
        stats.filter(|stat| !stat.as_ref().is_ok_and(|it| it.contains(") S "))).count() == 1
    });
}

/// Ends the process without its exit handlers, as an abort does.
pub(super) fn exit_now(code: i32) {
    // SAFETY: it has no preconditions.
    unsafe { libc::_exit(code) }
}

/// Runs `test` in a forked child, and returns its wait status: 0 unless it panicked, crashed or hung.
pub(super) fn fork(test: impl FnOnce()) -> i32 {
    // SAFETY: the child uses only what the test is about, and does not return.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "no child process");
    if child == 0 {
        die_after(PATIENCE);
        exit_now(catch_unwind(AssertUnwindSafe(test)).is_err().into());
    }
    let mut status = 0;
    // SAFETY: it only writes `status`.
    assert_eq!(unsafe { libc::waitpid(child, &raw mut status, 0) }, child);
    status
}

pub(super) fn die_after(limit: Duration) {
    // SAFETY: it only sets a timer of this process.
    unsafe { libc::alarm(limit.as_secs().try_into().unwrap()) };
}

/// Confines the calling thread and its future ones to one CPU, where a thread that is woken tends to run first.
pub(super) fn use_one_cpu() {
    // SAFETY: an empty set is all zeros, and the calls only access that set.
    unsafe {
        let mut cpus: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu().try_into().unwrap(), &mut cpus);
        assert_eq!(libc::sched_setaffinity(0, size_of_val(&cpus), &raw const cpus), 0);
    }
}

/// Runs `test` with too little address space for another [`HUGE_STACK`].
pub(super) fn without_threads<R>(test: impl FnOnce() -> R) -> R {
    let set_limit = |bytes| {
        let limit = libc::rlimit { rlim_cur: bytes, rlim_max: libc::RLIM_INFINITY };
        // SAFETY: it only reads `limit`.
        assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_AS, &raw const limit) }, 0);
    };
    set_limit((status("VmSize") << 10) + HUGE_STACK * 3 / 4);
    let result = test();
    set_limit(libc::RLIM_INFINITY);
    result
}
