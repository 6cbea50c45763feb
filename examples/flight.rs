//! A cache whose first fetch hangs. A hundred requests miss it at once; one of them takes over, and all get its page.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use leasehold::flights::SharedError;
use leasehold::{Flights, Lease, LeasedMap};
use tokio::{task::JoinSet, time::sleep};

type Error = Box<dyn std::error::Error + Send + Sync>;

static FETCHES: AtomicUsize = AtomicUsize::new(0);

async fn fetch(path: &str) -> std::io::Result<String> {
    if FETCHES.fetch_add(1, Relaxed) == 0 {
        pending::<()>().await; // The server never responds.
    }
    sleep(Duration::from_millis(10)).await;
    Ok(format!("the page at {path}"))
}

#[derive(Clone)]
struct Cache {
    pages: LeasedMap<String, String>,
    /// Every caller gets a clone of the result, so the error must be `Clone` too.
    flights: Flights<String, Result<String, SharedError>>,
}

impl Cache {
    async fn get(&self, path: &str) -> Result<String, Error> {
        if let Some(page) = self.pages.get(path)? {
            return Ok(page);
        }
        let call =
            self.flights.run(path, async |lease| self.fill(lease).await.map_err(SharedError::new));
        Ok(call.await??)
    }

    async fn fill(&self, lease: &Lease) -> Result<String, Error> {
        // An earlier flight may have ended since the miss.
        if let Some(page) = self.pages.get(lease.key())? {
            return Ok(page);
        }
        let page = fetch(lease.key()).await?;
        // Fails if this fetch was replaced, so a late response cannot overwrite a newer page.
        self.pages.insert(lease, page.clone())?;
        Ok(page)
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let flights = Flights::with_term(Duration::from_secs(1));
    let cache = Cache { pages: LeasedMap::new(flights.leases()), flights };

    let mut requests = JoinSet::new();
    for _ in 0..100 {
        let cache = cache.clone();
        requests.spawn(async move { cache.get("/index").await });
    }
    // This includes the request whose own fetch hangs.
    for page in requests.join_all().await {
        assert_eq!(page?, "the page at /index");
    }
    assert_eq!(cache.get("/index").await?, "the page at /index");
    assert_eq!(FETCHES.load(Relaxed), 2);
    println!("101 requests took 2 fetches, the first of which hung");
    Ok(())
}
