//! One node of the service. It campaigns for leadership and works on its share of the shards.

use std::sync::Arc;
use std::time::Duration;

use leasehold::leadership::{Election, Leadership};
use leasehold::shards::Shards;
use leasehold::{Lease, Leases};
use leasehold_postgres::{guard, guard_leader};
use tokio::time::sleep;

use super::database::{Database, Result, record};

pub(super) const SHARDS: u64 = 16;
const TERM: Duration = Duration::from_secs(30);
/// Stands for the work between a renewal and its write. A node that is paused here resumes with a stale lease.
const WORK: Duration = Duration::from_millis(250);

pub(super) async fn serve(name: &str, leases: Leases, database: Arc<Database>) -> Result {
    let election = Election::<String>::on(&leases, "scheduler").await?;
    let shards = Shards::on(&leases, "orders", SHARDS).await?.even();
    let (candidate, mut member) = (election.candidate(name, TERM), shards.member(name, TERM));
    // A task that fails drops its lease, which is then granted again.
    let leading = async {
        while let Ok(leadership) = candidate.campaign(format!("address of {name}")).await {
            let _ = lead(leadership, &database).await;
        }
    };
    let working = async {
        while let Some(shard) = member.recv_async().await {
            tokio::spawn(work(shard, database.clone()));
        }
    };
    tokio::join!(leading, working);
    Ok(())
}

async fn lead(mut leadership: Leadership<String>, database: &Database) -> Result {
    while let Ok(token) = leadership.renew() {
        sleep(WORK).await;
        let mut client = database.client().await?;
        let transaction = client.transaction().await?;
        guard_leader(&transaction, &leadership).await?;
        record(transaction, "leader", token).await?;
    }
    Ok(())
}

async fn work(mut shard: Lease<u64>, database: Arc<Database>) -> Result {
    while let Ok(token) = shard.renew() {
        sleep(WORK).await;
        let mut client = database.client().await?;
        let transaction = client.transaction().await?;
        guard(&transaction, &shard).await?;
        record(transaction, &format!("shard {}", shard.key()), token).await?;
    }
    Ok(())
}
