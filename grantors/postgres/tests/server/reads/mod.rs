//! No call reads rows that do not concern it, whatever the planner's statistics say.
//!
//! The server counts the rows and pages that a transaction reads, so nothing here is timed.

mod calls;

use std::collections::BTreeSet;
use std::process::Command;

use self::calls::{CALLS, Call, Caller, EXEMPT, OTHER_COMPARISONS, PREPARED};
use crate::session::{ISOLATION_LEVELS, Session, lease_message_kinds};
use crate::support::{program, server};

/// The limit for the rows and index entries that one call reads.
const MAX_ROWS: i64 = 200;
/// The limit for the pages of one index that it reads beyond its lookups. An entry that fails a condition on a later
/// column of the index does not count as a row, so only this shows such a scan.
const MAX_PAGES: i64 = 40;

const TABLES: &str = "lease, lease_value, waiter, lease_request, lease_slot_request, item, idle, follow_up, \
    lapsed_claim, pending_refund, pending_removal, deferral";

/// What the planner knows when the unrelated rows arrive.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Statistics {
    Missing,
    EmptyTable,
    OneRow,
    /// Every queue and name space had another name.
    OtherQueue,
    /// A vacuum found no rows, and left the pages.
    EmptyPages,
    Fresh,
}

impl Statistics {
    /// Returns the statements that leave these statistics behind. `Fresh` ones are collected later.
    fn history(self) -> Vec<String> {
        let analyze = format!("ANALYZE {TABLES}");
        let clear: String =
            TABLES.split(", ").map(|table| format!("DELETE FROM {table};")).collect();
        match self {
            Self::Missing | Self::Fresh => Vec::new(),
            Self::EmptyTable => vec![analyze],
            Self::OneRow => {
                let keep_one = clear.replace(';', " WHERE ctid <> '(0,1)';");
                vec!["SELECT fill('', 1)".into(), keep_one, analyze, clear]
            }
            Self::OtherQueue => vec!["SELECT fill('earlier', 1000)".into(), analyze, clear],
            // Not DELETE: while any session of the server has an older snapshot, a vacuum could count such rows.
            Self::EmptyPages => vec![
                "BEGIN; SELECT fill('', 3000); ROLLBACK".into(),
                format!("VACUUM (ANALYZE, TRUNCATE false) {TABLES}"),
            ],
        }
    }
}

/// What one call has done.
struct Outcome {
    result: String,
    rows: i64,
    /// Of the index that it has used most.
    pages: i64,
}

impl Call {
    /// Makes the call in a transaction that is rolled back.
    async fn run(&self, session: &Session, level: &str) -> Outcome {
        // A session's counters can include its earlier transactions.
        let count = "SELECT counters()";
        let planner = match self.caller {
            Caller::Statement => "SELECT use_planner_settings()",
            Caller::User | Caller::Client => "",
        };
        let begin = format!("BEGIN ISOLATION LEVEL {level}; {}; {planner}; {count}", self.setup);
        let before = session.last(&begin).await;
        let result = session.get(self.sql).await;
        let after = session.last(&format!("{count}; ROLLBACK")).await;

        let mut outcome = Outcome { result, rows: 0, pages: 0 };
        for (before, after) in before.split(' ').zip(after.split(' ')) {
            let (rows_before, pages_before) = parse_counters(before);
            let (rows_after, pages_after) = parse_counters(after);
            outcome.rows += rows_after - rows_before;
            outcome.pages = outcome.pages.max(pages_after - pages_before);
        }
        outcome
    }
}

fn parse_counters(counters: &str) -> (i64, i64) {
    let (rows, pages) = counters.split_once('/').unwrap();
    (rows.parse().unwrap(), pages.parse().unwrap())
}

/// Opens sessions on empty tables that nothing analyzes or vacuums.
async fn open<const N: usize>(database: &str) -> [Session; N] {
    let sessions = Session::open(database).await;
    sessions[0].run(include_str!("fixtures.sql")).await;
    for table in TABLES.split(", ") {
        sessions[0].run(&format!("ALTER TABLE {table} SET (autovacuum_enabled = off)")).await;
    }
    for session in &sessions {
        for (name, sql) in PREPARED {
            let sql = sql.replace("{schema}", "leasehold").replace("{item_has_key}", "true");
            session.run(&format!("PREPARE {name} AS {sql}")).await;
        }
    }
    sessions
}

