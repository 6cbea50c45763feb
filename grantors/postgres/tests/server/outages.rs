//! Outages: the server rejects the client for a while, cannot commit, or is gone.

use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::leadership::Election;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::{AcquireError, Unreachable};
use leasehold_postgres::connect;
use tokio::time::{sleep, timeout};

use crate::logged;
use crate::support::{DEADLINE, LONG, PASSWORD, Server, client, eventually, server, until};

const PROMISE: Duration = Duration::from_secs(2);

/// Begins and ends an outage of the role and the database called `NAME`. `cause` is a part of the server's error.
async fn everything_recovers_from([name, begin, end, cause]: [&str; 4]) {
    let (admin, url) = (server().client().await, server().database(name, "").await);
    let role = format!(
        "CREATE ROLE {name} LOGIN PASSWORD '{PASSWORD}'; GRANT CREATE ON DATABASE {name} TO {name}"
    );
    admin.batch_execute(&role).await.unwrap();
    let inside = client(&url).await;
    let admin = if begin.contains("leasehold.") { &inside } else { &admin };
    let url = url.replace("//postgres:", &format!("//{name}:"));
    let open = || connect(&url).migrate().timing(Timing::new(PROMISE).unwrap());
    let leases = open().await.unwrap();
    let bob = open().rw_leases().await.unwrap().holder("bob", LONG);
    let election = Election::<()>::on(&leases, "a").await.unwrap();
    let registry = Registry::<String, String>::on(&leases, "a").await.unwrap();
    let mut member = Shards::on(&leases, "a", 1).await.unwrap().member("ann", LONG);
    let shard = member.recv_async().await.unwrap();

    let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'NAME'";
    admin.batch_execute(&begin.replace("NAME", name)).await.unwrap();
    admin.batch_execute(&cut.replace("NAME", name)).await.unwrap();
    timeout(DEADLINE, shard.ended()).await.unwrap();
    let (ann, provider) = (leases.holder("ann", LONG), registry.provider("ann", LONG));
    let candidate = election.candidate("ann", LONG);
    let outage = async {
        assert_eq!(ann.acquire("now").if_free().await.unwrap_err(), AcquireError::Unreachable);
        // On a slow server, the attempts so far may only have timed out.
        let rejections = || logged::lines().iter().filter(|line| line.contains(cause)).count();
        let before = rejections();
        eventually(cause, async || rejections() > before).await;
        admin.batch_execute(&end.replace("NAME", name)).await.unwrap();
    };
    let all = async {
        tokio::join!(
            outage,
            async { assert!(member.recv_async().await.is_some(), "{:?}", member.error()) },
            async { drop(ann.acquire("a").await.unwrap()) },
            async { drop(ann.permit("a", 1).await.unwrap()) },
            async { drop(bob.shared("a").await.unwrap()) },
            async { drop(bob.exclusive("b").await.unwrap()) },
            async { drop(candidate.campaign(()).await.unwrap()) },
            async { drop(provider.register("a", String::new()).await.unwrap()) },
        )
    };
    timeout(DEADLINE, all).await.expect(name);
}

