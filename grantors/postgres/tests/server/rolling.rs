//! A rolling upgrade, with real clients of schema 4 and revision 6 that are built from the repository's history.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use leasehold::{AcquireError, Holder, ListError};
use leasehold_postgres::tokio_postgres::Client;
use leasehold_postgres::{connect, guard};
use tokio::task::spawn_blocking;

use crate::processes::Process;
use crate::support::{AMPLE, DEADLINE, LONG, PASSWORD, client, run, server, until};

/// The last commit with schema 4.
const SCHEMA_4: &str = "d84cfbe";
/// The last commit with revision 6.
pub(crate) const REVISION_6: &str = "86be84c";
const OK: &str = "Ok(())";

/// The privileges that the README lists, in a database that grants nothing to PUBLIC.
const GRANTS: &str = "GRANT USAGE ON SCHEMA leasehold TO app;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA leasehold TO app;
GRANT USAGE ON ALL SEQUENCES IN SCHEMA leasehold TO app;
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA leasehold TO app;";

/// Builds the client of a release. Later runs reuse the build.
pub(crate) fn old_client(release: &str) -> Command {
    static BINARIES: [OnceLock<PathBuf>; 2] = [const { OnceLock::new() }; 2];
    Command::new(BINARIES[usize::from(release == REVISION_6)].get_or_init(|| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(release);
        let (main, source) =
            (folder.join("grantors/postgres/src/main.rs"), include_str!("old_client.rs"));
        if fs::read_to_string(&main).ok().as_deref() != Some(source) {
            fs::create_dir_all(&folder).unwrap();
            run(Command::new("git")
                .current_dir(&root)
                .args(["archive", release, "-o"])
                .arg(folder.join("tar")));
            run(Command::new("tar").current_dir(&folder).args(["-xf", "tar"]));
            // These versions of the dependencies are already downloaded.
            fs::copy(root.join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
            fs::write(main, source).unwrap();
        }
        let build = "rustc -p leasehold-postgres --bin leasehold-postgres --no-default-features --target-dir target --";
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(build.split(' ')).args((release == REVISION_6).then_some("--cfg=permits"));
        run(cargo.current_dir(&folder).env_remove("RUSTFLAGS"));
        folder.join("target/debug/leasehold-postgres")
    }))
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

/// Returns the scripts of revision 5, from its last commit.
fn revision_5() -> String {
    let scripts =
        "tokens leases listing guard queue claims claims_v4 maintenance operators version";
    let paths =
        scripts.split(' ').map(|name| format!("dae512f:grantors/postgres/src/sql/{name}.sql"));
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
        .replace("{revision}", "5")
}

#[tokio::test]
async fn a_client_of_revision_5_keeps_its_leases_and_jobs_while_another_migrates() {
    let (owner, app) = database("revised").await;
    let admin = client(&owner).await;
    admin.batch_execute(&(revision_5() + &GRANTS.replace("app", "revised"))).await.unwrap();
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
    assert_eq!(revision.get::<_, &str>(0), "(7,4,t)");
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

/// Starts a client of revision 6, which installs that revision, and returns it with the database's URL.
async fn revision_6(name: &str, promise: Duration) -> (Process, String) {
    let url = server().database(name, "").await;
    let mut old =
        Process::spawn(old_client(REVISION_6).arg(&url).arg(promise.as_secs().to_string()));
    old.ask("acquire kept");
    (old, url)
}

#[tokio::test(flavor = "multi_thread")]
async fn permits_and_shared_leases_of_revision_6_exclude_new_ones_during_and_after_a_migration() {
    let (mut old, url) = revision_6("pools", AMPLE).await;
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
    // This one goes through the gate as well.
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
    for (line, held) in [
        ("await_permit p", Box::new(permit) as Box<dyn Send>),
        ("await_exclusive w", Box::new(reader)),
    ] {
        let waiting = spawn_blocking(move || (old.ask(line), old));
        until(
            &admin,
            "SELECT FROM leasehold.lease_waiters WHERE waiter = 'old' AND key ~ '[0-9]$'",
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

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_revision_6_keeps_its_whole_grace_until_an_operator_cuts_it_short() {
    let (mut old, url) = revision_6("graces", Duration::from_secs(10)).await;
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

#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_revision_6_shares_its_queue_after_a_migration() {
    let (mut old, url) = revision_6("queued", AMPLE).await;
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
