//! Processes that are stopped and killed, and a server that crashes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use leasehold::{Cause, Lease};
use leasehold_postgres::{guard, tokio_postgres};
use tokio::runtime::Runtime;
use tokio_postgres::{Client, NoTls};

use crate::processes::{Process, report, role};
use crate::support::{AMPLE, DEADLINE, LONG, Server, leases, renew, server, until, url};

const PROMISE: Duration = Duration::from_secs(3);
const TERM: Duration = Duration::from_secs(3);

const TABLES: &str =
    "CREATE TABLE IF NOT EXISTS written (number bigserial, token bigint, holder text);
    CREATE TABLE IF NOT EXISTS counter (value bigint); INSERT INTO counter VALUES (0)";

/// Adds one to a counter, as a program does that reads it first. Two at the same time would lose one of them.
async fn count(
    client: &mut Client,
    lease: &Lease,
    holder: &str,
) -> Result<(), Box<dyn std::error::Error>> {
    let transaction = client.transaction().await?;
    guard(&transaction, lease).await?;
    let value: i64 = transaction.query_one("SELECT value FROM counter", &[]).await?.get(0);
    let token = lease.token().get() as i64;
    transaction
        .execute("INSERT INTO written (token, holder) VALUES ($1, $2)", &[&token, &holder])
        .await?;
    tokio::time::sleep(Duration::from_millis(10)).await;
    transaction.execute("UPDATE counter SET value = $1", &[&(value + 1)]).await?;
    Ok(transaction.commit().await?)
}

async fn client(port: u16) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(&url(port), NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Counts under a lease until it is lost, and then asks for it again.
async fn work(port: u16, holder: &str) {
    let leases = leases_of(port).await;
    let me = leases.holder(holder, TERM);
    loop {
        let Ok(mut lease) = me.acquire("counter").await else { continue };
        report(&format!("holds {}", lease.token()));
        let Ok(mut client) = client(port).await else { continue };
        for _ in 0..30 {
            if let Err(lost) = lease.renew() {
                report(&format!("{:?}", lost.cause));
                break;
            }
            if count(&mut client, &lease, holder).await.is_err() {
                break;
            }
        }
    }
}

async fn leases_of(port: u16) -> leasehold::Leases {
    loop {
        if let Ok(leases) = crate::support::to(port, PROMISE).await {
            return leases;
        }
    }
}

#[test]
fn a_process_that_was_stopped_for_two_terms_does_not_act_when_it_goes_on() {
    if let Some(port) = role() {
        let leases = leases(port.parse().unwrap(), PROMISE);
        let mut lease = leases.holder("child", TERM).acquire("stopped").wait().unwrap();
        report("holds");
        loop {
            if let Err(lost) = lease.renew() {
                return report(&format!("{:?}", lost.cause));
            }
            sleep(Duration::from_millis(1));
        }
    }
    let test = "faults::a_process_that_was_stopped_for_two_terms_does_not_act_when_it_goes_on";
    let process = Process::start(test, &server().port().to_string());
    assert_eq!(process.line(), "holds");
    process.signal("STOP");
    let stopped = Instant::now();
    let leases = server().leases(LONG);
    let lease = leases.holder("parent", TERM).acquire("stopped").timeout(DEADLINE).wait().unwrap();
    sleep((TERM * 2).saturating_sub(stopped.elapsed()));
    process.signal("CONT");
    let cause = process.line();
    assert!(
        [Cause::Expired, Cause::Unreachable].iter().any(|it| format!("{it:?}") == cause),
        "{cause}"
    );
    process.join();
    drop(lease);
}

#[tokio::test]
async fn leases_with_margin_survive_a_crash_of_the_server() {
    let server = Server::start();
    let leases = server.leases(AMPLE);
    let (me, mut ends) = (leases.holder("ann", LONG), leases.ends());
    let held: Vec<_> = (0..10).map(|key| me.acquire(format!("{key}")).wait().unwrap()).collect();
    let promised = Instant::now() + AMPLE;
    // The first timed renewal finds the server down, and must be retried.
    server.control("stop");
    sleep(AMPLE * 3 / 10);
    server.control("start");
    sleep(promised.saturating_duration_since(Instant::now()));
    server.control("restart");
    renew(&server.client().await, "%").await;
    assert_eq!(ends.try_recv(), None);
    let next = me.acquire("another").timeout(DEADLINE).wait();
    assert!(next.is_ok() && held.iter().all(|lease| lease.check().is_ok()));
}

#[test]
fn no_write_is_lost_while_processes_are_stopped_and_killed_and_the_server_crashes() {
    if let Some(role) = role() {
        let (port, holder) = role.split_once(' ').unwrap();
        return Runtime::new().unwrap().block_on(work(port.parse().unwrap(), holder));
    }
    let server = Server::start();
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async { server.client().await.batch_execute(TABLES).await.unwrap() });
    let start = |number: usize| {
        let test = "faults::no_write_is_lost_while_processes_are_stopped_and_killed_and_the_server_crashes";
        Process::start(test, &format!("{} worker-{number}", server.port()))
    };
    let mut processes: Vec<_> = (0..3).map(start).collect();
    for round in 0..8 {
        let number = round % processes.len();
        sleep(Duration::from_millis(1_000));
        match round % 4 {
            3 => server.control("restart"),
            2 => processes[number] = start(number),
            _ => {
                processes[number].signal("STOP");
                sleep(Duration::from_millis(if round % 8 == 1 { 7_000 } else { 500 }));
                processes[number].signal("CONT");
            }
        }
    }
    let progress = "SELECT FROM written HAVING count(*) > 50 AND count(DISTINCT holder) > 1";
    runtime.block_on(async { until(&server.client().await, progress).await });
    drop(processes);
    runtime.block_on(async {
        let client = server.client().await;
        // What the killed processes have begun is over when the table can be locked.
        client.batch_execute("BEGIN; LOCK written, counter; COMMIT").await.unwrap();
        let found = "SELECT (SELECT value FROM counter), count(*), count(DISTINCT holder),
            (SELECT count(*) FROM (SELECT token < lag(token) OVER (ORDER BY number) AS falls FROM written) t WHERE falls)
            FROM written";
        let row = client.query_one(found, &[]).await.unwrap();
        let [value, written, holders, falls] = [0, 1, 2, 3].map(|column| row.get::<_, i64>(column));
        println!("{written} writes of {holders} processes");
        assert_eq!((value, falls), (written, 0));
    });
}
