//! What a crowd of requests that time out costs the other leases of their connection.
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
//! | `tasks` | 1000,5000 | |
//! | `keys` | 1,200 | |
//!
//! `seconds` (30), `timeout_ms` (50) and the number of `healthy` leases (100) take one value each.
//! Exits non-zero if a healthy lease is lost, or if a free key then takes 2 s.

use std::any::Any;
use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, process};

use futures_util::future::try_join_all;
use leasehold::leadership::Election;
use leasehold_postgres::tokio_postgres::{self, NoTls};
use leasehold_postgres::{Connect, connect};
use tokio::time::timeout;

type Error = Box<dyn std::error::Error>;
type Result<T> = std::result::Result<T, Error>;

const TERM: Duration = Duration::from_secs(3_600);
const TARGET: Duration = Duration::from_secs(2);
/// How long to wait for the free key.
const PATIENCE: Duration = Duration::from_secs(90);
const DEFAULTS: [(&str, &str); 6] = [
    ("kind", "acquire"),
    ("tasks", "1000,5000"),
    ("keys", "1,200"),
    ("seconds", "30"),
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

struct Outcome {
    requests: u64,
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
    let (client, connection) = tokio_postgres::connect(&bench.url, NoTls).await?;
    tokio::spawn(connection);

    let mut has_missed = false;
    for kind in options["kind"].split(',') {
        for tasks in options["tasks"].split(',') {
            for keys in options["keys"].split(',') {
                let outcome = match kind.parse()? {
                    Kind::Next => bench.jobs(tasks.parse()?).await,
                    kind => bench.leases(kind, tasks.parse()?, keys.parse()?).await,
                };
                let clean_up = format!("DROP SCHEMA IF EXISTS {} CASCADE", bench.schema);
                client.batch_execute(&clean_up).await?;
                let Outcome { requests, lost, recovery } = outcome?;
                println!(
                    "{kind}, tasks={tasks}, keys={keys}: {requests} requests, {lost} of {} healthy leases lost, \
                     a free key after {recovery:.2?}",
                    bench.healthy
                );
                has_missed |= lost > 0 || recovery >= TARGET;
            }
        }
    }
    if has_missed { Err("missed a target".into()) } else { Ok(()) }
}

impl Bench {
    fn connect(&self) -> Connect {
        connect(&self.url).schema(&self.schema).migrate()
    }

    async fn leases(&self, kind: Kind, tasks: usize, keys: usize) -> Result<Outcome> {
        let here = self.connect().await?;
        let there = self.connect().await?;
        let (me, other) = (here.holder("me", TERM), there.holder("other", TERM));
        let mut held: Vec<Box<dyn Any>> = Vec::new();
        let mut candidates = Vec::new();
        for key in (0..keys).map(|key| key.to_string()) {
            held.push(match kind {
                Kind::Permit => Box::new(other.permit(key, 1).await?),
                Kind::Shared => Box::new(other.exclusive(key).await?),
                Kind::Campaign => {
                    candidates.push(Election::<()>::on(&here, &key).await?.candidate("me", TERM));
                    let election = Election::<()>::on(&there, &key).await?;
                    Box::new(election.candidate("other", TERM).campaign(()).await?)
                }
                _ => Box::new(other.acquire(key).await?),
            });
        }
        let healthy = (0..self.healthy).map(|number| me.acquire(format!("healthy {number}")));
        let healthy = try_join_all(healthy).await?;

        let limit = self.timeout;
        let (leases, holder) = (here.clone(), me.clone());
        let key = move |task: usize| (task % keys).to_string();
        let requests = match kind {
            Kind::Permit => {
                self.load(tasks, move |n| holder.permit(key(n), 1).timeout(limit)).await
            }
            Kind::Shared => self.load(tasks, move |n| holder.shared(key(n)).timeout(limit)).await,
            Kind::Campaign => {
                self.load(tasks, move |n| candidates[n % keys].campaign(()).timeout(limit)).await
            }
            Kind::Owner => {
                self.load(tasks, move |n| timeout(limit, leases.owner(key(n).as_str()))).await
            }
            _ => self.load(tasks, move |n| holder.acquire(key(n)).timeout(limit)).await,
        }?;

        let stopped = Instant::now();
        let free = me.acquire("free").timeout(PATIENCE).await?;
        let recovery = stopped.elapsed();
        let lost = healthy.iter().filter(|lease| lease.check().is_err()).count();
        drop((free, healthy, held));
        here.close().await?;
        there.close().await?;
        Ok(Outcome { requests, lost, recovery })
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
        Ok(Outcome { requests, lost, recovery })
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
