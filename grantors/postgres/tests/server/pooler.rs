//! PgBouncer, which gives each transaction another session.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::Duration;

use crate::support::{PASSWORD, Server, command, free_port, program, write};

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
        let port = free_port();
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=postgres password='{PASSWORD}'\n[pgbouncer]\n\
             listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n{auth}\npool_mode = transaction\n\
             default_pool_size = 3\n",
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

#[cfg(feature = "sqlx")]
#[tokio::test]
async fn sqlx_calls_leave_no_prepared_statement_in_a_pooled_session() {
    use leasehold_postgres::claims::PushOptions;
    use sqlx::Connection;

    use crate::support::{LONG, server, url};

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
        jobs.push_in_sqlx(&mut transaction, key, "", PushOptions::new()).await.unwrap();
        transaction.commit().await.unwrap();
    }
}
