//! A write-back block cache. A block stays locked while it is read from the disk or evicted to it, so no task sees a stale
//! copy, and tasks that use other blocks go on.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use leasehold::LockedMap;
use leasehold::lock::ValueGuard;

const BLOCKS: usize = 64;
const CAPACITY: usize = 8;
const TASKS: usize = 4;

static CACHE: LockedMap<usize, u64> = LockedMap::new().warn_after(Duration::from_secs(10));
static DISK: Mutex<[u64; BLOCKS]> = Mutex::new([0; BLOCKS]);

async fn read(id: usize) -> io::Result<u64> {
    let block = DISK.lock().unwrap()[id];
    tokio::task::yield_now().await;
    Ok(block)
}

async fn write(id: usize, block: u64) -> io::Result<()> {
    tokio::task::yield_now().await;
    DISK.lock().unwrap()[id] = block;
    Ok(())
}

async fn increment(id: usize) -> io::Result<()> {
    let mut entry = CACHE.lock(id).timeout(Duration::from_secs(60)).await?;
    match &mut *entry {
        Some(block) => *block += 1,
        None => *entry = Some(read(id).await? + 1),
    }
    drop(entry);

    let excess = CACHE.len().saturating_sub(CAPACITY);
    if excess > 0 {
        for idle in CACHE.keys().into_iter().filter_map(|id| CACHE.try_lock(id)).take(excess) {
            evict(idle).await?;
        }
    }
    Ok(())
}

/// If the write fails or is cancelled, the block stays in the cache.
async fn evict(mut entry: ValueGuard<usize, u64>) -> io::Result<()> {
    if let Some(block) = *entry {
        write(*entry.key(), block).await?;
        *entry = None;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> io::Result<()> {
    let tasks = [(); TASKS].map(|()| {
        tokio::spawn(async {
            for id in (0..BLOCKS).cycle().take(100 * BLOCKS) {
                increment(id).await?;
            }
            io::Result::Ok(())
        })
    });
    for task in tasks {
        task.await??;
    }
    assert!(CACHE.len() <= CAPACITY + TASKS);

    for entry in CACHE.lock_all(CACHE.keys()).await {
        evict(entry).await?;
    }
    assert!(CACHE.is_empty());
    assert_eq!(*DISK.lock().unwrap(), [100 * TASKS as u64; BLOCKS]);
    println!("{BLOCKS} blocks went through a cache of {CAPACITY}, and no update was lost");
    Ok(())
}
