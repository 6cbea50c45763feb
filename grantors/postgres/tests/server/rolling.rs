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
use crate::support::{AMPLE, DEADLINE, LONG, PASSWORD, client, run, server, until};

/// The last commit with schema 4.
const SCHEMA_4: &str = "d84cfbe";
/// The last commit with revision 5.
const REVISION_5: &str = "dae512f";
/// The last commit with revision 6.
const REVISION_6: &str = "86be84c";
/// The last release with revision 7.
const REVISION_7: &str = "5bfd802a";
/// The latest release, which has revision 8.
const LATEST: &str = "edd66acf";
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

async fn install_schema_4(admin: &Client) {
    let sql = String::from_utf8(old_client(SCHEMA_4).output().unwrap().stdout).unwrap();
    admin.batch_execute(&sql).await.unwrap();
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

/// Returns the scripts of a revision from 5 to 7, from its last commit.
fn scripts(release: &str, revision: &str) -> String {
    let pools = if release == REVISION_7 { "pools " } else { "" };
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

/// Returns the SQL that creates the schema `leasehold` at revision 6.
pub(crate) fn revision_6() -> String {
    format!("CREATE SCHEMA leasehold; DO $$ BEGIN {} END $$", scripts(REVISION_6, "6"))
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
    assert_eq!(revision.get::<_, &str>(0), "(9,4,t)");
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
    if let Schema::Revision6 = schema {
        client(&url).await.batch_execute(&revision_6()).await.unwrap();
        command.arg("--no-migrate");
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
async fn this_client_works_on_revision_7_and_a_migration_keeps_its_leases_waiters_and_jobs() {
    let owner = server().database("seventh", "").await;
    let admin = client(&owner).await;
    let role = format!(
        "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; CREATE ROLE seventh LOGIN PASSWORD '{PASSWORD}';"
    );
    let sql = format!("CREATE SCHEMA leasehold; DO $$ BEGIN {} END $$;", scripts(REVISION_7, "7"));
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
    until(&admin, "SELECT FROM leasehold.revision() WHERE revision = 9").await;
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
    let sql = String::from_utf8(old_client(LATEST).output().unwrap().stdout).unwrap();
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
    let place = if release == LATEST && matches!(schema, Schema::Own) { "gate" } else { "[0-9]" };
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
