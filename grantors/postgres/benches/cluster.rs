//! Leader failover, bursts of permits, and the server's load: `DATABASE_URL=... cargo bench -p leasehold-postgres --bench cluster`
//!
//! Use an otherwise idle server. Its CPU time is reported if it runs on this Linux machine. Exits non-zero if a failover
//! misses its target.

use std::process::{self, Command};
use std::time::{Duration, Instant};
use std::{env, fs};

use futures_util::future::join_all;
use leasehold::leadership::Election;
use leasehold::shards::Shards;
use leasehold_postgres::tokio_postgres::Client;
use leasehold_postgres::{Connect, connect};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The default.
const PROMISE: Duration = Duration::from_secs(10);
const TERM: Duration = Duration::from_secs(600);
const BURST: usize = 64;
const SHARDS: u64 = 1_024;
/// Passes the schema to the child process.
const CHILD: &str = "LEASEHOLD_BENCH_SCHEMA";

struct Bench {
    url: String,
    schema: String,
    client: Client,
}

#[tokio::main]
async fn main() -> Result {
    let url = env::var("DATABASE_URL")
        .map_err(|_| "set DATABASE_URL to postgres://user:password@host/database")?;
    let client = connect(&url).client().await?;
    if let Ok(schema) = env::var(CHILD) {
        // This is the child that leads until it is killed.
        let election = Bench { url, schema, client }.election().await?;
        let _lead = election.candidate("child", TERM).campaign(String::new()).await?;
        sleep(TERM).await;
        return Ok(());
    }
    let schema = format!("leasehold_bench_{}", process::id());
    client.batch_execute(&format!("CREATE SCHEMA {schema}; SET search_path = {schema}")).await?;
    let bench = Bench { url, schema, client };
    let result = bench.run().await;
    bench.client.batch_execute(&format!("DROP SCHEMA {} CASCADE", bench.schema)).await?;
    result
}

impl Bench {
    async fn run(&self) -> Result {
        let (planned, crash) = (self.planned().await?, self.crash().await?);
        self.bursts().await?;
        self.load(5).await?;
        self.load(50).await?;
        if planned > Duration::from_millis(100) || crash > PROMISE + Duration::from_secs(1) {
            return Err(
                "missed a target: 100 ms if planned, the promise plus 1 s after a crash".into()
            );
        }
        Ok(())
    }

    fn connect(&self) -> Connect {
        connect(&self.url).schema(&self.schema).migrate()
    }

    async fn election(&self) -> Result<Election<String>> {
        Ok(Election::on(&self.connect().await?, "bench").await?)
    }

    /// Waits until a query returns a row.
    async fn until(&self, query: &str) -> Result {
        let found = async {
            while self.client.query(query, &[]).await?.is_empty() {
                sleep(Duration::from_millis(50)).await;
            }
            Ok(())
        };
        timeout(PROMISE * 10, found).await?
    }

    /// Returns the 99th percentile of the time from a resignation until the candidate on another connection leads.
    async fn planned(&self) -> Result<Duration> {
        let elections = [self.election().await?, self.election().await?];
        let campaign =
            |round: usize| elections[round % 2].candidate("node", TERM).campaign(String::new());
        let (mut lead, mut times) = (campaign(0).await?, Vec::new());
        for round in 1..=100 {
            let next = tokio::spawn(campaign(round));
            self.until("SELECT FROM lease_waiters").await?;
            let begun = Instant::now();
            lead.resign()?;
            lead = next.await??;
            times.push(begun.elapsed());
        }
        times.sort();
        println!("planned hand-over: median {:.1?}, p99 {:.1?}", times[49], times[98]);
        Ok(times[98])
    }

    /// Returns the failover time in the worst case, in which the leader is killed right after its promise began.
    async fn crash(&self) -> Result<Duration> {
        let election = self.election().await?;
        let mut child = Command::new(env::current_exe()?).env(CHILD, &self.schema).spawn()?;
        let leads = self.until("SELECT FROM live_leases WHERE holder = 'child'").await;
        let begun = Instant::now();
        child.kill()?;
        child.wait()?;
        leads?;
        let _lead = election.candidate("node", TERM).campaign(String::new()).await?;
        let time = begun.elapsed();
        println!("after kill -9, with a promise of {PROMISE:?}: {time:.2?}");
        Ok(time)
    }

