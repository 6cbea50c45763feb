//! Runs each program, and looks at what it prints.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::thread::{self, sleep};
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

/// Runs the checks in `frameworks/checks` for one recipe.
fn check_recipe(program: &str) {
    assert!(output_of(program, &[]).contains("hung"), "no check has run");
}

#[test]
fn the_recipe_for_actix_works() {
    check_recipe(env!("CARGO_BIN_EXE_actix"));
}

#[test]
fn the_recipe_for_ractor_works() {
    check_recipe(env!("CARGO_BIN_EXE_ractor"));
}

#[test]
fn the_recipe_for_kameo_works() {
    check_recipe(env!("CARGO_BIN_EXE_kameo"));
}

#[test]
fn the_recipe_for_rayon_works() {
    check_recipe(env!("CARGO_BIN_EXE_rayon"));
}

/// Returns a program without the methods through which its checks configure an actor.
fn without_hooks(demo: &str) -> String {
    let is_hook = |item: &str| item.starts_with("    // Only for the checks.\n");
    demo.split_inclusive("\n\n").filter(|item| !is_hook(item)).collect()
}

/// The library does not depend on the frameworks, so its doctests cannot compile these examples.
#[test]
fn the_manual_quotes_the_recipes_exactly() {
    let mut quoted = Vec::new();
    for section in include_str!("../../../docs/frameworks.md").split("\n## ") {
        let heading = section.lines().next().unwrap();
        for rest in section.split("```rust,ignore").skip(1) {
            let (code, _) = rest.split_once("```").unwrap();
            let path = format!("{}/frameworks/{heading}.rs", env!("CARGO_MANIFEST_DIR"));
            let demo = std::fs::read_to_string(&path).unwrap();
            assert!(without_hooks(&demo).contains(code), "{path} does not contain:{code}");
            quoted.push(heading);
        }
    }
    assert_eq!(quoted, ["actix", "ractor", "kameo", "rayon"]);
}

/// Sends a request's head, for a body of `length` bytes. HTTP/1.0 keeps the response from being chunked.
fn open(address: &str, request: &str, tenant: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let head =
        format!("{request} HTTP/1.0\r\nX-Tenant: {tenant}\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

/// Sends the rest of the body, and returns the status and body of the response.
fn finish(mut stream: TcpStream, body: &str) -> (u16, String) {
    stream.write_all(body.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

fn request(address: &str, request: &str, body: &str) -> (u16, String) {
    finish(open(address, request, "default", body.len()), body)
}

/// A server, which is killed if a test leaves it running.
struct Service(Child);

impl Service {
    /// Starts the service, and returns it with its output and its address.
    fn start(program: &str) -> (Self, BufReader<ChildStdout>, String) {
        let mut command = Command::new(program);
        let mut service = Self(command.arg("127.0.0.1:0").stdout(Stdio::piped()).spawn().unwrap());
        let mut printed = BufReader::new(service.0.stdout.take().unwrap());
        let mut first = String::new();
        printed.read_line(&mut first).unwrap();
        let address = first.trim().strip_prefix("listening on http://").unwrap().to_owned();
        (service, printed, address)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Three reports on concurrency limits: tokio-rs/axum#2582 (the limit applied per route), tower-rs/tower-http#447 (it
/// ended before a streamed body did) and tower-rs/tower#793 (excess requests waited without bound).
#[test]
fn a_tenant_is_limited_across_routes_and_streams_and_then_gets_429() {
    let (_service, _printed, address) = Service::start(env!("CARGO_BIN_EXE_jobs"));
    // The handlers have returned once a response arrives, but the bodies stay open.
    let streams = [(); 4].map(|()| {
        let mut stream = open(&address, "POST /echo", "busy", 2);
        stream.write_all(b"a").unwrap();
        stream.peek(&mut [0]).unwrap();
        stream
    });
    let (sender, statuses) = mpsc::channel();
    for request in ["GET /jobs/unknown", "POST /echo"].into_iter().cycle().take(46) {
        let (stream, sender) = (open(&address, request, "busy", 0), sender.clone());
        thread::spawn(move || sender.send(finish(stream, "").0));
    }
    drop(sender);
    // Sixteen wait, and none runs.
    assert_eq!(Vec::from_iter(statuses.iter().take(30)), [429; 30]);
    assert_eq!(request(&address, "POST /echo", "another tenant"), (200, "another tenant".into()));
    assert!(statuses.try_recv().is_err());

    for stream in streams {
        assert_eq!(finish(stream, "b"), (200, "ab".into()));
    }
    assert_eq!(statuses.iter().filter(|status| [200, 404].contains(status)).count(), 16);
}

#[test]
#[cfg(unix)]
fn jobs_are_done_once_although_workers_crash_and_hang() {
    let (mut service, mut printed, address) = Service::start(env!("CARGO_BIN_EXE_jobs"));
    let address = &address;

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
        Command::new("kill").args(["-INT", &service.0.id().to_string()]).status().unwrap();
    assert!(interrupted.success() && service.0.wait().unwrap().success());
    let mut rest = String::new();
    printed.read_to_string(&mut rest).unwrap();
    assert!(rest.ends_with("3 jobs are done\n"), "{rest}");
}

#[test]
fn a_session_is_created_refreshed_read_and_deleted_or_expires() {
    let (_service, mut printed, address) = Service::start(env!("CARGO_BIN_EXE_sessions"));
    let call = |method, path: &str| request(&address, &format!("{method} /sessions/{path}"), "");
    let create = |text| request(&address, "POST /sessions/api?ttl_ms=600000", text);
    let (status, old) = create("first");
    assert_eq!((status, create("rival").0), (201, 409));
    assert_eq!(call("PUT", &format!("api?token={old}&ttl_ms=900000")).0, 200);
    assert_eq!(call("GET", "api"), (200, "first".into()));
    assert_eq!(call("DELETE", &format!("api?token={old}")), (200, "first".into()));
    assert_eq!([call("GET", "api").0, call("DELETE", &format!("api?token={old}")).0], [404; 2]);

    let (_, token) = create("second");
    for (method, path, expected) in [
        ("PUT", format!("api?token={old}&ttl_ms=1"), 403),
        ("DELETE", format!("api?token={}", "f".repeat(32)), 403),
        ("DELETE", format!("other?token={token}"), 404),
        ("DELETE", "api?token=%ff".into(), 400),
        ("DELETE", "api".into(), 400),
        ("GET", "%ff".into(), 400),
    ] {
        assert_eq!(call(method, &path).0, expected, "{method} {path}");
    }
    for ttl in ["", "0", "-1", "1.5", "soon", "86400001", "99999999999999999999999"] {
        assert_eq!(call("PUT", &format!("api?token={token}&ttl_ms={ttl}")).0, 400, "{ttl}");
        assert_eq!(call("POST", &format!("new?ttl_ms={ttl}")).0, 400, "{ttl}");
    }
    assert_eq!([call("GET", "api").0, call("GET", "new").0], [200, 404]);

    assert_eq!(call("PUT", &format!("api?token={token}&ttl_ms=1")).0, 200);
    let mut line = String::new();
    printed.read_line(&mut line).unwrap();
    assert_eq!(line, "\"api\" expired with \"second\"\n");
    assert_eq!(call("PUT", &format!("api?token={token}&ttl_ms=1000")).0, 410);
}
