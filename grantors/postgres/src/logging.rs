//! Logging that cannot stall a connection's thread, which renews all its leases.

use std::io::{self, Write};

/// Logs a message at a [`log::Level`]. On a connection's thread, it goes through the queue of `leasehold`.
macro_rules! log_at {
    (target: $target:expr, $level:expr, $($format:tt)+) => {{
        let level = $level;
        if level <= log::max_level() {
            let message = $crate::logging::one_line(&format!($($format)+));
            leasehold::__log::emit(Box::new(move || log::log!(target: $target, level, "{message}")));
        }
    }};
    ($level:expr, $($format:tt)+) => {
        log_at!(target: module_path!(), $level, $($format)+)
    };
}
pub(crate) use log_at;

/// Logs a warning, or prints it to standard error if no logger is installed. `then` runs afterwards.
pub(crate) fn warn_always(message: &str, then: impl FnOnce() + Send + 'static) {
    let message = one_line(message);
    leasehold::__log::emit(Box::new(move || {
        if log::max_level() == log::LevelFilter::Off {
            // One write, so that other processes' output cannot split the line.
            let _ = io::stderr().write_all(format!("leasehold: {message}\n").as_bytes());
        } else {
            log::warn!(target: "leasehold_postgres::claims", "{message}");
        }
        then();
    }));
}

/// Escapes control characters. An error may quote a user's key or item, which must not forge a line.
pub(crate) fn one_line(message: &str) -> String {
    let plain = |it: char| if it.is_control() { it.escape_debug().to_string() } else { it.into() };
    message.chars().map(plain).collect()
}
