//! Runs each program, and looks at what it prints.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

/// Runs a program to its end, and returns what it has printed.
fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

#[test]
fn a_leader_that_hangs_is_replaced() {
    let printed = output_of(env!("CARGO_BIN_EXE_leader"), &[]);
    for expected in
        ["measurements so far", "not renewed within its term", "thread 1 steps down", " resigns"]
    {
        assert!(printed.contains(expected), "{expected:?} is missing in:\n{printed}");
    }
}

#[test]
fn each_line_of_each_file_is_counted_once() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    let own = include_str!("run.rs").lines().count();
    assert_eq!(output_of(env!("CARGO_BIN_EXE_files"), &[directory]), format!("{own} lines\n"));
}

#[test]
fn no_deposit_is_lost_or_made_twice() {
    let printed = output_of(env!("CARGO_BIN_EXE_accounts"), &[]);
    assert!(printed.starts_with("10000 deposits in 1000 accounts"), "{printed}");
}

/// Sends a request, and returns the status and the body.
fn request(address: &str, request: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    write!(stream, "{request} HTTP/1.1\r\nHost: demo\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[test]
#[cfg(unix)]
fn jobs_are_done_once_although_workers_crash_and_hang() {
    let mut service = Command::new(env!("CARGO_BIN_EXE_jobs"));
    let mut service = service.arg("127.0.0.1:0").stdout(Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(service.stdout.take().unwrap());
    let mut first = String::new();
    printed.read_line(&mut first).unwrap();
    let address = first.trim().strip_prefix("listening on http://").unwrap();

    let texts = [
        ("plain", "to be or not to be"),
        ("crashing", "to be or crash"),
        ("hanging", "to hang or not"),
    ];
    for (name, text) in texts {
        assert_eq!(request(address, &format!("POST /jobs/{name}"), text).0, 202);
        assert_eq!(
            request(address, &format!("POST /jobs/{name}"), text).0,
            409,
            "it is there already"
        );
    }
    for (name, text) in texts {
        let result = loop {
            match request(address, &format!("GET /jobs/{name}"), "") {
                (404, _) => sleep(Duration::from_millis(20)),
                (status, body) => break (status, body),
            }
        };
        assert_eq!(result, (200, format!("{} words\n", text.split(' ').count())));
    }

    assert!(request(address, "GET /metrics", "").1.contains("leasehold_queue_retries_total"));

    let interrupted =
        Command::new("kill").args(["-INT", &service.id().to_string()]).status().unwrap();
    assert!(interrupted.success() && service.wait().unwrap().success());
    let mut rest = String::new();
    printed.read_to_string(&mut rest).unwrap();
    assert!(rest.ends_with("3 jobs are done\n"), "{rest}");
}
