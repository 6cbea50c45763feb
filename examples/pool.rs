//! A thread pool that renders pages. One render hangs and one panics: their callers get errors, and the other pages are
//! rendered. A slow export gets a term of its own. Then the pool applies each account's deposits in submission order.

use std::error::Error;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use leasehold::pool::{Pool, PoolError};

static LEDGERS: [Mutex<Vec<usize>>; 4] = [const { Mutex::new(Vec::new()) }; 4];

fn render(page: u32) -> String {
    match page {
        3 => thread::sleep(Duration::from_secs(3600)),
        5 => panic!("no such font"),
        _ => {}
    }
    format!("<p>{page}</p>")
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let pool = Pool::builder(2, Duration::from_secs(2)).thread_name("renderer").build()?;

    let slow = pool.with_term(Duration::from_secs(600))?;
    let export = slow.run(|_| thread::sleep(Duration::from_secs(3)));

    let renders: Vec<_> = (0..10).map(|page| (page, pool.run(move |_| render(page)))).collect();
    for (page, html) in renders {
        match html.await {
            Ok(html) => assert_eq!(html, format!("<p>{page}</p>")),
            Err(PoolError::Hung) => assert_eq!(page, 3),
            Err(PoolError::Panicked(message)) => assert_eq!((page, &*message), (5, "no such font")),
            Err(error) => return Err(error.into()),
        }
    }
    export.await?;
    assert_eq!(pool.stats().hung, 1);

    for deposit in 0..400 {
        let account = deposit % 4;
        pool.run_keyed(account, move |_| LEDGERS[account].lock().unwrap().push(deposit))
            .detach()?;
    }
    pool.shutdown(Duration::from_secs(60)).await; // Waits for the deposits, and not for the hung thread.
    for (account, ledger) in LEDGERS.iter().enumerate() {
        assert_eq!(*ledger.lock()?, Vec::from_iter((account..400).step_by(4)));
    }
    println!("8 of 10 pages were rendered, and 400 deposits were applied in order");
    Ok(())
}
