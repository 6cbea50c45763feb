//! The process of one subject, and its memory. Only Linux reports that.

use std::process::{self, Command};
use std::{env, fs, panic};

/// Tells a child process what to measure.
const ORDER: &str = "LEASEHOLD_BURST";

/// Returns a command that starts this program again, with its arguments and an [`order`].
pub fn command(order: &str) -> Command {
    let mut command = Command::new(env::current_exe().expect("the program has a path"));
    command.args(env::args_os().skip(1)).env(ORDER, order);
    // `malloc_trim` leaves the top of glibc's other arenas resident.
    command.env("MALLOC_ARENA_MAX", "1");
    command
}

/// Lets glibc ask for huge pages for the whole heap of a [`command`]. It needs glibc 2.35, and a system that has them.
pub fn use_huge_pages(command: &mut Command) {
    let others = env::var("GLIBC_TUNABLES").map(|it| it + ":").unwrap_or_default();
    command.env("GLIBC_TUNABLES", others + "glibc.malloc.hugetlb=1");
}

/// Returns the MiB in huge pages that are unmapped in part, and so allocated as a whole. `RssAnon` omits that part.
///
/// Linux counts them since 6.12, and only for the whole machine.
pub(super) fn partly_purged() -> Option<f64> {
    let path =
        "/sys/kernel/mm/transparent_hugepage/hugepages-2048kB/stats/nr_anon_partially_mapped";
    let pages: f64 = fs::read_to_string(path).ok()?.trim().parse().ok()?;
    Some(2.0 * pages)
}

/// Returns what this process is to measure, if [`command`] has started it. A panic on any thread then ends it.
pub fn order() -> Option<String> {
    let order = env::var(ORDER).ok()?;
    // The other threads of a burst would wait for the one that has panicked.
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        report(info);
        process::exit(1);
    }));
    Some(order)
}

pub(super) fn mib(bytes: usize) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// The memory of this process, in MiB.
pub(super) struct Memory {
    /// Without mapped files, such as the program's code.
    pub(super) resident: f64,
    pub(super) address_space: f64,
}

impl Memory {
    /// Lets the allocator return its free memory to the OS, and reads what is left.
    pub(super) fn read() -> Self {
        trim_heap();
        let status = fs::read_to_string("/proc/self/status").expect("this benchmark needs Linux");
        let field = |name| {
            let value = status.lines().find_map(|line| line.strip_prefix(name));
            let kib = value.and_then(|it| it.trim().strip_suffix(" kB")?.parse::<f64>().ok());
            kib.unwrap_or_else(|| panic!("the process has no `{name}`")) / 1024.0
        };
        Self { resident: field("RssAnon:"), address_space: field("VmSize:") }
    }
}

fn trim_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: this is glibc's signature, and the function accepts any argument.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}
