//! Throughput of the job queue beside pgmq, on one server and with durable commits on both sides.
//!
//! ```text
//! DATABASE_URL=postgres://... cargo bench -p leasehold-postgres --bench queue [-- FILTER]
//! ```
//!
//! Workers claim a batch, finish it, and wait for the commit. pgmq's workers have a connection each and call `read` and
//! `delete` as prepared statements. The two sides alternate, and the round with the median ratio is reported. The
//! benchmark works in two schemas of its own, which it drops again.

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use futures_util::future::try_join_all;
use leasehold_postgres::claims::Claim;
use leasehold_postgres::connect;
use leasehold_postgres::tokio_postgres::Client;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const ROUNDS: usize = 5;
const ITEM: &str = r#"{"to": "ann@example.com", "template": "welcome"}"#;
const DROP: &str = "DROP SCHEMA IF EXISTS leasehold_bench, leasehold_pgmq CASCADE";

#[derive(Clone, Copy)]
struct Cell {
    workers: usize,
    batch: usize,
    /// How many items a round processes.
    items: usize,
    /// How many times as many are queued as all rounds process.
    backlog: usize,
    /// The highest acceptable ratio.
    target: f64,
}

const CELLS: [(&str, Cell); 4] = [
    ("queue_1x1", Cell { workers: 1, batch: 1, items: 200, backlog: 1, target: 1.25 }),
    ("queue_50x1", Cell { workers: 50, batch: 1, items: 1_000, backlog: 1, target: 1.0 }),
    ("queue_10x100", Cell { workers: 10, batch: 100, items: 6_000, backlog: 1, target: 1.0 }),
    (
        "queue_10x100_backlog10",
        Cell { workers: 10, batch: 100, items: 6_000, backlog: 10, target: 1.0 },
    ),
];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // `cargo test --all-targets` runs this without the flag.
    if !env::args().any(|argument| argument == "--bench") {
        return Ok(());
    }
    let url = env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL to a scratch database")?;
    let filter =
        env::args().skip(1).find(|argument| !argument.starts_with('-')).unwrap_or_default();
    let (pgmq, admin) = (pgmq_sql()?, client(&url).await?);
    for (name, cell) in CELLS.map(|(name, cell)| (format!("{name}/pgmq"), cell)) {
        if !name.contains(&filter) {
            continue;
        }
        admin.batch_execute(&format!("{DROP}; {pgmq}")).await?;
        let (ours, theirs) = measure(&url, &admin, cell).await?;
        let (ratio, target) = (ours / theirs, cell.target);
        println!("cell {name} ours_ns {ours:.2} ref_ns {theirs:.2} ratio {ratio:.3}");
        println!(
            "level {name} {ratio:.3} <= {target} {}",
            if ratio <= target { "ok" } else { "MISSED" }
        );
    }
    Ok(admin.batch_execute(DROP).await?)
}

/// Returns our time per item and pgmq's, in nanoseconds.
async fn measure(url: &str, admin: &Client, cell: Cell) -> Result<(f64, f64)> {
    let jobs = connect(url).schema("leasehold_bench").migrate().claims().await?;
    // One more round warms up.
    let processed = cell.items * (ROUNDS + 1);
    let queued = processed * cell.backlog;
    let fill = format!(
        "SELECT count(leasehold_bench.push('', 'job ' || n, '{ITEM}')) FROM generate_series(1, {queued}) n;
        SELECT leasehold_pgmq.create('jobs');
        SELECT count(*) FROM leasehold_pgmq.send_batch('jobs', array_fill('{ITEM}'::jsonb, ARRAY[{queued}]))"
    );
    admin.batch_execute(&fill).await?;
    admin.batch_execute("VACUUM ANALYZE leasehold_bench.item, leasehold_pgmq.q_jobs").await?;

    let (mut workers, mut readers) = (Vec::new(), Vec::new());
    for number in 0..cell.workers {
        workers.push(jobs.worker(format!("worker {number}"), Duration::from_secs(30)));
        let client = client(url).await?;
        let read = client
            .prepare("SELECT msg_id, message::text FROM leasehold_pgmq.read('jobs', 30, $1)")
            .await?;
        let delete =
            client.prepare("SELECT * FROM leasehold_pgmq.delete('jobs', $1::bigint[])").await?;
        readers.push((client, read, delete));
    }
    let mut rounds = Vec::new();
    for _ in 0..=ROUNDS {
        let ours = time(cell, async |worker, max| {
            let batch = workers[worker].next_batch(max).await?;
            Ok(try_join_all(batch.into_iter().map(Claim::finish)).await?.len())
        });
        let theirs = time(cell, async |worker, max| {
            let (client, read, delete) = &readers[worker];
            let rows = client.query(read, &[&(max as i32)]).await?;
            let ids: Vec<i64> = rows.iter().map(|row| row.get(0)).collect();
            Ok(client.query(delete, &[&ids]).await?.len())
        });
        rounds.push((ours.await?, theirs.await?));
    }
    for table in ["leasehold_bench.item", "leasehold_pgmq.q_jobs"] {
        let left: i64 =
            admin.query_one(&format!("SELECT count(*) FROM {table}"), &[]).await?.get(0);
        assert_eq!(left as usize, queued - processed, "{table}");
    }
    jobs.close().await?;
    rounds[1..].sort_by(|one, other| (one.0 / one.1).total_cmp(&(other.0 / other.1)));
    Ok(rounds[1 + ROUNDS / 2])
}

/// Runs one round. `step` gets the number of a worker and a batch size, and returns how many items it has processed.
async fn time(cell: Cell, step: impl AsyncFn(usize, usize) -> Result<usize>) -> Result<f64> {
    let (began, step) = (Instant::now(), &step);
    let workers = (0..cell.workers).map(|worker| async move {
        let mut left = cell.items / cell.workers;
        while left > 0 {
            left -= step(worker, cell.batch.min(left)).await?;
        }
        Result::Ok(())
    });
    try_join_all(workers).await?;
    Ok(began.elapsed().as_nanos() as f64 / cell.items as f64)
}

async fn client(url: &str) -> Result<Client> {
    let client = connect(url).client().await?;
    // The rule that our queue applies to itself.
    let durable = "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";
    client.batch_execute(durable).await?;
    Ok(client)
}

/// Returns the installation script from the sources of the `pgmq` crate, renamed so that it leaves a real pgmq alone.
fn pgmq_sql() -> Result<String> {
    let mut cargo = Command::new(env!("CARGO"));
    let output = cargo
        .args(["metadata", "--format-version=1"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let pgmq =
        metadata["packages"].as_array().into_iter().flatten().find(|it| it["name"] == "pgmq");
    let manifest =
        pgmq.and_then(|it| it["manifest_path"].as_str()).ok_or("pgmq is not a dependency")?;
    let script = Path::new(manifest).with_file_name("src/install/embedded/sql/pgmq.sql");
    Ok(fs::read_to_string(script)?.replace("pgmq", "leasehold_pgmq"))
}