    /// Prints the median time until 64 concurrent requests of each kind are all granted.
    async fn bursts(&self) -> Result {
        let me = self.connect().await?.holder("burst", TERM);
        let plain = self.burst(|n| me.acquire(format!("burst {n}"))).await?;
        let permits = self.burst(|_| me.permit("burst", BURST)).await?;
        let me = self.connect().rw_leases().await?.holder("burst", TERM);
        let readers = self.burst(|_| me.shared("burst")).await?;
        let writers = self.burst(|n| me.exclusive(format!("burst {n}"))).await?;
        println!(
            "a burst of {BURST}: plain {plain:.1?}, permits {permits:.1?}, readers {readers:.1?}, writers {writers:.1?}"
        );
        Ok(())
    }

    async fn burst<T>(&self, request: impl Fn(usize) -> T) -> Result<Duration>
    where
        T: Future<Output: IntoIterator>,
    {
        let mut times = Vec::new();
        for _ in 0..21 {
            let begun = Instant::now();
            let results = join_all((0..BURST).map(&request)).await;
            times.push(begun.elapsed());
            if results.into_iter().flatten().count() < BURST {
                return Err("a request of a burst has failed".into());
            }
            self.until("SELECT WHERE NOT EXISTS (SELECT FROM live_leases WHERE holder = 'burst')")
                .await?;
        }
        times.sort();
        Ok(times[10])
    }

    /// Prints the steady load of members that each have a connection.
    async fn load(&self, members: u64) -> Result {
        let (mut groups, mut tasks) = (Vec::new(), JoinSet::new());
        for _ in 0..members {
            let leases = self.connect().await?;
            groups.push((Shards::on(&leases, "bench", SHARDS).await?.even(), leases));
        }
        let begun = Instant::now();
        for (number, (shards, _)) in groups.iter().enumerate() {
            let mut member = shards.member(format!("node {number}"), TERM);
            tasks.spawn(async move {
                while let Some(mut shard) = member.recv_async().await {
                    tokio::spawn(async move {
                        while shard.renew().is_ok() {
                            sleep(Duration::from_millis(250)).await;
                        }
                    });
                }
            });
        }
        let is_even = format!(
            "SELECT FROM (SELECT count(*) AS share FROM live_leases WHERE key LIKE '%-of-%' GROUP BY holder) shares
                HAVING count(*) = {members} AND sum(share) = {SHARDS} AND max(share) - min(share) <= 1"
        );
        self.until(&is_even).await?;
        print!("{members} members, {SHARDS} shards: balanced after {:.1?}; ", begun.elapsed());
        // The server publishes its statistics with a delay.
        sleep(PROMISE / 2).await;
        let (before, begun) = (self.counters().await?, Instant::now());
        sleep(PROMISE * 2).await;
        let after = self.counters().await?;
        let [commits, wal, cpu] =
            [0, 1, 2].map(|at| (after[at] - before[at]) / begun.elapsed().as_secs_f64());
        println!(
            "{commits:.0} transactions/s, {:.0} kB/s of WAL, {:.1}% of a core",
            wal / 1e3,
            cpu / 1e7
        );
        tasks.shutdown().await;
        let closing: Vec<_> = groups.iter().map(|(_, leases)| leases.close()).collect();
        for closed in closing {
            closed.await?;
        }
        Ok(())
    }

    /// Returns the commits, the bytes of WAL, and the nanoseconds of CPU time of the sessions (NaN if unknown).
    async fn counters(&self) -> Result<[f64; 3]> {
        let query = "SELECT xact_commit::float8, (pg_current_wal_lsn() - '0/0')::float8,
                ARRAY(SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend')
            FROM pg_stat_database WHERE datname = current_database()";
        let row = self.client.query_one(query, &[]).await?;
        let cpu = |pid: i32| {
            fs::read_to_string(format!("/proc/{pid}/schedstat"))
                .ok()?
                .split(' ')
                .next()?
                .parse::<f64>()
                .ok()
        };
        let cpu: Option<f64> = row.get::<_, Vec<i32>>(2).into_iter().map(cpu).sum();
        Ok([row.get(0), row.get(1), cpu.unwrap_or(f64::NAN)])
    }
}
