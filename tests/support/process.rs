//! Runs a test in a child process.

use std::ffi::OsStr;
use std::process::Command;
use std::{env, thread};

const CHILD: &str = "LEASEHOLD_TEST_CHILD";

/// Runs the rest of the calling test in a process of its own.
///
/// Use it in tests that count threads or measure memory. Both depend on what concurrent tests do, if only through the
/// numbers of their threads.
#[macro_export]
macro_rules! own_process {
    () => {
        if !$crate::process::is_child() {
            return $crate::process::assert_child_passes();
        }
    };
}

pub fn is_child() -> bool {
    env::var_os(CHILD).is_some()
}

/// Returns a command that runs only the calling test.
pub fn this_test() -> Command {
    let thread = thread::current();
    let name = thread.name().expect("the harness names each thread after its test");
    // Cargo does not tell a test by which emulator it is run.
    let runner = env::var("LEASEHOLD_RUNNER").unwrap_or_default();
    let program = env::current_exe().unwrap();
    let mut words = runner.split_whitespace().map(OsStr::new).chain([program.as_os_str()]);
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command.args(["--exact", name, "--include-ignored", "--nocapture"]).env(CHILD, "1");
    command
}

pub fn assert_child_passes() {
    let output = this_test().output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the child process failed: {}", output.status);
    assert!(stdout.contains(" 1 passed"), "the child process ran no test");
}
