//! All that the crate and the driver log, for tests that look at it.

use std::sync::{Mutex, Once};

use log::{LevelFilter, Log, Metadata, Record};

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// A record that contains this text blocks its thread while [`STALL`] is locked.
pub(crate) const STALLED: &str = "stalls the log";
pub(crate) static STALL: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

struct Logger;

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        if record.args().to_string().contains(STALLED) {
            while STALL.try_lock().is_err() {
                std::thread::sleep(std::time::Duration::from_millis(1));
            }
        }
        if record.level() <= LevelFilter::Info {
            eprintln!("{}: {}", record.level(), record.args());
        }
        LINES.lock().unwrap().push(format!("{}: {}", record.target(), record.args()));
    }

    fn flush(&self) {}
}

/// Returns what was logged until now. The other tests go on logging while the caller looks at it.
pub(crate) fn lines() -> Vec<String> {
    LINES.lock().unwrap().clone()
}

/// Waits until the log's thread has written what is queued now.
pub(crate) fn flush() {
    let (written, is_written) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        leasehold::__log::never_block();
        leasehold::__log::emit(Box::new(move || written.send(()).unwrap()));
    });
    is_written.recv_timeout(crate::support::DEADLINE).unwrap();
}

pub(crate) fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        log::set_logger(&Logger).unwrap();
        // On the level below, the driver logs each step of its connection, and no texts: perhaps a million lines.
        log::set_max_level(LevelFilter::Debug);
    });
}
