//! A long-lived task that keeps its lease while it waits for messages. For one actor per key, see `examples/actors.rs`.

use std::{error::Error, sync::Arc, time::Duration};

use leasehold::Fenced;
use leasehold::{Lease, Leases};
use tokio::{sync::mpsc, time::sleep};

struct Account {
    lease: Lease<u64>,
    balance: Arc<Fenced<i64>>,
    inbox: mpsc::Receiver<i64>,
}

impl Account {
    async fn run(mut self) -> Result<(), Box<dyn Error + Send + Sync>> {
        // The lease stays valid while the actor waits. If one message takes longer than a term, the actor loses it.
        while let Some(amount) = self.lease.renew_until(self.inbox.recv()).await? {
            self.balance.write(self.lease.token(), |balance| *balance += amount)?;
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let leases = Leases::<u64>::default(); // The keys are numbers.
    let node = leases.holder("node 1", Duration::from_secs(1));
    let balance = Arc::new(Fenced::new(0));
    let (account, inbox) = mpsc::channel(8);

    let lease = node.acquire(7).await?; // Waits until no other actor owns account 7.
    let actor = tokio::spawn(Account { lease, balance: balance.clone(), inbox }.run());

    account.send(100).await?;
    sleep(Duration::from_secs(3)).await; // Three terms without a message.
    account.send(20).await?;
    sleep(Duration::from_millis(50)).await;

    node.end(); // Ends all leases of the node. The actor stops.
    println!("{:?}, balance {}", actor.await?.map_err(|it| it.to_string()), balance.read(|it| *it));
    Ok(())
}
