//! What a crowd of requests that time out costs the holders of their keys, and the other leases of their connections.
//!
//! ```text
//! DATABASE_URL=postgres://... cargo bench -p leasehold-postgres --bench overload [-- NAME=VALUE,VALUE ...]
//! ```
//!
//! Each task repeats a request for a key that another connection holds. Every combination of these values runs:
//!
//! | Name | Default | Meaning |
//! |---|---|---|
//! | `kind` | `acquire` | or `permit`, `shared`, `campaign`, `owner`, and `next` on an idle job queue |
//! | `connections` | 1,10 | each stands for a process; `next` always has one |
//! | `tasks` | 2000,5000 | in all connections together |
//! | `keys` | 1,200 | |
//!
//! `seconds` (40), `timeout_ms` (50) and the number of `healthy` leases (100) take one value each.
//! Exits non-zero if a held key or a healthy lease is lost, or if a free key then takes 2 s.

use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, process};

use futures_util::future::try_join_all;
use leasehold::leadership::Election;
use leasehold::{AcquireError, Lease, Leases, RwLeases};
use leasehold_postgres::{Connect, connect};
use tokio::time::timeout;

type Error = Box<dyn std::error::Error>;
type Result<T> = std::result::Result<T, Error>;

const TERM: Duration = Duration::from_secs(3_600);
const TARGET: Duration = Duration::from_secs(2);
/// How long to wait for the free key.
const PATIENCE: Duration = Duration::from_secs(90);
const DEFAULTS: [(&str, &str); 7] = [
    ("kind", "acquire"),
    ("connections", "1,10"),
    ("tasks", "2000,5000"),
    ("keys", "1,200"),
    ("seconds", "40"),
    ("timeout_ms", "50"),
    ("healthy", "100"),
];

#[derive(Clone, Copy, Debug)]
enum Kind {
    Acquire,
    Permit,
    Shared,
    Campaign,
    Owner,
    Next,
}

impl FromStr for Kind {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        Ok(match name {
            "acquire" => Self::Acquire,
            "permit" => Self::Permit,
            "shared" => Self::Shared,
            "campaign" => Self::Campaign,
            "owner" => Self::Owner,
            "next" => Self::Next,
            _ => return Err(format!("unknown kind {name:?}").into()),
        })
    }
}

struct Bench {
    url: String,
    schema: String,
    duration: Duration,
    timeout: Duration,
    healthy: usize,
}

/// The size of a crowd.
#[derive(Clone, Copy)]
struct Crowd {
    connections: usize,
    tasks: usize,
    keys: usize,
}

/// Owns the lease on a key that the crowd requests, and returns whether it is still held.
type HotKey = Box<dyn Fn() -> bool>;

struct Outcome {
    requests: u64,
    lost_hot_keys: usize,
    lost: usize,
    /// The time from the end of the load until a free key is granted.
    recovery: Duration,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut options = HashMap::from(DEFAULTS);
    let arguments: Vec<_> = env::args().skip(1).collect();
    for (name, value) in arguments.iter().filter_map(|it| it.split_once('=')) {
        options.insert(name, value).ok_or_else(|| format!("unknown option {name:?}"))?;
    }
    let bench = Bench {
        url: env::var("DATABASE_URL")
            .map_err(|_| "set DATABASE_URL to postgres://user:password@host/database")?,
        schema: format!("leasehold_bench_{}", process::id()),
        duration: Duration::from_secs(options["seconds"].parse()?),
        timeout: Duration::from_millis(options["timeout_ms"].parse()?),
        healthy: options["healthy"].parse()?,
    };
    let client = connect(&bench.url).client().await?;

    let mut crowds = Vec::new();
    for connections in options["connections"].split(',') {
        for tasks in options["tasks"].split(',') {
            for keys in options["keys"].split(',') {
                crowds.push(Crowd {
                    connections: connections.parse()?,
                    tasks: tasks.parse()?,
                    keys: keys.parse()?,
                });
            }
        }
    }
    let mut has_missed = false;
    for kind in options["kind"].split(',') {
        for &crowd in &crowds {
            let Crowd { connections, tasks, keys } = crowd;
            let outcome = match kind.parse()? {
                Kind::Next if connections > 1 => continue,
                Kind::Next => bench.jobs(tasks).await,
                kind => bench.leases(kind, crowd).await,
            };
            let clean_up = format!("DROP SCHEMA IF EXISTS {} CASCADE", bench.schema);
            client.batch_execute(&clean_up).await?;
            let Outcome { requests, lost_hot_keys, lost, recovery } = outcome?;
            println!(
                "{kind}, connections={connections}, tasks={tasks}, keys={keys}: {requests} requests, \
                 {lost_hot_keys} held keys and {lost} of {} healthy leases lost, a free key after {recovery:.2?}",
                bench.healthy
            );
            has_missed |= lost_hot_keys > 0 || lost > 0 || recovery >= TARGET;
        }
    }
    if has_missed { Err("missed a target".into()) } else { Ok(()) }
}

impl Bench {
    fn connect(&self) -> Connect {
        connect(&self.url).schema(&self.schema).migrate()
    }

