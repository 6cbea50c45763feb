//! Logging that cannot stall a connection's thread, which renews all its leases.

/// Logs a message at a [`log::Level`]. On a connection's thread, it goes through the queue of `leasehold`.
macro_rules! log_at {
    ($level:expr, $($format:tt)+) => {{
        let level = $level;
        if level <= log::max_level() {
            let message = format!($($format)+);
            leasehold::__log::emit(Box::new(move || log::log!(level, "{message}")));
        }
    }};
}
pub(crate) use log_at;
