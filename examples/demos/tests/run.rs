//! Runs each program, and looks at what it prints.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};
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

#[test]
fn the_web_service_passes_its_checks() {
    check_recipe(env!("CARGO_BIN_EXE_service"));
}

/// Returns the status and body of the response. HTTP/1.0 keeps it from being chunked.
fn request(address: &str, request: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let text = format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(text.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// A server, which is killed if a test leaves it running.
struct Service(Child);

impl Service {
    /// Starts the service, and returns it with its output and its address.
    fn start(command: &mut Command) -> (Self, BufReader<ChildStdout>, String) {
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

/// Sends a signal to the web service, and checks that it shuts down.
#[cfg(unix)]
fn assert_shuts_down(signal: &str, mut service: Service, mut printed: BufReader<ChildStdout>) {
    let pid = service.0.id().to_string();
    assert!(Command::new("kill").args([signal, &pid]).status().unwrap().success());
    let status = service.0.wait().unwrap();
    assert!(status.success(), "{status}");
    let mut rest = String::new();
    printed.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "0 receipts are unsent\n");
}

#[test]
#[cfg(unix)]
fn the_service_serves_until_ctrl_c_or_sigterm() {
    for signal in ["-INT", "-TERM"] {
        let (service, printed, address) =
            Service::start(Command::new(env!("CARGO_BIN_EXE_service")).arg("serve"));
        assert_eq!(request(&address, "POST /login", "7").0, 200);
        assert_shuts_down(signal, service, printed);
    }
}

#[test]
#[cfg(unix)]
fn the_service_handles_signals_as_soon_as_it_listens() {
    for signal in ["-INT", "-TERM"] {
        let (service, printed, _) =
            Service::start(Command::new(env!("CARGO_BIN_EXE_service")).arg("serve"));
        assert_shuts_down(signal, service, printed);
    }
}

#[test]
fn a_session_is_created_refreshed_read_and_deleted_or_expires() {
    let (_service, mut printed, address) =
        Service::start(&mut Command::new(env!("CARGO_BIN_EXE_sessions")));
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
