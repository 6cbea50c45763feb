//! Tests that run in several processes. A test starts its own program again, and finds by its role which one it is.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread::spawn;
use std::time::Duration;

pub(crate) const ROLE: &str = "LEASEHOLD_ROLE";
const MARK: &str = "> ";

/// Returns what this process is to do, if a test has started it.
pub(crate) fn role() -> Option<String> {
    env::var(ROLE).ok()
}

/// Reports something to the process that has started this one.
pub(crate) fn report(line: &str) {
    println!("\n{MARK}{line}");
}

pub(crate) struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    /// Starts a test in a process of its own, with a role.
    pub(crate) fn start(test: &str, role: &str) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        Self::spawn(command.args([test, "--exact", "--nocapture"]).env(ROLE, role))
    }

    pub(crate) fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if let Some(line) = line.strip_prefix(MARK) {
                    let _ = sender.send(line.to_owned());
                }
            }
        });
        Self { child, lines }
    }

    /// Returns the next line that the process reports.
    pub(crate) fn line(&self) -> String {
        self.lines.recv_timeout(Duration::from_secs(60)).expect("the process reports something")
    }

    /// Sends a line to the process, and returns its response.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
        self.line()
    }

    /// Sends a signal, such as `STOP`.
    pub(crate) fn signal(&self, name: &str) {
        // A part of the shell: not every system has a program for it.
        let kill = format!("kill -s {name} {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    /// Waits for the end of the process.
    pub(crate) fn join(mut self) {
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
