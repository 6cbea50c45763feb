//! Servers and worker processes that are killed.

use std::error::Error;
use std::sync::Mutex;
use std::time::Duration;

use leasehold::runner::Job;
use leasehold_postgres::claims::JobExt;
use leasehold_postgres::tokio_postgres::types::Type;
use leasehold_postgres::tokio_postgres::{self, Client, NoTls};

use crate::processes::{Process, report, role};
use crate::support::{LONG, Server, eventually, to, url};

/// The test server has `synchronous_commit = off`. Each write gets its own crash, as a durable commit flushes earlier ones.
#[tokio::test]
async fn acknowledged_writes_survive_a_server_crash() {
    let server = Server::start();
    let jobs = server.connect(LONG).claims().await.unwrap();
    let after_a_crash = async || {
        server.control("restart");
        eventually("the queue reconnects", async || jobs.stats().await.is_ok()).await;
        jobs.stats().await.map(|stats| (stats.ready, stats.buried)).unwrap()
    };
    for key in 0..20 {
        jobs.push(key.to_string(), "").await.unwrap();
    }
    assert_eq!(after_a_crash().await, (20, 0));
    jobs.worker("ann", LONG).next().await.unwrap().bury("no use").await.unwrap();
    assert_eq!(after_a_crash().await, (19, 1));
    assert!(jobs.unbury("0").await.unwrap());
    assert_eq!(after_a_crash().await, (20, 0));
    jobs.remove("0").await.unwrap().unwrap();
    assert_eq!(after_a_crash().await, (19, 0));
}

/// The first attempts of these jobs hang between `finish_in` and the commit. A worker is killed when each is reached.
const INTERRUPTED: [i32; 3] = [2_000, 5_000, 8_000];

async fn store(port: u16, job: Job<i32>) -> Result<(), Box<dyn Error + Send + Sync>> {
    static POOL: Mutex<Vec<Client>> = Mutex::new(Vec::new());
    let pooled = POOL.lock().unwrap().pop();
    let mut client = match pooled {
        Some(client) => client,
        None => {
            let (client, connection) = tokio_postgres::connect(&url(port), NoTls).await?;
            tokio::spawn(connection);
            client
        }
    };
    let transaction = client.transaction().await?;
    let insert = "INSERT INTO result VALUES ($1, $2)";
    transaction
        .query_typed(insert, &[(job.item(), Type::INT4), (&job.attempt(), Type::OID)])
        .await?;
    job.finish_in(&transaction).await?;
    if INTERRUPTED.contains(job.item()) && job.attempt() == 1 {
        std::future::pending::<()>().await;
    }
    transaction.commit().await?;
    POOL.lock().unwrap().push(client);
    Ok(())
}

#[tokio::test]
async fn each_of_10_000_results_is_committed_once_while_workers_are_killed_and_the_server_restarts()
{
    if let Some(port) = role() {
        let port = port.parse().unwrap();
        let jobs = to(port, Duration::from_secs(5)).claims().await.unwrap().json::<i32>();
        let runner = jobs.runner("worker", Duration::from_secs(2)).concurrency(6).until_empty();
        let runner = runner.backoff(Duration::from_millis(50)..=Duration::from_secs(1));
        let running =
            runner.on_failure(|_| ()).spawn_tasks(tokio::spawn, move |job| store(port, job));
        report("running");
        running.unwrap().await.unwrap();
        return;
    }
    let server = Server::start();
    let jobs = server.connect(LONG).claims().await.unwrap();
    // No unique constraint: only the queue prevents duplicates.
    let fill = "CREATE TABLE result (job int, attempt oid);
        SELECT count(leasehold.push('', n::text, n::text, max_attempts => 1000)) FROM generate_series(1, 10000) n";
    server.client().await.batch_execute(fill).await.unwrap();
    let start = || {
        let test = "queue::crashes::each_of_10_000_results_is_committed_once_while_workers_are_killed_and_the_server_restarts";
        let process = Process::start(test, &server.port().to_string());
        assert_eq!(process.line(), "running");
        process
    };
    let mut workers = [start(), start(), start()];
    for (number, job) in INTERRUPTED.into_iter().enumerate() {
        let passed = format!(
            "SELECT WHERE NOT EXISTS (SELECT FROM leasehold.item WHERE key = '{job}' AND attempts = 0)"
        );
        crate::support::until(&server.client().await, &passed).await;
        workers[number].signal("KILL");
        if number == 1 {
            server.control("restart");
        }
        workers[number] = start();
    }
    workers.into_iter().for_each(Process::join);
    let count = "SELECT ARRAY[count(*), count(DISTINCT job), count(*) FILTER (WHERE attempt > 1)] FROM result";
    let counts: Vec<i64> = server.client().await.query_one(count, &[]).await.unwrap().get(0);
    assert!(counts[..2] == [10_000; 2] && counts[2] >= 3, "{counts:?}");
    assert_eq!(jobs.stats().await.unwrap(), Default::default());
}
