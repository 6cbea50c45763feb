//! PgBouncer, which gives each transaction another session.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold_postgres::ConnectError;

use crate::logged;
use crate::support::{
    LONG, PASSWORD, Server, client, command, eventually, free_port, program, server, to, url, write,
};

pub(crate) struct Pooler {
    pub(crate) port: u16,
    /// Stops it when its input ends.
    _keeper: Child,
}

/// A machine on which this fails cannot run the other tests.
#[test]
fn servers_start_here() {
    Pooler::start(&Server::start());
}

impl Pooler {
    pub(crate) fn start(server: &Server) -> Self {
        Self::with_auth(server, "auth_type = any")
    }

    pub(crate) fn with_auth(server: &Server, auth: &str) -> Self {
        Self::with_settings(
            server,
            &format!("{auth}\npool_mode = transaction\ndefault_pool_size = 3"),
        )
    }

    fn with_settings(server: &Server, settings: &str) -> Self {
        let port = free_port();
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=postgres password='{PASSWORD}'\n[pgbouncer]\n\
             listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n{settings}\n",
            server.port()
        );
        let file = server.folder().join(format!("pooler {port}.ini"));
        write(&file, &settings);
        let keeper = command(Path::new("sh"), server.folder())
            .args(["-c", "\"$0\" -q \"$1\" & read _; kill $!"])
            .args([program("pgbouncer"), file])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let pooler = Self { port, _keeper: keeper.unwrap() };
        for _ in 0..1_000 {
            if TcpStream::connect(("127.0.0.1", port)).is_ok() {
                return pooler;
            }
            sleep(Duration::from_millis(10));
        }
        panic!("PgBouncer does not start");
    }
}

#[tokio::test]
async fn a_pooler_in_statement_mode_is_rejected_by_name() {
    let pooler = Pooler::with_settings(server(), "auth_type = any\npool_mode = statement");
    let errors = [
        to(pooler.port, LONG).await.unwrap_err(),
        to(pooler.port, LONG).claims().await.unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(error, ConnectError::Refused { .. }), "{error}");
        assert!(error.to_string().contains("statement pooling mode"), "{error}");
    }
}

#[tokio::test]
async fn the_log_names_a_busy_pool_and_its_cure() {
    let pooler = Pooler::with_settings(
        server(),
        "auth_type = any\npool_mode = transaction\ndefault_pool_size = 1",
    );
    let timing = Timing::new(LONG).unwrap().with_attempts(3, Duration::from_secs(1)).unwrap();
    let leases = to(pooler.port, LONG).timing(timing).await.unwrap();
    let neighbour = client(&url(pooler.port)).await;
    neighbour.batch_execute("BEGIN").await.unwrap();
    let _waiting = tokio::spawn(leases.holder("ann", LONG).acquire("busy pool"));
    let is_named = |line: &String| line.contains(&format!(":{} ", pooler.port));
    eventually("a failed reconnect", async || logged::lines().iter().any(is_named)).await;
    let line = logged::lines().into_iter().find(is_named).unwrap();
    assert!(line.contains("a pool of its own") && !line.contains("is running"), "{line}");
}

#[cfg(feature = "sqlx")]
#[tokio::test]
async fn sqlx_calls_leave_no_prepared_statement_in_a_pooled_session() {
    use leasehold_postgres::claims::PushOptions;
    use sqlx::Connection;

    let pooler = Pooler::start(server());
    let leases = server().connect(LONG).await.unwrap();
    let lease = leases.holder("ann", LONG).acquire("pooled sqlx").await.unwrap();
    let jobs = server().connect(LONG).name_space("pooled sqlx").claims().await.unwrap();
    let options: sqlx::postgres::PgConnectOptions = url(pooler.port).parse().unwrap();
    let options = options.extra_float_digits(None);
    // More clients than the pool has sessions.
    for key in ["a", "b", "c", "d"] {
        let mut client = sqlx::PgConnection::connect_with(&options).await.unwrap();
        let mut transaction = client.begin().await.unwrap();
        leasehold_postgres::guard_sqlx(&mut transaction, &lease).await.unwrap();
        leasehold_postgres::guard_watch_sqlx(&mut transaction, &lease.watch()).await.unwrap();
        jobs.push_in_sqlx(&mut transaction, key, "", PushOptions::new()).await.unwrap();
        transaction.commit().await.unwrap();
    }
}
