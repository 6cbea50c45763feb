//! Tokens across restarts of the process.

use std::process::Command;
use std::{env, thread};

use leasehold::Leases;
use leasehold_actors::Actors;

use crate::harness::{Act, Name, build, secs};

const IS_CHILD: &str = "LEASEHOLD_TEST_CHILD";

/// Runs the calling test in a new process, and returns the token that it prints.
fn token_of_a_new_process() -> u64 {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap(), "--nocapture"]);
    let output = command.env(IS_CHILD, "1").output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    stderr.trim().parse().expect(&stderr)
}

async fn assert_tokens_rise(leases: fn() -> Option<Leases<Name>>) {
    if env::var_os(IS_CHILD).is_none() {
        let first = token_of_a_new_process();
        return assert!(token_of_a_new_process() > first);
    }
    let mut builder = Actors::builder("probes", secs(3600));
    if let Some(leases) = leases() {
        builder = builder.leases(leases);
    }
    build(builder).call("a", Act::run(|cx| eprintln!("{}", cx.token()))).await.unwrap();
}

#[tokio::test]
async fn an_actor_has_a_larger_token_after_a_restart() {
    assert_tokens_rise(|| None).await;
}

#[tokio::test]
async fn an_actor_on_tokios_clock_has_a_larger_token_after_a_restart() {
    assert_tokens_rise(|| Some(Leases::on_tokio())).await;
}
