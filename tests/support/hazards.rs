//! User code that blocks, and a system that refuses threads.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use super::Task;
use super::channel::{Receiver, Sender, channel};

/// How long a test waits for another thread.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Waits for another thread to make a condition true.
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let give_up = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < give_up, "it never happened: {what}");
        std::thread::sleep(Duration::from_micros(500));
    }
}

/// Waits for a future, and polls it again only if it is woken. A `wait_timeout` would hide a lost wake-up.
#[track_caller]
pub fn resolve<F: Future>(future: F) -> F::Output {
    let mut task = Task::new(future);
    let mut output = task.poll();
    eventually("the future is woken", || {
        output = output.take().or_else(|| task.run());
        output.is_some()
    });
    output.unwrap()
}

pub struct OnDrop(Option<Box<dyn FnOnce() + Send + Sync>>);

thread_local! {
    static LOCALS: RefCell<Vec<OnDrop>> = const { RefCell::new(Vec::new()) };
}

impl OnDrop {
    pub fn new(act: impl FnOnce() + Send + 'static) -> Self {
        let act = std::sync::Mutex::new(act);
        Self(Some(Box::new(move || act.into_inner().unwrap()())))
    }

    /// Moves it into a thread-local of the calling thread.
    pub fn keep_until_exit(self) {
        LOCALS.with_borrow_mut(|locals| locals.push(self));
    }

    /// Returns a waker that drops it when it is woken.
    pub fn into_waker(self) -> Waker {
        struct Once(std::sync::Mutex<Option<OnDrop>>);
        impl Wake for Once {
            fn wake(self: Arc<Self>) {
                let value = self.0.lock().unwrap().take();
                drop(value);
            }
        }
        Arc::new(Once(Some(self).into())).into()
    }
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|act| act());
    }
}

/// Keeps a destructor blocked until it is dropped.
pub struct Trap {
    entered: Receiver<()>,
    _open_on_drop: Sender<()>,
}

impl Trap {
    /// Returns a value whose destructor blocks, and the trap that it blocks in.
    pub fn new() -> (OnDrop, Self) {
        let ((enter, entered), (open, opened)) = (channel(), channel());
        let value = OnDrop::new(move || _ = (enter.send(()), opened.recv()));
        (value, Self { entered, _open_on_drop: open })
    }

    #[track_caller]
    pub fn entered(&self) {
        self.entered.recv_timeout(PATIENCE).expect("the destructor runs");
    }
}

/// The number of threads that the system will still start.
#[derive(Clone)]
pub struct Allowance(Arc<AtomicUsize>);

impl Allowance {
    pub fn of(threads: usize) -> Self {
        Self(Arc::new(threads.into()))
    }

    pub fn lift(&self) {
        self.0.store(usize::MAX, SeqCst);
    }

    pub fn gate(&self) -> impl Fn() -> io::Result<()> + use<> {
        let left = self.0.clone();
        move || match left.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)) {
            Ok(_) => Ok(()),
            Err(_) => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}
