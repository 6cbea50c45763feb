//! A cache whose first fetch hangs. A hundred requests miss it at once; one of them takes over, and all get its page.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use leasehold::{Flights, Lease, LeasedMap, Leases};
use tokio::{task::JoinSet, time::sleep};

/// Every caller gets a clone of the error.
type Error = Arc<dyn std::error::Error + Send + Sync>;

fn shared(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Arc::new(error)
}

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
    flights: Flights<String, Result<String, Error>>,
}

impl Cache {
    async fn get(&self, path: &str) -> Result<String, Error> {
        if let Some(page) = self.pages.get(path).map_err(shared)? {
            return Ok(page);
        }
        self.flights.run(path, async |lease| self.fill(lease).await).await.map_err(shared)?
    }

    async fn fill(&self, lease: &Lease) -> Result<String, Error> {
        // An earlier flight may have ended since the miss.
        if let Some(page) = self.pages.get(lease.key()).map_err(shared)? {
            return Ok(page);
        }
        let page = fetch(lease.key()).await.map_err(shared)?;
        // Fails if this fetch was replaced, so a late response cannot overwrite a newer page.
        self.pages.insert(lease, page.clone()).map_err(shared)?;
        Ok(page)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let leases = Leases::new();
    let flights = Flights::new(&leases, "cache", Duration::from_secs(1));
    let cache = Cache { pages: LeasedMap::new(&leases), flights };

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
