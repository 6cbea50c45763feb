//! A server of PostgreSQL for the tests, which ends with them.

use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};
use std::{env, fs, process};

use leasehold::Leases;
use leasehold::grantor::Timing;
use leasehold_postgres::{Connect, connect, tokio_postgres};
use tokio::net::TcpSocket;
use tokio_postgres::{Client, NoTls};

use crate::logged;

pub(crate) const PASSWORD: &str = "s3cret of the tests";
/// The SCRAM verifier of `PASSWORD` with 2 iterations. The usual 4,096 make each login slow in a debug build.
const VERIFIER: &str = "SCRAM-SHA-256$2:bGVhc2Vob2xk$VTEZiV5ankZb4a+pqTZvZwPkuk1yxe9R8vOqBmY87gc=:\
    LcxJh47rDt6xWkKqoGZEQFARCfYHVTFZikLuL95hNnQ=";
/// A promise or term so long that nothing is renewed, and nothing expires, while a test runs.
pub(crate) const LONG: Duration = Duration::from_secs(1_000);
/// A promise for tests that must wait for a timed renewal. That comes after 16 s, and has another 32 s to succeed.
pub(crate) const AMPLE: Duration = Duration::from_secs(60);
/// How long a test waits for something that must happen.
pub(crate) const DEADLINE: Duration = Duration::from_secs(90);
/// Selects the application names of this database's sessions that wait for a lock.
pub(crate) const BLOCKED: &str = "SELECT application_name FROM pg_stat_activity
    WHERE datname = current_database() AND wait_event_type = 'Lock'";

/// Commits are asynchronous unless a transaction asks otherwise, so a crash loses them. The machine does not crash, so
/// `fsync` is not needed.
const SETTINGS: &str = "listen_addresses = '127.0.0.1'
unix_socket_directories = '.'
max_connections = 300
shared_buffers = 32MB
synchronous_commit = off
wal_writer_delay = 10s
wal_level = logical
max_wal_size = 1GB
fsync = off
password_encryption = 'scram-sha-256'
";

/// Returns the path of a server binary. `LEASEHOLD_POSTGRES_BIN` selects the folder of PostgreSQL's.
pub(crate) fn program(name: &str) -> PathBuf {
    // `psql` is the oracle for connection parameters, some of which its version 12 lacks.
    let is_selected = !["pgbouncer", "psql"].contains(&name);
    if let Some(folder) = env::var_os("LEASEHOLD_POSTGRES_BIN").filter(|_| is_selected) {
        return Path::new(&folder).join(name);
    }
    let installed = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut folders: Vec<_> = installed.map(|version| version.path().join("bin")).collect();
    folders.sort();
    folders.push("/usr/sbin".into());
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let found = folders.iter().rev().map(|folder| folder.join(name)).find(|path| path.exists());
    found.unwrap_or_else(|| {
        panic!(
            "these tests start servers of their own, and do not find `{name}`: install PostgreSQL and PgBouncer (in \
             Debian, `apt-get install postgresql pgbouncer`), or put the folder of the program into the PATH"
        )
    })
}

pub(crate) struct Server {
    folder: PathBuf,
    port: u16,
    /// Stops the server and deletes its folder when its input ends: with this value, or with the process.
    _keeper: Child,
}

/// Returns a command that runs as the user of the server, which must not be root.
pub(crate) fn command(program: &Path, folder: &Path) -> Command {
    let mut command = Command::new(program);
    #[cfg(unix)]
    if let Some(user) = user() {
        std::os::unix::process::CommandExt::uid(&mut command, user);
        std::os::unix::process::CommandExt::gid(&mut command, user);
    }
    command.current_dir(folder).stdin(Stdio::null());
    command
}

/// Returns the number of the user `postgres`, if this process is root.
fn user() -> Option<u32> {
    let id = |args: &[&str]| {
        let output = Command::new("id").args(args).output().ok()?;
        String::from_utf8(output.stdout).ok()?.trim().parse::<u32>().ok()
    };
    static USER: OnceLock<Option<u32>> = OnceLock::new();
    *USER.get_or_init(|| {
        (id(&["-u"]) == Some(0)).then(|| id(&["-u", "postgres"]).expect("the user `postgres`"))
    })
}

/// Writes a file that the server's user can read.
pub(crate) fn write(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    give(path);
}

/// Gives a file to the user of the server.
fn give(path: &Path) {
    #[cfg(unix)]
    std::os::unix::fs::chown(path, user(), None).unwrap();
}

pub(crate) fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let texts = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {texts:?}");
}

/// Reserves a port until the process ends, also while its server is stopped.
///
/// It lies below the ephemeral range, so no outgoing connection takes it. A UDP socket with the same number keeps other
/// test processes away.
pub(crate) fn free_port() -> u16 {
    static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    let reserve = |port| {
        let socket = UdpSocket::bind(("127.0.0.1", port)).ok()?;
        // Bound without listening: a child that is forked right now would keep a listener alive until its `exec`.
        let probe = TcpSocket::new_v4().unwrap();
        probe.set_reuseaddr(true).unwrap();
        probe.bind(([127, 0, 0, 1], port).into()).ok()?;
        RESERVED.lock().unwrap().push(socket);
        Some(port)
    };
    (12_000 + (process::id() % 100) as u16 * 150..32_000).find_map(reserve).expect("a free port")
}

/// Waits until a condition holds.
pub(crate) async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < DEADLINE, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until a query returns a row.
pub(crate) async fn until(client: &Client, query: &str) {
    eventually(query, async || !client.query(query, &[]).await.unwrap().is_empty()).await;
}