#[tokio::test]
async fn a_rejected_login_or_a_missing_privilege_is_an_outage_for_a_running_client() {
    let password = format!("ALTER ROLE NAME PASSWORD '{PASSWORD}'");
    let outages = [
        ["no_login", "ALTER ROLE NAME NOLOGIN", "ALTER ROLE NAME LOGIN", r#"role "no_login""#],
        ["rotated", "ALTER ROLE NAME PASSWORD 'other'", &password, r#"user "rotated""#],
        [
            "closed",
            "UPDATE pg_database SET datallowconn = false WHERE datname = 'NAME'",
            "ALTER DATABASE NAME ALLOW_CONNECTIONS true",
            r#"database "closed""#,
        ],
        [
            "no_connect",
            "REVOKE CONNECT ON DATABASE NAME FROM PUBLIC",
            "GRANT CONNECT ON DATABASE NAME TO PUBLIC",
            r#"database "no_connect""#,
        ],
        [
            "read_only",
            "ALTER DATABASE NAME SET default_transaction_read_only = on",
            "ALTER DATABASE NAME RESET ALL",
            "is read-only",
        ],
        [
            "no_table",
            "REVOKE ALL ON leasehold.lease FROM NAME",
            "GRANT ALL ON leasehold.lease TO NAME",
            "denied for table lease",
        ],
    ];
    futures_util::future::join_all(outages.map(everything_recovers_from)).await;
}

#[tokio::test]
async fn a_role_that_never_had_the_privileges_fails_fast() {
    server().connect(LONG).schema("private").await.unwrap();
    let role = format!(
        "CREATE ROLE guest LOGIN PASSWORD '{PASSWORD}'; GRANT USAGE ON SCHEMA private TO guest"
    );
    server().client().await.batch_execute(&role).await.unwrap();
    let url = server().url().replace("//postgres:", "//guest:");
    let leases = connect(&url).schema("private").await.unwrap();
    let error = leases.holder("ann", LONG).acquire("a").timeout(DEADLINE).await.unwrap_err();
    assert!(error.to_string().contains("permission denied"), "{error}");
}

#[tokio::test]
async fn a_missing_synchronous_standby_blocks_one_session_per_client() {
    let server = Server::start();
    let (leases, admin) = (server.connect(PROMISE).await.unwrap(), server.client().await);
    let standby = async |name: &str| {
        let set = format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'");
        admin.batch_execute(&set).await.unwrap();
        admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    };
    standby("missing").await;
    let ann = leases.holder("ann", LONG);
    let stuck = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    // The setting takes effect a moment later.
    while ann.acquire("first").if_free().await.is_ok() {
        sleep(Duration::from_millis(10)).await;
    }
    until(&admin, stuck).await;
    for key in ["a", "b", "c"] {
        assert_eq!(ann.acquire(key).if_free().await.unwrap_err(), AcquireError::Unreachable);
    }
    assert_eq!(admin.query(stuck, &[]).await.unwrap().len(), 1);
    standby("").await;
    drop(ann.acquire("a").timeout(DEADLINE).await.unwrap());
}

#[tokio::test]
async fn a_shutdown_without_a_server_ends_when_the_leases_have_lapsed() {
    let server = Server::start();
    let (leases, admin) = (server.connect(PROMISE * 3).await.unwrap(), server.client().await);
    let (ann, election) =
        (leases.holder("ann", LONG), Election::<()>::on(&leases, "a").await.unwrap());
    let shards = Shards::on(&leases, "a", 1).await.unwrap();
    let mut member = shards.member("ann", LONG).drain_limit(LONG);
    let _held = (
        ann.acquire("a").await.unwrap(),
        ann.permit("a", 1).await.unwrap(),
        election.candidate("ann", LONG).campaign(()).await.unwrap(),
        member.recv_async().await.unwrap(),
    );
    let (dismissed, closed, revoked) = (shards.close(), leases.close(), leases.revoke_all(LONG));
    until(&admin, "SELECT FROM leasehold.lease WHERE grace_ends IS NOT NULL HAVING count(*) >= 4")
        .await;
    server.control("stop");
    let ended = timeout(DEADLINE, async { tokio::join!(dismissed, closed, revoked) }).await;
    assert_eq!(ended.unwrap().2, Err(Unreachable));
}

#[tokio::test]
async fn a_short_lived_client_sweeps_old_rows() {
    let connect = || server().connect(LONG).schema("short_lived");
    connect().await.unwrap();
    let admin = server().client().await;
    for is_queue in [false, true] {
        let old = "INSERT INTO short_lived.lease (key, space, token, expires)
            SELECT n::text, '', n, now() - n * interval '45 minutes' FROM generate_series(1, 50) n ON CONFLICT DO NOTHING";
        admin.batch_execute(old).await.unwrap();
        // A sweep gives up on a server that is too slow.
        eventually("a sweep", async || {
            if is_queue {
                drop(connect().claims().await.unwrap());
            } else {
                drop(connect().await.unwrap());
            }
            admin.query("TABLE short_lived.lease", &[]).await.unwrap().len() == 1
        })
        .await;
    }
}
