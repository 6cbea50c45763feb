//! `KeyedRwLock`. Its guards never expire, so all threads use the same plain data.

use std::cell::UnsafeCell;
use std::pin::pin;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Waker};
use std::thread;

use leasehold::KeyedRwLock;
use leasehold::lock::{ReadGuard, WriteGuard};

use super::{CALLS, KEYS, TERM, on_three_threads};

const WRITER: u32 = 1 << 16;

/// What the lock on a key protects.
#[derive(Default)]
struct Page {
    /// Plain data: the token of the last writer.
    token: UnsafeCell<u64>,
    /// One for each reader, and [`WRITER`] for each writer.
    users: AtomicU32,
}

// SAFETY: `token` is read and written only under a guard of the page's key. Miri checks that this suffices.
unsafe impl Sync for Page {}

impl Page {
    fn read(&self, guard: &ReadGuard) -> u64 {
        assert!(self.users.fetch_add(1, Relaxed) < WRITER, "a reader has met a writer");
        // SAFETY: the guard excludes writers.
        let written = unsafe { *self.token.get() };
        thread::sleep(TERM / 200);
        self.users.fetch_sub(1, Relaxed);
        assert!(guard.token().into_inner().get() >= written);
        written
    }

    fn write(&self, guard: &WriteGuard) {
        assert_eq!(self.users.fetch_add(WRITER, Relaxed), 0, "a writer is not alone");
        // SAFETY: the guard excludes all others.
        let written = unsafe { &mut *self.token.get() };
        // The write comes first, as drawing a token might order the threads.
        let former = std::mem::take(written);
        *written = guard.token().get();
        assert!(former < *written, "{written} was granted after {former}");
        thread::sleep(TERM / 200);
        self.users.fetch_sub(WRITER, Relaxed);
    }
}

/// Drops a request that has queued, or its guard.
fn cancel(request: impl Future) {
    drop(pin!(request).poll(&mut Context::from_waker(Waker::noop())));
}

#[test]
fn readers_and_writers() {
    let lock = KeyedRwLock::<String>::new();
    let pages = [(); 2].map(|()| Page::default());
    on_three_threads(&|_, random| {
        for _ in 0..CALLS {
            let index = random.usize(..pages.len());
            let (key, page) = (KEYS[index], &pages[index]);
            match random.u8(..10) {
                0..=2 => _ = page.read(&lock.read(key).wait()),
                3 | 4 => page.write(&lock.write(key).wait()),
                5 => _ = lock.try_read(key).map(|guard| page.read(&guard)),
                6 => _ = lock.try_write(key).map(|guard| page.write(&guard)),
                7 => cancel(lock.read(key)),
                8 => cancel(lock.write(key)),
                _ => {
                    let guard = lock.write(key).wait();
                    page.write(&guard);
                    let token = guard.token().get();
                    assert_eq!(page.read(&guard.downgrade()), token, "a writer came between");
                }
            }
        }
    });
    assert!(lock.is_empty());
}
