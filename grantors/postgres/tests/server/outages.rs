//! Outages: the server rejects the client for a while, cannot commit, or is gone.

use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::leadership::Election;
use leasehold::registry::Registry;
use leasehold::shards::Shards;
use leasehold::{AcquireError, Unreachable};
use leasehold_postgres::claims::PushOptions;
use leasehold_postgres::connect;
use tokio::time::{sleep, timeout};

use crate::logged;
use crate::support::{DEADLINE, LONG, PASSWORD, Server, client, eventually, renew, server, until};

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
    // Until its first request has succeeded, a client takes a missing privilege for a mistake in the setup.
    drop(bob.shared("a").await.unwrap());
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

/// Returns how often a client has logged that a primary key is missing.
fn missing_keys() -> usize {
    logged::lines().iter().filter(|line| line.contains("has no primary key")).count()
}

#[tokio::test]
async fn no_lease_or_permit_is_granted_while_a_restore_has_dropped_the_primary_key() {
    let admin = client(&server().database("keyless_leases", "").await).await;
    let url = server().url().replace("/postgres?", "/keyless_leases?");
    let timing = Timing::new(LONG).unwrap().with_attempts(3, Duration::from_secs(2)).unwrap();
    let leases = connect(&url).migrate().timing(timing).await.unwrap();
    let ann = leases.holder("ann", LONG);
    // These leave rows, and plans in the session.
    for _ in 0..8 {
        drop(ann.acquire("used").await.unwrap());
        drop(ann.permit("used", 1).await.unwrap());
    }
    let _kept = ann.acquire("kept").await.unwrap();
    until(&admin, "SELECT FROM leasehold.lease HAVING count(id) = 1").await;

    admin.batch_execute("ALTER TABLE leasehold.lease DROP CONSTRAINT lease_pkey").await.unwrap();
    for key in ["new", "used"] {
        for (kind, suffix) in [("ask", ""), ("permit", "/gate"), ("shared", "/gate")] {
            let key = if suffix.is_empty() { key.into() } else { format!("{kind}/{key}{suffix}") };
            let ask = format!(
                "SELECT leasehold.exchange('', 1, 1000000, 0, '{{{kind}}}', '{{{key}}}', ARRAY[md5('')], '{{bob}}', \
                 '{{f}}', '{{f}}', '{{1}}', NULL)"
            );
            assert!(admin.batch_execute(&ask).await.is_err(), "{key} was granted");
        }
    }
    let restore = async {
        let before = missing_keys();
        eventually("the warning", async || missing_keys() > before).await;
        renew(&admin, "kept").await;
        let held = admin.query_one("SELECT count(id) FROM leasehold.lease", &[]).await.unwrap();
        assert_eq!(held.get::<_, i64>(0), 1);
        // Its name does not matter.
        let add = "ALTER TABLE leasehold.lease ADD CONSTRAINT restored PRIMARY KEY (key, space)";
        admin.batch_execute(add).await.unwrap();
    };
    let all = async {
        tokio::join!(restore, ann.acquire("new"), ann.acquire("used"), ann.permit("used", 1))
    };
    let ((), new, used, permit) = timeout(DEADLINE, all).await.unwrap();
    drop((new.unwrap(), used.unwrap(), permit.unwrap()));
}

#[tokio::test]
async fn no_job_is_pushed_or_claimed_while_a_restore_has_dropped_the_primary_key() {
    let url = server().database("keyless_jobs", "").await;
    let admin = client(&url).await;
    let timing = Timing::new(LONG).unwrap().with_attempts(3, Duration::from_secs(2)).unwrap();
    let jobs = connect(&url).migrate().timing(timing).claims().await.unwrap();
    let ann = jobs.worker("ann", LONG);
    // These leave plans in the sessions.
    for _ in 0..8 {
        jobs.push("stored", "").await.unwrap();
        ann.next().await.unwrap().finish().await.unwrap();
    }
    jobs.push("stored", "").await.unwrap();

    admin.batch_execute("ALTER TABLE leasehold.item DROP CONSTRAINT item_pkey").await.unwrap();
    for key in ["new", "stored"] {
        for options in [PushOptions::new(), PushOptions::new().rerun()] {
            let error = jobs.push_with(key, "", options).await.unwrap_err().to_string();
            assert!(error.contains("has no primary key"), "{error}");
        }
    }
    // One job fills the request of a backlog, and two do not.
    for size in [1, 2] {
        let claim = format!(
            "SELECT leasehold.exchange_items('', 1, 1000000, '{{}}', '{{}}', '{{}}', '{{}}', '{{bob}}', '{{{size}}}', \
             repeat('0', 22), NULL, 1000, false, false, false)"
        );
        assert!(admin.batch_execute(&claim).await.is_err(), "a job was claimed");
    }
    let restore = async {
        let is_warning = |line: &String| line.contains("job queue") && line.contains("no primary");
        eventually("the warning", async || logged::lines().iter().any(is_warning)).await;
        let claims = admin.query_one("SELECT count(claim) FROM leasehold.item", &[]).await.unwrap();
        assert_eq!(claims.get::<_, i64>(0), 0);
        let add = "ALTER TABLE leasehold.item ADD CONSTRAINT restored PRIMARY KEY (key, space)";
        admin.batch_execute(add).await.unwrap();
    };
    let ((), job) = tokio::join!(restore, ann.next().timeout(DEADLINE));
    let job = job.unwrap();
    assert_eq!((job.key(), job.attempt()), ("stored", 1));
    jobs.push("new", "").await.unwrap();
}

/// Without a target, the clause accepts a duplicate whenever its index is missing.
#[test]
fn every_insertion_names_the_columns_that_must_be_unique() {
    let sql = leasehold_postgres::sql("leasehold");
    let code = sql.lines().filter(|line| !line.trim_start().starts_with("--"));
    let is_vague = |line: &&str| line.contains("ON CONFLICT") && !line.contains("ON CONFLICT (");
    assert_eq!(code.filter(is_vague).collect::<Vec<_>>(), [""; 0]);
}