/// Makes the holders renew the leases whose keys match a `LIKE` pattern, and waits until they have.
pub(crate) async fn renew(client: &Client, pattern: &str) {
    let leases = format!("FROM leasehold.lease WHERE key LIKE '{pattern}' AND id IS NOT NULL");
    let last: SystemTime =
        client.query_one(&format!("SELECT max(expires) {leases}"), &[]).await.unwrap().get(0);
    // A holder that is notified renews at once, to learn whether its lease was revoked.
    let notify = format!("SELECT pg_notify('leasehold', id::text) {leases} AND expires <= $1");
    // A reconnecting holder misses notifications, so they are repeated, but not so often that they flood it.
    eventually("renewals", async || {
        let waiting = client.execute(&notify, &[&last]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(waiting)).await;
        waiting == 0
    })
    .await;
}

/// Returns a client for statements of the test.
pub(crate) async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

impl Server {
    /// Starts a server on a copy of an empty cluster. `initdb` runs once per process.
    pub(crate) fn start() -> Self {
        static TEMPLATE: OnceLock<Server> = OnceLock::new();
        let template = TEMPLATE.get_or_init(|| {
            let template = Self::without_data();
            write(&template.folder.join("password"), PASSWORD);
            // Without the locale of the environment, which may not be installed.
            let options = "-D data -U postgres -A scram-sha-256 --pwfile password -N --no-locale -E UTF8 --wal-segsize 1";
            run(command(&program("initdb"), &template.folder).args(options.split(' ')));
            write(&template.folder.join("data/postgresql.conf"), SETTINGS);
            // Not through `--pwfile`, which PostgreSQL 12 cuts off at 100 bytes.
            let script = template.folder.join("password.sql");
            write(&script, &format!("ALTER ROLE postgres PASSWORD '{VERIFIER}'\n"));
            let mut single_user = command(&program("postgres"), &template.folder);
            run(single_user.args(["--single", "-D", "data", "postgres"]).stdin(fs::File::open(script).unwrap()));
            template
        });
        let server = Self::without_data();
        run(command(Path::new("cp"), &server.folder)
            .arg("-Rp")
            .arg(template.folder.join("data"))
            .arg("data"));
        server.control("start");
        server
    }

    /// Starts an asynchronous standby of this server.
    pub(crate) fn standby(&self) -> Self {
        let standby = Self::without_data();
        let options = ["-D", "data", "-R", "-N", "-c", "fast", "-d", &self.url()];
        run(command(&program("pg_basebackup"), &standby.folder).args(options));
        standby.control("start");
        standby
    }

    /// Creates a server's folder, which is deleted with it.
    fn without_data() -> Self {
        logged::start();
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        // Relaxed: it matters only that no two servers have the same number.
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        // The folder for temporary files of root may be one that other users cannot read.
        let temporary = if user().is_some() { "/tmp".into() } else { env::temp_dir() };
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos();
        let folder = temporary.join(format!("leasehold-{}-{number}-{now}", process::id()));
        fs::create_dir(&folder).unwrap();
        give(&folder);
        let port = free_port();
        let keeper = command(Path::new("sh"), &folder)
            .args([
                "-c",
                "trap '' HUP INT TERM; read _; \"$0\" -D data -m immediate stop; rm -rf \"$PWD\"",
            ])
            .arg(program("pg_ctl"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        Self { folder, port, _keeper: keeper.unwrap() }
    }

    /// Runs `pg_ctl`: `start`, `promote`, or `stop` and `restart`, which crash the server.
    pub(crate) fn control(&self, what: &str) {
        let options = format!("-p {}", self.port);
        let args = ["-D", "data", "-w", "-m", "immediate", "-l", "log", "-o", &options, what];
        let mut command = command(&program("pg_ctl"), &self.folder);
        // The server would keep the pipes open.
        let status = command.args(args).stdout(Stdio::null()).stderr(Stdio::null()).status();
        assert!(
            status.unwrap().success(),
            "{}",
            fs::read_to_string(self.folder.join("log")).unwrap()
        );
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn url(&self) -> String {
        url(self.port)
    }

    pub(crate) fn connect(&self, promise: Duration) -> Connect {
        to(self.port, promise)
    }

    pub(crate) fn leases(&self, promise: Duration) -> Leases {
        leases(self.port, promise)
    }

    /// Returns a client for statements of the test.
    pub(crate) async fn client(&self) -> Client {
        client(&self.url()).await
    }

    /// Creates a database with options such as `ENCODING 'LATIN1'`, and returns its URL.
    pub(crate) async fn database(&self, name: &str, options: &str) -> String {
        let create = format!("CREATE DATABASE {name} TEMPLATE template0 {options}");
        self.client().await.batch_execute(&create).await.unwrap();
        self.url().replace("/postgres?", &format!("/{name}?"))
    }
}

/// Returns the URL of the server, by this port or by that of a program before it.
pub(crate) fn url(port: u16) -> String {
    format!(
        "postgres://postgres:{}@127.0.0.1:{port}/postgres?application_name=tests",
        PASSWORD.replace(' ', "%20")
    )
}

pub(crate) fn to(port: u16, promise: Duration) -> Connect {
    connect(&url(port)).migrate().timing(Timing::new(promise).unwrap())
}

pub(crate) fn leases(port: u16, promise: Duration) -> Leases {
    to(port, promise).wait().unwrap()
}

/// Returns the server of the tests that do not stop it.
pub(crate) fn server() -> &'static Server {
    static SERVER: OnceLock<Server> = OnceLock::new();
    SERVER.get_or_init(Server::start)
}
