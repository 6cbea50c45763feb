//! A transaction whose client has stalled frees its keys and jobs. The server can do that only on Linux.

use std::time::Duration;

use leasehold_postgres::tokio_postgres::{self, Client, NoTls};
use tokio::task::JoinHandle;

use crate::proxy::Proxy;
use crate::support::{LONG, PASSWORD, client, server, until, url};

/// Far more than the buffers of the sockets hold.
const LARGE_RESULT: &str = "SELECT repeat('x', 1000000) FROM generate_series(1, 1000)";

/// Installs a schema, and returns a client.
async fn install(schema: &str) -> Client {
    let admin = server().client().await;
    admin.batch_execute(&leasehold_postgres::sql(schema)).await.unwrap();
    admin
}

/// Returns whether the server has `tcp_user_timeout`. One that was built against old headers accepts it, without effect.
async fn has_user_timeout() -> bool {
    let set = "SELECT set_config('tcp_user_timeout', '60000', false) <> '0'";
    server().client().await.query_one(set, &[]).await.unwrap().get(0)
}

/// Returns a statement that is granted the key `k`, and returns the token.
fn ask(schema: &str, id: u32, promise: &str) -> String {
    format!(
        "SELECT new_token FROM {schema}.ask('', 'k', lpad('{id}', 32, '0')::uuid, 'ann', false, false, '{promise}')
            WHERE answer = 'granted'"
    )
}

/// Sends a statement whose response the proxy does not read.
async fn send_unread(proxy: &Proxy, sql: String) -> JoinHandle<()> {
    let stalled = client(&url(proxy.port)).await;
    proxy.stall_after(0);
    tokio::spawn(async move { drop(stalled.batch_execute(&sql).await) })
}

#[tokio::test]
async fn a_guarded_transaction_that_does_not_read_its_result_frees_its_key() {
    if !has_user_timeout().await {
        return;
    }
    let admin = install("unread").await;
    let proxy = Proxy::to(server().port());
    // One message, as the proxy holds back every response.
    let grant = ask("unread", 1, "3 s");
    let sql = format!(
        "{grant}; COMMIT; BEGIN; SELECT unread.guard(key, token) FROM unread.lease; {LARGE_RESULT}"
    );
    let _stalled = send_unread(&proxy, sql).await;
    until(&admin, "SELECT FROM unread.lease WHERE xmax::text NOT IN ('0', xmin::text)").await;
    until(&admin, &ask("unread", 2, "1 hour")).await;
}

#[tokio::test]
async fn a_worker_that_does_not_read_its_claims_frees_the_jobs() {
    if !has_user_timeout().await {
        return;
    }
    let admin = install("unread_claims").await;
    let push = "SELECT unread_claims.push('', n::text, repeat('x', 1000000)) FROM generate_series(1, 64) n";
    admin.batch_execute(push).await.unwrap();
    let proxy = Proxy::to(server().port());
    let claim = "SELECT * FROM unread_claims.exchange_items(
        '', 1, 1000000, '{}', '{}', '{}', '{}', '{ann, ann, ann, ann}', '{16, 16, 16, 16}', repeat('1', 22), NULL, 1000000000,
        false, false, false)";
    let _stalled = send_unread(&proxy, claim.into()).await;
    until(&admin, "SELECT FROM unread_claims.item WHERE xmax::text <> '0'").await;
    let unlocked = "SELECT FROM unread_claims.item WHERE attempts = 0 FOR UPDATE SKIP LOCKED";
    until(&admin, &format!("SELECT FROM ({unlocked}) free HAVING count(*) = 64")).await;
}

#[tokio::test]
async fn a_guarded_transaction_whose_client_dies_in_a_long_statement_frees_its_key() {
    let admin = install("dying").await;
    let is_supported = "SELECT FROM pg_settings WHERE name = 'client_connection_check_interval'";
    if admin.query(is_supported, &[]).await.unwrap().is_empty() {
        return;
    }
    admin.batch_execute(&ask("dying", 1, "1 hour")).await.unwrap();
    let (dying, connection) = tokio_postgres::connect(&server().url(), NoTls).await.unwrap();
    let connection = tokio::spawn(connection);
    dying.batch_execute("BEGIN; SELECT dying.guard(key, token) FROM dying.lease").await.unwrap();
    tokio::spawn(async move { dying.batch_execute("SELECT pg_sleep(1000) AS dying").await });
    until(&admin, "SELECT FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep% AS dying'")
        .await;
    connection.abort();
    admin.batch_execute("UPDATE dying.lease SET expires = now()").await.unwrap();
    until(&admin, &ask("dying", 2, "1 hour")).await;
}

#[tokio::test]
async fn guard_only_shortens_timeouts_for_its_transaction_and_works_on_a_unix_socket() {
    let admin = install("timeouts").await;
    admin.batch_execute(&ask("timeouts", 1, "1 hour")).await.unwrap();
    let guard = "BEGIN; SELECT timeouts.guard(key, token) FROM timeouts.lease";
    let folder = server().folder().join("data");
    let port = server().port();
    let local =
        format!("host={} port={port} user=postgres password='{PASSWORD}'", folder.display());
    client(&local).await.batch_execute(&format!("{guard}; COMMIT")).await.unwrap();

    let timeout = async || {
        let row = admin.query_one("SELECT current_setting('tcp_user_timeout')::int", &[]).await;
        Duration::from_millis(row.unwrap().get::<_, i32>(0) as u64)
    };
    admin.batch_execute(guard).await.unwrap();
    if !has_user_timeout().await {
        return;
    }
    assert!((1_800..=3_600).contains(&timeout().await.as_secs()));
    admin.batch_execute("COMMIT").await.unwrap();
    assert_eq!(timeout().await, Duration::ZERO);
    admin.batch_execute(&format!("SET tcp_user_timeout = '100 s'; {guard}")).await.unwrap();
    assert_eq!(timeout().await, Duration::from_secs(100));
}

/// Other systems have no `tcp_user_timeout`, and log a complaint whenever it is set.
#[tokio::test]
async fn a_queue_sets_no_timeout_on_a_server_that_does_not_run_on_linux() {
    let url = server().database("other_system", "").await;
    let admin = client(&url).await;
    let jobs = leasehold_postgres::connect(&url).migrate().claims().await.unwrap();
    let record = "ALTER FUNCTION pg_catalog.version() RENAME TO real_version;
        CREATE FUNCTION pg_catalog.version() RETURNS text LANGUAGE sql AS $$ SELECT 'PostgreSQL on x86_64-windows' $$;
        CREATE TABLE seen (source text);
        CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO seen SELECT source FROM pg_settings WHERE name = 'tcp_user_timeout';
            RETURN NULL;
        END $$;
        CREATE TRIGGER record AFTER UPDATE OR DELETE ON leasehold.item FOR EACH ROW EXECUTE FUNCTION record()";
    admin.batch_execute(record).await.unwrap();
    jobs.push("a", "").await.unwrap();
    jobs.worker("ann", LONG).next().await.unwrap().finish().await.unwrap();
    let sources = admin.query_one("SELECT array_agg(source) FROM seen", &[]).await.unwrap();
    assert_eq!(sources.get::<_, Vec<String>>(0), ["default"; 2]);
}
