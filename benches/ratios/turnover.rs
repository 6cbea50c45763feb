//! The memory of a table and of `Sessions` whose keys keep changing.

use bench_support::leases::{TERM, holder};
use leasehold::Sessions;
use leasehold::table::LeaseTable;

use crate::memory::HEAP;
use crate::report::Report;

const ENTRIES: u64 = 30_000;
/// The cells of each subject, with how often each entry is replaced. More than 1,024 times changes little.
const STAGES: [(&str, u64); 3] = [("fresh", 0), ("replaced", 32), ("settled", 1_024)];

/// Measures the bytes per live entry, including the instance.
pub(crate) fn turnover(report: &Report) {
    for (stage, rounds) in STAGES {
        let cell = |subject: &str, bytes: &dyn Fn() -> f64| {
            let name = format!("turnover_{subject}_{stage}");
            if report.wants(&name) {
                report.amount(&name, "bytes", bytes() / ENTRIES as f64);
            }
        };
        cell("table", &|| bytes_of_table(rounds));
        cell("small_sessions", &|| bytes_of_sessions(rounds, |number| number, || [0_u8; 32]));
        let long_key = |number| format!("{number:032}");
        cell("large_sessions", &|| bytes_of_sessions(rounds, long_key, || [0_u8; 200]));
    }
}

/// Leaves out the guards, which are the caller's.
fn bytes_of_table(rounds: u64) -> f64 {
    let table = LeaseTable::<u64>::new();
    let acquire = |key: u64| table.try_acquire(&key, holder(0), TERM).expect("it is free");
    let mut held = Vec::from_iter((0..ENTRIES).map(acquire));
    for key in ENTRIES..ENTRIES * (rounds + 1) {
        held[(key % ENTRIES) as usize] = acquire(key);
    }
    table.memory_bytes() as f64
}

/// A replacement ends the oldest session, and starts one with a new key.
fn bytes_of_sessions<K: leasehold::Key, V: Send + 'static>(
    rounds: u64,
    key: impl Fn(u64) -> K,
    value: impl Fn() -> V,
) -> f64 {
    let (_sessions, taken) = HEAP.taken_by(|| {
        let sessions = Sessions::<K, V>::new();
        for number in 0..ENTRIES * (rounds + 1) {
            if let Some(oldest) = number.checked_sub(ENTRIES) {
                assert!(sessions.revoke(&key(oldest)).is_some(), "it is live");
            }
            assert!(sessions.try_insert(key(number), value(), TERM).is_ok(), "the key is new");
        }
        // A sweep allocates the schedule, and the sweeper may be asleep.
        sessions.sweep();
        sessions
    });
    taken.bytes as f64
}
