//! All that the crate and the driver log, for tests that look at it.

use std::sync::{Mutex, Once};

use log::{LevelFilter, Log, Metadata, Record};

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Logger;

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        if record.level() <= LevelFilter::Info {
            eprintln!("{}: {}", record.level(), record.args());
        }
        LINES.lock().unwrap().push(record.args().to_string());
    }

    fn flush(&self) {}
}

/// Returns what was logged until now. The other tests go on logging while the caller looks at it.
pub(crate) fn lines() -> Vec<String> {
    LINES.lock().unwrap().clone()
}

pub(crate) fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        log::set_logger(&Logger).unwrap();
        // On the level below, the driver logs each step of its connection, and no texts: perhaps a million lines.
        log::set_max_level(LevelFilter::Debug);
    });
}
