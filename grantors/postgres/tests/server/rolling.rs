//! Rolling upgrades, with real clients of earlier releases that are built from the repository's history.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use leasehold::{AcquireError, Holder, ListError};
use leasehold_postgres::tokio_postgres::Client;
use leasehold_postgres::{connect, guard};
use tokio::task::spawn_blocking;

use crate::processes::Process;
use crate::session::Session;
use crate::support::{AMPLE, DEADLINE, LONG, PASSWORD, Server, client, run, server, until};

/// The last commit with schema 4.
const SCHEMA_4: &str = "d84cfbe";
/// The last commit with revision 5.
const REVISION_5: &str = "dae512f";
/// The last commit with revision 6.
const REVISION_6: &str = "86be84c";
/// The last release with revision 7.
const REVISION_7: &str = "5bfd802a";
/// The last release with revision 8.
const REVISION_8: &str = "edd66acf";
/// The latest release with an earlier revision, 9.
const LATEST: &str = "2aad4b03";
const OK: &str = "Ok(())";

/// The privileges that the README lists, in a database that grants nothing to PUBLIC.
pub(crate) const GRANTS: &str = "GRANT USAGE ON SCHEMA leasehold TO app;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA leasehold TO app;
GRANT USAGE ON ALL SEQUENCES IN SCHEMA leasehold TO app;
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA leasehold TO app;";

/// The manifest of an old client. The release's sources lie outside its workspace, so Cargo tells them apart by their
/// paths, and all releases can share one build of their dependencies.
const MANIFEST: &str = r#"
package = { name = "client-RELEASE", edition = "2024" }
features.permits = []
dependencies.leasehold.path = "../../releases/RELEASE"
dependencies.leasehold-postgres = { path = "../../releases/RELEASE/grantors/postgres", default-features = false }
profile.dev = { debug = false, incremental = false }
workspace = {}
"#;

/// Builds the client of a release. Later runs reuse the build.
fn old_client(release: &'static str) -> Command {
    static BUILT: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("rolling");
    let mut built = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    if !built.contains(&release) {
        build_client(release, &folder);
        built.push(release);
    }
    Command::new(folder.join(format!("target/debug/client-{release}")))
}

fn build_client(release: &str, folder: &Path) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let [sources, package] = ["releases", "clients"].map(|name| folder.join(name).join(release));
    let files = [
        ("Cargo.toml", &*MANIFEST.replace("RELEASE", release)),
        ("src/main.rs", include_str!("old_client.rs")),
    ];
    if files
        .iter()
        .any(|(name, text)| fs::read_to_string(package.join(name)).ok().as_deref() != Some(text))
    {
        fs::create_dir_all(&sources).unwrap();
        fs::create_dir_all(package.join("src")).unwrap();
        run(Command::new("git")
            .current_dir(&root)
            .args(["archive", release, "-o"])
            .arg(sources.join("tar")));
        run(Command::new("tar").current_dir(&sources).args(["-xf", "tar"]));
        // These versions of the dependencies are already downloaded.
        fs::copy(root.join("Cargo.lock"), package.join("Cargo.lock")).unwrap();
        files.iter().for_each(|(name, text)| fs::write(package.join(name), text).unwrap());
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--target-dir"]).arg(folder.join("target"));
    cargo.args((release != SCHEMA_4).then_some("--features=permits"));
    run(cargo.current_dir(&package).env_remove("RUSTFLAGS"));
}

/// Returns the SQL with which the client of a release installs its schema.
fn migration_of(release: &'static str) -> String {
    String::from_utf8(old_client(release).output().unwrap().stdout).unwrap()
}

async fn install_schema_4(admin: &Client) {
    admin.batch_execute(&migration_of(SCHEMA_4)).await.unwrap();
}

