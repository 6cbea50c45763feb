//! The memory of a table and of `Sessions` whose keys keep changing, against [`Heaps`].

use bench_support::heaps::Heaps;
use bench_support::leases::{TERM, holder};
use leasehold::table::LeaseTable;
use leasehold::{Key, Sessions};

use crate::measure::Figure;
use crate::memory::HEAP;
use crate::report::Report;

const ENTRIES: u64 = 30_000;
/// The cells of each subject, with how often each entry is replaced. More than 256 times changes little.
const STAGES: [(&str, u64); 2] = [("fresh", 0), ("aged", 256)];

/// Measures the bytes per live entry, including the instance.
pub(crate) fn turnover(report: &Report) {
    for (stage, turnovers) in STAGES {
        let cell = |subject: &str, bytes: &dyn Fn() -> [f64; 2]| {
            let name = format!("turnover_{subject}_{stage}/heaps");
            if report.wants(&name) {
                let [ours, heaps] = bytes();
                report.amounts(&name, "bytes", Figure::of(&[ours], &[heaps]));
            }
        };
        let number = |number| number;
        let text = |number| format!("{number:032}");
        cell("table", &|| [of_table(turnovers), of_heaps(turnovers, number, ())]);
        cell("small_sessions", &|| of_both(turnovers, number, [0_u8; 32]));
        cell("large_sessions", &|| of_both(turnovers, text, [0_u8; 200]));
    }
}

fn of_table(turnovers: u64) -> f64 {
    bytes_each(
        turnovers,
        LeaseTable::<u64>::new,
        |table, key| table.try_acquire(&key, holder(0), TERM).expect("it is free").into_grant(),
        |table, _, grant| table.release(grant).expect("it is held"),
        |_| (),
    )
}

/// Measures `Sessions` and then [`Heaps`].
fn of_both<K: Key, V: Copy + Send + 'static>(
    turnovers: u64,
    key: fn(u64) -> K,
    value: V,
) -> [f64; 2] {
    let ours = bytes_each(
        turnovers,
        Sessions::<K, V>::new,
        |sessions, number| sessions.try_insert(key(number), value, TERM).expect("a new key"),
        |sessions, number, token| assert!(sessions.remove(&key(number), token).is_ok()),
        // A sweep allocates the schedule, and the sweeper may be asleep.
        Sessions::sweep,
    );
    [ours, of_heaps(turnovers, key, value)]
}

fn of_heaps<K: Key, V: Copy>(turnovers: u64, key: fn(u64) -> K, value: V) -> f64 {
    bytes_each(
        turnovers,
        || Heaps::new(TERM),
        |heaps, number| heaps.insert(key(number), value, TERM),
        |heaps, number, token| assert!(heaps.remove(&key(number), token).is_some()),
        |_| (),
    )
}

/// Fills a store, and replaces its oldest entry by a new one again and again. Leaves out the tokens, which are the
/// caller's.
fn bytes_each<S, T: Copy>(
    turnovers: u64,
    new: impl FnOnce() -> S,
    start: impl Fn(&S, u64) -> T,
    end: impl Fn(&S, u64, T),
    settle: impl FnOnce(&S),
) -> f64 {
    let mut tokens = Vec::with_capacity(ENTRIES as usize);
    let (_store, taken) = HEAP.taken_by(|| {
        let store = new();
        tokens.extend((0..ENTRIES).map(|number| start(&store, number)));
        for oldest in 0..ENTRIES * turnovers {
            let token = &mut tokens[(oldest % ENTRIES) as usize];
            end(&store, oldest, *token);
            *token = start(&store, oldest + ENTRIES);
        }
        settle(&store);
        store
    });
    taken as f64 / ENTRIES as f64
}
