//! Clients that run, or start, while a restore replaces their schema.

use std::process::Command;
use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold::shards::Shards;
use leasehold_postgres::{connect, sql};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::logged;
use crate::rolling::old_schema;
use crate::session::Session;
use crate::support::{BLOCKED, DEADLINE, LONG, client, eventually, program, run, server, until};

/// Slows each step of a restore down. Before it creates the schema, it also waits for the advisory lock 1.
const PAUSES: &str =
    "CREATE FUNCTION public.pause() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('application_name') = 'pg_restore' THEN
            PERFORM pg_sleep(0.02);
            PERFORM pg_advisory_xact_lock(1) WHERE tg_tag = 'CREATE SCHEMA';
        END IF;
    END $$;
    CREATE EVENT TRIGGER pause ON ddl_command_start EXECUTE FUNCTION public.pause();
    SELECT pg_advisory_lock(1)";

/// Dumps the schema, and returns the command that restores it over itself.
fn dump(url: &str, name: &str) -> Command {
    let file = server().folder().join(name);
    let mut dump = Command::new(program("pg_dump"));
    run(dump.args(["-Fc", "-n", "leasehold", "-d", url, "-f"]).arg(&file));
    let mut restore = Command::new(program("pg_restore"));
    restore.args(["--clean", "-d", &url.replace("?application_name=tests", "")]).arg(file);
    restore
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_keeps_restarting_does_not_spoil_a_restore() {
    let url = server().database("restored", "").await;
    let admin = Session(client(&url).await);
    admin.run(&sql("leasehold")).await;
    admin.run("SELECT leasehold.push('', n::text, 'dumped') FROM generate_series(0, 1000) n").await;
    let mut restore = dump(&url, "restored.dump");
    admin.run(PAUSES).await;
    let start_and_push = async || {
        let jobs = connect(&url).migrate().claims().await?;
        Ok::<_, Box<dyn std::error::Error>>(jobs.push("0", "new").await?)
    };

    let restore = spawn_blocking(move || run(&mut restore));
    let is_paused =
        "SELECT FROM pg_stat_activity WHERE datname = 'restored' AND wait_event = 'advisory'";
    until(&admin.0, is_paused).await;
    let during_pause = start_and_push().await;
    admin.run("SELECT pg_advisory_unlock(1)").await;
    while !restore.is_finished() {
        drop(start_and_push().await);
    }
    restore.await.unwrap();
    let dumped = "SELECT count(*) FROM leasehold.item WHERE item = 'dumped'";
    assert_eq!(admin.get(dumped).await, "1001");
    let error = during_pause.unwrap_err().to_string();
    assert!(error.contains("pg_restore"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_readme_restores_a_plain_dump_beside_a_program_that_starts() {
    let url = server().database("restored_plain", "").await;
    let admin = Session(client(&url).await);
    admin.run(&sql("leasehold")).await;
    admin.run("SELECT leasehold.push('', n::text, 'dumped') FROM generate_series(0, 1000) n").await;
    let file = server().folder().join("restored_plain.sql");
    run(Command::new(program("pg_dump")).args(["-n", "leasehold", "-d", &url, "-f"]).arg(&file));
    // The restore pauses while its schema is empty, as it does for a CREATE EXTENSION.
    let pause = "DROP SCHEMA leasehold CASCADE;
        CREATE FUNCTION public.pause() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM pg_advisory_xact_lock(1) WHERE current_setting('application_name') = 'psql';
        END $$;
        CREATE EVENT TRIGGER pause ON ddl_command_start WHEN TAG IN ('CREATE FUNCTION') EXECUTE FUNCTION public.pause();
        SELECT pg_advisory_lock(1)";
    admin.run(pause).await;

    let mut commands = include_str!("../../README.md").split('`');
    let options = commands.find_map(|it| it.strip_prefix("psql -")).map(|it| format!("-{it}"));
    let mut restore = Command::new(program("psql"));
    restore.args(options.iter().flat_map(|it| it.split(' ')));
    restore.args(["-X", "-d", &url.replace("?application_name=tests", ""), "-f"]).arg(file);
    let restore = spawn_blocking(move || run(&mut restore));
    until(&admin.0, BLOCKED).await;
    let start = tokio::spawn(async move {
        let jobs = connect(&url).migrate().claims().await.ok()?;
        jobs.push("0", "new").await.ok()
    });
    let has_tried = async || start.is_finished() || admin.column(BLOCKED).await.len() == 2;
    eventually("the program has pushed, or waits", has_tried).await;
    admin.run("SELECT pg_advisory_unlock(1)").await;
    restore.await.unwrap();
    start.await.unwrap();
    let dumped = "SELECT count(*) FROM leasehold.item WHERE item = 'dumped'";
    assert_eq!(admin.get(dumped).await, "1001");
}

#[tokio::test]
async fn a_current_schema_can_be_migrated_beside_the_restore_of_another() {
    let url = server().database("beside_restore", "").await;
    let admin = Session(client(&url).await);
    admin.run(&sql("leasehold")).await;
    let _restore = client(&url.replace("=tests", "=pg_restore")).await;
    // The schema may be the restore's own, so the script must write nothing.
    let versions = "SELECT xmin FROM pg_proc WHERE pronamespace = 'leasehold'::regnamespace";
    let before = admin.column(versions).await;
    admin.run(&sql("leasehold")).await;
    connect(&url).migrate().await.unwrap();
    assert_eq!(admin.column(versions).await, before);

    let refused = admin.0.batch_execute(&sql("missing")).await.unwrap_err();
    assert_eq!(refused.code().unwrap().code(), "LH004");
}

#[tokio::test]
async fn a_schema_that_has_lost_its_tables_is_refused_until_it_is_dropped() {
    let url = server().database("without_tables", "").await;
    let admin = Session(client(&url).await);
    admin.run(&sql("leasehold")).await;
    let tables = "SELECT string_agg('leasehold.' || tablename, ', ') FROM pg_tables WHERE schemaname = 'leasehold'";
    admin.run(&format!("DROP TABLE {} CASCADE", admin.get(tables).await)).await;

    let advice = r#"DROP SCHEMA "leasehold" CASCADE"#;
    let of_migrate = connect(&url).migrate().await.unwrap_err().to_string();
    let of_script = admin.0.batch_execute(&sql("leasehold")).await.unwrap_err();
    for error in [&of_migrate, of_script.as_db_error().unwrap().message()] {
        assert!(error.contains("is incomplete") && error.contains(advice), "{error}");
    }
    admin.run(advice).await;
    connect(&url).migrate().claims().await.unwrap().push("a", "").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn running_clients_outlast_a_restore_that_pauses() {
    let url = server().database("paused_restore", "").await;
    let admin = Session(client(&url).await);
    let open = || connect(&url).migrate().timing(Timing::new(Duration::from_secs(2)).unwrap());
    let leases = open().await.unwrap();
    let jobs = open().claims().await.unwrap();
    let mut restore = dump(&url, "paused_restore.dump");
    admin.run(PAUSES).await;
    let mut member = Shards::on(&leases, "a", 1).await.unwrap().member("ann", LONG);
    let shard = member.recv_async().await.unwrap();
    let job = tokio::spawn(jobs.worker("ann", LONG).next());

    let restore = spawn_blocking(move || run(&mut restore));
    until(&admin.0, "SELECT WHERE to_regnamespace('leasehold') IS NULL").await;
    timeout(DEADLINE, shard.ended()).await.unwrap();
    let lease = tokio::spawn(leases.holder("ann", LONG).acquire("a"));
    let resume = async {
        // The member asks for its place again meanwhile.
        tokio::time::sleep(Duration::from_secs(4)).await;
        admin.run("SELECT pg_advisory_unlock(1)").await;
        restore.await.unwrap();
        admin.run("SELECT leasehold.push('', 'later', '')").await;
    };
    let ((), rejoined) = tokio::join!(resume, timeout(DEADLINE, member.recv_async()));
    assert!(rejoined.unwrap().is_some(), "{:?}", member.error());
    drop(timeout(DEADLINE, lease).await.unwrap().unwrap().unwrap());
    assert_eq!(timeout(DEADLINE, job).await.unwrap().unwrap().unwrap().key(), "later");
}

#[tokio::test]
async fn a_request_waits_while_the_schema_is_gone_and_the_log_says_why() {
    let admin = Session(server().client().await);
    let timing = Timing::new(LONG).unwrap().with_attempts(3, Duration::from_secs(2)).unwrap();
    let leases = server().connect(LONG).timing(timing).schema("dropped").await.unwrap();
    admin.run("DROP SCHEMA dropped CASCADE").await;
    let lease = tokio::spawn(leases.holder("ann", LONG).acquire("a"));
    let is_warning = |line: &String| line.contains("no tables for leases in the schema dropped");
    let has_warned = async || lease.is_finished() || logged::lines().iter().any(is_warning);
    eventually("the warning", has_warned).await;
    admin.run(&sql("dropped")).await;
    drop(lease.await.unwrap().unwrap());
}

/// These are the states of a restore with `psql`, or of one that was interrupted.
#[tokio::test]
async fn migrate_leaves_half_a_schema_alone() {
    let url = server().database("halved", "").await;
    let admin = Session(client(&url).await);
    let objects = "SELECT count(*) FROM pg_depend WHERE refobjid = 'leasehold'::regnamespace";
    let first_function = "CREATE SCHEMA leasehold;
        CREATE FUNCTION leasehold.advance_tokens(past_rows boolean) RETURNS void LANGUAGE sql AS ''";
    for half in [
        first_function.to_owned(),
        sql("leasehold")
            + "DROP FUNCTION leasehold.revision, leasehold.version; DROP TABLE leasehold.item CASCADE",
        old_schema(12) + "DROP TABLE leasehold.follow_up",
        old_schema(12) + "ALTER TABLE leasehold.item DROP CONSTRAINT item_pkey",
    ] {
        admin.run(&half).await;
        let before = admin.get(objects).await;
        let error = connect(&url).migrate().await.unwrap_err().to_string();
        assert!(error.contains("is incomplete"), "{error}");
        assert_eq!(admin.get(objects).await, before);
        admin.run("DROP SCHEMA leasehold CASCADE").await;
    }
}

#[tokio::test]
async fn the_readme_advances_the_sequence_while_only_a_takeover_waits() {
    let [session] = Session::open("advancing_places").await;
    let readme = include_str!("../../README.md");
    let advance = readme.split('"').find(|part| part.starts_with("SELECT setval")).unwrap();
    session.run("SELECT send('ask_pinned', 'k', 1)").await;
    session.run("SELECT send('ask', 'k', 2, queues => true, takes_over => true)").await;
    assert_eq!(session.get("SELECT place < 0 FROM waiter").await, "t");
    session.run(advance).await;

    let replicated = "INSERT INTO waiter (id, key, space, place, expires) OVERRIDING SYSTEM VALUE
        VALUES (id(3)::uuid, 'k', '', 500, now())";
    session.run(replicated).await;
    session.run(advance).await;
    assert_eq!(session.get("SELECT nextval('waiter_place_seq')").await, "501");
}