/// Creates a database with schema 4, and returns the URLs of its owner and of an application's role.
async fn database(name: &str) -> (String, String) {
    let url = server().database(name, "").await;
    let admin = client(&url).await;
    let role = format!(
        "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; CREATE ROLE {name} LOGIN PASSWORD '{PASSWORD}'"
    );
    admin.batch_execute(&role).await.unwrap();
    install_schema_4(&admin).await;
    assert!(include_str!("../../README.md").contains(GRANTS));
    admin.batch_execute(&GRANTS.replace("app", name)).await.unwrap();
    let app = url.replace("//postgres:", &format!("//{name}:"));
    (url, app)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_client_keeps_its_leases_and_jobs_while_a_new_one_migrates() {
    let (owner, app) = database("rolling").await;
    let admin = client(&owner).await;
    let start = || Process::spawn(old_client(SCHEMA_4).arg(&app).arg(AMPLE.as_secs().to_string()));
    let mut old = start();
    let token: u64 = old.ask("acquire kept").parse().unwrap();
    for key in ["buried", "claimed"] {
        assert_eq!([old.ask(&format!("push {key}")), old.ask("next")], [OK, key]);
    }
    assert_eq!(old.ask("bury buried"), OK);

    // The old client works before, during and after the migration, which waits for no open transaction.
    let open = "BEGIN; SELECT leasehold.push('jobs', 'ready', 'from psql');
        LOCK leasehold.lease, leasehold.waiter, leasehold.idle IN ROW EXCLUSIVE MODE";
    admin.batch_execute(open).await.unwrap();
    let migration = tokio::spawn(connect(&owner).migrate().into_future());
    let mut is_migrated = false;
    while !is_migrated {
        is_migrated = migration.is_finished();
        assert_eq!(
            ["push during", "next", "finish during"].map(|line| old.ask(line)),
            [OK, "during", OK]
        );
    }
    migration.await.unwrap().unwrap();
    admin.batch_execute("COMMIT").await.unwrap();

    // It reconnects, and renews its lease and its claim.
    let cut =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_database();
        CREATE TABLE cut AS SELECT clock_timestamp() AS at";
    admin.batch_execute(cut).await.unwrap();
    let renewed = format!(
        "SELECT FROM leasehold.lease, leasehold.item, cut
            WHERE claim IS NOT NULL AND least(expires, due) > at + interval '{AMPLE:?}'"
    );
    until(&admin, &renewed).await;

    // The two exclude each other, and tokens rise in both directions.
    let leases = connect(&app).await.unwrap();
    let new = leases.holder("new", LONG);
    let refused = new.acquire("kept").if_free().await.unwrap_err();
    assert_eq!(refused, AcquireError::Held { by: Some("old".into()) });
    assert_eq!(old.ask("release kept"), OK);
    let lease = new.acquire("kept").await.unwrap();
    assert_eq!(old.ask("acquire kept"), r#"Held { by: Some("new") }"#);
    let next = lease.token().get();
    drop(lease);
    leases.close().await.unwrap();
    let restarted: u64 = start().ask("acquire kept").parse().unwrap();
    assert!(token < next && next < restarted);

    // They share the queue, which has lost nothing.
    let jobs = connect(&app).name_space("jobs").claims().await.unwrap();
    let job = jobs.worker("new", LONG).next().await.unwrap();
    assert_eq!((job.key(), &*job.item()), ("ready", "from psql"));
    jobs.push("new", "").await.unwrap();
    assert_eq!(["next", "finish new", "finish claimed"].map(|line| old.ask(line)), ["new", OK, OK]);
    job.finish().await.unwrap();
    let buried = &jobs.buried().await.unwrap()[0];
    assert_eq!((&*buried.item, buried.last_error.as_deref()), ("from old", Some("bad")));
}

#[tokio::test]
async fn a_new_client_that_may_not_migrate_works_on_schema_4() {
    let (_, app) = database("unmigrated").await;
    let timing = leasehold::grantor::Timing::new(LONG).unwrap();
    let leases = connect(&app).timing(timing).migrate().await.unwrap();
    let lease = leases.holder("new", LONG).acquire("a").await.unwrap();
    guard(&client(&app).await.transaction().await.unwrap(), &lease).await.unwrap();
    assert!(matches!(leases.list("").await, Err(ListError::Unsupported)));

    let jobs = connect(&app).timing(timing).claims().await.unwrap();
    jobs.push("a", "").await.unwrap();
    jobs.worker("new", LONG).next().await.unwrap().finish().await.unwrap();
}

/// Returns the scripts of a revision from 5 to 8, from its last commit.
fn scripts(release: &str, revision: &str) -> String {
    let pools = if [REVISION_7, REVISION_8].contains(&release) { "pools " } else { "" };
    let scripts = format!(
        "tokens leases {pools}listing guard queue claims claims_v4 maintenance operators version"
    );
    let paths =
        scripts.split(' ').map(|name| format!("{release}:grantors/postgres/src/sql/{name}.sql"));
    let output = Command::new("git")
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .arg("show")
        .args(paths)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let sql = String::from_utf8(output.stdout).unwrap();
    sql.replace("{schema}", "leasehold")
        .replace("{channel}", "leasehold")
        .replace("{revision}", revision)
}

/// Returns the SQL that creates the schema `leasehold` from [`scripts`].
fn old_schema(release: &str, revision: &str) -> String {
    format!("CREATE SCHEMA leasehold; DO $$ BEGIN {} END $$;", scripts(release, revision))
}

/// Returns the SQL that creates the schema `leasehold` at revision 6.
pub(crate) fn revision_6() -> String {
    old_schema(REVISION_6, "6")
}

#[tokio::test]
async fn a_client_of_revision_5_keeps_its_leases_and_jobs_while_another_migrates() {
    let (owner, app) = database("revised").await;
    let admin = client(&owner).await;
    admin
        .batch_execute(&(scripts(REVISION_5, "5") + &GRANTS.replace("app", "revised")))
        .await
        .unwrap();
    // On an older schema, this client sends the statements of that time.
    let open = || connect(&app).timing(leasehold::grantor::Timing::new(LONG).unwrap()).migrate();
    let (leases, jobs) = (open().await.unwrap(), open().claims().await.unwrap());
    let lease = leases.holder("old", LONG).acquire("kept").await.unwrap();
    for key in ["claimed", "ready"] {
        jobs.push(key, "").await.unwrap();
    }
    let worker = jobs.worker("old", LONG);
    let claimed = worker.next().await.unwrap();

    // The name of the added function was free in revision 5.
    let taken = "FUNCTION leasehold.take_backlog(text, bytea[], int[], text, interval, bigint)";
    admin
        .batch_execute(&format!("CREATE {taken} RETURNS int LANGUAGE sql AS 'SELECT 1'"))
        .await
        .unwrap();
    let conflict = connect(&owner).migrate().await.unwrap_err().to_string();
    assert!(conflict.contains("unrelated"), "{conflict}");
    admin.batch_execute(&format!("DROP {taken}")).await.unwrap();

    admin.batch_execute("BEGIN; SELECT leasehold.rerun('', 'open', '')").await.unwrap();
    admin
        .batch_execute("TABLE leasehold.queue_depths; TABLE leasehold.lease_waiters")
        .await
        .unwrap();
    connect(&owner).migrate().await.unwrap();
    admin.batch_execute("COMMIT").await.unwrap();
    let revision = admin.query_one("SELECT leasehold.revision()::text", &[]).await.unwrap();
    assert_eq!(revision.get::<_, &str>(0), "(10,4,t)");
    assert_eq!(leases.list("").await.unwrap()[0].token, lease.token());
    claimed.finish().await.unwrap();
    let batch = worker.next_batch(2).await.unwrap();
    assert_eq!([batch[0].key(), batch[1].key()], ["ready", "open"]);
}

#[tokio::test]
async fn migrate_repairs_a_downgrade_by_an_old_script() {
    let (owner, _) = database("downgraded").await;
    let admin = client(&owner).await;
    let functions = async || -> String {
        let all = "SELECT md5(string_agg(prosrc, '' ORDER BY oid)) FROM pg_proc WHERE pronamespace = 'leasehold'::regnamespace";
        admin.query_one(all, &[]).await.unwrap().get(0)
    };
    connect(&owner).migrate().await.unwrap();
    let current = functions().await;
    install_schema_4(&admin).await;
    assert_ne!(functions().await, current);
    drop(connect(&owner).await.unwrap().holder("new", LONG).acquire("a").await.unwrap());
    connect(&owner).migrate().await.unwrap();
    assert_eq!(functions().await, current);
}

/// The schema on which an old client starts.
#[derive(Clone, Copy)]
enum Schema {
    /// The one that the client installs.
    Own,
    Revision6,
    /// The one that this release installs.
    Current,
}

/// Starts the client of a release on a new database, and returns it with the database's URL.
async fn start(
    name: &str,
    release: &'static str,
    schema: Schema,
    promise: Duration,
) -> (Process, String) {
    let url = server().database(&format!("{name}_{release}_{}", schema as u8), "").await;
    let mut command = old_client(release);
    command.arg(&url).arg(promise.as_secs().to_string());
    match schema {
        Schema::Own => {}
        Schema::Revision6 => {
            client(&url).await.batch_execute(&revision_6()).await.unwrap();
            command.arg("--no-migrate");
        }
        Schema::Current => drop(connect(&url).migrate().await.unwrap()),
    }
    let mut old = Process::spawn(&mut command);
    old.ask("acquire kept");
    (old, url)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_release_shares_leases_permits_and_jobs_with_this_one() {
    excludes_new_clients(LATEST, Schema::Own).await;
    shares_its_queue(LATEST, Schema::Own).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_release_starts_on_the_current_revision() {
    excludes_new_clients(LATEST, Schema::Current).await;
    shares_its_queue(LATEST, Schema::Current).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn this_client_works_on_revision_9_beside_the_latest_release() {
    let (mut old, url) = start("ninth", LATEST, Schema::Own, AMPLE).await;
    let open = || connect(&url).timing(leasehold::grantor::Timing::new(LONG).unwrap());
    let leases = open().await.unwrap();
    let _lease = leases.holder("new", LONG).acquire("a").await.unwrap();
    assert_eq!(old.ask("acquire a"), r#"Held { by: Some("new") }"#);
    assert_eq!(leases.list("").await.unwrap().len(), 2);

    let jobs = open().name_space("jobs").claims().await.unwrap();
    assert_eq!(old.ask("push old"), OK);
    jobs.worker("new", LONG).next().await.unwrap().finish().await.unwrap();
    jobs.push("new", "").await.unwrap();
    assert_eq!(["next", "finish new"].map(|line| old.ask(line)), ["new", OK]);
    let admin = Session(client(&url).await);
    assert_eq!(admin.get("SELECT leasehold.revision()").await, "(9,4,t)");
}

/// Statements that leave rows in every table, each with the first revision that accepts it.
const ROWS: [(u32, &str); 4] = [
    (
        4,
        "SELECT exchange('', n, 3600000000, 0, '{ask}', '{k}', ARRAY[md5(n::text)], '{ann}', '{t}', '{f}', NULL, NULL)
            FROM generate_series(1, 2) n;
        SELECT push('jobs', n::text, 'old') FROM generate_series(1, 2000) n;
        SELECT exchange_claims(queue, 3, 3600000000, '{ask}', ARRAY[md5(queue)], '{ann}', '{t}', '{0}', '{NULL}')
            FROM unnest('{jobs, empty}'::text[]) queue",
    ),
    (
        5,
        "SELECT rerun(space, key, 'new') FROM item WHERE claim IS NOT NULL;
        INSERT INTO lease_value SELECT key, space, token, 1, 'value' FROM lease",
    ),
    (
        7,
        "INSERT INTO lapsed_claim VALUES (md5('')::uuid, 'jobs', '1', 1, 1);
        INSERT INTO lease_slot_request SELECT id, 1 FROM waiter",
    ),
    (8, "INSERT INTO pending_refund SELECT space, token, md5('')::uuid, key FROM item WHERE claim IS NOT NULL"),
];

#[tokio::test]
async fn a_migration_from_each_revision_keeps_all_rows() {
    let schemas = [
        (4, migration_of(SCHEMA_4)),
        (5, old_schema(REVISION_5, "5")),
        (6, revision_6()),
        (7, old_schema(REVISION_7, "7")),
        (8, old_schema(REVISION_8, "8")),
        (9, migration_of(LATEST)),
    ];
    for (revision, schema) in schemas {
        let url = server().database(&format!("from_{revision}"), "").await;
        let admin = Session(client(&url).await);
        admin.run(&schema).await;
        admin.run("SET search_path = leasehold").await;
        for (_, rows) in ROWS.iter().filter(|(since, _)| *since <= revision) {
            admin.run(rows).await;
        }
        let tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'leasehold'";
        let mut before = Vec::new();
        for table in admin.column(tables).await {
            let query = format!("SELECT t::text FROM {table} t ORDER BY 1");
            let rows = admin.column(&query).await;
            assert!(!rows.is_empty(), "add a row to {table} of revision {revision}");
            before.push((query, rows));
        }

        connect(&url).migrate().await.unwrap();
        for (query, rows) in before {
            assert_eq!(admin.column(&query).await, rows, "revision {revision}: {query}");
        }
        assert_eq!(admin.get("SELECT revision()").await, "(10,4,t)");
    }
}

#[tokio::test]
async fn a_logical_subscriber_that_is_migrated_first_keeps_replicating() {
    let publisher = Server::start();
    let subscriber = Server::start();
    let source = Session(publisher.client().await);
    let target = Session(subscriber.client().await);
    for session in [&source, &target] {
        session.run(&old_schema(REVISION_8, "8")).await;
        session.run("SET search_path = leasehold; SET synchronous_commit = on").await;
    }
    source
        .run("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT rerun('', 'deferred', ''); COMMIT")
        .await;
    source.run("CREATE PUBLICATION jobs FOR TABLE item, follow_up").await;
    let url = publisher.url();
    target.run(&format!("CREATE SUBSCRIPTION jobs CONNECTION '{url}' PUBLICATION jobs")).await;
    until(&target.0, "SELECT FROM follow_up").await;

    // A job that the subscriber adds itself would collide with the publisher's.
    connect(&subscriber.url()).migrate().await.unwrap();
    assert_eq!(target.get("SELECT count(*) FROM item").await, "0");

    connect(&url).migrate().await.unwrap();
    source.run("SELECT push('', 'later', '')").await;
    until(&target.0, "SELECT FROM item HAVING count(*) = 2").await;
    until(&target.0, "SELECT FROM follow_up HAVING count(*) = 0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_needs_no_access_to_the_subscriptions() {
    let url = server().database("hardened", "").await;
    let admin = Session(client(&url).await);
    admin.run(&format!("CREATE ROLE hardened LOGIN PASSWORD '{PASSWORD}'")).await;
    admin.run("GRANT CREATE ON DATABASE hardened TO hardened").await;
    admin.run("REVOKE SELECT ON pg_subscription_rel FROM PUBLIC").await;

    connect(&url.replace("//postgres:", "//hardened:")).migrate().await.unwrap();
    assert_eq!(admin.get("SELECT revision FROM leasehold.revision()").await, "10");
}

#[tokio::test(flavor = "multi_thread")]
async fn this_client_works_on_revision_7_and_a_migration_keeps_its_leases_waiters_and_jobs() {
    let owner = server().database("seventh", "").await;
    let admin = client(&owner).await;
    let role = format!(
        "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; CREATE ROLE seventh LOGIN PASSWORD '{PASSWORD}';"
    );
    let sql = old_schema(REVISION_7, "7");
    admin.batch_execute(&(role + &sql + &GRANTS.replace("app", "seventh"))).await.unwrap();
    let app = owner.replace("//postgres:", "//seventh:");
    let open = || connect(&app).timing(leasehold::grantor::Timing::new(LONG).unwrap());
    let leases = open().await.unwrap();
    let jobs = open().claims().await.unwrap();
    let worker = jobs.worker("ann", LONG);
    for key in ["finished", "claimed", "ready"] {
        jobs.push(key, "").await.unwrap();
    }
    let mut user = client(&app).await;
    let transaction = user.transaction().await.unwrap();
    let finished = worker.next().await.unwrap();
    finished.finish_in(&transaction).await.unwrap();
    let claimed = worker.next().await.unwrap();
    let lease = leases.holder("ann", LONG).acquire("kept").await.unwrap();
    guard(&transaction, &lease).await.unwrap();
    let waiter = tokio::spawn(leases.holder("bob", LONG).acquire("kept"));
    until(&admin, "SELECT FROM leasehold.lease_waiters").await;

    // The names that revision 8 adds were free.
    for (create, drop) in [
        ("TABLE leasehold.pending_refund ()", "TABLE leasehold.pending_refund"),
        (
            "FUNCTION leasehold.limit_stall(patience interval) RETURNS void LANGUAGE sql AS ''",
            "FUNCTION leasehold.limit_stall",
        ),
    ] {
        admin.batch_execute(&format!("CREATE {create}")).await.unwrap();
        let conflict = connect(&owner).migrate().await.unwrap_err().to_string();
        assert!(conflict.contains("unrelated"), "{conflict}");
        admin.batch_execute(&format!("DROP {drop}")).await.unwrap();
    }
    // It does not wait for the open transaction.
    connect(&owner).migrate().await.unwrap();
    until(&admin, "SELECT FROM leasehold.revision() WHERE revision = 10").await;
    guard(&transaction, &lease).await.unwrap();
    transaction.commit().await.unwrap();
    let token = lease.token();
    drop(lease);
    assert!(waiter.await.unwrap().unwrap().token() > token);
    claimed.finish().await.unwrap();
    assert_eq!(worker.next_batch(2).await.unwrap()[0].key(), "ready");
}

#[tokio::test(flavor = "multi_thread")]
async fn this_client_works_on_revision_8_and_a_migration_applies_its_deferred_reruns() {
    let url = server().database("eighth", "").await;
    let admin = client(&url).await;
    let sql = old_schema(REVISION_8, "8");
    admin.batch_execute(&(sql + "SET search_path = leasehold")).await.unwrap();
    let open = || connect(&url).timing(leasehold::grantor::Timing::new(LONG).unwrap());
    let leases = open().await.unwrap();
    let jobs = open().claims().await.unwrap();
    let worker = jobs.worker("ann", LONG);
    jobs.push("claimed", "old").await.unwrap();
    let claimed = worker.next().await.unwrap();
    let lease = leases.holder("ann", LONG).acquire("kept").await.unwrap();
    let waiter = tokio::spawn(leases.holder("bob", LONG).acquire("kept"));
    until(&admin, "SELECT FROM lease_waiters").await;

    // No worker reads the queue `late`. An open transaction has pushed one of its keys.
    let pusher = client(&url).await;
    pusher.batch_execute("BEGIN; SELECT leasehold.push('late', 'open', 'old')").await.unwrap();
    let defer = "INSERT INTO pending_refund SELECT space, token, md5('')::uuid, key FROM item;
        SELECT push('late', n::text, 'old') FROM generate_series(1, 1500) n; COMMIT;
        BEGIN ISOLATION LEVEL SERIALIZABLE;
        SELECT rerun('late', n::text, 'new', '1 day') FROM generate_series(1, 2500) n;
        SELECT rerun('late', 'open', 'new', '1 day'), rerun('', 'claimed', 'new'); COMMIT";
    admin.batch_execute(defer).await.unwrap();
    let state = async || -> String {
        let query = "SELECT (ready, delayed, (SELECT count(*) FROM follow_up), (SELECT count(*) FROM pending_refund))::text
            FROM queue_depths WHERE queue = 'late'";
        admin.query_one(query, &[]).await.unwrap().get(0)
    };
    assert_eq!(state().await, "(1500,0,2502,1)");

    // The script leaves the settings of its transaction as they were.
    let script =
        format!("BEGIN; SET LOCAL lock_timeout = '7 s'; {}", leasehold_postgres::sql("leasehold"));
    admin.batch_execute(&script).await.unwrap();
    let timeout = admin.query_one("SHOW lock_timeout", &[]).await.unwrap();
    assert_eq!(timeout.get::<_, &str>(0), "7s");
    admin.batch_execute("ROLLBACK").await.unwrap();

    connect(&url).migrate().await.unwrap();
    assert_eq!(state().await, "(0,2500,2,1)");
    pusher.batch_execute("COMMIT; SELECT leasehold.figures('late')").await.unwrap();
    assert_eq!(state().await, "(0,2501,1,1)");
    let token = lease.token();
    drop(lease);
    assert!(waiter.await.unwrap().unwrap().token() > token);
    claimed.finish().await.unwrap();
    assert_eq!(&*worker.next().await.unwrap().item(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_release_keeps_working_while_this_one_migrates_revision_6() {
    excludes_new_clients(LATEST, Schema::Revision6).await;
    shares_its_queue(LATEST, Schema::Revision6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_before_revision_7_keeps_its_whole_grace_until_an_operator_cuts_it_short() {
    keeps_its_whole_grace(SCHEMA_4, Schema::Revision6).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds a third release: `.ci/long rolling` runs it"]
async fn a_client_of_revision_6_keeps_working_while_this_one_migrates() {
    excludes_new_clients(REVISION_6, Schema::Own).await;
    shares_its_queue(REVISION_6, Schema::Own).await;
    keeps_its_whole_grace(REVISION_6, Schema::Own).await;
}

/// Checks that old and new leases, permits and shared leases exclude each other during and after a migration.
async fn excludes_new_clients(release: &'static str, schema: Schema) {
    let (mut old, url) = start("pools", release, schema, AMPLE).await;
    let lines = ["permit p", "permit full", "permit full", "shared r", "exclusive w"];
    assert_eq!(lines.map(|line| old.ask(line)), ["true"; 5]);
    let assert_excluded = async |me: &Holder| {
        let errors = [
            me.acquire("kept").if_free().await.err(),
            me.permit("full", 2).if_free().await.err(),
            me.shared("w").if_free().await.err(),
            me.exclusive("w").if_free().await.err(),
            me.exclusive("r").if_free().await.err(),
        ];
        assert!(
            errors.iter().all(|it| matches!(it, Some(AcquireError::Held { .. }))),
            "{errors:?}"
        );
    };
    // On revision 6, this one goes through the gate as well.
    let unmigrated = connect(&url).await.unwrap().holder("early", LONG);
    let migration = tokio::spawn(connect(&url).migrate().into_future());
    while !migration.is_finished() {
        assert_eq!(["shared w", "exclusive r"].map(|line| old.ask(line)), ["false"; 2]);
        assert_excluded(&unmigrated).await;
    }
    let (new, admin) = (migration.await.unwrap().unwrap().holder("new", LONG), client(&url).await);
    assert_excluded(&unmigrated).await;
    assert_excluded(&new).await;
    let (permit, reader) = (new.permit("p", 2).await.unwrap(), new.shared("r").await.unwrap());
    assert!(new.permit("p", 2).if_free().await.is_err());
    assert_eq!(old.ask("permit p"), "false");

    // New requests wait for the old client, and hold back its later ones.
    let (next, writer) = (tokio::spawn(new.permit("p", 2)), tokio::spawn(new.exclusive("r")));
    until(&admin, "SELECT FROM leasehold.lease_waiters HAVING count(*) = 2").await;
    assert_eq!(["shared r", "clear"].map(|line| old.ask(line)), ["false", "5"]);
    let _next = next.await.unwrap().unwrap();
    assert!(!writer.is_finished());
    let token = reader.token().into_inner();
    drop(reader);
    let writer = writer.await.unwrap().unwrap();
    assert!(writer.token() > token);
    assert_eq!(["shared r", "exclusive r", "permit p"].map(|line| old.ask(line)), ["false"; 3]);

    // The old client waits for new holders.
    let reader = new.shared("w").await.unwrap();
    // Before revision 7, a request passes the gate and then waits at a slot.
    let place =
        if release == LATEST && !matches!(schema, Schema::Revision6) { "gate" } else { "[0-9]" };
    for (line, held) in [
        ("await_permit p", Box::new(permit) as Box<dyn Send>),
        ("await_exclusive w", Box::new(reader)),
    ] {
        let waiting = spawn_blocking(move || (old.ask(line), old));
        until(
            &admin,
            &format!(
                "SELECT FROM leasehold.lease_waiters WHERE waiter = 'old' AND key ~ '{place}$'"
            ),
        )
        .await;
        assert!(!waiting.is_finished());
        drop(held);
        old = waiting.await.unwrap().1;
        until(&admin, "SELECT FROM leasehold.lease_waiters HAVING count(*) = 0").await;
    }
    assert!(
        new.permit("p", 2).if_free().await.is_err() && new.shared("w").if_free().await.is_err()
    );
}

async fn keeps_its_whole_grace(release: &'static str, schema: Schema) {
    let (mut old, url) = start("graces", release, schema, Duration::from_secs(10)).await;
    let admin = client(&url).await;
    let reserved = |key| {
        format!("SELECT FROM leasehold.lease WHERE key = '{key}' AND expires > now() + '900 years'")
    };
    // Stored by revision 6, and then by revision 7 for the same client.
    admin.batch_execute("SELECT leasehold.revoke_lease('kept', '', '999 years')").await.unwrap();
    until(&admin, &reserved("kept")).await;
    let leases = connect(&url).migrate().await.unwrap();
    old.ask("acquire later");
    drop(leases.revoke("later", Duration::MAX));
    until(&admin, &reserved("later")).await;
    assert_eq!(["check kept", "check later"].map(|line| old.ask(line)), ["true"; 2]);

    drop(old);
    admin
        .batch_execute("SELECT leasehold.revoke_lease(key) FROM leasehold.live_leases")
        .await
        .unwrap();
    for key in ["kept", "later"] {
        drop(leases.holder("new", LONG).acquire(key).timeout(DEADLINE).await.unwrap());
    }
}

async fn shares_its_queue(release: &'static str, schema: Schema) {
    let (mut old, url) = start("queued", release, schema, AMPLE).await;
    assert_eq!(
        ["push claimed", "next", "push ready"].map(|line| old.ask(line)),
        [OK, "claimed", OK]
    );
    let jobs = connect(&url).name_space("jobs").migrate().claims().await.unwrap();
    let job = jobs.worker("new", LONG).next().timeout(DEADLINE).await.unwrap();
    assert_eq!((job.key(), &*job.item()), ("ready", "from old"));
    jobs.push("new", "").await.unwrap();
    assert_eq!(["next", "finish new", "finish claimed"].map(|line| old.ask(line)), ["new", OK, OK]);
    job.finish().await.unwrap();
}
