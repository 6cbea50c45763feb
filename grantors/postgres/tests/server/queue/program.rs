//! Runs a test as a program of its own, to see its exit and its standard error.

use std::env;
use std::process::Command;

use leasehold_postgres::claims::Claims;
use leasehold_postgres::connect;

use crate::processes::{ROLE, role};
use crate::support::server;

/// Returns the queue of a program that [`run_program`] has started. It has default settings, and no logger.
pub(super) fn queue_of_program() -> Option<Claims> {
    role().map(|url| connect(&url).claims().wait().unwrap())
}

/// Runs a test as a program of its own, and returns its standard error.
pub(super) fn run_program(test: &str, database: &str) -> String {
    let url = server().url().replace("/postgres?", &format!("/{database}?"));
    let mut command = Command::new(env::current_exe().unwrap());
    command.args([&format!("queue::{test}"), "--exact", "--nocapture"]).env(ROLE, url);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}