    async fn leases(&self, kind: Kind, crowd: Crowd) -> Result<Outcome> {
        let there = self.connect().await?;
        let other = there.holder("other", TERM);
        let there_rw = self.connect().rw_leases().await?;
        let mut hot_keys: Vec<HotKey> = Vec::new();
        for key in (0..crowd.keys).map(|key| key.to_string()) {
            hot_keys.push(match kind {
                Kind::Permit => {
                    let permit = other.permit(key, 1).await?;
                    Box::new(move || permit.check().is_ok())
                }
                Kind::Shared => {
                    let writer = there_rw.holder("other", TERM).exclusive(key).await?;
                    Box::new(move || writer.check().is_ok())
                }
                Kind::Campaign => {
                    let election = Election::<()>::on(&there, &key).await?;
                    let lead = election.candidate("other", TERM).campaign(()).await?;
                    Box::new(move || lead.check().is_ok())
                }
                _ => {
                    let lease = other.acquire(key).await?;
                    Box::new(move || lease.check().is_ok())
                }
            });
        }
        let mut outcome = match kind {
            Kind::Shared => self.readers(crowd).await?,
            _ => self.holders(kind, crowd).await?,
        };
        outcome.lost_hot_keys = hot_keys.iter().filter(|is_held| !is_held()).count();
        drop(hot_keys);
        there.close().await?;
        there_rw.close().await?;
        Ok(outcome)
    }

    /// Runs a load of readers. Its healthy leases and its free key are a writer's.
    async fn readers(&self, Crowd { connections, tasks, keys }: Crowd) -> Result<Outcome> {
        let replicas = try_join_all((0..connections).map(|_| self.connect().rw_leases())).await?;
        let me = replicas[0].holder("me", TERM);
        let load = |leases: &RwLeases| {
            let (holder, limit) = (leases.holder("me", TERM), self.timeout);
            self.load(tasks / connections, move |n| {
                holder.shared((n % keys).to_string()).timeout(limit)
            })
        };
        let outcome = self
            .beside(replicas.iter().map(load), |key| me.exclusive(key).timeout(PATIENCE))
            .await?;
        try_join_all(replicas.iter().map(RwLeases::close)).await?;
        Ok(outcome)
    }

    /// Runs a load of any other kind.
    async fn holders(
        &self,
        kind: Kind,
        Crowd { connections, tasks, keys }: Crowd,
    ) -> Result<Outcome> {
        let replicas = try_join_all((0..connections).map(|_| self.connect().into_future())).await?;
        let me = replicas[0].holder("me", TERM);
        let loads =
            replicas.iter().map(|leases| self.request(leases, kind, tasks / connections, keys));
        let outcome = self.beside(loads, |key| me.acquire(key).timeout(PATIENCE)).await?;
        try_join_all(replicas.iter().map(Leases::close)).await?;
        Ok(outcome)
    }

    /// Holds healthy leases while the loads run, and then times a request for a free key.
    async fn beside<F: Future<Output = std::result::Result<Lease, AcquireError>>>(
        &self,
        loads: impl Iterator<Item: Future<Output = Result<u64>>>,
        take: impl Fn(String) -> F,
    ) -> Result<Outcome> {
        let healthy = (0..self.healthy).map(|number| take(format!("healthy {number}")));
        let healthy = try_join_all(healthy).await?;
        let requests = try_join_all(loads).await?.into_iter().sum();

        let stopped = Instant::now();
        let _free = take("free".into()).await?;
        let recovery = stopped.elapsed();
        let lost = healthy.iter().filter(|lease| lease.check().is_err()).count();
        Ok(Outcome { requests, lost_hot_keys: 0, lost, recovery })
    }

    /// Runs the tasks of one connection. Returns how many requests they have made.
    async fn request(&self, leases: &Leases, kind: Kind, tasks: usize, keys: usize) -> Result<u64> {
        let limit = self.timeout;
        let holder = leases.holder("me", TERM);
        let key = move |task: usize| (task % keys).to_string();
        match kind {
            Kind::Permit => {
                self.load(tasks, move |n| holder.permit(key(n), 1).timeout(limit)).await
            }
            Kind::Campaign => {
                let mut candidates = Vec::new();
                for key in (0..keys).map(key) {
                    candidates.push(Election::<()>::on(leases, &key).await?.candidate("me", TERM));
                }
                self.load(tasks, move |n| candidates[n % keys].campaign(()).timeout(limit)).await
            }
            Kind::Owner => {
                let leases = leases.clone();
                self.load(tasks, move |n| timeout(limit, leases.owner(key(n).as_str()))).await
            }
            _ => self.load(tasks, move |n| holder.acquire(key(n)).timeout(limit)).await,
        }
    }

    /// Runs the load on a job queue. Its healthy leases are claims, and its free key is a new job.
    async fn jobs(&self, tasks: usize) -> Result<Outcome> {
        let jobs = self.connect().claims().await?;
        let me = jobs.worker("me", TERM);
        try_join_all((0..self.healthy).map(|key| jobs.push(key.to_string(), ""))).await?;
        let healthy = try_join_all((0..self.healthy).map(|_| me.next())).await?;

        let (worker, limit) = (me.clone(), self.timeout);
        let requests = self.load(tasks, move |_| worker.next().timeout(limit)).await?;

        let stopped = Instant::now();
        jobs.push("free", "").await?;
        let free = me.next().timeout(PATIENCE).await?;
        let recovery = stopped.elapsed();
        let lost = healthy.iter().filter(|job| job.check().is_err()).count();
        drop((free, healthy));
        jobs.close().await?;
        Ok(Outcome { requests, lost_hot_keys: 0, lost, recovery })
    }

    /// Repeats a request in each task. Returns how many were made.
    async fn load<F: Future + Send>(
        &self,
        tasks: usize,
        request: impl Fn(usize) -> F + Send + Sync + 'static,
    ) -> Result<u64> {
        let end = Instant::now() + self.duration;
        let request = Arc::new(request);
        let tasks = (0..tasks).map(|task| {
            let request = request.clone();
            tokio::spawn(async move {
                let mut count = 0;
                while Instant::now() < end {
                    request(task).await;
                    count += 1;
                }
                count
            })
        });
        Ok(try_join_all(tasks).await?.into_iter().sum())
    }
}