/// Makes every call, and returns a line for each that reads too much or has a wrong result.
async fn faults(session: &Session) -> Vec<String> {
    let mut faults = Vec::new();
    for call in CALLS {
        let levels = match call.caller {
            Caller::User => &ISOLATION_LEVELS[..],
            Caller::Client | Caller::Statement => &ISOLATION_LEVELS[..1],
        };
        for level in levels {
            let Outcome { result, rows, pages } = call.run(session, level).await;
            if result != call.result || rows >= MAX_ROWS || pages >= MAX_PAGES {
                let Call { setup, sql, .. } = call;
                faults.push(format!(
                    "{rows} rows, {pages} pages, {result:?}: {level}: {setup}; {sql}"
                ));
            }
        }
    }
    faults
}

async fn check(statistics: Statistics) {
    let [early, generic, custom] = open(&format!("reads_{statistics:?}").to_lowercase()).await;
    early.run("SET plan_cache_mode = force_generic_plan").await;
    generic.run("SET plan_cache_mode = force_generic_plan").await;
    custom.run("SET plan_cache_mode = force_custom_plan").await;
    for statement in statistics.history() {
        early.run(&statement).await;
    }
    // This session keeps the plans that it makes before the tables grow.
    for call in CALLS {
        call.run(&early, ISOLATION_LEVELS[0]).await;
    }
    early.run("SELECT fill('', 10000)").await;
    if statistics == Statistics::Fresh {
        early.run(&format!("ANALYZE {TABLES}")).await;
    }

    let mut report = String::new();
    for (plans, session) in [("early", &early), ("generic", &generic), ("custom", &custom)] {
        for fault in faults(session).await {
            report += &format!("{plans} plans: {fault}\n");
        }
    }
    assert!(report.is_empty(), "{report}");

    // A sweep reads each table once, and looks up at most one other row for each row.
    let sweep = Call { caller: Caller::Client, setup: "", sql: "SELECT sweep()", result: "f" };
    for session in [&early, &custom] {
        session.run("SET statement_timeout = '60 s'").await;
        let Outcome { result, rows, .. } = sweep.run(session, ISOLATION_LEVELS[0]).await;
        assert_eq!(result, sweep.result);
        assert!(rows < 250_000, "a sweep reads {rows} rows");
    }
}

#[tokio::test]
async fn without_statistics() {
    check(Statistics::Missing).await;
}

#[tokio::test]
async fn with_the_statistics_of_an_empty_table() {
    check(Statistics::EmptyTable).await;
}

#[tokio::test]
async fn with_the_statistics_of_one_row() {
    check(Statistics::OneRow).await;
}

#[tokio::test]
async fn with_the_statistics_of_another_queue() {
    check(Statistics::OtherQueue).await;
}

#[tokio::test]
async fn after_a_vacuum_that_left_empty_pages() {
    check(Statistics::EmptyPages).await;
}

#[tokio::test]
async fn with_fresh_statistics() {
    check(Statistics::Fresh).await;
}

