//! The deletion of rows that have not been used for an hour.

use std::time::Duration;

use leasehold::grantor::Timing;
use leasehold_postgres::tokio_postgres::Client;
use leasehold_postgres::{Connect, connect};

use crate::logged;
use crate::pooler::Pooler;
use crate::rolling::GRANTS;
use crate::support::{LONG, PASSWORD, eventually, server, until, url};

const TABLES: [&str; 7] = [
    "lease",
    "lease_value",
    "waiter",
    "lease_request",
    "lease_slot_request",
    "idle",
    "lapsed_claim",
];

/// A schema, and a role of the same name with the privileges that the README lists.
struct Swept {
    name: &'static str,
    admin: Client,
}

impl Swept {
    /// Fills every table with `recent` rows that must stay, followed by `old` ones.
    async fn new(name: &'static str, recent: u32, old: u32) -> Self {
        let swept = Self { name, admin: server().client().await };
        swept.execute(&leasehold_postgres::sql(name)).await;
        let grants = GRANTS.replace("app", name).replace("leasehold", name);
        let setup = format!(
            "CREATE ROLE {name} LOGIN PASSWORD '{PASSWORD}'; {grants} SET search_path = {name};
            CREATE TEMPORARY TABLE seed AS SELECT n, md5(n::text)::uuid AS id,
                now() - CASE WHEN n <= {recent} THEN interval '45 minutes' ELSE interval '61 minutes' END AS at
                FROM generate_series(1, {recent} + {old}) n;
            INSERT INTO lease (key, space, token, expires) SELECT n / 2, n % 2, n, at FROM seed;
            INSERT INTO lease_value SELECT key, space, token, 1, '' FROM lease;
            -- Half of the old requests have lost their waiters already.
            INSERT INTO waiter (id, key, space, expires) SELECT id, n, '', at FROM seed WHERE n <= {recent} OR n % 2 = 0;
            INSERT INTO lease_request SELECT id, 'ann' FROM seed;
            INSERT INTO lease_slot_request SELECT id, 1 FROM seed;
            INSERT INTO idle SELECT id, '', at FROM seed;
            INSERT INTO lapsed_claim SELECT id, '', n, 1, n, at FROM seed;
            -- An old lapsed claim stays while its process has a claim.
            UPDATE lapsed_claim SET noticed = '-infinity' WHERE token = 1;
            SELECT push('other', 'a', '');
            UPDATE item SET claim = md5('1')::uuid"
        );
        swept.execute(&setup).await;
        swept
    }

    async fn execute(&self, sql: &str) {
        self.admin.batch_execute(sql).await.unwrap();
    }

    /// Returns a connection as the role, whose steps time out after 250 ms as by default.
    fn connect(&self, port: u16) -> Connect {
        let timing = Timing::new(LONG).unwrap().with_attempts(3, Duration::from_secs(2)).unwrap();
        let url = url(port).replace("//postgres:", &format!("//{}:", self.name));
        connect(&url).schema(self.name).timing(timing)
    }

    /// Returns whether every table has shrunk to this many rows. Panics if one has fewer.
    async fn has_only(&self, rows: i64) -> bool {
        for table in TABLES {
            let count = self.admin.query_one(&format!("SELECT count(*) FROM {table}"), &[]).await;
            let count: i64 = count.unwrap().get(0);
            assert!(count >= rows, "{table} has lost rows that are in use");
            if count > rows {
                return false;
            }
        }
        true
    }
}

#[tokio::test]
async fn one_pass_clears_the_backlog_of_every_table() {
    let swept = Swept::new("backlog_of_rows", 1_000, 5_000).await;
    let _jobs = swept.connect(server().port()).claims().await.unwrap();
    eventually("a pass", async || swept.has_only(1_000).await).await;
}

#[tokio::test]
async fn several_clients_behind_a_pooler_sweep_all_but_a_locked_row() {
    let swept = Swept::new("several_sweepers", 100, 5_000).await;
    let locker = server().client().await;
    let lock = "UPDATE several_sweepers.lease SET expires = '-infinity' WHERE token = 1; COMMIT;
        BEGIN; SELECT FROM several_sweepers.lease WHERE token = 1 FOR KEY SHARE";
    locker.batch_execute(lock).await.unwrap();
    let pooler = Pooler::start(server());
    let start = async || connect(&url(pooler.port)).schema(swept.name).await.unwrap();
    let _clients = tokio::join!(start(), start(), start());
    eventually("a pass", async || swept.has_only(100).await).await;
}

/// A policy makes reading the recent leases take 0.5 s, as if they were millions.
#[tokio::test]
async fn old_rows_are_found_in_a_table_that_no_statement_can_scan_in_time() {
    let swept = Swept::new("slow_scans", 5_000, 100).await;
    let slow = "ALTER TABLE lease ENABLE ROW LEVEL SECURITY;
        CREATE POLICY slow ON lease USING (token % 100 <> 0 OR pg_sleep(0.01)::text = '')";
    swept.execute(slow).await;
    let _leases = swept.connect(server().port()).await.unwrap();
    until(&swept.admin, "SELECT FROM lease HAVING count(*) = 5000").await;
}

#[tokio::test]
async fn short_lived_clients_sweep_small_and_large_tables() {
    for (name, old) in [("few_rows", 50), ("many_rows", 2_000)] {
        let swept = Swept::new(name, 10, old).await;
        // A sweep gives up on a server that is too slow.
        eventually("a sweep", async || {
            drop(swept.connect(server().port()).await.unwrap());
            swept.has_only(10).await
        })
        .await;
    }
}

#[tokio::test]
async fn a_sweep_that_keeps_timing_out_warns_and_recovers() {
    let swept = Swept::new("stuck_sweep", 10, 500).await;
    swept.execute("BEGIN; LOCK idle IN EXCLUSIVE MODE").await;
    let leases = swept.connect(server().port()).await.unwrap();
    let is_warning = |line: &String| {
        line.contains("schema stuck_sweep cannot keep up") && line.contains("statement timeout")
    };
    eventually("the warning", async || logged::lines().iter().any(is_warning)).await;
    let failure = "leasehold_postgres::driver::session: unused rows were not deleted";
    assert!(logged::lines().iter().any(|line| line.starts_with(failure)));
    assert_eq!(leases.owner("a").await.unwrap(), None);
    swept.execute("COMMIT").await;
    eventually("a pass", async || swept.has_only(10).await).await;
}
