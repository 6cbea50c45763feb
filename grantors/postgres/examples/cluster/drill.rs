//! Starts the nodes, injects failures, and audits what they wrote.

use std::collections::BTreeMap;
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, io, thread};

use leasehold::grantor::Timing;
use leasehold_postgres::connect;
use tokio::time::sleep;

use super::database::{Database, Result, TABLE};
use super::service::{SHARDS, serve};

/// Makes a process a node. It holds the name, schema, promise and URL, one per line.
const NODE: &str = "LEASEHOLD_CLUSTER_NODE";

struct Node(Child);

impl Node {
    fn signal(&self, name: &str) -> Result {
        let kill = format!("kill -s {name} {}", self.0.id());
        if Command::new("sh").args(["-c", &kill]).status()?.success() {
            Ok(())
        } else {
            Err(kill.into())
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Runs the service until the drill ends, if the drill started this process.
pub(super) async fn serve_if_node() -> Result {
    let settings = env::var(NODE).unwrap_or_default();
    let [name, schema, promise, url] = settings.splitn(4, '\n').collect::<Vec<_>>()[..] else {
        return Ok(());
    };
    thread::spawn(|| {
        let _ = io::read_to_string(io::stdin());
        process::exit(0);
    });
    let timing = Timing::new(Duration::from_millis(promise.parse()?))?;
    let leases = connect(url).schema(schema).timing(timing).await?;
    serve(name, leases, Database::new(url, schema).into()).await?;
    Err("the service has stopped".into())
}

/// Runs the drill. `node` starts a process that calls [`serve_if_node`], and `restart` restarts the server.
pub(super) async fn run(
    url: &str,
    promise: Duration,
    mut node: Command,
    restart: Option<&dyn Fn()>,
) -> Result {
    let schema = format!("leasehold_cluster_{}", process::id());
    let database = Database::new(url, &schema);
    database.client().await?.batch_execute(&format!("CREATE SCHEMA {schema}; {TABLE}")).await?;
    let drill = async {
        connect(url).schema(&schema).migrate().await?;
        let mut nodes = BTreeMap::new();
        for name in ["a", "b", "c"] {
            node.env(NODE, format!("{name}\n{schema}\n{}\n{url}", promise.as_millis()));
            nodes.insert(
                name.to_owned(),
                Node(node.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?),
            );
        }
        let first = settle(&database, &nodes, promise, "started").await?;

        nodes.remove(&first);
        let second = settle(&database, &nodes, promise, &format!("killed {first}")).await?;

        let paused = nodes.remove(&second).ok_or("the leader is no node")?;
        paused.signal("STOP")?;
        settle(&database, &nodes, promise, &format!("paused {second}")).await?;

        paused.signal("CONT")?;
        nodes.insert(second.clone(), paused);
        settle(&database, &nodes, promise, &format!("resumed {second}")).await?;

        if let Some(restart) = restart {
            restart();
            settle(&database, &nodes, promise, "restarted the server").await?;
        }
        audit(&database).await
    };
    let result = drill.await;
    // Sessions of the killed nodes may still be ending, and could deadlock with a first attempt.
    let (client, clean_up) = (database.client().await?, format!("DROP SCHEMA {schema} CASCADE"));
    if client.batch_execute(&clean_up).await.is_err() {
        client.batch_execute(&clean_up).await?;
    }
    result
}

/// Waits until the nodes have a leader and even shares, and have written under each of those leases. Returns the leader.
async fn settle(
    database: &Database,
    nodes: &BTreeMap<String, Node>,
    promise: Duration,
    event: &str,
) -> Result<String> {
    let (client, begun) = (database.client().await?, Instant::now());
    let last: i64 = client.query_one("SELECT coalesce(max(id), 0) FROM writes", &[]).await?.get(0);
    let active = "SELECT holder, count(DISTINCT resource) FILTER (WHERE resource <> 'leader'), bool_or(resource = 'leader')
        FROM live_leases JOIN writes USING (token) WHERE id > $1 GROUP BY holder";
    loop {
        let rows = client.query(active, &[&last]).await?;
        let shares: BTreeMap<String, u64> =
            rows.iter().map(|row| (row.get(0), row.get::<_, i64>(1) as u64)).collect();
        let is_even = shares.keys().eq(nodes.keys())
            && shares.values().sum::<u64>() == SHARDS
            && shares.values().all(|&share| share >= SHARDS / nodes.len() as u64);
        let leader = rows.iter().find(|row| row.get(2)).map(|row| row.get::<_, String>(0));
        match leader {
            Some(leader) if is_even => {
                println!(
                    "{event}: after {:.1?}, {leader} leads and the shares are {shares:?}",
                    begun.elapsed()
                );
                return Ok(leader);
            }
            _ if begun.elapsed() > promise * 10 => {
                return Err(format!(
                    "{event}: no recovery, with leader {leader:?} and shares {shares:?}"
                )
                .into());
            }
            _ => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Fails if any write came after a write of its successor.
async fn audit(database: &Database) -> Result {
    let count = "SELECT count(*), count(*) FILTER (WHERE token < newest)
        FROM (SELECT token, max(token) OVER (PARTITION BY resource ORDER BY id) AS newest FROM writes) w";
    let row = database.client().await?.query_one(count, &[]).await?;
    let (all, stale): (i64, i64) = (row.get(0), row.get(1));
    println!("{all} writes, {stale} stale");
    if stale == 0 { Ok(()) } else { Err("stale writes were committed".into()) }
}