/// "POSIX" conflicts with the collation of the columns as an ICU collation does, and every server has it.
#[tokio::test]
async fn with_arguments_of_another_collation() {
    let [session] = open("reads_collated").await;
    session.run(&format!("SELECT fill('', 3000); ANALYZE {TABLES}")).await;
    let calls = CALLS.iter().chain(OTHER_COMPARISONS);
    for call in calls.filter(|call| matches!(call.caller, Caller::User)) {
        let sql = call.sql.replace("'k'", r#"'k' COLLATE "POSIX""#);
        let sql = &*sql.replace("'unique'", r#"'unique' COLLATE "POSIX""#).leak();
        assert_ne!(sql, call.sql);
        for level in ISOLATION_LEVELS {
            let plain = call.run(&session, level).await;
            let Outcome { result, rows, pages } = Call { sql, ..*call }.run(&session, level).await;
            assert_eq!(result, call.result, "{level}: {sql}");
            assert!(rows < plain.rows + MAX_ROWS, "{rows} rows: {level}: {sql}");
            assert!(pages < plain.pages + MAX_PAGES, "{pages} pages: {level}: {sql}");
        }
    }
}

#[tokio::test]
async fn the_search_for_lost_jobs_skips_a_backlog_and_the_claims_of_other_queues() {
    let [session] = open("reads_lost").await;
    let backlog = "INSERT INTO item (key, space, item, priority, due, max_attempts)
        SELECT n, 'backlog', '', 0, now(), 5 FROM generate_series(1, 10000) n";
    for (rows, sql) in [
        (backlog, "SELECT bury_lost('backlog')"),
        ("SELECT fill('', 10000)", "SELECT bury_lost('empty')"),
    ] {
        session.run(&format!("{rows}; ANALYZE {TABLES}")).await;
        let search = Call { caller: Caller::User, setup: "", sql, result: "" };
        let Outcome { rows, pages, .. } = search.run(&session, ISOLATION_LEVELS[0]).await;
        assert!(rows < MAX_ROWS && pages < MAX_PAGES, "{rows} rows, {pages} pages: {sql}");
    }
}

#[tokio::test]
async fn burials_do_not_scan_the_table_once_each() {
    let [session] = open("reads_burials").await;
    let burials = Call {
        caller: Caller::User,
        setup: "INSERT INTO item (key, space, item, priority, due, attempts, max_attempts, claim, token, holder)
            SELECT n, 'lost', '', 0, now(), 1, 1, md5('lost' || n)::uuid, n, 'eve' FROM generate_series(1, 20) n",
        sql: "SELECT count(*) || ' ' || current_setting('enable_seqscan') FROM buried('lost')",
        result: "20 on",
    };
    // The session keeps the plans that it makes while the table has one page.
    session.run("SET plan_cache_mode = force_generic_plan").await;
    session.run("SELECT add(); ANALYZE item").await;
    let bury = Call { sql: "SELECT bury_lost('lost')", ..burials };
    bury.run(&session, ISOLATION_LEVELS[0]).await;
    session.run("SELECT fill('', 3000)").await;

    // The search may scan the table once.
    let total: i64 = session.get("SELECT count(*) FROM item").await.parse().unwrap();
    let Outcome { rows, .. } = bury.run(&session, ISOLATION_LEVELS[0]).await;
    assert!(rows < total + MAX_ROWS, "{rows} rows of {total}");

    // The caller's setting is as it was.
    assert_eq!(burials.run(&session, ISOLATION_LEVELS[0]).await.result, burials.result);
}

#[tokio::test]
async fn a_listing_does_not_start_the_jit_compiler() {
    let [session] = open("reads_jit").await;
    session.run(&format!("SELECT fill('', 3000); ANALYZE {TABLES}")).await;
    let url = server().url().replace("/postgres?", "/reads_jit?");
    // A session logs its first attempt to load the compiler, even if none is installed.
    let starts_jit = |query: &str| {
        let settings = "SET jit = on; SET jit_above_cost = 50; SET client_min_messages = debug1";
        let args = ["-X", "-d", &url, "-c", settings, "-c", query];
        let output = Command::new(program("psql")).args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("JIT provider")
    };
    let queries = [
        "SELECT sum(token) FROM leasehold.lease",
        "SELECT count(*) FROM leasehold.list_leases('', '%')",
        "SELECT leasehold.digest_values('', '%')",
    ];
    assert_eq!(queries.map(starts_jit), [true, false, false]);
}

#[tokio::test]
async fn every_function_is_called_or_exempt() {
    let [session] = open("reads_coverage").await;
    session.run("SET track_functions = 'all'").await;
    let script = leasehold_postgres::sql("leasehold");
    let headers = script.split("CREATE OR REPLACE FUNCTION \"leasehold\".").skip(1);
    let mut missing: BTreeSet<_> = headers.map(|it| it.split('(').next().unwrap()).collect();
    assert!(missing.len() > 40, "{missing:?}");
    for name in EXEMPT {
        assert!(missing.remove(name), "there is no function {name}");
    }
    let called = "SELECT string_agg(funcname, ' ') FROM pg_stat_xact_user_functions WHERE schemaname = 'leasehold'";
    for Call { setup, sql, .. } in CALLS {
        let names = session.last(&format!("BEGIN; {setup}; {sql}; {called}; ROLLBACK")).await;
        for name in names.split(' ') {
            missing.remove(name);
        }
    }
    assert!(missing.is_empty(), "add calls of {missing:?}");
}

#[test]
fn every_kind_of_message_has_a_call() {
    let is_sent = |message: String| CALLS.iter().any(|call| call.sql.contains(&message));
    for kind in lease_message_kinds() {
        assert!(is_sent(format!("send({kind},")), "add a call for {kind}");
    }
    // The comment of `update_claims` has a table of its kinds.
    let (_, table) = include_str!("../../../src/sql/claims.sql").split_once("--   kind ").unwrap();
    let rows = table.lines().skip(1).map_while(|line| line.strip_prefix("--   "));
    let kinds: Vec<_> = rows.filter_map(|row| row.split(' ').next()).collect();
    assert!(kinds.len() >= 8, "{kinds:?}");
    for kind in kinds {
        assert!(is_sent(format!("report('{kind}',")), "add a call for {kind}");
    }
}
